//! Whether a backup can fit on a cluster's disks. Only what cannot fit however it is placed and compressed is refused.

use super::{
    format::{Manifest, Topic},
    restore::{is_tiered, tiering_warning},
};
use crate::{
    cli::{context::Context, exit::CliError},
    controller::settings::COMPRESS_HISTORY,
    retention::format::size,
};
use imprint_proto::batch::StampedBatch;
use imprint_raft::journal::history::MIN_SAVING_PERCENT;
use std::collections::BTreeMap;

/// The block length and zstd level of a compressed history file.
const BLOCK_BYTES: usize = 64 << 10;
const LEVEL: i32 = 3;
/// The logical version from which all nodes do.
const COMPRESSES_WHILE_FILLING: u32 = 6;

/// Whether the nodes may compress the topic while it is restored.
pub fn is_compressible(topic: &Topic) -> bool {
    topic.settings.contains_key(COMPRESS_HISTORY.name)
}

/// The default has room for anything.
#[derive(Debug, Default)]
pub struct Space {
    /// Each node's bytes above its soft floor; `None` unless all are known.
    spare: Option<Vec<u64>>,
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
            Some(disk.free_bytes.saturating_sub(disk.soft_floor_bytes))
        });
        let mut space = Self {
            spare: spare.collect(),
            nodes,
            uploads: tiering_warning(context, manifest).await?.is_none(),
            compressed: BTreeMap::new(),
        };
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

    fn counts(&self, topic: &Topic) -> bool {
        !(self.uploads && is_tiered(topic))
    }

    /// Compresses a partition's next batches, if the decision needs their compressed length.
    pub fn measure(&mut self, partition_id: u64, batches: &[StampedBatch]) {
        let Some(total) = self.compressed.get_mut(&partition_id) else {
            return;
        };
        let (mut block, mut compressed) = (Vec::new(), 0);
        for (count, batch) in (1..).zip(batches) {
            block.extend_from_slice(batch.parts().0);
            block.extend_from_slice(batch.parts().1);
            if block.len() >= BLOCK_BYTES || count == batches.len() {
                let frame = zstd::bulk::compress(&block, LEVEL);
                compressed += frame.map_or(block.len(), |frame| frame.len()) as u64;
                block.clear();
            }
        }
        let plain: u64 = batches.iter().map(StampedBatch::len).sum();
        let pays = compressed * 100 <= plain * (100 - MIN_SAVING_PERCENT);
        *total += if pays { compressed } else { plain };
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
        let usable = |spare: &Vec<u64>| spare.iter().map(|bytes| one_copy.min(*bytes)).sum::<u64>();
        match self.spare.as_ref().map(usable) {
            Some(free) if free < needed => Err(CliError::Unusable(format!(
                "the replicas need {}, and the nodes have {} of disk space for them; nothing was changed",
                size(needed),
                size(free)
            ))),
            _ => Ok(()),
        }
    }
}
