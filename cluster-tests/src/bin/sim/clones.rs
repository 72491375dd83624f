//! A run in which all disks are copied, and the copy starts on a network of its own with the same bucket (I27).
//!
//! The copy runs beside its original, or after the original has stopped. Both write and trim, under faults of the bucket and the
//! machines. In the end an operator resumes each cluster that has paused, and both must serve their records.

use std::cell::Cell;
use std::rc::Rc;

use tokio::task::JoinHandle;

use crate::check::Invariant::{self, Custody, Liveness};
use crate::check::custody::Watch;
use crate::check::{Model, audit};
use crate::history::{note, require};
use crate::plan::{TROUBLES, power_loss};
use crate::workload::archive::{self, Archive};
use crate::workload::{Activity, Actor, Shared};
use crate::world::bucket::{Site, Trouble};
use crate::world::{Host, Millis, Rng, Stop, World, now};

const NODES: u64 = 3;
const OBSERVE_EVERY: Millis = 40;
const PATIENCE: Millis = 40_000;
/// The shortest sweep interval at which a delete needs a proof from after its object was first found.
const SETTINGS: [(&str, &str); 3] = [
    ("tier.sweep_interval", "2s"),
    ("tier.timeout", "2s"),
    ("tier.cache_bytes", "256KiB"),
];

struct Cluster {
    world: World,
    shared: Rc<Shared>,
    archive: Rc<Archive>,
    writer: Option<JoinHandle<()>>,
}

enum Fault {
    Bucket(Trouble),
    Crash,
}

struct Run {
    /// By [`Site`].
    clusters: Vec<Cluster>,
    /// With the time at which each ends.
    faults: Vec<(Millis, Site, Host, Fault)>,
    watch: Watch,
    rng: Rng,
}

/// Returns only if every invariant has held.
pub fn run(seed: u64) {
    let rng = Rng::new(seed);
    let mut run = Run::start(&rng);
    run.pass(rng.within(1500..4000), true);

    note!("the disks are copied");
    let original = &run.clusters[0];
    let (copy, archive) = (
        original.world.copy(&settings(), &rng),
        original.archive.copy(),
    );
    run.watch.note_copy(&original.world);
    run.pass(rng.within(rng.pick(&[0..500, 500..6000])), true);
    let is_after = rng.one_in(2);
    if is_after {
        run.set_stopped(Site::Original, true);
    }
    note!("the copy starts");
    run.watch.note_start(&run.clusters[0].world);
    run.clusters.push(Cluster::new(copy, archive));
    run.start_writer(Site::Copy);
    run.pass(rng.within(3000..8000), true);
    if is_after {
        run.set_stopped(Site::Original, false);
        run.pass(rng.within(0..3000), true);
    }
    run.finish();
    // The process is about to exit, and nodes are not to be dropped outside of a crash.
    std::mem::forget(run);
}

/// Every node asks the wrong bucket while a client reads records that only the right one has. There is no copy.
pub(crate) fn read_from_wrong_bucket(seed: u64) {
    let (mut run, site) = (Run::start(&Rng::new(seed)), Site::Original);
    run.pass(1500, false);
    run.cluster(site).shared.activity.set(Activity::Over);
    run.wait(Liveness, |run| {
        let nodes = run.clusters[0].world.started();
        let mut replicas = nodes.flat_map(|(_, node)| node.groups.all());
        let keeps =
            replicas.any(|one| one.id() > 0 && one.history().tier_status().local_start == 0);
        keeps.then(|| "a replica evicts nothing".into())
    });
    // A restart empties the caches.
    run.set_stopped(site, true);
    run.pass(200, false);
    run.set_stopped(site, false);
    run.wait_until_ready(site);
    for host in run.cluster(site).world.nodes() {
        note!("fault on {host}: WrongBucket");
        let bucket = &run.cluster(site).world.bucket;
        bucket
            .lock()
            .troubles
            .push((site, host, Trouble::WrongBucket));
        run.faults.push((
            now() + 2000,
            site,
            host,
            Fault::Bucket(Trouble::WrongBucket),
        ));
    }
    run.call(site, "a record cannot be read", |actor, own| {
        archive::read_all(actor, own, None, site)
    });
    // The process is about to exit, and nodes are not to be dropped outside of a crash.
    std::mem::forget(run);
}

