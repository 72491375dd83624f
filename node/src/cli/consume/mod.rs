//! `imprint consume`: messages to stdout.
//!
//! The consumer's tasks poll and verify on the runtime's threads; this one writes. It blocks on a
//! slow reader, which is what holds the tasks back: they fetch only as far ahead as their bound.
//!
//! `group` is the same as a member of a group, `queue` as a worker of a queue, `write` how a message is
//! written, `sink` when it has reached its reader, `range` where reading ends.

mod decode;
mod exec;
mod group;
mod job;
mod queue;
mod range;
mod sink;
mod write;

use super::args::{ConsumeArgs, Format, Isolation, OnTrimmed};
use super::context::{Context, end_when_stuck, interrupted};
use super::exit::CliError;
use super::output::{self, say};
use super::time::{StartAt, now_micros};
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt, stream::SelectAll};
use imprint_client::{ConsumeError, ConsumerOptions, Fetched, ReadOptions};
use imprint_node_base::support::suggest::suggest;
use sink::Sink;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use write::Style;

/// Replies that withhold messages for this long are blamed on the read quota.
const THROTTLED_AFTER: Duration = Duration::from_secs(3);

/// Consumes until the end asked for, an error, or Ctrl-C.
pub async fn run(context: &Context, mut args: ConsumeArgs) -> Result<(), CliError> {
    let mut client = context.client.with_isolation(match args.isolation {
        Isolation::Committed => imprint_client::Isolation::Committed,
        Isolation::Uncommitted => imprint_client::Isolation::Uncommitted,
    });
    if args.allow_stale {
        client = client.with_stale_reads();
    }
    let context = &Context {
        client,
        ..context.clone()
    };
    args.topics.sort();
    args.topics.dedup();
    args.from.check_not_future().map_err(CliError::Usage)?;
    let format = match args.format {
        Some(_) if context.format_is_wish => Format::Table,
        _ => context.streaming_format()?,
    };
    let style = Style::of(&context.client, format, &args)?;
    let mut out = output::bulk_stdout()?;
    end_when_stuck();
    let ended = match (&args.group, &args.queue) {
        (Some(group), _) => {
            group::run(context, &args, group, &style, &mut Sink::new(&mut out)?).await
        }
        (None, Some(queue)) => {
            queue::run(context, &args, queue, &style, &mut Sink::new(&mut out)?).await
        }
        (None, None) => tokio::select! {
            ended = copy(context, &args, &style, &mut out) => ended,
            ended = interrupted() => Err(ended),
            ended = output::stdout_closed() => Err(ended),
        },
    };
    let flushed = out.flush().map_err(CliError::from);
    match ended.and(flushed) {
        Err(error) if error.is_closed_pipe() => {
            // The rest of the buffer has nowhere to go; dropping it must not try again.
            let _ = out.into_parts();
            Ok(())
        }
        other => other.map_err(name_trimmed),
    }
}

/// The way on after messages of these topics were removed.
fn accepting_loss(reader: &str, args: &ConsumeArgs) -> String {
    let command = suggest("group accept-loss").arg(reader);
    match &args.topics[..] {
        [topic] => format!(
            "`{}` gives them up, and changes nothing else",
            command.arg(topic)
        ),
        _ => format!("`{command}` gives up all that it has lost in any topic"),
    }
}

/// Has an error about removed messages name the flag that skips them, instead of the client's option.
fn name_trimmed(error: CliError) -> CliError {
    match error.call().filter(|call| call.trimmed().is_some()) {
        Some(call) => CliError::Trimmed(call.message().to_owned()),
        None => error,
    }
}

async fn copy(
    context: &Context,
    args: &ConsumeArgs,
    style: &Style,
    out: &mut BufWriter<File>,
) -> Result<(), CliError> {
    if args.count == Some(0) {
        return Ok(());
    }
    let (mut consumers, mut unconfirmed_at, mut held) =
        (SelectAll::new(), None, range::Held::default());
    for topic in &args.topics {
        let (options, unconfirmed) = options(context, args, topic, &mut held).await?;
        unconfirmed_at = unconfirmed_at.or(unconfirmed);
        let consumer = context.client.consumer(topic, options).await?;
        consumers.push(consumer.map_ok(move |fetched| (topic, fetched)));
    }
    // Up to an offset it waits for messages to come; up to what was there, not for ever.
    let waits = args.to.is_none() || matches!(args.to, Some(StartAt::Offset(_)));
    let patience = (args.exit_at_end || !waits).then(|| context.client.options().deadline);
    let mut left = args.count.unwrap_or(u64::MAX);
    let mut progressed = Instant::now();
    let (mut withheld_since, mut warned) = (None::<Instant>, false);
    let mut doubted = BTreeSet::new();
    while let Some((topic, fetched)) = next(&mut consumers, out, patience, progressed).await? {
        if fetched.has_advanced() {
            progressed = Instant::now();
            withheld_since = None;
        } else if !fetched.at_end() {
            // The replica has messages and withholds them, so it does not lag.
            progressed = Instant::now();
            if withheld_since.get_or_insert(progressed).elapsed() >= THROTTLED_AFTER
                && !std::mem::replace(&mut warned, true)
            {
                say("warning: slowed down by the user's read quota");
            }
        }
        if fetched.metadata_may_be_stale() && doubted.insert(topic) {
            say(&format!(
                "warning: the server is out of touch with the controller, so its metadata may be stale: topic {topic} may have been \
                 deleted or created again"
            ));
        }
        if fetched.skipped > 0 {
            say(&skipped_line(topic, &fetched));
        }
        if write_all(style, topic, &fetched, &mut left, out)
            .await?
            .is_break()
        {
            return Ok(());
        }
    }
    match unconfirmed_at {
        None => held.check(range::End::Offsets),
        Some(node) => Err(CliError::Incomplete(format!(
            "the output may be incomplete: no leader confirms the commit offset of node {node}"
        ))),
    }
}

