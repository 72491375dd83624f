//! The APIs for operators, on two nodes.

use super::{requests::text, side::Side};
use crate::kafka::operating::{
    abort, add_assigned, create_assigned, cursor, describe, elect, reassign,
};
use imprint_corpus::eventually;
use kafka_protocol::messages::{
    AlterReplicaLogDirsRequest, DescribeLogDirsRequest, DescribeQuorumRequest,
    ListPartitionReassignmentsRequest, UnregisterBrokerRequest, UpdateFeaturesRequest,
    alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic},
    describe_log_dirs_request::DescribableLogDirTopic,
    describe_quorum_request::{PartitionData, TopicData},
    list_partition_reassignments_request::ListPartitionReassignmentsTopics,
    update_features_request::FeatureUpdateKey,
};

const METADATA: &str = "__cluster_metadata";
const ELECTION_NOT_NEEDED: i16 = 84;
const WRONG: [&[&[i32]]; 5] = [
    &[&[]],
    &[&[1, 1]],
    &[&[1, 9]],
    &[&[-1, 1]],
    &[&[1, 2], &[1]],
];

pub async fn run(side: &mut Side<'_>) {
    let (topic, missing) = (side.name("a"), side.name("b"));
    side.topics = vec![topic.clone()];
    assign(side, &topic).await;
    page(side, &topic, &missing).await;
    log_dirs(side, &topic).await;
    for name in [&topic, &missing] {
        side.step("", 1..=1, &abort(name, 1 << 40, 0)).await;
    }
    change_replicas(side, &topic, &missing).await;
    for (name, partition) in [(METADATA, 0), side.pick(&[(METADATA, 1), ("other", 0)])] {
        quorum(side, name, partition).await;
    }
    let refused = [
        ("group.version", 0),
        ("transaction.version", 9),
        ("no.such", 1),
    ];
    for (name, level) in [("group.version", 1), side.pick(&refused)] {
        update_feature(side, name, level).await;
    }
    let unknown = UnregisterBrokerRequest::default().with_broker_id(99.into());
    side.step("", 0..=0, &unknown).await;
}

async fn assign(side: &mut Side<'_>, topic: &str) {
    side.step(
        "wrong-nodes",
        2..=7,
        &create_assigned(topic, side.pick(&WRONG)),
    )
    .await;
    let valid = create_assigned(topic, &[&[1, 2], &[2, 1]]);
    let mut odd = valid.clone();
    match side.within(0..4) {
        0 => odd.topics[0].num_partitions = 2,
        1 => odd.topics[0].replication_factor = 2,
        2 => odd.topics[0].assignments[1].partition_index = 0,
        _ => odd.topics[0].assignments[1].partition_index = 2,
    }
    side.step("wrong-numbers", 2..=7, &odd).await;
    side.step("assigned", 2..=4, &valid).await;
    side.step(
        "wrong-nodes",
        0..=3,
        &add_assigned(topic, 3, side.pick(&WRONG)),
    )
    .await;
    side.step("assigned", 0..=3, &add_assigned(topic, 3, &[&[2, 1]]))
        .await;
    side.barrier().await;
}

async fn page(side: &mut Side<'_>, topic: &str, missing: &str) {
    for _ in 0..4 {
        let request = describe(&[missing, topic]).with_response_partition_limit(side.within(0..5));
        let from = match side.within(0..5) {
            0 => None,
            1 => cursor(&side.name("c"), 0),
            _ => cursor(topic, side.within(-1..4)),
        };
        side.step("", 0..=0, &request.with_cursor(from)).await;
    }
}

