//! What a seed picks: the cluster, the topics, the clients and the schedule of faults.
//!
//! Each seed uses only some kinds of fault. That reaches states which a mix of all kinds would keep interrupting.

pub(crate) mod crossed;
pub(crate) mod expiry;
pub(crate) mod forced;
mod indexes;
pub(crate) mod order;
pub(crate) mod repair;

use std::ops::Range;

use imprint_raft::disk::sim::Loss;

use crate::check::queue::Settings;
use crate::faults::{Cut, Fault, Target};
use crate::workload::kafka::group::{Protocol, SESSION_TIMEOUT_MS};
use crate::workload::kafka::producer::MAX_BATCH_BYTES;
use crate::workload::probes::{Operation, Probe};
use crate::workload::queue::DEAD_LETTERS;
use crate::workload::{Role, WorkerKind, operator::Operator, transactions};
use crate::world::bucket::Trouble;
use crate::world::drive::Stall;
use crate::world::{Host, Millis, Rng, Stop};

/// Long enough for Raft groups to go to sleep.
pub const IDLE: Millis = 7500;
/// Long enough for the first pass, so that faults meet a partition with history.
const BEFORE_FAULTS: Millis = 2000;
const DELETE_RETENTIONS: [Millis; 2] = [1500, 3000];
const MAP_BYTES: [usize; 3] = [256, 1024, 64 << 10];
/// The internal topic of the queues.
const QUEUE_STATE: &str = "@queues";
const DAY_MS: i64 = 86_400_000;

#[derive(Debug, Clone)]
pub struct Topic {
    pub name: String,
    pub partitions: u32,
    pub replication: u32,
    pub max_batch_bytes: Option<usize>,
    /// `None` is the default, which keeps what the producer sent.
    pub compression: Option<&'static str>,
    /// Set if the topic is compacted.
    pub delete_retention: Option<Millis>,
    /// Set if the topic is tiered.
    pub local_retention: Option<LocalRetention>,
}

#[derive(Debug, Clone, Copy)]
pub struct LocalRetention {
    pub ms: Millis,
    pub bytes: Option<u64>,
}

impl LocalRetention {
    pub const SHORTEST: Self = Self { ms: 0, bytes: None };

    fn draw(rng: &Rng) -> Self {
        Self {
            ms: rng.pick(&[0, 0, 1000, 2500]),
            bytes: rng.pick(&[None, None, Some(0), Some(100 << 10)]),
        }
    }
}

/// How a seed uses the bucket.
#[derive(Debug, Clone, Copy)]
pub struct Tiering {
    /// `tier.cache_bytes`
    cache_bytes: u64,
    /// `tier.sweep_interval`
    sweep_interval: Millis,
    /// Of the topic of transactions, unless that is compacted.
    pub transactions: LocalRetention,
    /// It begins with the liveness phase, which must not need the bucket.
    pub last_outage: Option<Trouble>,
}

pub struct Action {
    pub during: Range<Millis>,
    pub fault: Fault,
    pub target: Target,
}

/// Times count from the start of the workload.
pub struct Plan {
    pub nodes: u64,
    /// Machines that an operator may add.
    pub spares: u64,
    pub topics: Vec<Topic>,
    /// Further settings of those topics.
    pub(crate) topic_settings: &'static [(&'static str, &'static str)],
    /// Set if segments have this size, and messages are large enough to fill them. Other segments have one block of an index.
    pub long_segments: Option<&'static str>,
    /// They use the topics of the first one's kind: the compacted ones, or the others.
    pub roles: Vec<Role>,
    /// They use the topic of the second kind.
    pub side_roles: Vec<Role>,
    pub tiering: Option<Tiering>,
    pub queue: Option<Settings>,
    /// How many producers a partition remembers. A run never reaches the default.
    pub max_producers: Option<usize>,
    /// `compaction.map_bytes`
    pub map_bytes: Option<usize>,
    /// `raft.max_awake_leaders`
    pub max_awake_leaders: Option<usize>,
    pub duration: Millis,
    /// No client starts a call in this period. Faults go on.
    pub idle: Range<Millis>,
    pub actions: Vec<Action>,
    /// Only this node has a wrong clock or flipped bits: the cluster promises nothing if a majority has.
    unreliable: Host,
}

