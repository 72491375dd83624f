//! The records of a compacted partition, and what compaction may do to each (I17, I18).
//!
//! The reference is the committed log as it was appended. Markers in that log decide which transactions committed.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::ops::Range;

use bytes::Bytes;
use imprint_client::{Record, records_of};
use imprint_proto::batch::StampedBatch;
use xxhash_rust::xxh3::Xxh3;

use super::Invariant::{Integrity, OnlyObsoleteRemoved, Tables};
use super::Partition;
use super::content::{TOMBSTONE_HEADER, body};
use super::queue::KeyValue;
use crate::history::{require, violated};
use crate::world::{Millis, now};

/// Cluster time is behind by the time that pings take.
const CLOCK_SLACK: Millis = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Committed,
    Open,
    Aborted,
    Marker,
}

struct Entry {
    key: Option<Bytes>,
    /// `None` for a tombstone.
    value: Option<Bytes>,
    body: Bytes,
    time_ms: i64,
    digest: u64,
    is_transactional: bool,
    status: Status,
    /// For an aborted record, the offset of its marker.
    aborted_by: Option<u64>,
    appended_at: Millis,
    /// A time shortly before the step that removed it began.
    removed_at: Option<Millis>,
}

pub struct Records {
    partition: Partition,
    /// `delete_retention_ms`
    retention: Millis,
    /// By offset.
    entries: Vec<Entry>,
    /// By producer id, the offsets of its open transaction.
    open: BTreeMap<u64, Vec<u64>>,
    /// The offset of each key's last committed record.
    latest: BTreeMap<Bytes, u64>,
}

/// A record that a history file is the first to lack.
#[derive(Debug, Clone, Copy)]
pub struct Removal {
    pub offset: u64,
    /// Otherwise it is its key's last tombstone.
    pub is_obsolete: bool,
}

/// What a committed reader knows after it has read the offsets in `read`.
pub struct Table {
    pub read: Range<u64>,
    /// The offset of each key's last record, tombstones too.
    offsets: BTreeMap<Bytes, u64>,
}

impl Table {
    pub fn new(from: u64) -> Self {
        Self {
            read: from..from,
            offsets: BTreeMap::new(),
        }
    }
}

/// Of everything that compaction must keep.
fn digest(record: &Record<'_>) -> u64 {
    let mut hasher = Xxh3::new();
    let times = (record.timestamp_us, record.origin_timestamp_us);
    (record.id(), times, record.payload()).hash(&mut hasher);
    for header in record.typed_headers() {
        let kinds = (header.key_kind.0, header.value_kind.0);
        (kinds, header.key, header.value).hash(&mut hasher);
    }
    hasher.finish()
}

impl Records {
    pub fn new(partition: Partition, retention: Millis) -> Self {
        Self {
            partition,
            retention,
            entries: Vec::new(),
            open: BTreeMap::new(),
            latest: BTreeMap::new(),
        }
    }

    fn entry(&self, offset: u64) -> &Entry {
        let entry = self.entries.get(offset as usize);
        entry.unwrap_or_else(|| {
            violated!(
                OnlyObsoleteRemoved,
                "{}: offset {offset} was never committed",
                self.partition
            )
        })
    }

    fn from(&self, start: u64) -> impl Iterator<Item = (u64, &Entry)> {
        (0..).zip(&self.entries).skip(start as usize)
    }

    /// The plain batches of a stored one.
    pub fn pieces(&self, batch: &StampedBatch) -> Vec<StampedBatch> {
        let pieces: Result<_, _> = batch.expand(0).collect();
        pieces.unwrap_or_else(|error| violated!(Integrity, "{}: {error}", self.partition))
    }

    /// The next batch of the committed log.
    pub fn committed(&mut self, batch: &StampedBatch) {
        let (marker, producer) = (batch.marker(), batch.producer());
        let transaction = producer.filter(|_| batch.is_transactional());
        for record in self.pieces(batch).iter().flat_map(records_of) {
            let is_tombstone = record.header(TOMBSTONE_HEADER).is_some();
            let body = Bytes::copy_from_slice(body(&record));
            self.entries.push(Entry {
                key: record.key().map(Bytes::copy_from_slice),
                value: (!is_tombstone).then(|| body.slice(..record.payload().len())),
                body,
                time_ms: (record.origin_timestamp_us / 1000) as i64,
                digest: digest(&record),
                is_transactional: batch.is_transactional(),
                status: marker.map_or(Status::Open, |_| Status::Marker),
                aborted_by: None,
                appended_at: now(),
                removed_at: None,
            });
            match (marker, transaction) {
                (Some(marker), _) => {
                    let aborted_by = (!marker.committed).then_some(record.offset);
                    for offset in self.open.remove(&marker.producer_id).unwrap_or_default() {
                        self.decide(offset, aborted_by);
                    }
                }
                (None, Some(stamp)) => {
                    let open = self.open.entry(stamp.producer_id).or_default();
                    open.push(record.offset);
                }
                (None, None) => self.decide(record.offset, None),
            }
        }
    }

