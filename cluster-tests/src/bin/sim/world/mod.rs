//! Machines, the clients' host and the network between them, of which one runs at a time.
//!
//! Time moves in steps. In a step each process runs alone up to the step's end; packets move between steps. A step ends
//! when the next packet or disk job is due, so idle time is cheap.

pub mod bucket;
pub mod drive;
pub(crate) mod io_errors;
mod job_thread;
mod machine;
mod net;
mod process;
mod seams;
mod sockets;

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinHandle;

pub use machine::{Internals, Machine, PEER_PORT, Service, Stop};
pub use net::{Link, Network};
use process::Process;
pub use process::running_host;
pub use seams::{EPOCH_US, Millis, Rng, make_deterministic, now};
pub use sockets::Interface;

pub const CLIENT_PORT: u16 = 7460;
pub const KAFKA_PORT: u16 = 9092;

const SHORTEST_STEP: Millis = 2;
/// Also the most that stepping adds to a packet's or a disk job's latency.
const LONGEST_STEP: Millis = 8;

/// A node's machine, by node id, or the machine of all clients.
#[derive(Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Host(pub u64);

impl Host {
    pub const CLIENTS: Self = Self(0);
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::CLIENTS => f.write_str("clients"),
            Self(node) => write!(f, "n{node}"),
        }
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub struct World {
    pub site: bucket::Site,
    pub machines: Vec<Machine>,
    pub network: Arc<Mutex<Network>>,
    pub bucket: Arc<Mutex<bucket::Store>>,
    clients: Process,
}

impl World {
    pub fn new(
        founders: u64,
        spares: u64,
        settings: &[(&str, String)],
        rng: &Rng,
        bucket_rng: &Rng,
    ) -> Self {
        let (site, bucket) = (bucket::Site::Original, Arc::default());
        Self::at(site, bucket, (founders, spares), settings, rng, bucket_rng)
    }

    /// Machines with snapshots of these disks, on a network of their own. They start with their first step.
    pub fn copy(&self, settings: &[(&str, String)], rng: &Rng) -> Self {
        let (bucket, nodes) = (Arc::clone(&self.bucket), self.machines.len() as u64);
        let copy = Self::at(
            bucket::Site::Copy,
            bucket,
            (nodes, 0),
            settings,
            rng,
            &rng.fork(),
        );
        for (from, to) in self.machines.iter().zip(&copy.machines) {
            from.drive.copy_to(&to.drive).expect("a healthy disk");
        }
        copy
    }

    fn at(
        site: bucket::Site,
        bucket: Arc<Mutex<bucket::Store>>,
        (founders, spares): (u64, u64),
        settings: &[(&str, String)],
        rng: &Rng,
        bucket_rng: &Rng,
    ) -> Self {
        let network = Arc::new(Mutex::new(Network::new(rng.fork())));
        let hosts: Vec<Host> = (1..=founders + spares).map(Host).collect();
        let machine = |&host: &Host| {
            let network = Arc::clone(&network);
            let mut seeds = hosts.clone();
            if host.0 <= founders {
                seeds.truncate(founders as usize);
            } else {
                seeds.retain(|seed| *seed != host);
                network.lock().power_on(host);
            }
            let access = bucket::Access {
                site,
                host,
                store: Arc::clone(&bucket),
                rng: bucket_rng.fork(),
            };
            Machine::new(
                Interface { host, network },
                access,
                &seeds,
                settings,
                rng.fork(),
            )
        };
        Self {
            site,
            machines: hosts.iter().map(machine).collect(),
            network,
            bucket,
            clients: Process::new(0),
        }
    }

    /// Adds a machine whose node forms a cluster of its own, on the same network.
    pub fn add_cluster_of_one(&mut self, settings: &[(&str, String)], rng: &Rng) -> Host {
        let (host, network) = (
            Host(self.machines.len() as u64 + 1),
            Arc::clone(&self.network),
        );
        let access = bucket::Access {
            site: self.site,
            host,
            store: Arc::clone(&self.bucket),
            rng: rng.fork(),
        };
        self.machines.push(Machine::new(
            Interface { host, network },
            access,
            &[host],
            settings,
            rng.fork(),
        ));
        host
    }

    pub fn nodes(&self) -> Vec<Host> {
        self.machines.iter().map(|machine| machine.host).collect()
    }

    pub fn machine(&mut self, host: Host) -> &mut Machine {
        &mut self.machines[host.0 as usize - 1]
    }

    pub fn machine_of(&self, host: Host) -> &Machine {
        &self.machines[host.0 as usize - 1]
    }

    /// The nodes that have started.
    pub fn started(&self) -> impl Iterator<Item = (&Machine, &Internals)> {
        self.machines
            .iter()
            .filter_map(|machine| Some((machine, machine.internals()?)))
    }

    /// The node that leads a Raft group in the highest term that has a leader.
    pub fn leader(&self, raft_group: u64) -> Option<Host> {
        let leaders = self.started().filter_map(|(machine, node)| {
            let replica = node.groups.get(raft_group)?;
            replica.is_leader().then(|| (replica.epoch(), machine.host))
        });
        leaders.max().map(|(_, host)| host)
    }

    pub fn spawn_client(&self, task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
        self.clients.tasks.spawn_local(task)
    }

    /// Ends every client, with the tasks that its library runs in the background.
    pub(crate) fn end_clients(&mut self) {
        self.clients = Process::new(0);
    }

    pub fn step(&mut self) {
        Self::step_all(&mut [self]);
    }

    /// Steps clusters that share the clock and the bucket.
    pub fn step_all(worlds: &mut [&mut Self]) {
        worlds[0].bucket.lock().apply_late_requests();
        let next = worlds.iter().filter_map(|world| {
            let next_packet = world.network.lock().deliver();
            let jobs = world.machines.iter().filter_map(Machine::next_disk_job);
            jobs.chain(next_packet).min()
        });
        let end = next
            .min()
            .unwrap_or(Millis::MAX)
            .clamp(now() + SHORTEST_STEP, now() + LONGEST_STEP);
        for world in worlds {
            for machine in &mut world.machines {
                machine.run_until(end);
            }
            world.clients.run_until(end);
        }
        seams::set_now(end);
    }
}
