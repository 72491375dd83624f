//! `imprint group describe`, `configure` and `retry` for a work queue.

use crate::cli::args::{Isolation, PartitionArgs};
use crate::cli::confirm::Ignored;
use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output::{self, or_dash, table};
use crate::cli::time::{StartAt, TimeSpec};
use crate::cli::{topic::warn, units};
use clap::{Args, ValueEnum};
use imprint_client::v1::{self, queue_settings::Start};
use imprint_node_base::finding;
use imprint_node_base::support::{escape, figure, units::format_duration};
use imprint_node_core::views::{
    group::{millis, name_of},
    queue::{Totals, next_due_ms, problems},
    standstill::{of_queue, with_problems},
};
use imprint_node_state::controller::configs::{
    DELIVERY_LIMIT, Definition, LOCK_DURATION, MAX_DELAY_MS, MAX_IN_FLIGHT, Values, items,
};
use imprint_proto::limits::MAX_RETRY_PAUSE_MS;
use serde_json::{Value, json};
use std::{cmp::Reverse, time::Duration};

/// The blocking offsets that a description lists as text.
const MAX_BLOCKERS: usize = 10;

/// `imprint group configure`.
#[derive(Debug, Args)]
pub struct ConfigureArgs {
    /// Queue; it need not exist yet
    group: String,
    /// How long a worker holds a message without renewing its lock; a crashed worker's messages wait this long
    #[arg(long, value_name = "TIME", value_parser = lock_ms)]
    lock_time: Option<u32>,
    /// Give a message up after this many deliveries
    #[arg(long, value_name = "N", value_parser = max_deliveries)]
    max_deliveries: Option<u32>,
    /// Pauses after a message's first failed delivery, its second, and so on; the last one repeats, and '' sets none [default: 1s,5s,15s,1m]
    #[arg(long, value_name = "TIME,...", allow_hyphen_values = true, value_parser = backoff)]
    backoff: Option<Backoff>,
    /// Deliver each message only this long after the server stored it; 0 delivers at once
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = delay_ms)]
    delay: Option<u64>,
    /// Whether a message waits until the earlier ones with its key are finished
    #[arg(long, value_name = "ORDER", value_enum, ignore_case = true)]
    order: Option<Order>,
    /// Most messages of one partition that are delivered and unfinished, including those that wait for a retry or for their key
    #[arg(long, value_name = "N", value_parser = max_in_flight)]
    max_in_flight: Option<u32>,
    /// Copy rejected messages and those that are given up to this topic; '' sets none
    #[arg(long, value_name = "TOPIC")]
    dead_letter: Option<String>,
    /// Without a dead-letter topic, whether a message that is rejected or given up is kept for `group retry` [default: keep]
    #[arg(long, value_name = "ACTION", value_enum, ignore_case = true)]
    on_exhausted: Option<OnExhausted>,
    /// Where delivery starts in a partition that the queue has not read: start, end, or a time ago such as -1h
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, value_parser = start)]
    from: Option<Start>,
    /// Whether to deliver the messages of open and aborted transactions
    #[arg(long, value_name = "LEVEL", value_enum, ignore_case = true)]
    isolation: Option<Isolation>,
    /// The only topics that the queue may read; '' allows any
    #[arg(long, value_name = "TOPIC,...")]
    topics: Option<String>,
    /// Return the other settings to their defaults
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    ignored: Ignored,
}

