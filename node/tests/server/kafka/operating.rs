//! Kafka's APIs for operators: assignments, reassignments, elections, log directories and aborts.

use super::{transactions::Producer, *};
use crate::transactions::with_topics;
use imprint_corpus::eventually;
use kafka_protocol::{
    ResponseError::*,
    messages::{
        alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
        create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic},
        create_topics_request::{CreatableReplicaAssignment, CreatableTopic},
        describe_topic_partitions_request::{Cursor, TopicRequest},
        elect_leaders_request::TopicPartitions,
        write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic},
        *,
    },
};

fn brokers(nodes: &[i32]) -> Vec<BrokerId> {
    nodes.iter().copied().map(BrokerId).collect()
}

pub fn create_assigned(topic: &str, assignments: &[&[i32]]) -> CreateTopicsRequest {
    let assignments = (0..).zip(assignments).map(|(index, nodes)| {
        CreatableReplicaAssignment::default()
            .with_partition_index(index)
            .with_broker_ids(brokers(nodes))
    });
    let topic = CreatableTopic::default()
        .with_name(topic_name(topic))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(assignments.collect());
    CreateTopicsRequest::default().with_topics(vec![topic])
}

pub fn add_assigned(topic: &str, total: i32, assignments: &[&[i32]]) -> CreatePartitionsRequest {
    let one =
        |nodes: &&[i32]| CreatePartitionsAssignment::default().with_broker_ids(brokers(nodes));
    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(topic))
        .with_count(total)
        .with_assignments(Some(assignments.iter().map(one).collect()));
    CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000)
}

pub fn reassign(
    topic: &str,
    targets: &[(i32, Option<&[i32]>)],
) -> AlterPartitionReassignmentsRequest {
    let partitions = targets.iter().map(|(index, nodes)| {
        ReassignablePartition::default()
            .with_partition_index(*index)
            .with_replicas(nodes.map(brokers))
    });
    let topic = ReassignableTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(partitions.collect());
    AlterPartitionReassignmentsRequest::default().with_topics(vec![topic])
}

pub fn elect(topic: &str, partition: i32) -> ElectLeadersRequest {
    let named = TopicPartitions::default()
        .with_topic(topic_name(topic))
        .with_partitions(vec![partition]);
    ElectLeadersRequest::default().with_topic_partitions(Some(vec![named]))
}

pub fn describe(topics: &[&str]) -> DescribeTopicPartitionsRequest {
    let named = |name: &&str| TopicRequest::default().with_name(topic_name(name));
    DescribeTopicPartitionsRequest::default().with_topics(topics.iter().map(named).collect())
}

pub fn cursor(topic: &str, partition: i32) -> Option<Cursor> {
    let cursor = Cursor::default().with_topic_name(topic_name(topic));
    Some(cursor.with_partition_index(partition))
}

