//! `imprint dev`: a whole cluster in one process, by default on loopback.
//!
//! The addresses go to standard output as one line, ready to paste, or as a document; all other output goes to standard error.

mod network;
mod secure;

use crate::{
    config::{self, ConfigErrors, HostPort, LogConfig, LogFormat, NodeConfig, ServeArgs, keys},
    file_limit,
    logging::{self, ExitOnPanic},
    node::{Node, NodeError, RunningNode, Seams},
    serve::{EXIT_CONFIG, LAST_WAIT, Render, StopSignals, say},
    support::{
        contexts::{Store, TemporaryContext},
        suggest::suggest,
    },
};
use imprint_proto::ids::NodeId;
use imprint_raft::{causes::with_causes, disk::RealDisk};
use network::{LOOPBACK, NetworkArgs};
use secure::Secured;
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io::{self, Write},
    net::{Shutdown, TcpListener, TcpStream},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};
use tokio::time::Instant;

/// Flags of `imprint dev`.
#[derive(Debug, clap::Args)]
pub struct DevArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Data directory [default: a temporary one, removed on exit]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Choose free ports instead of 7460, 7470, 7480, for Kafka 9092 to 9094, and for the schema registry 8081 to 8083
    #[arg(long)]
    pub ephemeral: bool,
    /// error, warn, info, debug, trace, or directives
    #[arg(long, value_name = "LEVEL", default_value = "warn")]
    pub log_level: String,
    /// Require TLS and authentication, and write the context `dev`, which logs in as admin
    #[arg(long)]
    secure: bool,
    #[command(flatten)]
    network: NetworkArgs,
    /// A configuration key for every node, may be repeated; one that names a port needs `--nodes 1`
    #[arg(long, value_name = "KEY=VALUE", value_parser = assignment)]
    set: Vec<String>,
}

/// Refuses the keys that follow from other flags.
fn assignment(text: &str) -> Result<String, String> {
    let own = [
        keys::NODE_ID.path,
        keys::DATA_DIR.path,
        keys::SEEDS.path,
        keys::LISTEN_CLIENT.path,
        keys::LISTEN_PEER.path,
        keys::LISTEN_HTTP.path,
        keys::ADVERTISE_CLIENT.path,
        keys::ADVERTISE_PEER.path,
        keys::LOG_FORMAT.path,
        keys::LOG_LEVEL.path,
    ];
    match text.split_once('=') {
        Some((key, _)) if own.contains(&key) => Err(format!(
            "dev sets {key} itself: see its other flags, or use `imprint serve`"
        )),
        _ => Ok(text.to_owned()),
    }
}

/// Names the variables that only `imprint serve` reads.
fn warn_of_ignored_variables() {
    let others = ["IMPRINT_CONFIG", "IMPRINT_LISTENERS"].map(String::from);
    for name in keys::KEYS.iter().map(keys::Key::env).chain(others) {
        if std::env::var_os(&name).is_some() {
            say(format_args!(
                "warning: {name} is ignored: dev reads only its flags, such as --set and --data"
            ));
        }
    }
}

/// Ports of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    pub client: u16,
    pub peer: u16,
    pub http: u16,
}

/// The first node's ports; each further node has them 10 higher.
const FIRST: Ports = Ports {
    client: 7460,
    peer: 7461,
    http: 7462,
};

/// 7460 and on, or whatever is free. Linux then keeps the free ones reserved for a minute.
pub fn ports(nodes: u16, ephemeral: bool) -> io::Result<Vec<Ports>> {
    if !ephemeral {
        let at = |i| Ports {
            client: FIRST.client + 10 * i,
            peer: FIRST.peer + 10 * i,
            http: FIRST.http + 10 * i,
        };
        return Ok((0..nodes).map(at).collect());
    }
    let bind = |_| TcpListener::bind((*LOOPBACK, 0));
    let bound: Vec<TcpListener> = (0..3 * nodes).map(bind).collect::<io::Result<_>>()?;
    let free: Vec<u16> = bound.into_iter().map(reserve).collect::<io::Result<_>>()?;
    let ports = |&[client, peer, http]: &[u16; 3]| Ports { client, peer, http };
    Ok(free.as_chunks().0.iter().map(ports).collect())
}

