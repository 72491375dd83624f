//! `Poll`: reads committed batches, with optional long polling.
//!
//! Any replica serves, only below its own high watermark. The answer holds whole batches as they are
//! stored, from the one that has the asked offset; only packed batches are expanded, unless the request sets `packed`.
//! What is damaged here is served by another replica, unless this one was asked for by name. So is a compacted topic while this
//! replica is stale.
//!
//! | requested offset | result |
//! |---|---|
//! | below start | OUT_OF_RANGE |
//! | start ..= commit | read, or wait |
//! | above commit, ..= end | wait |
//! | above end | OUT_OF_RANGE if a confirmed leader's log ends before it too; else wait |
//!
//! A long poll costs a task and a few hundred bytes; it draws on the read budget only when there is something to read.

use super::{
    Fetch,
    expand::{self, Form},
    isolation,
    stored::byte_count,
};
use crate::routing::{
    leader::{linearize_failure, read_failure_at},
    lookup::Found,
    position,
};
use bytes::{Bytes, BytesMut};
use imprint_node_base::{
    failure::{Failure, Reason},
    permits::Permit,
    request::CallContext,
};
use imprint_node_state::{
    backend::{ReadError, Replica, pieces_of},
    controller::settings::{COMPACTION, TopicSettings},
    forward::calls::Op,
};
use imprint_proto::{batch::StampedBatch, ids::NodeId, v1};
use imprint_raft::{journal::StampedRead, planted::Bug};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{Semaphore, SemaphorePermit, watch},
    time::Instant,
};

/// Below the time for which a follower reports a reader to its leader.
const STILL_READING_EVERY: Duration = Duration::from_secs(1);
/// Kept from the deadline, so that an empty answer arrives before it.
const ANSWER_MARGIN: Duration = Duration::from_millis(50);

/// A replica of a compacted topic serves reads at least this long after it was last up to date.
const MIN_STALENESS_LIMIT: Duration = Duration::from_secs(10);

/// The result of a poll.
#[derive(Debug)]
pub struct Polled {
    /// Everything but the batches.
    pub head: v1::PollResponse,
    /// The bytes of the batches, back to back, as they were read.
    pub batches: Vec<Bytes>,
    /// Their share of the read budget, to be kept for as long as they are.
    pub held: Permit,
}

impl Polled {
    /// The size of the batches.
    pub(super) fn bytes(&self) -> u64 {
        self.batches.iter().map(|piece| piece.len() as u64).sum()
    }

    /// In one piece, for callers that need it so.
    pub fn into_response(self) -> v1::PollResponse {
        v1::PollResponse {
            batches: concat(&self.batches),
            ..self.head
        }
    }
}

/// As [`Polled`], with the batches parsed.
pub(crate) struct PolledBatches {
    pub head: v1::PollResponse,
    pub batches: Vec<StampedBatch>,
    pub held: Permit,
}

impl Fetch {
    /// Reads batches; waits for some if the request says so.
    pub async fn poll(
        &self,
        request: v1::PollRequest,
        context: &CallContext,
    ) -> Result<v1::PollResponse, Failure> {
        Ok(self.poll_in_pieces(request, context).await?.into_response())
    }

    /// As [`Fetch::poll`], without putting the pieces together.
    pub async fn poll_in_pieces(
        &self,
        request: v1::PollRequest,
        context: &CallContext,
    ) -> Result<Polled, Failure> {
        let polled = self.poll_as(Form::of(&request), request, context).await?;
        Ok(Polled {
            head: v1::PollResponse {
                metadata_may_be_stale: self.freshness.may_be_stale(&self.node),
                ..polled.head
            },
            batches: pieces_of(&polled.batches),
            held: polled.held,
        })
    }

