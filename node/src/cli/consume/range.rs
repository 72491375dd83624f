//! Where `consume` begins and stops, per partition: `--from` as far as it is counted from the end, `--to` and `--exit-at-end`.

use super::super::args::ConsumeArgs;
use super::super::context::Context;
use super::super::exit::CliError;
use super::super::output::say;
use super::super::time::{StartAt, now_micros};
use imprint_client::v1::{self, PartitionOffsets};
use imprint_client::{Client, ClientError, Isolation, PollOptions, Position, ReadFrom};
use imprint_node_core::views::{group::named, standstill};
use imprint_proto::batch::{StampedBatch, split_batches};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(50);
const SAY_AFTER: Duration = Duration::from_secs(2);

pub(super) fn named_node(args: &ConsumeArgs) -> Option<u64> {
    match args.at {
        ReadFrom::Node(node) => Some(node),
        _ => None,
    }
}

/// Where reading begins and ends, of one look at where the logs end: somebody may be writing meanwhile.
#[derive(Default)]
pub(super) struct Found {
    /// Per partition, where it is counted from the end and reading has an end too; else the caller's own position says it.
    pub from: BTreeMap<u32, Position>,
    /// Per partition the first offset not read; nothing if there is no end.
    pub until: BTreeMap<u32, u64>,
    /// The node whose word had to do, because no leader confirmed the ends.
    pub unconfirmed_at: Option<u64>,
}

pub(super) async fn find(
    context: &Context,
    args: &ConsumeArgs,
    topic: &str,
    held: &mut Held,
) -> Result<Found, CliError> {
    let count = match args.from {
        StartAt::End => Some(0),
        StartAt::Last(count) => Some(count),
        _ => None,
    };
    let has_end = args.to.is_some() || args.exit_at_end;
    // A replica that lags takes another place for that: the one that `--at` names has to show first what was acknowledged.
    let named = named_node(args).filter(|_| count.is_some());
    if !has_end && named.is_none() {
        return Ok(Found::default());
    }
    let partitions = partitions(context, args, topic).await?;
    let ends = match count.is_some() || needs_ends(args) {
        true => ends(context, args, topic, &partitions).await?,
        false => Ends::default(),
    };
    if let Some(node) = named {
        wait_for(context, args, topic, node, &ends).await?;
    }
    if !has_end {
        return Ok(Found::default());
    }
    let mut until = up_to(context, args, topic, &partitions, &ends).await?;
    held.await_outcomes(context, args, topic, &ends, &mut until)
        .await?;
    let from = match count {
        Some(count) => from_end(context, args, topic, count, &ends, &until).await?,
        None => trimmed_ranges(context, args, topic, &partitions).await?,
    };
    Ok(Found {
        from,
        until,
        unconfirmed_at: ends.unconfirmed_at,
    })
}

/// Per partition the first offset not read, for a group. With `held`, it waits for open transactions.
pub(super) async fn until(
    context: &Context,
    args: &ConsumeArgs,
    topic: &str,
    held: Option<&mut Held>,
) -> Result<BTreeMap<u32, u64>, CliError> {
    let partitions = partitions(context, args, topic).await?;
    let ends = ends(context, args, topic, &partitions).await?;
    let mut until = up_to(context, args, topic, &partitions, &ends).await?;
    if let Some(held) = held {
        held.await_outcomes(context, args, topic, &ends, &mut until)
            .await?;
    }
    Ok(until)
}

/// Open transactions, which hide acknowledged messages from a read that is to go to the end.
#[derive(Default)]
pub(super) struct Held {
    /// For all topics together.
    deadline: Option<Instant>,
    /// Why the output lacks messages.
    problem: Option<String>,
}

/// What a read has reached.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum End {
    Count,
    Offsets,
}

