//! Finds out by which hash a topic's producers choose partitions. A key that is written with another lands in another partition,
//! where it neither follows nor supersedes its earlier messages.

use super::Fetch;
use crate::{core::ask_each, request::context::CallContext};
use imprint_client::{Partitioner, records_of};
use imprint_proto::{
    batch::batches_in,
    v1::{self, position::At},
};
use std::time::Duration;

const SAMPLED_PARTITIONS: usize = 12;
const SAMPLED_MESSAGES: usize = 20;
const READ_BYTES: u32 = 64 << 10;
const WITHIN: Duration = Duration::from_secs(1);

impl Fetch {
    /// As `GetTopicResponse.key_hash`. It reads with the node's rights, and shows nothing of a key.
    pub async fn key_hash(&self, topic: &str, partitions: usize) -> &'static str {
        if partitions < 2 {
            return "";
        }
        let context = &CallContext::node(WITHIN);
        let count = partitions as u32;
        let sampled = (0..count).step_by(partitions.div_ceil(SAMPLED_PARTITIONS));
        let samples = sampled.map(|index| self.fitting_hashes(topic, index, count, context));
        let keys = ask_each(samples).await.concat();
        let fits = |at: usize| keys.iter().filter(|fits| fits[at]).count();
        // The first among equals.
        let best = (0..Partitioner::NAMED.len())
            .rev()
            .max_by_key(|at| fits(*at));
        match best {
            _ if keys.is_empty() => "",
            Some(at) if fits(at) * 2 > keys.len() => Partitioner::NAMED[at].0,
            _ => "other",
        }
    }

    /// For each of a partition's last keys, which hashes put it there. None if the partition cannot be read in time.
    async fn fitting_hashes(
        &self,
        topic: &str,
        partition: u32,
        partitions: u32,
        context: &CallContext,
    ) -> Vec<Vec<bool>> {
        let at = Some(At::Last(SAMPLED_MESSAGES as u64));
        let request = v1::PollRequest {
            topic: topic.to_owned(),
            partition,
            position: Some(v1::Position { at }),
            isolation: v1::Isolation::Uncommitted.into(),
            max_bytes: READ_BYTES,
            gaps: true,
            ..Default::default()
        };
        let Ok(polled) = Box::pin(self.poll_in_pieces(request, context)).await else {
            return Vec::new();
        };
        let batches = batches_in(&polled.batches).unwrap_or_default();
        let records = batches.iter().filter(|batch| batch.marker().is_none());
        let fits = |key: &[u8]| {
            let hashes = Partitioner::NAMED.iter();
            Vec::from_iter(hashes.map(|(_, hash)| hash.partition(key, partitions) == partition))
        };
        let keys = records.flat_map(records_of);
        let keys = keys.filter_map(|record| record.key().map(fits));
        keys.take(SAMPLED_MESSAGES).collect()
    }
}
