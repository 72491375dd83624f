//! Paces restores and mirrors of topics whose closed segments shrink, by compression or by upload and eviction.
//!
//! Such a topic may be far larger than the disks. When a disk is tight, its writer waits for as long as the partition has something
//! left to shrink, and then appends a little. So it can use all the space above the soft floor, but only with data that needs it.

use super::DiskGuard;
use crate::routing::leader::propose_failure;
use imprint_node_base::failure::Failure;
use imprint_node_state::{
    backend::{History, Replica},
    controller::{TopicRecord, settings::COMPRESS_HISTORY},
    retention::expiry::close_active_segment,
    tiering::{wants_uploads, writable_prefix},
};
use imprint_raft::disk::SpaceLevel;
use std::time::Duration;
use tokio::time::Instant;

/// By then a node has looked at its disk, and told the others.
const REPORTED_WITHIN: Duration = Duration::from_millis(1300);
/// Appends within this time share an entry of [`DiskGuard::filled`].
const MERGED_WITHIN: Duration = Duration::from_millis(50);
/// No smaller segment is closed early.
const MIN_SEGMENT_BYTES: u64 = 64 << 10;

/// What a restore or a mirror may append now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Allowance {
    /// Compression or uploads must first free disk space.
    Wait,
    /// About this many bytes, and at least one batch.
    UpTo(u64),
}

impl DiskGuard {
    /// Whether uploads and evictions free the space that the topic's batches take.
    pub(crate) fn is_uploaded(&self, topic: &TopicRecord) -> bool {
        wants_uploads(topic) && writable_prefix(&self.node.controller(), &self.node.tiering).is_ok()
    }

    /// A topic whose compression was turned off may have fitted only because its files had stayed compressed.
    fn may_compress(&self, topic: &TopicRecord) -> bool {
        topic.settings.contains_key(COMPRESS_HISTORY.name)
            && (is_compressed(topic) || self.node.controller().sections.restore.is_filling(topic))
    }

    /// Whether the partition's closed segments are to be compressed now.
    pub(crate) fn compresses(&self, topic: &TopicRecord, replica: &dyn Replica) -> bool {
        is_compressed(topic) || self.may_compress(topic) && self.is_tight(replica)
    }

    pub(crate) fn shrinks(&self, topic: &TopicRecord) -> bool {
        self.may_compress(topic) || self.is_uploaded(topic)
    }

    /// Called by the leader before each append of a restore or a mirror. Fails if the tenant is full, or if there is no room
    /// and waiting would make none.
    pub(crate) async fn pace_filling(
        &self,
        topic: &TopicRecord,
        replica: &dyn Replica,
    ) -> Result<Allowance, Failure> {
        self.node
            .check_tenant_space(&self.node.controller(), &topic.name)?;
        let Some(history) = replica.history().filter(|_| self.shrinks(topic)) else {
            return self.check_room(replica).map(|()| Allowance::UpTo(u64::MAX));
        };
        let (disk, unreported) = (self.room.own(), self.unreported_bytes(replica));
        let is_tight = self.is_tight_after(replica, unreported);
        // Many partitions at once could fill the disk, and then nothing could be compressed.
        let is_taken = disk.spare_bytes().is_some_and(|spare| spare < unreported);
        if is_taken
            || is_tight
                && (self.has_backlog(topic, replica, history)
                    || self.awaits_evictions(topic, replica))
        {
            return Ok(Allowance::Wait);
        }
        self.check_room(replica)?;
        // Adopting or compressing a segment can take its size again for a moment.
        let most = disk.spare_bytes().map_or(u64::MAX, |spare| {
            MIN_SEGMENT_BYTES.max(disk.soft_bytes / 8).max(spare / 128)
        });
        if open_bytes(history) >= most {
            // Each batch that is appended during a roll begins a segment.
            let roll = close_active_segment(replica, &topic.settings);
            let closed = self
                .node
                .mirrors
                .between_appends(history.local_journal().group(), roll);
            closed.await.map_err(propose_failure)?;
        }
        Ok(Allowance::UpTo(if is_tight { most / 2 } else { u64::MAX }))
    }

