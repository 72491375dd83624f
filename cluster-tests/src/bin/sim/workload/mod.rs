//! The clients. Each is a task with its own connections, which checks every reply against the model.

pub mod admin;
pub mod archive;
mod consumer_groups;
pub mod crossed;
pub mod erasure;
pub mod kafka;
pub mod mirror;
pub mod operator;
pub mod past;
pub mod probes;
pub mod queue;
mod readers;
pub(crate) mod repair;
pub mod schemas;
pub mod settings;
pub mod tables;
pub mod tiering;
pub mod transactions;
pub mod writers;

use std::cell::{Cell, RefCell, RefMut};
use std::fmt;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use imprint_client::{Client, ClientError, ClientOptions};
use parking_lot::Mutex;

use crate::check::content::{Content, Keys};
use crate::check::queue::Settings;
use crate::check::{Invariant, Log, Model, Partition};
use crate::history::violated;
use crate::world::{CLIENT_PORT, Host, Interface, Millis, Network, Rng, World, now};

/// Of each call. Shorter than many faults, so that calls fail too.
const DEADLINE: Duration = Duration::from_secs(3);
/// How far timer granularity may take a call past its deadline.
const DEADLINE_SLACK: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The library's idempotent producer, with many batches in flight.
    Producer,
    /// Unary sends without a producer id, some at an expected offset.
    Sender,
    /// Sends to each partition at its own pace, so that one without a leader does not hold up the others.
    SteadyWriter,
    /// Sends payloads that are empty, all zeros or end in zeros.
    ZeroSender,
    /// An idempotent producer of such payloads, one to a batch.
    ZeroProducer,
    /// Sends committed batches of idempotent producers again, like a long-delayed retry.
    Duplicator,
    /// Polls random replicas, linearizably or not.
    Reader,
    /// The library's consumer.
    Consumer,
    /// Reads a compacted topic in every way.
    TableReader,
    /// Reads aborted records while compaction removes them.
    AbortReader,
    /// Reads old offsets and times: of the tiered topic, if there is one.
    OldReader,
    /// Deletes topics that have objects in the bucket.
    TopicDropper,
    GroupMember,
    /// The only member of its group, which checks each offset against those that the group has received.
    GaplessMember,
    /// Commits offsets, valid or not, and watches the committed offsets.
    Committer,
    Trimmer,
    /// Has the node with damaged headers lead their partition.
    LeaderMover,
    /// Everything about transactions.
    Transactor,
    /// Sends transactional batches to a partition that it has not added.
    StraySender,
    Operator(operator::Operator),
    /// Behaves as Java's, librdkafka's or franz-go's idempotent producer.
    KafkaProducer,
    /// Producers that write one record each.
    KafkaVisitors,
    /// A franz-go producer that keeps restarting its sequences.
    KafkaRestarter,
    /// A Java producer that is evicted before each batch that it has to split.
    KafkaEvicted,
    KafkaConsumer,
    KafkaGroupMember(kafka::group::Protocol),
    /// A group member that never restarts, and stalls either often or never.
    KafkaLastingMember {
        protocol: kafka::group::Protocol,
        stalls: bool,
    },
    KafkaTransactor,
    /// A transactional Kafka producer that aborts everything, and readers.
    KafkaAborter,
    /// Sends batches of many small messages.
    Burster,
    /// Sends small batches for an ordered queue.
    KeyWriter,
    /// Takes messages from the queue.
    Worker(WorkerKind, Settings),
    QueueMonitor(Settings),
    /// Registers, reads and deletes schemas.
    SchemaClient,
    Probe(probes::Probe),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkerKind {
    Library,
    /// Makes single calls, some of them wrong.
    Manual,
    /// Stays with one node, and sends its acknowledgements with its next Receive.
    Carrier,
    Kafka,
}

