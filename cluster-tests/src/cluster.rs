//! `imprint serve` processes on loopback, usually three, each with its own data directory.
//!
//! All traffic between nodes goes through [`Links`], so that any pair can be cut. At most two clusters run
//! at a time on a machine (by file locks): the tests measure nothing while they share two cores,
//! but elections must not starve. Dropping a cluster kills its processes; if the test is panicking, the
//! nodes' logs are printed first.

pub mod tls;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use imprint_client::{Client, ClientOptions, NewTopic, PollOptions, Position, v1};
use imprint_corpus::eventually;
use imprint_raft::disk::{InlineOffload, Io, RealDisk};
use imprint_raft::seams::SystemClock;
use imprint_raft::statelog::StateLog;
use tempfile::TempDir;

use crate::proxy::Links;

mod growth;

/// How long anything that should take a second may take on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// Between two attempts to take a slot.
const SLOT_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// One node: its addresses, its files and, while it runs, its process.
pub struct NodeProcess {
    pub id: u64,
    pub client: String,
    pub http: String,
    kafka: String,
    advertised_kafka: Option<String>,
    registry: String,
    peer_port: u16,
    pub data_dir: PathBuf,
    log: PathBuf,
    process: Option<Child>,
}

/// A cluster.
pub struct Cluster {
    pub nodes: Vec<NodeProcess>,
    pub links: Links,
    /// Nodes 1 to this form the cluster.
    founders: u64,
    /// Stopped nodes that are not members.
    spares: Vec<NodeProcess>,
    /// The one seed of each node that was added.
    seed_of: BTreeMap<u64, u64>,
    /// Added to every node's environment.
    settings: Vec<(String, String)>,
    /// What nodes run that don't run [`binary`].
    binaries: BTreeMap<u64, PathBuf>,
    is_direct: bool,
    tls: tls::TlsUse,
    has_kafka: bool,
    has_registry: bool,
    dir: TempDir,
    _slot_lock: File,
}

/// The `imprint` binary: `CLUSTER_TESTS_BIN`, or the one built beside this test.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("CLUSTER_TESTS_BIN") {
        return path.into();
    }
    let test = std::env::current_exe().expect("a running program has a path");
    let beside = test
        .ancestors()
        .map(|dir| dir.join("imprint"))
        .find(|path| path.is_file());
    beside.expect("build it first: cargo build -p imprint-node --bin imprint")
}

/// Sends a signal with the shell's `kill`, since the program of that name may not be installed.
pub fn signal(process: &Child, name: &str) {
    let line = format!("kill -s {name} {}", process.id());
    let status = Command::new("sh").args(["-c", &line]).status();
    assert!(status.expect("a shell").success(), "{line}");
}

/// Below this the system gives no port to whoever asks for any, so a node that is down keeps its own.
const FIRST_PORT: u16 = 10_240;
/// Ports of each slot.
const PORTS: u16 = 10_240;
/// Clusters that may run at once. `scripts/test.sh` and `.config/nextest.toml` have the same number.
const SLOTS: u16 = 2;

/// Ports that are free now, and that nobody takes who doesn't name them: neither a proxy, nor a connection that goes out while a
/// node is down.
fn free_ports(slot: u16, count: usize) -> Vec<u16> {
    let start = rand::random_range(0..PORTS);
    let all = (0..PORTS).map(|n| FIRST_PORT + slot * PORTS + (start + n) % PORTS);
    let free = all.filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    let ports: Vec<u16> = free.take(count).collect();
    assert_eq!(ports.len(), count, "the machine is short of ports");
    ports
}

fn slot_file(slot: u16) -> File {
    let path = std::env::temp_dir().join(format!("imprint-cluster-tests-{slot}.lock"));
    // Another user may own it.
    let file = File::open(&path).or_else(|_| File::create(&path));
    file.expect("the temporary directory is writable")
}

/// Waits for a free slot, which is held until the file is closed.
async fn take_slot() -> (u16, File) {
    loop {
        let mut slots = (0..SLOTS).rev().map(|slot| (slot, slot_file(slot)));
        match slots.find(|(_, file)| file.try_lock().is_ok()) {
            Some(taken) => return taken,
            None => tokio::time::sleep(SLOT_RETRY_INTERVAL).await,
        }
    }
}

