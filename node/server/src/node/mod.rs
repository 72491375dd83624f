//! One node, as `serve`, `dev` and a simulation run it.
//!
//! ```text
//! data directory ─▶ peers, formation ─▶ groups ─▶ core ─▶ internal RPC, gRPC, HTTP
//!                                                └▶ boot: form, open the controller, register
//! ```
//!
//! Listening comes first and never waits for the cluster: a node that isn't part of one yet answers
//! every call with NOT_READY and the reason. Everything that a node has is in [`RunningNode`];
//! dropping it ends the node like a crash, [`RunningNode::shutdown`] stops it gracefully.

mod boot;
mod dispatch;
mod listeners;
mod peers;
pub mod recover;
mod replication;
mod stop;
mod storage;

use crate::{
    cluster_time::{ClockCollector, ClusterClock},
    config::{HostPort, NodeConfig, Settings, keys},
    disk_space::RoomBoard,
    formation::{Formation, FormationError, FormationParts},
    listener::{kafka, registry},
    metrics::{Metrics, RpcCollector},
    tls::{NodeTls, Port},
    version::{self, VersionBoard},
};
use futures_util::future::BoxFuture;
use imprint_node_core::{
    Core, CoreParts,
    tasks::{
        self,
        collect::{NodeCollector, TierCollector},
        disk_monitor::Monitor,
    },
};
use imprint_raft::{
    bucket::Bucket,
    consensus::{Groups, GroupsConfig, NewGroupsError, RaftDispatcher, ScrubConfig},
    disk::Io,
    meta::{MetaError, MetaStore, SledMeta},
    rpc::{Hello, HelloSource, PeerTable, Refusal, RpcServer, TableParts},
    seams::{Entropy, Net},
};
use listeners::{Bound, bind_kafka, bind_registry, closed, serve_clients};
use std::{
    io,
    sync::{Arc, OnceLock, Weak},
};
use storage::Storage;
pub use storage::StorageError;
use tokio::{sync::watch, task::JoinSet};

/// Version of this binary.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The outside world, as a node sees it.
#[derive(Clone)]
pub struct Seams {
    /// Disk, clock, and where blocking work runs.
    pub io: Io,
    pub net: Arc<dyn Net>,
    pub entropy: Arc<dyn Entropy>,
    /// Opens the store of what can be rebuilt, given the data directory. May block.
    pub open_meta: OpenMeta,
}

/// Opens the meta store in a data directory.
pub type OpenMeta = fn(&std::path::Path) -> Result<Arc<dyn MetaStore>, MetaError>;

/// sled, in the data directory.
pub fn open_sled(data_dir: &std::path::Path) -> Result<Arc<dyn MetaStore>, MetaError> {
    Ok(Arc::new(SledMeta::open(data_dir)?))
}

/// Why a node did not start, or could not go on.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory can't be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the data directory can't be used: {0}")]
    DataDir(String),
    /// The cluster that was found doesn't take this node.
    #[error(transparent)]
    Formation(#[from] FormationError),
    #[error("can't listen on {address} for {purpose}: {source}")]
    Listen {
        address: HostPort,
        purpose: String,
        source: io::Error,
    },
    /// The controller knows this node id with another data directory.
    #[error("the cluster refuses this node: {0}")]
    Refused(String),
    #[error("replication can't be started: {0}")]
    Replication(String),
}

/// Where a node is reached; ports as the system chose them.
#[derive(Debug, Clone)]
pub struct Addresses {
    /// Advertised client address by listener name, the default one first.
    pub clients: Vec<(String, HostPort)>,
    pub peer: HostPort,
    pub http: HostPort,
}

/// A node that runs.
pub struct RunningNode {
    _hang_up: stop::HangUpOnDrop,
    addresses: Addresses,
    kafka_addresses: Vec<(String, HostPort)>,
    registry_address: Option<HostPort>,
    core: Arc<Core>,
    groups: Arc<Groups>,
    peers: Arc<PeerTable>,
    config: NodeConfig,
    /// Turns true when the client-facing servers are to end.
    close: watch::Sender<bool>,
    servers: JoinSet<()>,
    /// Tasks that live as long as the node.
    background: JoinSet<()>,
    failed: watch::Receiver<Option<Arc<NodeError>>>,
    rpc: RpcServer,
    /// The number of requests in flight that peers forwarded here.
    forwards: watch::Receiver<usize>,
    storage: Storage,
    io: Io,
}

