//! Estimates what the setting `compress_history` would save, from a few blocks of a topic's largest partitions.

use super::Admin;
use crate::{
    forwarded,
    routing::{lookup::Found, query::replica_query},
};
use imprint_node_base::request::CallContext;
use imprint_node_state::backend::Replica;
use imprint_proto::{ids::NodeId, v1};
use std::cmp::Reverse;

const SAMPLED_PARTITIONS: usize = 4;

impl Admin {
    /// `None` if no leader has a sample. `described` has an element for each of `partitions`.
    pub(super) async fn sample_compression(
        &self,
        partitions: &[Found],
        described: &[v1::PartitionDescription],
        context: &CallContext,
    ) -> Option<v1::CompressionSample> {
        let mut led = Vec::from_iter(
            partitions
                .iter()
                .zip(described)
                .filter(|(_, one)| one.leader_node != 0),
        );
        led.sort_by_key(|(_, one)| Reverse(one.bytes));
        let mut sum = v1::CompressionSample::default();
        for (found, one) in led.into_iter().take(SAMPLED_PARTITIONS) {
            let sample = self
                .sample_at(found, NodeId(one.leader_node), context)
                .await
                .unwrap_or_default();
            sum.plain_bytes += sample.plain_bytes;
            sum.compressed_bytes += sample.compressed_bytes;
        }
        (sum.plain_bytes > 0).then_some(sum)
    }

    async fn sample_at(
        &self,
        found: &Found,
        node: NodeId,
        context: &CallContext,
    ) -> Option<v1::CompressionSample> {
        if node == self.node.node_id() {
            let replica = self.node.replica(found.group())?;
            return Some(self.sample_here(replica.as_ref()).await);
        }
        let query = replica_query(found.group(), 0, false);
        self.router
            .query(node, forwarded::sample_compression(&query), context)
            .await
            .ok()
    }

    /// Reads only what is on this disk. Empty if that fails: the scrub and the readers report damage.
    pub(crate) async fn sample_here(&self, replica: &dyn Replica) -> v1::CompressionSample {
        let offsets = replica.local_start()..replica.offsets().commit;
        let sample = match replica.history() {
            Some(history) => history.sample_compression(offsets).await,
            None => Default::default(),
        };
        v1::CompressionSample {
            plain_bytes: sample.plain_bytes,
            compressed_bytes: sample.compressed_bytes,
        }
    }
}
