//! `imprint consume --group`: consumes as a member of a consumer group, and commits offsets.
//!
//! What counts as finished? What has reached stdout's reader: only then are the next messages asked for. With `--exec`, what its
//! command has handled, once the command's output has reached the reader.

use super::exec::{Failure, HANDLING_MARGIN, Handler};
use super::range::{self, End};
use super::sink::Sink;
use super::write::Style;
use crate::cli::args::ConsumeArgs;
use crate::cli::context::{Context, interrupted};
use crate::cli::exit::CliError;
use crate::cli::output::{say, stdout_closed};
use crate::cli::time::now_micros;
use imprint_client::{
    Client, DeadLetters, GroupConsumer, GroupError, GroupEvents, GroupOptions, Received,
    TopicPartition,
};
use imprint_raft::causes::with_causes;
use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Messages written before they are flushed.
const AT_ONCE: u64 = 4096;
/// Between two looks whether the end is reached, while nothing comes.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Between two questions how far other members are.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// Where the whole consumer group stops reading one topic.
struct Ends<'a> {
    /// By partition, the first offset not read.
    offsets: BTreeMap<u32, u64>,
    topic: &'a str,
    group: &'a str,
    client: &'a Client,
}

impl Ends<'_> {
    fn by_partition(&self) -> impl Iterator<Item = (TopicPartition, u64)> {
        let offsets = self.offsets.iter();
        offsets.map(|(partition, end)| (TopicPartition::new(self.topic, *partition), *end))
    }

    /// Whether this member has read its assignment up to them, and others have theirs: a member that died leaves its assignment to those
    /// who wait.
    async fn are_reached(&self, reader: &GroupConsumer) -> Result<bool, CliError> {
        if !reader.is_settled() {
            return Ok(false);
        }
        let mut others = self.offsets.clone();
        for (partition, next) in reader.positions() {
            if *partition.topic != *self.topic {
                continue;
            }
            let end = others.remove(&partition.partition).unwrap_or(0);
            if next.is_none_or(|next| next < end) {
                return Ok(false);
            }
        }
        others.retain(|_, end| *end > 0);
        if others.is_empty() {
            return Ok(true);
        }
        let names = others.keys();
        let names: Vec<_> = names
            .map(|partition| TopicPartition::new(self.topic, *partition))
            .collect();
        for committed in self.client.groups().committed(self.group, &names).await? {
            let end = others.get(&committed.partition);
            if end.is_some_and(|end| committed.next_offset >= *end) {
                others.remove(&committed.partition);
            }
        }
        if others.is_empty() {
            return Ok(true);
        }
        // Whoever owns them may be busy with messages that are trimmed by now: there is nothing left to wait for.
        let names: Vec<u32> = others.keys().copied().collect();
        for log in self.client.offsets(self.topic, &names, None).await? {
            let end = others.get(&log.partition);
            if end.is_some_and(|end| log.start_offset >= *end) {
                others.remove(&log.partition);
            }
        }
        if !others.is_empty() {
            tokio::time::sleep(ASK_EVERY).await;
        }
        Ok(others.is_empty())
    }
}