impl Role {
    pub async fn run(self, actor: Actor) {
        match self {
            Self::Producer => writers::produce(&actor).await,
            Self::Sender => writers::send(&actor).await,
            Self::SteadyWriter => writers::send_steadily(&actor).await,
            Self::ZeroSender => writers::zeros::send(&actor).await,
            Self::ZeroProducer => writers::zeros::produce(&actor).await,
            Self::Duplicator => writers::duplicate(&actor).await,
            Self::Reader => readers::poll(&actor).await,
            Self::Consumer => readers::consume(&actor).await,
            Self::TableReader => Box::pin(tables::build(&actor)).await,
            Self::AbortReader => Box::pin(tables::read_aborted(&actor)).await,
            Self::OldReader => Box::pin(tiering::read_old(&actor)).await,
            Self::TopicDropper => Box::pin(tiering::drop_topics(&actor)).await,
            Self::GroupMember => consumer_groups::member(&actor, |_, _| {}).await,
            Self::GaplessMember => consumer_groups::member(&actor, Log::require_none_skipped).await,
            Self::Committer => consumer_groups::commit(&actor).await,
            Self::Operator(operator) => operator.run(&actor).await,
            Self::Trimmer => admin::trim(&actor).await,
            Self::LeaderMover => admin::prefer_damaged_leader(&actor).await,
            Self::Transactor => Box::pin(transactions::run(&actor)).await,
            Self::StraySender => Box::pin(transactions::send_strays(&actor)).await,
            Self::KafkaProducer => Box::pin(kafka::producer::produce(&actor)).await,
            Self::KafkaVisitors => Box::pin(kafka::producer::visit(&actor)).await,
            Self::KafkaRestarter => Box::pin(kafka::producer::restart_sequences(&actor)).await,
            Self::KafkaEvicted => Box::pin(kafka::producer::split_after_eviction(&actor)).await,
            Self::KafkaConsumer => Box::pin(kafka::consumer::consume(&actor)).await,
            Self::KafkaGroupMember(protocol) => {
                Box::pin(kafka::group::member(&actor, protocol)).await
            }
            Self::KafkaLastingMember { protocol, stalls } => {
                Box::pin(kafka::group::lasting_member(&actor, protocol, stalls)).await
            }
            Self::KafkaTransactor => Box::pin(kafka::transactions::run(&actor)).await,
            Self::KafkaAborter => Box::pin(kafka::transactions::abort_all(&actor)).await,
            Self::Burster => writers::send_bursts(&actor).await,
            Self::KeyWriter => writers::send_keys(&actor).await,
            Self::Worker(kind, Settings { lock, .. }) => match kind {
                WorkerKind::Library => Box::pin(queue::workers::use_library(&actor, lock)).await,
                WorkerKind::Manual => Box::pin(queue::workers::make_calls(&actor, lock)).await,
                WorkerKind::Carrier => Box::pin(queue::carrier::work(&actor, lock)).await,
                WorkerKind::Kafka => Box::pin(kafka::share::consume(&actor, lock)).await,
            },
            Self::QueueMonitor(settings) => Box::pin(queue::monitor(&actor, settings)).await,
            Self::SchemaClient => Box::pin(schemas::use_registry(&actor)).await,
            Self::Probe(probe) => Box::pin(probe.run(&actor)).await,
        }
    }

    /// Whether it runs until it is cancelled. The others return when the workload is over.
    pub fn is_endless(self) -> bool {
        matches!(self, Self::Consumer | Self::Worker(..)) || self.is_group_member()
    }

    pub fn is_group_member(self) -> bool {
        matches!(
            self,
            Self::GroupMember
                | Self::GaplessMember
                | Self::KafkaGroupMember(_)
                | Self::KafkaLastingMember { .. }
        )
    }

    pub fn is_transactor(self) -> bool {
        matches!(
            self,
            Self::Transactor | Self::StraySender | Self::KafkaTransactor | Self::KafkaAborter
        )
    }
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    #[default]
    Busy,
    Idle,
    Over,
}

/// What the scenario and all clients share.
#[derive(Default)]
pub struct Shared {
    pub model: RefCell<Model>,
    pub activity: Cell<Activity>,
    /// As in the plan.
    pub long_segments: Cell<Option<&'static str>>,
    /// Set if the queue is ordered.
    pub keys: Cell<Option<Keys>>,
    actors: Cell<usize>,
}

pub struct Actor {
    pub id: usize,
    /// It uses only the compacted topics, or only the others.
    is_compacted: bool,
    /// Its pauses are this many times as long.
    pub slowness: u64,
    client: Client,
    nodes: Vec<Host>,
    /// Set if its probes bootstrap from this node alone.
    known: Option<Host>,
    rng: Rng,
    shared: Rc<Shared>,
    network: Arc<Mutex<Network>>,
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}", self.id)
    }
}

async fn sleep(ms: Millis) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

