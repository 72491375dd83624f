//! Warns of the queues that retention is about to overtake, and of those that stand still, among those that this node coordinates.

use super::{Health, mirrors::summarize};
use crate::{
    controller::QUEUES_TOPIC,
    core::{
        CONTROLLER,
        coordinator::place_in,
        queues::waits::{SHORT_RETENTION, named_topics},
    },
    queues::{QueuesState, Span},
};
use std::{collections::BTreeSet, sync::Arc};

impl Health {
    pub(crate) fn queue_warning(&self) -> Option<String> {
        let mut risks = BTreeSet::new();
        for log in self.local_partitions(QUEUES_TOPIC) {
            if self.node.led_replica(log).is_none() {
                continue;
            }
            let shard = self.shards.hosted.of::<QueuesState>(log);
            for ((group, _), outlook) in shard.outlooks.lock().iter() {
                risks.extend(outlook.risk.map(|risk| (group.clone(), risk.to_owned())));
            }
            let unwritten = shard.dead_letter_errors.lock().clone();
            shard.read(|state| {
                for (group, id) in unwritten.keys() {
                    if let Some(queue) = state.queue(group, *id)
                        && queue.spans.iter().any(Span::is_dead_letter)
                    {
                        let effect = match queue.is_ordered {
                            true => "block their keys",
                            false => "count towards --max-in-flight",
                        };
                        let risk = format!(
                            "in partition {}, dead letters cannot be written, and {effect}; `imprint group describe` says why",
                            queue.partition
                        );
                        risks.insert((group.clone(), risk));
                    }
                }
                for ((group, id), report) in shard.blockages.lock().iter() {
                    if let Some(queue) = state.queue(group, *id)
                        && let Some(stall) = report.current(queue).stall(queue)
                    {
                        let index = queue.partition;
                        risks.insert((group.clone(), format!("in partition {index}, {stall}")));
                    }
                }
            });
        }
        // A queue that no worker has begun has no outlook, and the cluster's first has no coordinator either.
        let state = self.node.controller();
        let places = state.topics.get(QUEUES_TOPIC);
        for (group, topic) in named_topics(&state) {
            let log = places.map_or(CONTROLLER, |all| place_in(Arc::clone(all), group).group());
            if self.node.led_replica(log).is_some()
                && let Some(topic) = state.topics.get(topic)
                && self.node.short_retention(group, topic).is_some()
            {
                risks.insert((group.to_owned(), SHORT_RETENTION.to_owned()));
            }
        }
        summarize(
            risks
                .iter()
                .map(|(group, risk)| format!("queue {group:?}: {risk}")),
        )
    }
}