pub fn abort(topic: &str, producer_id: i64, epoch: i16) -> WriteTxnMarkersRequest {
    let topic = WritableTxnMarkerTopic::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(vec![0]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(ProducerId(producer_id))
        .with_producer_epoch(epoch)
        .with_topics(vec![topic]);
    WriteTxnMarkersRequest::default().with_markers(vec![marker])
}

/// The leader and the replicas of each partition of `t`.
async fn layout(wire: &mut Wire) -> Vec<(i32, Vec<i32>)> {
    let partitions = wire
        .call(0, &describe(&["t"]))
        .await
        .topics
        .remove(0)
        .partitions;
    let layout = partitions.into_iter().map(|one| {
        let replicas = one.replica_nodes.iter().map(|node| node.0);
        (one.leader_id.0, replicas.collect())
    });
    layout.collect()
}

async fn await_layout(wire: &mut Wire, expected: &[&[i32]]) {
    let expected = Vec::from_iter(expected.iter().map(|nodes| (nodes[0], nodes.to_vec())));
    eventually!(
        format!("{expected:?}"),
        layout(wire).await,
        |layout| *layout == expected
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn assigned_partitions_are_placed_as_given_and_balance_keeps_their_leaders() {
    let broker = Broker::start_with(3, &[("balance.interval", "100ms")]).await;
    let mut wire = broker.connect_to(2).await;
    let invalid: [&[&[i32]]; 5] = [&[&[]], &[&[1, 1]], &[&[9]], &[&[-1]], &[&[1], &[1, 2]]];
    for assignments in invalid {
        let result = wire
            .call(7, &create_assigned("t", assignments))
            .await
            .topics
            .remove(0);
        assert_eq!(
            result.error_code,
            InvalidReplicaAssignment.code(),
            "{result:?}"
        );
    }
    let mut all: Vec<&[i32]> = vec![&[3, 1, 2]; 4];
    for (validate_only, code) in [(true, 0), (false, 0), (false, TopicAlreadyExists.code())] {
        let request = create_assigned("t", &all).with_validate_only(validate_only);
        let result = wire.call(7, &request).await.topics.remove(0);
        assert_eq!(result.error_code, code, "{result:?}");
        assert!(code != 0 || (result.num_partitions, result.replication_factor) == (4, 3));
    }
    let additions: [(&[&[i32]], _); 3] = [
        (&[&[1]], InvalidReplicaAssignment.code()),
        (&[&[1, 2, 3], &[1, 2, 3]], InvalidReplicaAssignment.code()),
        (&[&[3, 2, 1]], 0),
    ];
    for (added, code) in additions {
        let result = wire
            .call(3, &add_assigned("t", 5, added))
            .await
            .results
            .remove(0);
        assert_eq!(result.error_code, code, "{result:?}");
    }
    all.push(&[3, 2, 1]);
    await_layout(&mut wire, &all).await;

    // Balance brings a partition to its new first replica, and leaves the others with node 3.
    wire.call(0, &reassign("t", &[(0, Some(&[2, 1, 3]))])).await;
    all[0] = &[2, 1, 3];
    await_layout(&mut wire, &all).await;

    // A native transfer frees the partition. Node 1 leads nothing else, so it stays there.
    let admin = broker.client.admin();
    admin
        .transfer_leader("t", 1, Some(1), false)
        .await
        .expect("transferred");
    wire.call(0, &reassign("t", &[(0, Some(&[3, 1, 2]))])).await;
    eventually!(
        "balance has run again",
        layout(&mut wire).await[0].0,
        |found| *found == 3
    )
    .await;
    assert_ne!(layout(&mut wire).await[1].0, 3);

    let elected = wire.call(2, &elect("t", 1)).await.replica_election_results;
    let code = elected[0].partition_result[0].error_code;
    assert!([0, ElectionNotNeeded.code()].contains(&code), "{elected:?}");
    all[0] = &[3, 1, 2];
    await_layout(&mut wire, &all).await;

    // An election for all partitions does not pin a free one, so balance takes it from node 3 again.
    let freed = admin.transfer_leader("t", 1, Some(1), false).await;
    freed.expect("transferred");
    let every = ElectLeadersRequest::default().with_topic_partitions(None);
    eventually!("partition 1 is elected", {
        let topics = wire.call(2, &every).await.replica_election_results;
        let mut elected = topics[0].partition_result.iter();
        elected.find(|one| (one.partition_id, one.error_code) == (1, 0))?;
        Some(())
    })
    .await;
    wire.call(0, &reassign("t", &[(0, Some(&[2, 1, 3]))])).await;
    eventually!(
        "balance has moved both",
        layout(&mut wire).await,
        |leaders| leaders[0].0 == 2 && leaders[1].0 != 3
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_throttle_holds_back_only_its_broker_and_every_node_lists_that_as_out_of_sync() {
    let broker = Broker::start_with(3, &[("balance.leaders", "false")]).await;
    let mut wire = broker.connect().await;
    wire.call(7, &create_assigned("t", &[&[1]])).await;
    assert_eq!(
        wire.produce("t", 0, batch(&[record(1, &[7; 1000])])).await,
        (0, 0)
    );
    let rate = "follower.replication.throttled.rate";
    for (value, in_sync) in [(Some("1"), &[1, 2][..]), (None, &[1, 2, 3])] {
        assert_eq!(
            super::configs::alter(&mut wire, (4, "3"), &[(rate, value)])
                .await
                .0,
            0
        );
        wire.call(1, &reassign("t", &[(0, Some(&[1, 2, 3]))])).await;
        for node in 1..=3 {
            let mut wire = broker.connect_to(node).await;
            eventually!(
                format!("node {node} lists {in_sync:?}"),
                wire.call(0, &describe(&["t"])).await.topics.remove(0),
                |topic| topic.partitions[0].isr_nodes == brokers(in_sync)
            )
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reassignment_to_a_stopped_node_waits_and_can_be_cancelled() {
    let mut broker = Broker::start_with(3, &[]).await;
    let mut wire = broker.connect().await;
    wire.call(7, &create_assigned("t", &[&[1]])).await;
    broker.cluster.nodes.remove(2).shutdown().await;
    eventually!(
        "node 3 is down",
        wire.call(0, &DescribeClusterRequest::default()).await,
        |cluster| cluster.brokers.len() == 2
    )
    .await;
    for (target, replicas) in [(Some(&[3][..]), &[1, 3][..]), (None, &[1])] {
        let response = wire.call(1, &reassign("t", &[(0, target)])).await;
        assert_eq!(
            response.responses[0].partitions[0].error_code, 0,
            "{response:?}"
        );
        await_layout(&mut wire, &[replicas]).await;
        assert_eq!(wire.produce("t", 0, batch(&[record(1, b"v")])).await.0, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_asks_for_two_replicas_gets_three_unless_the_cluster_says_otherwise() {
    for (settings, replicas) in [(&[][..], 3), (&[("topics.raise_two_replicas", "false")], 2)] {
        let broker = Broker::start_with(3, settings).await;
        let mut create = create_assigned("t", &[]);
        create.topics[0].replication_factor = 2;
        let created = broker.connect().await.call(7, &create).await;
        assert_eq!(created.topics[0].replication_factor, replicas);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn creations_follow_the_default_factor_and_are_refused_in_kafkas_order_and_words() {
    let broker = Broker::start_with(3, &[("kafka.default_replication", "1")]).await;
    let mut wire = broker.connect().await;
    let create = create_assigned("t", &[]);
    assert_eq!(wire.call(7, &create).await.topics[0].replication_factor, 1);
    let again = wire.call(7, &create).await.topics.remove(0).error_message;
    assert_eq!(again.as_deref(), Some("Topic 't' already exists."));
    for (request, error, start) in [
        (
            add_assigned("none", 0, &[&[-1]]),
            UnknownTopicOrPartition,
            "This server does not host",
        ),
        (
            add_assigned("t", 1, &[]),
            InvalidPartitions,
            "Topic already has 1 ",
        ),
        (
            add_assigned("t", -2, &[]),
            InvalidPartitions,
            "The topic t currently has 1 partition(s); -2 ",
        ),
        (
            add_assigned("t", 3, &[]),
            InvalidReplicaAssignment,
            "Attempted to add 2 ",
        ),
        (
            add_assigned("t", 2, &[&[9]]),
            InvalidReplicaAssignment,
            "The manual partition assignment includes broker 9",
        ),
    ] {
        let result = wire.call(3, &request).await.results.remove(0);
        let message = result.error_message.unwrap_or_default();
        assert!(
            result.error_code == error.code() && message.starts_with(start),
            "{message:?}"
        );
    }
    assert_eq!(layout(&mut wire).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_reassignment_of_a_request_succeeds_or_fails_by_itself() {
    let broker = Broker::start_with(3, &[("balance.leaders", "false")]).await;
    let mut wire = broker.connect().await;
    wire.call(7, &create_assigned("t", &[&[1], &[1], &[1]]))
        .await;
    assert_eq!(
        wire.produce("t", 0, batch(&[record(1, b"kept")])).await,
        (0, 0)
    );
    let mut codes = async |request: AlterPartitionReassignmentsRequest| {
        let partitions = wire.call(1, &request).await.responses.remove(0).partitions;
        Vec::from_iter(partitions.iter().map(|one| one.error_code))
    };
    let request = reassign(
        "t",
        &[
            (0, Some(&[2, 3, 1])),
            (1, Some(&[9])),
            (2, None),
            (3, Some(&[1])),
        ],
    );
    let refused = [
        InvalidReplicaAssignment,
        NoReassignmentInProgress,
        UnknownTopicOrPartition,
    ]
    .map(|error| error.code());
    let fixed = request.clone().with_allow_replication_factor_change(false);
    assert_eq!(
        codes(fixed).await,
        [&[InvalidReplicationFactor.code()], &refused[..]].concat()
    );
    assert_eq!(codes(request).await, [&[0], &refused[..]].concat());
    eventually!("the move ends", {
        let all = ListPartitionReassignmentsRequest::default().with_topics(None);
        eventually::check(wire.call(0, &all).await.topics, |topics| topics.is_empty())
    })
    .await;

    let all = ElectLeadersRequest::default().with_topic_partitions(None);
    let elected = wire
        .call(2, &all)
        .await
        .replica_election_results
        .remove(0)
        .partition_result;
    assert!(
        elected
            .iter()
            .all(|one| (one.partition_id, one.error_code) == (0, 0)),
        "{elected:?}"
    );
    await_layout(&mut wire, &[&[2, 3, 1], &[1], &[1]]).await;
    for kind in [0, 1] {
        let elected = wire.call(2, &elect("t", 0).with_election_type(kind)).await;
        let code = elected.replica_election_results[0].partition_result[0].error_code;
        assert_eq!(code, ElectionNotNeeded.code());
    }

    let mut leader = broker.connect_to(2).await;
    let fetched = leader.fetch(12, &fetch_request("t", &[0], 0)).await;
    assert_eq!(records_in(&fetched).len(), 1);
    let all = DescribeLogDirsRequest::default().with_topics(None);
    let dir = leader.call(4, &all).await.results.remove(0);
    assert!(
        std::path::Path::new(dir.log_dir.as_str())
            .join("identity")
            .exists(),
        "{dir:?}"
    );
    let hosted = &dir.topics[0].partitions;
    assert!(hosted.len() == 1 && hosted[0].partition_size > 0, "{dir:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_creates_many_topics_beside_bad_ones_and_pages_list_each_partition_once() {
    let broker = Broker::start().await;
    let mut wire = broker.connect().await;
    let new = |name: &str, replicas| {
        CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(2)
            .with_replication_factor(replicas)
    };
    let mut topics = vec![new("wide", 9), new("twice", 1), new("twice", 1)];
    topics.extend((10..50).map(|number| new(&format!("t{number}"), 1)));
    let created = wire
        .call(7, &CreateTopicsRequest::default().with_topics(topics))
        .await
        .topics;
    let codes = Vec::from_iter(created.iter().map(|one| one.error_code));
    let refused = [InvalidReplicationFactor.code(), InvalidRequest.code()];
    assert_eq!(codes, [&refused[..], &[0; 40]].concat());

    let (mut request, mut listed) = (describe(&[]).with_response_partition_limit(3), Vec::new());
    loop {
        let page = wire.call(0, &request).await;
        let before = listed.len();
        for topic in page.topics {
            let indexes = topic.partitions.iter().map(|one| one.partition_index);
            listed.extend(indexes.map(|index| (topic.topic_id, index)));
        }
        let Some(next) = page.next_cursor else { break };
        assert_eq!(listed.len() - before, 3);
        request.cursor = cursor(&next.topic_name, next.partition_index);
    }
    let expected = created[2..]
        .iter()
        .flat_map(|one| [(one.topic_id, 0), (one.topic_id, 1)]);
    assert_eq!(listed, Vec::from_iter(expected));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_from_a_client_aborts_the_whole_transaction_and_never_commits() {
    let broker = with_topics(&["t"]).await;
    let mut wire = broker.connect().await;
    wire.call(3, &add_assigned("t", 2, &[&[1]])).await;
    let mut producer = Producer::init(&broker, 3).await;
    assert_eq!(producer.add(&[0, 1]).await, [0, 0]);
    let sent = producer.record(0, "aborted");
    for partition in [0, 1] {
        assert_eq!(
            wire.produce("t", partition, batch(std::slice::from_ref(&sent)))
                .await,
            (0, 0)
        );
    }
    let mut code = async |request: WriteTxnMarkersRequest| {
        wire.call(1, &request).await.markers[0].topics[0].partitions[0].error_code
    };
    let request = abort("t", sent.producer_id, sent.producer_epoch);
    let mut commit = request.clone();
    commit.markers[0].transaction_result = true;
    assert_eq!(code(commit).await, InvalidRequest.code());
    assert_eq!(
        code(abort("t", sent.producer_id, -1)).await,
        InvalidProducerEpoch.code()
    );
    assert_eq!(code(request).await, 0);
    assert_ne!(producer.end(true).await, 0);

    let mut next = Producer::init(&broker, 3).await;
    assert_eq!(next.add(&[0]).await, [0]);
    let sent = next.record(0, "committed");
    assert_eq!(
        next.wire
            .produce("t", 0, batch(std::slice::from_ref(&sent)))
            .await
            .0,
        0
    );
    assert_eq!(next.end(true).await, 0);
    let mut late = abort("t", sent.producer_id, sent.producer_epoch);
    late.markers[0].coordinator_epoch = i32::MAX;
    assert!([0, InvalidTxnState.code()].contains(&code(late).await));
    // Each partition has the aborted record and its marker. The first also has the committed one and its marker.
    for (partition, end) in [(0, 4), (1, 2)] {
        let request = fetch_request("t", &[partition], 0).with_isolation_level(1);
        let fetched = eventually!(
            "the markers are written",
            next.wire.fetch(12, &request).await,
            |one| one.last_stable_offset == end
        )
        .await;
        let aborted = fetched.aborted_transactions.expect("a list");
        assert_eq!(
            Vec::from_iter(aborted.iter().map(|one| one.first_offset)),
            [0]
        );
    }
}
