//! A node loses its volume while other faults go on, and an operator replaces it.
//!
//! The controller needs both other voters to accept the new volume, and a suspect one does not vote. So no node is suspect until then.

use crate::check::Invariant::Liveness;
use crate::history::{note, require};
use crate::plan::power_loss;
use crate::scenario::{PATIENCE, Scenario, Task};
use crate::workload::past;
use crate::world::{Host, Machine, Millis, Stop, World, now};

/// Longer than any plan. A marker that is still there names no replica: the node failed before it had opened one.
const CAUGHT_UP_WITHIN: Millis = 15_000;

pub(super) struct VolumeLoss {
    host: Host,
    stage: Stage,
}

enum Stage {
    Planned { at: Millis },
    Stopping,
    Retiring(Task),
    Joining,
    Replaced,
}

fn may_be_suspect(machine: &Machine) -> bool {
    machine.drive.has_marker("suspect") || machine.drive.io_errors().allowed_exit().is_some()
}

fn spare_changes(world: &World, spares: bool) {
    for machine in &world.machines {
        machine.drive.io_errors().spares_changes = spares;
    }
}

impl VolumeLoss {
    /// Picks a node that has no partition's only replica, and is not `spared`.
    pub(super) fn new(scenario: &Scenario, at: Millis, spared: Option<Host>) -> Self {
        let (mut model, mut hosts) = (scenario.shared.model.borrow_mut(), scenario.world.nodes());
        for log in model.logs.values().filter(|log| log.voters.len() == 1) {
            hosts.retain(|host| !log.voters.contains_key(host));
        }
        hosts.retain(|host| Some(*host) != spared);
        let host = scenario.rng.pick(&hosts);
        model.hits.doomed = Some(host);
        Self {
            host,
            stage: Stage::Planned { at },
        }
    }

    /// `time` counts from the start of the workload.
    pub(super) fn proceed(&mut self, scenario: &mut Scenario, time: Millis) {
        let (host, rng) = (self.host, &scenario.rng);
        let is_overdue = |at| time >= at + CAUGHT_UP_WITHIN;
        let is_any_suspect = || scenario.world.machines.iter().any(may_be_suspect);
        match &self.stage {
            Stage::Planned { at } if *at <= time && (is_overdue(*at) || !is_any_suspect()) => {
                spare_changes(&scenario.world, true);
                note!("{host} loses its volume");
                let how = rng.pick(&[Stop::Kill, power_loss(rng)]);
                scenario.world.machine(host).stop(how);
                self.stage = Stage::Stopping;
            }
            // A node that learns of its retirement exits, which only an I/O error may cause here.
            Stage::Stopping if !scenario.world.machine_of(host).is_running() => {
                let retire = past::retire_volume(scenario.actor(), host);
                self.stage = Stage::Retiring(scenario.world.spawn_client(retire));
            }
            Stage::Retiring(task) if task.is_finished() => {
                scenario.start_on_new_volume(host);
                scenario.shared.model.borrow_mut().hits.doomed = None;
                self.stage = Stage::Joining;
            }
            Stage::Joining if scenario.world.machine_of(host).drive.has_marker("renewed") => {
                spare_changes(&scenario.world, false);
                self.stage = Stage::Replaced;
            }
            _ => {}
        }
    }

    /// The other faults have ended, at this `time` of the workload.
    pub(super) fn finish(mut self, scenario: &mut Scenario, time: Millis) {
        let (began, deadline) = (now() - time, now() + PATIENCE);
        while !matches!(self.stage, Stage::Replaced) {
            require!(Liveness, now() < deadline, "a volume is not replaced");
            scenario.advance();
            self.proceed(scenario, now() - began);
        }
    }
}
