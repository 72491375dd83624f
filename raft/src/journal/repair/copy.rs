//! Copies the valid runs of the old file, verifying each batch again.

use super::{Mend, RangeEnd, Written};
use crate::journal::integrity::damage::{BadRange, DamageKind};
use crate::journal::scan::reader::SegmentReader;
use crate::journal::scan::survey::GoodRun;

impl Mend {
    /// Copies valid runs from the old file until the next hole. A run that overlaps what is already written is dropped, and its
    /// remaining batches must be fetched, unless it is a gap that it overlaps.
    pub(super) fn copy_valid_ranges(&mut self) -> std::io::Result<()> {
        while let Some(run) = self.valid_ranges_to_copy.front().copied() {
            let behind = self.validator.next_offset >= self.validator.end_offset
                && self.validator.range_end != RangeEnd::EndOfLog;
            if run.from_offset < self.validator.next_offset && self.last_written == Written::StandIn
            {
                self.valid_ranges_to_copy.pop_front();
                self.give_up_start_of(run)?;
                continue;
            }
            if behind || run.from_offset < self.validator.next_offset {
                self.valid_ranges_to_copy.pop_front();
                continue;
            }
            if run.from_offset > self.validator.next_offset {
                if self.validator.next_offset >= self.validator.end_offset {
                    // This run is past the recovery point and after a hole, so it is part of the torn tail.
                    self.valid_ranges_to_copy.clear();
                }
                return Ok(());
            }
            self.valid_ranges_to_copy.pop_front();
            self.copy_valid_range(run)?;
        }
        Ok(())
    }

    /// Another replica has given up more than this one had lost. Those batches go to quarantine, and the rest of the run stays.
    fn give_up_start_of(&mut self, run: GoodRun) -> std::io::Result<()> {
        let (Some(source), Some(name)) = (self.old_file.clone(), self.plan.name) else {
            return Ok(());
        };
        let (group, offsets) = (self.validator.group, run.from_offset..run.to_offset);
        let mut reader = SegmentReader::resume(&*source, group, run.from_byte, offsets, 0)?;
        let mut rest = run;
        while rest.from_offset < self.validator.next_offset.min(run.to_offset) {
            (rest.from_byte, rest.from_offset) = match reader.next_batch()? {
                Ok(batch) => (reader.position(), batch.next_offset()),
                Err(_) => (run.to_byte, run.to_offset),
            };
        }
        let path = self.plan.dir.join(name.file_name());
        let given_up = BadRange {
            segment_base: name.base_offset,
            from_byte: run.from_byte,
            to_byte: Some(rest.from_byte),
            ..BadRange::from_segment_start(
                path,
                run.from_offset..rest.from_offset,
                DamageKind::Missing,
                "given up on another replica",
            )
        };
        let at = self
            .damaged_ranges
            .partition_point(|range| range.from_byte < run.from_byte);
        self.damaged_ranges.insert(at, given_up);
        if rest.from_offset < run.to_offset {
            self.valid_ranges_to_copy.push_front(rest);
        }
        Ok(())
    }

    fn copy_valid_range(&mut self, run: GoodRun) -> std::io::Result<()> {
        let Some(source) = self.old_file.clone() else {
            return Ok(());
        };
        let (group, stamp) = (self.validator.group, self.validator.last_timestamp_us);
        let offsets = run.from_offset..run.to_offset;
        let mut reader = SegmentReader::resume(&*source, group, run.from_byte, offsets, stamp)?;
        while reader.position() < run.to_byte {
            if self.validator.range_end == RangeEnd::TruncationPoint
                && self.validator.next_offset >= self.validator.end_offset
            {
                return Ok(());
            }
            let (Ok(batch), Some(Ok(pos))) =
                (reader.next_batch()?, self.validator.expected_position())
            else {
                return Ok(());
            };
            self.write(pos, &batch)?;
            (self.old_file_position, self.last_written) = (reader.position(), Written::Copied);
        }
        Ok(())
    }
}
