//! Fetch: a long poll over several partitions.
//!
//! Each partition is read by Poll's rules and rendered once. While the response is below `min_bytes`, the request waits for any
//! commit point to move and continues where it stopped. Fetch sessions are declined, so every request names all its partitions.

use super::{
    Call,
    call::millis,
    errors,
    partitions::{Epochs, Named, broker_id},
    throttle,
};
use crate::{
    access::{Resource, Right},
    core::{Hosted, Polled, access::Direction},
    failure::{Failure, Reason},
    request::CallContext,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use imprint_proto::{batch::batches_in, ids::NodeId, kafka::render, v1::Isolation};
use kafka_protocol::{
    ResponseError,
    messages::{
        FetchRequest, FetchResponse,
        fetch_request::FetchPartition,
        fetch_response::{AbortedTransaction, FetchableTopicResponse, PartitionData},
    },
};
use std::{collections::BTreeSet, time::Duration};
use tokio::{sync::watch, time::Instant};

/// The first version whose clients may read from followers.
const FOLLOWER_FETCH: i16 = 11;
/// A replica that has been out of touch for this long sends its consumers back to Metadata.
const MAX_STALENESS: Duration = Duration::from_secs(10);
/// For followers to say how far they are.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// Once a response is nearly full, how much may be read in vain to find a batch that still fits.
const SEARCH_BYTES: u64 = 256 << 10;

/// One partition of the request.
struct Cursor {
    hosted: Hosted,
    epochs: Epochs,
    commit: watch::Receiver<u64>,
    isolation: Isolation,
    /// First offset and producer id of the aborted transactions that were read.
    aborted: BTreeSet<(u64, u64)>,
    /// The commit point before the last read, or the last stable offset for a committed read.
    seen_commit: u64,
    /// The high watermark and last stable offset of the last read. Another replica may have served it, and be ahead of this one.
    read_bounds: (u64, u64),
    offset: u64,
    max_bytes: usize,
    records: Vec<u8>,
    /// More is committed than fits.
    is_full: bool,
    /// The follower that the client should read from instead.
    redirect: Option<NodeId>,
}

type Slot = Result<Cursor, ResponseError>;

pub(super) async fn fetch(call: &Call, mut request: FetchRequest) -> FetchResponse {
    if request.session_epoch > 0 {
        return FetchResponse::default()
            .with_error_code(ResponseError::FetchSessionIdNotFound.code());
    }
    let (context, mut slots) = (call.context_for(ASK_TIMEOUT), Vec::new());
    for topic in &request.topics {
        for wanted in &topic.partitions {
            slots.push(Cursor::open(call, &request, &topic.topic, wanted, &context).await);
        }
    }
    if throttle::before_fetch(call, &mut request).await {
        fill(call, &request, &mut slots).await;
    }
    for slot in &mut slots {
        release(call, slot, &context);
    }
    let mut slots = slots.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut slots);
        let partitions =
            partitions.map(|(wanted, slot)| respond(slot).with_partition_index(wanted.partition));
        FetchableTopicResponse::default()
            .with_partitions(partitions.collect())
            .with_topic(topic.topic)
    });
    FetchResponse::default()
        .with_throttle_time_ms(throttle::pause_ms(call, Direction::Read))
        .with_responses(topics.collect())
}

/// Charges a partition's records to the read quota, or withholds them if the right was revoked during the wait.
fn release(call: &Call, slot: &mut Slot, context: &CallContext) {
    let Ok(cursor) = slot else { return };
    let (core, bytes) = (&call.core, cursor.records.len() as u64);
    match core.authorize(
        context,
        Right::Read,
        Resource::Topic(&cursor.hosted.found.topic.name),
    ) {
        Ok(()) => core.node.access.charge(context, Direction::Read, bytes),
        Err(failure) => *slot = Err(errors::error(&failure)),
    }
}

fn byte_count(bytes: i32) -> usize {
    bytes.try_into().unwrap_or(0)
}

