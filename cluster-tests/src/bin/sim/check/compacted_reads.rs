//! Checks the replies to reads of a compacted partition (I17, I18).

use std::ops::Range;

use imprint_client::{Fetched, records_of, v1};
use imprint_proto::batch::{TransactionFilter, split_batches};
use kafka_protocol::messages::fetch_response::PartitionData;

use super::Invariant::{Atomicity, CommittedOnly, DenseOffsets, Integrity, Tables};
use super::Log;
use crate::history::{require, violated};
use crate::world::Millis;

/// A replica refuses reads above 10 s of staleness. The rest is for the time that a read takes.
const MAX_STALENESS: Millis = 13_000;

/// What a native poll asks for, and so how its reply shows removed offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removed {
    /// `packed`: within the spans of batches.
    InSpans,
    /// Only `isolation`: as batches that every consumer hides.
    AsFillers,
    /// Neither.
    AsGaps,
}

impl Log {
    /// The reply to a committed poll at offset `from`. Returns the offsets that it shows.
    pub fn read_compacted(
        &mut self,
        from: u64,
        reply: &v1::PollResponse,
        removed: Removed,
    ) -> Vec<u64> {
        let (partition, end) = (self.partition.clone(), reply.next_offset);
        let node = reply.served_by.as_ref().map_or(0, |node| node.node_id);
        let witness = &format!("a poll of {from}..{end} on n{node}");
        self.claim_read(from..end, reply.start_offset, reply.commit_offset);
        if removed != Removed::AsGaps && end > from {
            self.claim_stable(end, Atomicity, witness);
        }
        self.require_fresh(reply.staleness_ms, witness);
        let filter = TransactionFilter::new(reply.aborted.clone());
        let (records, mut present, mut shown) = (self.records(), Vec::new(), Vec::new());
        let (mut covered, mut next) = (from, from);
        for bytes in split_batches(reply.batches.clone()) {
            let bytes = bytes.unwrap_or_else(|error| violated!(Integrity, "{partition}: {error}"));
            let batch = self.verified(bytes);
            let span = batch.base_offset()..batch.next_offset();
            let is_after_gap = removed == Removed::AsGaps && span.start > covered;
            require!(
                DenseOffsets,
                (span.contains(&covered) || is_after_gap)
                    && (covered == from || span.start >= covered)
                    && span.end <= end,
                "{partition}: {witness} has {span:?} in place of {covered}"
            );
            covered = span.end;
            for piece in records.pieces(&batch) {
                let is_shown = filter.shows(&piece);
                for record in records_of(&piece).filter(|record| record.offset >= from) {
                    let is_filler = removed == Removed::AsFillers
                        && !is_shown
                        && record.payload().is_empty()
                        && record.headers().next().is_none();
                    if !is_filler {
                        records.require_same(&record, witness);
                        records.require_visibility(record.offset, is_shown, witness);
                        records.require_removable(next..record.offset, witness);
                        present.push(record.offset);
                        shown.extend(is_shown.then_some(record.offset));
                        next = record.offset + 1;
                    }
                }
            }
        }
        require!(
            DenseOffsets,
            covered == end || removed == Removed::AsGaps,
            "{partition}: the batches of {witness} end at {covered}"
        );
        records.require_removable(next..end, witness);
        for aborted in &reply.aborted {
            records.require_marker(aborted.first_offset, from..end, &present, witness);
        }
        shown
    }

    /// What the library's consumer returns at offset `from`. Returns its offsets.
    pub fn consumed_compacted(&mut self, from: u64, fetched: &Fetched) -> Vec<u64> {
        let (end, node) = (fetched.next_offset, fetched.served_by);
        let witness = &format!("a consumer's read of {from}..{end} on n{node}");
        self.claim_read(from..end, fetched.start_offset, fetched.commit_offset);
        if end > from {
            self.claim_stable(end, Atomicity, witness);
        }
        let staleness = u64::try_from(fetched.staleness.as_millis());
        self.require_fresh(staleness.unwrap_or(u64::MAX), witness);
        let records = self.records();
        let offsets = fetched.records().map(|record| {
            records.require_same(&record, witness);
            records.require_visibility(record.offset, true, witness);
            record.offset
        });
        let offsets: Vec<u64> = offsets.collect();
        self.require_only_gaps(from..end, &offsets, witness);
        offsets
    }

    /// A Kafka fetch at offset `from`, at either isolation level. Returns the offset after its last record.
    pub fn fetched_compacted(
        &mut self,
        from: u64,
        data: &PartitionData,
        fetched: &[kafka_protocol::records::Record],
    ) -> u64 {
        let end = fetched.last().map_or(0, |last| last.offset as u64 + 1);
        let read = from..end.max(from);
        let witness = &format!("a fetch of {read:?}");
        let (start, commit) = (data.log_start_offset as u64, data.high_watermark as u64);
        self.claim_read(read.clone(), start, commit);
        for record in fetched {
            self.records().require_same_kafka(record, witness);
        }
        let offsets = fetched.iter().map(|record| record.offset as u64);
        let offsets: Vec<u64> = offsets.skip_while(|offset| *offset < from).collect();
        self.require_only_gaps(read.clone(), &offsets, witness);
        for aborted in data.aborted_transactions.iter().flatten() {
            let first = aborted.first_offset as u64;
            self.records()
                .require_marker(first, read.clone(), &offsets, witness);
        }
        read.end
    }

    fn require_only_gaps(&self, read: Range<u64>, offsets: &[u64], witness: &str) {
        let mut next = read.start;
        for &offset in offsets.iter().chain([&read.end]) {
            require!(
                DenseOffsets,
                offset >= next,
                "{}: {witness} goes back from {next} to {offset}",
                self.partition
            );
            self.records().require_removable(next..offset, witness);
            next = offset + 1;
        }
    }

    fn claim_read(&mut self, read: Range<u64>, start: u64, commit: u64) {
        self.claim_start(start);
        self.claim_committed(commit, CommittedOnly);
        if !read.is_empty() {
            require!(
                CommittedOnly,
                read.end <= commit,
                "{}: read {read:?} above the commit point {commit}",
                self.partition
            );
            self.client_saw(read.end);
        }
    }

    fn require_fresh(&self, staleness: Millis, witness: &str) {
        require!(
            Tables,
            staleness <= MAX_STALENESS,
            "{}: {witness} is served with a staleness of {staleness} ms",
            self.partition
        );
    }
}
