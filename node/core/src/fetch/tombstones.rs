//! Tells a reader what it needs to know whether it has missed a tombstone.

use crate::Found;
use imprint_node_state::{
    backend::Replica,
    controller::settings::{COMPACTION, TopicSettings},
};
use imprint_proto::v1;

/// For a read from `offset`, and to be called after it. `None` unless the topic is compacted, or once was.
pub(super) fn progress(
    found: &Found,
    replica: &dyn Replica,
    offset: u64,
) -> Option<v1::CompactionProgress> {
    let settings = &found.topic.settings;
    // Saves parsing the settings of other topics.
    let is_compacted =
        || settings.contains_key(COMPACTION.name) && TopicSettings::of(settings).compaction;
    let manifest = replica.history().map(|history| history.manifest());
    let last_pass = manifest.as_ref().and_then(|it| it.cleaned.last().copied());
    let expired = manifest.and_then(|it| it.expired_tombstone);
    let expired = expired.filter(|(highest, _)| *highest >= offset);
    (last_pass.is_some() || is_compacted()).then(|| v1::CompactionProgress {
        last_pass_us: last_pass.map_or(0, |(_, time_us)| time_us),
        expired_tombstone: expired
            .map(|(offset, pass_us)| v1::ExpiredTombstone { offset, pass_us }),
    })
}