    /// A follower may evict later than its leader, and a majority with room would go on to fill its disk.
    fn awaits_evictions(&self, topic: &TopicRecord, replica: &dyn Replica) -> bool {
        let is_short = |node| {
            self.node.is_alive(node)
                && self.room.of(self.node.node_id(), node).level != SpaceLevel::Enough
        };
        self.is_uploaded(topic)
            && self.node.controller().sections.restore.is_filling(topic)
            && replica.voter_nodes().into_iter().any(is_short)
    }

    /// Counts an append of a restore or a mirror until the reports of free space show it.
    pub(crate) fn note_filled(&self, bytes: u64) {
        let mut recent = self.filled.lock();
        recent.retain(|(at, _)| at.elapsed() < REPORTED_WITHIN);
        match recent.last_mut() {
            Some((at, sum)) if at.elapsed() < MERGED_WITHIN => *sum += bytes,
            _ => recent.push((Instant::now(), bytes)),
        }
    }

    fn unreported_bytes(&self, replica: &dyn Replica) -> u64 {
        // The leaders on the other nodes append as much.
        let leaders = replica.voter_nodes().len() as u64;
        let recent = self.filled.lock();
        let unreported = recent
            .iter()
            .filter(|(at, _)| at.elapsed() < REPORTED_WITHIN);
        unreported.map(|(_, bytes)| bytes * leaders).sum()
    }

    /// Whether a restore or a mirror writes the topic.
    pub(crate) fn is_being_filled(&self, topic: &TopicRecord) -> bool {
        let state = self.node.controller();
        let mirror = state.sections.mirrors.of(topic);
        state.sections.restore.is_filling(topic) || mirror.is_some_and(|it| it.follows())
    }

    /// Whether a restore or a mirror needs the disk space that the partition's active segment takes.
    pub(crate) fn needs_roll(&self, topic: &TopicRecord, replica: &dyn Replica) -> bool {
        self.is_being_filled(topic)
            && self.is_tight(replica)
            && self.shrinks(topic)
            && replica.history().map_or(0, open_bytes) >= self.min_roll_bytes(replica)
    }

    /// A mirror can run on a tight disk for ever, and must not make a file of each append.
    fn min_roll_bytes(&self, replica: &dyn Replica) -> u64 {
        match self.check_room(replica) {
            Ok(()) => MIN_SEGMENT_BYTES.max(self.room.own().soft_bytes / 256),
            Err(_) => MIN_SEGMENT_BYTES,
        }
    }

    /// Whether the background tasks can still shrink the partition without a further append.
    fn has_backlog(
        &self,
        topic: &TopicRecord,
        replica: &dyn Replica,
        history: &dyn History,
    ) -> bool {
        let (journal, manifest) = (history.local_journal(), history.manifest());
        let mut end = journal.stable_offset(replica.offsets().commit).unwrap_or(0);
        if open_bytes(history) < self.min_roll_bytes(replica) {
            end = end.min(journal.closed_end());
        }
        // A segment with an open transaction is not adopted before its marker is appended.
        let adoptable = manifest.end().max(journal.log_start()) + 1..=end;
        if journal
            .segments()
            .iter()
            .any(|it| adoptable.contains(&it.end_offset))
        {
            return true;
        }
        if !self.is_uploaded(topic) {
            return !history.files_to_compress().is_empty();
        }
        let (tier, disk) = (history.tier_status(), self.room.own());
        let evicts = disk
            .spare_bytes()
            .is_some_and(|spare| spare < disk.soft_bytes);
        tier.lag_since_us.is_some() || evicts && Some(tier.local_start) < tier.remote_end
    }
}

fn is_compressed(topic: &TopicRecord) -> bool {
    COMPRESS_HISTORY.of(&topic.settings) == "true"
}

/// The length of the active segment; 0 if it is closed.
fn open_bytes(history: &dyn History) -> u64 {
    let active = |_| history.local_journal().segments().pop();
    history
        .open_segment()
        .and_then(active)
        .map_or(0, |it| it.bytes)
}
