//! A partition of the scripted Kafka source, and the record of all that was ever committed there.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::BufMut;
use imprint_cluster_tests::kafka_batches::{CODECS, compress};

use super::BROKERS;
use super::replicas::Replicas;
use crate::world::{Host, Millis, Rng, now};

#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    pub key: String,
    /// Unique, unless it is a tombstone.
    pub value: Option<String>,
    pub time_ms: i64,
}

pub struct Batch {
    offsets: Range<u64>,
    records: Vec<(u64, Record)>,
    /// Of a transaction's batch or marker.
    producer: Option<i64>,
    /// For a marker, whether it commits.
    commits: Option<bool>,
    append_time_ms: Option<i64>,
    codec: usize,
    written: Millis,
}

pub struct Log {
    pub start: u64,
    pub end: u64,
    pub leader: Host,
    pub epoch: i32,
    pub replicas: Replicas,
    /// Fetches from this offset on get empty responses, as under a quota.
    pub(crate) throttled_from: Option<u64>,
    batches: Vec<Batch>,
    /// By producer, the first offset of its open transaction.
    open: BTreeMap<i64, u64>,
    /// The producer and the offsets of each aborted transaction.
    aborted: Vec<(i64, Range<u64>)>,
    /// As a consumer sees them, whatever was trimmed or compacted since.
    pub committed: BTreeMap<u64, Record>,
    /// Committed records that a truncation has taken.
    pub lost: Vec<(u64, Record)>,
}

fn put_varint(out: &mut Vec<u8>, value: i64) {
    prost::encoding::encode_varint(((value << 1) ^ (value >> 63)).cast_unsigned(), out);
}

impl Batch {
    /// One record, as the cleaner leaves it: the batch keeps its offsets, and its records their deltas.
    fn put_record(
        &self,
        out: &mut Vec<u8>,
        (offset, time_ms): (u64, i64),
        fields: [Option<&[u8]>; 2],
    ) {
        let mut body = vec![0];
        put_varint(&mut body, time_ms - self.written.cast_signed());
        put_varint(&mut body, (offset - self.offsets.start).cast_signed());
        for field in fields {
            put_varint(&mut body, field.map_or(-1, |bytes| bytes.len() as i64));
            body.extend(field.unwrap_or_default());
        }
        body.push(0);
        put_varint(out, body.len() as i64);
        out.extend(body);
    }

    /// A batch that is not idempotent, or one of producer `id` at sequence 0.
    pub fn encode_as(&self, id: Option<i64>) -> Vec<u8> {
        let mut records = Vec::new();
        for (offset, record) in &self.records {
            self.put_record(
                &mut records,
                (*offset, record.time_ms),
                [
                    Some(record.key.as_bytes()),
                    record.value.as_deref().map(str::as_bytes),
                ],
            );
        }
        if let Some(commits) = self.commits {
            self.put_record(
                &mut records,
                (self.offsets.start, 0),
                [Some(&[0, 0, 0, commits.into()]), Some(&[0; 6])],
            );
        }
        let codec = if self.records.is_empty() {
            0
        } else {
            self.codec
        };
        let flags = [
            (8, self.append_time_ms.is_some()),
            (16, self.producer.is_some()),
            (32, self.commits.is_some()),
        ];
        let mut covered = Vec::new();
        covered.put_i16(
            flags
                .iter()
                .filter(|(_, is_set)| *is_set)
                .fold(codec as i16, |all, (bit, _)| all | bit),
        );
        covered.put_u32((self.offsets.end - self.offsets.start - 1) as u32);
        covered.put_u64(self.written);
        covered.put_i64(
            self.append_time_ms
                .or(self.records.iter().map(|(_, record)| record.time_ms).max())
                .unwrap_or(-1),
        );
        covered.put_i64(id.unwrap_or(-1));
        covered.put_bytes(if id.is_some() { 0 } else { 0xff }, 6);
        covered.put_u32(self.records.len() as u32 + u32::from(self.commits.is_some()));
        covered.extend(compress(&records, CODECS[codec].1).expect("in memory"));
        let mut batch = Vec::new();
        batch.put_u64(self.offsets.start);
        batch.put_u32(covered.len() as u32 + 9);
        batch.put_slice(&[0, 0, 0, 0, 2]);
        batch.put_u32(crc32c::crc32c(&covered));
        [batch, covered].concat()
    }

    pub fn of(first: u64, records: Vec<Record>, rng: &Rng) -> Self {
        let records = Vec::from_iter((first..).zip(records));
        let offsets = first..first + records.len().max(1) as u64;
        Self {
            offsets,
            records,
            producer: None,
            commits: None,
            append_time_ms: None,
            codec: rng.index(CODECS.len()),
            written: now(),
        }
    }

    fn as_consumed(&self) -> impl Iterator<Item = (u64, Record)> {
        self.records.iter().map(|(offset, record)| {
            (
                *offset,
                Record {
                    time_ms: self.append_time_ms.unwrap_or(record.time_ms),
                    ..record.clone()
                },
            )
        })
    }
}

impl Log {
    pub fn new(start: u64, rng: &Rng) -> Self {
        let (batches, open, aborted, committed, lost) = Default::default();
        Self {
            start,
            end: start,
            leader: rng.pick(&BROKERS),
            epoch: 0,
            replicas: Replicas::new(BROKERS.into()),
            throttled_from: None,
            batches,
            open,
            aborted,
            committed,
            lost,
        }
    }

    pub fn high_watermark(&self) -> u64 {
        self.replicas.held_at().unwrap_or(self.end)
    }

