//! What can be done to the cluster, and how each fault is undone.

pub(crate) mod batches;
pub mod indexes;
mod state_machines;
mod wal;

use crate::check::{HeaderHarm, Model};
use crate::history::note;
use crate::world::bucket::Trouble;
use crate::world::drive::{CAPACITY_BYTES, Pauses, Stall};
use crate::world::io_errors::FailingChange;
use crate::world::{Host, Link, Machine, Millis, Rng, Stop, World};

#[derive(Debug, Clone, Copy)]
pub enum Fault {
    Stop(Stop),
    /// SIGSTOP: the kernel still accepts connections and bytes.
    Pause,
    Partition(Cut),
    ResetConnections,
    Delay {
        ms: Millis,
    },
    Bandwidth {
        bytes_per_ms: u64,
    },
    ClockSkew {
        ms: i64,
    },
    SlowDisk {
        ms: Millis,
    },
    /// Disk jobs pause between their calls, each time for up to this long.
    PausingJobs {
        ms: Millis,
    },
    FullDisk {
        free_bytes: u64,
    },
    /// The next write of a manifest finds no space, and the node is killed this much later. It starts again at once, with committed
    /// entries that its manifest lacks.
    ManifestStall {
        ms: Millis,
    },
    BitFlip,
    DamageIndexes,
    /// In a partition with several replicas that is not compacted.
    DamageHeader(HeaderHarm),
    DamageStateMachines,
    DamageInternalTopic(&'static str),
    /// What the disk takes from now on is lost with the next [`Fault::DamageWal`].
    DoomsWrites,
    /// Of a node that is down.
    DamageWal,
    /// A quarter of the reads of replicas' files fail.
    FailingReads,
    FailingChange(FailingChange),
    Bucket(Trouble),
    DiskStall(Stall),
    /// The connections that the node dials to its peers are dropped.
    CannotDial,
    CannotDialOnePeer,
    /// Those that its peers dial to it are.
    CannotAccept,
    /// One of its connections with a peer.
    HangingConnection,
    /// Packets above the usual MTU are lost between the node and its peers.
    BlackHole {
        outbound: bool,
        inbound: bool,
    },
    /// Its links to its peers are cut and whole in turns.
    Flap {
        every: Millis,
    },
    Starve,
}

/// Which links of a node are cut. Clients still reach it, except with `Clients`.
#[derive(Debug, Clone, Copy)]
pub enum Cut {
    Isolate,
    /// With as many peers on its side as still make a minority.
    Minority,
    Inbound,
    Outbound,
    OnePeer,
    AllButOnePeer,
    /// Requests arrive and replies do not.
    Clients,
}

#[derive(Debug, Clone, Copy)]
pub enum Target {
    Node(Host),
    /// The leader of a random partition, at the moment of the fault.
    Leader,
    /// The leader of the longest partition of a topic, which need not be in the plan.
    LeaderOf(&'static str),
    Controller,
    All,
}

pub type Undo = Box<dyn FnOnce(&mut World)>;
type Links = Vec<(Host, Host)>;

impl Target {
    pub fn resolve(self, world: &World, model: &Model, rng: &Rng) -> Vec<Host> {
        let raft_group = match self {
            Self::Node(host) => return vec![host],
            Self::All => return world.nodes(),
            Self::Leader => Some(rng.pick(&model.partitions()).id),
            Self::Controller => Some(0),
            Self::LeaderOf(topic) => longest_partition(world, topic),
        };
        let leader = raft_group.and_then(|id| world.leader(id));
        vec![leader.unwrap_or_else(|| rng.pick(&world.nodes()))]
    }
}

fn longest_partition(world: &World, topic: &str) -> Option<u64> {
    let longest = world.started().filter_map(|(_, node)| {
        let state = node.core.controller();
        let partitions = state.topics.get(topic)?.partitions.iter();
        let replicas = partitions.filter_map(|one| node.groups.get(one.partition_id));
        replicas.map(|one| (one.commit_offset(), one.id())).max()
    });
    longest.max().map(|(_, id)| id)
}

fn one_way(from: &[Host], to: &[Host]) -> Links {
    from.iter()
        .flat_map(|a| to.iter().map(|b| (*a, *b)))
        .collect()
}

fn both_ways(a: &[Host], b: &[Host]) -> Links {
    [one_way(a, b), one_way(b, a)].concat()
}

impl Cut {
    fn links(self, host: Host, peers: &[Host]) -> Links {
        match self {
            Self::Isolate => both_ways(&[host], peers),
            Self::Minority => {
                let (near, far) = peers.split_at(peers.len() / 2 - 1);
                both_ways(&[&[host], near].concat(), far)
            }
            Self::Inbound => one_way(peers, &[host]),
            Self::Outbound => one_way(&[host], peers),
            Self::OnePeer => both_ways(&[host], &peers[..1]),
            Self::AllButOnePeer => both_ways(&[host], &peers[1..]),
            Self::Clients => vec![(host, Host::CLIENTS)],
        }
    }
}

fn on_links(world: &World, links: Links, apply: impl Fn(&mut Link), undo: fn(&mut Link)) -> Undo {
    for &(from, to) in &links {
        apply(world.network.lock().link(from, to));
    }
    Box::new(move |world| {
        for (from, to) in links {
            undo(world.network.lock().link(from, to));
        }
    })
}

impl Fault {
    pub fn inject(self, host: Host, world: &mut World, model: &mut Model, rng: &Rng) -> Undo {
        let mut peers = world.nodes();
        peers.retain(|peer| *peer != host);
        let first = rng.index(peers.len());
        peers.rotate_left(first);
        let all_links = both_ways(&[host], &peers);
        let later =
            |undo: fn(&mut Machine)| -> Undo { Box::new(move |world| undo(world.machine(host))) };
        match self {
            Self::Stop(how) => {
                world.machine(host).stop(how);
                later(Machine::allow_start)
            }
            Self::Pause => {
                world.machine(host).pause();
                later(Machine::resume)
            }
            Self::Partition(cut) => {
                let links = cut.links(host, &peers);
                note!("cut {links:?}");
                on_links(world, links, |link| link.cuts += 1, |link| link.cuts -= 1)
            }
            Self::ResetConnections => {
                world.network.lock().reset_connections(host);
                later(|_| {})
            }
            Self::Delay { ms } => on_links(
                world,
                all_links,
                |link| link.delay = ms,
                |link| link.delay = 0,
            ),
            Self::Bandwidth { bytes_per_ms } => {
                let limit = |link: &mut Link| link.bytes_per_ms = Some(bytes_per_ms);
                on_links(world, all_links, limit, |link| link.bytes_per_ms = None)
            }
            Self::ClockSkew { ms } => {
                world.machine(host).clock.set_skew(ms);
                later(|machine| machine.clock.set_skew(0))
            }
            Self::SlowDisk { ms } => {
                world.machine(host).drive.set_extra_latency(ms);
                later(|machine| machine.drive.set_extra_latency(0))
            }
            Self::PausingJobs { ms } => {
                world
                    .machine(host)
                    .drive
                    .set_pauses(Some(Pauses::new(ms, rng)));
                later(|machine| machine.drive.set_pauses(None))
            }
            Self::FullDisk { free_bytes } => {
                world.machine(host).drive.set_free_bytes(free_bytes);
                later(|machine| machine.drive.set_free_bytes(CAPACITY_BYTES))
            }
            Self::ManifestStall { ms } => {
                world.machine(host).drive.set_manifest_stall(Some(ms));
                later(|machine| machine.drive.set_manifest_stall(None))
            }
            Self::BitFlip => {
                let partition = rng.pick(&model.partitions());
                model.log(&partition).flip_bit(host, rng);
                let disk = &world.machine(host).drive.disk;
                if let Some(history) = model.histories.get_mut(&partition.id) {
                    history.flip_bit(host, disk, partition.id, rng);
                }
                if !model.has_compacted_transactions() {
                    model.transactions.flip_bits(disk, rng);
                }
                later(|_| {})
            }
            Self::DamageIndexes => {
                model.index_copies.damage(world, host, rng);
                later(|_| {})
            }
            Self::DamageHeader(harm) => {
                let partitions = model.partitions_with(|log| log.is_dense() && log.quorum > 1);
                model
                    .log(&rng.pick(&partitions))
                    .damage_header(host, harm, rng);
                later(|_| {})
            }
            Self::DamageStateMachines => {
                state_machines::damage(world, host, None, rng);
                later(|_| {})
            }
            Self::DamageInternalTopic(topic) => {
                state_machines::damage(world, host, Some(topic), rng);
                later(|_| {})
            }
            Self::DoomsWrites => {
                wal::doom_writes(world.machine(host));
                later(|_| {})
            }
            Self::DamageWal => {
                wal::damage(world.machine(host), model);
                later(|_| {})
            }
            Self::FailingReads => {
                world.machine(host).drive.io_errors().failing_reads = Some(rng.fork());
                later(|machine| machine.drive.io_errors().failing_reads = None)
            }
            Self::FailingChange(change) => {
                world.machine(host).drive.io_errors().failing_change = Some(change);
                later(|machine| machine.drive.io_errors().failing_change = None)
            }
            Self::DiskStall(stall) => {
                world.machine(host).drive.set_stall(Some(stall));
                later(|machine| machine.drive.set_stall(None))
            }
            Self::CannotDial | Self::CannotDialOnePeer | Self::CannotAccept => {
                let links = match self {
                    Self::CannotDial => one_way(&[host], &peers),
                    Self::CannotDialOnePeer => one_way(&[host], &peers[..1]),
                    _ => one_way(&peers, &[host]),
                };
                let drop_dials = |link: &mut Link| link.drops_dials = true;
                on_links(world, links, drop_dials, |link| link.drops_dials = false)
            }
            Self::HangingConnection => {
                world.network.lock().hang_connection(host);
                Box::new(|world| world.network.lock().end_hangs())
            }
            Self::BlackHole { outbound, inbound } => {
                let mut links = all_links;
                links.retain(|(from, _)| if *from == host { outbound } else { inbound });
                let limit = |link: &mut Link| link.max_segment_bytes = Some(1400);
                on_links(world, links, limit, |link| link.max_segment_bytes = None)
            }
            Self::Flap { every } => {
                let flap = |link: &mut Link| link.flaps_every = Some(every);
                on_links(world, all_links, flap, |link| link.flaps_every = None)
            }
            Self::Starve => {
                world.machine(host).is_starved = true;
                later(|machine| machine.is_starved = false)
            }
            Self::Bucket(trouble) => {
                let site = world.site;
                world.bucket.lock().troubles.push((site, host, trouble));
                Box::new(move |world| world.bucket.lock().end_trouble(site, host, trouble))
            }
        }
    }
}
