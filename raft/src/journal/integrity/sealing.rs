//! Gives a newly sealed segment its digest.
//!
//! The writer hashes what it writes, so the segment is read again only if it began before the journal was opened, or was truncated.

use std::hash::Hasher;
use std::sync::Arc;

use imprint_proto::batch::StampedBatch;

use super::digest::SealedDigest;
use crate::disk::gate::Work;
use crate::journal::Journal;
use crate::journal::segment::{Segment, SegmentName};

/// The hash of the first `bytes` of the active segment.
pub(in crate::journal) struct RunningHash {
    segment: SegmentName,
    bytes: u64,
    hasher: Box<dyn Hasher + Send>,
}

impl Journal {
    /// Adds batches that were just synced at byte `pos` to the running hash.
    pub(in crate::journal) fn hash_synced(
        &self,
        segment: &Segment,
        pos: u64,
        batches: &[StampedBatch],
    ) {
        let mut running = self.running_hash.lock();
        if pos == 0 {
            *running = Some(RunningHash {
                segment: segment.name,
                bytes: 0,
                hasher: imprint_proto::xxh3::hasher(),
            });
        }
        running.take_if(|hash| (hash.segment, hash.bytes) != (segment.name, pos));
        let Some(hash) = &mut *running else { return };
        for batch in batches {
            hash.hasher.write(batch.parts().0);
            hash.hasher.write(batch.parts().1);
            hash.bytes += batch.len();
        }
    }

    /// Completes the index of a newly sealed segment, and writes its digest in the background. Called by the writer.
    pub(in crate::journal) fn spawn_digest_job(self: &Arc<Self>, segment: &Arc<Segment>) {
        let (journal, base) = (Arc::clone(self), segment.name.base_offset);
        let hash = self.running_hash.lock().take();
        let computed = hash
            .zip(self.indexer().seal(segment))
            .and_then(|(hash, last)| {
                let is_whole = (hash.segment, hash.bytes) == (segment.name, last.end_pos);
                is_whole.then(|| SealedDigest {
                    group: self.group,
                    base_offset: base,
                    bytes: last.end_pos,
                    end_offset: last.end_offset,
                    first_stamp_us: last.first_timestamp_us,
                    last_stamp_us: last.last_timestamp_us,
                    xxh3: hash.hasher.finish(),
                    cluster: 0,
                })
            });
        let changes = *segment.sidecar_lock.lock();
        // The digest is a step of the roll, so a close waits for it.
        let Ok(admission) = self.owner.admit(Work::Step) else {
            return;
        };
        let segment = Arc::clone(segment);
        self.io.run_admitted(admission, move || {
            if let Err(error) = journal.write_first_digest(&segment, computed.zip(Some(changes))) {
                tracing::debug!(group = journal.group, base, %error, "no digest yet");
                journal.unverified_segments.add(base);
            }
        });
    }
}
