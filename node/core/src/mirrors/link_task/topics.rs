//! Notes what a survey shows of the mirrors' topics, and halts those that are gone.

use super::LinkTask;
use crate::mirrors::sync::source_of;
use imprint_mirror::Survey;
use imprint_node_base::failure::Failure;
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{LinkRecord, topics::MirrorName},
};
use std::collections::{BTreeMap, BTreeSet};

/// The source's log start offsets, by topic id and partition.
pub(super) type StartOffsets = BTreeMap<(u64, u32), u64>;

/// The result of one survey. The sets have topic ids.
#[derive(Default)]
pub(super) struct SeenTopics {
    pub starts: StartOffsets,
    /// The mirrors whose topic was not found. A broker's metadata may be outdated, so one miss halts none.
    missed: BTreeSet<u64>,
    /// Those, and the others of which no partition was seen. A source that hides a topic also hides the offsets in it.
    pub unseen: BTreeSet<u64>,
}

impl LinkTask {
    /// Returns a problem for each promoted mirror whose source has grown.
    pub(super) async fn follow_topics(
        &mut self,
        state: &ControllerState,
        link: &LinkRecord,
        survey: &Survey,
        earlier: &SeenTopics,
    ) -> Result<Vec<String>, Failure> {
        let mut grown = Vec::new();
        let last_ends = std::mem::take(&mut self.notes.source_ends);
        for (name, mirror) in state.sections.mirrors.of_link(&self.link) {
            let topic = match source_of(survey, &link.spec, (name, mirror)) {
                Ok(topic) => topic,
                Err(error) if mirror.follows() && earlier.missed.contains(&mirror.topic_id) => {
                    self.mirrors
                        .halt(&MirrorName::of((name, mirror)), error.0, false)
                        .await?;
                    continue;
                }
                Err(_) => {
                    self.seen.missed.insert(mirror.topic_id);
                    self.seen.unseen.insert(mirror.topic_id);
                    continue;
                }
            };
            if topic.logs.iter().all(Option::is_none) {
                self.seen.unseen.insert(mirror.topic_id);
            }
            for (index, (log, partition)) in
                (0..).zip(topic.logs.iter().zip(&state.topics[name].partitions))
            {
                let id = partition.partition_id;
                let end = match log {
                    Some(log) => {
                        self.seen.starts.insert((mirror.topic_id, index), log.start);
                        Some(log.end)
                    }
                    None => last_ends.get(&id).copied(),
                };
                self.notes.source_ends.extend(end.map(|end| (id, end)));
            }
            // The source may have more partitions than were promoted.
            let lacking = topic.logs.iter().enumerate().filter_map(|(index, log)| {
                let known = mirror.partitions.get(index);
                let promoted_end = known.map_or(0, |known| known.promoted_end);
                Some(log.as_ref()?.end.saturating_sub(promoted_end))
            });
            let lacking = lacking.fold(0, u64::saturating_add);
            if mirror.is_promoted() && lacking > 0 {
                grown.push(format!("the source has {lacking} offset(s) of topic {name:?} that were not copied before its promotion"));
            }
        }
        Ok(grown)
    }
}