    pub fn stable(&self) -> u64 {
        self.open
            .values()
            .copied()
            .fold(self.high_watermark(), u64::min)
    }

    pub fn append(
        &mut self,
        records: Vec<Record>,
        producer: Option<i64>,
        has_append_time: bool,
        rng: &Rng,
    ) {
        let batch = Batch {
            producer,
            append_time_ms: has_append_time.then(|| now().cast_signed() + 7),
            ..Batch::of(self.end, records, rng)
        };
        match producer {
            Some(producer) => _ = self.open.entry(producer).or_insert(self.end),
            None => self.committed.extend(batch.as_consumed()),
        }
        self.end = batch.offsets.end;
        self.batches.push(batch);
    }

    /// Appends a batch of one record that is not compressed.
    pub fn append_plain(&mut self, record: Record, rng: &Rng) {
        self.append(vec![record], None, false, rng);
        self.batches.last_mut().expect("it was appended").codec = 0;
    }

    pub fn end_transaction(&mut self, producer: i64, commits: bool, rng: &Rng) {
        let Some(first) = self.open.remove(&producer) else {
            return;
        };
        let own = self
            .batches
            .iter()
            .filter(|batch| batch.producer == Some(producer) && batch.offsets.start >= first);
        match commits {
            true => self.committed.extend(own.flat_map(Batch::as_consumed)),
            false => self.aborted.push((producer, first..self.end + 1)),
        }
        self.batches.push(Batch {
            producer: Some(producer),
            commits: Some(commits),
            ..Batch::of(self.end, Vec::new(), rng)
        });
        self.end += 1;
    }

    pub fn elect(&mut self, rng: &Rng) {
        (self.leader, self.epoch) = (rng.pick(&BROKERS), self.epoch + 1);
    }

    /// The new start may lie within a batch.
    pub fn trim(&mut self, before: u64) {
        self.start = self.start.max(before.min(self.stable()));
        self.batches.retain(|batch| batch.offsets.end > self.start);
    }

    /// Deletes the oldest segments as Kafka does: while the rest reaches `bytes`, or their last batch is older than `ms`.
    pub fn expire(&mut self, segment_bytes: u64, bytes: Option<u64>, ms: Option<Millis>) {
        let mut segments = Vec::<(u64, u64, Millis)>::new();
        for batch in &self.batches {
            let len = bytes.map_or(0, |_| batch.encode_as(batch.producer).len() as u64);
            let before = segments
                .pop_if(|last| last.0 + len <= segment_bytes)
                .map_or(0, |last| last.0);
            segments.push((before + len, batch.offsets.end, batch.written));
        }
        let mut rest: u64 = segments.iter().map(|segment| segment.0).sum();
        for (size, end, written) in segments {
            rest -= size;
            if bytes.is_none_or(|limit| rest < limit) && ms.is_none_or(|ms| written + ms >= now()) {
                break;
            }
            self.trim(end);
        }
    }

    pub fn has_transactions(&self) -> bool {
        self.batches.iter().any(|batch| batch.producer.is_some())
    }

    /// What a `read_committed` consumer gets now.
    pub fn readable(&self) -> BTreeMap<u64, Record> {
        let records = self.batches.iter().flat_map(Batch::as_consumed);
        records
            .filter(|(offset, _)| *offset >= self.start && self.committed.contains_key(offset))
            .collect()
    }

    /// Drops the batches that end after `offset`. For a log without transactions.
    pub fn truncate(&mut self, offset: u64) {
        self.batches.retain(|batch| batch.offsets.end <= offset);
        self.end = self
            .batches
            .last()
            .map_or(self.start, |batch| batch.offsets.end);
        self.lost.extend(self.committed.split_off(&self.end));
    }

    /// Removes superseded records and old tombstones, except in the last batch. For a log without transactions.
    pub fn clean(&mut self, tombstone_ms: Millis, rng: &Rng) {
        let Some(active) = self.batches.pop() else {
            return;
        };
        let records = self.batches.iter().flat_map(|batch| &batch.records);
        let last =
            BTreeMap::from_iter(records.map(|(offset, record)| (record.key.clone(), *offset)));
        for batch in &mut self.batches {
            let is_old = batch.written + tombstone_ms < now();
            batch.records.retain(|(offset, record)| {
                last[&record.key] == *offset && (record.value.is_some() || !is_old)
            });
        }
        self.batches
            .retain(|batch| !batch.records.is_empty() || rng.one_in(2));
        self.batches.push(active);
    }

    /// As a Fetch response has them: the last batch may be cut short. With the first offset of each aborted transaction.
    pub fn read(&self, offset: u64, max_bytes: usize) -> (Vec<u8>, Vec<(i64, u64)>) {
        let (mut bytes, mut end) = (Vec::new(), offset);
        for batch in self
            .batches
            .iter()
            .filter(|batch| batch.offsets.end > offset && batch.offsets.end <= self.stable())
        {
            let is_first = bytes.is_empty();
            bytes.extend(batch.encode_as(batch.producer));
            end = batch.offsets.end;
            if bytes.len() >= max_bytes {
                bytes.truncate(if is_first { bytes.len() } else { max_bytes });
                break;
            }
        }
        let aborted = self
            .aborted
            .iter()
            .filter(|(_, offsets)| offsets.end > offset && offsets.start < end);
        (
            bytes,
            aborted
                .map(|(producer, offsets)| (*producer, offsets.start))
                .collect(),
        )
    }
}
