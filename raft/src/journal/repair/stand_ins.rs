//! Completes a repair with [stand-ins](crate::journal::gap) for the batches that no replica has.

use std::io;

use super::{Mend, MendError, RangeEnd, RepairBatch};
use crate::journal::gap::{DamagedSegment, Gap, LogFiles};
use crate::journal::producers::mark_outdated;
use crate::owner::ReplicaOwner;
use crate::statelog::ControlKind;

impl Mend {
    /// Writes the stand-ins of `gap`, which must be the next range that is wanted.
    pub(crate) fn leave_gap(&mut self, gap: &Gap) -> Result<(), MendError> {
        if self.validator.range_end == RangeEnd::EndOfLog {
            self.validator.end_offset = self.validator.end_offset.max(gap.offsets.end);
        }
        for batch in gap.stand_ins(self.validator.group) {
            let pos = self.wanted().and_then(|wanted| wanted.from);
            let offered = RepairBatch {
                pos: pos.ok_or(MendError::NotWhole(batch.base_offset()))?,
                segment_base: gap.segment.base_offset,
                batch,
            };
            self.offer(offered).map_err(io::Error::other)?;
        }
        tracing::warn!(
            group = self.validator.group,
            from_offset = gap.offsets.start,
            to_offset = gap.offsets.end,
            "damaged batches are replaced by a gap"
        );
        Ok(())
    }

    /// Has the next start rebuild the producer table from the log, if that is about to get a gap in doubt.
    pub(super) fn outdate_producers(&self) -> io::Result<()> {
        match &self.journal {
            _ if !self.casts_doubt => Ok(()),
            Some(journal) => journal.outdate_producers(),
            None => mark_outdated(self.plan.disk.as_ref(), &self.plan.dir),
        }
    }

    /// Leaves a gap for each wanted range that is trimmed, up to the first that is not. Nobody can read those offsets anyway. Blocks.
    pub(crate) fn pass_trimmed(&mut self, owner: &ReplicaOwner) -> Result<(), MendError> {
        let state = owner.state().unwrap_or_default();
        // The segments of a log with history also start later because their offsets were adopted.
        let trims = state.controls.values().map(|control| match control.kind {
            ControlKind::Trim { upto } => upto.min(state.start_offset),
            _ => 0,
        });
        let trimmed = match owner.has_history() {
            true => trims.max().unwrap_or(0),
            false => state.start_offset,
        };
        let is_trimmed = self.wanted().is_some_and(|it| it.upto_offset <= trimmed);
        let Some(name) = self.plan.name.filter(|_| is_trimmed && state.cut.is_none()) else {
            return Ok(());
        };
        let files = LogFiles {
            disk: self.plan.disk.as_ref(),
            cluster: self.plan.cluster,
            dir: &self.plan.dir,
            group: self.validator.group,
            state: &state,
            has_peers: false,
            trimmed_stamp_us: 0,
            has_version_9: false,
            coordinator: &|_| None,
        };
        let segment = DamagedSegment {
            name,
            end_offset: self.validator.end_offset,
            range_end: self.validator.range_end,
            reuses_old_batches: self.plan.reuses_old_batches,
        };
        let (gaps, _) = files.plan_gaps([segment], usize::MAX)?;
        let mut harmless = gaps
            .iter()
            .take_while(|gap| gap.is_counted && !gap.is_in_doubt && gap.offsets.end <= trimmed);
        harmless.try_for_each(|gap| self.leave_gap(gap))
    }
}
