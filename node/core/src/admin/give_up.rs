//! Gives up the history files that every replica of a partition has lost.
//!
//! Each replica decides for itself that a file is lost, once it has tried its own segments and all other replicas. The leader
//! goes ahead only if every one of them says so.

use super::{
    Admin,
    history::{lost_file, may_have_history},
};
use crate::{
    forwarded,
    routing::{
        leader::{Effect, confirm_leader},
        lookup::{Found, check_not_internal},
    },
};
use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    request::CallContext,
};
use imprint_node_state::backend::Replica;
use imprint_proto::v1;
use imprint_raft::{consensus::history::StepError, journal::history::Row};
use std::{ops::Range, sync::Arc};

impl Admin {
    /// Also serves a request from another node.
    pub async fn give_up_history(
        &self,
        request: v1::GiveUpHistoryRequest,
        context: &CallContext,
    ) -> Result<v1::GiveUpHistoryResponse, Failure> {
        self.node.check_not_stopping()?;
        check_not_internal(&request.topic)?;
        self.node.check_formed()?;
        let (from, to) = (request.from_offset, request.to_offset);
        if from >= to && !(request.dry_run && from == 0) {
            let problem =
                format!("{to} must be above from_offset {from}; a dry run lists the lost offsets");
            return Err(Failure::invalid("to_offset", problem));
        }
        // A move may have added a replica.
        self.router.catch_up_with_controller(context).await?;
        let found = self
            .router
            .find(&request.topic, request.partition, context)
            .await?;
        if !may_have_history(&found) {
            return Err(not_lost("the topic has no history files"));
        }
        let local = |replica| Box::pin(self.give_up_here(replica, &found, &request, context));
        let effect = match request.dry_run {
            true => Effect::Reads,
            false => Effect::Writes,
        };
        let leader = self.router.leader(&found, effect, context);
        let call = forwarded::give_up_history(&request);
        leader.call(call, local).await
    }

    async fn give_up_here(
        &self,
        replica: Arc<dyn Replica>,
        found: &Found,
        request: &v1::GiveUpHistoryRequest,
        context: &CallContext,
    ) -> Result<v1::GiveUpHistoryResponse, Failure> {
        self.node.check_leads(replica.as_ref(), found.group().0)?;
        confirm_leader(replica.as_ref(), context.deadline).await?;
        let history = replica.history();
        let history = history.ok_or_else(|| not_lost("the partition has no history files"))?;
        let term = history.leader_term();
        let term = term.ok_or_else(|| Failure::no_leader(self.node.label(found.group())))?;
        // Read first: if a manifest change replaces one of these files meanwhile, the entry that gives it up is refused.
        let rows = history.manifest().rows.clone();
        let lost = self.lost_everywhere(found, rows, context).await?;
        let lost = match request.from_offset..request.to_offset {
            all if all.is_empty() => &lost[..],
            offsets => with_offsets(&lost, offsets)?,
        };
        for row in lost.iter().filter(|_| !request.dry_run) {
            let step = tokio::time::timeout_at(context.deadline, history.give_up(term, row)).await;
            let late = || Err(StepError::Unknown("the deadline passed".to_owned()));
            step.unwrap_or_else(|_| late())
                .map_err(|error| step_failure(row, &error))?;
        }
        Ok(v1::GiveUpHistoryResponse {
            files: lost.iter().map(lost_file).collect(),
        })
    }

    /// The history files in `rows` that every replica reports as lost. There is at least one.
    async fn lost_everywhere(
        &self,
        found: &Found,
        mut rows: Vec<Row>,
        context: &CallContext,
    ) -> Result<Vec<Row>, Failure> {
        let mut replicas = Vec::new();
        for node in found.nodes() {
            let history = self
                .history_at(found, node, context)
                .await
                .map_err(|failure| {
                    let why = failure.message;
                    not_lost(&format!(
                        "node {node} does not answer, and may have a good copy: {why}"
                    ))
                })?;
            replicas.push((node, history.unwrap_or_default()));
        }
        for (node, history) in replicas {
            rows.retain(|row| history.lost.contains(&lost_file(row)));
            if rows.is_empty() {
                return Err(not_lost(&match &history.problem[..] {
                    "" => format!(
                        "node {node} reports no lost file; `imprint verify` checks them all"
                    ),
                    problem => format!("node {node} is still looking for a copy: it {problem}"),
                }));
            }
        }
        Ok(rows)
    }
}

/// The adjacent history files in `lost` that span exactly `offsets`.
fn with_offsets(lost: &[Row], offsets: Range<u64>) -> Result<&[Row], Failure> {
    let first = lost.iter().position(|row| row.from == offsets.start);
    let last = lost.iter().position(|row| row.to == offsets.end);
    let rows = first
        .zip(last)
        .and_then(|(first, last)| lost.get(first..=last));
    rows.filter(|rows| rows.windows(2).all(|pair| pair[0].to == pair[1].from))
        .ok_or_else(|| {
            let lost = Vec::from_iter(lost.iter().map(Row::offsets));
            not_lost(&format!(
                "the lost files have the offsets {lost:?}, not {offsets:?}"
            ))
        })
}

fn not_lost(why: &str) -> Failure {
    Subreason::HistoryNotLost.failure(format!("nothing can be given up: {why}"))
}

fn step_failure(row: &Row, error: &StepError) -> Failure {
    let (reason, why) = match error {
        StepError::NotWanted => (Reason::Stale, "a good copy has appeared".to_owned()),
        StepError::Unknown(_) => (Reason::OutcomeUnknown, error.to_string()),
        StepError::NotLeader | StepError::Void => (Reason::Stale, error.to_string()),
        _ => (Reason::AppendRefused, error.to_string()),
    };
    Failure::new(
        reason,
        format!("giving up offsets {:?}: {why}", row.offsets()),
    )
}