/// Starts nodes.
pub struct Node;

impl Node {
    /// Opens the data directory, listens, and begins to form or find the cluster. Returns as soon as
    /// the node answers calls; [`RunningNode::wait_ready`] waits for more.
    pub async fn start(config: NodeConfig, seams: Seams) -> Result<RunningNode, NodeError> {
        Self::assemble(config, seams, None).await
    }

    /// As [`Node::start`], for a simulation: `bucket` stands for whatever URL tiered storage has.
    pub async fn start_with_bucket(
        config: NodeConfig,
        seams: Seams,
        bucket: Arc<dyn Bucket>,
    ) -> Result<RunningNode, NodeError> {
        Self::assemble(config, seams, Some(bucket)).await
    }

    /// Boxed, so that this crate compiles the future.
    fn assemble(
        config: NodeConfig,
        seams: Seams,
        bucket: Option<Arc<dyn Bucket>>,
    ) -> BoxFuture<'static, Result<RunningNode, NodeError>> {
        Box::pin(Self::open(config, seams, bucket))
    }

    async fn open(
        config: NodeConfig,
        mut seams: Seams,
        bucket: Option<Arc<dyn Bucket>>,
    ) -> Result<RunningNode, NodeError> {
        let settings = config.settings.clone();
        // Certificates are checked against the machine's clock: cluster time needs connections first.
        let tls = NodeTls::load(&config, &settings, &seams.io).await;
        let tls = tls.map_err(|error| NodeError::Listen {
            address: config.peer.listen.clone(),
            purpose: "TLS".to_owned(),
            source: io::Error::other(error),
        })?;
        seams.net = tls.peer_net(seams.net);
        let clock = prepare_io(&config, &settings, &mut seams);
        let storage = Storage::open(&config, &seams).await?;
        if let Some(saved_us) = storage.expiry_time_us {
            clock.steady.lock().resume(saved_us);
        }
        let bound = Bound::listen(&config, seams.net.as_ref()).await?;
        let kafka_endpoints = bind_kafka(&settings, seams.net.as_ref()).await?;
        let advertised =
            |endpoint: &kafka::Endpoint| (endpoint.name.clone(), endpoint.advertised.clone());
        let kafka_addresses: Vec<_> = kafka_endpoints.iter().map(advertised).collect();
        let (registry_address, registry) =
            bind_registry(&settings, seams.net.as_ref()).await?.unzip();
        let formation_cell = FormationCell::default();
        let versions = Arc::new(VersionBoard::new(storage.mark, config.max_version));
        let hello = hello(&config, &storage, &bound.addresses, &formation_cell);
        let peers = peer_table(&config, &seams, Arc::clone(&hello), &formation_cell);
        let formation = Formation::open(FormationParts {
            identity: storage.identity.clone(),
            seeds: config.seeds.iter().map(ToString::to_string).collect(),
            address: bound.addresses.peer.to_string(),
            peers: Arc::clone(&peers),
            io: seams.io.clone(),
            data_dir: config.data_dir.clone(),
            entropy: Arc::clone(&seams.entropy),
            meta: Arc::clone(&storage.meta),
            versions: Arc::clone(&versions),
        })?;
        formation.keep_starts_in(Arc::clone(&storage.state));
        let room = Arc::new(RoomBoard::new(Arc::clone(&versions)).with_clock(Arc::clone(&clock)));
        peers.set_ping_hook(Arc::clone(&room) as _);
        // Set once, right here.
        let _ = formation_cell.set(Arc::downgrade(&formation));
        let groups = open_groups(&config, &settings, &seams, &peers, &storage)?;
        let (machine, view) = crate::controller::ControllerMachine::new();
        let parts = CoreParts {
            node_id: config.node_id,
            limits: config.limits.clone(),
            segment_bytes: config.storage.segment_bytes,
            founders: imprint_node_core::founders(&config),
            replicas: Arc::new(replication::RaftReplicas {
                groups: Arc::clone(&groups),
                state: Arc::clone(&storage.state),
                io: Arc::new(seams.io.clone()),
                peers: Arc::clone(&peers),
            }),
            shards: Arc::default(),
            peers: Arc::new(peers::RaftPeers {
                table: Arc::clone(&peers),
                election_timeout_min: config.raft.election_timeout_min,
            }),
            cluster: Arc::new(replication::Formed {
                groups: Arc::clone(&groups),
                formation: Arc::clone(&formation),
                versions: Arc::clone(&versions),
                io: seams.io.clone(),
                data_dir: config.data_dir.clone(),
            }),
            versions,
            controller: view,
            clock: Arc::clone(&seams.io.clock),
            entropy: Arc::clone(&seams.entropy),
            metrics: Metrics::new(VERSION),
            room: Arc::clone(&room),
            ids_may_repeat: storage.maybe_restored.into(),
        };
        let forget_after = config
            .forget_groups_after
            .map(crate::config::format_duration);
        let settings = settings.with(
            keys::GROUPS_FORGET_AFTER.path,
            forget_after.unwrap_or_default(),
        );
        let core = Core::new(parts, &settings);
        let may_have_settings = version::feature(version::CLUSTER_SETTINGS)
            .is_some_and(|it| it.since <= storage.mark.active);
        core.node.resume_settings(
            storage.settings.clone(),
            (!may_have_settings).then_some(storage.identity.storage_id.0),
            crate::config::has_open_peer_port(&config, &settings),
        );
        core.node.compute_on(&seams.io);
        core.mirrors.connect_through(&seams.net);
        let effective = || crate::config::effective(&config, &settings);
        core.operations.settings.get_or_init(effective);
        core.node.tiering.set_held(storage.holds_tiering);
        if let Some(started_us) = storage.restored_us {
            core.coordinator.note_restore(started_us);
        }
        if let Some(bucket) = bucket {
            core.node.tiering.simulate(bucket);
        }
        prepare_logins(&core, &config, &seams.io)?;
        register_metrics(&core, &groups, &peers, &clock, &tls, &seams.io);
        core.health.tls.get_or_init(|| tls.clone());
        peers.set_volume_source(formation.volume_source());
        let dispatcher = dispatch::NodeDispatcher {
            raft: RaftDispatcher::new(Arc::clone(&groups)),
            formation: Arc::clone(&formation),
            hello,
            core: Arc::new(OnceLock::from(Arc::clone(&core))),
            forwards: Arc::new(watch::Sender::new(0)),
        };
        let forwards = dispatcher.forwards.subscribe();
        let rpc = RpcServer::serve(bound.peer, Arc::new(dispatcher), Arc::clone(&peers));
        let close = watch::Sender::new(false);
        let kafka = kafka::Server::new(&core, &config.data_dir);
        let mut servers = serve_clients(&config, &core, bound.clients, bound.http, &tls, &close);
        for mut endpoint in kafka_endpoints {
            endpoint.socket = tls.listener(Port::Kafka, endpoint.socket, &close);
            servers.spawn(Arc::clone(&kafka).serve(endpoint, close.subscribe()));
        }
        if let Some(socket) = registry {
            let socket = tls.listener(Port::Http, socket, &close);
            servers.spawn(registry::serve(Arc::clone(&core), socket, closed(&close)));
        }
        let (failed_tx, failed) = watch::channel(None);
        let mut background = spawn_tasks(&config, &seams, &storage, &core, &groups);
        background.spawn(tls.clone().follow_files());
        background.spawn(clock.log_problems());
        let boot = boot::Boot {
            config: config.clone(),
            addresses: bound.addresses.clone(),
            kafka_addresses: kafka_addresses.clone(),
            core: Arc::clone(&core),
            groups: Arc::clone(&groups),
            formation,
            peers: Arc::clone(&peers),
            storage_id: storage.identity.storage_id.0,
        };
        background.spawn(async move {
            if let Err(error) = boot.run(machine).await {
                tracing::error!(%error, "this node can't join the cluster");
                failed_tx.send_replace(Some(Arc::new(error)));
            }
            // Kept open, so that nobody takes the end of booting for a failure.
            failed_tx.closed().await;
        });
        Ok(RunningNode {
            _hang_up: stop::HangUpOnDrop(Arc::clone(&core), Arc::clone(&peers)),
            addresses: bound.addresses,
            kafka_addresses,
            registry_address,
            core,
            groups,
            peers,
            config,
            close,
            servers,
            background,
            failed,
            rpc,
            forwards,
            storage,
            io: seams.io,
        })
    }
}