impl Cluster {
    /// Starts three nodes and waits until the cluster is ready.
    pub async fn start() -> Cluster {
        Cluster::start_with(&[]).await
    }

    /// As [`Cluster::start`], with `IMPRINT_*` variables for all nodes.
    pub async fn start_with(settings: &[(&str, &str)]) -> Cluster {
        let mut cluster = Cluster::prepare().await;
        cluster.set(settings);
        cluster.start_all().await;
        cluster
    }

    /// As [`Cluster::start`], after `prepare` has made what the data directories lie on.
    pub async fn start_on(prepare: impl FnOnce(&Cluster)) -> Cluster {
        let mut cluster = Cluster::prepare().await;
        prepare(&cluster);
        cluster.start_all().await;
        cluster
    }

    /// As [`Cluster::start`], with nothing between the nodes: for figures. They can't be cut off from each other.
    pub async fn start_direct() -> Cluster {
        let mut cluster = Cluster::prepare().await;
        cluster.bypass_links();
        cluster.start_all().await;
        cluster
    }

    /// As [`Cluster::start`], with another binary on every node.
    pub async fn start_all_with(binary: &Path) -> Cluster {
        let mut cluster = Cluster::prepare().await;
        cluster.binaries = (1..=3).map(|id| (id, binary.to_owned())).collect();
        cluster.start_all().await;
        cluster
    }

    /// As [`Cluster::start_with`], with Kafka listeners.
    pub async fn start_kafka(settings: &[(&str, &str)]) -> Cluster {
        let mut cluster = Cluster::prepare().await;
        cluster.set(settings);
        cluster.enable_kafka();
        cluster.start_all().await;
        cluster.wait_version(3).await;
        cluster
    }

    /// Gives every node a Kafka listener from its next start on.
    pub fn enable_kafka(&mut self) {
        self.has_kafka = true;
    }

    /// The same for the schema registry's HTTP API.
    pub fn enable_registry(&mut self) {
        self.has_registry = true;
    }

    /// A value for `schema.registry.url`.
    pub fn registry_urls(&self) -> String {
        Vec::from_iter(
            self.nodes
                .iter()
                .map(|node| format!("http://{}", node.registry)),
        )
        .join(",")
    }

    /// Where the node tells Kafka clients to reach it, from its next start on.
    pub fn advertise_kafka(&mut self, id: u64, address: String) {
        self.node_mut(id).advertised_kafka = Some(address);
    }

    pub fn kafka_address(&self, id: u64) -> String {
        self.node(id).kafka.clone()
    }

    /// A value for `bootstrap.servers`.
    pub fn kafka_bootstrap(&self) -> String {
        let addresses: Vec<&str> = self.nodes.iter().map(|node| node.kafka.as_str()).collect();
        addresses.join(",")
    }

    /// Lets nodes reach each other directly. Call it before the first start.
    pub fn bypass_links(&mut self) {
        self.is_direct = true;
    }

    /// What a node runs from its next start on.
    pub fn use_binary(&mut self, id: u64, binary: PathBuf) {
        self.binaries.insert(id, binary);
    }

    /// The `IMPRINT_*` variables of nodes from their next starts on.
    pub fn set(&mut self, settings: &[(&str, &str)]) {
        let owned = |(key, value): &(&str, &str)| (key.to_string(), value.to_string());
        self.settings = settings.iter().map(owned).collect();
    }

    /// Starts the nodes and waits until the cluster is ready.
    pub async fn start_all(&mut self) {
        for id in Vec::from_iter(self.nodes.iter().map(|node| node.id)) {
            self.start_node(id);
        }
        self.wait_ready().await;
    }

    /// Takes the first slot, for a cluster on the default ports: only one of those can run.
    pub fn lock() -> File {
        let file = slot_file(0);
        file.lock().expect("a lock on a local file");
        file
    }

    /// A test with two clusters holds this. Two such tests could otherwise take one slot each, and wait for the other.
    pub fn lock_pair() -> File {
        let file = slot_file(SLOTS);
        file.lock().expect("a lock on a local file");
        file
    }

    /// Assigns ports and directories, and starts no node.
    pub async fn prepare() -> Cluster {
        Cluster::prepare_nodes(3).await
    }

