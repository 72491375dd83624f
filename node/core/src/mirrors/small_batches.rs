//! Small batches take several times Kafka's disk here, so their mirrors compress their history.

use super::{Mirrors, node_context};
use imprint_node_state::controller::{
    Command, UpdateTopic, mirrors::topics::MirrorName, protection, settings::COMPRESS_HISTORY,
};
use imprint_proto::batch::StampedBatch;

/// Below this mean size, a third or more of a stored batch is its header.
const SMALL_BATCH_BYTES: u64 = 1 << 10;
/// Fewer batches say too little about a topic.
const MIN_BATCHES: u64 = 100;

#[derive(Clone, Copy, Default)]
pub(super) struct BatchSizes {
    count: u64,
    pub bytes: u64,
}

impl BatchSizes {
    pub fn add(&mut self, batches: &[StampedBatch]) {
        self.count += batches.len() as u64;
        self.bytes += batches.iter().map(StampedBatch::len).sum::<u64>();
    }

    pub fn are_small(self) -> bool {
        self.count >= MIN_BATCHES && self.bytes < self.count * SMALL_BATCH_BYTES
    }
}

impl Mirrors {
    /// Turns the setting on, unless the topic has it either way or its protection refuses that. After a failure, later batches lead
    /// here again.
    pub(super) async fn compress_history(&self, mirror: &MirrorName) {
        let state = self.node.controller();
        let Some(topic) = mirror
            .find(&state)
            .ok()
            .map(|_| &state.topics[&mirror.name])
        else {
            return;
        };
        let mut after = topic.settings.clone();
        let before = after.insert(COMPRESS_HISTORY.name.to_owned(), true.to_string());
        if before.is_none() && protection::check_settings(&state, topic, &after).is_ok() {
            let update = UpdateTopic {
                name: mirror.name.clone(),
                set: [(COMPRESS_HISTORY.name.to_owned(), true.to_string())].into(),
                unset: Vec::new(),
            };
            // This node may not have heard yet that the topic is protected.
            let update = protection::unless_protected(&state, &update).unwrap_or(update);
            let command = Command::UpdateTopic(update);
            _ = self.control.change_topic(&command, &node_context()).await;
        }
    }
}
