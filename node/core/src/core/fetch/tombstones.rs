//! Tells a reader that tombstones ahead of it may be gone. The manifest knows when compaction reached an offset and how many records
//! each file has lost, but not which of them were tombstones.

use super::Fetch;
use crate::{backend::Replica, controller::settings::TopicSettings, core::Found};
use imprint_proto::v1;

impl Fetch {
    pub(super) fn expired_tombstones(
        &self,
        found: &Found,
        replica: &dyn Replica,
        offset: u64,
    ) -> Option<v1::ExpiredTombstones> {
        let manifest = replica.history()?.manifest();
        if offset >= manifest.clean_end() {
            return None;
        }
        let kept_ms = TopicSettings::of(&found.topic.settings).delete_retention_ms;
        let cutoff_us = (self.clock.now_micros()).saturating_sub(kept_ms.saturating_mul(1000));
        let expired = manifest.cleaned.partition_point(|(_, us)| *us <= cutoff_us);
        let &(end, compacted_at_us) = manifest.cleaned[..expired].last()?;
        let ahead = &manifest.rows[manifest.rows.partition_point(|row| row.to <= offset)..];
        let rows = ahead.iter().take_while(|row| row.from < end);
        let removed = rows
            .filter(|row| row.generation.is_some())
            .map(|row| (row.to - row.from).saturating_sub(row.records));
        let removed_offsets = removed.sum::<u64>().min(end.saturating_sub(offset));
        (removed_offsets > 0).then_some(v1::ExpiredTombstones {
            compacted_at_us,
            removed_offsets,
        })
    }
}