/// Closes a listener and leaves its port in TIME_WAIT, which needs no descriptor. A node can listen on such a port, but Linux gives it
/// to nobody who asks for any.
fn reserve(listener: TcpListener) -> io::Result<u16> {
    let address = listener.local_addr()?;
    let _closed_last = TcpStream::connect(address)?;
    listener.accept()?.0.shutdown(Shutdown::Both)?;
    // A child process that another thread is starting has a copy of the socket, which must stop listening too.
    let _ = TcpStream::from(OwnedFd::from(listener)).shutdown(Shutdown::Both);
    Ok(address.port())
}

/// Configurations of a cluster on loopback, node `i` in `data/node-i`.
pub fn configs(data: &Path, ports: &[Ports]) -> Vec<NodeConfig> {
    let seeds: Vec<HostPort> = ports
        .iter()
        .map(|ports| HostPort::new(*LOOPBACK, ports.peer))
        .collect();
    (1u64..)
        .zip(ports)
        .map(|(id, ports)| {
            let dir = data.join(format!("node-{id}"));
            let mut config =
                NodeConfig::loopback(NodeId(id), dir, ports.client, ports.peer, ports.http);
            config.seeds.clone_from(&seeds);
            config.peer.listen = HostPort::new(*LOOPBACK, ports.peer);
            config.peer.advertise = config.peer.listen.clone();
            NetworkArgs::default().apply(&mut config);
            config
        })
        .collect()
}

/// Nodes of one cluster in this process.
pub struct DevCluster {
    pub nodes: Vec<RunningNode>,
}

impl DevCluster {
    /// Starts a node for each configuration and waits until all are ready. On the real disk and
    /// network; a failed write or sync is logged and stops the partitions that it concerns.
    pub async fn start(configs: Vec<NodeConfig>) -> Result<Self, Arc<NodeError>> {
        let mut nodes = Vec::new();
        for config in configs {
            let seams = Seams::real(&config).await;
            let node = Node::start(config, seams).await;
            nodes.push(node.map_err(Arc::new)?);
        }
        let ready = nodes.iter().map(RunningNode::wait_ready);
        // The others would wait for a node that has failed.
        futures_util::future::try_join_all(ready).await?;
        Ok(Self { nodes })
    }

    /// Client addresses with commas between.
    pub fn servers(&self) -> String {
        let clients = self.nodes.iter().flat_map(|node| &node.addresses().clients);
        let addresses: Vec<String> = clients.map(|(_, address)| address.to_string()).collect();
        addresses.join(",")
    }

    /// A value for a Kafka client's `bootstrap.servers`: each node's first Kafka listener.
    pub fn kafka_servers(&self) -> String {
        let listeners = self
            .nodes
            .iter()
            .filter_map(|node| node.kafka_addresses().first());
        let addresses: Vec<String> = listeners.map(|(_, address)| address.to_string()).collect();
        addresses.join(",")
    }

    /// Stops all nodes in good order.
    pub async fn shutdown(self) {
        RunningNode::shutdown_cluster(self.nodes).await;
    }
}

