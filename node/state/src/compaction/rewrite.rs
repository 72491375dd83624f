//! Writes the survivors of consecutive files to one scratch file, and checks each rewritten batch: all replicas would copy a
//! mistake.

use super::{
    PassError,
    fates::{BatchFate, Judge, RecordFate},
    inputs::{Input, Job},
};
use imprint_proto::{
    batch::StampedBatch,
    compaction::{Record, Rewriter, for_each_digest},
};
use imprint_raft::{
    consensus::history::{FileWriter, Scratch},
    journal::{AbortedRange, history::Row},
};
use std::{error::Error, io, ops::ControlFlow, sync::Arc};

pub struct Rewrite {
    fates: Arc<dyn Judge>,
    rewriter: Rewriter,
    output: FileWriter,
    /// The aborted transactions of the inputs so far.
    aborted: Vec<AbortedRange>,
    /// The offset of the last tombstone so far that was removed because it has expired.
    pub expired_tombstone: Option<u64>,
}

impl Rewrite {
    /// For inputs that begin at offset `from`.
    pub fn new(fates: Arc<dyn Judge>, output: FileWriter, group: u64, from: u64) -> Self {
        Self {
            fates,
            rewriter: Rewriter::new(group, from),
            output,
            aborted: Vec::new(),
            expired_tombstone: None,
        }
    }

    /// Completes the file and writes its index. Blocks.
    pub fn finish(self) -> io::Result<(Row, Scratch)> {
        let (mut output, mut batches) = (self.output, Vec::new());
        self.rewriter.finish(&mut batches);
        batches.iter().try_for_each(|batch| output.push(batch))?;
        output.finish(&self.aborted)
    }
}

impl Job for Rewrite {
    fn take_aborted(&mut self, aborted: &[AbortedRange]) {
        self.aborted.extend(aborted);
    }

    fn take(&mut self, input: &Input) -> Result<ControlFlow<()>, PassError> {
        let (batch, mut batches) = (&input.batch, Vec::new());
        match self.fates.of_batch(input) {
            BatchFate::Copy => self.rewriter.copy(batch, &mut batches),
            BatchFate::Remove => self.rewriter.remove(batch),
            BatchFate::Filter => {
                let (mut seen, mut kept) = (0, Vec::new());
                let keep = |record: Record<'_>| {
                    let fate = self.fates.of_record(input, record);
                    if fate == RecordFate::Expire {
                        self.expired_tombstone = Some(record.offset);
                    }
                    let keeps = fate == RecordFate::Keep;
                    seen += 1;
                    kept.extend(keeps.then_some(record.offset));
                    keeps
                };
                let filtered = self.rewriter.filter(batch, keep, &mut batches);
                filtered.map_err(input.undecodable())?;
                self_check(batch, seen, &kept, &batches).map_err(|problem| {
                    PassError::SelfCheck {
                        offset: batch.base_offset(),
                        problem: problem.to_string(),
                    }
                })?;
            }
        }
        batches
            .iter()
            .try_for_each(|batch| self.output.push(batch))?;
        Ok(ControlFlow::Continue(()))
    }
}

/// Decodes `output` from its bytes, as a reader would, and compares it with the `kept` records of `input`, of which the rewrite
/// has `seen` so many.
fn self_check(
    input: &StampedBatch,
    seen: u32,
    kept: &[u64],
    output: &[StampedBatch],
) -> Result<(), Box<dyn Error>> {
    if seen != input.record_count() {
        return Err(format!("saw {seen} of {} records", input.record_count()).into());
    }
    if kept.len() == seen as usize && output == std::slice::from_ref(input) {
        return Ok(());
    }
    let (mut expected, mut found) = (Vec::new(), Vec::new());
    if !kept.is_empty() {
        for_each_digest(input, |offset, digest| expected.push((offset, digest)))?;
        expected.retain(|(offset, _)| kept.binary_search(offset).is_ok());
    }
    for batch in output {
        let batch = StampedBatch::verify(batch.to_contiguous(), input.partition_id())?;
        for_each_digest(&batch, |offset, digest| found.push((offset, digest)))?;
    }
    match found == expected && found.len() == kept.len() {
        true => Ok(()),
        false => Err("does not hold the records that were kept".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_proto::{
        batch::{AdmittedBatch, BatchBuilder, Message},
        limits::BatchLimits,
    };

    fn batch(payloads: [&'static [u8]; 3]) -> StampedBatch {
        let limits = BatchLimits::default();
        let mut builder = BatchBuilder::new(limits);
        for (id, payload) in (1..).zip(payloads) {
            let message = Message {
                id,
                origin_timestamp_us: 1,
                headers: &[],
                payload,
            };
            builder.push(message).expect("it fits");
        }
        let bytes = builder.build().expect("a batch").into_bytes();
        AdmittedBatch::admit(bytes, 7, &limits)
            .expect("valid")
            .stamp(10, 5)
            .expect("stamped")
    }

    fn rewritten(input: &StampedBatch, kept: &[u64]) -> Vec<StampedBatch> {
        let (mut rewriter, mut output) = (Rewriter::new(7, 10), Vec::new());
        let keep = |record: Record<'_>| kept.contains(&record.offset);
        rewriter
            .filter(input, keep, &mut output)
            .expect("decodable");
        output
    }

    #[test]
    fn the_self_check_finds_a_lost_an_extra_and_a_changed_record() {
        let (input, other) = (batch([b"a", b"b", b"c"]), batch([b"a", b"b", b"C"]));
        let passes = |seen, output: Vec<_>| self_check(&input, seen, &[10, 12], &output).is_ok();
        assert!(passes(3, rewritten(&input, &[10, 12])));
        assert!(!passes(2, rewritten(&input, &[10, 12])));
        assert!(!passes(3, rewritten(&input, &[10])));
        assert!(!passes(3, rewritten(&input, &[10, 11, 12])));
        assert!(!passes(3, rewritten(&other, &[10, 12])));
    }
}
