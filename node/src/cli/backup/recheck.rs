//! Reads stored chunks again before a backup reuses them, so that one damaged chunk does not spoil every later backup.
//!
//! The runs go round the store in the order of the chunks' names. Each continues where the last has ended, so it reads those
//! that were checked longest ago.

use super::{PARTITIONS_AT_A_TIME, format::Chunk, store::Store};
use crate::cli::{exit::CliError, output};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A run reads one part in this many of the stored bytes, and at least [`LEAST_BYTES`].
const SHARE: u64 = 16;
const LEAST_BYTES: u64 = 1 << 30;

/// What one run leaves to the next, in its manifest.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Checked {
    /// The last chunk that it has read.
    last: Option<Chunk>,
    /// No backup reuses these. They stay, since an earlier one may name them.
    pub damaged: BTreeSet<Chunk>,
}

impl Checked {
    pub fn is_empty(&self) -> bool {
        self.last.is_none() && self.damaged.is_empty()
    }

    /// The chunks to read, after the one that was read last.
    fn next(&self, stored: &BTreeSet<Chunk>, least_bytes: u64) -> Vec<Chunk> {
        let mut left = least_bytes.max(
            stored
                .iter()
                .map(|chunk| chunk.bytes)
                .sum::<u64>()
                .div_ceil(SHARE),
        );
        let (earlier, later): (Vec<Chunk>, Vec<Chunk>) =
            stored.iter().partition(|chunk| Some(**chunk) <= self.last);
        let is_due = |chunk: &Chunk| {
            let is_due = left > 0;
            left = left.saturating_sub(chunk.bytes);
            is_due
        };
        later
            .into_iter()
            .chain(earlier)
            .take_while(is_due)
            .collect()
    }

    pub async fn run(self, store: &Store) -> Result<Self, CliError> {
        let stored = store.chunks().await?;
        let due = self.next(&stored, LEAST_BYTES);
        let last = due.last().copied();
        // A copy of the same name may have replaced a damaged one.
        let mut damaged = &self.damaged & &stored;
        let due = &BTreeSet::from_iter(due) | &damaged;
        let reads = stream::iter(due)
            .map(|chunk| async move { (chunk, store.batches(chunk).await.map(drop)) });
        let mut reads = reads.buffer_unordered(PARTITIONS_AT_A_TIME);
        while let Some((chunk, result)) = reads.next().await {
            match result {
                Ok(()) => _ = damaged.remove(&chunk),
                Err(CliError::Fault(damage)) if damaged.insert(chunk) => {
                    output::say(&format!(
                        "warning: {damage}; this backup copies its messages again, and earlier ones may not restore"
                    ));
                }
                // Such as an archived one. The run fails later if it needs that.
                Err(_) => {}
            }
        }
        Ok(Self { last, damaged })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sixteen_runs_read_every_chunk_of_a_large_store_and_one_all_of_a_small_one() {
        let chunk = |from| Chunk {
            from,
            bytes: 10,
            ..Chunk::default()
        };
        let (stored, mut checked) = (BTreeSet::from_iter((0..100).map(chunk)), Checked::default());
        assert_eq!(checked.next(&stored, 1_000).len(), 100);
        let mut read = BTreeSet::new();
        for _ in 0..SHARE {
            let due = checked.next(&stored, 0);
            assert_eq!(due.len(), 7);
            checked.last = due.last().copied();
            read.extend(due);
        }
        assert_eq!(read, stored);
    }
}
