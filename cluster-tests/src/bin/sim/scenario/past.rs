//! Gives a cluster a past before its faults begin: replicas leave running nodes and return, and a node gets a new volume.

use std::cell::RefCell;
use std::rc::Rc;

use imprint_raft::disk::Disk;
use imprint_raft::disk::sim::Call;

use super::{PATIENCE, Scenario};
use crate::check::Invariant::{Convergence, Liveness, RecordedOffsets};
use crate::check::{audit, lives};
use crate::history::note;
use crate::plan::Plan;
use crate::workload::past::{self, SCRATCH};
use crate::workload::{Activity, Actor};
use crate::world::drive::{Pauses, group_dir};
use crate::world::{Host, Millis, Rng, Stop, now};

/// Long enough for a node to report the replica that waits for the job, and for a topic's creation after that.
const HANG: Millis = 9000;
/// A checkpoint is flushed within 100 ms of the last write, which a client with an open transaction may still owe.
pub(super) const RECORDED_WITHIN: Millis = 5000;

impl Scenario {
    pub(super) fn finish<F: Future<Output = ()> + 'static>(
        &mut self,
        what: &str,
        work: impl FnOnce(Actor) -> F,
    ) {
        let task = self.world.spawn_client(work(self.actor()));
        self.join(Liveness, now() + PATIENCE, &[task], what);
    }

    pub(super) fn run_for(&mut self, time: Millis) {
        let until = now() + time;
        while now() < until {
            self.advance();
        }
    }

    /// Moves a replica away and back while the repair of its closed segments hangs. Only that partition may wait.
    pub(super) fn move_during_repair(&mut self, plan: &Plan, rng: &Rng) {
        self.finish("a topic takes no write", |actor| {
            past::create_topic(actor, SCRATCH, 3, 7)
        });
        self.wait(Convergence, now() + PATIENCE, audit::unmet_convergence);
        let leavers = Rc::<RefCell<Vec<Host>>>::default();
        let found = Rc::clone(&leavers);
        self.finish("no move is planned", async move |actor| {
            found.replace(past::leavers(&actor, SCRATCH).await);
        });
        let host = rng.pick(&leavers.borrow());
        let machine = self.world.machine(host);
        let node = machine.internals().expect("it has started");
        let id = node.core.controller().topics[SCRATCH].partitions[0].partition_id;
        let replica = node.groups.get(id).expect("it has converged");
        note!("{host} loses the closed segments of Raft group {id}");
        for segment in replica.journal().segments().iter().filter(|it| it.sealed) {
            let removed = machine.drive.disk.remove_file(&segment.path);
            removed.expect("a healthy disk");
        }
        drop(replica);
        // A repair makes sure of the directory before it writes.
        machine.drive.pause_next(Call::Create, group_dir(id), HANG);
        let drive = std::sync::Arc::clone(&machine.drive);
        self.wait(Liveness, now() + PATIENCE, |_, _| {
            (!drive.has_paused_job()).then(|| format!("{host} begins no repair"))
        });

        let began = now();
        let moves = past::leave_and_return(self.actor(), SCRATCH.into());
        let moves = self.world.spawn_client(moves);
        self.wait(Liveness, began + HANG, |world, _| {
            let is_named = world.machine_of(host).down_groups().contains(&id);
            (!is_named).then(|| format!("{host} does not report the replica that can't close"))
        });
        let nodes = plan.nodes as u32;
        self.finish("a topic is not created", |actor| {
            past::create_topic(actor, "beside", nodes, 1)
        });
        self.wait(Liveness, began + HANG, |world, _| {
            let node = world.machine_of(host).internals().expect("it has started");
            let beside = node.core.controller().topics.get("beside").cloned();
            let open = beside.and_then(|it| node.groups.get(it.partitions[0].partition_id));
            open.is_none()
                .then(|| format!("{host} opens no replica while another can't close"))
        });
        self.join(
            Liveness,
            now() + PATIENCE,
            &[moves],
            "the replica does not return",
        );
        self.wait(Convergence, now() + PATIENCE, audit::unmet_convergence);
    }

    /// The clients are at work, and disk jobs pause.
    pub(super) fn live_through_changes(&mut self, plan: &Plan, rng: &Rng) {
        for machine in &self.world.machines {
            machine.drive.set_pauses(Some(Pauses::new(20, rng)));
        }
        self.run_for(rng.within(300..1000));
        if rng.one_in(2) {
            self.replace_node(Host(1 + rng.within(0..plan.nodes)), rng);
        }
        for topic in &plan.topics {
            let name = topic.name.clone();
            self.finish("a replica does not return", |actor| {
                past::leave_and_return(actor, name)
            });
        }
        self.run_for(300);
        self.set_activity(Activity::Idle);
        self.wait(
            RecordedOffsets,
            now() + RECORDED_WITHIN,
            lives::unmet_checkpoints,
        );
        self.set_activity(Activity::Busy);
        for machine in &self.world.machines {
            machine.drive.set_pauses(None);
        }
    }

    /// Erases the volume of a node that is down, and lets it start.
    pub(super) fn start_on_new_volume(&mut self, host: Host) {
        assert!(!self.world.machine_of(host).is_running());
        for log in self.shared.model.borrow_mut().logs.values_mut() {
            log.remember_copies_of(host);
        }
        self.world.machine(host).drive.erase();
        self.observer.forget(host);
        self.world.machine(host).allow_start();
    }

    /// The other nodes keep running, with all that they remember of this one.
    fn replace_node(&mut self, host: Host, rng: &Rng) {
        note!("{host} loses its volume");
        let how = rng.pick(&[Stop::Kill, crate::plan::power_loss(rng)]);
        self.world.machine(host).stop(how);
        self.finish("a volume is not retired", |actor| {
            past::retire_volume(actor, host)
        });
        self.start_on_new_volume(host);
        self.wait(Liveness, now() + PATIENCE, |world, model| {
            let down = world.machine_of(host).down_groups();
            let renews =
                (!down.is_empty()).then(|| format!("{host} has not caught up in {down:?}"));
            audit::unmet_readiness(world, model).or(renews)
        });
    }
}
