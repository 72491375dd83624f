//! What a running node shows of its state machines never goes back, also while a repaired replica replays its log (I50).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use imprint_node_base::support::units::parse_size;
use imprint_node_core::Core;
use imprint_node_state::consumer_groups::GroupsState;
use imprint_node_state::controller::ControllerState;
use imprint_node_state::queues::QueuesState;
use imprint_node_state::schemas::SchemasState;
use imprint_raft::consensus::Group;

use super::Invariant::StateAdvances;
use super::Model;
use crate::history::{note, require};
use crate::world::{Host, Internals, World};

/// A change stores its number in this setting, added to [`FIRST_VERSION`]. No batch is that large.
pub const VERSION_SETTING: &str = "max_batch_bytes";
pub const FIRST_VERSION: usize = 200_000;
pub(crate) const CONTROLLER: &str = "the controller";

#[derive(Default)]
pub struct Published {
    processes: BTreeMap<Host, Shown>,
    /// How often a running node has opened a replica again, by internal topic or [`CONTROLLER`].
    pub reopened: BTreeMap<String, usize>,
}

/// What one process has shown last.
#[derive(Default)]
struct Shown {
    process: Weak<Core>,
    /// Of the state machines, by Raft group.
    replicas: BTreeMap<u64, Weak<Group>>,
    state: Weak<ControllerState>,
    /// The number of each topic's last change. `None` until the topic exists.
    versions: BTreeMap<String, Option<usize>>,
    /// The sum of all committed offsets, which only rise (I13).
    offsets: u64,
    /// The start offset of the queue, by partition id. Nobody resets it.
    queue_starts: BTreeMap<u64, u64>,
    last_schema_id: u32,
}

impl Published {
    /// Call it after every step: a replay takes only a few.
    pub fn observe(&mut self, world: &World, model: &Model) {
        if model.expiry.settings.is_empty() {
            return;
        }
        for (machine, node) in world.started() {
            let (host, shown) = (machine.host, self.processes.entry(machine.host));
            let shown = shown.or_default();
            if shown.process.as_ptr() != Arc::as_ptr(&node.core) {
                *shown = Shown {
                    process: Arc::downgrade(&node.core),
                    ..Shown::default()
                };
            }
            let state = node.core.controller();
            let internal = state.partitions().filter(|(topic, _)| topic.is_internal());
            let internal = internal.map(|(topic, one)| (topic.name.as_str(), one.partition_id));
            for (name, id) in internal.chain([(CONTROLLER, 0)]) {
                if let Some(replica) = node.groups.get(id)
                    && let Some(before) = shown.replicas.insert(id, Arc::downgrade(&replica))
                    && before.as_ptr() != Arc::as_ptr(&replica)
                {
                    note!("{host} has reopened a replica of {name}");
                    *self.reopened.entry(name.into()).or_default() += 1;
                }
            }
            shown.check_settings(host, &state, model);
            shown.check_offsets(host, node, model);
            shown.check_queues(host, node);
            shown.check_schemas(host, node);
        }
    }
}

fn version_of(state: &ControllerState, topic: &str) -> Option<usize> {
    let text = state.topics.get(topic)?.settings.get(VERSION_SETTING);
    let value = text.map(|text| parse_size(text).expect("the operator has set a size"));
    Some(value.map_or(0, |value| value as usize - FIRST_VERSION))
}

impl Shown {
    fn check_settings(&mut self, host: Host, state: &Arc<ControllerState>, model: &Model) {
        if self.state.as_ptr() == Arc::as_ptr(state) {
            return;
        }
        self.state = Arc::downgrade(state);
        for (topic, settings) in &model.expiry.settings {
            let version = version_of(state, topic);
            let before = self.versions.insert(topic.clone(), version).flatten();
            require!(
                StateAdvances,
                version >= before || version.is_some_and(|number| settings.may_be_late(number)),
                "{host} shows {topic} as of change {version:?}, after change {before:?}"
            );
        }
    }

    fn check_offsets(&mut self, host: Host, node: &Internals, model: &Model) {
        let sum_of = |state: &GroupsState| -> u64 {
            let offsets = state.groups().values().flat_map(|group| {
                let partitions = model.logs.values().map(|log| &log.partition);
                partitions.filter_map(|one| group.committed(&one.topic, one.index))
            });
            offsets.map(|committed| committed.next_offset).sum()
        };
        let shards = node.core.parts.shards.hosted.all::<GroupsState>();
        let offsets = shards.iter().map(|shard| shard.read(sum_of)).sum();
        let before = std::mem::replace(&mut self.offsets, offsets);
        require!(
            StateAdvances,
            offsets >= before,
            "the committed offsets that {host} shows add up to {offsets}, after {before}"
        );
    }

    fn check_queues(&mut self, host: Host, node: &Internals) {
        let mut starts = BTreeMap::new();
        for shard in node.core.parts.shards.hosted.all::<QueuesState>() {
            shard.read(|state| {
                starts.extend(state.queues().map(|(_, id, queue)| (id, queue.start)));
            });
        }
        for (id, before) in &self.queue_starts {
            let start = starts.get(id);
            require!(
                StateAdvances,
                start >= Some(before),
                "{host} shows the queue of Raft group {id} with the start offset {start:?}, after {before}"
            );
        }
        self.queue_starts = starts;
    }

    fn check_schemas(&mut self, host: Host, node: &Internals) {
        let shards = node.core.parts.shards.hosted.all::<SchemasState>();
        let last = shards.first().map_or(0, |it| it.read(SchemasState::max_id));
        let before = std::mem::replace(&mut self.last_schema_id, last);
        require!(
            StateAdvances,
            last >= before,
            "{host} shows {last} as the last schema id, after {before}"
        );
    }
}
