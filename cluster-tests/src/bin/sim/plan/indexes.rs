//! The plans of `--damage-indexes`: short runs on three nodes, whose segments have several index records and are read from disk.

use super::{Action, FAULTS, Plan, power_loss};
use crate::faults::{Cut, Fault, Target};
use crate::workload::Role;
use crate::workload::operator::Operator;
use crate::world::{Rng, Stop};

impl Plan {
    pub fn with_damaged_indexes(rng: &Rng, compacts: bool) -> Self {
        let mut roles = vec![Role::Producer, Role::Producer];
        // Each waits for a node that is down.
        roles.extend([Role::OldReader; 4].into_iter().filter(|_| !compacts));
        let optional = [Role::Sender, Role::Duplicator, Role::Trimmer];
        roles.extend(optional.into_iter().filter(|_| rng.one_in(3)));
        let mut plan = Self::calm(&roles, rng.within(5000..7000));
        plan.topics[0].partitions = 2;
        // The longest are never closed, so their indexes are saved only while they are active.
        plan.long_segments = Some(rng.pick(&["160KiB", "160KiB", "400KiB", "400KiB", "4MiB"]));
        if rng.one_in(8) {
            plan.spares = 1;
            plan.roles.push(Role::Operator(Operator {
                machines: plan.nodes + plan.spares,
                min_replication: 3,
            }));
        }
        for stop in [Stop::Graceful, Stop::Kill, power_loss(rng)] {
            plan.add(Fault::Stop(stop), rng);
        }
        for _ in 0..rng.within(0..3) {
            plan.add(rng.pick(FAULTS)(rng), rng);
        }
        // A leader indexes batches that are then truncated.
        let from = rng.within(500..2500);
        plan.actions.push(Action {
            during: from..from + 2000,
            fault: Fault::Partition(Cut::Isolate),
            target: Target::LeaderOf("t0"),
        });
        plan.damage_indexes(rng);
        plan
    }

    /// On all nodes just before each start, and now and then on some.
    fn damage_indexes(&mut self, rng: &Rng) {
        let is_stop = |action: &&Action| matches!(action.fault, Fault::Stop(_));
        let stops = self.actions.iter().filter(is_stop);
        for at in Vec::from_iter(stops.map(|stop| stop.during.end - 20)) {
            self.actions.push(Action {
                during: at..at,
                fault: Fault::DamageIndexes,
                target: Target::All,
            });
        }
        for _ in 0..rng.within(8..24) {
            self.add(Fault::DamageIndexes, rng);
        }
    }
}