/// Replaces the machine's clock with cluster time, and sets the budget of the tail caches.
fn prepare_io(config: &NodeConfig, settings: &Settings, seams: &mut Seams) -> Arc<ClusterClock> {
    let members = imprint_node_core::founders(config);
    let clock = Arc::new(ClusterClock::new(
        config.node_id,
        members,
        Arc::clone(&seams.io.clock),
    ));
    seams.io.clock = Arc::clone(&clock) as _;
    let tails = settings.get(keys::STORAGE_TAIL_CACHE_TOTAL_BYTES);
    seams.io = seams
        .io
        .clone()
        .with_tail_budget(tails.max(config.storage.tail_cache_bytes));
    clock
}

fn open_groups(
    config: &NodeConfig,
    settings: &Settings,
    seams: &Seams,
    peers: &Arc<PeerTable>,
    storage: &Storage,
) -> Result<Arc<Groups>, NodeError> {
    let max_awake_leaders = settings.get(keys::RAFT_MAX_AWAKE_LEADERS) as usize;
    Groups::new(
        config.node_id,
        groups_config(config),
        Arc::clone(peers),
        seams.io.clone(),
        config.data_dir.clone(),
        Arc::clone(&storage.state),
    )
    .inspect(|groups| groups.set_max_awake_leaders(max_awake_leaders))
    .map_err(|error| match error {
        NewGroupsError::Timing(_) => NodeError::Replication(error.to_string()),
        NewGroupsError::Marker { .. } => NodeError::DataDir(error.to_string()),
    })
}

