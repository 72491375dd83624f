//! Reads a whole backup, to check it and to learn what a restore must know in advance.

use super::{
    PARTITIONS_AT_A_TIME, format::Manifest, meter::Meter, space::Space, store::Store,
    transactions::Outcomes,
};
use crate::cli::exit::CliError;
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};

/// A higher producer id was made up by its client: no cluster assigns one.
const MAX_ASSIGNED_ID: u64 = 1 << 61;

#[derive(Debug, Default)]
pub struct Verified {
    pub outcomes: Outcomes,
    pub largest_batch: u64,
    /// Above every producer id that a topic restore brought into the cluster that was backed up.
    pub next_producer_id: u64,
    /// By partition id, the offset of its first batch after `until_us`, if it has one.
    pub cuts: BTreeMap<u64, u64>,
    /// The ids of the partitions from which compaction has removed records.
    pub with_gaps: BTreeSet<u64>,
}

/// Names every damaged or missing chunk on stderr, and fails if there is one. Batches after the server time `until_us` will not be
/// restored; `space` measures the others.
pub async fn verify(
    store: &Store,
    manifest: &Manifest,
    until_us: u64,
    space: &mut Space,
) -> Result<Verified, CliError> {
    let meter = Meter::new("verified", manifest.bytes(), 0);
    let reads = manifest.partitions().flat_map(|(topic, index, partition)| {
        partition.chunks.iter().map(move |chunk| async move {
            (
                topic,
                index,
                partition,
                chunk.bytes,
                store.batches(*chunk).await,
            )
        })
    });
    let mut reads = stream::iter(reads).buffered(PARTITIONS_AT_A_TIME);
    let (mut verified, mut faults) = (Verified::default(), 0_u64);
    while let Some((topic, index, partition, bytes, batches)) = reads.next().await {
        meter.advance(bytes, bytes).await;
        if let Err(CliError::Fault(fault)) = &batches {
            meter.note(&format!("{}/{index}: {fault}", topic.name));
            faults += 1;
            continue;
        }
        let batches = batches?;
        let restored = batches.partition_point(|batch| batch.base_timestamp() <= until_us);
        space.measure(partition.partition_id, &batches[..restored]);
        for batch in batches {
            if batch.record_count() < batch.span() {
                verified.with_gaps.insert(partition.partition_id);
            }
            if batch.base_timestamp() > until_us {
                verified
                    .cuts
                    .entry(partition.partition_id)
                    .or_insert(batch.base_offset());
                verified
                    .outcomes
                    .observe_after_cut(partition, &batch, until_us);
                continue;
            }
            if let Some(producer) = batch.producer()
                && batch.base_offset() < partition.restored_offset
                && producer.producer_id < MAX_ASSIGNED_ID
            {
                verified.next_producer_id = verified.next_producer_id.max(producer.producer_id + 1);
            }
            verified.outcomes.observe(partition, &batch);
            verified.largest_batch = verified.largest_batch.max(batch.len());
        }
    }
    match faults {
        0 => Ok(verified),
        _ => Err(CliError::Fault(format!(
            "{faults} chunk(s) are damaged or missing; nothing was changed. If the original cluster still runs, delete them and back up again"
        ))),
    }
}