impl Held {
    /// Raises `until` from the last stable offsets towards the high watermarks, as far as transactions end in time.
    async fn await_outcomes(
        &mut self,
        context: &Context,
        args: &ConsumeArgs,
        topic: &str,
        ends: &Ends,
        until: &mut BTreeMap<u32, u64>,
    ) -> Result<(), CliError> {
        let limit = match args.to {
            _ if ends.hidden_to.is_empty() || matches!(args.to, Some(StartAt::Last(_))) => {
                return Ok(());
            }
            None | Some(StartAt::End) => None,
            _ => Some(
                up_to(
                    context,
                    args,
                    topic,
                    &Vec::from_iter(ends.hidden_to.keys().copied()),
                    &Ends::default(),
                )
                .await?,
            ),
        };
        let mut wanted = ends.hidden_to.clone();
        for (partition, end) in &mut wanted {
            *end = limit
                .as_ref()
                .and_then(|all| all.get(partition))
                .map_or(*end, |to| (*to).min(*end));
        }
        let (client, began, mut has_said) = (&context.client, Instant::now(), false);
        let deadline = *self
            .deadline
            .get_or_insert(began + client.options().deadline);
        loop {
            wanted.retain(|partition, end| until.get(partition) < Some(end));
            let partitions = Vec::from_iter(wanted.keys().copied());
            let is_late = Instant::now() >= deadline;
            if partitions.is_empty() {
                return Ok(());
            }
            if is_late || !has_said && began.elapsed() >= SAY_AFTER {
                let open = client.open_transactions(topic, &partitions).await?;
                for (partition, open) in &open {
                    let end = wanted[partition];
                    if let Ok(true) = hides_only_itself(client, topic, *partition, open, end).await
                    {
                        wanted.remove(partition);
                    }
                }
                if wanted.len() < partitions.len() {
                    continue;
                }
                let cause = open
                    .first()
                    .map_or("an open transaction".to_owned(), |(_, open)| {
                        standstill::transaction(open)
                    });
                let count: u64 = wanted
                    .iter()
                    .map(|(partition, end)| end - until[partition])
                    .sum();
                let what = format!(
                    "{count} offset(s) of {} wait for {cause}",
                    named(partitions.iter().map(|at| (topic, *at)))
                );
                if is_late {
                    self.problem.get_or_insert(what);
                    return Ok(());
                }
                say(&format!("warning: {what}"));
                has_said = true;
            }
            tokio::time::sleep(LOOK_AGAIN_AFTER * if has_said { 5 } else { 1 }).await;
            for (partition, stable) in client.confirmed_ends(topic, &partitions).await? {
                until.insert(partition, stable.min(wanted[&partition]));
            }
        }
    }

    /// Once all that could be read is out.
    pub fn check(self, end: End) -> Result<(), CliError> {
        self.problem
            .filter(|_| end == End::Offsets)
            .map_or(Ok(()), |what| {
                Err(CliError::NotInTime(format!(
                    "the output is incomplete: {what}"
                )))
            })
    }
}

/// Whether the transaction is undecided, and has all offsets from its first to `end`. Then a reader misses nothing that was committed.
async fn hides_only_itself(
    client: &Client,
    topic: &str,
    partition: u32,
    open: &v1::OpenTransaction,
    end: u64,
) -> Result<bool, ClientError> {
    let (reader, mut next) = (
        client.with_isolation(Isolation::Uncommitted),
        open.first_offset,
    );
    while next < end {
        let (from, options) = (next, PollOptions::default());
        let reply = reader
            .poll_stored(topic, partition, Position::Offset(from), options)
            .await?;
        for batch in split_batches(reply.batches) {
            let is_own = |batch: &StampedBatch| {
                batch
                    .producer()
                    .is_some_and(|stamp| stamp.producer_id == open.producer_id)
            };
            match batch
                .ok()
                .and_then(|bytes| StampedBatch::verify_unbound(bytes).ok())
            {
                _ if next >= end => break,
                Some(batch) if is_own(&batch) => next = batch.next_offset(),
                _ => return Ok(false),
            }
        }
        if next == from {
            return Ok(false);
        }
    }
    // A commit is acknowledged before its markers are written. The last look rules out that this is the producer's next transaction.
    let described = client
        .transactions()
        .describe(&open.transactional_id)
        .await?;
    let stable = client.confirmed_ends(topic, &[partition]).await?;
    Ok(described.state() == v1::TransactionState::Open
        && stable.get(&partition) == Some(&open.first_offset))
}

fn needs_ends(args: &ConsumeArgs) -> bool {
    args.exit_at_end || matches!(args.to, Some(StartAt::End | StartAt::Last(_)))
}

async fn wait_for(
    context: &Context,
    args: &ConsumeArgs,
    topic: &str,
    node: u64,
    ends: &Ends,
) -> Result<(), CliError> {
    let partitions: Vec<u32> = ends.offsets.keys().copied().collect();
    let patience = Instant::now() + context.client.options().deadline;
    loop {
        let offsets = context.client.offsets(topic, &partitions, Some(node));
        let offsets = offsets.await?;
        let lags = |one: &PartitionOffsets| {
            let end = ends.offsets.get(&one.partition);
            end.is_some_and(|end| one.commit_offset < *end)
        };
        let Some(behind) = offsets.iter().find(|one| lags(one)) else {
            return Ok(());
        };
        if Instant::now() >= patience {
            let lag = format!(
                "node {node} lags: its partition {} ends at offset {} for now",
                behind.partition, behind.commit_offset
            );
            if !args.allow_stale {
                return Err(CliError::NotInTime(format!(
                    "{lag}; --allow-stale reads it anyway"
                )));
            }
            say(&format!("warning: {lag}"));
            return Ok(());
        }
        tokio::time::sleep(LOOK_AGAIN_AFTER).await;
    }
}