/// Reads until there is enough, a partition has failed, or the wait is over.
async fn fill(call: &Call, request: &FetchRequest, slots: &mut [Slot]) {
    let (limits, budget) = (call.core.limits(), call.core.read_budget());
    let sizes = call.core.node.batch_sizes;
    let until = Instant::now() + millis(request.max_wait_ms).min(limits.max_wait);
    let mut max_bytes = byte_count(request.max_bytes).min(limits.max_poll_bytes as usize);
    let (mut total, mut held) = (0, budget.take_anyway(0));
    let mut read_in_vain = 0;
    loop {
        let context = call.context();
        for slot in slots.iter_mut() {
            let Ok(cursor) = slot else { continue };
            if !cursor.should_read() {
                continue;
            }
            max_bytes = max_bytes.min(budget.reply_bytes(total as u64) as usize);
            let space = cursor
                .max_bytes
                .saturating_sub(cursor.records.len())
                .min(max_bytes.saturating_sub(total));
            // Never wait for the budget while holding a part of it.
            let topic = &cursor.hosted.found.topic.settings;
            let most = sizes.stored(topic).bytes.max(space as u64);
            if total > 0 && budget.used() + most > budget.limit() {
                return;
            }
            let may_waste = match max_bytes.saturating_sub(total) < cursor.max_bytes {
                true => SEARCH_BYTES,
                false => limits.max_poll_bytes,
            };
            if total > 0 && (space == 0 || read_in_vain > may_waste) && cursor.is_in_range() {
                cursor.is_full = true;
                continue;
            }
            let polled = call
                .core
                .read_hosted(
                    &cursor.hosted,
                    cursor.offset,
                    space as u64,
                    cursor.isolation,
                    &context,
                )
                .await;
            let pieces = polled.iter().flat_map(|polled| &polled.batches);
            let read: u64 = pieces.map(|piece| piece.len() as u64).sum();
            match polled.and_then(|polled| cursor.append(&polled, space, total)) {
                Ok(0) => read_in_vain += read,
                Ok(bytes) => total += bytes,
                Err(failure) if failure.reason == Reason::OverloadedBytes => return,
                Err(failure) => *slot = Err(errors::read_error(&failure)),
            }
            held.settle(total as u64);
        }
        let is_urgent = slots
            .iter()
            .any(|slot| !matches!(slot, Ok(Cursor { redirect: None, .. })));
        let available: usize = slots.iter().flatten().map(Cursor::available).sum();
        if is_urgent
            || total >= max_bytes.max(1)
            || available >= byte_count(request.min_bytes)
            || !wait(call, slots, until).await
        {
            return;
        }
    }
}

/// Whether a commit point moved before `until`.
async fn wait(call: &Call, slots: &mut [Slot], until: Instant) -> bool {
    let mut changes = FuturesUnordered::new();
    for cursor in slots.iter_mut().flatten() {
        changes.push(cursor.commit.changed());
    }
    let mut stopping = call.core.stopping();
    tokio::select! {
        biased;
        _ = stopping.wait_for(|stopping| *stopping) => false,
        () = tokio::time::sleep_until(until) => false,
        changed = changes.next() => matches!(changed, Some(Ok(()))),
    }
}

impl Cursor {
    async fn open(
        call: &Call,
        request: &FetchRequest,
        topic: &str,
        wanted: &FetchPartition,
        context: &CallContext,
    ) -> Slot {
        let named = Named {
            topic,
            index: wanted.partition,
        };
        let hosted = named
            .replica(call, Right::Read, wanted.current_leader_epoch, context)
            .await?;
        let replica = &hosted.replica;
        let may_serve = match replica.staleness() {
            Some(age) => {
                age < MAX_STALENESS && (call.version >= FOLLOWER_FETCH || replica.is_leader())
            }
            // Its commit point is not known yet, and a low one would look like the end of the log.
            None => replica.is_leader() && hosted.confirm_leadership(context).await.is_ok(),
        };
        if !may_serve {
            return Err(ResponseError::NotLeaderOrFollower);
        }
        let offset =
            u64::try_from(wanted.fetch_offset).map_err(|_| ResponseError::OffsetOutOfRange)?;
        Ok(Self {
            redirect: follower_in_rack(call, &hosted, &request.rack_id, offset, context).await,
            commit: replica.watch_commit(),
            seen_commit: 0,
            read_bounds: (0, 0),
            isolation: match request.isolation_level {
                0 => Isolation::Uncommitted,
                _ => Isolation::Committed,
            },
            aborted: BTreeSet::new(),
            epochs: Epochs::of(&call.core, &hosted.found),
            hosted,
            offset,
            max_bytes: byte_count(wanted.partition_max_bytes),
            records: Vec::new(),
            is_full: false,
        })
    }