    fn decide(&mut self, offset: u64, aborted_by: Option<u64>) {
        let entry = &mut self.entries[offset as usize];
        entry.aborted_by = aborted_by;
        entry.status = aborted_by.map_or(Status::Committed, |_| Status::Aborted);
        if let (Some(key), None) = (&entry.key, aborted_by) {
            let latest = self.latest.entry(key.clone()).or_default();
            *latest = offset.max(*latest);
        }
    }

    /// The first offset of the oldest open transaction.
    pub fn first_open(&self) -> Option<u64> {
        self.open.values().map(|offsets| offsets[0]).min()
    }

    /// The first aborted record from `start` on that has not been removed.
    pub fn first_aborted(&self, start: u64) -> Option<u64> {
        let mut kept = self
            .from(start)
            .filter(|(_, entry)| entry.removed_at.is_none());
        kept.find_map(|(offset, entry)| entry.aborted_by.map(|_| offset))
    }

    /// The offset and the body of each record of a transaction, and whether it committed.
    pub fn transactional(&self) -> impl Iterator<Item = (u64, &[u8], bool)> {
        self.from(0)
            .filter(|(_, entry)| entry.is_transactional && entry.status != Status::Marker)
            .map(|(offset, entry)| (offset, &entry.body[..], entry.status == Status::Committed))
    }

    pub fn require_same(&self, record: &Record<'_>, witness: &str) {
        require!(
            OnlyObsoleteRemoved,
            self.entry(record.offset).digest == digest(record),
            "{}: {witness} has another record at offset {}",
            self.partition,
            record.offset
        );
    }

    pub fn require_same_kafka(&self, record: &kafka_protocol::records::Record, witness: &str) {
        let entry = self.entry(record.offset as u64);
        let has_body = |header: &Option<Bytes>| header.as_ref() == Some(&entry.body);
        let is_same = match entry.status {
            Status::Marker => record.control,
            _ => {
                (&record.key, &record.value) == (&entry.key, &entry.value)
                    && record.timestamp == entry.time_ms
                    && (has_body(&record.value) || record.headers.values().any(has_body))
            }
        };
        require!(
            OnlyObsoleteRemoved,
            is_same,
            "{}: {witness} has another record at offset {}",
            self.partition,
            record.offset
        );
    }

    /// Whether any pass may remove it.
    fn is_obsolete(&self, offset: u64, entry: &Entry) -> bool {
        match entry.status {
            Status::Open => false,
            Status::Aborted | Status::Marker => true,
            Status::Committed => entry.key.iter().any(|key| self.latest[key] > offset),
        }
    }

    fn is_expired_since(&self, time: Millis) -> bool {
        now() + CLOCK_SLACK >= time + self.retention
    }

    pub fn is_removable(&self, offset: u64) -> bool {
        let entry = self.entry(offset);
        let is_expired = entry.status == Status::Committed
            && entry.value.is_none()
            && self.is_expired_since(entry.appended_at);
        is_expired || self.is_obsolete(offset, entry)
    }

