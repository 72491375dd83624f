//! What a running node shows of its state machines never goes back, also while a repaired replica replays its log (I50).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use imprint_node::config::units::parse_size;
use imprint_node::consumer_groups::GroupsState;
use imprint_node::controller::ControllerState;
use imprint_node::core::Core;
use imprint_raft::consensus::Group;

use super::Invariant::StateAdvances;
use super::Model;
use crate::history::{note, require};
use crate::world::{Host, Internals, World};

/// A change stores its number in this setting, added to [`FIRST_VERSION`]. No batch is that large.
pub const VERSION_SETTING: &str = "max_batch_bytes";
pub const FIRST_VERSION: usize = 200_000;

#[derive(Default)]
pub struct Published {
    processes: BTreeMap<Host, Shown>,
    /// How often a running node has opened its replica of the controller again.
    pub reopened: usize,
}

/// What one process has shown last.
#[derive(Default)]
struct Shown {
    process: Weak<Core>,
    controller: Option<Weak<Group>>,
    state: Weak<ControllerState>,
    /// The number of each topic's last change. `None` until the topic exists.
    versions: BTreeMap<String, Option<usize>>,
    /// The sum of all committed offsets, which only rise (I13).
    offsets: u64,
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
            if let Some(replica) = node.groups.get(0)
                && let Some(before) = shown.controller.replace(Arc::downgrade(&replica))
                && before.as_ptr() != Arc::as_ptr(&replica)
            {
                note!("{host} has reopened its replica of the controller");
                self.reopened += 1;
            }
            shown.check_settings(host, &node.core.controller(), model);
            shown.check_offsets(host, node, model);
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
}
