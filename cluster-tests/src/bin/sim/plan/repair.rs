//! The plans of `--repair`: damage to all replicas at once, I/O errors, a lost volume and a lost majority.

use imprint_raft::disk::sim::{Call, Loss};

use super::{Action, Cut, Fault, Plan, Target, Topic, power_loss};
use crate::faults::batches::{Damage, Segments};
use crate::workload::Role;
use crate::world::io_errors::FailingChange;
use crate::world::{Host, Millis, Rng, Stop};

/// The topics, by their replicas.
const THREE: &str = "three";
pub(crate) const ONE: &str = "one";

/// No segment closes in a run.
const LONG_SEGMENTS: &[(&str, &str)] = &[("segment_bytes", "1MiB")];
/// Long enough for every node to stop, and for its disk to be damaged after that.
const DOWN: Millis = 500;

pub(crate) struct RepairPlan {
    pub(crate) plan: Plan,
    pub(crate) damages: Vec<(Millis, Damage)>,
    pub(crate) loses_volume_at: Option<Millis>,
    /// That does not happen to this node.
    pub(crate) keeps_volume: Option<Host>,
    /// Once the damage is repaired, all nodes but one are lost for good.
    pub(crate) loses_majority: bool,
    pub(crate) scrubs: bool,
    /// Otherwise even the newest batches are read from disk.
    pub(crate) caches_tail: bool,
}

impl RepairPlan {
    /// Three nodes and one topic.
    fn calm(roles: &[Role], duration: Millis) -> Self {
        let mut plan = Plan::calm(roles, duration);
        plan.topics[0].name = THREE.into();
        Self {
            plan,
            damages: Vec::new(),
            loses_volume_at: None,
            keeps_volume: None,
            loses_majority: false,
            scrubs: true,
            caches_tail: true,
        }
    }

    pub(crate) fn draw(rng: &Rng) -> Self {
        let roles = [Role::ZeroProducer, Role::ZeroSender, Role::Reader];
        let mut it = Self::calm(&roles, rng.within(1500..2500));
        (it.scrubs, it.caches_tail) = (rng.one_in(2), rng.one_in(2));
        it.loses_majority = rng.one_in(3);
        if rng.one_in(4) {
            it.plan.topic_settings = LONG_SEGMENTS;
        }
        if it.loses_majority || rng.one_in(2) {
            it.plan.topics.push(Topic {
                name: ONE.into(),
                replication: 1,
                ..it.plan.topics[0].clone()
            });
        }
        it.add_clients(rng);
        for _ in 0..rng.pick(&[1, 2, 2]) {
            it.add_damage(rng);
        }
        it.add_io_errors(rng);
        it.add_other_faults(rng);
        if rng.one_in(4) {
            it.loses_volume_at = Some(rng.within(1000..it.plan.duration - 500));
        }
        // Beside other damage, a lost tail could take a batch's last copy.
        match rng.one_in(8) {
            true => damaged_write_ahead_logs(rng),
            false => it,
        }
    }

    fn add_clients(&mut self, rng: &Rng) {
        let roles = &mut self.plan.roles;
        // It adds the eight Raft groups of an internal topic.
        if self.loses_majority || rng.one_in(6) {
            roles.push(Role::GaplessMember);
        }
        // The model follows a forced recovery only from offset 0.
        if !self.loses_majority && rng.one_in(3) {
            roles.push(Role::Trimmer);
        }
        roles.extend(rng.one_in(4).then_some(Role::Duplicator));
    }

    /// The nodes keep running, or all stop before the damage, or one restarts after it.
    fn add_damage(&mut self, rng: &Rng) {
        let damage = Damage {
            segments: rng.pick(&[Segments::Active, Segments::OneClosed, Segments::All]),
            per_replica: rng.within(1..5),
            overlaps: rng.one_in(3),
            spares_last: false,
        };
        let (at, stop) = (
            self.plan.duration,
            rng.pick(&[Stop::Graceful, Stop::Kill, power_loss(rng)]),
        );
        self.damages.push((at + DOWN / 2, damage));
        match rng.within(0..5) {
            0 | 1 => self.stop(Target::All, stop, at),
            2 => self.stop(Target::Leader, stop, at + DOWN),
            _ => {}
        }
        self.plan.duration = at + 2 * DOWN + rng.within(300..1500);
    }