/// `imprint group retry` and `accept-loss`.
#[derive(Debug, Args)]
#[command(mut_arg("partition", |partition| partition.requires("topic")))]
pub struct RetryArgs {
    /// Name
    pub(super) group: String,
    /// Topic [default: all]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(super) topic: Option<String>,
    #[command(flatten)]
    pub(super) partitions: PartitionArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Order {
    Key,
    None,
}

#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
enum OnExhausted {
    Keep,
    Drop,
}

#[derive(Debug, Clone)]
struct Backoff {
    pauses_ms: Vec<u32>,
    /// The first pause that is a bare number, and large enough to be meant as milliseconds.
    doubtful: Option<u64>,
}

fn lock_ms(text: &str) -> Result<u32, String> {
    within(&LOCK_DURATION, units::timeout(text)?.as_millis(), exact)
}

fn max_deliveries(text: &str) -> Result<u32, String> {
    count_within(&DELIVERY_LIMIT, text)
}

fn max_in_flight(text: &str) -> Result<u32, String> {
    count_within(&MAX_IN_FLIGHT, text)
}

fn count_within(config: &Definition, text: &str) -> Result<u32, String> {
    let count = units::count::<{ u32::MAX }>(text)?;
    within(config, count.into(), |count| count.to_string())
}

/// Refuses here what the server would refuse under Kafka's name for the flag, and without units.
fn within(config: &Definition, number: u128, show: impl Fn(u64) -> String) -> Result<u32, String> {
    let (min, max) = match config.values {
        Values::Int(min, max) => (min.unsigned_abs(), max.unsigned_abs()),
        _ => (0, u32::MAX),
    };
    let allowed = u32::try_from(number)
        .ok()
        .filter(|number| (min..=max).contains(number));
    allowed.ok_or_else(|| {
        format!(
            "out of range; allowed: {} to {}",
            show(min.into()),
            show(max.into())
        )
    })
}

fn millis_up_to(text: &str, max_ms: u64) -> Result<u64, String> {
    let allowed = format!("allowed: 0 to {}", exact(max_ms));
    let time = units::duration(text).map_err(|error| format!("{error}; {allowed}"))?;
    let time_ms = u64::try_from(time.as_micros().div_ceil(1000)).ok();
    time_ms
        .filter(|time_ms| *time_ms <= max_ms)
        .ok_or_else(|| format!("{text:?} is too long; {allowed}"))
}

fn backoff(text: &str) -> Result<Backoff, String> {
    let pause = |item| Ok(millis_up_to(item, MAX_RETRY_PAUSE_MS.into())? as u32);
    let pauses_ms = items(text).map(pause).collect::<Result<_, String>>()?;
    let doubtful = items(text)
        .flat_map(str::parse::<u64>)
        .find(|number| *number >= 100);
    Ok(Backoff {
        pauses_ms,
        doubtful,
    })
}

fn delay_ms(text: &str) -> Result<u64, String> {
    millis_up_to(text, MAX_DELAY_MS)
}

/// A time as the flags take it.
fn exact(time_ms: u64) -> String {
    let (time, rounded) = (Duration::from_millis(time_ms), millis(time_ms));
    match units::duration(&rounded) == Ok(time) {
        true => rounded,
        false => format_duration(time),
    }
}

fn start(text: &str) -> Result<Start, String> {
    match StartAt::parse(text) {
        Ok(StartAt::Start) => Ok(Start::Earliest(true)),
        Ok(StartAt::End) => Ok(Start::Latest(true)),
        Ok(StartAt::Time(TimeSpec::Ago(micros))) => Ok(Start::MaxAgeMs(micros / 1000)),
        _ => Err("expected start, end, or a time ago such as -1h; `imprint group reset` takes any position".to_owned()),
    }
}

pub(super) async fn configure(context: &Context, args: ConfigureArgs) -> Result<(), CliError> {
    let isolation = match args.isolation {
        None => v1::Isolation::Unspecified,
        Some(Isolation::Committed) => v1::Isolation::Committed,
        Some(Isolation::Uncommitted) => v1::Isolation::Uncommitted,
    };
    let order = match args.order {
        None => v1::QueueOrder::Unspecified,
        Some(Order::Key) => v1::QueueOrder::Key,
        Some(Order::None) => v1::QueueOrder::None,
    };
    let doubtful = args.backoff.as_ref().and_then(|backoff| backoff.doubtful);
    let settings = v1::QueueSettings {
        lock_ms: args.lock_time,
        delivery_limit: args.max_deliveries,
        max_in_flight: args.max_in_flight,
        dead_letter_topic: args.dead_letter,
        dead_letter_copies: None,
        isolation: isolation.into(),
        start: args.from,
        topics: args.topics,
        backoff: args
            .backoff
            .map(|Backoff { pauses_ms, .. }| v1::QueueBackoff { pauses_ms }),
        delay_ms: args.delay,
        order: order.into(),
        drop_exhausted: args.on_exhausted.map(|action| action == OnExhausted::Drop),
        ..Default::default()
    };
    let queues = args.ignored.apply_to(context).client.queues();
    let settings = match args.replace {
        true => queues.replace_settings(&args.group, settings).await?,
        false => queues.configure(&args.group, settings).await?,
    };
    if let Some(number) = doubtful {
        let pause = millis(number * 1000);
        output::say(&format!(
            "warning: {number} in --backoff has no unit, so it is {number} seconds ({pause}); for milliseconds, write {number}ms"
        ));
    }
    warn(&settings.warnings);
    output::document(context.format, &settings_value(&settings), || {
        lines(settings_facts(&settings))
    })
}

pub(super) async fn retry(context: &Context, args: RetryArgs) -> Result<(), CliError> {
    let (queues, partitions) = (context.client.queues(), args.partitions.numbers());
    let count = queues
        .retry(&args.group, args.topic.as_deref(), &partitions)
        .await?;
    let value = json!({ "group": args.group, "messages": count });
    output::document(context.format, &value, || {
        format!("{count} waiting or kept message(s) are due now\n")
    })
}

pub(super) async fn describe(context: &Context, group: &str) -> Result<(), CliError> {
    let queue = context.client.queues().describe(group).await?;
    output::document(context.format, &value(&queue), || described(&queue))
}

type Fact = (&'static str, String);

fn lines(facts: Vec<Fact>) -> String {
    let line = |(name, text): &Fact| format!("{name:16}{}\n", escape::line(text));
    facts.iter().map(line).collect()
}

fn state_of(blocker: &v1::QueueBlocker) -> &'static str {
    match blocker.state() {
        v1::QueueBlockerState::Unspecified => "unknown",
        v1::QueueBlockerState::Available => "available",
        v1::QueueBlockerState::InFlight => "in flight",
        v1::QueueBlockerState::Waiting => "waiting",
        v1::QueueBlockerState::DeadLetterPending => "dead letter pending",
    }
}

/// The offsets that block most, in all partitions.
fn blockers_table(queue: &v1::QueueDescription) -> Option<String> {
    let partitions = queue.partitions.iter();
    let mut all = Vec::from_iter(
        partitions.flat_map(|one| one.blockers.iter().map(move |blocker| (one, blocker))),
    );
    all.sort_by_key(|(_, blocker)| Reverse(blocker.blocked));
    all.truncate(MAX_BLOCKERS);
    let rest = match Totals::of(queue)
        .blockers
        .value()
        .saturating_sub(all.len() as u64)
    {
        0 => String::new(),
        more => format!("and {more} more offset(s) that block messages\n"),
    };
    (!all.is_empty()).then(|| {
        let table = table! {
            for (one, blocker) in &all,
            "TOPIC" => one.topic,
            "PARTITION" => one.partition,
            "BLOCKED" => blocker.blocked,
            "BEHIND OFFSET" => blocker.offset,
            "WHICH IS" => state_of(blocker),
        };
        table + &rest
    })
}

fn described(queue: &v1::QueueDescription) -> String {
    let totals = Totals::of(queue);
    let mut facts = vec![
        ("queue", queue.group.clone()),
        ("coordinator", format!("node {}", queue.coordinator_node)),
        ("workers", queue.members.len().to_string()),
        ("backlog", totals.backlog.to_string()),
        ("in flight", totals.in_flight.to_string()),
        ("redeliveries", totals.redeliveries.to_string()),
    ];
    if queue.partitions.iter().any(|one| one.ordered) {
        facts.push(("blocked", totals.blocked.to_string()));
    }
    facts.extend((totals.kept.value() > 0).then(|| ("kept", totals.kept.to_string())));
    if let Some(due_ms) = next_due_ms(queue) {
        facts.extend([
            ("waiting", totals.waiting.to_string()),
            ("delayed", totals.delayed.to_string()),
            ("next due", format!("in {}", millis(due_ms))),
        ]);
    }
    facts.extend(queue.settings.iter().flat_map(settings_facts));
    facts.extend(
        with_problems(&of_queue(queue), problems(queue))
            .into_iter()
            .map(|problem| ("attention", problem)),
    );
    let mut text = lines(facts);
    if !queue.members.is_empty() {
        text.push('\n');
        text.push_str(&table! {
            for member in &queue.members,
            "WORKER" => name_of(member),
            "ID" => member.member_id,
            "HEARTBEAT" => or_dash(member.last_heartbeat_ms.map(|heard| millis(heard) + " ago")),
        });
    }
    if !queue.partitions.is_empty() {
        text.push('\n');
        text.push_str(&table! {
            for one in &queue.partitions,
            "TOPIC" => one.topic,
            "PARTITION" => one.partition,
            "START" => or_dash(one.start_offset),
            "END" => or_dash(one.end_offset),
            "BACKLOG" => or_dash(one.backlog),
            "IN FLIGHT" => one.in_flight,
            "REDELIVERIES" => one.redeliveries,
            "ACCEPTED" => one.accepted,
            "REJECTED" => one.rejected,
            "EXHAUSTED" => one.exhausted,
            "WAITING" => one.waiting,
            "DELAYED" => or_dash(one.delayed),
            "KEPT" => one.kept,
        });
    }
    text.extend(blockers_table(queue).map(|table| format!("\n{table}")));
    text
}

fn settings_facts(settings: &v1::QueueSettings) -> Vec<Fact> {
    let dead_letters = match (settings.dead_letter_topic(), settings.dead_letter_copies()) {
        ("", _) if settings.keeps_rejected => "none; such messages are kept".to_owned(),
        ("", _) if on_exhausted(settings) == "keep" => {
            "none; exhausted messages are kept, rejected ones dropped".to_owned()
        }
        ("", _) => "dropped".to_owned(),
        (topic, true) => topic.to_owned(),
        (topic, false) => format!("{topic}, without key and payload"),
    };
    let mut facts = vec![
        ("lock time", millis(settings.lock_ms().into())),
        ("max deliveries", settings.delivery_limit().to_string()),
        ("max in flight", settings.max_in_flight().to_string()),
        ("dead letters", dead_letters),
    ];
    facts.extend((settings.order() == v1::QueueOrder::Key).then(|| ("order", "key".to_owned())));
    let pauses = Vec::from_iter(
        pauses_ms(settings)
            .iter()
            .map(|pause| exact((*pause).into())),
    );
    facts.extend((!pauses.is_empty()).then(|| ("backoff", pauses.join(","))));
    facts.extend((settings.delay_ms() > 0).then(|| ("delay", exact(settings.delay_ms()))));
    let topics = settings.topics.clone().filter(|topics| !topics.is_empty());
    facts.extend(topics.map(|topics| ("topics", topics)));
    facts.extend(start_text(settings).map(|text| ("from", text)));
    facts.extend(isolation_text(settings).map(|text| ("isolation", text.to_owned())));
    facts
}

fn pauses_ms(settings: &v1::QueueSettings) -> &[u32] {
    settings
        .backoff
        .as_ref()
        .map_or(&settings.default_backoff_ms, |backoff| &backoff.pauses_ms)
}

/// An older node leaves it unset, and drops them.
fn on_exhausted(settings: &v1::QueueSettings) -> &'static str {
    match settings.drop_exhausted {
        Some(false) => "keep",
        _ => "drop",
    }
}