    /// This node's replica answers in `form`. Another node's goes by the request's `packed`.
    pub async fn poll_as(
        &self,
        form: Form,
        request: v1::PollRequest,
        context: &CallContext,
    ) -> Result<PolledBatches, Failure> {
        self.node.check_formed()?;
        let topic = (request.topic.as_str(), request.topic_id);
        let found = self.find(topic, request.partition, context).await?;
        let (found, request) = (&found, &request);
        let poll_at = |node: NodeId| async move {
            if node == self.node.node_id() {
                self.poll_here(found, request, form, FirstBatch::Whole, context)
                    .await
            } else {
                self.poll_there(found, node, request, context).await
            }
        };
        if let Some(node) = request.at_node.map(NodeId) {
            found.check_replica_at(node)?;
            return poll_at(node).await;
        }
        self.read_anywhere(found, request.position, context, poll_at)
            .await
    }

    /// Polls this node's replica, and reads no more of its disk than the request's limit. `None` leaves the rest, and every failure,
    /// to [`Fetch::poll_as`].
    pub(super) async fn try_poll(
        &self,
        found: &Found,
        form: Form,
        request: v1::PollRequest,
        context: &CallContext,
    ) -> Option<PolledBatches> {
        let own = self.node.node_id();
        (self.router.read_target(found, 0) == Some(own)).then_some(())?;
        tokio::select! {
            biased;
            polled = self.poll_here(found, &request, form, FirstBatch::WithinLimit, context) => polled.ok(),
            _ = self.node.disk_given_up(own, found) => None,
        }
    }

    /// Serves a poll from this node's replica.
    async fn poll_here(
        &self,
        found: &Found,
        request: &v1::PollRequest,
        form: Form,
        first_batch: FirstBatch,
        context: &CallContext,
    ) -> Result<PolledBatches, Failure> {
        let replica = self.node.open_replica(found.group())?;
        if request.linearizable && !Bug::SkipReadIndex.is_planted() {
            self.confirm(found, replica.as_ref(), context).await?;
        }
        checked_staleness(found, replica.as_ref())?;
        let want = Wanted {
            form,
            first_batch,
            ..self.wanted(request, context)
        };
        let (offset, generation, (read, held, aborted)) = loop {
            let offset = isolation::resolve(request, replica.as_ref()).await?;
            // What comes next may still be from before the time that was asked for.
            let is_guess =
                position::is_time(request.position.as_ref()) && offset >= replica.offsets().commit;
            let generation = replica.generation_at(offset);
            let read = self
                .read_within(found, replica.as_ref(), offset, &want, context)
                .await;
            match read {
                Err(_) if found.has_left(&self.node.controller(), self.node.node_id()) => {
                    return Err(self.closed_meanwhile(found));
                }
                // A trim came between: only an offset that the caller named can be out of range.
                Err(failure)
                    if failure.reason == Reason::OffsetOutOfRange
                        && !position::is_named(request.position.as_ref())
                        && offset < replica.offsets().start => {}
                Ok((read, ..))
                    if is_guess
                        && !read.batches.is_empty()
                        && position::resolve(request.position.as_ref(), replica.as_ref())
                            .await?
                            > offset => {}
                // A compaction came between, so the batches may be of either generation.
                Ok(_) if request.packed && replica.generation_at(offset) != generation => {}
                read => break (offset, generation, read?),
            }
        };
        // The replica may have lost touch while the poll waited.
        let staleness = checked_staleness(found, replica.as_ref())?.map(|age| age.as_millis());
        self.count_served(found, &read);
        let log = replica.offsets();
        let head = v1::PollResponse {
            batches: Bytes::new(),
            start_offset: log.start,
            commit_offset: log.commit,
            end_offset: log.end,
            next_offset: read.next_offset,
            position_offset: offset,
            stable_offset: match want.isolation {
                v1::Isolation::Committed => Some(isolation::visible_end(
                    want.isolation,
                    replica.as_ref(),
                    log.commit,
                )?),
                _ => None,
            },
            aborted,
            generation,
            epochs: epochs(&read),
            served_by: Some(self.node.node_ref(self.node.node_id(), &context.listener)),
            staleness_ms: staleness.map_or(u64::MAX, |ms| u64::try_from(ms).unwrap_or(u64::MAX)),
            metadata_may_be_stale: false,
            compaction: super::tombstones::progress(found, replica.as_ref(), offset),
        };
        Ok(PolledBatches {
            head,
            batches: read.batches,
            held,
        })
    }