fn settings() -> [(&'static str, String); 3] {
    SETTINGS.map(|(name, value)| (name, value.to_owned()))
}

impl Cluster {
    fn new(world: World, archive: Archive) -> Self {
        Self {
            world,
            shared: Rc::default(),
            archive: Rc::new(archive),
            writer: None,
        }
    }
}

impl Run {
    /// Starts the original and its writer.
    fn start(rng: &Rng) -> Self {
        let world = World::new(NODES, 0, &settings(), rng, &rng.fork());
        let mut run = Self {
            clusters: vec![Cluster::new(world, Archive::default())],
            faults: Vec::new(),
            watch: Watch::default(),
            rng: rng.fork(),
        };
        run.wait_until_ready(Site::Original);
        run.call(Site::Original, "the topic was not created", |actor, _| {
            archive::set_up(actor)
        });
        run.start_writer(Site::Original);
        run
    }

    fn cluster(&mut self, site: Site) -> &mut Cluster {
        &mut self.clusters[site as usize]
    }

    fn advance(&mut self) {
        let until = now() + OBSERVE_EVERY;
        while now() < until {
            World::step_all(&mut Vec::from_iter(
                self.clusters.iter_mut().map(|one| &mut one.world),
            ));
        }
        for (_, site, host, fault) in
            Vec::from_iter(self.faults.extract_if(.., |one| one.0 <= now()))
        {
            note!("a fault on {site:?} {host} ends");
            let world = &mut self.cluster(site).world;
            match fault {
                Fault::Bucket(trouble) => world.bucket.lock().end_trouble(site, host, trouble),
                Fault::Crash => world.machine(host).allow_start(),
            }
        }
        for cluster in &self.clusters {
            self.watch.observe(&cluster.world);
        }
    }

    fn pass(&mut self, time: Millis, with_faults: bool) {
        let until = now() + time;
        while now() < until {
            if with_faults && self.rng.one_in(40) {
                self.add_fault();
            }
            self.advance();
        }
    }

    fn add_fault(&mut self) {
        let rng = self.rng.fork();
        let site = rng.pick(&[Site::Original, Site::Copy][..self.clusters.len()]);
        let (end, world) = (
            now() + rng.within(200..4000),
            &mut self.clusters[site as usize].world,
        );
        // An altered object would be uploaded again, and the other cluster would lose the first upload.
        let trouble = rng.pick(&[
            Trouble::WrongBucket,
            Trouble::NoSuchBucket,
            rng.pick(&TROUBLES),
        ]);
        let is_crash = trouble == Trouble::Garbles || rng.one_in(4);
        let hosts = match rng.one_in(2) {
            true => world.nodes(),
            false => vec![rng.pick(&world.nodes())],
        };
        for host in hosts {
            let fault = if is_crash {
                note!("fault on {site:?} {host}: a crash");
                world
                    .machine(host)
                    .stop(rng.pick(&[Stop::Kill, power_loss(&rng)]));
                Fault::Crash
            } else {
                note!("fault on {site:?} {host}: {trouble:?}");
                world.bucket.lock().troubles.push((site, host, trouble));
                Fault::Bucket(trouble)
            };
            self.faults.push((end, site, host, fault));
        }
    }

    fn set_stopped(&mut self, site: Site, is_stopped: bool) {
        note!("{site:?} is stopped: {is_stopped}");
        let cluster = self.cluster(site);
        cluster.shared.activity.set(if is_stopped {
            Activity::Idle
        } else {
            Activity::Busy
        });
        for machine in &mut cluster.world.machines {
            match is_stopped {
                true => machine.stop(Stop::Kill),
                false => machine.allow_start(),
            }
        }
    }

    fn wait(&mut self, invariant: Invariant, unmet: impl Fn(&Self) -> Option<String>) {
        let deadline = now() + PATIENCE;
        while let Some(what) = unmet(self) {
            require!(invariant, now() < deadline, "{what}");
            self.advance();
        }
    }

    fn wait_until_ready(&mut self, site: Site) {
        let model = Model::default();
        self.wait(Liveness, |run| {
            audit::unmet_readiness(&run.clusters[site as usize].world, &model)
        });
    }

    fn spawn<F: Future<Output = ()> + 'static>(
        &mut self,
        site: Site,
        client: impl FnOnce(Actor, Rc<Archive>) -> F,
    ) -> JoinHandle<()> {
        let (rng, cluster) = (self.rng.fork(), self.cluster(site));
        let actor = Actor::new(&cluster.world, &cluster.shared, false, rng);
        note!("{actor} is a client of {site:?}");
        cluster
            .world
            .spawn_client(client(actor, Rc::clone(&cluster.archive)))
    }

    fn start_writer(&mut self, site: Site) {
        let writer = self.spawn(site, |actor, archive| archive::write(actor, archive, site));
        self.cluster(site).writer = Some(writer);
    }

    fn call<F: Future<Output = ()> + 'static>(
        &mut self,
        site: Site,
        otherwise: &str,
        client: impl FnOnce(Actor, Rc<Archive>) -> F,
    ) {
        let task = self.spawn(site, client);
        self.wait(Liveness, |_| {
            (!task.is_finished()).then(|| format!("{site:?}: {otherwise}"))
        });
    }

    fn is_paused(&mut self, site: Site) -> bool {
        let is_paused = Rc::new(Cell::new(false));
        let ask = |actor, _| archive::ask_if_paused(actor, Rc::clone(&is_paused));
        self.call(site, "the cluster does not answer", ask);
        is_paused.get()
    }

    fn finish(&mut self) {
        self.faults.iter_mut().for_each(|fault| fault.0 = 0);
        self.advance();
        note!("healed");
        Site::ALL
            .into_iter()
            .for_each(|site| self.wait_until_ready(site));
        let (is_stale, deadline) = (self.watch.copy_is_stale(), now() + PATIENCE);
        while !(self.is_paused(Site::Copy) || !is_stale && self.is_paused(Site::Original)) {
            require!(
                Custody,
                now() < deadline,
                "two clusters go on with one prefix"
            );
            self.pass(300, false);
        }
        let paused = Site::ALL.map(|site| self.is_paused(site));
        note!("audit: the copy is stale: {is_stale}; paused: {paused:?}");
        require!(
            Custody,
            !(is_stale && paused[0]),
            "a stale copy has paused its original"
        );

        for cluster in &self.clusters {
            cluster.shared.activity.set(Activity::Over);
        }
        self.wait(Liveness, |run| {
            let mut writers = run.clusters.iter().filter_map(|one| one.writer.as_ref());
            (!writers.all(JoinHandle::is_finished)).then(|| "a writer has not finished".into())
        });
        // A pause may still be on its way.
        let deadline = now() + PATIENCE;
        while let Some(site) = Site::ALL
            .into_iter()
            .find(|site| !Watch::has_uploaded_all(&self.clusters[*site as usize].world))
        {
            require!(Liveness, now() < deadline, "{site:?} does not upload");
            self.call(site, "the cluster does not resume", |actor, _| {
                archive::resume(actor)
            });
            self.pass(500, false);
        }
        for (site, other) in [(Site::Original, Site::Copy), (Site::Copy, Site::Original)] {
            // An owner deletes what it has trimmed, also of the records from before the copy.
            let was_owner = other == Site::Original || !is_stale;
            let lost = was_owner.then(|| Rc::clone(&self.cluster(other).archive));
            self.call(site, "a record cannot be read", |actor, own| {
                archive::read_all(actor, own, lost, site)
            });
        }
    }
}
