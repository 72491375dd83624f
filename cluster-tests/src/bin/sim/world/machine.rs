//! One machine: a disk and a clock that last, and the node process that comes and goes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use imprint_node_base::config::{HostPort, NodeConfig, Settings};
use imprint_node_core::Core;
use imprint_node_server::node::{Node, NodeError, Seams};
use imprint_node_state::formation::FormationError;
use imprint_proto::ids::NodeId;
use imprint_raft::causes::with_causes;
use imprint_raft::consensus::Groups;
use imprint_raft::disk::sim::Loss;
use imprint_raft::disk::{FatalHook, Io};
use imprint_raft::meta::MemMeta;
use imprint_raft::seams::Entropy;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;

use super::bucket::Access;
use super::drive::{DATA_DIR, Drive};
use super::process::{Process, running_host, set_running_host};
use super::seams::SimClock;
use super::{CLIENT_PORT, Host, Interface, KAFKA_PORT, Millis, Rng, now};
use crate::check::Invariant;
use crate::history::{note, require};

pub const PEER_PORT: u16 = 7461;
const HTTP_PORT: u16 = 7462;

/// How long a crash waits for the disk change that it is meant to interrupt.
const CRASH_WITHIN: Millis = 150;

/// The time between the shared ticks of a node's timers.
const TICK: Millis = 100;

const STARVED_RUN: Millis = 50;
const STARVED_PERIOD: Millis = 400;

/// How a process ends.
#[derive(Debug, Clone, Copy)]
pub enum Stop {
    /// SIGTERM.
    Graceful,
    /// SIGKILL: connections close, and unsynced bytes stay in the page cache.
    Kill,
    /// The machine goes silent and loses unsynced bytes.
    PowerLoss(Loss),
}

/// Whether a machine's node is started, and restarted after a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    /// It has not been added yet.
    Spare,
    Member,
    /// It has just exited, since it found that it is not a member.
    Refused {
        had_joined: bool,
    },
    Removed,
}

/// What the checks see of a node that has started.
pub struct Internals {
    pub core: Arc<Core>,
    pub groups: Arc<Groups>,
}

impl Internals {
    /// The Raft groups of the controller and of internal topics.
    pub fn state_machines(&self) -> Vec<u64> {
        let state = self.core.controller();
        let internal = state.partitions().filter(|(topic, _)| topic.is_internal());
        let ids = internal.map(|(_, partition)| partition.partition_id);
        ids.chain([0]).collect()
    }

    pub(crate) fn raft_groups_of(&self, topic: &str) -> Vec<u64> {
        let state = self.core.controller();
        let own = state.partitions().filter(|(of, _)| of.name == topic);
        own.map(|(_, partition)| partition.partition_id).collect()
    }
}

struct Running {
    internals: Option<Internals>,
    started: oneshot::Receiver<Internals>,
    sigterm: Arc<Notify>,
    main: JoinHandle<()>,
    /// How it is about to end, and when at the latest.
    stopping: Option<(Stop, Millis)>,
    /// Handles that earlier processes leaked in reference cycles.
    leaked_files: usize,
    process: Process,
}

pub struct Machine {
    pub host: Host,
    pub service: Service,
    pub drive: Arc<Drive>,
    pub clock: Arc<SimClock>,
    /// For its next start.
    pub config: NodeConfig,
    /// For its next start too. A run never reaches the default.
    pub snapshot_after_entries: Option<u64>,
    settings: Settings,
    interface: Interface,
    bucket: Arc<Access>,
    rng: Rng,
    running: Option<Running>,
    /// How many faults keep the process down, and how many keep it frozen.
    stops: u32,
    pauses: u32,
    frozen: bool,
    /// The process runs only for [`STARVED_RUN`] of each [`STARVED_PERIOD`].
    pub is_starved: bool,
    /// How often its node has exited after an I/O error, and how often it had marked replicas as suspect by then.
    pub(crate) exits: usize,
    pub(crate) suspect_exits: usize,
    /// The files that its disk is about to go back to.
    pub(crate) earlier_files: Option<BTreeMap<PathBuf, Vec<u8>>>,
}

/// Default timing. Sizes are the smallest allowed, so that a short run reads from disk and meets the limits.
fn config(host: Host, seeds: &[Host]) -> NodeConfig {
    let id = NodeId(host.0);
    let mut config = NodeConfig::loopback(id, DATA_DIR.into(), CLIENT_PORT, PEER_PORT, HTTP_PORT);
    let seed = |seed: &Host| HostPort::new(seed.to_string(), PEER_PORT);
    config.seeds = seeds.iter().map(seed).collect();
    for listener in config.listeners.iter_mut().chain([&mut config.peer]) {
        listener.listen.host = host.to_string();
        listener.advertise.host = host.to_string();
    }
    config.http.host = host.to_string();
    config.storage.tail_cache_bytes = 64 << 10;
    config.storage.scrub_interval = Duration::from_secs(8);
    config.storage.retention_check = Duration::from_secs(2);
    config.limits.max_batch_bytes = 256 << 10;
    config.limits.max_poll_bytes = 64 << 10;
    config.limits.default_poll_bytes = 64 << 10;
    config.limits.stream_window = 64 << 10;
    config.limits.node_bytes = 1 << 20;
    config.limits.partition_bytes = 1 << 20;
    config.limits.connection_bytes = 1 << 20;
    config.limits.read_bytes = 1 << 20;
    config
}