/// Reads until the end asked for, an error, or Ctrl-C; then leaves the group.
pub(super) async fn run(
    context: &Context,
    args: &ConsumeArgs,
    group: &str,
    style: &Style,
    out: &mut Sink<'_>,
) -> Result<(), CliError> {
    if let Some(topic) = &args.dead_letter
        && args.topics.contains(topic)
    {
        return Err(CliError::Usage(format!(
            "--dead-letter {topic}: this command consumes that topic, so dead letters would loop"
        )));
    }
    let mut handler = match &args.exec {
        Some(command) => Some(Handler::start(command, args.exec_timeout).await?),
        None => None,
    };
    let topics: Vec<&str> = args.topics.iter().map(String::as_str).collect();
    // The member waits for `ends` and delivers up to `limits`, which are read after them. With one reading for both, two members
    // that start together could each wait for a message that the other does not deliver.
    let mut held = range::Held::default();
    let ends = find_ends(context, args, group, Some(&mut held)).await?;
    let limits = find_ends(context, args, group, None).await?;
    let reporter = Arc::new(Reporter::default());
    let options = options(args, Arc::clone(&reporter));
    let joining = context.client.group_consumer(group, &topics, options);
    let mut reader = tokio::select! {
        joined = joining => joined?,
        ended = interrupted() => return Err(ended),
    };
    if let Some(limits) = &limits {
        reader.stop_at(limits.iter().flat_map(Ends::by_partition));
    }
    let mut member = Member {
        reader,
        batch: Vec::new(),
    };
    let ended = tokio::select! {
        ended = copy(&mut member, args, ends.as_deref(), handler.as_mut(), style, &reporter, out) => ended,
        ended = interrupted() => Err(ended),
        ended = stdout_closed() => Err(ended),
    };
    if let Some(handler) = &mut handler {
        handler.stop().await;
    }
    let closed = member.close(out).await.map_err(CliError::from);
    if let (Err(_), Err(closed)) = (&ended, &closed) {
        say(&format!(
            "warning: {}; messages processed since the last commit will be redelivered",
            with_causes(closed)
        ));
    }
    if let Err(error) = &ended
        && error.call().is_some_and(|call| call.trimmed().is_some())
        && let Ok(Some(total)) = describe_trimmed(&context.client, group, args).await
    {
        return Err(CliError::Trimmed(total));
    }
    ended.and_then(|end| closed.and(held.check(end)))
}

/// What the group has missed in all its partitions, since reading fails at the first. `None` if the committed offsets show nothing.
async fn describe_trimmed(
    client: &Client,
    group: &str,
    args: &ConsumeArgs,
) -> Result<Option<String>, CliError> {
    let mut partitions = client.groups().describe(group).await?.partitions;
    partitions.retain(|one| one.removed_unread > 0 && args.topics.contains(&one.topic));
    let count: u64 = partitions.iter().map(|one| one.removed_unread).sum();
    let (partitions, accept) = (partitions.len(), super::accepting_loss(group, args));
    Ok((count > 0).then(|| {
        format!("retention or a trim removed {count} offset(s) in {partitions} partition(s) before group {group} had read them; {accept}")
    }))
}

struct Member {
    reader: GroupConsumer,
    /// Delivered, and not yet finished. All are of one partition.
    batch: Vec<Received>,
}

impl Member {
    /// Commits what has reached stdout's reader, and leaves the group.
    async fn close(mut self, out: &mut Sink<'_>) -> Result<(), GroupError> {
        let taken = out.messages_taken().await;
        match self.batch.get(taken) {
            _ if taken == 0 => {}
            Some(unread) => self.reader.abandon(unread),
            None => self.reader.done(),
        }
        self.reader.close().await
    }
}

/// Where the topics end now; `None` without `--exit-at-end`.
async fn find_ends<'a>(
    context: &'a Context,
    args: &'a ConsumeArgs,
    group: &'a str,
    mut held: Option<&mut range::Held>,
) -> Result<Option<Vec<Ends<'a>>>, CliError> {
    if !args.exit_at_end {
        return Ok(None);
    }
    let mut ends = Vec::new();
    for topic in &args.topics {
        ends.push(Ends {
            offsets: range::until(context, args, topic, held.as_deref_mut()).await?,
            topic,
            group,
            client: &context.client,
        });
    }
    Ok(Some(ends))
}

fn options(args: &ConsumeArgs, events: Arc<Reporter>) -> GroupOptions {
    let dead_letters = args.dead_letter.as_ref().zip(args.max_deliveries);
    GroupOptions {
        start: args.from.position(now_micros()),
        on_trimmed: super::on_trimmed(args),
        max_handling: args.exec_timeout.saturating_add(HANDLING_MARGIN),
        static_name: args.static_name.clone(),
        dead_letters: dead_letters.map(|(topic, max_deliveries)| DeadLetters {
            max_deliveries,
            topic: topic.clone(),
        }),
        events,
        reading: super::reading(args),
        ..GroupOptions::default()
    }
}

