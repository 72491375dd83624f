//! `imprint serve`: one node as a process of its own.
//!
//! | exit | meaning |
//! |---:|---|
//! | 0 | asked to stop, stopped in good order |
//! | 1 | anything not below, such as a port that is taken |
//! | 2 | the configuration can't be used, or the process may not open the files that the node needs |
//! | 10 | the data directory can't be used: damaged, in use, or another node's |
//! | 11 | a write or sync failed while running, or the file system went read-only; what was acknowledged is safe on a majority. A full disk is no such failure |
//! | 12 | the cluster refuses this node |
//! | 13 | a write or sync did not return for too long: the disk is stuck |
//! | 14 | a task of the node panicked |
//! | 130 | stopped at once by a second signal |

pub use crate::config::ServeArgs;
use crate::{
    config::{self, NodeConfig, keys},
    dual_stack::DualStack,
    file_limit::{self, Need},
    formation::FormationError,
    logging::{self, ExitOnPanic},
    node::{Node, NodeError, RunningNode, Seams, StorageError},
    support::{btree, private_file},
    tls::LoadError,
};
use imprint_node_core::tasks::{cluster_settings, disk_monitor::StuckWatch};
use imprint_raft::{
    causes::with_causes,
    disk::{Io, RealDisk, RealOffload},
    rpc::RpcConfig,
    seams::{SystemClock, SystemEntropy},
};
use serde_json::{Value, json};
use std::{
    fmt,
    io::{self, Write},
    path::Path,
    process::ExitCode,
    sync::Arc,
    time::Duration,
};
use tokio::signal::unix::{Signal, SignalKind, signal};

const EXIT_FAILED: u8 = 1;
pub(crate) const EXIT_CONFIG: u8 = 2;
const EXIT_DATA_DIR: u8 = 10;
const EXIT_DISK: i32 = 11;
const EXIT_REFUSED: u8 = 12;
const EXIT_STUCK: i32 = 13;
const EXIT_INTERRUPTED: i32 = 130;

/// Longest wait for blocking threads once a node has stopped.
pub(crate) const LAST_WAIT: Duration = Duration::from_secs(2);

/// Turns a document into the text of the output format that was asked for.
pub type Render = fn(&Value) -> String;

/// Runs a node until it is asked to stop. Blocking; builds its own runtime, so it must be called
/// outside of one.
pub fn run(args: ServeArgs, render: Option<Render>) -> ExitCode {
    let env =
        btree::map(std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        }));
    let memory_bytes = config::cgroup_limit("/".as_ref());
    let (config, written) = match config::load_within(&args, &env, memory_bytes) {
        Ok(loaded) => loaded,
        Err(errors) => {
            say(errors);
            return ExitCode::from(EXIT_CONFIG);
        }
    };
    let _log = match logging::start(&config.log) {
        Ok(log) => log,
        Err(error) => {
            say(format_args!("can't start logging: {error}"));
            return ExitCode::from(EXIT_FAILED);
        }
    };
    if let Err(problem) = config::check_expanded(&config.data_dir) {
        say(problem);
        return ExitCode::from(EXIT_CONFIG);
    }
    if args.print_config {
        return print_config(&match render {
            Some(render) => render(&settings_value(&config)),
            None => config::print(&config, &written),
        });
    }
    if let Err(problem) = config::check_exposure(&config, &with_saved_logins(&config)) {
        say(problem);
        return ExitCode::from(EXIT_CONFIG);
    }
    if let Err(error) = keep_private(&config.data_dir) {
        say(error);
        return ExitCode::from(EXIT_DATA_DIR);
    }
    match crate::support::runtime::for_node(config.settings.get(keys::WORKER_THREADS)) {
        Ok(runtime) => {
            let exit_on_panic = ExitOnPanic::install();
            let code = runtime.block_on(serve(config));
            drop(exit_on_panic);
            // All is closed and synced: a blocking thread that still reads must not hold the process.
            runtime.shutdown_timeout(LAST_WAIT);
            code
        }
        Err(error) => {
            tracing::error!(%error, "the runtime can't be started");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// The node's settings, with `auth.required` if its cluster had that when it last ran.
fn with_saved_logins(config: &NodeConfig) -> config::Settings {
    let settings = &config.settings;
    let (saved, path) = (
        cluster_settings::load(&RealDisk, &config.data_dir),
        keys::AUTH_REQUIRED.path,
    );
    let own = settings.get(keys::AUTH_REQUIRED).to_string();
    match saved
        .zip(keys::find(path))
        .map(|(all, key)| all.value(key, config.node_id, &own).0)
    {
        Some(value) if value == "true" => settings.with(path, value),
        _ => settings.clone(),
    }
}

/// Keeps other users of the machine from all that the process writes, and from a data directory that exists.
pub(crate) fn keep_private(data_dir: &Path) -> Result<(), String> {
    private_file::withhold(private_file::OTHERS);
    let closed = private_file::close_to_others(data_dir);
    closed.map_err(|error| {
        format!("other users can read the data directory, and that can't be changed: {error}")
    })
}

/// `eprintln!` that does not panic when standard error is closed.
pub(crate) fn say(line: impl fmt::Display) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// By key, the value as text, or null, and its origin.
fn settings_value(config: &NodeConfig) -> Value {
    let settings = config::effective(config, &config.settings).into_iter();
    let entries = settings.map(|one| {
        let origin = if one.origin.is_empty() {
            "default"
        } else {
            &one.origin
        };
        let value = Some(&one.value).filter(|value| !value.is_empty());
        let entry = json!({ "value": value, "origin": origin });
        (one.name, entry)
    });
    Value::Object(entries.collect())
}

fn print_config(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            tracing::error!(%error, "can't print the configuration");
            ExitCode::from(EXIT_FAILED)
        }
        _ => ExitCode::SUCCESS,
    }
}

