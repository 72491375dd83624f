//! The limits on transactional ids, open transactions and consumer groups, and how reaching one shows.

use super::*;
use imprint_corpus::eventually;
use imprint_node_base::{failure::Failure, request::CallContext};
use kafka_protocol::{
    ResponseError::*,
    messages::{
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        join_group_request::JoinGroupRequestProtocol,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        sync_group_request::SyncGroupRequestAssignment,
        *,
    },
};

/// Version 0 of the consumer protocol: partition 1 of topic `t`.
const ASSIGNMENT: Bytes = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x01\0\0\0\0");

/// One node at the newest logical version, with a topic `t` and both kinds of coordinator.
async fn start(partitions: u32, settings: &[(&str, &str)]) -> (Broker, Wire) {
    let broker = Broker::start_with(1, settings).await;
    let active = "imprint_feature_active{feature=\"capacity\"}";
    wait_for_metric(&broker, active, 1).await;
    let topic = NewTopic {
        name: "t".into(),
        partitions,
        settings: [("transactions".into(), "true".into())].into(),
        ..NewTopic::default()
    };
    broker.client.admin().create_topic(topic).await.unwrap();
    let mut wire = broker.connect().await;
    // Enough keys to reach every partition of the internal topics.
    for key in 0..64 {
        let find = FindCoordinatorRequest::default()
            .with_key((key / 2).to_string().into())
            .with_key_type(key % 2);
        eventually!(
            "a coordinator",
            wire.call(3, &find).await.error_code,
            |code| *code == 0
        )
        .await;
    }
    (broker, wire)
}

async fn metrics(broker: &Broker) -> String {
    crate::console::request(broker, "/metrics", "").await.1
}

pub async fn metric(broker: &Broker, series: &str) -> Option<u64> {
    let page = metrics(broker).await;
    let value = page.lines().find_map(|line| line.strip_prefix(series))?;
    value.trim().parse().ok()
}

async fn wait_for_metric(broker: &Broker, series: &str, value: u64) {
    eventually!(series, metric(broker, series).await, |found| {
        *found == Some(value)
    })
    .await;
}

/// How often an API answered with this error.
async fn answers(broker: &Broker, api: &str, code: &str) -> Option<u64> {
    let labels = format!("{{method=\"kafka.{api}\",code=\"{code}\"}}");
    metric(
        broker,
        &format!("imprint_call_duration_seconds_count{labels}"),
    )
    .await
}

async fn warns_of(broker: &Broker, cap: &str) -> bool {
    let status = broker.client.admin().replication_status().await.unwrap();
    status.warnings.iter().any(|one| one.starts_with(cap))
}

struct Producer {
    name: TransactionalId,
    id: ProducerId,
    epoch: i16,
}

