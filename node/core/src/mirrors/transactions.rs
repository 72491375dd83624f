//! The source's open transactions, which hold a mirror back.
//!
//! An application that was stopped between the two phases of a commit, such as a cancelled Flink job, counts on committing its
//! transaction later. It cannot do that here, and the source aborts the transaction at its timeout. So a promotion records each one
//! that it waits for, and goes on after an abort only with the operator's consent.

use super::{
    MirrorReport, Mirrors,
    old_format::read_some,
    sources::SourceClient,
    sync::with_deadline,
    verdict::{Case, Code, Effect, Finding, Step, Subject},
};
use crate::ask_each;
use imprint_mirror::{OpenTransaction, ReadError, SourceError};
use imprint_node_base::{failure::Failure, request::CallContext, support::list::abridged};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{
        safeguards::{AwaitTransactions, MAX_AWAITED},
        topics::MirrorName,
    },
};
use imprint_proto::v1;
use std::time::Duration;

const NAMING_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_NAME_BYTES: usize = 200;
const MAX_LISTED: usize = 10;

fn describe(name: &str) -> String {
    match name {
        "" => "a transaction".to_owned(),
        name => format!("transaction {name}"),
    }
}

impl MirrorReport {
    /// Gives each partition that only waits for a lasting transaction that as its problem.
    pub(super) fn name_transactions(&mut self) {
        for (id, progress) in &mut self.partitions {
            if let Some(first) = progress
                .lasting_from()
                .filter(|_| progress.is_held() && progress.problem.is_empty())
            {
                let name = self
                    .links
                    .values()
                    .find_map(|notes| notes.transactions.get(&(*id, first)));
                let name = describe(name.map_or("", String::as_str));
                progress.problem = format!("{name} is open at the source from offset {first}");
            }
        }
    }
}

/// The open transactions in those partitions of `mirrors` that have a lasting one, each with the id of its partition here.
pub(super) async fn lasting(
    client: &SourceClient,
    state: &ControllerState,
    mirrors: &[MirrorName],
    report: &MirrorReport,
) -> Vec<(u64, OpenTransaction)> {
    let mut open = Vec::new();
    for MirrorName { name, .. } in mirrors {
        open.extend(
            (0..)
                .zip(&state.topics[name].partitions)
                .filter_map(|(partition, record)| {
                    let first_offset = report
                        .partitions
                        .get(&record.partition_id)?
                        .lasting_from()?;
                    Some(OpenTransaction {
                        topic: name.clone(),
                        partition,
                        first_offset,
                        name: String::new(),
                    })
                }),
        );
    }
    if !open.is_empty() {
        _ = tokio::time::timeout(NAMING_TIMEOUT, client.source.name_transactions(&mut open)).await;
    }
    let with_id = |mut one: OpenTransaction| {
        one.name
            .truncate(one.name.floor_char_boundary(MAX_NAME_BYTES));
        let partition = state
            .topics
            .get(&one.topic)?
            .partitions
            .get(one.partition as usize)?;
        Some((partition.partition_id, one))
    };
    open.into_iter().filter_map(with_id).collect()
}

fn warning(link: &str, open: &[(u64, OpenTransaction)], report: &MirrorReport) -> Finding {
    let listed = open.iter().map(|(id, one)| {
        let end = report
            .partitions
            .get(id)
            .and_then(|progress| progress.source_end);
        let count = end.unwrap_or(0).saturating_sub(one.first_offset).max(1);
        let OpenTransaction {
            topic,
            partition,
            first_offset,
            name,
        } = one;
        format!(
            "{} with up to {count} record(s) in {topic}/{partition} from offset {first_offset}",
            describe(name)
        )
    });
    let listed = abridged(listed, MAX_LISTED);
    let text = format!("open at the source: {listed}. A timeout there would lose those records");
    let finding = Finding::new(
        Code::OpenTransaction,
        (Subject::Link, link),
        Effect::Loses,
        text,
    );
    let topics = open.iter().take(MAX_LISTED);
    topics
        .fold(finding, |finding, (_, one)| finding.in_topic(&one.topic))
        .way_on("let their application commit at the source")
}