fn prepare_logins(core: &Arc<Core>, config: &NodeConfig, io: &Io) -> Result<(), NodeError> {
    let first = config.listeners.first();
    core.logins.prepare(io).map_err(|source| NodeError::Listen {
        address: first.map_or(&config.http, |first| &first.listen).clone(),
        purpose: "clients".to_owned(),
        source,
    })
}

fn register_metrics(
    core: &Arc<Core>,
    groups: &Arc<Groups>,
    peers: &Arc<PeerTable>,
    clock: &Arc<ClusterClock>,
    tls: &NodeTls,
    io: &Io,
) {
    // The metrics hold `io`, through the collector below.
    let metrics = Arc::downgrade(core.metrics());
    io.watch.observe_syncs(move |took| {
        if let Some(metrics) = metrics.upgrade() {
            metrics.synced(took);
        }
    });
    let io = io.clone();
    let repairs = Arc::clone(groups);
    let counts = Box::new(move || {
        let mut counts = replication::disk_counts(&io);
        counts.extend(replication::repair_counts(&repairs));
        counts
    });
    let collector = NodeCollector::new(Arc::downgrade(core), counts);
    core.metrics().add_collector(Box::new(collector));
    core.metrics()
        .add_collector(Box::new(RpcCollector::new(peers)));
    core.metrics()
        .add_collector(Box::new(ClockCollector(Arc::clone(clock))));
    core.metrics().add_collector(tls.collector());
    let provider = core.node.access.oidc.as_deref();
    core.metrics()
        .add_collector(crate::oidc::Provider::collector(provider));
    let (weak, groups) = (Arc::downgrade(core), Arc::downgrade(groups));
    core.metrics()
        .add_collector(Box::new(TierCollector { core: weak, groups }));
}

/// Starts the tasks that need no formed cluster.
fn spawn_tasks(
    config: &NodeConfig,
    seams: &Seams,
    storage: &Storage,
    core: &Arc<Core>,
    groups: &Arc<Groups>,
) -> JoinSet<()> {
    let mut background = JoinSet::new();
    background.spawn(Arc::clone(groups).run());
    background.spawn(Arc::clone(groups).repair());
    background.spawn(Arc::clone(groups).prove());
    background.spawn(Arc::clone(groups).watch_names());
    background.spawn(Arc::clone(groups).scrub(Arc::clone(&storage.meta)));
    let monitor = Monitor {
        io: seams.io.clone(),
        dir: config.data_dir.clone(),
        floors: storage.floors,
        core: Arc::clone(core),
        slow_sync: config.storage.slow_sync,
    };
    for task in tasks::of_node(monitor, groups) {
        background.spawn(task);
    }
    let node = Arc::clone(&core.node);
    background.spawn(async move {
        node.runtime_delays
            .sample(&node.metrics().runtime_delay)
            .await
    });
    background.spawn(storage::enable_formats(
        Arc::clone(&storage.state),
        seams.io.clone(),
        Arc::clone(core),
    ));
    if let Some(provider) = core.node.access.oidc.clone() {
        background.spawn(provider.follow_keys(seams.io.clone()));
    }
    background
}