    fn stop(&mut self, target: Target, how: Stop, at: Millis) {
        self.plan.actions.push(Action {
            during: at..at + DOWN,
            fault: Fault::Stop(how),
            target,
        });
    }

    fn add_io_errors(&mut self, rng: &Rng) {
        if rng.one_in(3) {
            self.plan.add(Fault::FailingReads, rng);
        }
        for _ in 0..rng.pick(&[0, 0, 1, 2, 3]) {
            let call = rng.pick(&[
                Call::Write,
                Call::Write,
                Call::Sync,
                Call::Sync,
                Call::SyncDir,
            ]);
            let change = FailingChange {
                call,
                after: rng.within(0..if call == Call::SyncDir { 2 } else { 8 }),
                exit: rng.pick(&[Stop::Kill, power_loss(rng)]),
            };
            self.plan.add(Fault::FailingChange(change), rng);
        }
    }

    fn add_other_faults(&mut self, rng: &Rng) {
        for _ in 0..rng.within(0..3) {
            let faults = [
                Fault::Stop(power_loss(rng)),
                Fault::Stop(Stop::Kill),
                Fault::Pause,
                Fault::ResetConnections,
                Fault::SlowDisk { ms: 40 },
                Fault::Partition(Cut::Isolate),
                Fault::Partition(Cut::OnePeer),
            ];
            self.plan.add(rng.pick(&faults), rng);
        }
    }
}

/// Each replica's active segment has two holes, all six different, so a repair is kept while it is incomplete. The last batch is one
/// idempotent message, which ends in zeros.
pub(crate) fn holes_before_zeros(_: &Rng) -> RepairPlan {
    const WRITTEN_BY: Millis = 3000;
    let mut it = RepairPlan::calm(&[Role::ZeroProducer], WRITTEN_BY + 3 * DOWN);
    it.plan.topic_settings = LONG_SEGMENTS;
    it.plan.idle = WRITTEN_BY..it.plan.duration;
    it.stop(Target::All, Stop::Graceful, WRITTEN_BY + DOWN);
    let damage = Damage {
        segments: Segments::Active,
        per_replica: 2,
        overlaps: false,
        spares_last: true,
    };
    it.damages.push((WRITTEN_BY + DOWN + DOWN / 2, damage));
    it
}

/// The leader's sync fails as soon as another node has a new volume. Neither of the two may vote until it has caught up with a leader.
pub(crate) fn suspect_beside_new_volume(_: &Rng) -> RepairPlan {
    const LEADER: Host = Host(1);
    let mut it = RepairPlan::calm(&[Role::ZeroSender; 3], 3500);
    (it.loses_volume_at, it.keeps_volume) = (Some(400), Some(LEADER));
    let change = FailingChange {
        call: Call::Sync,
        after: 0,
        exit: Stop::Kill,
    };
    it.plan = it.plan.with(
        Fault::FailingChange(change),
        Target::Node(LEADER),
        500..3500,
    );
    it
}

/// Two nodes acknowledge batches that the third misses. In a power loss one of the two loses them, and its write-ahead log and the
/// third's are damaged. Those two start first, or else with the one that has the last copy.
pub(crate) fn damaged_write_ahead_logs(rng: &Rng) -> RepairPlan {
    // Node 1 leads.
    let [loser, keeper, lagger] = rng.pick(&[[1, 2, 3], [1, 3, 2], [2, 1, 3]]).map(Host);
    let (at, late) = (rng.within(30..60) * 20, rng.pick(&[0, 5000, 5000]));
    let mut it = RepairPlan::calm(&[Role::ZeroSender; 3], at + DOWN + late + 1000);
    let (stop, damaged_at) = (Fault::Stop(Stop::PowerLoss(Loss::DropAll)), at + DOWN / 2);
    let damage = |host| (Fault::DamageWal, host, damaged_at..damaged_at);
    let mut faults = vec![
        (Fault::Partition(Cut::Isolate), lagger, at - 200..damaged_at),
        (Fault::DoomsWrites, loser, at - 200..at),
        (stop, loser, at..at + DOWN),
        (stop, lagger, at..at + DOWN),
        (stop, keeper, at..at + DOWN + late),
        damage(loser),
        damage(lagger),
    ];
    faults.extend(rng.one_in(3).then(|| damage(keeper)));
    for (fault, host, during) in faults {
        it.plan = it.plan.with(fault, Target::Node(host), during);
    }
    it
}