/// Runs a cluster until it is asked to stop, on a runtime of its own. `context` names a context that leads to it meanwhile.
pub fn run(args: DevArgs, context: Option<&str>, render: Option<Render>) -> ExitCode {
    let (secure, network) = (args.secure, &args.network);
    // `--secure` writes that context anyway.
    let context = context.filter(|name| !secure || *name != secure::CONTEXT);
    if let Some(Err(error)) = context.map(|name| Store::locate()?.check_free(name)) {
        return complain(&error.to_string());
    }
    let data = args.data.as_deref().map_or(Ok(()), config::check_expanded);
    if let Err(problem) = network.check(args.nodes).and(data) {
        say(format_args!("imprint dev: {problem}"));
        return ExitCode::from(EXIT_CONFIG);
    }
    warn_of_ignored_variables();
    let log = LogConfig {
        format: LogFormat::Text,
        level: args.log_level.clone(),
    };
    let _log = match logging::start(&log) {
        Ok(log) => log,
        Err(error) => return complain(&format!("can't start logging: {error}")),
    };
    let data = match DataDir::make(args.data.clone()) {
        Ok(data) => data,
        Err(error) => return complain(&format!("can't create the data directory: {error}")),
    };
    if let Err(problem) = crate::serve::keep_private(&data.path) {
        return complain(&problem);
    }
    let secured = match secure
        .then(|| Secured::prepare(&data.path, args.nodes, &[network.host()]))
        .transpose()
    {
        Ok(secured) => secured,
        Err(error) => return complain(&error.to_string()),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    match runtime {
        Ok(runtime) => {
            let exit_on_panic = ExitOnPanic::install();
            let code = runtime.block_on(dev(&args, &data, secured.as_ref(), context, render));
            drop(exit_on_panic);
            if let Some(secured) = secured.filter(|_| data.temporary) {
                secured.remove_context();
            }
            runtime.shutdown_timeout(LAST_WAIT);
            code
        }
        Err(error) => complain(&format!("the runtime can't be started: {error}")),
    }
}

fn complain(what: &str) -> ExitCode {
    say(format_args!("imprint dev: {what}"));
    ExitCode::FAILURE
}

async fn dev(
    args: &DevArgs,
    data: &DataDir,
    secured: Option<&Secured>,
    context: Option<&str>,
    render: Option<Render>,
) -> ExitCode {
    let (network, set) = (&args.network, &args.set);
    let started = Instant::now();
    let mut stop = match StopSignals::listen_as_command() {
        Ok(stop) => stop,
        Err(error) => return complain(&format!("can't install signal handlers: {error}")),
    };
    let ports = match ports(args.nodes, args.ephemeral) {
        Ok(ports) => ports,
        Err(error) => return complain(&format!("no free ports: {error}")),
    };
    let mut nodes = Vec::new();
    // The nodes share one process.
    let open_files = file_limit::raise().map(|limit| limit / u64::from(args.nodes.max(1)));
    for (index, base) in (0..).zip(configs(&data.path, &ports)) {
        let loaded = match load(args, index, secured) {
            Ok(loaded) => loaded,
            Err(errors) => {
                say(format_args!("imprint dev: {errors}"));
                return ExitCode::from(EXIT_CONFIG);
            }
        };
        let mut config = NodeConfig {
            node_id: base.node_id,
            data_dir: base.data_dir,
            seeds: base.seeds,
            listeners: base.listeners,
            peer: base.peer,
            http: base.http,
            ..loaded
        };
        config.storage.disk_reserve = config.storage.disk_reserve.or(base.storage.disk_reserve);
        network.apply(&mut config);
        config.defaulted = network.defaulted(&config, &config.settings, set);
        let replicas = file_limit::Need::of(&RealDisk, &config.data_dir, 0).replicas;
        config.limits.max_connections =
            file_limit::client_connections(open_files, replicas, config.limits.max_connections);
        nodes.push(config);
    }
    let cluster = tokio::select! {
        cluster = DevCluster::start(nodes) => cluster,
        () = stop.asked() => return ExitCode::SUCCESS,
    };
    let cluster = match cluster {
        Ok(cluster) => cluster,
        Err(error) => return complain(&with_causes(error.as_ref())),
    };
    let saved = match save_contexts(&cluster, secured, context) {
        Ok(saved) => saved,
        Err(error) => {
            cluster.shutdown().await;
            return complain(&format!("can't write the context: {error}"));
        }
    };
    let context = context.or(secured.map(|_| secure::CONTEXT));
    let about = describe(&cluster, data, secured, context);
    let text = render.map_or_else(|| cluster.servers() + "\n", |render| render(&about));
    // The cluster serves whether or not anybody reads this.
    let _ = io::stdout().write_all(text.as_bytes());
    announce(&about, data, started);
    stop.asked().await;
    drop(saved);
    cluster.shutdown().await;
    ExitCode::SUCCESS
}

fn save_contexts(
    cluster: &DevCluster,
    secured: Option<&Secured>,
    context: Option<&str>,
) -> io::Result<Option<TemporaryContext>> {
    let mut profile = secured.map(Secured::login).unwrap_or_default();
    profile.servers = cluster.servers().split(',').map(str::to_owned).collect();
    if let Some(secured) = secured {
        secured.save_context(profile.clone())?;
    }
    let save = |name| Store::locate()?.put_temporary(name, profile);
    context.map(save).transpose()
}

/// The settings of the node at `index`. Those of `--set` win.
fn load(args: &DevArgs, index: u16, secured: Option<&Secured>) -> Result<NodeConfig, ConfigErrors> {
    let (network, set) = (&args.network, &args.set);
    let (kafka, host) = (network.kafka_listener(index, args), network.host());
    let registry = network.registry_listener(index, args);
    let mut pairs = vec![
        ("listen.registry", registry.as_str()),
        ("kafka.listeners", kafka.as_str()),
        ("kafka.auto_create_topics", "true"),
        ("console.messages", "true"),
        ("console.actions", "true"),
        ("console.hosts", host.as_str()),
    ];
    let security = secured.map(|secured| secured.settings(NodeId(u64::from(index) + 1)));
    pairs.extend(
        security
            .iter()
            .flatten()
            .map(|(key, value)| (*key, value.as_str())),
    );
    let own = pairs.iter().map(|(key, value)| format!("{key}={value}"));
    let flags = ServeArgs {
        set: own.chain(set.iter().cloned()).collect(),
        ..ServeArgs::default()
    };
    Ok(config::load(&flags, &BTreeMap::new())?.0)
}

/// A list of addresses is one text, as clients take it.
fn describe(
    cluster: &DevCluster,
    data: &DataDir,
    secured: Option<&Secured>,
    context: Option<&str>,
) -> Value {
    let scheme = secured.map_or("http", |_| "https");
    let page = |path: &str| {
        let node = cluster.nodes.first()?;
        Some(format!("{scheme}://{}/{path}", node.addresses().http))
    };
    let registries = cluster
        .nodes
        .iter()
        .filter_map(RunningNode::registry_address);
    let registries = Vec::from_iter(registries.map(|address| format!("{scheme}://{address}")));
    json!({
        "nodes": cluster.nodes.len(),
        "servers": cluster.servers(),
        "kafka": cluster.kafka_servers(),
        "console": page(""),
        "metrics": page("metrics"),
        "schema_registry": registries.join(","),
        "ca": secured.map(|secured| secured.ca().display().to_string()),
        "context": context,
        "data": data.path.display().to_string(),
    })
}

fn announce(about: &Value, data: &DataDir, started: Instant) {
    let kept = if data.temporary {
        "removed on exit"
    } else {
        "kept"
    };
    say(format_args!(
        "{} nodes ready after {:.2} s; data in {} ({kept})",
        about["nodes"],
        started.elapsed().as_secs_f64(),
        data.path.display(),
    ));
    for (label, key) in [
        ("console", "console"),
        ("metrics", "metrics"),
        ("schema registry", "schema_registry"),
        ("kafka", "kafka"),
        ("CA certificate", "ca"),
    ] {
        if let Some(text) = about[key].as_str() {
            say(format_args!("{label}: {text}"));
        }
    }
    let (flag, value) = match about["context"].as_str() {
        Some(name) => ("--context", name),
        None => ("--server", about["servers"].as_str().unwrap_or_default()),
    };
    let command = suggest("topic create").arg("hello").flag(flag, value);
    say(format_args!("try: {command}"));
}

/// Where the data goes.
struct DataDir {
    path: PathBuf,
    temporary: bool,
}

impl DataDir {
    fn make(given: Option<PathBuf>) -> io::Result<Self> {
        if let Some(path) = given {
            std::fs::create_dir_all(&path)?;
            return Ok(Self {
                path,
                temporary: false,
            });
        }
        let name = format!("imprint-dev-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        // Not `create_dir_all`: what is there already is not ours to remove.
        std::fs::create_dir(&path)?;
        Ok(Self {
            path,
            temporary: true,
        })
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if self.temporary
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            say(format_args!(
                "imprint dev: could not remove {}: {error}",
                self.path.display()
            ));
        }
    }
}
