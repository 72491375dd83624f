//! `imprint group seek` and `reset`: move a consumer group's offsets, or a queue's start.

use crate::cli::args::PartitionArgs;
use crate::cli::context::Context;
use crate::cli::exit::{CliError, several};
use crate::cli::output::{self, or_dash, table};
use crate::cli::plan;
use crate::cli::time::{StartAt, TimeSpec, now_micros};
use clap::{Args, ValueEnum};
use imprint_client::{Position, SeekGroup, ShiftGroup, v1};
use serde_json::{Value, json};

/// A record's timestamp may be this far from its append, by batching, retries and clock skew.
const CLOCKS_AGREE_US: u64 = 60_000_000;

#[derive(Clone, Copy)]
pub(super) enum Kind {
    ConsumerGroup,
    Queue,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Time {
    /// When the message was appended
    Server,
    /// The timestamp from its producer, as in Kafka's tools
    Record,
}

#[derive(Debug, Clone)]
enum Target {
    At(StartAt),
    Shift(i64),
}

impl Target {
    fn parse(text: &str) -> Result<Self, String> {
        match text.starts_with('+') {
            true => (text.parse().map(Self::Shift))
                .map_err(|_| "expected a number of offsets after +".to_owned()),
            false => StartAt::parse(text).map(Self::At),
        }
    }
}

/// `imprint group seek` and `imprint group reset`.
#[derive(Debug, Args)]
pub struct SeekArgs {
    /// Name
    group: String,
    /// Topic
    topic: String,
    #[command(flatten)]
    partitions: PartitionArgs,
    /// Position of the next message to consume: +N to skip N offsets, or as in `consume --from`, where -N counts from the end
    #[arg(
        long,
        value_name = "POSITION",
        allow_hyphen_values = true,
        value_parser = Target::parse,
        required_unless_present = "shift_by"
    )]
    to: Option<Target>,
    /// Move this many offsets from the present one in each partition; a negative number replays
    #[arg(
        long,
        value_name = "N",
        allow_negative_numbers = true,
        conflicts_with = "to"
    )]
    shift_by: Option<i64>,
    /// The clock by which a time is found; required if the two are over a minute apart there, and otherwise `server`
    #[arg(long, value_name = "CLOCK", value_enum, ignore_case = true)]
    time: Option<Time>,
    /// Skip the confirmation
    #[arg(long, short = 'y')]
    yes: bool,
    /// Show the result without changing anything
    #[arg(long)]
    dry_run: bool,
}

/// Moves committed offsets, or says where they would go.
pub(super) async fn run(context: &Context, args: SeekArgs, kind: Kind) -> Result<(), CliError> {
    let target = args.to.clone().or(args.shift_by.map(Target::Shift));
    let target = target.ok_or_else(|| CliError::Usage("--to is required".to_owned()))?;
    if let (Target::At(StartAt::Time(time)), None, false) = (&target, args.time, args.dry_run) {
        check_clocks_agree(context, &args, kind, time.resolve(now_micros())).await?;
    }
    let results = if args.dry_run || args.yes {
        call(context, &args, &target, kind, args.dry_run).await?
    } else {
        let change = change(&args, &target, kind);
        let done = plan::ask_with(context, change, |review| table(&review.seeks, true));
        done.await?.seeks
    };
    let value: Value = results.iter().map(result_value).collect();
    output::document(context.format, &value, || table(&results, args.dry_run))?;
    let failures = results.iter().filter(|one| !one.reason.is_empty());
    let failures = failures.map(|one| {
        let name = format!("{}/{}", one.topic, one.partition);
        (name, CliError::refused(&one.reason, &one.error))
    });
    several(results.len(), failures.collect(), context.no_color)
}

fn change(args: &SeekArgs, target: &Target, kind: Kind) -> v1::change::Kind {
    let (to, shift) = match target {
        Target::At(at) => (Some(v1::Position::from(at.position(now_micros()))), None),
        Target::Shift(by) => (None, Some(*by)),
    };
    let (group, topic) = (args.group.clone(), args.topic.clone());
    let (partitions, by_record_time) = (args.partitions.numbers(), args.time == Some(Time::Record));
    let named = |partition| v1::TopicPartition {
        topic: args.topic.clone(),
        partition,
        topic_id: 0,
    };
    match kind {
        Kind::ConsumerGroup => v1::change::Kind::SeekGroup(v1::SeekGroupRequest {
            group,
            topic,
            partitions: partitions.into_iter().map(named).collect(),
            to,
            shift,
            by_record_time,
            dry_run: false,
        }),
        Kind::Queue => v1::change::Kind::ResetQueue(v1::ResetQueueRequest {
            group,
            topic,
            partitions,
            to,
            shift,
            by_record_time,
            dry_run: false,
        }),
    }
}

