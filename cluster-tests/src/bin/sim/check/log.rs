//! The model of one partition's committed log.
//!
//! Whenever an acknowledgement, a read or a replica claims that an offset is committed, the model grows up to that offset from
//! the synced bytes of the voters' disks. A batch that no majority holds at that moment is a violation.

mod repair;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use imprint_proto::batch::{StampedBatch, split_batches};
use imprint_proto::v1;
use imprint_raft::disk::SimDisk;

use super::Invariant::{
    self, AcknowledgedIsStored, CommittedOnly, DenseOffsets, Integrity, KafkaErrors,
    OneValuePerOffset, RaftSafety,
};
use super::disks::{StoredBatch, synced_batch};
use super::messages::{MessageId, Messages};
use super::queue::KeyValue;
use super::records::Records;
use crate::history::{note, require, violated};
use crate::world::{Host, Millis, Rng, drive, now};

#[derive(Clone)]
pub struct Partition {
    pub topic: String,
    pub index: u32,
    /// Also the id of its Raft group.
    pub id: u64,
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.index)
    }
}

/// Which bit of a batch's header flips.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeaderHarm {
    /// One that makes a segment's first batch look much older.
    OlderSegment,
    Timestamp,
    AnyField,
}

pub struct Log {
    pub partition: Partition,
    /// During a move, the old and the new replicas.
    pub voters: BTreeMap<Host, SimDisk>,
    /// The copies that a committed batch has at least. During a move, a majority of the smallest voter set.
    pub quorum: usize,
    pub is_tiered: bool,
    pub batches: Vec<StampedBatch>,
    /// The end of what clients have had acknowledged or have read.
    pub seen: u64,
    /// The offsets that trims have asked for.
    pub trims_asked: BTreeSet<u64>,
    /// The highest of those, and the highest start that one was answered with. What retention was right to delete counts as both.
    pub trim_requested: u64,
    pub trim_acknowledged: u64,
    /// Offsets that a member of the consumer group has received.
    pub delivered: BTreeSet<u64>,
    /// The node and the base offset of each batch with a flipped bit.
    pub flips: BTreeSet<(Host, u64)>,
    /// An erased volume's copies of the batches above the end that a majority had synced by then.
    erased_copies: Vec<Bytes>,
    /// Bytes of the log before each batch boundary.
    positions: BTreeMap<u64, usize>,
    messages: Messages,
    /// If the partition is compacted.
    records: Option<Records>,
    /// Acknowledged without an offset, each with the first message that was created after that.
    acknowledged_somewhere: Vec<(MessageId, MessageId)>,
    /// When each offset was acknowledged.
    acknowledged_at: BTreeMap<u64, Millis>,
    /// The Kafka producers that could not go on, and why.
    stopped_producers: Vec<(u64, String)>,
}

impl Log {
    pub fn new(
        partition: Partition,
        voters: BTreeMap<Host, SimDisk>,
        max_producers: Option<usize>,
        delete_retention: Option<Millis>,
    ) -> Self {
        Self {
            records: delete_retention.map(|time| Records::new(partition.clone(), time)),
            partition,
            quorum: voters.len() / 2 + 1,
            voters,
            is_tiered: false,
            batches: Vec::new(),
            trims_asked: BTreeSet::new(),
            trim_requested: 0,
            trim_acknowledged: 0,
            delivered: BTreeSet::new(),
            flips: BTreeSet::new(),
            erased_copies: Vec::new(),
            positions: BTreeMap::from([(0, 0)]),
            messages: Messages::new(max_producers, delete_retention.is_some()),
            acknowledged_somewhere: Vec::new(),
            seen: 0,
            acknowledged_at: BTreeMap::new(),
            stopped_producers: Vec::new(),
        }
    }

    pub fn is_compacted(&self) -> bool {
        self.records.is_some()
    }

    pub fn records(&self) -> &Records {
        self.records.as_ref().expect("the partition is compacted")
    }

    pub(super) fn records_mut(&mut self) -> &mut Records {
        self.records.as_mut().expect("the partition is compacted")
    }

    /// The highest commit point that anybody has claimed.
    pub fn end(&self) -> u64 {
        self.batches.last().map_or(0, StampedBatch::next_offset)
    }

    /// The batch that holds a committed offset.
    pub(super) fn batch_at(&self, offset: u64) -> &StampedBatch {
        let is_before = |batch: &StampedBatch| batch.next_offset() <= offset;
        &self.batches[self.batches.partition_point(is_before)]
    }