type DrawFault = fn(&Rng) -> Fault;

const FAULTS: &[DrawFault] = &[
    |rng| Fault::Stop(power_loss(rng)),
    |_| Fault::Stop(Stop::Kill),
    |_| Fault::Stop(Stop::Graceful),
    |_| Fault::Pause,
    |rng| Fault::Partition(rng.pick(&[Cut::Isolate, Cut::Minority, Cut::Clients])),
    |rng| Fault::Partition(rng.pick(&[Cut::Inbound, Cut::Outbound])),
    |rng| Fault::Partition(rng.pick(&[Cut::OnePeer, Cut::AllButOnePeer])),
    |_| Fault::ResetConnections,
    |rng| Fault::Delay {
        ms: rng.pick(&[10, 40, 100, 400]),
    },
    |rng| Fault::Bandwidth {
        bytes_per_ms: rng.pick(&[20, 100, 1000]),
    },
    |rng| Fault::ClockSkew {
        ms: rng.pick(&[-30 * DAY_MS, -5000, 5000, 30 * DAY_MS]),
    },
    |rng| Fault::SlowDisk {
        ms: rng.pick(&[20, 150, 800]),
    },
    // No space, below the hard floor, below the soft floor.
    |rng| Fault::FullDisk {
        free_bytes: rng.pick(&[0, 16 << 20, 48 << 20]),
    },
    |_| Fault::BitFlip,
];

/// Longer than any run.
pub const FOR_EVER: Millis = 3_600_000;

/// Each with the time within which clients must be served. Only silence shows a lost connection, and a slow link is silent too.
const LASTING_FAULTS: &[(DrawFault, Millis)] = &[
    (|rng| disk_stall(rng.pick(&[1500, 4000]), rng), 5000),
    (|rng| disk_stall(FOR_EVER, rng), 5000),
    (|_| Fault::CannotDial, 5000),
    (|_| Fault::CannotAccept, 5000),
    (|_| Fault::HangingConnection, 10_000),
    (
        |rng| {
            let (outbound, inbound) = rng.pick(&[(true, true), (true, false), (false, true)]);
            Fault::BlackHole { outbound, inbound }
        },
        10_000,
    ),
    (
        |rng| Fault::Flap {
            every: rng.pick(&[300, 900, 2000]),
        },
        5000,
    ),
    (|_| Fault::Partition(Cut::OnePeer), 5000),
    (|_| Fault::CannotDialOnePeer, 5000),
    (|_| Fault::Starve, 5000),
];

fn disk_stall(ms: Millis, rng: &Rng) -> Fault {
    Fault::DiskStall(Stall {
        ms,
        awaits_snapshot: rng.one_in(2),
    })
}

pub const TROUBLES: [Trouble; 9] = [
    Trouble::Down,
    Trouble::RefusesCredentials,
    Trouble::Slow { ms: 150 },
    Trouble::Slow { ms: 800 },
    Trouble::Fails,
    Trouble::Hangs,
    Trouble::LosesReplies,
    Trouble::AppliesLate,
    Trouble::Garbles,
];

pub fn power_loss(rng: &Rng) -> Stop {
    Stop::PowerLoss(rng.pick(&[Loss::DropAll, Loss::KeepSome, Loss::Tear]))
}

fn roles(rng: &Rng) -> Vec<Role> {
    let mut roles = vec![Role::Producer, Role::Sender, Role::Reader];
    let optional = [
        Role::Producer,
        Role::Duplicator,
        Role::Consumer,
        Role::Trimmer,
    ];
    roles.extend(optional.into_iter().filter(|_| rng.one_in(2)));
    if rng.one_in(4) {
        roles.extend([Role::GroupMember, Role::GroupMember, Role::Committer]);
    }
    roles
}

