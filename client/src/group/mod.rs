//! Reads topics together with the other members of a group.
//!
//! A consumer group assigns each partition to one member and stores its committed offset. Rebalancing is cooperative:
//! partitions that do not move are read without a pause.
//!
//! # What is finished?
//!
//! Only what is finished is committed, and after a crash everything after the last commit is delivered
//! again: *at least once*. A message is finished
//!
//! * when the next one is asked for: [`GroupConsumer::next`], [`GroupConsumer::next_batch`], the stream;
//! * when [`GroupConsumer::done`] or [`GroupConsumer::commit`] says so;
//! * in [`GroupConsumer::run`], when the handler returned `Ok`;
//! * when it was given up and lies in the dead-letter topic.
//!
//! Closing or dropping the consumer does *not* finish the current message. To process several messages concurrently, turn
//! `commit_every` off and commit manually with [`GroupConsumer::commit_offsets`].
//!
//! # What happens when?
//!
//! Changes of the assignment, callbacks and reading happen in `next`, on the caller's task, never while a message
//! is being handled. Heartbeats (`session`) and commits (`commits`) have tasks of their own. So a partition
//! that is to move waits for the message in hand, `max_handling` at most.

mod admin;
mod commits;
mod dead_letters;
mod error;
mod events;
mod handing;
mod held;
mod options;
mod received;
mod session;
mod share;
mod starts;
mod transactional;
mod tries;
mod turns;

pub use admin::{Groups, SeekGroup};
pub use dead_letters::{DEAD_LETTER_HEADERS, DeadLetters};
pub use error::GroupError;
pub use events::{GroupEvents, Revoked};
pub use options::GroupOptions;
pub use received::Received;

use crate::client::Client;
use crate::consumer::{ConsumeError, ReadOptions, Readers};
use crate::partition::TopicPartition;
use commits::Commits;
use dead_letters::Office;
use futures_util::{Stream, stream};
use held::{Held, State};
use imprint_proto::v1;
use session::{Busy, Ends, Member, Share, Wishes};
use starts::Starts;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tries::WINDOW;
use turns::Turns;

/// Messages delivered at once where deliveries are counted: with as many finished and not committed, all
/// are within the window that a successor looks through.
const COUNTED_AT_ONCE: u64 = WINDOW / 2;

/// A member of a consumer group. See the [module's documentation](crate::group) for what counts as finished.
///
/// Dropping it commits what is finished and leaves the group in the background; [`GroupConsumer::close`]
/// does the same and says how it went.
#[derive(Debug)]
pub struct GroupConsumer {
    client: Client,
    groups: Groups,
    group: Arc<str>,
    member_id: String,
    options: GroupOptions,
    share: watch::Receiver<Share>,
    wishes: watch::Sender<Wishes>,
    busy: Arc<Busy>,
    commits: Arc<Commits>,
    readers: Readers,
    held: BTreeMap<TopicPartition, Held>,
    starts: Starts,
    /// Set by [`GroupConsumer::stop_at`].
    ends: Option<BTreeMap<TopicPartition, u64>>,
    /// The replies that are being delivered.
    turns: Turns,
    /// Whose message was delivered last.
    last: Option<TopicPartition>,
    membership: u64,
    /// Whether the assignment has to be looked at though it has not changed since.
    unsettled: bool,
    skipped: u64,
    /// Whether the group was not told yet where it starts in some partition.
    start_untold: bool,
    office: Option<Office>,
    /// The session's, and the one that commits. Gone when closed.
    tasks: Vec<AbortOnDropHandle<()>>,
}