    /// The server time of a committed offset, and the first offset that has reached it.
    pub fn first_with_server_time_of(&self, offset: u64) -> (u64, u64) {
        let time_us = self.batch_at(offset).base_timestamp();
        let first = self
            .batches
            .iter()
            .find(|batch| batch.base_timestamp() >= time_us);
        (time_us, first.map_or(offset, StampedBatch::base_offset))
    }

    pub fn record_times(&self) -> &[i64] {
        &self.messages.times_ms
    }

    /// The end of what had been acknowledged by `time`.
    pub fn acknowledged_by(&self, time: Millis) -> u64 {
        let last = self.acknowledged_at.iter().rfind(|(_, at)| **at <= time);
        last.map_or(0, |(offset, _)| offset + 1)
    }

    pub(super) fn client_saw(&mut self, end: u64) {
        self.seen = self.seen.max(end);
    }

    /// Somebody claims that all offsets below `end` are committed. If they are not, that violates `invariant`.
    pub fn claim_committed(&mut self, end: u64, invariant: Invariant) {
        while self.end() < end {
            require!(
                invariant,
                self.grow(),
                "{}: offset {} counts as committed, but no majority has synced it",
                self.partition,
                self.end()
            );
        }
    }

    /// Somebody claims that every transaction that began below `end` has a committed marker. That marker may lie above every high
    /// watermark: a replica's producer table learns of a commit before the entries are applied, which may wait for the disk.
    pub fn claim_stable(&mut self, end: u64, invariant: Invariant, witness: &str) {
        while let Some(open) = self.records().first_open().filter(|open| *open < end) {
            require!(
                invariant,
                self.grow(),
                "{}: {witness} passes offset {open} of an open transaction",
                self.partition
            );
        }
    }

    /// Somebody claims that a committed read may go up to `end`.
    pub fn claim_readable(&mut self, end: u64, invariant: Invariant, witness: &str) {
        self.claim_committed(end, invariant);
        if self.is_compacted() {
            self.claim_stable(end, invariant, witness);
        }
    }