fn connect(
    nodes: &[Host],
    network: &Arc<Mutex<Network>>,
    mut options: ClientOptions,
    rng: &Rng,
) -> Client {
    options.ambient = Arc::new(rng.fork());
    let servers = Vec::from_iter(nodes.iter().map(|node| format!("{node}:{CLIENT_PORT}")));
    let interface = Interface {
        host: Host::CLIENTS,
        network: Arc::clone(network),
    };
    Client::connect_with(&servers, options, Arc::new(interface)).expect("valid addresses")
}

impl Actor {
    pub fn new(world: &World, shared: &Rc<Shared>, is_compacted: bool, rng: Rng) -> Self {
        let options = ClientOptions {
            deadline: DEADLINE,
            ..ClientOptions::default()
        };
        Self {
            id: shared.actors.replace(shared.actors.get() + 1),
            is_compacted,
            slowness: 1,
            client: connect(&world.nodes(), &world.network, options, &rng),
            nodes: world.nodes(),
            known: None,
            rng,
            shared: Rc::clone(shared),
            network: Arc::clone(&world.network),
        }
    }

    pub fn knowing_only(mut self, node: Host) -> Self {
        self.known = Some(node);
        self.knowing(&[node])
    }

    pub fn knowing(mut self, nodes: &[Host]) -> Self {
        self.nodes = nodes.to_vec();
        self.client = self.client_with(self.client.options().clone());
        self
    }

    fn client_with(&self, options: ClientOptions) -> Client {
        connect(&self.nodes, &self.network, options, &self.rng)
    }

    /// Waits for a random time, and through an idle period. False once the workload is over.
    async fn next_turn(&self, pause: Range<Millis>) -> bool {
        sleep(self.rng.within(pause) * self.slowness).await;
        while self.shared.activity.get() == Activity::Idle {
            sleep(100).await;
        }
        !self.is_over()
    }

    /// Messages are this many times as long as usual, and trims spare as many times more of them.
    fn scale(&self) -> usize {
        self.shared.long_segments.get().map_or(1, |_| 3)
    }

    fn is_over(&self) -> bool {
        self.shared.activity.get() == Activity::Over
    }

    /// Every request ends by its deadline (I15).
    async fn within<T>(&self, deadline: Duration, request: impl Future<Output = T>) -> T {
        let began = now();
        let reply = tokio::time::timeout(deadline + DEADLINE_SLACK, request).await;
        reply.unwrap_or_else(|_| {
            violated!(
                Invariant::Bounds,
                "the request that {self} began at {began} ms outlived its deadline"
            )
        })
    }

    async fn call<T>(&self, request: impl Future<Output = T>) -> T {
        self.within(DEADLINE, request).await
    }

    /// Reports an error that a correct client does not retry, and that none of its timeouts explains (I38).
    fn unexplained(&self, request: &str, error: impl fmt::Debug) {
        self.model()
            .errors
            .unexplained(format!("{self} gets {error:?} for {request}"));
    }

    /// Notes a retriable error (I43).
    fn refused(&self) {
        self.model().quorums.refused_at.insert(self.id, now());
    }

    /// A native call fails only transiently, or for one of the `explained` reasons (I38).
    fn check_retriable(&self, request: &str, error: &ClientError, explained: &[&str]) {
        let is_explained = match error.reason().unwrap_or_default() {
            reason if explained.contains(&reason) => true,
            // It follows the failure of an earlier message.
            "PRODUCER_ENDED" => true,
            // An attempt to take a name can arrive after its timeout, and after its retry.
            "PRODUCER_FENCED" => self.model().errors.had_delays_since(0),
            _ => error.is_transient(),
        };
        if !is_explained {
            self.unexplained(request, error);
        }
    }

    fn model(&self) -> RefMut<'_, Model> {
        self.shared.model.borrow_mut()
    }

    fn log(&self, partition: &Partition) -> RefMut<'_, Log> {
        RefMut::map(self.model(), |model| model.log(partition))
    }

    fn is_compacted(&self) -> bool {
        self.is_compacted
    }

    fn content<'a>(&self, body: &'a [u8]) -> Content<'a> {
        match self.shared.keys.get() {
            _ if self.is_compacted() => Content::keyed(body),
            Some(keys) => Content::among(keys, body),
            None => Content::plain(body),
        }
    }

    fn partitions(&self) -> Vec<Partition> {
        self.model()
            .partitions_with(|log| log.is_compacted() == self.is_compacted)
    }

    fn any_partition(&self) -> Partition {
        self.rng.pick(&self.partitions())
    }
}