async fn copy(
    Member { reader, batch }: &mut Member,
    args: &ConsumeArgs,
    ends: Option<&[Ends<'_>]>,
    mut handler: Option<&mut Handler<'_>>,
    style: &Style,
    reporter: &Reporter,
    out: &mut Sink<'_>,
) -> Result<End, CliError> {
    let (wanted, mut handled_count) = (args.count.unwrap_or(u64::MAX), 0);
    loop {
        // Nobody waits for one that was given up.
        let done = handled_count + reporter.given_up.load(Ordering::Relaxed);
        let left = wanted.saturating_sub(done);
        if left == 0 {
            return Ok(End::Count);
        }
        let most = match handler {
            Some(_) => 1,
            None => out.batch_size(left.min(AT_ONCE)),
        };
        *batch = match (ends, args.count) {
            (Some(ends), _) => match next(reader, most, ends).await? {
                Some(batch) => batch,
                None => return Ok(End::Offsets),
            },
            (None, Some(_)) => reader.next_batch_within(most, LOOK_EVERY).await?,
            (None, None) => reader.next_batch(most).await?,
        };
        if batch.is_empty() {
            continue;
        }
        for message in &*batch {
            let handled = match &mut handler {
                Some(handler) => handler.handle(message, reader.lost(), out).await?,
                None => write(style, message, out).await.map(Ok)?,
            };
            if let Err(why) = handled {
                warn_of_failure(args, message, &why);
                match why {
                    Failure::Lost => reader.abandon(message),
                    why => reader.failed(message, &why.to_string()),
                }
            } else {
                out.end_message();
                handled_count += 1;
            }
        }
        out.hand_over().await?;
        reader.done();
        batch.clear();
    }
}

fn warn_of_failure(args: &ConsumeArgs, message: &Received, why: &Failure) {
    let then = match (args.max_deliveries, why) {
        (_, Failure::Lost) => "; the message will be redelivered",
        (None, _) => "; retrying (set a limit with --max-deliveries)",
        // The command speaks for itself, and the last failure is reported with the dead letter.
        (Some(_), Failure::Exit(_)) => return,
        (Some(_), _) => "",
    };
    say(&format!(
        "warning: {}, offset {}: {why}{then}",
        message.partition, message.offset
    ));
}

async fn write(style: &Style, message: &Received, out: &mut impl Write) -> Result<(), CliError> {
    let TopicPartition { topic, partition } = &message.partition;
    let more = [
        ("deliveries", message.deliveries.into()),
        ("generation", message.generation),
    ];
    style
        .write(out, (topic, *partition), &message.record(), &more)
        .await
}

/// The next messages; `None` when the group has read everything up to `ends`.
async fn next(
    reader: &mut GroupConsumer,
    most: usize,
    ends: &[Ends<'_>],
) -> Result<Option<Vec<Received>>, CliError> {
    loop {
        let batch = reader.next_batch_within(most, LOOK_EVERY).await?;
        if !batch.is_empty() {
            return Ok(Some(batch));
        }
        let mut reached = true;
        for topic in ends {
            reached = reached && topic.are_reached(reader).await?;
        }
        if reached {
            return Ok(None);
        }
    }
}

/// Says on stderr what happens beside the messages.
#[derive(Default)]
struct Reporter {
    /// Messages that were put into the dead-letter topic.
    given_up: AtomicU64,
}

impl GroupEvents for Reporter {
    fn lost(&self, partitions: &[TopicPartition]) {
        let names: Vec<String> = partitions.iter().map(ToString::to_string).collect();
        say(&format!(
            "warning: {} reassigned to other members; uncommitted messages will be redelivered",
            names.join(", ")
        ));
    }

    fn skipped(&self, partition: &TopicPartition, offsets: Range<u64>) {
        say(&format!(
            "warning: {partition}: {} offsets were skipped because the log was trimmed; resuming at offset {}",
            offsets.end - offsets.start,
            offsets.end
        ));
    }

    fn gave_up(&self, message: &Received, why: &str) {
        self.given_up.fetch_add(1, Ordering::Relaxed);
        say(&format!(
            "warning: {}, offset {}: dead-lettered after {} deliveries: {why}",
            message.partition, message.offset, message.deliveries
        ));
    }

    fn trouble(&self, error: &GroupError) {
        say(&format!("warning: {}; retrying", with_causes(error)));
    }
}
