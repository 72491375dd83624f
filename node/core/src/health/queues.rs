//! Warns of the queues that retention is about to overtake, of those that stand still, and of those that keep exhausted messages,
//! among those that this node coordinates.

use super::Health;
use crate::{CONTROLLER, coordinator::place_in, queues::waits::SHORT_RETENTION};
use imprint_node_base::finding::{Code, Finding, with_figure};
use imprint_node_base::{config::keys, failure::Subreason, support::suggest::suggest};
use imprint_node_state::{
    controller::{ControllerState, QUEUES_TOPIC, configs::DEAD_LETTER_TOPIC},
    progress::Progress,
    queues::{Kept, Outlook, QueuesState, Span},
};
use imprint_proto::v1::Figure;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

fn about(code: Code, queue: &str, what: &str) -> Finding {
    code.about(
        format_args!("queue {queue}"),
        format!("queue {queue:?}: {what}"),
    )
}

fn removed_warnings(
    controller: &ControllerState,
    state: &QueuesState,
    outlooks: &BTreeMap<(String, u64), Outlook>,
) -> Vec<Finding> {
    let mut counts = BTreeMap::<&str, u64>::new();
    for (group, _, queue) in state
        .queues()
        .filter(|(.., queue)| queue.unaccepted_trimmed() > 0)
    {
        // A mirror's queue is its source's business.
        if controller
            .topics
            .get(&queue.topic)
            .is_some_and(|topic| controller.sections.mirrors.unpromoted(topic).is_none())
        {
            *counts.entry(group).or_default() += queue.unaccepted_trimmed();
        }
    }
    for ((group, id), outlook) in outlooks {
        if let Some(first) = state
            .record()
            .unbegun
            .get(group)
            .and_then(|starts| starts.get(id))
        {
            *counts.entry(group).or_default() += Progress::From(*first).needs(0..outlook.log.start);
        }
    }
    let counts = counts.into_iter().filter(|(_, count)| *count > 0);
    counts.map(|(name, count)| {
        let accept = suggest("group accept-loss").arg(name);
        let text = format!("retention or a trim removed {count} unfinished message(s); `{accept}` lets its workers go on");
        with_figure(about(Code::MessagesRemoved, name, &text), "messages", Figure::exact(count))
    }).collect()
}

impl Health {
    pub(super) fn queue_warnings(&self) -> Vec<Finding> {
        let (mut risks, mut sources) = (Vec::new(), BTreeSet::new());
        let controller = self.node.controller();
        let configs = &controller.sections.configs.groups;
        for log in self.local_partitions(QUEUES_TOPIC) {
            if self.node.led_replica(log).is_none() {
                continue;
            }
            let shard = self.shards.hosted.of::<QueuesState>(log);
            let outlooks = shard.outlooks.lock().clone();
            for ((group, _), outlook) in &outlooks {
                risks.extend(
                    outlook
                        .risk
                        .map(|risk| about(Code::QueueExpires, group, risk)),
                );
            }
            let unwritten = shard.dead_letter_errors.lock().clone();
            shard.read(|state| {
                let queues = state.queues();
                for (group, _, queue) in queues.filter(|(group, ..)| configs.contains_key(*group)) {
                    sources.insert((group.to_owned(), queue.topic.clone()));
                }
                risks.extend(self.kept_warnings(state));
                risks.extend(removed_warnings(&controller, state, &outlooks));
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
                        risks.push(about(Code::DeadLettersStuck, group, &risk));
                    }
                }
                for ((group, id), report) in shard.blockages.lock().iter() {
                    if let Some(queue) = state.queue(group, *id)
                        && let Some(stall) = report.current(queue).stall(queue)
                    {
                        let index = queue.partition;
                        risks.push(about(Code::QueueBlocked, group, &format!("in partition {index}, {stall}")));
                    }
                }
            });
        }
        // A queue that no worker has begun has no outlook, and the cluster's first has no coordinator either.
        let places = controller.topics.get(QUEUES_TOPIC);
        let coordinates = |group: &str| {
            let log = places.map_or(CONTROLLER, |all| place_in(Arc::clone(all), group).group());
            self.node.led_replica(log).is_some()
        };
        for (group, own) in configs {
            let Some(target) = own
                .get(DEAD_LETTER_TOPIC.name)
                .filter(|_| coordinates(group))
            else {
                continue;
            };
            let read = sources.range((group.clone(), String::new())..);
            let read =
                read.map_while(|(own, topic)| (own == group).then_some(Some(topic.as_str())));
            let check = |source| self.node.check_directors(own, source, target);
            let refusal = read.chain([None]).try_for_each(check).err();
            if let Some(Subreason::PermissionDenied | Subreason::Unauthenticated) =
                refusal.and_then(|it| it.subreason())
            {
                let risk = "dead letters cannot be written, since whoever set their topic lacks a right; grant it, or repeat \
                            `imprint group configure --dead-letter` as another user";
                risks.push(about(Code::DeadLettersStuck, group, risk));
            }
        }
        for (group, topic) in controller.named_topics() {
            if coordinates(group)
                && let Some(topic) = controller.topics.get(topic)
                && self.node.short_retention(group, topic).is_some()
            {
                risks.push(about(Code::QueueExpires, group, SHORT_RETENTION));
            }
        }
        risks
    }

    fn kept_warnings(&self, state: &QueuesState) -> Vec<Finding> {
        let limit = Kept::max_bytes(self.node.settings.get(keys::QUEUES_MAX_STATE_BYTES));
        let full = match state.kept_bytes() >= limit {
            true => "; no more can be kept, so further ones are delivered again and again",
            false => "",
        };
        let groups = state.record().groups.iter();
        let warnings = groups.filter_map(|(name, group)| {
            let queues = group.queues.values();
            let count: u64 = queues.map(|it| it.kept.resting.count(0..u64::MAX)).sum();
            (count > 0).then(|| {
                let retry = suggest("group retry").arg(name).to_string();
                let warning = format!(
                    "{count} message(s) are kept after too many failed deliveries or a rejection{full}; `{retry}` delivers them again"
                );
                with_figure(about(Code::JobsKept, name, &warning), "messages", Figure::exact(count))
            })
        });
        warnings.collect()
    }
}
