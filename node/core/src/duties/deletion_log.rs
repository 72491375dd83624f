//! Logs the records that a node deletes on its own, with the settings that allowed it.
//!
//! A partition with a short retention deletes every second. So a deletion that follows another one of the same kind, by the same
//! settings, is held back and joined with the next ones.

use crate::Found;
use imprint_proto::ids::GroupId;
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::Range, time::Duration};
use tokio::time::Instant;

/// While its settings stay, a partition gets one line of each kind in this time.
const LINE_EVERY: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Deletion {
    Retention,
    Compaction,
    Erasure,
    Eviction,
    MirrorTrim,
}

impl Deletion {
    fn message(self) -> &'static str {
        match self {
            Self::Retention => "retention trimmed",
            Self::Compaction => "compaction removed records",
            Self::Erasure => "an erasure removed records",
            Self::Eviction => "dropped the local copies of uploaded files",
            Self::MirrorTrim => "a mirror trimmed",
        }
    }
}

/// The deletions of one kind in one partition, by the same settings.
#[derive(Debug)]
struct Series {
    topic: String,
    partition: u32,
    allowed_by: String,
    logged_at: Instant,
    held_back: Option<Range<u64>>,
}

impl Series {
    fn log_held_back(&mut self, (group, kind): (GroupId, Deletion)) {
        let Some(offsets) = self.held_back.take() else {
            return;
        };
        self.logged_at = Instant::now();
        tracing::info!(
            topic = self.topic,
            partition = self.partition,
            group = group.0,
            from = offsets.start,
            upto = offsets.end,
            allowed_by = self.allowed_by,
            "{}",
            kind.message()
        );
    }
}

#[derive(Debug, Default)]
pub(crate) struct DeletionLog(Mutex<BTreeMap<(GroupId, Deletion), Series>>);

impl DeletionLog {
    pub fn note(&self, kind: Deletion, found: &Found, offsets: Range<u64>, allowed_by: String) {
        let (key, mut all) = ((found.group(), kind), self.0.lock());
        match all.get_mut(&key) {
            Some(series) if series.allowed_by == allowed_by => {
                let held = series.held_back.take().unwrap_or(offsets.clone());
                series.held_back = Some(held.start.min(offsets.start)..held.end.max(offsets.end));
                return;
            }
            Some(series) => series.log_held_back(key),
            None => {}
        }
        let mut series = Series {
            topic: found.topic.name.clone(),
            partition: found.index,
            allowed_by,
            logged_at: Instant::now(),
            held_back: Some(offsets),
        };
        series.log_held_back(key);
        all.insert(key, series);
    }

    /// Logs what has been held back for long enough, and forgets the series that have ended.
    pub fn flush_due(&self) {
        self.0.lock().retain(|key, series| {
            if series.logged_at.elapsed() >= LINE_EVERY {
                series.log_held_back(*key);
            }
            series.logged_at.elapsed() < LINE_EVERY
        });
    }

    pub fn flush_all(&self) {
        for (key, mut series) in std::mem::take(&mut *self.0.lock()) {
            series.log_held_back(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{all_partitions, samples::with_topic};

    #[tokio::test(start_paused = true)]
    async fn only_deletions_by_the_same_settings_are_held_back_and_joined() {
        let (state, log) = (with_topic(3, 2), DeletionLog::default());
        let found = all_partitions(&state.topics["t"]).remove(0);
        let held_back = || Vec::from_iter(log.0.lock().values().map(|it| it.held_back.clone()));
        let note = |offsets, by: &str| log.note(Deletion::Retention, &found, offsets, by.into());
        note(0..2, "a");
        assert_eq!(held_back(), [None]);
        note(2..5, "a");
        note(5..6, "a");
        log.flush_due();
        assert_eq!(held_back(), [Some(2..6)]);
        note(6..7, "b");
        assert_eq!(held_back(), [None]);
        note(7..8, "b");
        for left in [&[None][..], &[]] {
            tokio::time::sleep(LINE_EVERY).await;
            log.flush_due();
            assert_eq!(held_back(), left);
        }
    }
}