async fn log_dirs(side: &mut Side<'_>, topic: &str) {
    let named = DescribableLogDirTopic::default()
        .with_topic(text(topic))
        .with_partitions(vec![0, 2, 7]);
    let request = DescribeLogDirsRequest::default().with_topics(Some(vec![named]));
    let version = side.within(1..=4);
    let mut response = eventually!("the replicas are open", {
        let response = side.ask(version, &request).await;
        (response.results[0].topics.first()?.partitions.len() == 2).then_some(response)
    })
    .await;
    let dir = &mut response.results[0];
    let path = std::mem::take(&mut dir.log_dir);
    (dir.total_bytes, dir.usable_bytes) = (dir.total_bytes.signum(), dir.usable_bytes.signum());
    for partition in &mut dir.topics[0].partitions {
        partition.partition_size = 0;
    }
    side.record("", version, &request, &response);
    let named = AlterReplicaLogDirTopic::default()
        .with_name(text(topic))
        .with_partitions(vec![0, 7]);
    let dir = AlterReplicaLogDir::default()
        .with_path(side.pick(&[path, text("/elsewhere")]))
        .with_topics(vec![named]);
    let request = AlterReplicaLogDirsRequest::default().with_dirs(vec![dir]);
    side.step("", 1..=2, &request).await;
}

async fn change_replicas(side: &mut Side<'_>, topic: &str, missing: &str) {
    let wrong = side.pick(&WRONG[..4])[0];
    let request = reassign(topic, &[(0, None), (1, Some(wrong)), (7, Some(&[1]))]);
    side.step("wrong", 0..=1, &request).await;
    side.step("missing", 0..=1, &reassign(missing, &[(0, None)]))
        .await;
    let shrink = reassign(topic, &[(1, Some(&[2]))]);
    side.step(
        "fixed-size",
        1..=1,
        &shrink.clone().with_allow_replication_factor_change(false),
    )
    .await;
    side.step("shrink", 0..=1, &shrink).await;
    let named = ListPartitionReassignmentsTopics::default()
        .with_name(text(topic))
        .with_partition_indexes(vec![0, 1, 7]);
    let list = ListPartitionReassignmentsRequest::default().with_topics(Some(vec![named]));
    eventually!("the move ends", side.ask(0, &list).await.topics, |topics| {
        topics.is_empty()
    })
    .await;
    side.step("", 0..=0, &list).await;

    eventually!(
        "the first replica leads",
        side.ask(2, &elect(topic, 0)).await.replica_election_results,
        |elected| elected[0].partition_result[0].error_code == ELECTION_NOT_NEEDED
    )
    .await;
    side.step("swap", 0..=1, &reassign(topic, &[(0, Some(&[2, 1]))]))
        .await;
    side.step("unclean", 1..=2, &elect(topic, 0).with_election_type(1))
        .await;
    side.step(
        "unknown-type",
        1..=2,
        &elect(topic, 0).with_election_type(9),
    )
    .await;
    for (name, partition) in [(topic, 0), (topic, 0), (topic, 7), (missing, 0)] {
        side.step("preferred", 0..=2, &elect(name, partition)).await;
    }
}

async fn quorum(side: &mut Side<'_>, name: &str, partition: i32) {
    let named = TopicData::default()
        .with_topic_name(text(name))
        .with_partitions(vec![
            PartitionData::default().with_partition_index(partition),
        ]);
    let request = DescribeQuorumRequest::default().with_topics(vec![named]);
    let version = side.within(0..=2);
    let mut response = side.ask(version, &request).await;
    // The two controllers have other members and logs.
    response.nodes.clear();
    let log = &mut response.topics[0].partitions[0];
    let mut voters = std::mem::take(&mut log.current_voters).into_iter();
    assert!(log.error_code != 0 || voters.any(|one| one.replica_id == log.leader_id));
    (log.observers, log.leader_epoch) = (Vec::new(), 0);
    log.high_watermark = log.high_watermark.signum();
    side.record("", version, &request, &response);
}

async fn update_feature(side: &mut Side<'_>, name: &str, level: i16) {
    let update = FeatureUpdateKey::default()
        .with_feature(text(name))
        .with_max_version_level(level);
    let request = UpdateFeaturesRequest::default()
        .with_feature_updates(vec![update])
        .with_validate_only(true);
    side.step(&format!("{name}={level}"), 1..=2, &request).await;
}