    pub(super) fn count_served(&self, found: &Found, read: &StampedRead) {
        let (metrics, bytes) = (self.node.metrics(), byte_count(&read.batches));
        metrics.polled(bytes);
        let traffic = metrics.traffic.of(found.topic.topic_id);
        traffic.bytes_out.inc_by(bytes);
    }

    async fn read_within(
        &self,
        found: &Found,
        replica: &dyn Replica,
        offset: u64,
        want: &Wanted,
        context: &CallContext,
    ) -> Result<(StampedRead, Permit, Vec<v1::AbortedTransaction>), Failure> {
        self.check_within(found, replica, offset, context).await?;
        loop {
            let version = replica.history_version();
            let mut reading = None;
            let stored = self
                .read_when_there(found, replica, offset, want, &mut reading)
                .await?;
            let (mut read, held) = self.expand(replica, offset, want, stored).await?;
            read.batches
                .iter_mut()
                .for_each(StampedBatch::describe_if_bare);
            let aborted = isolation::complete(want.isolation, replica, offset, &mut read).await?;
            // If a compaction came between, it may have removed batches of this read, and their aborted ranges with them.
            if want.isolation != v1::Isolation::Committed
                || read.batches.is_empty()
                || replica.history_version() == version
                || Bug::AbortedFromNewerManifest.is_planted()
            {
                return Ok((read, held, aborted));
            }
        }
    }

