//! Fetch: a read of several partitions, as record batches. A packed Kafka batch is sent as its producer wrote it, and any other is rendered.
//!
//! A fetch opens only the partitions that are due (see [`super::fetch_partitions`]). It checks the right when it opens one, and
//! again before it answers.

use super::{
    Call,
    api::Frame,
    call::millis,
    errors,
    fetch_frame::{Fetched, Pieces},
    fetch_partitions::{Id, Offsets, Partitions, Position},
    leaders::{Hints, endpoint},
    partitions::{Epochs, broker_id, replica_in_epoch},
    throttle,
    topic_ids::{self, TopicRef},
};
use crate::{
    access::{Resource, Right},
    failure::Failure,
    permits::Permit,
    request::CallContext,
};
use imprint_node_core::{Cursor, Form, Found, ReadLimits, Sink, access::Direction};
use imprint_proto::{
    batch::{BatchPart, StampedBatch},
    ids::NodeId,
    kafka::{render, render_part, verbatim},
    v1::{EpochRange, Isolation},
};
use kafka_protocol::{
    ResponseError,
    messages::{
        FetchRequest, FetchResponse,
        fetch_response::{AbortedTransaction, FetchableTopicResponse, NodeEndpoint, PartitionData},
    },
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The first version whose clients may read from followers.
const FOLLOWER_FETCH: i16 = 11;
const LEADER_HINTS: i16 = 16;
/// For followers to say how far they are.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
/// Kafka fills a partition's limit with the start of the next batch. Clients discard that, so a longer one is not sent.
const MAX_PARTIAL_BATCH_BYTES: usize = 4096;

struct Partition {
    cursor: Cursor<Records>,
    /// The follower that the client should read from instead.
    redirect: Option<NodeId>,
}

/// The partitions that may have news for the client, by their turns.
type Slots = BTreeMap<u64, Slot>;

struct Slot {
    id: Id,
    /// `None` if the lookup failed.
    found: Option<Found>,
    opened: Result<Partition, ResponseError>,
}

impl Slot {
    /// Its cursor, unless the client gets an error or a redirect instead of records.
    fn cursor(&mut self) -> Option<&mut Cursor<Records>> {
        let partition = self.opened.as_mut().ok()?;
        partition
            .redirect
            .is_none()
            .then_some(&mut partition.cursor)
    }
}

pub(super) struct Records {
    epochs: Epochs,
    fetch_version: i16,
    out: Pieces,
}

impl Records {
    pub fn new(call: &Call, found: &Found, fetch_version: i16) -> Self {
        Self {
            epochs: Epochs::of(&call.core, found),
            fetch_version,
            out: Pieces::default(),
        }
    }

    /// As [`Sink::push`], without a limit.
    pub fn push_part(
        &mut self,
        part: &BatchPart,
        epochs: &[EpochRange],
        loan: &Arc<Permit>,
    ) -> Result<(), Failure> {
        if part.is_whole() {
            return self
                .push(part.batch(), epochs, usize::MAX, Some(loan))
                .map(drop);
        }
        let epoch = self.epochs.at(epochs, part.offsets().end - 1);
        render_part(part, epoch, &mut self.out.tail);
        Ok(())
    }

    pub fn finish(self) -> Frame {
        self.out.finish()
    }
}

impl Sink for Records {
    fn form(&self) -> Form {
        let fetch_version = self.fetch_version;
        Form::Kafka { fetch_version }
    }

    fn bytes(&self) -> usize {
        self.out.bytes()
    }

    fn reserve(&mut self, stored_bytes: usize) {
        self.out.reserve(stored_bytes);
    }

    fn push(
        &mut self,
        batch: &StampedBatch,
        epochs: &[EpochRange],
        max_bytes: usize,
        loan: Option<&Arc<Permit>>,
    ) -> Result<bool, Failure> {
        // Offsets that compaction removed before the records may be of an earlier epoch.
        let (epoch, out) = (
            self.epochs.at(epochs, batch.next_offset() - 1),
            &mut self.out,
        );
        let partial_bytes = match max_bytes.saturating_sub(out.bytes()) {
            left @ ..=MAX_PARTIAL_BATCH_BYTES if out.bytes() > 0 => left,
            _ => 0,
        };
        let Some(sent) = verbatim(batch, epoch, self.fetch_version).map_err(Failure::internal)?
        else {
            let before = out.tail.len();
            render(batch, epoch, &mut out.tail);
            let fits = out.bytes() <= max_bytes;
            if !fits {
                out.tail.truncate(before + partial_bytes);
            }
            return Ok(fits);
        };
        if out.bytes() + sent.header.len() + sent.records.len() > max_bytes {
            let whole = sent.header.iter().chain(&sent.records);
            out.tail.extend(whole.take(partial_bytes));
            return Ok(false);
        }
        out.tail.extend_from_slice(&sent.header);
        match loan {
            Some(loan) => out.push_lent(sent.records, loan),
            None => out.tail.extend_from_slice(&sent.records),
        }
        Ok(true)
    }
}

pub(super) async fn fetch(call: &Call, request: FetchRequest) -> Fetched {
    let (mut response, mut records) = (FetchResponse::default(), Vec::new());
    let sessions = &call.server().fetch_sessions;
    let mut fetching = match sessions.begin(call, &request) {
        Ok(fetching) => fetching,
        Err(error) => {
            let response = response.with_error_code(error.code());
            return Fetched { response, records };
        }
    };
    let (has_session, is_incremental) = (fetching.has_session(), fetching.is_incremental());
    let partitions = &mut fetching.partitions;
    let slots = read(call, &request, partitions).await;
    let (mut hints, mut last_topic) = (Hints::default(), None);
    for mut slot in slots.into_values() {
        let id = slot.id;
        if has_session {
            match slot
                .cursor()
                .and_then(|cursor| Some((cursor.reached_end()?, cursor)))
            {
                Some((_, cursor)) if cursor.is_idle() => partitions.watch(id, cursor),
                Some((end, cursor)) => partitions.watch_after_delivery(id, cursor, end),
                None => partitions.mark_due(id),
            }
        }
        let Some(wanted) = partitions.get(id) else {
            continue;
        };
        let answer = slot
            .opened
            .and_then(|read| respond(call, &wanted.topic, read));
        let (data, pieces) = answer
            .unwrap_or_else(|error| (refuse(call, slot.found, error, &mut hints), Frame::new()));
        let offsets = [
            data.high_watermark,
            data.last_stable_offset,
            data.log_start_offset,
        ];
        let is_plain = data.error_code == 0 && data.preferred_read_replica.0 < 0;
        let known = std::mem::replace(&mut wanted.told, is_plain.then_some(offsets));
        if is_plain && pieces.is_empty() && known == wanted.told {
            continue;
        }
        if last_topic.as_ref() != Some(&wanted.topic) {
            let mut topic = FetchableTopicResponse::default();
            (topic.topic, topic.topic_id) = last_topic.insert(wanted.topic.clone()).fields();
            response.responses.push(topic);
        }
        let data = data.with_partition_index(wanted.index);
        if is_incremental && !pieces.is_empty() {
            // So that the response's limit starves none.
            partitions.move_last(id);
        }
        if let Some(topic) = response.responses.last_mut() {
            topic.partitions.push(data);
            records.push(pieces);
        }
    }
    let endpoints = hints
        .brokers()
        .map(|broker| endpoint!(NodeEndpoint, node_id, broker));
    let response = response
        .with_session_id(sessions.end(fetching))
        .with_throttle_time_ms(throttle::pause_ms(call, Direction::Read))
        .with_node_endpoints(endpoints.collect());
    Fetched { response, records }
}

pub(super) fn isolation(level: i8) -> Isolation {
    match level {
        0 => Isolation::Uncommitted,
        _ => Isolation::Committed,
    }
}

fn byte_count(bytes: i32) -> usize {
    bytes.try_into().unwrap_or(0)
}

/// Opens and reads partitions as they become due, until the response is complete or the wait is over.
async fn read(call: &Call, request: &FetchRequest, partitions: &mut Partitions) -> Slots {
    let limits = ReadLimits {
        min_bytes: byte_count(request.min_bytes),
        max_bytes: byte_count(request.max_bytes),
        max_wait: millis(request.max_wait_ms),
    };
    let (context, mut slots) = (call.context(), Slots::new());
    let mut read = call.core.read_many(limits, &context).await;
    loop {
        let is_urgent = open_due(call, request, partitions, &mut slots).await;
        if read.round(&mut cursors(&mut slots), call.context()).await || is_urgent {
            break;
        }
        for slot in slots.values_mut() {
            let id = slot.id;
            if let Some(cursor) = slot.cursor() {
                partitions.watch(id, cursor);
            }
        }
        if !read.wait(partitions.wait()).await {
            break;
        }
    }
    read.finish(&mut cursors(&mut slots), &context);
    slots
}

fn cursors(slots: &mut Slots) -> Vec<&mut Cursor<Records>> {
    slots.values_mut().filter_map(Slot::cursor).collect()
}

/// Gives each due partition a slot, unless it is idle. Returns whether one has an error or a redirect that must not wait for records.
async fn open_due(
    call: &Call,
    request: &FetchRequest,
    partitions: &mut Partitions,
    slots: &mut Slots,
) -> bool {
    let (context, mut is_urgent) = (call.context_for(ASK_TIMEOUT), false);
    // A run of partitions of one topic needs one lookup and one check of the right.
    let mut allowed: Option<(TopicRef, Found)> = None;
    for id in partitions.take_due(&call.core) {
        let Some(wanted) = partitions.get(id) else {
            continue;
        };
        let (topic, index, turn) = (&wanted.topic, wanted.index, wanted.turn);
        // What this fetch has for the client already is kept.
        let was_served = match slots.get_mut(&turn).map(Slot::cursor) {
            None => wanted.told.is_some(),
            Some(None) => continue,
            Some(Some(cursor)) if cursor.has_result() => {
                cursor.look();
                continue;
            }
            Some(Some(_)) => true,
        };
        let sibling = allowed.as_ref().filter(|(known, _)| known == topic);
        let known = wanted.found.take().filter(|found| {
            call.core
                .may(&context, Right::Read, Resource::Topic(&found.topic.name))
        });
        let found = match known.or_else(|| sibling_of(&sibling?.1, index)) {
            Some(found) => Ok(found),
            None => {
                let found = Box::pin(topic.partition(call, Right::Read, index, &context)).await;
                found.inspect(|found| allowed = Some((topic.clone(), found.clone())))
            }
        };
        let opened = match &found {
            Ok(found) => open(call, request, found.clone(), wanted.position, &context).await,
            Err(failure) => Err(read_error(topic, failure)),
        };
        match &opened {
            Ok(Partition {
                cursor,
                redirect: None,
            }) => {
                wanted.found = found.as_ref().ok().cloned();
                if cursor.is_idle() && wanted.told.is_some_and(|told| told == offsets(cursor)) {
                    partitions.watch(id, cursor);
                    slots.remove(&turn);
                    continue;
                }
            }
            // These may last, and a client that keeps asking must not spin.
            Err(
                ResponseError::UnknownTopicId
                | ResponseError::UnknownTopicOrPartition
                | ResponseError::TopicAuthorizationFailed,
            ) => is_urgent |= was_served,
            _ => is_urgent = true,
        }
        let found = found.ok();
        slots.insert(turn, Slot { id, found, opened });
    }
    is_urgent
}

fn offsets(cursor: &Cursor<Records>) -> Offsets {
    let (log, stable) = cursor.bounds();
    [log.commit, stable, log.start].map(|offset| offset as i64)
}

pub(super) fn sibling_of(found: &Found, index: i32) -> Option<Found> {
    let (topic, index) = (Arc::clone(&found.topic), u32::try_from(index).ok()?);
    ((index as usize) < topic.partitions.len()).then_some(Found { topic, index })
}

pub(super) fn read_error(topic: &TopicRef, failure: &Failure) -> ResponseError {
    match topic.is_unknown_id(failure) {
        true => ResponseError::UnknownTopicId,
        false => errors::read_error(failure),
    }
}

async fn open(
    call: &Call,
    request: &FetchRequest,
    found: Found,
    wanted: Position,
    context: &CallContext,
) -> Result<Partition, ResponseError> {
    let hosted = replica_in_epoch(&call.core, found, wanted.leader_epoch)?;
    let may_serve = call.version >= FOLLOWER_FETCH || hosted.replica.is_leader();
    if !may_serve || !hosted.is_current(context).await {
        return Err(ResponseError::NotLeaderOrFollower);
    }
    let offset = u64::try_from(wanted.offset).map_err(|_| ResponseError::OffsetOutOfRange)?;
    if call.core.would_wait_in_vain(&hosted, offset) {
        return Err(ResponseError::NotLeaderOrFollower);
    }
    let is_reachable = |node| call.broker(node).is_some();
    let redirect = call
        .core
        .follower_in_rack(&hosted, &request.rack_id, offset, is_reachable, context)
        .await;
    let records = Records::new(call, &hosted.found, call.version);
    let max_bytes = byte_count(wanted.max_bytes);
    let isolation = isolation(request.isolation_level);
    let cursor = Cursor::new(hosted, offset, max_bytes, isolation, records);
    Ok(Partition { cursor, redirect })
}

fn refuse(
    call: &Call,
    found: Option<Found>,
    error: ResponseError,
    hints: &mut Hints,
) -> PartitionData {
    let mut data = PartitionData::default().with_error_code(error.code());
    if call.version >= LEADER_HINTS
        && let Some(leader) = found.and_then(|found| hints.add(call, &found, error))
    {
        data.current_leader.leader_id = broker_id(leader.node);
        data.current_leader.leader_epoch = leader.epoch;
    }
    data.with_high_watermark(-1)
}

fn respond(
    call: &Call,
    topic: &TopicRef,
    Partition { cursor, redirect }: Partition,
) -> Result<(PartitionData, Frame), ResponseError> {
    // Reads go by name, so they may have come from a topic that has replaced this one.
    if let TopicRef::Id(id) = topic
        && (cursor.sink.bytes() > 0 || cursor.failure.is_some())
        && topic_ids::find(call, *id).is_none()
    {
        return Err(ResponseError::UnknownTopicId);
    }
    if let Some(failure) = &cursor.failure {
        return Err(read_error(topic, failure));
    }
    let [commit, stable, start] = offsets(&cursor);
    let aborted = cursor.aborted.iter().map(|(first, producer)| {
        AbortedTransaction::default()
            .with_first_offset(*first as i64)
            .with_producer_id((*producer as i64).into())
    });
    let data = PartitionData::default()
        .with_high_watermark(commit)
        .with_last_stable_offset(stable)
        .with_aborted_transactions(Some(aborted.collect()))
        .with_log_start_offset(start)
        .with_preferred_read_replica(redirect.map_or((-1).into(), broker_id));
    Ok((data, cursor.sink.finish()))
}