fn settings(host: Host, planned: &[(&str, String)]) -> Settings {
    let kafka = format!("{host}:{KAFKA_PORT}");
    let mut pairs = vec![("storage.wal_bytes", "64KiB"), ("kafka.listeners", &kafka)];
    pairs.extend(planned.iter().map(|(name, value)| (*name, &value[..])));
    Settings::from_pairs(&pairs).expect("valid settings")
}

/// Only an I/O error entitles a node to exit. Nothing that it does afterwards reaches its disk or the network.
fn exit_hook(drive: Arc<Drive>, interface: Interface) -> FatalHook {
    Arc::new(move |reason: &str| {
        let Some(host) = running_host() else {
            return;
        };
        let may_exit = drive.halt_for_exit();
        require!(Invariant::Liveness, may_exit, "{host} exits: {reason}");
        note!("{host} exits: {reason}");
        set_running_host(None);
        interface.network.lock().power_off(host);
    })
}

async fn serve(
    config: NodeConfig,
    settings: Settings,
    seams: Seams,
    bucket: Arc<Access>,
    snapshot_after_entries: Option<u64>,
    started: oneshot::Sender<Internals>,
    sigterm: Arc<Notify>,
) {
    let exit = Arc::clone(&seams.io.on_fatal);
    let failed = |error: &NodeError| exit(&with_causes(error));
    let node = match Node::start_with_bucket(NodeConfig { settings, ..config }, seams, bucket).await
    {
        Ok(node) => node,
        Err(error) => return failed(&error),
    };
    let (core, groups) = (Arc::clone(node.core()), Arc::clone(node.raft_groups()));
    // No task of the node has run yet, so no replica is open.
    if let Some(entries) = snapshot_after_entries {
        groups.set_snapshot_after_entries(entries);
    }
    // The receiver lives as long as this process.
    let _ = started.send(Internals { core, groups });
    tokio::select! {
        error = node.failed() => match &*error {
            NodeError::Formation(FormationError::NotAMember { .. }) => node.shutdown().await,
            error => failed(error),
        },
        () = sigterm.notified() => node.shutdown().await,
    }
}

impl Machine {
    pub(super) fn new(
        interface: Interface,
        bucket: Access,
        seeds: &[Host],
        planned: &[(&str, String)],
        rng: Rng,
    ) -> Self {
        let drive = Arc::new(Drive::new(rng.fork()));
        Self {
            host: interface.host,
            service: if seeds.contains(&interface.host) {
                Service::Member
            } else {
                Service::Spare
            },
            drive,
            clock: Arc::default(),
            config: config(interface.host, seeds),
            snapshot_after_entries: None,
            settings: settings(interface.host, planned),
            interface,
            bucket: Arc::new(bucket),
            rng,
            running: None,
            stops: 0,
            pauses: 0,
            frozen: false,
            is_starved: false,
            exits: 0,
            suspect_exits: 0,
            earlier_files: None,
        }
    }

    pub fn internals(&self) -> Option<&Internals> {
        self.running.as_ref()?.internals.as_ref()
    }

    /// Whether it has a process, even one that is starting or about to stop.
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether the node has started and is not about to stop.
    pub fn is_up(&self) -> bool {
        let up = |running: &Running| running.internals.is_some() && running.stopping.is_none();
        self.running.as_ref().is_some_and(up)
    }

    pub fn tasks(&self) -> usize {
        let tasks = |running: &Running| running.process.runtime.metrics().num_alive_tasks();
        self.running.as_ref().map_or(0, tasks)
    }

    /// Runs code of the node that needs its runtime.
    pub fn in_process<T>(&self, work: impl FnOnce() -> T) -> T {
        let _runtime = self.running.as_ref().map(|it| it.process.runtime.enter());
        work()
    }

    /// The Raft groups whose replica the node reports as out of service.
    pub fn down_groups(&self) -> Vec<u64> {
        let down = self.in_process(|| self.internals().map(|node| node.groups.down_groups()));
        down.iter().flatten().map(|down| down.group).collect()
    }

    pub fn open_files(&self) -> usize {
        let open = self.drive.disk.open_files();
        self.running
            .as_ref()
            .map_or(0, |running| open.saturating_sub(running.leaked_files))
    }