impl Plan {
    pub fn draw(rng: &Rng) -> Self {
        let nodes = rng.pick(&[3, 3, 3, 5]);
        let topic = |number| Topic {
            name: format!("t{number}"),
            partitions: rng.pick(&[1, 1, 2]),
            replication: rng.pick(&[3, nodes as u32]),
            max_batch_bytes: None,
            compression: None,
            delete_retention: None,
            local_retention: None,
        };
        let busy = rng.within(6000..11_000);
        let idle_from = rng.within(1000..busy - 2000);
        let idle = if rng.one_in(4) { IDLE } else { 0 };
        let mut plan = Self {
            nodes,
            spares: 0,
            topics: (0..rng.pick(&[1, 1, 2])).map(topic).collect(),
            topic_settings: &[],
            long_segments: None,
            roles: roles(rng),
            side_roles: Vec::new(),
            tiering: None,
            queue: None,
            max_producers: None,
            map_bytes: None,
            max_awake_leaders: None,
            duration: busy + idle,
            idle: idle_from..idle_from + idle,
            actions: Vec::new(),
            unreliable: Host(1 + rng.within(0..nodes)),
        };
        plan.add(Fault::Stop(power_loss(rng)), rng);
        let kinds: Vec<_> = (0..rng.within(2..6)).map(|_| rng.pick(FAULTS)).collect();
        for _ in 0..rng.within(3..9) {
            plan.add(rng.pick(&kinds)(rng), rng);
        }
        plan
    }

    /// Kafka clients take the place of the optional native ones, so that the seed costs about the same.
    pub fn add_kafka_clients(&mut self, rng: &Rng) {
        let kept = [Role::Producer, Role::Sender, Role::Reader, Role::Trimmer];
        let has_role = |role: &Role| self.roles.contains(role);
        self.roles = kept.into_iter().filter(has_role).collect();
        self.roles.extend([Role::KafkaProducer; 2]);
        self.roles.push(Role::KafkaConsumer);
        // Each adds the eight Raft groups of an internal topic, which cost more than all the rest.
        match rng.within(0..4) {
            0 => self
                .roles
                .extend([Role::KafkaGroupMember(Protocol::Classic); 3]),
            1 => self.roles.push(Role::KafkaTransactor),
            _ => {}
        }
        self.max_producers = rng.pick(&[None, Some(2), Some(4), Some(6)]);
        self.roles
            .extend(self.max_producers.map(|_| Role::KafkaVisitors));
        for topic in &mut self.topics {
            topic.max_batch_bytes = Some(MAX_BATCH_BYTES);
        }
    }

    /// A group in the consumer protocol takes the place of the classic one, and of the Kafka transactor.
    pub fn use_consumer_protocol(&mut self, rng: &Rng) {
        let member = Role::KafkaGroupMember(rng.pick(&[Protocol::Consumer, Protocol::Mixed]));
        self.roles
            .retain(|role| !role.is_group_member() && !role.is_transactor());
        self.roles.extend([member; 3]);
        self.topics[0].partitions = 3;
    }