    /// An offset above the commit point is read too, since Poll decides whether it is out of range.
    fn should_read(&mut self) -> bool {
        self.seen_commit = *self.commit.borrow_and_update();
        if self.isolation == Isolation::Committed {
            // While it is unknown, the read says so.
            self.seen_commit = self
                .hosted
                .replica
                .stable_offset(self.seen_commit)
                .unwrap_or(u64::MAX);
        }
        self.seen_commit != self.offset && !self.is_full && self.redirect.is_none()
    }

    fn is_in_range(&self) -> bool {
        let log = self.hosted.replica.offsets();
        (log.start..=log.end).contains(&self.offset)
    }

    /// What the partition counts towards `min_bytes`.
    fn available(&self) -> usize {
        self.records
            .len()
            .max(if self.is_full { self.max_bytes } else { 0 })
    }

    /// Renders the batches that fit in `space`, and returns their bytes. The first of a response always fits, so that readers advance.
    fn append(
        &mut self,
        polled: &Polled,
        space: usize,
        response_bytes: usize,
    ) -> Result<usize, Failure> {
        let start = self.records.len();
        self.records
            .reserve(polled.batches.iter().map(|piece| piece.len()).sum());
        for batch in batches_in(&polled.batches).map_err(Failure::internal)? {
            let before = self.records.len();
            render(
                &batch,
                self.epochs.at(&polled.head.epochs, batch.base_offset()),
                &mut self.records,
            );
            if self.records.len() - start > space && response_bytes + before > 0 {
                self.records.truncate(before);
                break;
            }
            self.offset = batch.next_offset();
        }
        let aborted = polled
            .head
            .aborted
            .iter()
            .filter(|range| range.first_offset < self.offset)
            .filter(|range| {
                !imprint_raft::planted::Bug::FetchOmitsEarlierAborts.is_planted()
                    || range.first_offset >= polled.head.position_offset
            });
        self.aborted
            .extend(aborted.map(|range| (range.first_offset, range.producer_id)));
        self.read_bounds = (
            polled.head.commit_offset,
            polled.head.stable_offset.unwrap_or(0),
        );
        self.is_full = !polled.batches.is_empty() && self.offset < self.seen_commit;
        Ok(self.records.len() - start)
    }
}

/// A follower in the client's rack that has `offset`, if this is a leader in another rack.
async fn follower_in_rack(
    call: &Call,
    hosted: &Hosted,
    rack: &str,
    offset: u64,
    context: &CallContext,
) -> Option<NodeId> {
    let (core, state) = (&call.core, call.core.controller());
    if rack.is_empty() || state.rack(core.node_id()) == Some(rack) || !hosted.replica.is_leader() {
        return None;
    }
    let commit = hosted.replica.offsets().commit;
    for node in hosted.found.nodes() {
        if state.rack(node) == Some(rack)
            && core.node.is_alive(node)
            && call.broker(node).is_some()
            && let Ok(follower) = core.replica_state(&hosted.found, node, context).await
            && follower.leader == core.node_id().0
            && (follower.start..=follower.end).contains(&offset)
            && follower.end >= commit
        {
            return Some(node);
        }
    }
    None
}

fn respond(slot: Slot) -> PartitionData {
    let cursor = match slot {
        Ok(cursor) => cursor,
        Err(error) => {
            return PartitionData::default()
                .with_error_code(error.code())
                .with_high_watermark(-1);
        }
    };
    let log = cursor.hosted.replica.offsets();
    let stable = cursor
        .hosted
        .replica
        .stable_offset(log.commit)
        .unwrap_or(log.start);
    let (read_commit, read_stable) = cursor.read_bounds;
    let aborted = cursor.aborted.iter().map(|(first, producer)| {
        AbortedTransaction::default()
            .with_first_offset(*first as i64)
            .with_producer_id((*producer as i64).into())
    });
    PartitionData::default()
        .with_high_watermark(log.commit.max(read_commit) as i64)
        .with_last_stable_offset(stable.max(read_stable) as i64)
        .with_aborted_transactions(Some(aborted.collect()))
        .with_log_start_offset(log.start as i64)
        .with_preferred_read_replica(cursor.redirect.map_or((-1).into(), broker_id))
        // Without spare capacity, which the read budget does not count.
        .with_records(Some(cursor.records.into_boxed_slice().into()))
}