    async fn prepare_nodes(count: usize) -> Cluster {
        imprint_node_base::file_limit::raise();
        let (slot, lock) = take_slot().await;
        let dir = TempDir::new().expect("a temporary directory");
        let ports = free_ports(slot, 5 * count);
        let nodes: Vec<NodeProcess> = ports
            .chunks(5)
            .zip(1..)
            .map(|(ports, id)| NodeProcess {
                id,
                client: format!("127.0.0.1:{}", ports[0]),
                kafka: format!("127.0.0.1:{}", ports[3]),
                advertised_kafka: None,
                registry: format!("127.0.0.1:{}", ports[4]),
                peer_port: ports[1],
                http: format!("127.0.0.1:{}", ports[2]),
                data_dir: dir.path().join(format!("node-{id}")),
                log: dir.path().join(format!("node-{id}.log")),
                process: None,
            })
            .collect();
        let targets = nodes.iter().map(|node| (node.id, node.peer_port));
        let links = Links::open(targets.collect()).await;
        Cluster {
            nodes,
            links,
            founders: count as u64,
            spares: Vec::new(),
            seed_of: BTreeMap::new(),
            settings: Vec::new(),
            binaries: BTreeMap::new(),
            is_direct: false,
            tls: tls::TlsUse::Nobody,
            has_kafka: false,
            has_registry: false,
            dir,
            _slot_lock: lock,
        }
    }

    pub fn node(&self, id: u64) -> &NodeProcess {
        self.nodes
            .iter()
            .find(|node| node.id == id)
            .expect("a member")
    }

    fn node_mut(&mut self, id: u64) -> &mut NodeProcess {
        self.nodes
            .iter_mut()
            .find(|node| node.id == id)
            .expect("a member")
    }

    /// A directory for the test's own files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Compiles `preload/NAME.c`, and returns the value for `LD_PRELOAD`.
    pub fn compile_preload(&self, name: &str) -> String {
        let library = format!("{}/{name}.so", self.dir().display());
        let compiled = Command::new("cc")
            .args(["-std=c23", "-O1", "-Wall", "-Wextra", "-Werror"])
            .args(["-shared", "-fPIC"])
            .arg(format!("{}/preload/{name}.c", env!("CARGO_MANIFEST_DIR")))
            .args(["-ldl", "-o", &library])
            .status();
        assert!(compiled.expect("a C compiler").success(), "{name}.c");
        library
    }

    /// Where others reach a node.
    fn peer_address(&self, id: u64) -> String {
        match self.is_direct {
            true => format!("127.0.0.1:{}", self.node(id).peer_port),
            false => self.links.address(id),
        }
    }