    /// One compacted topic takes the place of the others. Transactions write to it too, and table readers take the place of the
    /// consumer groups.
    pub fn add_compaction(&mut self, rng: &Rng) {
        let retention = rng.pick(&DELETE_RETENTIONS);
        self.topics.truncate(1);
        let topic = &mut self.topics[0];
        (topic.name, topic.partitions) = (transactions::TOPIC.into(), 2);
        topic.delete_retention = Some(retention);
        (self.max_producers, self.map_bytes) = (None, Some(rng.pick(&MAP_BYTES)));
        self.roles.retain(|role| {
            let is_replaced = matches!(
                role,
                Role::Reader | Role::Consumer | Role::Committer | Role::KafkaVisitors
            );
            !is_replaced && !role.is_group_member()
        });
        self.roles.extend([Role::TableReader; 2]);
        if !self.has_role(Role::is_transactor) && rng.one_in(3) {
            let transactor = rng.pick(&[Role::Transactor, Role::KafkaTransactor]);
            self.roles.push(transactor);
        }
        if self.has_role(Role::is_transactor) {
            self.roles.push(Role::AbortReader);
        }
        if rng.one_in(3) {
            self.add(Fault::BitFlip, rng);
        }
        if rng.one_in(2) {
            // A replica misses a tombstone from its append to its removal.
            let from = rng.within(0..2000);
            let lasts = retention + rng.within(1000..3000) + (self.idle.end - self.idle.start);
            self.actions.push(Action {
                during: from..self.duration.min(from + lasts),
                fault: rng.pick(&[Fault::Stop(Stop::Kill), Fault::Partition(Cut::Isolate)]),
                target: Target::Node(Host(1 + rng.within(0..self.nodes))),
            });
        }
        if rng.one_in(2) {
            // The commit point is saved within 100 ms. After a long stall a snapshot brings the manifest.
            let ms = rng.pick(&[130, 130, 130, 1500]);
            let from = rng.within(0..2000);
            self.actions.push(Action {
                during: from..from + 4000,
                fault: Fault::ManifestStall { ms },
                target: Target::Node(Host(1 + rng.within(0..self.nodes))),
            });
        }
        self.put_off_faults(BEFORE_FAULTS);
    }

    fn put_off_faults(&mut self, by: Millis) {
        self.duration += by;
        let faults = self.actions.iter_mut().map(|action| &mut action.during);
        for period in faults.chain([&mut self.idle]) {
            *period = period.start + by..period.end + by;
        }
    }

    /// A queue's workers take the place of all readers and consumer groups, and more faults hit its leaders.
    /// `waits` chooses its backoff and delay, and whether it keeps messages.
    pub fn add_queue(&mut self, rng: &Rng, waits: &Rng) {
        const BACKOFFS: [&[u32]; 4] = [&[], &[], &[1200], &[100, 2000]];
        let settings = Settings {
            has_wrong_clock: self.has_wrong_clock(),
            lock: rng.pick(&[1000, 1000, 1500]),
            delivery_limit: rng.pick(&[2, 3, 5]),
            max_in_flight: rng.pick(&[100, 2000]),
            dead_letters_after: rng.one_in(4).then(|| rng.within(1000..5000)),
            backoff: waits.pick(&BACKOFFS),
            delay: waits.pick(&[0, 0, 400, 2000]),
            parks: waits.one_in(3),
            keeps: false,
            order: None,
        };
        let settings = if waits.one_in(4) {
            settings.keeping()
        } else {
            settings
        };
        self.queue = Some(settings);
        let mut kept = vec![
            Role::Producer,
            Role::Sender,
            Role::Trimmer,
            Role::KafkaProducer,
        ];
        // Only the model of a compacted topic follows transactions by offset.
        if self.compacts() {
            kept.extend([Role::Transactor, Role::KafkaTransactor]);
        }
        kept.retain(|role| self.roles.contains(role));
        self.roles = kept;
        let third = rng.pick(&[
            WorkerKind::Library,
            WorkerKind::Manual,
            WorkerKind::Kafka,
            WorkerKind::Kafka,
        ]);
        let workers = [WorkerKind::Library, WorkerKind::Manual, third];
        self.roles
            .extend(workers.map(|kind| Role::Worker(kind, settings)));
        self.roles
            .extend([Role::Burster, Role::QueueMonitor(settings)]);
        for topic in [QUEUE_STATE, rng.pick(&[QUEUE_STATE, DEAD_LETTERS])] {
            self.depose_leader_of(topic, rng);
        }
    }