fn start_text(settings: &v1::QueueSettings) -> Option<String> {
    settings.start.map(|start| match start {
        Start::Earliest(_) => "start".to_owned(),
        Start::Latest(_) => "end".to_owned(),
        Start::MaxAgeMs(age) => format!("-{}", format_duration(Duration::from_millis(age))),
    })
}

fn isolation_text(settings: &v1::QueueSettings) -> Option<&'static str> {
    match settings.isolation() {
        v1::Isolation::Unspecified => None,
        v1::Isolation::Committed => Some("committed"),
        v1::Isolation::Uncommitted => Some("uncommitted"),
    }
}

fn settings_value(settings: &v1::QueueSettings) -> Value {
    json!({
        "lock_ms": settings.lock_ms,
        "max_deliveries": settings.delivery_limit,
        "max_in_flight": settings.max_in_flight,
        "dead_letter_topic": settings.dead_letter_topic.as_ref().filter(|topic| !topic.is_empty()),
        "dead_letter_copies": settings.dead_letter_copies,
        "on_exhausted": on_exhausted(settings),
        "backoff_ms": pauses_ms(settings),
        "delay_ms": settings.delay_ms(),
        "order": if settings.order() == v1::QueueOrder::Key { "key" } else { "none" },
        "topics": settings.topics,
        "from": start_text(settings),
        "isolation": isolation_text(settings),
    })
}

