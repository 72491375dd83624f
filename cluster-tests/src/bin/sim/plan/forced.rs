//! The plans of the named scenarios: three nodes, one topic, and only the clients and faults that the situation needs.

use std::ops::Range;

use super::{Action, FOR_EVER, IDLE, LocalRetention, Plan, QUEUE_STATE, Tiering, Topic};
use crate::check::queue::Settings;
use crate::faults::{Cut, Fault, Target};
use crate::workload::kafka::group::Protocol;
use crate::workload::kafka::producer::{FEW_PRODUCERS, MAX_BATCH_BYTES};
use crate::workload::probes::{Operation, Probe};
use crate::workload::{Role, WorkerKind, transactions};
use crate::world::bucket::Trouble;
use crate::world::drive::Stall;
use crate::world::{Host, Millis, Stop};

impl Plan {
    /// A plan without faults.
    pub(crate) fn calm(roles: &[Role], duration: Millis) -> Self {
        let topic = Topic {
            name: "t0".into(),
            partitions: 1,
            replication: 3,
            max_batch_bytes: None,
            compression: None,
            delete_retention: None,
            local_retention: None,
        };
        Self {
            nodes: 3,
            spares: 0,
            topics: vec![topic],
            topic_settings: &[],
            long_segments: None,
            roles: roles.to_vec(),
            side_roles: Vec::new(),
            tiering: None,
            queue: None,
            max_producers: None,
            map_bytes: None,
            max_awake_leaders: None,
            duration,
            idle: 0..0,
            actions: Vec::new(),
            unreliable: Host(1),
        }
    }

    pub(super) fn with(mut self, fault: Fault, target: Target, during: Range<Millis>) -> Self {
        self.actions.push(Action {
            during,
            fault,
            target,
        });
        self
    }
}

/// The leader dies while every sync takes longer than an election's messages.
pub(crate) fn slow_election() -> Plan {
    Plan::calm(&[Role::Sender], 2500)
        .with(Fault::SlowDisk { ms: 300 }, Target::All, 300..2500)
        .with(Fault::Stop(Stop::Kill), Target::Leader, 500..2500)
}

/// A node restarts while its partitions are idle, and they stay so for `idle` more.
pub(crate) fn idle_restart(node: Host, stop: Stop, idle: Millis) -> Plan {
    let mut plan = Plan::calm(&[Role::Producer], 2000 + idle);
    (plan.topics[0].partitions, plan.idle) = (12, 600..FOR_EVER);
    plan.with(Fault::Stop(stop), Target::Node(node), 1000..2000)
}

/// Readers meet damaged batches that have left the tail cache, before the scrubber does.
pub(crate) fn flipped_bits() -> Plan {
    let plan = Plan::calm(
        &[[Role::Producer; 2].as_slice(), &[Role::Reader; 4]].concat(),
        3500,
    );
    let node = Target::Node(plan.unreliable);
    (0..8).fold(plan, |plan, _| plan.with(Fault::BitFlip, node, 2000..2000))
}

/// A replica is down while producers come and go and the log is trimmed, so it returns by a snapshot.
pub(crate) fn trimmed_while_down() -> Plan {
    let roles = [
        Role::Producer,
        Role::KafkaVisitors,
        Role::Trimmer,
        Role::Trimmer,
    ];
    Plan::calm(&roles, 4000)
        .with(Fault::Stop(Stop::Kill), Target::Node(Host(3)), 100..4000)
        // A leader puts off its purge for a follower that lags.
        .with(Fault::Stop(Stop::Kill), Target::Leader, 3000..3300)
}

/// Sweeps meet objects whose upload has not been committed yet.
pub(crate) fn slow_uploads() -> Plan {
    let mut plan = Plan::calm(&[Role::Producer], 5000);
    plan.topics[0].local_retention = Some(LocalRetention::SHORTEST);
    plan.tiering = Some(Tiering {
        cache_bytes: 4 << 20,
        sweep_interval: 200,
        transactions: LocalRetention::SHORTEST,
        last_outage: None,
    });
    plan.with(
        Fault::Bucket(Trouble::Slow { ms: 150 }),
        Target::All,
        0..5000,
    )
}

/// Several clients commit offsets near the end of a slow log, in any order.
pub(crate) fn racing_commits() -> Plan {
    Plan::calm(
        &[
            Role::Producer,
            Role::Committer,
            Role::Committer,
            Role::Committer,
        ],
        3000,
    )
}

fn kafka_producer(role: Role) -> Plan {
    let mut plan = Plan::calm(&[role], 1000);
    plan.topics[0].max_batch_bytes = Some(MAX_BATCH_BYTES);
    plan
}

