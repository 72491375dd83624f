//! Takes a batch apart and builds new ones from its messages: smaller ones after `BATCH_TOO_LARGE`, or for other
//! partitions after the topic was re-created.
//!
//! Messages keep their id, timestamp, headers, order and deadline. The old batch's [`Ack`](super::ack::Ack) forwards each
//! [`Delivery`] to the message's new batch.

use super::accumulator::{Accumulator, BatchContext, PendingBatch};
use super::router::PartitionChoice;
use super::{Delivery, KEY_HEADER, ProduceError};
use imprint_proto::batch::{
    FrameView, Message, PRODUCER_HEADER_KEY, ProducerBatch, UserHeader, user_headers,
};
use std::collections::BTreeMap;

/// A batch that is not stored in the current topic.
pub(super) type UnsentBatch = (ProducerBatch, BatchContext);

/// Distributes the messages over the accumulators that `route` names, and gives each accumulator's new batches to `queue` in order.
pub(super) fn split_and_route<'a>(
    from: &Accumulator,
    (batch, load): UnsentBatch,
    route: impl Fn(PartitionChoice<'_>) -> Result<&'a Accumulator, ProduceError>,
    mut queue: impl FnMut(&Accumulator, PendingBatch),
) {
    let mut pieces = BTreeMap::new();
    let mut cost_left = load.buffer_bytes;
    let origin = batch.origin_timestamp();
    let place = |frame: FrameView<'_>| {
        let pinned = load.has_explicit_partition(frame.offset_delta);
        let accumulator = route(match user_headers::find(frame.user_headers, KEY_HEADER) {
            _ if pinned => PartitionChoice::Partition(from.partition),
            Some(key) => PartitionChoice::Key(key.value),
            None => PartitionChoice::RoundRobin(from.partition),
        })?;
        let message = Message {
            id: frame.id,
            origin_timestamp_us: frame.origin_timestamp(origin),
            payload: frame.payload,
            headers: &message_headers(&frame),
        };
        let (_, pieces) = pieces
            .entry(accumulator.partition)
            .or_insert((accumulator, Vec::new()));
        let piece = append(accumulator, pieces, message, frame.len_bytes() as u64)?;
        piece.context.deadline = load.deadline;
        let cost = frame.len_bytes().min(cost_left);
        cost_left -= cost;
        Ok(piece.register_message(accumulator.partition, cost, pinned))
    };
    let moved: Vec<Result<Delivery, ProduceError>> = batch.frames().map(place).collect();
    if let Some(error) = moved.iter().find_map(|moved| moved.as_ref().err()) {
        from.shared.tally.failed(error);
    }
    from.shared.budget.add_permits(cost_left);
    for (accumulator, pieces) in pieces.into_values() {
        for piece in pieces {
            accumulator.track_for_flush(&piece);
            queue(accumulator, piece);
        }
    }
    load.ack.redirect_deliveries(moved);
}

/// Adds a message to the last batch, or to a new one. An oversized message gets its own batch, so that the server's refusal
/// fails no other message.
fn append<'a>(
    accumulator: &Accumulator,
    pieces: &'a mut Vec<PendingBatch>,
    message: Message<'_>,
    bytes: u64,
) -> Result<&'a mut PendingBatch, ProduceError> {
    let added = pieces.last_mut().is_some_and(|last| {
        last.builder.len_bytes() + bytes <= accumulator.shared.batch_bytes()
            && last.builder.push(message).is_ok()
    });
    if !added {
        let mut builder = accumulator.builder();
        builder.push(message)?;
        pieces.push(accumulator.new_batch(builder, message.origin_timestamp_us));
    }
    let last = pieces.len() - 1;
    Ok(&mut pieces[last])
}

/// A message's headers without the producer header, which belongs to the batch.
fn message_headers<'a>(frame: &FrameView<'a>) -> Vec<UserHeader<'a>> {
    let headers = frame.headers().flatten();
    let own = headers.filter(|header| header.key_str() != Some(PRODUCER_HEADER_KEY));
    own.map(|header| header.decoded()).collect()
}