fn value(queue: &v1::QueueDescription) -> Value {
    let totals = Totals::of(queue);
    let members = queue.members.iter().map(|member| {
        json!({
            "member_id": member.member_id,
            "client": member.client,
            "last_heartbeat_ms": member.last_heartbeat_ms,
        })
    });
    let partitions = queue.partitions.iter().map(|one| {
        let blockers = one.blockers.iter().map(|blocker| {
            json!({ "offset": blocker.offset, "blocked": blocker.blocked, "state": state_of(blocker) })
        });
        json!({
            "topic": one.topic,
            "partition": one.partition,
            "start_offset": one.start_offset,
            "end_offset": one.end_offset,
            "backlog": one.backlog,
            "in_flight": one.in_flight,
            "awaiting_redelivery": one.awaiting_redelivery,
            "redeliveries": one.redeliveries,
            "accepted": one.accepted,
            "rejected": one.rejected,
            "exhausted": one.exhausted,
            "dropped": one.dropped,
            "kept": one.kept,
            "first_kept_offset": one.first_kept_offset,
            "waiting": one.waiting,
            "delayed": one.delayed,
            "next_due_ms": one.next_due_ms,
            "trimmed": one.trimmed,
            "dead_letters_pending": one.dead_letters_pending,
            "ordered": one.ordered,
            "blocked": one.blocked,
            "blocked_missing": one.blocked_missing().words(),
            "blocker_count": one.blocker_count,
            "blockers": blockers.collect::<Value>(),
        })
    });
    json!({
        "group": queue.group,
        "queue": true,
        "coordinator_node": queue.coordinator_node,
        "backlog": totals.backlog.if_exact(),
        "backlog_figure": figure::to_json(totals.backlog),
        "in_flight": totals.in_flight.if_exact(),
        "redeliveries": totals.redeliveries.if_exact(),
        "waiting": totals.waiting.if_exact(),
        "delayed": totals.delayed.if_exact(),
        "blocked": totals.blocked.value,
        "blocked_figure": figure::to_json(totals.blocked),
        "kept": totals.kept.if_exact(),
        "next_due_ms": next_due_ms(queue),
        "settings": queue.settings.as_ref().map(settings_value),
        "problems": with_problems(&of_queue(queue), problems(queue)),
        "findings": finding::to_json(&of_queue(queue)),
        "members": members.collect::<Value>(),
        "partitions": partitions.collect::<Value>(),
    })
}
