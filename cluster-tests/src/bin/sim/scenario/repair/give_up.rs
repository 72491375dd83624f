//! A partition's only replica is damaged. An operator gives up the damage, and every other batch stays readable (I51).

use std::collections::BTreeSet;

use imprint_node_server::node::recover::Effect;

use crate::check::Invariant::{IntactIsReadable, Liveness};
use crate::check::audit;
use crate::faults::batches;
use crate::history::{note, require, violated};
use crate::scenario::crossed::damage::Stopped;
use crate::scenario::{PATIENCE, Scenario};
use crate::workload::repair;
use crate::world::{Stop, now};

impl Scenario {
    /// The partition leaves the model, which has no gaps, so this ends a run. Returns the number of gaps.
    pub(super) fn damage_only_replica(&mut self, topic: &str) -> usize {
        let mut model = self.shared.model.borrow_mut();
        let id = model.log_named(topic, 0).partition.id;
        let log = model.logs.remove(&id).expect("it was just found");
        drop(model);
        let host = *log.voters.keys().next().expect("it has a replica");
        self.world.machine(host).stop(Stop::Graceful);
        self.wait(Liveness, now() + PATIENCE, |world, _| {
            let is_running = world.machine_of(host).is_running();
            is_running.then(|| format!("{host} does not stop"))
        });
        let lost = batches::destroy_some(&log, host, &self.rng);
        let gaps = match lost.is_empty() {
            true => Vec::new(),
            false => {
                let node = Stopped::new(self.world.machine_of(host));
                let effect = node.give_up(&node.check(), id);
                let effect = effect
                    .unwrap_or_else(|why| violated!(IntactIsReadable, "{}: {why}", log.partition));
                let Effect::Gaps(gaps) = effect else {
                    violated!(IntactIsReadable, "{} is truncated", log.partition)
                };
                Vec::from_iter(gaps.gaps.into_iter().map(|gap| gap.offsets))
            }
        };
        note!("{} gives up offsets {gaps:?}", log.partition);
        require!(
            IntactIsReadable,
            BTreeSet::from_iter(gaps.iter().cloned().flatten()) == lost,
            "{} gives up offsets {gaps:?}, but the damaged ones are {lost:?}",
            log.partition
        );
        self.world.machine(host).allow_start();
        self.wait(Liveness, now() + PATIENCE, audit::unmet_readiness);
        let stuck = format!("{} is not read to its end", log.partition);
        let reader = repair::read_around(self.actor(), log, lost);
        let reader = self.world.spawn_client(reader);
        self.join(IntactIsReadable, now() + PATIENCE, &[reader], &stuck);
        gaps.len()
    }
}