impl Mirrors {
    /// The transactions that a promotion has to wait for, and the aborts that it has to accept. A dry run records none.
    pub(super) async fn await_transactions(
        &self,
        &Case {
            state,
            link,
            mirrors,
            report,
            is_preview,
            ..
        }: &Case<'_>,
        request: &v1::PromoteMirrorsRequest,
        context: &CallContext,
    ) -> Result<Vec<Finding>, Failure> {
        let client = self
            .client_of(link, &state.sections.mirrors.link(link)?.spec.source)
            .await?;
        let open = lasting(&client, state, mirrors, report).await;
        let warning = (!open.is_empty()).then(|| warning(link, &open, report));
        let mut findings = Vec::from_iter(warning.map(|one| one.delays(Step::Promote)));
        for name in mirrors {
            let own = open.iter().filter(|(_, one)| one.topic == name.name);
            let mut own = Vec::from_iter(own.map(|(_, one)| (one.partition, one.first_offset)));
            let partitions = &name.find(state)?.partitions;
            let awaited = (0..)
                .zip(partitions)
                .flat_map(|(index, one)| one.awaited.iter().map(move |first| (index, *first)));
            let ended = Vec::from_iter(awaited.filter(|at| !own.contains(at)));
            let outcomes = ask_each(
                ended
                    .iter()
                    .map(|at| self.was_committed(name, *at, context)),
            )
            .await;
            let (mut settled, mut aborted) = (Vec::new(), Vec::new());
            let about =
                |code, text| Finding::new(code, (Subject::Topic, &name.name), Effect::Loses, text);
            for ((index, first), outcome) in ended.into_iter().zip(outcomes) {
                let which = format!(
                    "the transaction in {}/{index} from offset {first}",
                    name.name
                );
                match outcome? {
                    None => findings.push(
                        about(
                            Code::OpenTransaction,
                            format!("{which} is open at the source"),
                        )
                        .delays(Step::Promote),
                    ),
                    Some(false) if !request.accept_aborted => aborted.push(which),
                    Some(_) => settled.push((index, first)),
                }
            }
            if !aborted.is_empty() {
                let text = format!(
                    "a promotion has waited for {}, which the source then aborted. Those records are on neither side",
                    abridged(aborted.into_iter(), MAX_LISTED)
                );
                let finding = about(Code::AbortedTransaction, text).way_on(
                    "make sure that their application writes them again, and pass --accept-aborted",
                );
                findings.push(finding.refuses(Step::Promote));
            }
            own.retain(|(index, first)| {
                let awaited = &partitions[*index as usize].awaited;
                awaited.len() < MAX_AWAITED && !awaited.contains(first)
            });
            if !is_preview && (!own.is_empty() || !settled.is_empty()) {
                let change = AwaitTransactions {
                    mirror: name.clone(),
                    open: own,
                    settled,
                };
                self.control.mutate(change, context).await?;
            }
        }
        Ok(findings)
    }

    /// `None` while the transaction is open. One that the source has trimmed would be gone after a commit too.
    async fn was_committed(
        &self,
        name: &MirrorName,
        (index, first): (u32, u64),
        context: &CallContext,
    ) -> Result<Option<bool>, Failure> {
        let mut reader = self.reader_of(name, index).await?;
        let read = async {
            match read_some(reader.as_mut(), first).await {
                Ok(fetched) => Ok(fetched.is_committed(first, self.fetched_limits())),
                Err(ReadError::Trimmed { .. }) => Ok(Some(true)),
                Err(ReadError::Shorter) => Ok(Some(false)),
                Err(ReadError::Unavailable(error)) => Err::<_, SourceError>(error),
            }
        };
        with_deadline(context, read).await
    }
}
