//! Copies the valid runs of the old file, verifying each batch again.

use super::{Mend, RangeEnd, Written};
use crate::journal::scan::reader::SegmentReader;
use crate::journal::scan::survey::GoodRun;

impl Mend {
    /// Copies valid runs from the old file until the next hole. A run that overlaps what is already written is dropped, and its
    /// remaining batches must be fetched.
    pub(super) fn copy_valid_ranges(&mut self) -> std::io::Result<()> {
        while let Some(run) = self.valid_ranges_to_copy.front().copied() {
            let behind = self.validator.next_offset >= self.validator.end_offset
                && self.validator.range_end != RangeEnd::EndOfLog;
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