impl Producer {
    /// Asks for Flink's timeout of one hour.
    async fn init(wire: &mut Wire, name: &str) -> Result<Self, i16> {
        let name = TransactionalId(name.to_owned().into());
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(name.clone()))
            .with_transaction_timeout_ms(3_600_000);
        let granted = wire.call(4, &request).await;
        match granted.error_code {
            0 => Ok(Self {
                name,
                id: granted.producer_id,
                epoch: granted.producer_epoch,
            }),
            code => Err(code),
        }
    }

    async fn begin(&self, wire: &mut Wire) -> i16 {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name("t"))
            .with_partitions(vec![0]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name.clone())
            .with_v3_and_below_producer_id(self.id)
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        eventually!("the last transaction completes", {
            let topics = wire.call(3, &request).await.results_by_topic_v3_and_below;
            eventually::check(
                topics[0].results_by_partition[0].partition_error_code,
                |code| *code != ConcurrentTransactions.code(),
            )
        })
        .await
    }

    async fn commit(&self, wire: &mut Wire) -> i16 {
        self.end(wire, true).await
    }

    async fn end(&self, wire: &mut Wire, commits: bool) -> i16 {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_committed(commits);
        wire.call(3, &request).await.error_code
    }

    async fn transact(&self, wire: &mut Wire) {
        let codes = (self.begin(wire).await, self.commit(wire).await);
        assert_eq!(codes, (0, 0), "{:?}", self.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_single_use_ids_evicts_only_its_own() {
    let (broker, mut wire) = start(1, &[("transactions.max_state_bytes", "8KiB")]).await;
    let wire = &mut wire;
    let idle = Producer::init(wire, "idle-1").await.unwrap();
    let stopped = Producer::init(wire, "stopped-0-7").await.unwrap();
    stopped.transact(wire).await;
    let reused = Producer::init(wire, "flood-8-0").await.unwrap();
    reused.transact(wire).await;
    reused.transact(wire).await;
    let open = Producer::init(wire, "flood-9-0").await.unwrap();
    assert_eq!(open.begin(wire).await, 0);

    let mut flood = Vec::new();
    for checkpoint in 0..300 {
        let producer = Producer::init(wire, &format!("flood-0-{checkpoint}"))
            .await
            .unwrap();
        producer.transact(wire).await;
        flood.push(producer);
    }
    assert!(metric(&broker, "imprint_transactional_ids_evicted_total").await > Some(100));
    assert!(!warns_of(&broker, "transaction_state_bytes").await);

    idle.transact(wire).await;
    reused.transact(wire).await;
    assert_eq!(open.commit(wire).await, 0);
    // A restored job commits its last transaction again.
    assert_eq!(stopped.commit(wire).await, 0);
    assert_eq!(flood[299].commit(wire).await, 0);
    assert_eq!(flood[0].commit(wire).await, InvalidTxnState.code());

    // What librdkafka does when its id is gone.
    let gone = &mut flood[1];
    assert_eq!(gone.begin(wire).await, InvalidProducerIdMapping.code());
    assert_eq!(gone.end(wire, false).await, InvalidProducerIdMapping.code());
    let again = InitProducerIdRequest::default()
        .with_transactional_id(Some(gone.name.clone()))
        .with_transaction_timeout_ms(60_000)
        .with_producer_id(gone.id)
        .with_producer_epoch(gone.epoch);
    let granted = wire.call(4, &again).await;
    (gone.id, gone.epoch) = (granted.producer_id, granted.producer_epoch);
    gone.transact(wire).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reused_ids_fill_a_coordinator_visibly_and_keep_working() {
    let (broker, mut wire) = start(1, &[("transactions.max_state_bytes", "4KiB")]).await;
    let wire = &mut wire;
    let mut producers = Vec::new();
    let refusal = loop {
        assert!(producers.len() < 100, "no id is refused");
        match Producer::init(wire, &format!("app-{}", producers.len())).await {
            Ok(producer) => {
                producer.transact(wire).await;
                producer.transact(wire).await;
                producers.push(producer);
            }
            Err(code) => break code,
        }
    };
    assert_eq!(refusal, PolicyViolation.code());
    assert_eq!(
        answers(&broker, "InitProducerId", "PolicyViolation").await,
        Some(1)
    );
    let errors = "imprint_errors_total{reason=\"TRANSACTION_LIMIT\"}";
    assert_eq!(metric(&broker, errors).await, Some(1));
    assert!(warns_of(&broker, "transaction_state_bytes").await);
    for producer in &producers {
        producer.transact(wire).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn six_hundred_transactions_of_one_hour_are_open_on_a_partition() {
    let (broker, _) = start(1, &[]).await;
    let connections = (0..10).map(async |connection| {
        let mut wire = broker.connect().await;
        for number in 0..60 {
            let name = format!("job-{connection}-{number}");
            let producer = Producer::init(&mut wire, &name).await.unwrap();
            assert_eq!(producer.begin(&mut wire).await, 0);
            let record = Record {
                transactional: true,
                producer_id: producer.id.0,
                producer_epoch: producer.epoch,
                sequence: 0,
                ..record(1, b"open")
            };
            assert_eq!(wire.produce("t", 0, batch(&[record])).await.0, 0, "{name}");
        }
    });
    futures_util::future::join_all(connections).await;
    let used = "imprint_capacity_used{cap=\"open_transactions\"}";
    assert_eq!(metric(&broker, used).await, Some(600));
    assert!(!warns_of(&broker, "open_transactions").await);
}

async fn commit_offset(wire: &mut Wire, group: &str, offset: i64) -> i16 {
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(3)
        .with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name("t"))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(group.to_owned().into()))
        .with_topics(vec![topic]);
    wire.call(8, &request).await.topics[0].partitions[0].error_code
}

/// Becomes the only member of a group, and returns the error code.
async fn join(wire: &mut Wire, group: &str) -> i16 {
    let group = GroupId(group.to_owned().into());
    let join = JoinGroupRequest::default()
        .with_group_id(group.clone())
        .with_session_timeout_ms(300_000)
        .with_rebalance_timeout_ms(300_000)
        .with_protocol_type("consumer".into())
        .with_protocols(vec![
            JoinGroupRequestProtocol::default().with_name("range".into()),
        ]);
    let joined = wire.call(3, &join).await;
    if joined.error_code != 0 {
        return joined.error_code;
    }
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment(ASSIGNMENT);
    let sync = SyncGroupRequest::default()
        .with_group_id(group)
        .with_member_id(joined.member_id)
        .with_generation_id(joined.generation_id)
        .with_assignments(vec![assignment]);
    wire.call(3, &sync).await.error_code
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_groups_partition_refuses_only_new_groups_and_says_so() {
    let settings = [
        ("groups.max_state_bytes", "64KiB"),
        ("groups.max_series", "20"),
    ];
    let (broker, mut wire) = start(20, &settings).await;
    let wire = &mut wire;
    // The last in name order, and the least recently active.
    let older = "zz-older";
    assert_eq!(commit_offset(wire, older, 5).await, 0);
    wait_for_metric(
        &broker,
        "imprint_capacity_limit{cap=\"group_state_bytes\"}",
        64 << 10,
    )
    .await;

    let partition_of = |name: &str| imprint_node_state::consumer_groups::partition_of(name, 8);
    let names = (0..).map(|number| format!("throwaway-{number}"));
    let mut names = names.filter(|name| partition_of(name) == partition_of(older));
    let mut accepted = Vec::new();
    let (refused, code) = loop {
        let name = names.next().unwrap();
        match commit_offset(wire, &name, 0).await {
            0 if accepted.len() < 1000 => accepted.push(name),
            code => break (name, code),
        }
    };
    assert_eq!(code, InvalidCommitOffsetSize.code());
    assert!(
        accepted.len() > 90,
        "blank partitions are charged: {}",
        accepted.len()
    );
    assert_eq!(
        answers(&broker, "OffsetCommit", "InvalidCommitOffsetSize").await,
        Some(1)
    );
    assert_eq!(
        metric(&broker, "imprint_errors_total{reason=\"GROUP_LIMIT\"}").await,
        Some(1)
    );
    assert!(warns_of(&broker, "group_state_bytes").await);
    let problems = broker.client.admin().status().await.unwrap().problems;
    assert!(problems.concat().contains("groups.max_state_bytes"));

    assert_eq!(join(wire, older).await, 0);
    assert_eq!(join(wire, &refused).await, GroupMaxSizeReached.code());
    for name in &accepted {
        assert_eq!(commit_offset(wire, name, 1).await, 0);
    }
    let committed = broker.client.groups().committed(older, &[]).await.unwrap();
    assert_eq!((committed[0].partition, committed[0].next_offset), (3, 5));

    let groups = accepted.len() as u64 + 1;
    let lag = "imprint_group_lag_messages{group=\"zz-older\",topic=\"t\",partition=\"19\"}";
    wait_for_metric(&broker, lag, 0).await;
    wait_for_metric(
        &broker,
        "imprint_group_series_omitted{kind=\"lag\"}",
        20 * (groups - 1),
    )
    .await;
    wait_for_metric(
        &broker,
        "imprint_group_series_omitted{kind=\"members\"}",
        groups - 20,
    )
    .await;
    wait_for_metric(&broker, "imprint_group_members{group=\"zz-older\"}", 1).await;

    for name in &accepted[..40] {
        broker.client.groups().delete(name).await.unwrap();
    }
    assert!(!warns_of(&broker, "group_state_bytes").await);
    assert_eq!(join(wire, &refused).await, 0);
}

/// Joins the native group `native` as member `number`, without a client that would send heartbeats.
async fn join_native(broker: &Broker, number: u32, topics: &[String]) -> Result<(), Failure> {
    let request = imprint_client::v1::JoinGroupRequest {
        group: "native".into(),
        member_id: number.to_string(),
        topics: topics.to_vec(),
        session_timeout_ms: 300_000,
        ..Default::default()
    };
    let context = CallContext::node(PATIENCE);
    let core = broker.cluster.nodes[0].core();
    core.call(request, &context).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_max_members_bounds_native_and_kafka_groups() {
    let (broker, mut wire) = start(2, &[("groups.max_members", "1")]).await;
    let topics = ["t".to_owned()];
    join_native(&broker, 0, &topics).await.unwrap();
    wait_for_metric(&broker, "imprint_capacity_limit{cap=\"group_members\"}", 1).await;
    let refusal = join_native(&broker, 1, &topics).await.unwrap_err();
    assert!(refusal.message.contains("at most 1 members"), "{refusal}");
    join_native(&broker, 0, &topics).await.unwrap();

    // In the same partition of `@groups`, which has the limit by now.
    let partition_of = |name: &str| imprint_node_state::consumer_groups::partition_of(name, 8);
    let mut names = (0..).map(|number| format!("kafka-{number}"));
    let name = names.find(|name| partition_of(name) == partition_of("native"));
    let name = name.unwrap();
    assert_eq!(join(&mut wire, &name).await, 0);
    assert_eq!(join(&mut wire, &name).await, GroupMaxSizeReached.code());
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_max_partitions_admits_more_than_the_default_and_no_more_than_itself() {
    let (broker, _) = start(1, &[("groups.max_partitions", "10100")]).await;
    let topics: Vec<_> = (0..100).map(|number| format!("t{number}")).collect();
    for some in topics.chunks(20) {
        futures_util::future::join_all(some.iter().map(|name| broker.create_topic(name, 1))).await;
    }
    join_native(&broker, 0, &topics).await.unwrap();
    let limit = "imprint_capacity_limit{cap=\"group_partitions\"}";
    wait_for_metric(&broker, limit, 10_100).await;
    for number in 1..101 {
        join_native(&broker, number, &topics).await.unwrap();
    }
    let refusal = join_native(&broker, 101, &topics[..1]).await.unwrap_err();
    assert!(
        refusal.message.contains("at most 10100 subscriptions"),
        "{refusal}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn long_transactions_forget_after_deletes_idle_ids_but_not_open_ones() {
    let (broker, mut wire) = start(1, &[("transactions.forget_after", "60s")]).await;
    let wire = &mut wire;
    let open = Producer::init(wire, "open").await.unwrap();
    assert_eq!(open.begin(wire).await, 0);
    let began = tokio::time::Instant::now();
    Producer::init(wire, "idle").await.unwrap();
    let ids = async || -> Vec<String> {
        let listed = broker.client.transactions().list().await.unwrap();
        listed.into_iter().map(|one| one.transactional_id).collect()
    };
    // The coordinator looks for idle ids once a minute.
    while ids().await != ["open"] {
        assert!(
            began.elapsed() < Duration::from_secs(300),
            "{:?}",
            ids().await
        );
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(began.elapsed() >= Duration::from_secs(60));
    assert_eq!(open.commit(wire).await, 0);
}