impl RunningNode {
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// The advertised address of each Kafka listener, by name.
    pub fn kafka_addresses(&self) -> &[(String, HostPort)] {
        &self.kafka_addresses
    }

    /// Where the schema registry's HTTP API listens, if it does.
    pub fn registry_address(&self) -> Option<&HostPort> {
        self.registry_address.as_ref()
    }

    /// What the node serves its callers with; for in-process callers and tests.
    pub fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// The Raft groups of this node, for the simulator's checks.
    pub fn raft_groups(&self) -> &Arc<Groups> {
        &self.groups
    }

    /// Waits until a write through this node would work, or until it can't be.
    pub async fn wait_ready(&self) -> Result<(), Arc<NodeError>> {
        let mut failed = self.failed.clone();
        loop {
            if let Some(error) = failed.borrow_and_update().clone() {
                return Err(error);
            }
            if self.core.readiness().is_ok() {
                return Ok(());
            }
            let pause = std::time::Duration::from_millis(10);
            let _ = tokio::time::timeout(pause, failed.changed()).await;
        }
    }

    /// Completes when the node can't go on; the process should say why and end.
    pub async fn failed(&self) -> Arc<NodeError> {
        let mut failed = self.failed.clone();
        match failed.wait_for(Option::is_some).await {
            Ok(error) => match error.clone() {
                Some(error) => error,
                None => std::future::pending().await,
            },
            Err(_) => std::future::pending().await,
        }
    }
}

fn groups_config(config: &NodeConfig) -> GroupsConfig {
    GroupsConfig {
        heartbeat_interval: config.raft.heartbeat_interval,
        election_timeout_min: config.raft.election_timeout_min,
        election_timeout_max: config.raft.election_timeout_max,
        tail_cache_bytes: config.storage.tail_cache_bytes,
        catch_up_bytes_per_second: config.storage.catch_up_bytes_per_second,
        scrub: ScrubConfig {
            bytes_per_second: config.storage.scrub_bytes_per_second,
            interval: config.storage.scrub_interval,
        },
        ..GroupsConfig::default()
    }
}

/// Lets the peer table ask the formation, which is made later and holds that table.
type FormationCell = Arc<OnceLock<Weak<Formation>>>;

fn hello(
    config: &NodeConfig,
    storage: &Storage,
    addresses: &Addresses,
    formation: &FormationCell,
) -> HelloSource {
    let hello = Hello {
        cluster_id: None,
        node_id: config.node_id,
        storage_id: storage.identity.storage_id.0,
        incarnation: storage.identity.incarnation,
        earliest_version: version::FIRST,
        latest_version: config.max_version,
        peer_address: addresses.peer.to_string(),
        client_address: addresses
            .clients
            .first()
            .map(|(_, address)| address.to_string())
            .unwrap_or_default(),
        seeds_hash: storage::hash_of_seeds(&config.seeds),
        starts: storage.identity.starts.clone(),
    };
    let formation = Arc::clone(formation);
    Arc::new(move || Hello {
        cluster_id: formation.get().and_then(|it| it.upgrade()?.cluster_id()),
        ..hello.clone()
    })
}

fn peer_table(
    config: &NodeConfig,
    seams: &Seams,
    hello: HelloSource,
    formation: &FormationCell,
) -> Arc<PeerTable> {
    let formation = Arc::clone(formation);
    PeerTable::new(TableParts {
        net: Arc::clone(&seams.net),
        node_id: config.node_id,
        hello,
        check: Arc::new(
            move |theirs| match formation.get().and_then(Weak::upgrade) {
                Some(formation) => formation.check_hello(theirs).map_err(Refusal),
                None => Ok(()),
            },
        ),
        config: peers::rpc_config(config),
    })
}