    /// What a committed read shows at a committed offset.
    pub fn committed_message(&self, offset: u64) -> Option<KeyValue<'_>> {
        match &self.records {
            Some(records) => records.committed_message(offset),
            None => Some((
                self.messages.key_at(offset),
                self.messages.payload_at(offset),
            )),
        }
    }

    /// Whether every offset has a message, unless it is trimmed.
    pub fn is_dense(&self) -> bool {
        self.records.is_none()
    }

    /// Whether a committed offset has a record that no trim or compaction can have removed yet.
    pub fn must_keep(&self, offset: u64) -> bool {
        offset >= self.trim_requested && !self.is_removable(offset)
    }

    /// Whether compaction can have removed the record at a committed offset.
    pub(super) fn is_removable(&self, offset: u64) -> bool {
        let is_removable = |records: &Records| records.is_removable(offset);
        self.records.as_ref().is_some_and(is_removable)
    }

    /// The size of the committed batches from the one that holds `from`, up to `to`.
    pub(super) fn bytes_between(&self, from: u64, to: u64) -> u64 {
        let position = |offset| {
            self.positions
                .range(..=offset)
                .next_back()
                .map_or(0, |it| *it.1)
        };
        position(to).saturating_sub(position(from)) as u64
    }

    /// Adds the next batch, if a majority has synced it.
    fn grow(&mut self) -> bool {
        let (partition, offset) = (&self.partition, self.end());
        let Some(bytes) = self.on_majority(offset) else {
            return false;
        };
        let batch = self.verified(bytes.clone());
        let base = batch.base_offset();
        require!(
            DenseOffsets,
            base == offset,
            "{partition}: offset {base} is stored in place of {offset}"
        );
        self.messages.committed(partition, &batch);
        if let Some(records) = &mut self.records {
            records.committed(&batch);
        }
        self.positions
            .insert(batch.next_offset(), self.positions[&offset] + bytes.len());
        self.batches.push(batch);
        true
    }

    /// The batch at `offset` that a majority has synced, counting the copies on a volume that was erased since.
    fn on_majority(&self, offset: u64) -> Option<Bytes> {
        let copies = self
            .voters
            .keys()
            .filter_map(|host| self.on_disk(*host, offset));
        let copies: Vec<Bytes> = copies.map(|copy| copy.bytes).collect();
        let on_majority = |bytes: &&Bytes| {
            let all = copies.iter().chain(&self.erased_copies);
            all.filter(|copy| copy == bytes).count() >= self.quorum
        };
        // During a move, a deposed leader and a learner can hold as many copies of a batch that was never committed. It is the older.
        let stamp = |bytes: &&Bytes| self.verified(Bytes::clone(bytes)).base_timestamp();
        copies.iter().filter(on_majority).max_by_key(stamp).cloned()
    }

    /// Call before this node's volume is erased. A batch may be committed although nobody has said so yet, as when damage delays its apply.
    pub fn remember_copies_of(&mut self, host: Host) {
        let (committed, mut offset) = (self.positions.clone(), self.end());
        while let Some(bytes) = self.on_majority(offset) {
            let end = self.positions[&offset] + bytes.len();
            let own = self.on_disk(host, offset).map(|copy| copy.bytes);
            self.erased_copies.extend(own.filter(|own| *own == bytes));
            offset = self.verified(bytes).next_offset();
            self.positions.insert(offset, end);
        }
        self.positions = committed;
    }

    fn on_disk(&self, host: Host, offset: u64) -> Option<StoredBatch> {
        let position = |base| Some(self.positions.get(&offset)? - self.positions.get(&base)?);
        synced_batch(self.voters.get(&host)?, self.partition.id, offset, position)
    }

    fn intact_on_disk(&self, host: Host, batch: &StampedBatch) -> Option<StoredBatch> {
        let stored = self.on_disk(host, batch.base_offset());
        stored.filter(|stored| stored.bytes == batch.to_contiguous())
    }

    pub(super) fn verified(&self, bytes: Bytes) -> StampedBatch {
        let batch = StampedBatch::verify(bytes, self.partition.id);
        batch.unwrap_or_else(|error| violated!(Integrity, "{}: {error}", self.partition))
    }

    /// A new message of about `len` bytes. Acknowledged messages with the same `ordered_by` must keep their order.
    pub fn new_message(&mut self, len: usize, ordered_by: Option<usize>) -> (MessageId, Bytes) {
        self.messages
            .create(&self.partition, len, ordered_by, self.seen)
    }

    pub fn acknowledged(&mut self, id: MessageId, offset: Option<u64>) {
        let Some(offset) = offset else {
            let next = self.messages.next_id();
            return self.acknowledged_somewhere.push((id, next));
        };
        self.claim_committed(offset + 1, RaftSafety);
        let (partition, stored) = (&self.partition, self.messages.offsets_of(id));
        require!(
            AcknowledgedIsStored,
            stored.contains(&offset),
            "{partition}: {id:?} was acknowledged at {offset} and is at {stored:?}"
        );
        self.require_stored_before(id);
        self.messages.acknowledged(partition, id);
        self.acknowledged_at.insert(offset, now());
        self.client_saw(offset + 1);
    }

    /// The model has reached `later`, so it has all that was acknowledged before that message was created.
    fn require_stored_before(&self, later: MessageId) {
        let earlier = self.acknowledged_somewhere.iter();
        for (id, _) in earlier.take_while(|(_, next)| *next <= later) {
            require!(
                AcknowledgedIsStored,
                !self.messages.offsets_of(*id).is_empty(),
                "{}: {id:?} was acknowledged without an offset and is missing",
                self.partition
            );
        }
    }

    pub fn refused(&mut self, id: MessageId) {
        self.messages.refused(&self.partition, id);
    }

    /// Only an eviction excuses it. The model may not have reached that batch yet, so the audit decides.
    pub fn producer_stopped(&mut self, producer_id: u64, why: String) {
        self.stopped_producers.push((producer_id, why));
    }

    pub fn claim_start(&self, start: u64) {
        let (partition, trimmed) = (&self.partition, self.trim_requested);
        require!(
            DenseOffsets,
            start <= trimmed,
            "{partition} starts at {start}, but no trim went beyond {trimmed}"
        );
    }

    pub fn read_message(&mut self, offset: u64, payload: &[u8]) {
        self.claim_committed(offset + 1, CommittedOnly);
        let same = self.messages.payload_at(offset) == payload;
        require!(
            OneValuePerOffset,
            same,
            "{}: another message was read at offset {offset}",
            self.partition
        );
        self.client_saw(offset + 1);
    }

    /// The reply to a poll at offset `from`.
    pub fn read_reply(&mut self, from: u64, reply: &v1::PollResponse) {
        let (partition, commit) = (self.partition.clone(), reply.commit_offset);
        self.claim_start(reply.start_offset);
        self.claim_committed(commit, CommittedOnly);
        let mut next = from;
        for bytes in split_batches(reply.batches.clone()) {
            let batch = self.verified(
                bytes.unwrap_or_else(|error| violated!(Integrity, "{partition}: {error}")),
            );
            let offsets = batch.base_offset()..batch.next_offset();
            require!(
                DenseOffsets,
                offsets.contains(&next),
                "{partition}: read {offsets:?} in place of {next}"
            );
            require!(
                CommittedOnly,
                offsets.end <= commit,
                "{partition}: read {offsets:?} above the commit point {commit}"
            );
            let stored = self.batch_at(next);
            require!(
                OneValuePerOffset,
                *stored == batch || stored.expand(next).next() == Some(Ok(batch)),
                "{partition}: another batch was read at {offsets:?}"
            );
            next = offsets.end;
            self.client_saw(next);
        }
        require!(
            DenseOffsets,
            reply.next_offset == next,
            "{partition}: a read up to {next} continues at {}",
            reply.next_offset
        );
    }

    /// The first offset that the consumer group has neither received nor may have lost to a trim.
    pub fn first_undelivered(&self) -> u64 {
        let mut offsets = self.trim_requested..self.end();
        offsets
            .find(|offset| !self.delivered.contains(offset))
            .unwrap_or(self.end())
    }

    /// Flips one bit of a committed batch on the node's disk, if it has the batch.
    pub fn flip_bit(&mut self, host: Host, rng: &Rng) {
        if self.batches.is_empty() {
            return;
        }
        let batch = rng.pick(&self.batches);
        if let Some(stored) = self.only_in_segment(host, &batch) {
            let (byte, bit) = (rng.index(stored.bytes.len()), rng.index(8));
            self.flip(host, batch.base_offset(), &stored, byte * 8 + bit);
        }
    }

    /// The only node whose headers are damaged.
    pub fn damaged_host(&self) -> Option<Host> {
        self.flips.first().map(|(host, _)| *host)
    }

    /// Flips one bit in the header of a batch that is not trimmed: on `host`, unless another node was hit before.
    pub fn damage_header(&mut self, host: Host, harm: HeaderHarm, rng: &Rng) {
        const TIMESTAMP_AT: usize = 16;
        const FIELD_BYTES: usize = 52;
        let host = self.damaged_host().unwrap_or(host);
        // Every check of retention reads the first one, and would find the damage at once.
        let kept = self.batches.iter();
        let kept = kept.filter(|batch| batch.base_offset() > self.trim_requested);
        let stored = kept.filter_map(|batch| Some((batch, self.only_in_segment(host, batch)?)));
        let fits = |stored: &StoredBatch| stored.position == 0 || harm != HeaderHarm::OlderSegment;
        let mut stored = Vec::from_iter(stored.filter(|(_, stored)| fits(stored)));
        if stored.is_empty() {
            return;
        }
        let (batch, stored) = stored.swap_remove(rng.index(stored.len()));
        // Each is worth over a minute.
        let set_bits = (26..64).filter(|bit| (batch.base_timestamp() >> bit) & 1 == 1);
        let bit = match harm {
            HeaderHarm::OlderSegment => TIMESTAMP_AT * 8 + rng.pick(&Vec::from_iter(set_bits)),
            HeaderHarm::Timestamp => TIMESTAMP_AT * 8 + rng.index(64),
            HeaderHarm::AnyField => rng.index(FIELD_BYTES * 8),
        };
        self.flip(host, batch.base_offset(), &stored, bit);
    }

    /// A copy in the write-ahead log would hide from the audit whether the segment was repaired.
    fn only_in_segment(&self, host: Host, batch: &StampedBatch) -> Option<StoredBatch> {
        self.intact_on_disk(host, batch).filter(|it| !it.in_wal)
    }

    /// `bit` counts from the start of the batch at `offset`.
    fn flip(&mut self, host: Host, offset: u64, stored: &StoredBatch, bit: usize) {
        let (at, bit) = (stored.position + bit / 8, bit % 8);
        let flip = drive::flip(at, bit);
        if self.voters[&host].rewrite(&stored.file, flip).is_ok() {
            note!(
                "flip a bit on {host}: offset {offset}, byte {at} of {}",
                stored.file.display()
            );
            self.flips.insert((host, offset));
        }
    }

    /// At the end: every voter has synced every batch from `start` on.
    pub fn audit(&self, start: u64) {
        let partition = &self.partition;
        self.require_stored_before(self.messages.next_id());
        for (id, why) in &self.stopped_producers {
            require!(
                KafkaErrors,
                self.messages.producers.was_evicted_since(*id, 0),
                "{partition}: {why}"
            );
        }
        for batch in self
            .batches
            .iter()
            .filter(|batch| batch.next_offset() > start)
        {
            for &host in self.voters.keys() {
                let offset = batch.base_offset();
                let flipped = self.flips.contains(&(host, offset));
                let invariant = if flipped {
                    Integrity
                } else {
                    AcknowledgedIsStored
                };
                require!(
                    invariant,
                    self.intact_on_disk(host, batch).is_some(),
                    "{partition}: offset {offset} is missing or damaged on {host}"
                );
            }
        }
    }
}
