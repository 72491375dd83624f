//! Whether a backup can fit on a cluster's disks. Only what cannot fit however it is placed and compressed is refused.

use super::{
    format::{Manifest, Topic},
    restore::{is_tiered, tiering_warning},
};
use crate::cli::{context::Context, exit::CliError};
use imprint_node_base::support::btree;
use imprint_node_state::{
    controller::settings::COMPRESS_HISTORY, retention::format::size, tiering::may_have_objects,
};
use imprint_proto::batch::StampedBatch;
use imprint_raft::journal::history::Sample;
use std::collections::BTreeMap;

/// The logical version from which all nodes compress a topic while it is restored.
const COMPRESSES_WHILE_FILLING: u32 = 6;

/// Whether the nodes may compress the topic while it is restored.
pub fn is_compressible(topic: &Topic) -> bool {
    topic.settings.contains_key(COMPRESS_HISTORY.name)
}

/// The default has room for anything.
#[derive(Debug, Default)]
pub struct Space {
    /// Each node's bytes above its soft floor; `None` unless all are known.
    spare: Option<BTreeMap<u64, u64>>,
    nodes: u32,
    /// Whether tiered topics are uploaded while they fill, and so do not count.
    uploads: bool,
    /// By partition id, the compressed length of the batches that were measured so far. Empty if the backup fits as it is.
    compressed: BTreeMap<u64, u64>,
}

impl Space {
    pub async fn of(context: &Context, manifest: &Manifest, nodes: u32) -> Result<Self, CliError> {
        let status = context.admin().status().await?;
        let spare = status.nodes.into_iter().map(|node| {
            let disk = node.disk.filter(|disk| disk.total_bytes > 0)?;
            Some((
                node.node_id,
                disk.free_bytes.saturating_sub(disk.soft_floor_bytes),
            ))
        });
        let mut space = Self {
            spare: spare.collect(),
            nodes,
            uploads: tiering_warning(context, manifest).await?.is_none(),
            compressed: BTreeMap::new(),
        };
        if space.check(manifest).is_err() {
            space.add_evictable(context).await?;
        }
        if space.check(manifest).is_err()
            && context.admin().features().await?.active_version >= COMPRESSES_WHILE_FILLING
        {
            let partitions = manifest.partitions();
            let measured =
                partitions.filter(|(topic, ..)| is_compressible(topic) && space.counts(topic));
            space.compressed = measured.map(|(.., one)| (one.partition_id, 0)).collect();
        }
        Ok(space)
    }

    /// Counts the local copies of uploaded segments as spare, since a replica drops them when its disk gets low.
    async fn add_evictable(&mut self, context: &Context) -> Result<(), CliError> {
        let admin = context.admin();
        let mut topics = admin.list_topics().await?;
        topics.retain(|topic| may_have_objects(&btree::map(topic.settings.clone())));
        if topics.is_empty() || admin.tiering().await?.paused {
            return Ok(());
        }
        for topic in topics {
            // A topic that was just deleted, or that the user may not see, adds nothing.
            let partitions = admin
                .describe_partitions(&topic.name)
                .await
                .unwrap_or_default();
            for replica in partitions.into_iter().flat_map(|one| one.replicas) {
                let spare = self
                    .spare
                    .as_mut()
                    .and_then(|all| all.get_mut(&replica.node_id));
                if let Some((spare, history)) = spare.zip(replica.history) {
                    *spare += history.evictable_bytes + history.upload_lag_bytes;
                }
            }
        }
        Ok(())
    }

    fn counts(&self, topic: &Topic) -> bool {
        !(self.uploads && is_tiered(topic))
    }

    /// Compresses a partition's next batches, if the decision needs their compressed length.
    pub fn measure(&mut self, partition_id: u64, batches: &[StampedBatch]) {
        let Some(total) = self.compressed.get_mut(&partition_id) else {
            return;
        };
        // A failed measurement refuses nothing.
        *total += Sample::of(batches).map_or(0, Sample::stored_bytes);
    }

    /// Batches that are still to be measured count as nothing.
    pub fn check(&self, manifest: &Manifest) -> Result<(), CliError> {
        let (mut one_copy, mut needed) = (0, 0);
        for (topic, _, partition) in manifest
            .partitions()
            .filter(|(topic, ..)| self.counts(topic))
        {
            let compressed = self.compressed.get(&partition.partition_id);
            let bytes = partition
                .bytes()
                .min(compressed.copied().unwrap_or(u64::MAX));
            one_copy += bytes;
            needed += bytes * u64::from(topic.replication.min(self.nodes));
        }
        // A node has at most one replica of each partition.
        let usable = |spare: &BTreeMap<_, u64>| {
            spare
                .values()
                .map(|bytes| one_copy.min(*bytes))
                .sum::<u64>()
        };
        match self.spare.as_ref().map(usable) {
            Some(free) if free < needed => Err(CliError::Unusable(format!(
                "the replicas need {}, and the nodes have {} of disk space for them; nothing was changed{}",
                size(needed),
                size(free),
                hint_at_bucket(manifest).unwrap_or_default()
            ))),
            _ => Ok(()),
        }
    }
}

/// Names the largest topic whose uploads were stopped. Only the user may decide that all of it goes to the bucket.
fn hint_at_bucket(manifest: &Manifest) -> Option<String> {
    let topics = manifest.topics.iter();
    let stopped = topics.filter(|topic| may_have_objects(&topic.settings) && !is_tiered(topic));
    let bytes = |topic: &&Topic| topic.partitions.iter().map(|one| one.bytes()).sum::<u64>();
    let name = &stopped.max_by_key(bytes)?.name;
    Some(format!(
        ". The uploads of topic {name:?} are turned off: if its data was in the bucket, restore it with --tiered"
    ))
}