impl Client {
    /// Joins `group`, which is made if it is new, to read `topics`, which must exist.
    ///
    /// ```no_run
    /// # async fn example(client: imprint_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use imprint_client::GroupOptions;
    ///
    /// let mut group = client.group_consumer("billing", &["orders"], GroupOptions::default()).await?;
    /// loop {
    ///     let message = group.next().await?;
    ///     println!("{}: {:?}", message.offset, message.text());
    /// }
    /// # }
    /// ```
    pub async fn group_consumer(
        &self,
        group: &str,
        topics: &[&str],
        options: GroupOptions,
    ) -> Result<GroupConsumer, GroupError> {
        if options.dead_letters.is_some() && options.commit_every.is_none() {
            return Err(GroupError::CountsNeedCommits);
        }
        let office = match &options.dead_letters {
            Some(letters) => Some(Office::open(self, group, letters).await?),
            None => None,
        };
        let starts = Starts::new(self, topics, options.start).await?;
        let ambient = &self.options().ambient;
        let id = u128::from(ambient.random_u64()) << 64 | u128::from(ambient.random_u64());
        let member_id = format!("{id:032x}");
        let session_ms = options.session_timeout.as_millis();
        let busy = Arc::<Busy>::default();
        let groups = self.groups();
        let member = Member {
            groups: groups.clone(),
            join: v1::JoinGroupRequest {
                group: group.to_owned(),
                member_id: member_id.clone(),
                static_name: options.static_name.clone().unwrap_or_default(),
                topics: topics.iter().map(|&topic| topic.to_owned()).collect(),
                session_timeout_ms: u32::try_from(session_ms).unwrap_or(u32::MAX),
                client: options.name.clone().unwrap_or_else(own_name),
            },
            max_handling: options.max_handling,
            busy: Arc::clone(&busy),
        };
        let (session, Ends { share, wishes }) = member.start().await?;
        let mut commits = Commits::new(groups.clone(), group, &member_id);
        commits.with_notes = office.is_some();
        let commits = Arc::new(commits);
        let mut tasks = vec![AbortOnDropHandle::new(tokio::spawn(session.run()))];
        if let Some(period) = options.commit_every {
            let ticking = tokio::spawn(commits::at_every(period, Arc::clone(&commits)));
            tasks.push(AbortOnDropHandle::new(ticking));
        }
        let reading = ReadOptions {
            // Beside the reply that is being read there is one of each partition that waits for its turn.
            buffer_bytes: options.reading.buffer_bytes / 2,
            ..options.reading.clone()
        };
        Ok(GroupConsumer {
            readers: Readers::new(self.clone(), reading),
            client: self.clone(),
            groups,
            group: Arc::from(group),
            member_id,
            options,
            share,
            wishes,
            busy,
            commits,
            held: BTreeMap::new(),
            starts,
            ends: None,
            turns: Turns::default(),
            last: None,
            membership: 1,
            unsettled: true,
            skipped: 0,
            start_untold: false,
            office,
            tasks,
        })
    }
}

/// The program and its process id.
fn own_name() -> String {
    let program = std::env::current_exe().ok();
    let program = program.as_ref().and_then(|path| path.file_name());
    let program = program.map(|name| name.to_string_lossy().into_owned());
    format!("{} {}", program.unwrap_or_default(), std::process::id())
}

impl GroupConsumer {
    /// The next message. Whatever was delivered before is finished with this call, unless commits are by
    /// hand.
    ///
    /// Waits indefinitely for messages, an assignment or an unavailable cluster, and reports transient errors to
    /// [`GroupEvents::trouble`]. A returned error is permanent, though a later call tries again.
    ///
    /// Cancellation safe: no message is lost by it. But calls to the cluster that were in flight
    /// begin again, so that a time limit shorter than those never gets anywhere; there is
    /// [`next_batch_within`](GroupConsumer::next_batch_within).
    pub async fn next(&mut self) -> Result<Received, GroupError> {
        self.finish_last();
        loop {
            if let Some(message) = self.try_next(None).await? {
                return Ok(message);
            }
        }
    }

    /// Up to `most` messages of one partition, in order, as many as are there and at least one. All of them
    /// are finished when the next ones are asked for.
    pub async fn next_batch(&mut self, most: usize) -> Result<Vec<Received>, GroupError> {
        let first = self.next().await?;
        Ok(self.with_more(first, most))
    }