/// Where the last `count` messages begin. That it is above `--to` in every partition is a mistake: nothing would be read, and that in
/// silence.
async fn from_end(
    context: &Context,
    args: &ConsumeArgs,
    topic: &str,
    count: u64,
    ends: &Ends,
    until: &BTreeMap<u32, u64>,
) -> Result<BTreeMap<u32, Position>, CliError> {
    let begin = |partition: &u32| {
        let end = ends.offsets.get(partition).copied().unwrap_or(0);
        end.saturating_sub(count)
    };
    let begins_above = |(partition, until): (&u32, &u64)| begin(partition) > *until;
    if args.to.is_some() && !until.is_empty() && until.iter().all(begins_above) {
        return Err(CliError::Usage(
            "--from is above --to in every partition".to_owned(),
        ));
    }
    let partitions: Vec<u32> = ends.offsets.keys().copied().collect();
    let client = &context.client;
    let logs = client.offsets(topic, &partitions, named_node(args));
    let begins = logs.await?.into_iter().map(|log| {
        let from = begin(&log.partition).max(log.start_offset);
        (log.partition, Position::Offset(from))
    });
    Ok(begins.collect())
}

/// Partitions in which everything before `--to` was trimmed. They are read from offset 0, so that `--on-trimmed` applies: reading from
/// the log start would return nothing and report success.
async fn trimmed_ranges(
    context: &Context,
    args: &ConsumeArgs,
    topic: &str,
    partitions: &[u32],
) -> Result<BTreeMap<u32, Position>, CliError> {
    let (StartAt::Start | StartAt::Time(_), Some(StartAt::Offset(to))) = (&args.from, &args.to)
    else {
        return Ok(BTreeMap::new());
    };
    let logs = context
        .client
        .offsets(topic, partitions, named_node(args))
        .await?;
    let trimmed = logs.iter().filter(|log| *to <= log.start_offset);
    Ok(trimmed
        .map(|log| (log.partition, Position::Offset(0)))
        .collect())
}

/// The partitions to read. The lookup comes first in any case, so that no range is taken from a server with a deleted topic.
async fn partitions(
    context: &Context,
    args: &ConsumeArgs,
    topic: &str,
) -> Result<Vec<u32>, CliError> {
    let topic = context.client.topic_to_read(topic).await?;
    match args.partitions.numbers().as_slice() {
        [] => Ok(topic.partitions.iter().map(|one| one.index).collect()),
        chosen => Ok(chosen.to_vec()),
    }
}

async fn up_to(
    context: &Context,
    args: &ConsumeArgs,
    topic: &str,
    partitions: &[u32],
    ends: &Ends,
) -> Result<BTreeMap<u32, u64>, CliError> {
    let without = |count: u64| {
        let ends = ends.offsets.iter();
        ends.map(|(partition, end)| (*partition, end.saturating_sub(count)))
            .collect()
    };
    let mut until: BTreeMap<u32, u64> = match &args.to {
        None => without(0),
        Some(StartAt::Start) => {
            return Err(CliError::Usage("--to start reads nothing".to_owned()));
        }
        Some(StartAt::Offset(to)) => partitions.iter().map(|one| (*one, *to)).collect(),
        Some(StartAt::Time(time)) => {
            let time = time.resolve(now_micros());
            let client = &context.client;
            let found = client.offsets_for_time(topic, partitions, time);
            let found = found.await?.into_iter();
            found.map(|one| (one.partition, one.offset)).collect()
        }
        Some(StartAt::End) => without(0),
        Some(StartAt::Last(count)) => without(*count),
    };
    if args.exit_at_end {
        for (partition, until) in &mut until {
            let end = ends.offsets.get(partition);
            *until = end.map_or(*until, |end| (*until).min(*end));
        }
    }
    Ok(until)
}

/// Where each partition ends: after everything acknowledged so far.
#[derive(Default)]
struct Ends {
    offsets: BTreeMap<u32, u64>,
    /// The high watermarks of the partitions in which an open transaction keeps that below them.
    hidden_to: BTreeMap<u32, u64>,
    unconfirmed_at: Option<u64>,
}

/// Asks the leaders, which confirm it. With `--at` and no leader to ask, what the named replica knows has to do, and that is said.
async fn ends(
    context: &Context,
    args: &ConsumeArgs,
    topic: &str,
    partitions: &[u32],
) -> Result<Ends, CliError> {
    let client = &context.client;
    let confirmed = async {
        // These first, or messages that arrive in between would look hidden.
        let mut hidden_to = client
            .with_isolation(Isolation::Uncommitted)
            .confirmed_ends(topic, partitions)
            .await?;
        let offsets = client.confirmed_ends(topic, partitions).await?;
        hidden_to.retain(|partition, end| offsets.get(partition) < Some(end));
        Ok::<_, ClientError>(Ends {
            offsets,
            hidden_to,
            unconfirmed_at: None,
        })
    };
    let error = match confirmed.await {
        Ok(ends) => return Ok(ends),
        Err(error) => error,
    };
    let Some(node) = named_node(args).filter(|_| error.is_transient()) else {
        return Err(error.into());
    };
    say(&format!(
        "warning: no leader confirms the end ({error}); reading what node {node} knows to be committed"
    ));
    let offsets = client.offsets(topic, partitions, Some(node)).await?;
    let offsets = offsets.into_iter();
    Ok(Ends {
        offsets: offsets
            .map(|one| (one.partition, one.commit_offset))
            .collect(),
        hidden_to: BTreeMap::new(),
        unconfirmed_at: Some(node),
    })
}
