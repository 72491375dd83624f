//! Where `consume` begins and stops, per partition: `--from` as far as it is counted from the end, `--to` and `--exit-at-end`.

use super::super::args::ConsumeArgs;
use super::super::context::Context;
use super::super::exit::CliError;
use super::super::output::say;
use super::super::time::{StartAt, now_micros};
use imprint_client::{Position, ReadFrom, v1::PartitionOffsets};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(50);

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
    let until = up_to(context, args, topic, &partitions, &ends).await?;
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

/// Per partition the first offset not read, for a group.
pub(super) async fn until(
    context: &Context,
    args: &ConsumeArgs,
    topic: &str,
) -> Result<BTreeMap<u32, u64>, CliError> {
    let partitions = partitions(context, args, topic).await?;
    let ends = ends(context, args, topic, &partitions).await?;
    up_to(context, args, topic, &partitions, &ends).await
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
    let error = match client.confirmed_ends(topic, partitions).await {
        Ok(offsets) => {
            return Ok(Ends {
                offsets,
                unconfirmed_at: None,
            });
        }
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
        unconfirmed_at: Some(node),
    })
}
