//! Compresses the closed segments of the partitions that this node leads, if their topics have the setting `compress_history`.
//!
//! A compacted or tiered partition adopts its segments as history anyway; any other does so here. The newest file goes first: it
//! will be kept longest, and an upload that cannot wait takes the oldest.

use super::{
    adoption::{Adoption, Roll},
    patrol::{Duty, DutyError, VISIT_EVERY, Visit, patrol_until_stopped},
};
use crate::{Core, duties::Work};
use async_trait::async_trait;
use imprint_node_base::config::keys;
use imprint_node_state::{
    compaction::why_paused,
    controller::settings::{COMPRESS_HISTORY, Settings, TopicSettings},
    tiering::wants_uploads,
};
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

/// Uploads wait for the compression of this many files, and of more while those are no longer than [`MAX_AWAITED_BYTES`].
const MAX_AWAITED_FILES: usize = 4;
const MAX_AWAITED_BYTES: u64 = 1 << 30;

/// Runs until the node stops taking calls.
pub(crate) async fn run(core: Arc<Core>) {
    patrol_until_stopped::<Compress>(&core).await;
}

impl Visit<'_> {
    fn compresses(&self) -> bool {
        self.topic_is_now(|topic| self.core.disks.compresses(topic, self.replica.as_ref()))
    }

    /// Whether a restore or a mirror writes the partition while no compaction may run.
    fn fills_uncompacted(&self) -> bool {
        let (core, topic) = (self.core, &self.topic);
        core.disks.is_being_filled(topic)
            && why_paused(&core.controller(), topic, &core.compaction).is_some()
    }

    /// Whether compaction or tiering adopts the segments. A restore or a mirror does not wait for a bucket to be set.
    fn is_adopted_anyway(&self) -> bool {
        let (topic, disks) = (&self.topic, &self.core.disks);
        TopicSettings::of(&topic.settings).is_compacted() && !self.fills_uncompacted()
            || disks.is_uploaded(topic)
            || wants_uploads(topic) && !disks.is_being_filled(topic)
    }

    /// The offset from which uploads wait for compression. They do not wait if it fails or falls behind, or if a disk is filling up.
    pub(super) fn compressed_below(&self) -> u64 {
        let history = self.replica.history().filter(|_| self.compresses());
        let files = history
            .map(|history| history.files_to_compress())
            .unwrap_or_default();
        let bytes: u64 = files.iter().map(|file| file.segment.bytes).sum();
        let waits = |_: &_| {
            (files.len() <= MAX_AWAITED_FILES || bytes <= MAX_AWAITED_BYTES)
                && !self.core.node.duties.fails(Work::Compress, self.group)
                && !self.core.disks.is_tight(self.replica.as_ref())
        };
        files
            .first()
            .filter(waits)
            .map_or(u64::MAX, |file| file.from)
    }
}

#[derive(Default)]
struct Compress {
    adoption: Adoption,
}

#[async_trait]
impl Duty for Compress {
    const WORK: Work = Work::Compress;
    /// Each attempt may read a whole file.
    const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

    fn covers(settings: &Settings) -> bool {
        settings.contains_key(COMPRESS_HISTORY.name)
    }

    async fn run(&mut self, visit: &Visit<'_>) -> Result<Duration, DutyError> {
        let (core, topic, replica) = (visit.core, &visit.topic, visit.replica.as_ref());
        let leader = replica
            .history()
            .and_then(|history| Some((history, history.leader_term()?)));
        let Some((history, term)) = leader.filter(|_| !topic.is_internal()) else {
            return Ok(VISIT_EVERY);
        };
        let adopts = || visit.compresses() && !visit.is_adopted_anyway();
        let adopted = match adopts() {
            true => {
                self.adoption
                    .run(visit, |_| Roll::WhenOld(None), &adopts)
                    .await
            }
            false => Ok(()),
        };
        // A pass would lose its work if a file were replaced under it.
        let awaits_pass = || core.compaction.awaits_pass(visit.group) && !visit.fills_uncompacted();
        let is_wanted = || visit.compresses() && !awaits_pass();
        let Some(file) = history.files_to_compress().pop().filter(|_| is_wanted()) else {
            return adopted.map(|()| VISIT_EVERY);
        };
        let rate = core.node.settings.get(keys::COMPACTION_BYTES_PER_SECOND);
        let saved = history.compress(term, &file, rate, &is_wanted).await;
        let total = &core.compaction.compression_saved_bytes;
        total.fetch_add(saved.map_err(DutyError::Compress)?, Relaxed);
        Ok(Duration::ZERO)
    }
}