    /// Starts a node that isn't running.
    pub fn start_node(&mut self, id: u64) {
        let seeds = self.seeds(id);
        let advertised = self.peer_address(id);
        let mut settings = self.settings.clone();
        if self.has_kafka {
            let listener = match &self.node(id).advertised_kafka {
                Some(advertised) => format!("{}@{advertised}", self.kafka_address(id)),
                None => self.kafka_address(id),
            };
            settings.push(("IMPRINT_KAFKA_LISTENERS".into(), listener));
        }
        if self.has_registry {
            settings.push((
                "IMPRINT_LISTEN_REGISTRY".into(),
                self.node(id).registry.clone(),
            ));
        }
        let tls = self.node_tls_env(id);
        let program = self.binaries.get(&id).cloned().unwrap_or_else(binary);
        let (program, dir) = (
            std::path::absolute(program).expect("a path"),
            self.dir().to_owned(),
        );
        let node = self.node_mut(id);
        assert!(node.process.is_none(), "node {id} runs already");
        let log = File::options().create(true).append(true).open(&node.log);
        let process = Command::new(program)
            .arg("serve")
            .current_dir(dir)
            .env("IMPRINT_NODE_ID", id.to_string())
            .env("IMPRINT_DATA_DIR", &node.data_dir)
            .env("IMPRINT_SEEDS", seeds.join(","))
            .env("IMPRINT_LISTEN_CLIENT", &node.client)
            .env("IMPRINT_ADVERTISE_CLIENT", &node.client)
            .env(
                "IMPRINT_LISTEN_PEER",
                format!("127.0.0.1:{}", node.peer_port),
            )
            .env("IMPRINT_ADVERTISE_PEER", advertised)
            .env("IMPRINT_LISTEN_HTTP", &node.http)
            // A busy test machine stalls a sync for over a second now and then, which would move leaders in any test.
            .env("IMPRINT_STORAGE_SLOW_SYNC", "15s")
            .envs(tls)
            .envs(settings)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.expect("a log file"))
            .spawn();
        node.process = Some(process.expect("the binary starts"));
    }

    fn signal(&self, id: u64, name: &str) {
        let process = self.node(id).process.as_ref().expect("a running node");
        signal(process, name);
    }

    /// SIGKILL, and waits until the process is gone.
    pub fn kill(&mut self, id: u64) {
        let mut process = self.node_mut(id).process.take().expect("a running node");
        process.kill().expect("SIGKILL is delivered");
        process.wait().expect("a killed process ends");
    }

    /// SIGKILL to all in one go.
    pub fn kill_all(&mut self) {
        let mut processes: Vec<Child> = self
            .nodes
            .iter_mut()
            .filter_map(|n| n.process.take())
            .collect();
        for process in &mut processes {
            process.kill().expect("SIGKILL is delivered");
        }
        for process in &mut processes {
            process.wait().expect("a killed process ends");
        }
    }

    /// Kills these nodes, and leaves their write-ahead logs unable to bring back a batch that a test then damages.
    pub fn kill_and_replay(&mut self, ids: &[u64]) {
        ids.iter().for_each(|id| self.pause(*id));
        for id in ids {
            self.kill(*id);
            let io = Io::new(
                Arc::new(RealDisk),
                Arc::new(InlineOffload),
                Arc::new(SystemClock),
            );
            StateLog::open(io, &self.node(*id).data_dir.join("state")).expect("its state log");
        }
    }

    pub fn pause(&self, id: u64) {
        self.signal(id, "STOP");
    }

    pub fn resume(&self, id: u64) {
        self.signal(id, "CONT");
    }

    /// SIGTERM; gives the exit code.
    pub fn stop(&mut self, id: u64) -> Option<i32> {
        self.signal(id, "TERM");
        let mut process = self.node_mut(id).process.take().expect("a running node");
        process.wait().expect("a stopped process ends").code()
    }

    pub fn is_running(&mut self, id: u64) -> bool {
        let process = self.node_mut(id).process.as_mut();
        process.is_some_and(|p| matches!(p.try_wait(), Ok(None)))
    }

    /// Waits until a node has ended by itself; gives its exit code.
    pub async fn wait_exit(&mut self, id: u64) -> Option<i32> {
        eventually!("the node ends", !self.is_running(id)).await;
        let mut process = self.node_mut(id).process.take().expect("it ran");
        process.wait().expect("an ended process").code()
    }

    /// Process id of a running node.
    pub fn pid(&self, id: u64) -> u32 {
        self.node(id).process.as_ref().expect("a running node").id()
    }

    /// Length of what a node has logged so far, for [`Cluster::log_since`].
    pub fn log_mark(&self, id: u64) -> usize {
        self.log_of(id).len()
    }

    /// What a node logged since a mark.
    pub fn log_since(&self, id: u64, mark: usize) -> String {
        self.log_of(id).split_off(mark)
    }

    /// What a node wrote to stderr.
    pub fn log_of(&self, id: u64) -> String {
        std::fs::read_to_string(&self.node(id).log).unwrap_or_default()
    }

    pub fn servers(&self) -> Vec<String> {
        self.nodes
            .iter()
            .chain(&self.spares)
            .map(|node| node.client.clone())
            .collect()
    }

    /// A client of all nodes.
    pub fn client(&self) -> Client {
        self.client_with(ClientOptions::default())
    }

    pub fn client_with(&self, options: ClientOptions) -> Client {
        Client::connect_secure(&self.servers(), options, self.security()).expect("valid addresses")
    }

    /// Runs the command line against this cluster.
    pub fn imprint(&self, args: &[&str]) -> Output {
        Command::new(binary())
            .args(args)
            .env("IMPRINT_SERVER", self.servers().join(","))
            .envs(self.client_tls_env())
            .stdin(Stdio::null())
            .output()
            .expect("the binary runs")
    }

    /// As [`Cluster::imprint`], asking one node alone.
    pub fn imprint_at(&self, id: u64, args: &[&str]) -> Output {
        Command::new(binary())
            .args(args)
            .env("IMPRINT_SERVER", &self.node(id).client)
            .envs(self.client_tls_env())
            .stdin(Stdio::null())
            .output()
            .expect("the binary runs")
    }

    /// A node's metrics page, with its head.
    pub fn metrics(&self, id: u64) -> String {
        let mut stream = TcpStream::connect(&self.node(id).http).expect("the node listens");
        let request = "GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).expect("a listener");
        let mut page = String::new();
        stream.read_to_string(&mut page).expect("a page");
        page
    }

    /// As [`Cluster::imprint`], for what has to succeed; gives stdout.
    pub fn imprint_ok(&self, args: &[&str]) -> Vec<u8> {
        let output = self.imprint(args);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "imprint {args:?}: {stderr}");
        output.stdout
    }

    pub async fn wait_ready(&mut self) {
        let client = self.client();
        let ids: Vec<u64> = self.nodes.iter().map(|node| node.id).collect();
        eventually!("the cluster is ready", {
            for id in &ids {
                assert!(
                    self.is_running(*id),
                    "node {id} ended:\n{}",
                    self.log_of(*id)
                );
            }
            eventually::check(client.admin().status().await, |found| {
                found.as_ref().is_ok_and(|status| status.ready)
            })
        })
        .await
        .unwrap();
    }

    /// Waits until the cluster runs a logical version.
    pub async fn wait_version(&self, version: u32) {
        let client = self.client();
        eventually!(
            "the logical version moves",
            client.admin().features().await,
            |features| {
                features
                    .as_ref()
                    .is_ok_and(|status| status.active_version >= version)
            }
        )
        .await
        .unwrap();
    }

    /// Asks one node for a producer's identity.
    pub async fn init_producer(
        &self,
        at: u64,
        name: &str,
    ) -> Result<v1::InitProducerResponse, tonic::Status> {
        let address = format!("http://{}", self.node(at).client);
        let connected = v1::log_service_client::LogServiceClient::connect(address).await;
        let mut log = connected.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        let name = name.to_owned();
        let given = log.init_producer(v1::InitProducerRequest { name }).await;
        given.map(tonic::Response::into_inner)
    }

    pub async fn create_topic(&self, name: &str, settings: &[(&str, &str)]) -> v1::Topic {
        let owned = |(key, value): &(&str, &str)| (key.to_string(), value.to_string());
        let new = NewTopic {
            name: name.into(),
            partitions: 1,
            replication: 3,
            settings: settings.iter().map(owned).collect(),
        };
        self.client()
            .admin()
            .create_topic(new)
            .await
            .expect("a fresh name")
    }

    /// Waits until a node serves its replica of partition 0.
    pub async fn wait_serves(&self, topic: &str, id: u64) {
        let client = self.client();
        let options = PollOptions {
            at_node: Some(id),
            ..PollOptions::default()
        };
        eventually!(
            "the node serves its replica",
            client.poll(topic, 0, Position::First, options).await
        )
        .await;
    }

    /// A node that follows in partition 0 of the topic.
    pub async fn follower_of(&self, topic: &str) -> u64 {
        let leader = self.leader_of(topic).await;
        leader % 3 + 1
    }

    /// The node that leads partition 0, once some node does.
    pub async fn leader_of(&self, topic: &str) -> u64 {
        let client = self.client();
        eventually!(format!("{topic} has a leader"), {
            let partitions = client.admin().describe_partitions(topic).await.ok()?;
            Some(partitions.first()?.leader_node).filter(|leader| *leader != 0)
        })
        .await
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
        if std::thread::panicking() {
            for node in &self.nodes {
                let log = std::fs::read_to_string(&node.log).unwrap_or_default();
                let tail: Vec<&str> = log.lines().rev().take(40).collect();
                eprintln!("--- node {}, last lines of its log", node.id);
                tail.iter().rev().for_each(|line| eprintln!("{line}"));
            }
        }
    }
}
