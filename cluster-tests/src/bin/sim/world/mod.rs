//! Machines, the clients' host and the network between them, all on one thread.
//!
//! Time moves in steps. In a step each process runs alone up to the step's end; packets move between steps. A step ends
//! when the next packet or disk job is due, so idle time is cheap.

pub mod bucket;
pub mod drive;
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
pub use seams::{Millis, Rng, make_deterministic, now};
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
        let bucket = Arc::default();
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
            machines: hosts.iter().map(machine).collect(),
            network,
            bucket,
            clients: Process::new(),
        }
    }

    pub fn nodes(&self) -> Vec<Host> {
        self.machines.iter().map(|machine| machine.host).collect()
    }

    pub fn machine(&mut self, host: Host) -> &mut Machine {
        &mut self.machines[host.0 as usize - 1]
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

    pub fn step(&mut self) {
        self.bucket.lock().apply_late_requests();
        let next_packet = self.network.lock().deliver();
        let jobs = self.machines.iter().filter_map(Machine::next_disk_job);
        let next = jobs.chain(next_packet).min();
        let end = next
            .unwrap_or(Millis::MAX)
            .clamp(now() + SHORTEST_STEP, now() + LONGEST_STEP);
        for machine in &mut self.machines {
            machine.run_until(end);
        }
        self.clients.run_until(end);
        seams::set_now(end);
    }
}
