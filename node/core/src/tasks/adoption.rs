//! What compacted, compressed and tiered partitions have in common: the leader closes the active segment when it is old enough, and
//! adopts the closed segments as history.

use super::patrol::{DutyError, Visit};
use imprint_node_state::{
    backend::{History, IsWanted, ProposeError, ReadError, Replica},
    controller::settings::{IDLE_SEGMENT_SPAN_US, TopicSettings},
    retention::expiry,
};
use imprint_raft::consensus::history::StepError;

/// When the active segment is closed.
#[derive(Debug, Clone, Copy)]
pub(super) enum Roll {
    Now,
    /// At the topic's segment span, or at this age in milliseconds if that is less.
    WhenOld(Option<u64>),
}

/// One partition's state between visits.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Adoption {
    /// The first offset of the active segment, and its server time.
    first_stamp: Option<(u64, u64)>,
}

impl Visit<'_> {
    pub async fn close_active_segment(&self, history: &dyn History) -> Result<(), ProposeError> {
        let roll = expiry::close_active_segment(self.replica.as_ref(), &self.topic.settings);
        let group = history.local_journal().group();
        self.core.node.mirrors.between_appends(group, roll).await
    }
}

impl Adoption {
    /// `roll` is given the first offset of the active segment. With nothing to do, this uses only memory.
    pub async fn run(
        &mut self,
        visit: &Visit<'_>,
        roll: impl FnOnce(u64) -> Roll,
        is_wanted: IsWanted<'_>,
    ) -> Result<(), DutyError> {
        let (core, replica, settings) = (visit.core, visit.replica.as_ref(), &visit.topic.settings);
        let Some(history) = replica.history() else {
            return Ok(());
        };
        let term = history.leader_term().ok_or(StepError::NotLeader)?;
        let is_roll_due = match history.open_segment().map(|base| (base, roll(base))) {
            None => false,
            Some(_) if core.disks.needs_roll(&visit.topic, replica) => true,
            // Restored batches have their old times.
            Some(_) if core.controller().sections.restore.is_filling(&visit.topic) => false,
            Some((_, Roll::Now)) => true,
            Some((base, Roll::WhenOld(max_ms))) => {
                let span_us =
                    expiry::roll_settings(settings, replica.roll_settings()).segment_span_us;
                let max_us = max_ms.map_or(u64::MAX, |ms| ms.saturating_mul(1000));
                let age_us = span_us.unwrap_or(IDLE_SEGMENT_SPAN_US).min(max_us);
                let now = core.retention.now(core.parts.clock.as_ref());
                let stamp = self.first_stamp(replica, base).await?;
                stamp.is_some_and(|stamp_us| stamp_us.saturating_add(age_us) <= now.for_age(age_us))
            }
        };
        if is_roll_due && is_wanted() {
            visit.close_active_segment(history).await?;
        }
        // A pass over a part of the backlog would keep records that the next one must read and copy again.
        let end = replica.offsets().commit;
        let (topic, limits) = (TopicSettings::of(settings), &core.node.read_limits);
        let limit = match topic.is_compacted() || topic.compress_history {
            true => &limits.adoption_to_compact,
            false => &limits.adoption_to_upload,
        };
        loop {
            let has_closed = || history.local_journal().closed_end() > history.manifest().end();
            match limit.delay().filter(|_| has_closed()) {
                Some(pause) if topic.is_compacted() => tokio::time::sleep(pause).await,
                // What is adopted can be compressed or uploaded meanwhile.
                Some(_) => return Ok(()),
                None => {}
            }
            let adopted = history.adopt(term, is_wanted).await?;
            let manifest = history.manifest();
            let rows = manifest.rows.iter().rev().take(adopted);
            limit.charge(rows.map(|row| row.segment.bytes).sum());
            if adopted == 0 || manifest.end() >= end {
                return Ok(());
            }
        }
    }

    /// The server time of the first retained batch of the active segment, which begins at `base`.
    async fn first_stamp(
        &mut self,
        replica: &dyn Replica,
        base: u64,
    ) -> Result<Option<u64>, ReadError> {
        let log = replica.offsets();
        let first = base.max(log.start);
        if self.first_stamp.is_none_or(|(at, _)| at != first) {
            // The time of a batch that is not committed could change.
            let stamp = match first < log.commit {
                true => replica.stamp_at(first).await?,
                false => None,
            };
            self.first_stamp = stamp.map(|stamp_us| (first, stamp_us));
        }
        Ok(self.first_stamp.map(|(_, stamp_us)| stamp_us))
    }
}