    fn depose_leader_of(&mut self, topic: &'static str, rng: &Rng) {
        let fault = rng.pick(&[
            Fault::Stop(power_loss(rng)),
            Fault::Stop(Stop::Kill),
            Fault::Pause,
            Fault::Partition(Cut::Isolate),
        ]);
        self.add_for(Target::LeaderOf(topic), fault, rng);
    }

    fn has_wrong_clock(&self) -> bool {
        let is_skew = |action: &Action| matches!(action.fault, Fault::ClockSkew { .. });
        self.actions.iter().any(is_skew)
    }

    /// One fault on one node takes the place of all others, and lasts until the end. Probes must be served meanwhile.
    pub fn make_one_node_sick(&mut self, rng: &Rng) {
        let (fault, within) = rng.pick(LASTING_FAULTS);
        let (second, its_state) = rng.pick(&[
            (Operation::CommitOffset, Target::LeaderOf("@groups")),
            (Operation::Transaction, Target::LeaderOf("@transactions")),
            (Operation::Queue, Target::LeaderOf(QUEUE_STATE)),
            (Operation::CreateTopic, Target::Controller),
        ]);
        let mut targets = vec![its_state, its_state, Target::Controller];
        // With three partitions, several nodes lead one.
        for (operation, partitions, names) in [
            (Operation::WriteAndRead, 3, ["native-log", "kafka-log"]),
            (second, 1, ["native-probe", "kafka-probe"]),
        ] {
            for (name, is_kafka) in names.into_iter().zip([false, true]) {
                let probe = Probe {
                    name,
                    partitions,
                    replication: 3,
                    operation,
                    is_kafka,
                    within,
                };
                self.roles.push(Role::Probe(probe));
                targets.push(Target::LeaderOf(name));
            }
        }
        self.topics.truncate(1);
        // In a third of the plans, the fault begins while the Raft groups sleep.
        let mut from = rng.within(2000..3000);
        self.idle = from..from;
        if rng.one_in(3) {
            self.idle.end += IDLE;
            from = self.idle.end - rng.within(0..1500);
        }
        self.duration = from.max(self.idle.end) + within + 2000;
        self.actions = vec![Action {
            during: from..self.duration,
            fault: fault(rng),
            target: rng.pick(&targets),
        }];
    }

    /// Whether the main clients use a compacted topic.
    pub fn compacts(&self) -> bool {
        self.topics[0].delete_retention.is_some()
    }

    /// Adds a topic with a few clients of its own: a compacted one, unless the main topic is that.
    pub fn add_side_topic(&mut self, rng: &Rng) {
        let delete_retention = (!self.compacts()).then(|| rng.pick(&DELETE_RETENTIONS));
        self.topics.push(Topic {
            name: "side".into(),
            partitions: 1,
            replication: 3,
            max_batch_bytes: None,
            compression: None,
            delete_retention,
            local_retention: None,
        });
        self.map_bytes.get_or_insert(rng.pick(&MAP_BYTES));
        self.side_roles.push(Role::Producer);
        self.side_roles
            .extend(delete_retention.map(|_| Role::TableReader));
        self.side_roles
            .extend(rng.one_in(2).then_some(Role::Trimmer));
    }

    /// Tiers the first topic that is not compacted, and gives the bucket faults.
    pub fn add_tiering(&mut self, rng: &Rng) {
        let mut topics = self.topics.iter_mut();
        let topic = topics.find(|topic| topic.delete_retention.is_none());
        topic.expect("both kinds exist").local_retention = Some(LocalRetention::draw(rng));
        let outages = [Trouble::Down, Trouble::RefusesCredentials, Trouble::Hangs];
        self.tiering = Some(Tiering {
            cache_bytes: rng.pick(&[64 << 10, 256 << 10, 4 << 20]),
            sweep_interval: rng.pick(&[200, 1000]),
            transactions: LocalRetention::draw(rng),
            last_outage: rng.one_in(3).then(|| rng.pick(&outages)),
        });
        let roles = match self.compacts() {
            true => &mut self.side_roles,
            false => &mut self.roles,
        };
        roles.push(Role::OldReader);
        roles.extend(rng.one_in(3).then_some(Role::TopicDropper));
        for _ in 0..rng.within(2..6) {
            self.add(Fault::Bucket(rng.pick(&TROUBLES)), rng);
        }
    }

