//! Copies the valid runs of the old file, verifying each batch again.

use super::{Ending, Mend};
use crate::journal::scan::reader::SegmentReader;
use crate::journal::scan::survey::GoodRun;

impl Mend {
    /// Copies valid runs from the old file until the next hole. A run that overlaps what is already written is dropped, and its
    /// remaining batches must be fetched.
    pub(super) fn copy_runs(&mut self) -> std::io::Result<()> {
        while let Some(run) = self.runs.front().copied() {
            let behind = self.range.offset >= self.range.end && self.range.ending != Ending::Log;
            if behind || run.from_offset < self.range.offset {
                self.runs.pop_front();
                continue;
            }
            if run.from_offset > self.range.offset {
                if self.range.offset >= self.range.end {
                    // This run is past the recovery point and after a hole, so it is part of the torn tail.
                    self.runs.clear();
                }
                return Ok(());
            }
            self.runs.pop_front();
            self.copy_run(run)?;
        }
        Ok(())
    }

    fn copy_run(&mut self, run: GoodRun) -> std::io::Result<()> {
        let Some(source) = self.source.clone() else {
            return Ok(());
        };
        let (group, stamp) = (self.range.group, self.range.stamp);
        let offsets = run.from_offset..run.to_offset;
        let mut reader = SegmentReader::resume(&*source, group, run.from_byte, offsets, stamp)?;
        while reader.position() < run.to_byte {
            if self.range.ending == Ending::Cut && self.range.offset >= self.range.end {
                return Ok(());
            }
            let (Ok(batch), Some(Ok(pos))) = (reader.next_batch()?, self.range.expected()) else {
                return Ok(());
            };
            self.write(pos, &batch)?;
            self.copied_to = reader.position();
        }
        Ok(())
    }
}