async fn call(
    context: &Context,
    args: &SeekArgs,
    target: &Target,
    kind: Kind,
    dry_run: bool,
) -> Result<Vec<v1::SeekResult>, CliError> {
    let (groups, queues) = (context.client.groups(), context.client.queues());
    let (group, topic) = (args.group.clone(), args.topic.clone());
    let (partitions, time) = (args.partitions.numbers(), args.time.unwrap_or(Time::Server));
    let seek = match target {
        Target::At(at) => SeekGroup {
            group,
            topic,
            partitions,
            to: at.position(now_micros()),
            dry_run,
        },
        &Target::Shift(by) => {
            let shift = ShiftGroup {
                group,
                topic,
                partitions,
                by,
                dry_run,
            };
            return Ok(match kind {
                Kind::ConsumerGroup => groups.shift(shift).await?,
                Kind::Queue => queues.shift(shift).await?,
            });
        }
    };
    let needs_record_time = time == Time::Record && matches!(seek.to, Position::Timestamp(_));
    let results = match (kind, time) {
        (Kind::ConsumerGroup, Time::Server) => groups.seek(seek).await?,
        (Kind::ConsumerGroup, Time::Record) => groups.seek_by_record_time(seek).await?,
        (Kind::Queue, Time::Server) => queues.reset(seek).await?,
        (Kind::Queue, Time::Record) => queues.reset_by_record_time(seek).await?,
    };
    let is_by_server_time =
        |one: &v1::SeekResult| one.reason.is_empty() && one.record_time_offset.is_none();
    if needs_record_time && results.iter().any(is_by_server_time) {
        let problem = "--time record needs logical version 5: upgrade every node first";
        return Err(CliError::Usage(problem.to_owned()));
    }
    Ok(results)
}

/// Where a time lies by server time and by record time, if those differ.
fn both_offsets(one: &v1::SeekResult) -> Option<(u64, u64)> {
    let both = one.server_time_offset.zip(one.record_time_offset);
    both.filter(|(server, record)| server != record)
}

/// After an import or a migration, the clock that was not meant would replay or skip all that was copied.
async fn check_clocks_agree(
    context: &Context,
    args: &SeekArgs,
    kind: Kind,
    time_us: u64,
) -> Result<(), CliError> {
    let plan = async |time_us| {
        let target = Target::At(StartAt::Time(TimeSpec::At(time_us)));
        call(context, args, &target, kind, true).await
    };
    let planned = plan(time_us).await?;
    if planned.iter().all(|one| both_offsets(one).is_none()) {
        return Ok(());
    }
    let earlier = plan(time_us.saturating_sub(CLOCKS_AGREE_US)).await?;
    for (one, earlier) in planned.iter().zip(earlier) {
        if let Some((server, record)) = both_offsets(one)
            && earlier.server_time_offset.max(earlier.record_time_offset) > Some(server.min(record))
        {
            return Err(CliError::Usage(format!(
                "in {}/{} that time is offset {server} by --time server, and {record} by --time record: choose one; --dry-run shows all",
                one.topic, one.partition
            )));
        }
    }
    Ok(())
}

fn result_value(one: &v1::SeekResult) -> Value {
    let failed = !one.reason.is_empty();
    json!({
        "topic": one.topic,
        "partition": one.partition,
        "previous_offset": one.previous_offset,
        "next_offset": (!failed).then_some(one.next_offset),
        "server_time_offset": one.server_time_offset,
        "record_time_offset": one.record_time_offset,
        "replayed": effect(one).map(|(replayed, _)| replayed),
        "skipped": effect(one).map(|(_, skipped)| skipped),
        "reason": failed.then_some(&one.reason),
        "error": failed.then_some(&one.error),
    })
}

fn table(results: &[v1::SeekResult], dry_run: bool) -> String {
    let done: Vec<_> = results.iter().filter(|one| one.reason.is_empty()).collect();
    if done.is_empty() {
        return String::new();
    }
    let to = if dry_run { "WOULD BE" } else { "NOW" };
    let mut text = table! {
        for one in &done,
        "TOPIC" => one.topic,
        "PARTITION" => one.partition,
        "BEFORE" => or_dash(one.previous_offset),
        to => one.next_offset,
        "MESSAGES" => or_dash(effect(one).map(moved)),
    };
    if done.iter().any(|one| both_offsets(one).is_some()) {
        text.push('\n');
        text.push_str(&table! {
            for one in &done,
            "PARTITION" => one.partition,
            "BY SERVER TIME" => or_dash(one.server_time_offset),
            "BY RECORD TIME" => or_dash(one.record_time_offset),
        });
    }
    text
}

/// How many offsets are replayed, and how many are skipped.
fn effect(one: &v1::SeekResult) -> Option<(u64, u64)> {
    let before = one.previous_offset.filter(|_| one.reason.is_empty())?;
    Some((
        one.replayed
            .unwrap_or(before.saturating_sub(one.next_offset)),
        one.skipped
            .unwrap_or(one.next_offset.saturating_sub(before)),
    ))
}

fn moved(effect: (u64, u64)) -> String {
    match effect {
        (0, 0) => "none".to_owned(),
        (replayed, 0) => format!("{replayed} replayed"),
        (0, skipped) => format!("{skipped} skipped"),
        (replayed, skipped) => format!("{replayed} replayed, {skipped} skipped"),
    }
}
