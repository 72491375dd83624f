//! Places the dead letters that have a key by their topic's partitioner, as every other producer does.

use super::Queues;
use crate::{Found, routing::lookup::partition_in};
use imprint_client::records_of;
use imprint_node_base::{
    failure::{Failure, Subreason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::{
    controller::settings::{Partitioning, TopicSettings},
    queues::Span,
};
use imprint_proto::batch::StampedBatch;

impl Queues {
    /// The partition of the first pending letter. Those for other partitions leave `pending`, and go with a later batch.
    ///
    /// `keyless` takes the letters without a key. It takes all in an older topic without a partitioner, where they have always gone.
    pub(super) async fn partition_for_letters(
        &self,
        keyless: Found,
        pending: &mut Vec<(u64, Span)>,
        originals: &[StampedBatch],
        context: &CallContext,
    ) -> Result<Found, Failure> {
        let (topic, count) = (&keyless.topic, keyless.topic.partitions.len() as u32);
        if count < 2 || TopicSettings::of(&topic.settings).partitioner == Partitioning::AutoXxh3 {
            return Ok(keyless);
        }
        let records = originals.iter().flat_map(records_of);
        let keys = btree::map(records.filter_map(|record| Some((record.offset, record.key()?))));
        if !pending.iter().any(|(offset, _)| keys.contains_key(offset)) {
            return Ok(keyless);
        }
        let partitioner = match self.fetch.settle_partitioner(topic, context).await {
            // No hash would do better, and the queue must not stop for that.
            Err(failure) if failure.subreason() == Some(Subreason::ConfirmationRequired) => {
                return Ok(keyless);
            }
            settled => settled?,
        };
        let place = |(offset, _): &(u64, Span)| match keys.get(offset) {
            Some(key) => partitioner.partition(key, count),
            None => keyless.index,
        };
        let first = pending.first().map_or(keyless.index, place);
        pending.retain(|letter| place(letter) == first);
        partition_in(&self.node.controller(), &topic.name, first)
    }
}