    /// Ends the process and keeps it down until [`Machine::allow_start`]. A crash interrupts one of the next disk changes.
    pub fn stop(&mut self, how: Stop) {
        self.stops += 1;
        let Some(running) = &mut self.running else {
            return;
        };
        if let Stop::Graceful = how {
            running.sigterm.notify_one();
            running.stopping.get_or_insert((how, Millis::MAX));
            return;
        }
        running.stopping = Some((how, now() + CRASH_WITHIN));
        let Interface { host, network } = self.interface.clone();
        self.drive.halt_after(self.rng.within(0..12), move || {
            set_running_host(None);
            network.lock().power_off(host);
        });
    }

    pub fn allow_start(&mut self) {
        self.stops -= 1;
    }

    pub fn pause(&mut self) {
        self.pauses += 1;
    }

    pub fn resume(&mut self) {
        self.pauses -= 1;
    }

    pub(super) fn next_disk_job(&self) -> Option<Millis> {
        self.drive.next_due().filter(|_| !self.is_paused())
    }

    fn is_paused(&self) -> bool {
        self.pauses > 0 || self.is_starved && now() % STARVED_PERIOD >= STARVED_RUN
    }

    pub(super) fn run_until(&mut self, time: Millis) {
        if self.running.is_none() && self.stops == 0 && self.service == Service::Member {
            self.start();
        }
        let is_paused = self.is_paused();
        let Some(running) = &mut self.running else {
            return;
        };
        set_running_host(Some(self.host));
        let was_frozen = std::mem::replace(&mut self.frozen, is_paused);
        if !self.frozen {
            if was_frozen {
                running.process.skip_to_now();
            }
            if self.drive.next_due().is_some_and(|due| due < time) {
                let _runtime = running.process.runtime.enter();
                self.drive.run_jobs(time - 1);
            }
            if running_host().is_some() {
                running.process.run_until(time);
            }
        }
        if running.internals.is_none() {
            running.internals = running.started.try_recv().ok();
        }
        if let Some(how) = self.drive.exit() {
            running.stopping = Some((how, time));
            self.exits += 1;
            self.suspect_exits += usize::from(self.drive.has_marker("suspect"));
        }
        if running.stopping.is_none() && running.main.is_finished() {
            let had_joined = running
                .internals
                .as_ref()
                .is_some_and(|node| !node.core.controller().nodes.is_empty());
            self.service = Service::Refused { had_joined };
            running.stopping = Some((Stop::Graceful, time));
        }
        if self.drive.dies_at().is_some_and(|at| at <= time) {
            running.stopping.get_or_insert((Stop::Kill, time));
        }
        if let Some((how, by)) = running.stopping
            && (time >= by || self.drive.is_halted() || running.main.is_finished())
        {
            if let Stop::Graceful = how {
                let _runtime = running.process.runtime.enter();
                self.drive.finish_after_shutdown();
            }
            self.end_process(how);
        }
        set_running_host(Some(Host::CLIENTS));
    }

    fn start(&mut self) {
        note!("start {}", self.host);
        self.interface.network.lock().power_on(self.host);
        let io = Io::new(
            Arc::new(self.drive.disk.clone()),
            self.drive.clone(),
            self.clock.clone(),
        );
        self.drive.report_to(&io.watch);
        self.drive.io_errors().process_started();
        let seams = Seams {
            io: io.with_fatal_hook(exit_hook(Arc::clone(&self.drive), self.interface.clone())),
            net: Arc::new(self.interface.clone()),
            entropy: Arc::new(self.rng.fork()),
            open_meta: |_| Ok(Arc::new(MemMeta::default())),
        };
        let process = Process::new(self.rng.within(0..TICK));
        let sigterm = Arc::new(Notify::new());
        let (tell_started, started) = oneshot::channel();
        let main = serve(
            self.config.clone(),
            self.settings.clone(),
            seams,
            Arc::clone(&self.bucket),
            self.snapshot_after_entries,
            tell_started,
            Arc::clone(&sigterm),
        );
        self.running = Some(Running {
            internals: None,
            started,
            sigterm,
            main: process.tasks.spawn_local(main),
            stopping: None,
            leaked_files: self.drive.disk.open_files(),
            process,
        });
    }

    fn end_process(&mut self, how: Stop) {
        note!("kill {}: {how:?}", self.host);
        set_running_host(None);
        self.drive.halt();
        match how {
            Stop::PowerLoss(_) => self.interface.network.lock().power_off(self.host),
            Stop::Graceful | Stop::Kill => self.interface.network.lock().power_on(self.host),
        }
        self.drive.finish_paused_job();
        self.running = None;
        self.drive.reset();
        match how {
            Stop::PowerLoss(loss) => self.drive.disk.crash(self.rng.next_u64(), loss),
            Stop::Graceful | Stop::Kill => self.drive.disk.kill_process(),
        }
    }
}
