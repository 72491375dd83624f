//! Fetch: a read of several partitions, as record batches. A packed Kafka batch is sent as its producer wrote it, and any other is rendered.
//!
//! Fetch sessions are declined, so every request names all its partitions.

use super::{
    Call,
    api::Frame,
    call::millis,
    errors,
    fetch_frame::{Fetched, Pieces},
    partitions::{Epochs, Named, broker_id},
    throttle,
};
use crate::{
    access::Right,
    core::{Cursor, Form, ReadLimits, Sink, access::Direction},
    failure::Failure,
    permits::Permit,
    request_context::CallContext,
};
use imprint_proto::{
    batch::StampedBatch,
    ids::NodeId,
    kafka::{render, verbatim},
    v1::{EpochRange, Isolation},
};
use kafka_protocol::{
    ResponseError,
    messages::{
        FetchRequest, FetchResponse,
        fetch_request::FetchPartition,
        fetch_response::{AbortedTransaction, FetchableTopicResponse, PartitionData},
    },
};
use std::{sync::Arc, time::Duration};

/// The first version whose clients may read from followers.
const FOLLOWER_FETCH: i16 = 11;
/// For followers to say how far they are.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// One partition of the request.
struct Partition {
    cursor: Cursor<Records>,
    /// The follower that the client should read from instead.
    redirect: Option<NodeId>,
}

type Slot = Result<Partition, ResponseError>;

/// A partition's record batches.
struct Records {
    epochs: Epochs,
    fetch_version: i16,
    out: Pieces,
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
        self.out.tail.reserve(stored_bytes);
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
        let Some(sent) = verbatim(batch, epoch, self.fetch_version).map_err(Failure::internal)?
        else {
            let before = out.tail.len();
            render(batch, epoch, &mut out.tail);
            let fits = out.bytes() <= max_bytes;
            if !fits {
                out.tail.truncate(before);
            }
            return Ok(fits);
        };
        if out.bytes() + sent.header.len() + sent.records.len() > max_bytes {
            return Ok(false);
        }
        out.tail.extend_from_slice(&sent.header);
        match loan {
            Some(loan) => out.push(loan.lend(sent.records)),
            None => out.tail.extend_from_slice(&sent.records),
        }
        Ok(true)
    }
}

pub(super) async fn fetch(call: &Call, request: FetchRequest) -> Fetched {
    let (response, mut records) = (FetchResponse::default(), Vec::new());
    if request.session_epoch > 0 {
        let response = response.with_error_code(ResponseError::FetchSessionIdNotFound.code());
        return Fetched { response, records };
    }
    let (context, mut slots) = (call.context_for(ASK_TIMEOUT), Vec::new());
    for topic in &request.topics {
        for wanted in &topic.partitions {
            slots.push(open(call, &request, &topic.topic, wanted, &context).await);
        }
    }
    read(call, &request, &mut slots).await;
    let mut slots = slots.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut slots);
        let partitions = partitions.map(|(wanted, slot)| {
            let (data, pieces) = slot.and_then(respond).unwrap_or_else(|error| {
                let data = PartitionData::default().with_error_code(error.code());
                (data.with_high_watermark(-1), Vec::new())
            });
            records.push(pieces);
            data.with_partition_index(wanted.partition)
        });
        FetchableTopicResponse::default()
            .with_partitions(partitions.collect())
            .with_topic(topic.topic)
    });
    let response = response
        .with_throttle_time_ms(throttle::pause_ms(call, Direction::Read))
        .with_responses(topics.collect());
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
    let may_serve = call.version >= FOLLOWER_FETCH || hosted.replica.is_leader();
    if !may_serve || !hosted.is_current(context).await {
        return Err(ResponseError::NotLeaderOrFollower);
    }
    let offset = u64::try_from(wanted.fetch_offset).map_err(|_| ResponseError::OffsetOutOfRange)?;
    let is_reachable = |node| call.broker(node).is_some();
    let redirect = call
        .core
        .follower_in_rack(&hosted, &request.rack_id, offset, is_reachable, context)
        .await;
    let records = Records {
        epochs: Epochs::of(&call.core, &hosted.found),
        fetch_version: call.version,
        out: Pieces::default(),
    };
    let max_bytes = byte_count(wanted.partition_max_bytes);
    let isolation = isolation(request.isolation_level);
    let cursor = Cursor::new(hosted, offset, max_bytes, isolation, records);
    Ok(Partition { cursor, redirect })
}

async fn read(call: &Call, request: &FetchRequest, slots: &mut [Slot]) {
    let count = slots.len();
    let mut cursors = Vec::with_capacity(count);
    for partition in slots.iter_mut().flatten() {
        if partition.redirect.is_none() {
            cursors.push(&mut partition.cursor);
        }
    }
    let limits = ReadLimits {
        // An error or a redirect does not wait for records.
        min_bytes: match cursors.len() == count {
            true => byte_count(request.min_bytes),
            false => 0,
        },
        max_bytes: byte_count(request.max_bytes),
        max_wait: millis(request.max_wait_ms),
    };
    call.core
        .read_many(&mut cursors, limits, || call.context())
        .await;
}

fn respond(
    Partition { cursor, redirect }: Partition,
) -> Result<(PartitionData, Frame), ResponseError> {
    if let Some(failure) = &cursor.failure {
        return Err(errors::read_error(failure));
    }
    let (log, stable) = cursor.bounds();
    let aborted = cursor.aborted.iter().map(|(first, producer)| {
        AbortedTransaction::default()
            .with_first_offset(*first as i64)
            .with_producer_id((*producer as i64).into())
    });
    let data = PartitionData::default()
        .with_high_watermark(log.commit as i64)
        .with_last_stable_offset(stable as i64)
        .with_aborted_transactions(Some(aborted.collect()))
        .with_log_start_offset(log.start as i64)
        .with_preferred_read_replica(redirect.map_or((-1).into(), broker_id));
    Ok((data, cursor.sink.out.finish()))
}