impl Seams {
    /// The machine's disk, network, clock and randomness, on the current runtime.
    pub(crate) async fn real(config: &NodeConfig) -> Self {
        let offload = RealOffload::new(tokio::runtime::Handle::current());
        Self {
            io: Io::new(Arc::new(RealDisk), Arc::new(offload), Arc::new(SystemClock)),
            net: Arc::new(DualStack::for_node(config, &config.settings).await),
            entropy: Arc::new(SystemEntropy),
            open_meta: crate::node::open_sled,
        }
    }
}

/// The real world; a failed write or sync ends the process, since nothing more can be promised.
async fn seams(config: &NodeConfig) -> Seams {
    let mut seams = Seams::real(config).await;
    seams.io = seams
        .io
        .with_fatal_hook(Arc::new(|_| logging::exit(EXIT_DISK)));
    seams
}

/// A disk that never answers is a dead disk, and a node that waits for it is a zombie. A thread of its own, since the disk
/// may hold all of the runtime's.
fn watch_for_stuck_disk(io: Io, limit: Duration) -> io::Result<()> {
    let mut stuck = StuckWatch::new(io, limit);
    let runtime = tokio::runtime::Handle::current();
    let watch = move || {
        // Makes a panic here end the process, like one in a task.
        let _needed = runtime.enter();
        loop {
            std::thread::sleep(StuckWatch::EVERY);
            if let Some(reason) = stuck.look() {
                tracing::error!(%reason, "the node is exiting");
                logging::exit(EXIT_STUCK);
            }
        }
    };
    let thread = std::thread::Builder::new().name("disk-watch".into());
    thread.spawn(watch).map(drop)
}

async fn serve(mut config: NodeConfig) -> ExitCode {
    let mut stop = match survive_hangups().and_then(|()| StopSignals::listen()) {
        Ok(stop) => stop,
        Err(error) => {
            tracing::error!(%error, "can't install signal handlers");
            return ExitCode::from(EXIT_FAILED);
        }
    };
    tracing::info!(
        node = config.node_id.0,
        version = crate::node::VERSION,
        data_dir = %config.data_dir.display(),
        memory_limit = config.settings.text(keys::LIMITS_MEMORY_BYTES.path),
        "starting"
    );
    let seams = seams(&config).await;
    let connections = config.limits.max_connections + RpcConfig::default().max_connections;
    let need = Need::of(seams.io.disk.as_ref(), &config.data_dir, connections);
    let open_files = file_limit::raise();
    if let Err(error) = file_limit::check(open_files, need) {
        tracing::error!(%error, "the node is exiting");
        return ExitCode::from(EXIT_CONFIG);
    }
    config.limits.max_connections =
        file_limit::client_connections(open_files, need.replicas, config.limits.max_connections);
    if let Err(error) = watch_for_stuck_disk(seams.io.clone(), config.storage.stuck_sync) {
        tracing::error!(%error, "can't start the disk watchdog");
        return ExitCode::from(EXIT_FAILED);
    }
    let node = match Node::start(config, seams).await {
        Ok(node) => node,
        Err(error) => return failed(&error),
    };
    announce(&node);
    tokio::select! {
        () = stop.asked() => {}
        error = node.failed() => {
            node.shutdown().await;
            return failed(&error);
        }
    }
    tokio::spawn(async move {
        stop.asked().await;
        logging::exit(EXIT_INTERRUPTED);
    });
    node.shutdown().await;
    ExitCode::SUCCESS
}

fn announce(node: &RunningNode) {
    let addresses = node.addresses();
    for (listener, address) in &addresses.clients {
        tracing::info!(%listener, %address, "clients");
    }
    let (peer, http) = (&addresses.peer, &addresses.http);
    tracing::info!(%peer, %http, "peer and HTTP listeners");
    if let Some(address) = node.registry_address() {
        tracing::info!(%address, "schema registry");
    }
}

fn failed(error: &NodeError) -> ExitCode {
    tracing::error!(error = %with_causes(error), "the node is exiting");
    ExitCode::from(match error {
        NodeError::Storage(StorageError::Floors(_)) => EXIT_CONFIG,
        NodeError::Listen { source, .. }
            if source
                .get_ref()
                .is_some_and(|cause| cause.is::<LoadError>()) =>
        {
            EXIT_CONFIG
        }
        NodeError::Storage(_)
        | NodeError::DataDir(_)
        | NodeError::Formation(FormationError::Damaged { .. }) => EXIT_DATA_DIR,
        NodeError::Formation(_) | NodeError::Refused(_) => EXIT_REFUSED,
        NodeError::Listen { .. } | NodeError::Replication(_) => EXIT_FAILED,
    })
}

/// Service managers and log rotation send SIGHUP to ask for a reload. The TLS files are all that a node reloads, and it reads
/// them every second anyway.
fn survive_hangups() -> io::Result<()> {
    let mut hangups = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::info!("SIGHUP: changed TLS files are reloaded; other settings need a restart");
        }
    });
    Ok(())
}

/// SIGTERM and SIGINT, and SIGHUP for a command.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Option<Signal>,
}

impl StopSignals {
    fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: None,
        })
    }

    /// Also stops when the terminal closes, except under `nohup`.
    pub(crate) fn listen_as_command() -> io::Result<Self> {
        let hangup =
            (!crate::support::runtime::ignores_hangup()).then(|| signal(SignalKind::hangup()));
        Ok(Self {
            hangup: hangup.transpose()?,
            ..Self::listen()?
        })
    }

    /// Completes with the next signal.
    pub(crate) async fn asked(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            Some(()) = async { self.hangup.as_mut()?.recv().await } => {}
        }
    }
}