    /// After this, the replica shows everything that was acknowledged before the call.
    async fn confirm(
        &self,
        found: &Found,
        replica: &dyn Replica,
        context: &CallContext,
    ) -> Result<(), Failure> {
        if replica.is_leader() {
            match replica.linearize(context.deadline).await {
                Ok(()) => return Ok(()),
                Err(error) => {
                    let failure = linearize_failure(error);
                    if failure.reason != Reason::NotLeader {
                        return Err(failure);
                    }
                }
            }
        }
        let leader = self
            .router
            .describe_at_leader(found.group(), &found.nodes(), context, Op::ReadIndex)
            .await?;
        let mut commit = replica.watch_commit();
        let caught_up = commit.wait_for(|commit| *commit >= leader.commit);
        match tokio::time::timeout_at(context.deadline, caught_up).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Failure::new(
                Reason::NotConfirmed,
                format!(
                    "this replica did not catch up to the leader's commit offset {} in time",
                    leader.commit
                ),
            )),
        }
    }

    async fn check_within(
        &self,
        found: &Found,
        replica: &dyn Replica,
        offset: u64,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let log = replica.offsets();
        let outside = |start, end| out_of_range(offset, start, end);
        if offset < log.start {
            let failure = outside(log.start, log.end);
            return Err(match position::has_lost_only_markers(offset, replica) {
                true => failure.with_fact("only_markers", true),
                false => failure,
            });
        }
        // A consumer that comes from a mirror's source may be ahead of it.
        if offset <= log.end
            || self
                .node
                .controller()
                .sections
                .mirrors
                .unpromoted(&found.topic)
                .is_some()
        {
            return Ok(());
        }
        // This replica may be lagging, or a leader that was just replaced: only a confirmed leader knows. If none can be
        // asked, the poll waits, since nothing shows that the position is wrong.
        let asked = self
            .router
            .describe_at_leader(found.group(), &found.nodes(), context, Op::ReadIndex)
            .await;
        match asked {
            Ok(leader) if offset > leader.end => Err(outside(leader.start, leader.end)),
            _ => Ok(()),
        }
    }

    pub(super) fn wanted(&self, request: &v1::PollRequest, context: &CallContext) -> Wanted {
        let limits = self.node.limits();
        let max_bytes = match u64::from(request.max_bytes) {
            0 => limits.default_poll_bytes,
            given => given.min(limits.max_poll_bytes),
        };
        let wait = Duration::from_millis(u64::from(request.max_wait_ms)).min(limits.max_wait);
        let latest = context
            .deadline
            .checked_sub(ANSWER_MARGIN)
            .unwrap_or(context.deadline);
        Wanted {
            form: Form::of(request),
            first_batch: FirstBatch::Whole,
            isolation: request.isolation(),
            max_bytes,
            min_bytes: u64::from(request.min_bytes).min(max_bytes),
            until: (Instant::now() + wait).min(latest),
            latest: context
                .patience
                .map_or(latest, |patience| patience.min(latest)),
            reader: context.reader(),
            stream_reads: context.stream_reads.clone(),
            // A backup takes an empty answer for a replica that lags.
            may_be_empty: !wait.is_zero() && !request.backup,
        }
    }

    /// Reads what is below the high watermark; while that is too little, waits for more until the
    /// time is up, the topic is deleted or the node stops. `reading` gets the permit of the poll's stream.
    async fn read_when_there<'a>(
        &self,
        found: &Found,
        replica: &dyn Replica,
        offset: u64,
        want: &'a Wanted,
        reading: &mut Option<SemaphorePermit<'a>>,
    ) -> Result<(StampedRead, Permit), Failure> {
        let mut commit = replica.watch_commit();
        let mut stopping = self.node.stopping();
        let mut read = nothing(offset);
        let mut held = self.read_budget.take_anyway(0);
        loop {
            let committed = *commit.borrow_and_update();
            let mut below = isolation::visible_end(want.isolation, replica, committed)?;
            if Bug::ServeAboveCommit.is_planted() {
                below = replica.offsets().end;
            }
            if below > offset && below > read.next_offset {
                if want.may_be_empty && !want.load(replica, offset, want.until).await {
                    return Ok((read, held));
                }
                // What was too little is read again, with what came.
                drop((read, held));
                if let Some(reads) = &want.stream_reads {
                    *reading = reads.acquire().await.ok();
                }
                (read, held) = self.read_in_budget(replica, offset..below, want).await?;
            }
            let full = read.next_offset < below;
            if !read.batches.is_empty() && (full || expand::is_enough(&read, want)?) {
                return Ok((read, held));
            }
            *reading = None;
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return Ok((read, held)),
                () = self.router.moved_away(found) => return Err(self.closed_meanwhile(found)),
                () = self.router.deleted(found) => return Err(Failure::topic_not_found(&found.topic.name)),
                changed = tokio::time::timeout_at(want.until, self.next_commit(found, replica, &mut commit)) => match changed {
                    Ok(Some(Ok(()))) => {}
                    Ok(Some(Err(_))) => return Err(self.closed_meanwhile(found)),
                    Ok(None) | Err(_) => return Ok((read, held)),
                }
            }
        }
    }

    /// Waits for the high watermark to move. `None` if the next poll had better go to another node.
    async fn next_commit(
        &self,
        found: &Found,
        replica: &dyn Replica,
        commit: &mut watch::Receiver<u64>,
    ) -> Option<Result<(), watch::error::RecvError>> {
        loop {
            match tokio::time::timeout(STILL_READING_EVERY, commit.changed()).await {
                Ok(changed) => return Some(changed),
                Err(_) if self.node.node_ahead_of(replica, &found.nodes()).is_some() => {
                    return None;
                }
                // The replica counts a reader only for a short time after each subscription.
                Err(_) => drop(replica.watch_commit()),
            }
        }
    }

    fn closed_meanwhile(&self, found: &Found) -> Failure {
        let (node, group) = (self.node.node_id(), found.group());
        let message = format!("node {node}'s replica of Raft group {group} was closed");
        Failure::new(Reason::ReplicaNotOpen, message)
    }
}

