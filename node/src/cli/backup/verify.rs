//! Reads a whole backup, to check it and to learn what a restore must know in advance.

use super::{
    PARTITIONS_AT_A_TIME, format::Manifest, meter::Meter, store::Store, transactions::Outcomes,
};
use crate::cli::exit::CliError;
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Verified {
    pub outcomes: Outcomes,
    pub largest_batch: u64,
    /// By topic id, the time of its oldest message.
    pub oldest_us: BTreeMap<u64, u64>,
}

/// Names every damaged or missing chunk on stderr, and fails if there is one.
pub async fn verify(store: &Store, manifest: &Manifest) -> Result<Verified, CliError> {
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
        for batch in batches? {
            verified.outcomes.observe(partition, &batch);
            verified.largest_batch = verified.largest_batch.max(batch.len());
            if batch.next_offset() > partition.start_offset {
                let oldest = verified.oldest_us.entry(topic.topic_id).or_insert(u64::MAX);
                *oldest = batch.base_timestamp().min(*oldest);
            }
        }
    }
    match faults {
        0 => Ok(verified),
        _ => Err(CliError::Fault(format!(
            "{faults} chunk(s) are damaged or missing; nothing was changed. If the original cluster still runs, delete them and back up again"
        ))),
    }
}