    /// The same, but empty if no message arrives within `patience`. A rebalance in progress may take longer.
    pub async fn next_batch_within(
        &mut self,
        most: usize,
        patience: Duration,
    ) -> Result<Vec<Received>, GroupError> {
        self.finish_last();
        let until = Instant::now() + patience;
        loop {
            if let Some(first) = self.try_next(Some(until)).await? {
                return Ok(self.with_more(first, most));
            }
            if Instant::now() >= until {
                return Ok(Vec::new());
            }
        }
    }

    /// Delivers only the messages before these offsets, and none of a partition that is not listed. The member keeps its
    /// partitions there; [`positions`](GroupConsumer::positions) shows when it has arrived. Call it before the first message.
    pub fn stop_at(&mut self, ends: impl IntoIterator<Item = (TopicPartition, u64)>) {
        self.ends = Some(ends.into_iter().collect());
    }

    /// The messages after the one that was just delivered, as far as they are there.
    fn with_more(&mut self, first: Received, most: usize) -> Vec<Received> {
        let alone = self.office.is_some() && self.is_careful(&first);
        let most = match (alone, &self.office) {
            (true, _) => 1,
            (false, Some(_)) => most.min(COUNTED_AT_ONCE as usize),
            (false, None) => most,
        };
        let mut batch = vec![first];
        while batch.len() < most
            && let Some(message) = self.turns.pop()
        {
            self.note_handed(&message);
            batch.push(message);
        }
        batch
    }

