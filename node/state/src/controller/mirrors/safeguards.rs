//! The commands that record what a mirror lacks, or may come to lack.

use super::topics::{MAX_OFFSET, MirrorName};
use crate::{
    controller::{ControllerState, mutation::Mutation},
    failure::Failure,
    version::MIRROR_SAFEGUARDS,
};
use bytes::Bytes;
use imprint_proto::envelope;

/// Limit per partition. A later transaction is recorded once an earlier one is settled.
pub const MAX_AWAITED: usize = 64;

envelope! {
    /// Leaves out offsets that a halted mirror cannot copy.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SkipRecords: version 0, compat 0 {
        mirror: MirrorName,
        index: u32,
        from: u64,
        to: u64,
    }
}

impl Mutation for SkipRecords {
    const KIND: u32 = 193;
    const FEATURE: &'static str = MIRROR_SAFEGUARDS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        self.mirror.check_may_skip(state)?;
        self.mirror.change(state, |mirror| {
            if mirror.halt.is_some() && self.to <= MAX_OFFSET {
                mirror.skip(self.index, self.from..self.to);
            }
            Ok(())
        })
    }
}

envelope! {
    /// Comes before the group offsets of a checkpoint that does not wait for these mirrors.
    #[derive(Debug, Clone, PartialEq)]
    pub struct LeaveOutMirrors: version 0, compat 0 {
        mirrors: Vec<MirrorName>,
    }
}

impl Mutation for LeaveOutMirrors {
    const KIND: u32 = 194;
    const FEATURE: &'static str = MIRROR_SAFEGUARDS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        for name in &self.mirrors {
            name.change(state, |mirror| {
                mirror.is_left_out = true;
                Ok(())
            })?;
        }
        Ok(Bytes::new())
    }
}

envelope! {
    /// Changes the transactions that a promotion waits for, each given by its partition and first offset.
    #[derive(Debug, Clone, PartialEq)]
    pub struct AwaitTransactions: version 0, compat 0 {
        mirror: MirrorName,
        open: Vec<(u32, u64)>,
        settled: Vec<(u32, u64)>,
    }
}

impl Mutation for AwaitTransactions {
    const KIND: u32 = 195;
    const FEATURE: &'static str = MIRROR_SAFEGUARDS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        self.mirror.change(state, |mirror| {
            for (index, first) in self.settled {
                if let Some(partition) = mirror.partitions.get_mut(index as usize) {
                    partition.awaited.remove(&first);
                }
            }
            for (index, first) in self.open {
                if let Some(partition) = mirror.partitions.get_mut(index as usize)
                    && partition.awaited.len() < MAX_AWAITED
                {
                    partition.awaited.insert(first);
                }
            }
            Ok(())
        })
    }
}