/// The replica's staleness, unless that is too high for a compacted topic. A replica that was long out of touch could serve a
/// value whose tombstone the others have compacted away. The reader would then keep that value for ever.
pub(super) fn checked_staleness(
    found: &Found,
    replica: &dyn Replica,
) -> Result<Option<Duration>, Failure> {
    let (settings, staleness) = (&found.topic.settings, replica.staleness());
    // The first test saves parsing the settings of other topics.
    let topic = (settings.contains_key(COMPACTION.name)).then(|| TopicSettings::of(settings));
    let topic = topic.filter(|topic| topic.compaction || replica.history_version().is_some());
    let Some(topic) = topic.filter(|_| !Bug::StaleReplicaServes.is_planted()) else {
        return Ok(staleness);
    };
    let tombstones_stay = Duration::from_millis(topic.delete_retention_ms);
    let limit = MIN_STALENESS_LIMIT.max(tombstones_stay / 10);
    let message = match staleness {
        Some(age) if age <= limit => return Ok(staleness),
        Some(age) => format!(
            "this replica was last up to date {} s ago; a compacted topic allows {} s",
            age.as_secs(),
            limit.as_secs()
        ),
        None => {
            "this replica of a compacted topic does not know whether it is up to date".to_owned()
        }
    };
    Err(Failure::new(Reason::ReplicaNotOpen, message))
}

fn out_of_range(offset: u64, start: u64, end: u64) -> Failure {
    let message = format!("offset {offset} is outside of the log, {start} to {end}");
    Failure::new(Reason::OffsetOutOfRange, message).with_range(start, end)
}

/// How large a read's first batch from the disk may be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FirstBatch {
    Whole,
    /// Otherwise the read fails.
    WithinLimit,
}

/// A poll's request, within the node's limits.
pub(super) struct Wanted {
    pub form: Form,
    pub first_batch: FirstBatch,
    pub isolation: v1::Isolation,
    pub max_bytes: u64,
    pub min_bytes: u64,
    /// Waiting for more to read ends here.
    pub until: Instant,
    /// The deadline for waiting on the read budget.
    pub latest: Instant,
    pub reader: u64,
    stream_reads: Option<Arc<Semaphore>>,
    /// Whether the answer is empty if the batches are still being loaded at `until`.
    may_be_empty: bool,
}

impl Wanted {
    /// Waits until a read at `offset` needs nothing from the bucket. False if that is not so by `deadline`.
    pub async fn load(&self, replica: &dyn Replica, offset: u64, deadline: Instant) -> bool {
        while let Some(loaded) = replica.remote_wait(offset, self.reader) {
            if tokio::time::timeout_at(deadline, loaded).await.is_err() {
                return false;
            }
        }
        true
    }

    pub async fn wait_for_budget<T>(&self, free: impl Future<Output = T>) -> Result<T, Failure> {
        let message = "too many bytes of poll responses are in flight on this node";
        let in_time = tokio::time::timeout_at(self.latest, free).await;
        in_time.map_err(|_| Failure::new(Reason::OverloadedBytes, message))
    }
}

pub(super) fn failed_read(error: ReadError, replica: &dyn Replica, from: u64) -> Failure {
    match error {
        ReadError::BelowStart { offset, start } => {
            out_of_range(offset, start, replica.offsets().end)
        }
        error => read_failure_at(replica, from, error),
    }
}

fn nothing(offset: u64) -> StampedRead {
    StampedRead {
        batches: Vec::new(),
        next_offset: offset,
        epochs: Vec::new(),
    }
}

/// A single piece is returned without a copy.
fn concat(pieces: &[Bytes]) -> Bytes {
    match pieces {
        [] => Bytes::new(),
        [one] => one.clone(),
        many => {
            let mut all = BytesMut::with_capacity(many.iter().map(Bytes::len).sum());
            for piece in many {
                all.extend_from_slice(piece);
            }
            all.freeze()
        }
    }
}

pub(super) fn epochs(read: &StampedRead) -> Vec<v1::EpochRange> {
    read.epochs
        .iter()
        .map(|(epoch, start_offset)| v1::EpochRange {
            epoch: *epoch,
            start_offset: *start_offset,
        })
        .collect()
}