    /// `None` for a marker, and unless its transaction has committed.
    pub fn committed_message(&self, offset: u64) -> Option<KeyValue<'_>> {
        let entry = self.entry(offset);
        let payload = entry.value.as_deref().unwrap_or_default();
        (entry.status == Status::Committed).then_some((entry.key.as_deref(), payload))
    }

    /// The witness has no record at these offsets, which were not trimmed.
    pub fn require_removable(&self, offsets: Range<u64>, witness: &str) {
        for offset in offsets {
            let entry = self.entry(offset);
            require!(
                OnlyObsoleteRemoved,
                self.is_removable(offset),
                "{}: {witness} lacks offset {offset}, a {:?} record of {:?} from {} ms that nothing supersedes",
                self.partition,
                entry.status,
                entry.key,
                entry.appended_at
            );
        }
    }

    /// A committed read has the record, and shows or hides it.
    pub fn require_visibility(&self, offset: u64, is_shown: bool, witness: &str) {
        let (partition, status) = (&self.partition, self.entry(offset).status);
        require!(
            Tables,
            is_shown == (status == Status::Committed),
            "{partition}: offset {offset} is {status:?}, but {witness} {} it",
            if is_shown { "shows" } else { "hides" }
        );
    }

    /// A reply that covers `read` and has the records at `present` lists the aborted transaction that began at `first`. Only its
    /// marker ends that in a Kafka client, which would otherwise hide the producer's later commits.
    pub fn require_marker(&self, first: u64, read: Range<u64>, present: &[u64], witness: &str) {
        let marker = self.entry(first).aborted_by;
        if let Some(marker) = marker.filter(|marker| read.contains(marker)) {
            require!(
                Tables,
                present.contains(&marker),
                "{}: {witness} lists the transaction at {first} as aborted, but lacks its marker at {marker}",
                self.partition
            );
        }
    }

    /// A committed read shows the record to the table's reader.
    pub fn apply(&self, table: &mut Table, offset: u64) {
        if let Some(key) = &self.entry(offset).key {
            table.offsets.insert(key.clone(), offset);
        }
    }

    /// The table is right for each key whose last record lies in what was read. A deleted key may keep a value only if its
    /// reader is too slow: the value was trimmed, or was removed at least the retention ago.
    pub fn require_table(&self, table: &Table, trimmed: u64, witness: &str) {
        let is_value = |offset: &u64| self.entry(*offset).value.is_some();
        for (key, latest) in &self.latest {
            let expected = Some(*latest).filter(is_value);
            let found = table.offsets.get(key).copied().filter(is_value);
            let is_too_slow = |found: u64| {
                let removed_at = self.entry(found).removed_at;
                found < trimmed || removed_at.is_some_and(|time| self.is_expired_since(time))
            };
            require!(
                Tables,
                !table.read.contains(latest)
                    || found == expected
                    || (expected.is_none() && found.is_some_and(is_too_slow)),
                "{}: {witness} ends with the value at {found:?} for {key:?}, whose last record is at {latest}",
                self.partition
            );
        }
    }

    /// A committed history file lacks these offsets. The step that wrote it began after `since`.
    pub fn removed(&mut self, offsets: Range<u64>, since: Millis, witness: &str) -> Vec<Removal> {
        self.require_removable(offsets.clone(), witness);
        let mut removals = Vec::new();
        for offset in offsets {
            let is_obsolete = self.is_obsolete(offset, self.entry(offset));
            let entry = &mut self.entries[offset as usize];
            if entry.removed_at.is_none() {
                entry.removed_at = Some(since);
                removals.push(Removal {
                    offset,
                    is_obsolete,
                });
            }
        }
        removals
    }

    /// No reader can be misled, wherever it begins: aborted records go before their marker, and a key's values go the retention
    /// before its last tombstone.
    pub fn require_removal_order(&self, trimmed: u64) {
        let is_removed = |offset: &u64| self.entry(*offset).removed_at.is_some();
        for (offset, entry) in self.from(trimmed) {
            let partition = &self.partition;
            if let Some(marker) = entry.aborted_by.filter(is_removed) {
                require!(
                    Tables,
                    is_removed(&offset),
                    "{partition}: the abort marker at {marker} is gone before its record at {offset}"
                );
            }
            let is_value = entry.status == Status::Committed && entry.value.is_some();
            let Some(key) = entry.key.as_ref().filter(|_| is_value) else {
                continue;
            };
            let tombstone = self.latest[key];
            require!(
                Tables,
                !is_removed(&tombstone)
                    || entry.removed_at.is_some_and(|at| self.is_expired_since(at)),
                "{partition}: the tombstone at {tombstone} is gone, but the value at {offset} was removed at {:?} ms",
                entry.removed_at
            );
        }
    }

    /// The first record from `start` on that compaction has yet to remove. The last offset may stay.
    pub fn first_leftover(&self, start: u64) -> Option<u64> {
        let is_left = |(offset, entry): &(u64, &Entry)| {
            let is_last = *offset + 1 == self.entries.len() as u64;
            let is_due = entry.value.is_none() || self.is_obsolete(*offset, entry);
            is_due && !is_last && entry.removed_at.is_none()
        };
        self.from(start).find(is_left).map(|(offset, _)| offset)
    }

    /// How many records were removed, and how many of them were a key's last tombstone.
    pub fn removed_counts(&self) -> (usize, usize) {
        let removed = || self.from(0).filter(|(_, entry)| entry.removed_at.is_some());
        let expired = removed().filter(|(offset, entry)| !self.is_obsolete(*offset, entry));
        (removed().count(), expired.count())
    }
}
