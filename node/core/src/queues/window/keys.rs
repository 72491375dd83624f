//! Reads the keys of a stretch of the log.

use crate::{
    Found,
    fetch::expand::unreadable,
    queues::{
        Queues,
        reader::{Read, ReadRequest, Stretch},
    },
};
use imprint_node_base::failure::Failure;
use imprint_proto::{batch::PackedError, compaction::for_each_record};
use std::{num::NonZeroU64, ops::Range};
use xxhash_rust::xxh3::xxh3_64;

/// A key's hash. Two keys that share one only wait for each other.
pub(super) type Key = NonZeroU64;

pub(in crate::queues) fn hash_of(key: &[u8]) -> Key {
    Key::new(xxh3_64(key)).unwrap_or(Key::MIN)
}

/// One message, or consecutive offsets without any.
#[derive(Debug, Clone, Copy)]
pub(in crate::queues) struct Entry {
    pub(super) offset: u64,
    pub(super) content: Content,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Content {
    /// With its server time.
    Message { key: Option<Key>, stamp_us: u64 },
    /// Markers, or offsets that are aborted, compacted or trimmed. If they had keys, those are unknown.
    Gap { end: u64 },
}

impl Entry {
    pub(super) fn gap(offsets: Range<u64>) -> Self {
        Self {
            offset: offsets.start,
            content: Content::Gap { end: offsets.end },
        }
    }

    pub(super) fn end(&self) -> u64 {
        match self.content {
            Content::Message { .. } => self.offset + 1,
            Content::Gap { end } => end,
        }
    }

    /// Drops its offsets below `offset`. Returns false, and changes nothing, if none would be left.
    pub(super) fn cut_below(&mut self, offset: u64) -> bool {
        let is_left = offset < self.end();
        if is_left {
            self.offset = self.offset.max(offset);
        }
        is_left
    }
}

impl Queues {
    /// As [`Queues::read`], with about `max_entries` entries at most. The request is for plain batches, so that whatever is
    /// decompressed counts towards the read budget.
    pub(in crate::queues) async fn read_with_keys(
        &self,
        found: &Found,
        request: ReadRequest,
        max_entries: usize,
    ) -> Result<Read, Failure> {
        match self.read(found, request).await? {
            Read::Stretch(read) => {
                let bytes = read.bytes_from(0);
                let keyed = self
                    .node
                    .compute(bytes, move || with_keys(read, max_entries));
                keyed.await?.map(Read::Keyed).map_err(unreadable)
            }
            other => Ok(other),
        }
    }
}

/// Ends the stretch where the entries do.
pub(super) fn with_keys(
    mut read: Stretch,
    max_entries: usize,
) -> Result<(Stretch, Vec<Entry>), PackedError> {
    let (mut entries, mut next, mut end) = (Vec::new(), read.offsets.start, read.offsets.end);
    for stored in &read.batches {
        let stamp_us = stored.batch.base_timestamp();
        if stored.batch.base_offset() >= end {
            break;
        }
        for_each_record(&stored.batch, |record| {
            let offset = record.offset;
            if entries.len() >= max_entries {
                end = next;
            }
            if (next..end).contains(&offset) {
                entries.extend((next < offset).then(|| Entry::gap(next..offset)));
                let key = record.key.map(hash_of);
                let content = Content::Message { key, stamp_us };
                entries.push(Entry { offset, content });
                next = offset + 1;
            }
        })?;
    }
    entries.extend((next < end).then(|| Entry::gap(next..end)));
    read.end_at(end);
    Ok((read, entries))
}
