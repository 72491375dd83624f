//! Decides which records a pass keeps.
//!
//! | record | fate |
//! |---|---|
//! | at or after the end of the key map | kept, with its whole batch if that begins there |
//! | aborted | removed |
//! | at history's last offset | kept: Kafka clients stall on a log that ends in removed offsets |
//! | a marker, superseded, or before the log start | removed |
//! | a tombstone | removed once `delete_retention_ms` has passed since the clean end passed it |
//! | the last of its key, or without a key | kept |

use super::{
    KeyMap, PassError,
    inputs::{Input, Job},
};
use crate::{
    controller::erasures::Marks,
    retention::{Now, is_expired},
};
use imprint_proto::compaction::{Record, for_each_record};
use imprint_raft::{journal::history::Manifest, planted::Bug};
use parking_lot::Mutex;
use std::{
    ops::{ControlFlow, Range},
    sync::Arc,
};

/// Maps each key to its last committed record.
pub struct Scan {
    keys: KeyMap,
    /// Ends early, at the record of the first key that does not fit.
    offsets: Range<u64>,
}

impl Scan {
    pub fn new(keys: KeyMap, offsets: Range<u64>) -> Self {
        Self { keys, offsets }
    }

    /// `manifest` is the one whose files were scanned.
    pub fn into_fates(self, manifest: Arc<Manifest>, delete_retention_ms: u64, now: Now) -> Fates {
        Fates {
            keys: self.keys,
            map_end: self.offsets.end,
            manifest,
            delete_retention_us: delete_retention_ms.saturating_mul(1000),
            now,
            first_tombstone: Mutex::new(None),
        }
    }
}

impl Job for Scan {
    fn take(&mut self, input: &Input) -> Result<ControlFlow<()>, PassError> {
        let counts = !input.is_aborted || Bug::AbortedSupersedes.is_planted();
        let (from, to) = (input.batch.base_offset(), input.batch.next_offset());
        if counts && from < self.offsets.end && to > self.offsets.start {
            let map = |record: Record<'_>| {
                if let Some(key) = record.key
                    && self.offsets.contains(&record.offset)
                    && !self.keys.insert(key, record.offset)
                {
                    self.offsets.end = record.offset;
                }
            };
            for_each_record(&input.batch, map).map_err(input.undecodable())?;
        }
        Ok(match to > self.offsets.end {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        })
    }
}

/// What a rewrite keeps.
pub trait Judge: Send + Sync {
    fn of_batch(&self, input: &Input) -> BatchFate;
    /// For a committed record of `input`.
    fn of_record(&self, input: &Input, record: Record<'_>) -> RecordFate;
}

/// An erasure's: all other batches keep their bytes. An aborted one goes whole, since its other records would become visible.
impl Judge for Marks {
    fn of_batch(&self, input: &Input) -> BatchFate {
        match self.touches(&input.batch) {
            Ok(false) => BatchFate::Copy,
            _ if input.is_aborted => BatchFate::Remove,
            // The filter meets an error again.
            _ => BatchFate::Filter,
        }
    }

    fn of_record(&self, input: &Input, record: Record<'_>) -> RecordFate {
        match self.covers(&input.batch, &record) {
            true => RecordFate::Remove,
            false => RecordFate::Keep,
        }
    }
}

pub enum BatchFate {
    Copy,
    Remove,
    /// Each record has its own.
    Filter,
}

#[derive(PartialEq, Eq)]
pub enum RecordFate {
    Keep,
    Remove,
    /// Removed although it is the last of its key: a tombstone.
    Expire,
}

pub struct Fates {
    keys: KeyMap,
    /// The clean end after this pass.
    pub map_end: u64,
    manifest: Arc<Manifest>,
    delete_retention_us: u64,
    now: Now,
    first_tombstone: Mutex<Option<u64>>,
}

impl Fates {
    /// The lowest offset of the tombstones before `map_end` that were kept so far.
    pub fn first_tombstone(&self) -> Option<u64> {
        *self.first_tombstone.lock()
    }

    fn is_last(&self, offset: u64) -> bool {
        offset + 1 == self.manifest.end() && !Bug::DropLastMarker.is_planted()
    }
}

impl Judge for Fates {
    fn of_batch(&self, input: &Input) -> BatchFate {
        let offset = input.batch.base_offset();
        match input.batch.marker() {
            _ if offset >= self.map_end => BatchFate::Copy,
            // They tell a mirror why it has more.
            _ if input.batch.is_stand_in() => BatchFate::Copy,
            Some(_) if self.is_last(offset) => BatchFate::Copy,
            Some(_) => BatchFate::Remove,
            None if input.is_aborted => BatchFate::Remove,
            None => BatchFate::Filter,
        }
    }

    fn of_record(&self, input: &Input, record: Record<'_>) -> RecordFate {
        let offset = record.offset;
        if offset < self.manifest.log_start {
            return RecordFate::Remove;
        }
        let Some(key) = record.key.filter(|_| offset < self.map_end) else {
            return RecordFate::Keep;
        };
        if self.keys.is_superseded(key, offset) {
            return RecordFate::Remove;
        }
        if !record.is_tombstone {
            return RecordFate::Keep;
        }
        let since_us = match Bug::TombstoneByAppendTime.is_planted() {
            true => Some(input.batch.base_timestamp()),
            false => self.manifest.cleaned_at(offset),
        };
        let has_expired = |us| {
            self.delete_retention_us == 0 || is_expired(us, self.delete_retention_us, self.now)
        };
        if since_us.is_some_and(has_expired) && !self.is_last(offset) {
            return RecordFate::Expire;
        }
        let mut first = self.first_tombstone.lock();
        *first = Some(first.map_or(offset, |first| first.min(offset)));
        RecordFate::Keep
    }
}

/// Finds out whether a rewrite would change a file, without writing.
pub struct Survey {
    fates: Arc<Fates>,
    pub would_change: bool,
}

impl Survey {
    pub fn new(fates: Arc<Fates>) -> Self {
        Self {
            fates,
            would_change: false,
        }
    }
}

impl Job for Survey {
    const NEEDS_WHOLE_FILES: bool = false;

    fn take(&mut self, input: &Input) -> Result<ControlFlow<()>, PassError> {
        match self.fates.of_batch(input) {
            BatchFate::Copy => {}
            BatchFate::Filter if input.batch.producer().is_none() => {
                let judge = |record: Record<'_>| {
                    self.would_change |= self.fates.of_record(input, record) != RecordFate::Keep;
                };
                for_each_record(&input.batch, judge).map_err(input.undecodable())?;
            }
            BatchFate::Filter | BatchFate::Remove => self.would_change = true,
        }
        Ok(match self.would_change {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        })
    }
}