/// What to read, and the node whose word for its end had to do.
async fn options(
    context: &Context,
    args: &ConsumeArgs,
    topic: &str,
    held: &mut range::Held,
) -> Result<(ConsumerOptions, Option<u64>), CliError> {
    let found = range::find(context, args, topic, held).await?;
    if let StartAt::Offset(from) = args.from {
        check_within(context, args, topic, from, &found.until).await?;
    }
    // All topics share one read-ahead budget.
    let mut reading = reading(args);
    reading.buffer_bytes /= u32::try_from(args.topics.len()).unwrap_or(u32::MAX);
    let options = ConsumerOptions {
        // With an end, a partition that was added since has none, and would be read for ever.
        partitions: match found.until.is_empty() {
            true => args.partitions.numbers(),
            false => found.until.keys().copied().collect(),
        },
        from: args.from.position(now_micros()),
        from_each: found.from,
        until: found.until,
        on_trimmed: on_trimmed(args),
        reading,
    };
    Ok((options, found.unconfirmed_at))
}

fn on_trimmed(args: &ConsumeArgs) -> imprint_client::OnTrimmed {
    match args.on_trimmed {
        OnTrimmed::Start => imprint_client::OnTrimmed::Start,
        OnTrimmed::End => imprint_client::OnTrimmed::End,
        OnTrimmed::Fail => imprint_client::OnTrimmed::Fail,
    }
}

fn reading(args: &ConsumeArgs) -> ReadOptions {
    ReadOptions {
        from: args.at,
        ..ReadOptions::default()
    }
}

/// A start above an end is a mistake: nothing between them would be read, and that in silence.
async fn check_within(
    context: &Context,
    args: &ConsumeArgs,
    topic: &str,
    from: u64,
    until: &BTreeMap<u32, u64>,
) -> Result<(), CliError> {
    let Some((partition, end)) = until.iter().find(|(_, end)| from > **end) else {
        return Ok(());
    };
    let problem = match &args.to {
        Some(StartAt::Offset(to)) if from > *to => {
            Some(format!("--from {from} is above --to {to}"))
        }
        // What was asked for lies beyond the end.
        Some(StartAt::Offset(_)) | None => None,
        Some(_) => Some(format!(
            "--from {from} is above --to, which is offset {end} in partition {partition}"
        )),
    };
    if let Some(problem) = problem {
        return Err(CliError::Usage(problem));
    }
    let (asked, at) = ([*partition], range::named_node(args));
    let offsets = context.client.offsets(topic, &asked, at).await?;
    let start = offsets.first().map_or(0, |one| one.start_offset);
    // Inside an open transaction: within the log, with nothing to read yet.
    if offsets.first().is_some_and(|one| from <= one.commit_offset) {
        return Ok(());
    }
    Err(CliError::AboveEnd {
        partition: *partition,
        offset: from,
        start,
        end: *end,
    })
}

fn skipped_line(topic: &str, fetched: &Fetched) -> String {
    format!(
        "warning: {topic}/{}: {} offsets were skipped because the log was trimmed; it starts at offset {}, resuming at {}",
        fetched.partition, fetched.skipped, fetched.start_offset, fetched.next_offset
    )
}

/// The next reply. What was written goes out before a wait, so that a reader sees it as it comes.
///
/// `patience` is how long to wait for anything new since `progressed`: a replica that never gets to
/// the end asked for must not keep the command for ever.
async fn next<T>(
    consumer: &mut (impl Stream<Item = Result<T, ConsumeError>> + Unpin),
    out: &mut BufWriter<File>,
    patience: Option<Duration>,
    progressed: Instant,
) -> Result<Option<T>, CliError> {
    let fetched = match (consumer.next().now_or_never(), patience) {
        (Some(fetched), _) => fetched,
        (None, None) => {
            out.flush()?;
            consumer.next().await
        }
        (None, Some(patience)) => {
            out.flush()?;
            let waited = timeout_at(progressed + patience, consumer.next()).await;
            waited.map_err(|_| {
                let what = "the replica has not caught up with the end offset, or an open transaction holds that back";
                CliError::NotInTime(format!("{what}: nothing new within {patience:?}"))
            })?
        }
    };
    Ok(fetched.transpose()?)
}

async fn write_all(
    style: &Style,
    topic: &str,
    fetched: &Fetched,
    left: &mut u64,
    out: &mut BufWriter<File>,
) -> Result<ControlFlow<()>, CliError> {
    for record in fetched.records() {
        style
            .write(out, (topic, fetched.partition), &record, &[])
            .await?;
        *left -= 1;
        if *left == 0 {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}
