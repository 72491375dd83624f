//! A run in which replicas are damaged, disks fail, and volumes or a majority are lost (I51, I52).

mod give_up;
mod majority;
mod volume;

use super::{PATIENCE, Scenario, Task};
use crate::check::Invariant::{
    Convergence, IntactIsReadable, Integrity, Liveness, NoRecordSkipped,
};
use crate::check::audit;
use crate::faults::batches::{Hit, Hits};
use crate::history::{self, note};
use crate::plan::repair::{ONE, RepairPlan};
use crate::workload::{Activity, Role, admin, repair};
use crate::world::{Machine, Rng, World, now};
use volume::VolumeLoss;

type Counts = Vec<(&'static str, usize)>;

/// Returns only if every invariant has held.
pub(crate) fn run(seed: u64, draw: fn(&Rng) -> RepairPlan) {
    let rng = Rng::new(seed);
    let drawn = draw(&rng.fork());
    let plan = &drawn.plan;
    let mut scenario = Scenario::new(new_world(&drawn, &rng), plan, rng);
    scenario.set_up(plan);
    let (members, others): (Vec<Role>, Vec<Role>) =
        plan.roles.iter().partition(|role| role.is_endless());
    let mut endless = scenario.start_clients(&members, false);
    let mut clients = scenario.start_clients(&others, false);
    scenario.inject_damage_and_faults(&drawn);
    scenario.await_repairs();
    let mut counts = scenario.count_faults(&drawn);
    let mut cuts = majority::Cuts::default();
    if drawn.loses_majority {
        cuts = scenario.lose_majority();
        clients = scenario.start_clients(&others, false);
        endless = scenario.start_clients(&members, false);
        scenario.regrow();
    }
    counts.extend(cuts.counts());
    scenario.recover(&clients);
    if !endless.is_empty() {
        scenario.wait(NoRecordSkipped, now() + PATIENCE, audit::unmet_delivery);
    }
    endless.iter().for_each(Task::abort);
    scenario.read_everything();
    scenario.audit();
    let has_single = plan.topics.iter().any(|topic| topic.name == ONE);
    let gaps = has_single.then(|| scenario.damage_only_replica(ONE));
    counts.push(("gaps that an operator left", gaps.unwrap_or(0)));
    scenario.shared.model.borrow().errors.audit();
    history::report_counts(&counts);
    // The process is about to exit, and nodes are not to be dropped outside of a crash.
    std::mem::forget(scenario);
}

fn new_world(drawn: &RepairPlan, rng: &Rng) -> World {
    let plan = &drawn.plan;
    note!(
        "{:?}, {:?}, scrub {}, tail cache {}",
        plan.topics,
        plan.topic_settings,
        drawn.scrubs,
        drawn.caches_tail
    );
    let mut world = World::new(plan.nodes, 0, &plan.node_settings(), rng, &rng.fork());
    for machine in &mut world.machines {
        if !drawn.caches_tail {
            machine.config.storage.tail_cache_bytes = 1 << 10;
        }
        if !drawn.scrubs {
            machine.config.storage.scrub_bytes_per_second = 0;
        }
    }
    world
}

impl Scenario {
    fn inject_damage_and_faults(&mut self, drawn: &RepairPlan) {
        let mut damages = drawn.damages.clone();
        let mut loss = drawn
            .loses_volume_at
            .map(|at| VolumeLoss::new(self, at, drawn.keeps_volume));
        self.inject_faults_and(&drawn.plan, |scenario, time| {
            for (_, damage) in damages.extract_if(.., |(at, _)| *at <= time) {
                damage.inject(&mut scenario.shared.model.borrow_mut(), &scenario.rng);
            }
            if let Some(loss) = &mut loss {
                loss.proceed(scenario, time);
            }
        });
        if let Some(loss) = loss {
            loss.finish(self, drawn.plan.duration);
        }
    }

    /// Reads come first, so that nothing but they and the scrub tell the nodes of the damage.
    fn await_repairs(&mut self) {
        self.set_activity(Activity::Idle);
        self.wait(Liveness, now() + PATIENCE, audit::unmet_start);
        self.world.network.lock().flush();
        let healed = now();
        note!("the faults have ended");
        self.read_everything();
        note!("everything was read after {} ms", now() - healed);
        let verify = self.world.spawn_client(admin::verify(self.actor()));
        let differs = "verify does not find the replicas equal";
        self.join(Convergence, now() + PATIENCE, &[verify], differs);
        self.wait(Convergence, now() + PATIENCE, audit::unmet_convergence);
        self.wait(Integrity, now() + PATIENCE, |_, model| {
            Hits::unmet_repairs(model)
        });
        note!("everything was repaired after {} ms", now() - healed);
        self.set_activity(Activity::Busy);
    }

    fn read_everything(&mut self) {
        let partitions = self.shared.model.borrow().partitions();
        let readers = Vec::from_iter(partitions.into_iter().map(|partition| {
            let unread = format!("{partition} has a batch that can't be read");
            let reader = repair::read_everything(self.actor(), partition);
            (self.world.spawn_client(reader), unread)
        }));
        let deadline = now() + PATIENCE;
        for (reader, unread) in readers {
            self.join(IntactIsReadable, deadline, &[reader], &unread);
        }
    }

    fn count_faults(&self, drawn: &RepairPlan) -> Counts {
        let model = self.shared.model.borrow();
        let hits = |is_counted: fn(&&Hit) -> bool| model.hits.all.iter().filter(is_counted).count();
        let sum = |of: fn(&Machine) -> usize| self.world.machines.iter().map(of).sum();
        let singles = model.partitions_with(|log| log.voters.len() == 1);
        vec![
            ("batches with a flipped bit", hits(|hit| !hit.is_zeroed)),
            ("batches with a zeroed run", hits(|hit| hit.is_zeroed)),
            ("damaged headers", hits(|hit| hit.is_in_header)),
            (
                "damaged batches in active segments",
                hits(|hit| hit.is_in_active),
            ),
            (
                "damaged batches in closed segments",
                hits(|hit| !hit.is_in_active),
            ),
            ("hits on every replica at once", model.hits.on_every_replica),
            ("partitions with one replica", singles.len()),
            ("failed reads", sum(|it| it.drive.io_errors().failed_reads)),
            (
                "failed writes and syncs",
                sum(|it| it.drive.io_errors().failed_changes),
            ),
            ("exits after an I/O error", sum(|it| it.exits)),
            (
                "exits that left suspect replicas",
                sum(|it| it.suspect_exits),
            ),
            (
                "replaced volumes",
                usize::from(drawn.loses_volume_at.is_some()),
            ),
        ]
    }
}
