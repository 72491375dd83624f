//! Warns of the queues that retention is about to overtake, among those that this node coordinates.

use super::{Health, mirrors::summarize};
use crate::{controller::QUEUES_TOPIC, queues::QueuesState};
use std::collections::BTreeSet;

impl Health {
    pub(crate) fn queue_warning(&self) -> Option<String> {
        let mut risks = BTreeSet::new();
        for log in self.local_partitions(QUEUES_TOPIC) {
            if self.node.led_replica(log).is_none() {
                continue;
            }
            let shard = self.shards.hosted.of::<QueuesState>(log);
            for ((group, _), outlook) in shard.outlooks.lock().iter() {
                risks.extend(outlook.risk.map(|risk| (group.clone(), risk)));
            }
        }
        summarize(
            risks
                .iter()
                .map(|(group, risk)| format!("queue {group:?}: {risk}")),
        )
    }
}