    /// The settings that the workload needs.
    pub fn node_settings(&self) -> Vec<(&'static str, String)> {
        let settings = [
            ("limits.max_producers", self.max_producers),
            ("compaction.map_bytes", self.map_bytes),
            ("raft.max_awake_leaders", self.max_awake_leaders),
        ];
        let set = |(name, value): (_, Option<usize>)| Some((name, value?.to_string()));
        let session = (
            "kafka.consumer_session_timeout",
            format!("{SESSION_TIMEOUT_MS}ms"),
        );
        let tiering = self.tiering.iter().flat_map(|tiering| {
            [
                ("tier.cache_bytes", tiering.cache_bytes.to_string()),
                (
                    "tier.sweep_interval",
                    format!("{}ms", tiering.sweep_interval),
                ),
                ("tier.timeout", "2s".into()),
            ]
        });
        settings
            .into_iter()
            .filter_map(set)
            .chain([session])
            .chain(tiering)
            .collect()
    }

    /// In a third of the seeds, a node is crowded as soon as it leads a Raft group that is awake. In a sixth, one busy partition
    /// crowds it, so that this begins and ends during the faults.
    pub fn choose_crowding(&mut self, rng: &Rng) {
        let always = rng.one_in(3).then_some(0);
        self.max_awake_leaders = always.or_else(|| rng.one_in(4).then_some(15));
    }

    /// Half of the topics compress nothing or everything, native batches included.
    pub fn choose_compression(&mut self, rng: &Rng) {
        for topic in &mut self.topics {
            let setting = rng.pick(&["uncompressed", "gzip", "snappy", "lz4", "zstd"]);
            topic.compression = rng.one_in(2).then_some(setting);
        }
    }

    pub fn has_role(&self, is_wanted: fn(Role) -> bool) -> bool {
        self.roles.iter().copied().any(is_wanted)
    }

    /// Half of the plans change the cluster while the faults go on.
    pub fn maybe_add_operator(&mut self, rng: &Rng) {
        if rng.one_in(2) {
            return;
        }
        self.spares = rng.within(1..3);
        let flips = self
            .actions
            .iter()
            .any(|action| matches!(action.fault, Fault::BitFlip));
        self.roles.push(Role::Operator(Operator {
            machines: self.nodes + self.spares,
            // A damaged replica needs a healthy majority.
            min_replication: if flips { 3 } else { 2 },
        }));
    }

    /// The faults that follow a past: damage, and jobs that pause.
    pub fn add_faults_after_past(&mut self, rng: &Rng) {
        self.add(Fault::BitFlip, rng);
        for _ in 0..rng.within(1..4) {
            let ms = rng.pick(&[20, 200, 1500]);
            self.add(Fault::PausingJobs { ms }, rng);
        }
    }

    /// Schedules a fault. Faults overlap freely, so a majority may be down for a while.
    pub fn add(&mut self, fault: Fault, rng: &Rng) {
        let target = match fault {
            Fault::ClockSkew { .. } | Fault::BitFlip => Target::Node(self.unreliable),
            Fault::Bucket(_) if !rng.one_in(3) => Target::All,
            _ if rng.one_in(10) => Target::All,
            _ if rng.one_in(2) => Target::Leader,
            _ => Target::Node(Host(1 + rng.within(0..self.nodes))),
        };
        self.add_for(target, fault, rng);
    }

    fn add_for(&mut self, target: Target, fault: Fault, rng: &Rng) {
        let from = rng.within(300..self.duration - 300);
        let lasts = rng.within(rng.pick(&[10..400, 400..2000, 2000..5000]));
        let during = from..self.duration.min(from + lasts);
        self.actions.push(Action {
            during,
            fault,
            target,
        });
    }
}