pub(crate) fn restarted_sequences() -> Plan {
    kafka_producer(Role::KafkaRestarter)
}

pub(crate) fn evicted_producer() -> Plan {
    Plan {
        max_producers: Some(FEW_PRODUCERS),
        ..kafka_producer(Role::KafkaEvicted)
    }
}

/// A member outsleeps its session and then commits, while the other has taken its partitions.
pub(crate) fn stalled_member(protocol: Protocol) -> Plan {
    let member = |stalls| Role::KafkaLastingMember { protocol, stalls };
    let mut plan = Plan::calm(&[Role::Sender, member(false), member(true)], 7000);
    plan.topics[0].partitions = 3;
    plan
}

pub(crate) fn stray_batches() -> Plan {
    Plan::calm(&[Role::StraySender], 1000)
}

/// A Kafka consumer fetches from within aborted transactions.
pub(crate) fn long_aborts() -> Plan {
    Plan::calm(&[Role::KafkaAborter], 2000)
}

/// Aborted transactions write to a compacted topic. They span its files, and the last file ends with a marker.
fn aborts_in_history(readers: [Role; 2]) -> Plan {
    let mut plan = Plan::calm(&[Role::KafkaAborter, readers[0], readers[1]], 3500);
    let topic = &mut plan.topics[0];
    (topic.name, topic.partitions) = (transactions::TOPIC.into(), 2);
    (topic.delete_retention, topic.compression) = (Some(1500), Some("uncompressed"));
    plan
}

/// Passes remove aborted records while slow reads of them are in flight.
pub(crate) fn compacted_aborts() -> Plan {
    let mut plan = aborts_in_history([Role::AbortReader; 2]);
    // Its messages push the aborted ones out of the tail cache.
    plan.roles.extend([Role::Producer; 2]);
    plan.with(Fault::SlowDisk { ms: 20 }, Target::All, 0..3500)
}

/// Compaction waits, so files are compressed and read with their aborted records.
pub(crate) fn compressed_aborts() -> Plan {
    Plan {
        topic_settings: &[("min_compaction_lag_ms", "3s")],
        ..aborts_in_history([Role::TableReader; 2])
    }
}

/// A queue's coordinator is cut off while workers hold its messages, and dead letters have no topic at first.
pub(crate) fn isolated_queue() -> Plan {
    let settings = Settings {
        lock: 1000,
        has_wrong_clock: false,
        delivery_limit: 5,
        max_in_flight: 100,
        dead_letters_after: Some(1500),
        backoff: &[],
        delay: 0,
        parks: false,
        keeps: false,
        order: None,
    };
    let worker = |kind| Role::Worker(kind, settings);
    let roles = [
        Role::Producer,
        Role::Burster,
        Role::QueueMonitor(settings),
        worker(WorkerKind::Library),
        worker(WorkerKind::Manual),
        worker(WorkerKind::Manual),
    ];
    let plan = Plan {
        queue: Some(settings),
        ..Plan::calm(&roles, 4000)
    };
    plan.with(
        Fault::Partition(Cut::Isolate),
        Target::LeaderOf(QUEUE_STATE),
        2000..4000,
    )
}

/// From `from` on, the leader of a probe's partition is sick. Each operation must succeed `within` this time.
fn sick_leader(fault: Fault, from: Millis, within: Millis) -> Plan {
    let probes = [("native-log", false), ("kafka-log", true)].map(|(name, is_kafka)| {
        Role::Probe(Probe {
            name,
            partitions: 3,
            replication: 3,
            operation: Operation::WriteAndRead,
            is_kafka,
            within,
        })
    });
    let end = from + within + 2000;
    Plan::calm(&probes, end).with(fault, Target::LeaderOf("native-log"), from..end)
}

/// A leader's dials begin to fail while its Raft groups sleep.
pub(crate) fn sleeper_cannot_dial() -> Plan {
    Plan {
        idle: 1000..1000 + IDLE,
        ..sick_leader(Fault::CannotDial, IDLE, 5000)
    }
}

/// A leader's disk hangs: at once, or in the purge after a trim, which blocks the Raft core.
pub(crate) fn hanging_disk(in_purge: bool) -> Plan {
    let stall = Stall {
        ms: FOR_EVER,
        awaits_snapshot: in_purge,
    };
    sick_leader(Fault::DiskStall(stall), 1000, 5000)
}

/// A leader answers pings, but its large packets are lost.
pub(crate) fn black_hole() -> Plan {
    let (outbound, inbound) = (true, true);
    sick_leader(Fault::BlackHole { outbound, inbound }, 1000, 10_000)
}
