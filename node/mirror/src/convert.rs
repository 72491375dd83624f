//! Turns a reply into the batches that a mirror appends: what a `read_committed` consumer sees, at the same offsets and without
//! producer ids. So a promotion has no transaction to end and nothing to truncate.

use crate::fetched::{Content, Entry, Fault, Fetched, MAX_INFLATED_PER_REPLY, inflated_len};
use imprint_proto::{
    batch::{Marker, StampedBatch},
    compaction::{Rewriter, empty_batches},
    kafka::FetchedLimits,
};

/// Bounds the empty batches that one reply can cause.
pub const MAX_GAP: u64 = 1 << 44;

#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The end of the mirror's log.
    pub next: u64,
    /// The producer id of the mirror's markers, which is issued to no producer.
    pub producer_id: u64,
    pub limits: FetchedLimits,
    pub now_us: u64,
}

#[derive(Debug, Default)]
pub struct Converted {
    /// Contiguous batches from [`Target::next`] to `next`. The append replaces a server time of 0.
    pub batches: Vec<StampedBatch>,
    pub next: u64,
    /// Compaction at the source has removed some of these records.
    pub has_gaps: bool,
    /// Why the batch at `next` can't be copied.
    pub fault: Option<Fault>,
}

pub fn convert(fetched: &Fetched, target: Target) -> Converted {
    let mut writer = Writer {
        out: Converted {
            next: target.next,
            ..Converted::default()
        },
        read: target.next,
        time_us: 0,
        inflated_bytes: 0,
        target,
    };
    for entry in fetched.entries(target.next, target.limits) {
        writer.out.fault = entry.and_then(|entry| writer.add(entry)).err();
        if writer.out.fault.is_some() || writer.inflated_bytes >= MAX_INFLATED_PER_REPLY {
            break;
        }
    }
    writer.fill_gap(writer.read);
    writer.out
}

struct Writer {
    out: Converted,
    /// The end of the last entry. The offsets from `out.next` to here have no records.
    read: u64,
    /// The server time of the last entry.
    time_us: u64,
    inflated_bytes: u64,
    target: Target,
}

impl Writer {
    fn add(
        &mut self,
        Entry {
            offsets,
            time_us,
            content,
            ..
        }: Entry,
    ) -> Result<(), Fault> {
        let (first, span) = (offsets.start.max(self.read), offsets.end - offsets.start);
        if offsets.end - self.target.next > MAX_GAP {
            return Err(Fault::new(
                first,
                format!("it follows a gap of more than {MAX_GAP} offsets"),
            ));
        }
        self.time_us = time_us;
        let records = match content {
            Content::Aborted(_) => span,
            Content::Marker => {
                self.fill_gap(offsets.end - 1);
                self.push(vec![self.marker()]);
                span
            }
            Content::Kafka(batch) => {
                let stored = batch.store(self.out.next, self.target.limits);
                self.push(stored.map_err(|error| Fault::of_kafka(first, error))?);
                batch.record_count().into()
            }
            Content::Stored(batch) => {
                self.add_stored(&batch, first)?;
                batch.record_count().into()
            }
        };
        self.out.has_gaps |= first > self.read || records < span;
        self.read = offsets.end;
        Ok(())
    }

    fn add_stored(&mut self, batch: &StampedBatch, first: u64) -> Result<(), Fault> {
        let (bytes, limit) = (batch.len(), self.target.limits.max_batch_bytes);
        if bytes > limit {
            return Err(Fault::new(
                first,
                format!(
                    "it has {bytes} bytes, the limit is {limit} (limits.max_topic_batch_bytes)"
                ),
            ));
        }
        let (mut rewriter, mut kept) = (Rewriter::within(batch, first), Vec::new());
        let filtered = rewriter.filter(batch, |record| record.offset >= first, &mut kept);
        filtered.map_err(|error| Fault::new(first, error))?;
        self.fill_gap(first);
        self.push(kept);
        Ok(())
    }

    /// Some consumers stall on a gap at the end of a log, so a marker stays a marker. It ends no transaction here.
    fn marker(&self) -> StampedBatch {
        let offset = self.out.next;
        let mut marker = Marker::abort(self.target.producer_id, 0, offset);
        (marker.committed, marker.first_offset, marker.stable_offset) = (true, offset, offset + 1);
        let batch = marker
            .batch(0, self.target.now_us)
            .expect("the epoch is in range");
        batch
            .stamp(offset, self.time_us)
            .expect("the source's marker has this offset")
    }

    fn fill_gap(&mut self, until: u64) {
        self.push(empty_batches(0, self.out.next..until, self.time_us).collect());
    }

    fn push(&mut self, batches: Vec<StampedBatch>) {
        for batch in batches {
            assert_eq!(batch.base_offset(), self.out.next, "spans tile");
            self.out.next = batch.next_offset();
            self.inflated_bytes += inflated_len(&batch);
            self.out.batches.push(batch);
        }
    }
}
