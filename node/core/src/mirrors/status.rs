//! The state of links, put together from the controller's records and every node's report.

use super::{
    MirrorReport, Mirrors, Progress,
    verdict::{Ask, Case, unpromoted},
};
use crate::{ask_each, forwarded, routing::query::questions};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{LinkRecord, MirrorRecord},
};
use imprint_proto::v1;
use std::time::Duration;

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

impl Mirrors {
    /// Merges the reports of all nodes that answer.
    pub(super) async fn gather_reports(&self, context: &CallContext) -> MirrorReport {
        let (state, context) = (
            self.node.controller(),
            questions(context).within(REPORT_TIMEOUT),
        );
        let others = state
            .nodes
            .keys()
            .filter(|node| **node != self.node.node_id() && self.node.reaches(**node));
        let reports = ask_each(others.map(|node| {
            self.router
                .query(*node, forwarded::mirror_report(&()), &context)
        }))
        .await;
        let mut merged = self.node.mirror_report();
        for report in reports.into_iter().flatten() {
            merged.links.extend(report.links);
            for (id, progress) in report.partitions {
                // A deposed leader may still report the partition.
                let known = merged
                    .partitions
                    .entry(id)
                    .or_insert_with(|| progress.clone());
                if progress.end > known.end {
                    *known = progress;
                }
            }
        }
        self.node.mirrors.add_last_looks(&mut merged.links);
        merged.name_transactions();
        merged
    }

    pub async fn list_links(
        &self,
        request: v1::ListLinksRequest,
        context: &CallContext,
    ) -> Result<v1::ListLinksResponse, Failure> {
        self.node.check_formed()?;
        // While the controller has no leader, this node's possibly stale state is still useful.
        let caught_up = self.router.catch_up_with_controller(context).await;
        let state = self.node.controller();
        let links = &state.sections.mirrors.links;
        if links.is_empty() {
            caught_up?;
        }
        if !request.name.is_empty() {
            state.sections.mirrors.link(&request.name)?;
        }
        let report = match links.is_empty() {
            true => MirrorReport::default(),
            false => self.gather_reports(context).await,
        };
        let wanted = links
            .iter()
            .filter(|(name, _)| request.name.is_empty() || **name == request.name);
        let (state, report) = (&state, &report);
        let described = wanted.map(|link| async move {
            let mirrors = unpromoted(state, link.0);
            let case = Case::new(Ask::Status, state, (link.0, &mirrors), report);
            v1::Link {
                verdict: Some(Box::pin(self.verdict(case, context)).await.to_wire()),
                ..self.describe_link(state, link, report)
            }
        });
        let mut links = ask_each(Vec::from_iter(described)).await;
        for link in &mut links {
            self.hide_from(context, link, (state, report));
        }
        Ok(v1::ListLinksResponse { links })
    }

    pub(super) fn describe_link(
        &self,
        state: &ControllerState,
        (name, link): (&String, &LinkRecord),
        report: &MirrorReport,
    ) -> v1::Link {
        let (now_us, notes) = (
            self.clock.now_micros(),
            report.links.get(name).cloned().unwrap_or_default(),
        );
        let describe = |(topic, mirror): (&String, &MirrorRecord)| {
            let partitions = &state.topics[topic].partitions;
            let ids = partitions.iter().map(|one| one.partition_id);
            let progress = Vec::from_iter(ids.map(|id| report.progress(name, id)));
            let described = v1::Mirror {
                topic: topic.clone(),
                topic_id: mirror.topic_id,
                state: mirror.state().into(),
                partitions: partitions.len() as u32,
                suspect: mirror.is_suspect,
                source_topic_id: mirror.source_id.clone(),
                skipped_records: mirror.skipped_offsets,
                pending_settings: report.waiting_settings(state, topic).into_iter().collect(),
                ..Default::default()
            };
            match mirror.is_promoted() {
                true => v1::Mirror {
                    promoted_offsets: Vec::from_iter(
                        mirror.partitions.iter().map(|one| one.promoted_end),
                    ),
                    ..described
                },
                false => {
                    let lag = report.lag(mirror, &state.topics[topic]);
                    v1::Mirror {
                        lag: Some(lag),
                        lag_records: lag.if_exact(),
                        ..with_delay(described, mirror, &progress, now_us)
                    }
                }
            }
        };
        let following = state.following(link.first_producer_id);
        let standby_problems = following.iter().flat_map(|one| &one.problems);
        v1::Link {
            name: name.clone(),
            source: Some(link.spec.source.to_wire()),
            source_cluster_id: link.spec.cluster_id.clone(),
            topics: link.spec.topics.clone(),
            excluded_topics: link.excluded.clone(),
            follow_trims: link.spec.follow_trims.clone(),
            bytes_per_second: link.spec.bytes_per_second,
            checkpoint_age_ms: (link.checkpoint_us > 0)
                .then(|| now_us.saturating_sub(link.checkpoint_us) / 1000),
            mirrors: state.sections.mirrors.of_link(name).map(describe).collect(),
            skipped: notes.skipped.clone().into_iter().collect(),
            problems: notes
                .problems
                .iter()
                .chain(standby_problems)
                .cloned()
                .collect(),
            following: following.map(|one| one.spec.to_wire()),
            following_age_ms: following
                .and_then(|one| Some(now_us.saturating_sub(one.synced_us?) / 1000)),
            not_followed: state.not_followed(name),
            hidden_mirrors: 0,
            verdict: None,
        }
    }
}

fn with_delay(
    described: v1::Mirror,
    mirror: &MirrorRecord,
    partitions: &[Option<Progress>],
    now_us: u64,
) -> v1::Mirror {
    let delay = partitions
        .iter()
        .enumerate()
        .find_map(|(index, progress)| match progress {
            None => Some(format!("partition {index} has no leader here")),
            Some(progress) => (!progress.problem.is_empty())
                .then(|| format!("partition {index}: {}", progress.problem)),
        });
    let lags = partitions
        .iter()
        .map(|progress| progress.clone().unwrap_or_default());
    v1::Mirror {
        lag_ms: lags
            .map(|progress| progress.lag_ms_or(mirror.current_us, now_us))
            .max()
            .unwrap_or(0),
        problem: mirror
            .halt
            .as_ref()
            .map(|halt| halt.reason.clone())
            .or(delay.filter(|_| mirror.follows()))
            .unwrap_or_default(),
        ..described
    }
}
