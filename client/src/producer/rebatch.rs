//! Takes a batch apart and builds new ones from its messages: smaller ones after `BATCH_TOO_LARGE`, or for other
//! partitions after the topic was re-created.
//!
//! Messages keep their id, timestamp, headers, order and deadline. The old batch's [`Ack`](super::ack::Ack) forwards each
//! [`Delivery`] to the message's new batch.

use super::accumulator::{Accumulator, BatchContext, PendingBatch};
use super::router::Target;
use super::{Delivery, KEY_HEADER, ProduceError};
use imprint_proto::batch::{
    FrameView, Message, PRODUCER_HEADER_KEY, ProducerBatch, UserHeader, user_headers,
};
use std::collections::BTreeMap;

/// A batch that is not stored in the current topic.
pub(super) type Unsent = (ProducerBatch, BatchContext);

/// Distributes the messages over the lanes that `route` names, and gives each lane's new batches to `queue` in order.
pub(super) fn split<'a>(
    from: &Accumulator,
    (batch, load): Unsent,
    route: impl Fn(Target<'_>) -> Result<&'a Accumulator, ProduceError>,
    mut queue: impl FnMut(&Accumulator, PendingBatch),
) {
    let mut pieces = BTreeMap::new();
    let mut cost_left = load.cost;
    let origin = batch.origin_timestamp();
    let place = |frame: FrameView<'_>| {
        let pinned = load.is_pinned(frame.offset_delta);
        let lane = route(match user_headers::find(frame.user_headers, KEY_HEADER) {
            _ if pinned => Target::Partition(from.partition),
            Some(key) => Target::Key(key.value),
            None => Target::Any(from.partition),
        })?;
        let message = Message {
            id: frame.id,
            origin_timestamp_us: frame.origin_timestamp(origin),
            payload: frame.payload,
            headers: &own_headers(&frame),
        };
        let (_, pieces) = pieces.entry(lane.partition).or_insert((lane, Vec::new()));
        let piece = append(lane, pieces, message, frame.len_bytes() as u64)?;
        piece.load.deadline = load.deadline;
        let cost = frame.len_bytes().min(cost_left);
        cost_left -= cost;
        Ok(piece.account(lane.partition, cost, pinned))
    };
    let moved: Vec<Result<Delivery, ProduceError>> = batch.frames().map(place).collect();
    if let Some(error) = moved.iter().find_map(|moved| moved.as_ref().err()) {
        from.shared.tally.failed(error);
    }
    from.shared.budget.add_permits(cost_left);
    for (lane, pieces) in pieces.into_values() {
        for piece in pieces {
            lane.track(&piece);
            queue(lane, piece);
        }
    }
    load.ack.forward(moved);
}

/// Adds a message to the last batch, or to a new one. An oversized message gets its own batch, so that the server's refusal
/// fails no other message.
fn append<'a>(
    lane: &Accumulator,
    pieces: &'a mut Vec<PendingBatch>,
    message: Message<'_>,
    bytes: u64,
) -> Result<&'a mut PendingBatch, ProduceError> {
    let added = pieces.last_mut().is_some_and(|last| {
        last.builder.len_bytes() + bytes <= lane.shared.batch_bytes()
            && last.builder.push(message).is_ok()
    });
    if !added {
        let mut builder = lane.builder();
        builder.push(message)?;
        pieces.push(lane.new_batch(builder, message.origin_timestamp_us));
    }
    let last = pieces.len() - 1;
    Ok(&mut pieces[last])
}

/// A message's headers without the producer header, which belongs to the batch.
fn own_headers<'a>(frame: &FrameView<'a>) -> Vec<UserHeader<'a>> {
    let headers = frame.headers().flatten();
    let own = headers.filter(|header| header.key_str() != Some(PRODUCER_HEADER_KEY));
    own.map(|header| header.decoded()).collect()
}