    /// The messages as a stream, with the rules of [`GroupConsumer::next`]: one is finished when the stream
    /// is asked for the next. It continues after errors; end it at the first one that matters.
    pub fn stream(&mut self) -> impl Stream<Item = Result<Received, GroupError>> + '_ {
        stream::unfold(self, async |group| {
            let next = group.next().await;
            Some((next, group))
        })
    }

    /// Calls `handler` with each message in turn, until a permanent error occurs.
    ///
    /// A message is finished when the handler returns `Ok`. After an `Err` it comes again, `retry_after`
    /// later, and is given up after `max_deliveries` if there is a dead-letter topic. To stop, drop the
    /// future (`tokio::select!` with a signal) and [`close`](GroupConsumer::close) the consumer: a message in
    /// hand comes again.
    pub async fn run<H, E>(&mut self, mut handler: H) -> Result<Infallible, GroupError>
    where
        H: AsyncFnMut(&Received) -> Result<(), E>,
        E: fmt::Display,
    {
        loop {
            let message = self.next().await?;
            match handler(&message).await {
                Ok(()) => self.done(),
                Err(error) => self.failed(&message, &error.to_string()),
            }
        }
    }

    /// Everything that was delivered so far is finished.
    pub fn done(&mut self) {
        self.last = None;
        self.busy.set(None);
        for (partition, held) in &mut self.held {
            finish(&self.commits, partition, held);
        }
    }

    /// This message could not be handled. What was delivered of its partition before it is finished; it and
    /// what is after it comes again, `retry_after` later.
    pub fn failed(&mut self, message: &Received, why: &str) {
        self.busy.set(None);
        let Some(held) = self.held.get_mut(&message.partition) else {
            return;
        };
        tracing::warn!(partition = %message.partition, offset = message.offset, why, "not handled");
        held.handed = Some(message.offset);
        held.tries.failed(message.offset);
        if self.options.commit_every.is_some() {
            finish(&self.commits, &message.partition, held);
        }
        held.why = Some(why.to_owned());
        held.next = Some(message.offset);
        let tries = held.tries.of(message.offset);
        let gives_up = |office: &Office| tries >= office.max_deliveries;
        let pause = match self.office.as_ref().is_some_and(gives_up) {
            true => Duration::ZERO,
            false => self.options.retry_after,
        };
        held.state = State::WaitsUntil(Instant::now() + pause);
        self.stop_reading(&message.partition);
    }

    /// Commits now: everything that was delivered so far is finished.
    pub async fn commit(&mut self) -> Result<(), GroupError> {
        self.done();
        self.commits.flush().await
    }

    /// Commits the given offsets, each the next one to read: 42 after the message at offset 41. Committed offsets only
    /// advance; to rewind, use `imprint group seek` or [`Groups::seek`] while the partition has no owner.
    pub async fn commit_offsets(
        &self,
        offsets: &[(TopicPartition, u64)],
    ) -> Result<(), GroupError> {
        self.commits.commit(offsets).await
    }

    /// The partitions that this member owns, each with the next offset that it delivers, if that is known
    /// yet.
    pub fn positions(&self) -> impl Iterator<Item = (&TopicPartition, Option<u64>)> {
        self.held
            .iter()
            .map(|(partition, held)| (partition, held.next))
    }

    /// Whether the member has its whole assignment, as far as it knows.
    pub fn is_settled(&self) -> bool {
        let share = self.share.borrow();
        !self.unsettled && !share.more_to_come && share.partitions.len() == self.held.len()
    }

    /// Offsets that were skipped because they were trimmed before the group had read them.
    pub fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Pauses a partition until [`resume`](GroupConsumer::resume) or until it is reassigned. The member keeps it.
    pub fn pause(&mut self, partition: &TopicPartition) -> Result<(), GroupError> {
        self.owned(partition)?.state = State::Paused;
        self.stop_reading(partition);
        Ok(())
    }

    /// Resumes a paused partition.
    pub fn resume(&mut self, partition: &TopicPartition) -> Result<(), GroupError> {
        if self.owned(partition)?.state == State::Paused {
            self.read_on(partition);
        }
        Ok(())
    }

    /// Seeks a partition. Its committed offset stays until finished messages pass it.
    pub fn seek(&mut self, partition: &TopicPartition, next: u64) -> Result<(), GroupError> {
        let held = self.owned(partition)?;
        (held.next, held.handed) = (Some(next), None);
        match held.state {
            State::Paused => {}
            State::Reading | State::WaitsUntil(_) => {
                self.stop_reading(partition);
                self.read_on(partition);
            }
        }
        Ok(())
    }

    /// Commits what is finished and leaves. The message delivered last is not finished by this; see
    /// [`done`](GroupConsumer::done). A member with a static name stays a member until its session ends, so
    /// that it finds its assignment again.
    pub async fn close(mut self) -> Result<(), GroupError> {
        self.take_over_added().await;
        let all: Vec<TopicPartition> = self.held.keys().cloned().collect();
        let committed = self.let_go(all).await;
        self.tasks.clear();
        if self.options.static_name.is_none() {
            let left = self.groups.leave(&self.group, &self.member_id);
            left.await?;
        }
        committed
    }

    /// Unless commits are manual, asking for the next message is how the last one is finished.
    fn finish_last(&mut self) {
        if self.options.commit_every.is_some()
            && let Some(partition) = self.last.take()
            && let Some(held) = self.held.get_mut(&partition)
        {
            finish(&self.commits, &partition, held);
        }
        self.busy.set(None);
    }

    fn owned(&mut self, partition: &TopicPartition) -> Result<&mut Held, GroupError> {
        let unknown = ConsumeError::UnknownPartition {
            topic: partition.topic.to_string(),
            partition: partition.partition,
        };
        let unknown = GroupError::Read {
            partition: partition.clone(),
            error: unknown,
        };
        self.held.get_mut(partition).ok_or(unknown)
    }
}

/// What was delivered of a partition is done with.
fn finish(commits: &Commits, partition: &TopicPartition, held: &mut Held) {
    if let Some(next) = held.handed.take() {
        commits.finish(partition, next, held.tries.while_reading(next));
    }
}

impl Drop for GroupConsumer {
    fn drop(&mut self) {
        if self.tasks.is_empty() {
            return;
        }
        self.tasks.clear();
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        let (commits, groups) = (Arc::clone(&self.commits), self.groups.clone());
        let leaves = self.options.static_name.is_none();
        let (group, member_id) = (Arc::clone(&self.group), self.member_id.clone());
        runtime.spawn(async move {
            // Nobody is there to hear how it went; the session ends by itself if need be.
            let _ = commits.flush().await;
            if leaves {
                let _ = groups.leave(&group, &member_id).await;
            }
        });
    }
}
