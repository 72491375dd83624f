//! Requests that name topics by id, and the other fields of Kafka 4's versions that need a cluster.

use super::*;
use imprint_corpus::eventually;
use kafka_protocol::messages::{
    DeleteTopicsRequest, DescribeClusterRequest, MetadataRequest,
    delete_topics_request::DeleteTopicState, metadata_request::MetadataRequestTopic,
    metadata_response::MetadataResponseTopic,
};
use uuid::Uuid;

const UNKNOWN_ID: i16 = 100;

async fn describe(wire: &mut Wire, topic: &str) -> MetadataResponseTopic {
    let topic = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    wire.call(13, &request).await.topics.remove(0)
}

pub async fn id_of(wire: &mut Wire, topic: &str) -> Uuid {
    let described = describe(wire, topic).await;
    assert_eq!(described.error_code, 0);
    described.topic_id
}

pub fn produce_by_id(id: Uuid) -> ProduceRequest {
    let mut request = produce_request("", 0, batch(&[record(0, b"v")]));
    request.topic_data[0].topic_id = id;
    request
}

pub fn fetch_by_id(id: Uuid, offset: i64) -> FetchRequest {
    let mut request = fetch_request("", &[0], offset);
    request.topics[0].topic_id = id;
    request
}

pub fn delete_by_id(id: Uuid) -> DeleteTopicsRequest {
    let topic = DeleteTopicState::default()
        .with_name(None)
        .with_topic_id(id);
    DeleteTopicsRequest::default().with_topics(vec![topic])
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_outlasts_a_restart_and_never_names_a_recreated_topic() {
    let broker = Broker::start().await;
    broker.create_topic("t", 1).await;
    let old = id_of(&mut broker.connect().await, "t").await;
    let broker = broker.restart().await;
    let mut wire = broker.connect().await;
    eventually!("the leader serves", {
        wire.send(13, &produce_by_id(old)).await;
        let (code, _) = wire.acknowledgement(13).await;
        assert_ne!(code, UNKNOWN_ID);
        eventually::check(code, |code| *code == 0)
    })
    .await;
    for version in 13..=18 {
        let topic = wire
            .call(version, &fetch_by_id(old, 0))
            .await
            .responses
            .remove(0);
        assert_eq!(
            (topic.topic_id, records_in(&topic.partitions[0]).len()),
            (old, 1)
        );
    }
    let deleted = wire.call(6, &delete_by_id(old)).await.responses.remove(0);
    assert_eq!(
        (deleted.error_code, deleted.name),
        (0, Some(topic_name("t")))
    );

    broker.create_topic("t", 1).await;
    let new = id_of(&mut wire, "t").await;
    let of_another_cluster = Uuid::from_u64_pair(1, new.as_u64_pair().1);
    for id in [old, Uuid::nil(), of_another_cluster] {
        wire.send(13, &produce_by_id(id)).await;
        assert_eq!(wire.acknowledgement(13).await, (UNKNOWN_ID, -1));
        assert_eq!(
            wire.fetch(18, &fetch_by_id(id, 0)).await.error_code,
            UNKNOWN_ID
        );
    }
    assert_eq!(
        wire.call(6, &delete_by_id(old)).await.responses[0].error_code,
        UNKNOWN_ID
    );

    // A client that keeps the old id still waits for its other partitions.
    let mut both = fetch_by_id(old, 0);
    both.topics.extend(fetch_by_id(new, 0).topics);
    wire.send(18, &both).await;
    let mut writer = broker.connect().await;
    writer.send(13, &produce_by_id(new)).await;
    assert_eq!(writer.acknowledgement(13).await, (0, 0));
    let topics = wire.receive::<FetchRequest>(18).await.responses;
    assert_eq!(topics[0].partitions[0].error_code, UNKNOWN_ID);
    assert_eq!(records_in(&topics[1].partitions[0]).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_name_the_leader_and_a_stopped_node_is_fenced() {
    let mut broker = Broker::start_with(3, &[("balance.leaders", "false")]).await;
    broker.create_topic("t", 1).await;
    let mut wire = broker.connect().await;
    let (id, leader, epoch) = eventually!("there is a leader", {
        let topic = describe(&mut wire, "t").await;
        let led = topic.partitions.first().filter(|one| one.error_code == 0)?;
        Some((topic.topic_id, led.leader_id, led.leader_epoch))
    })
    .await;
    let follower = leader.0 % 3 + 1;
    let mut wire = broker.connect_to(follower).await;
    let mut refused = eventually!(
        "the follower knows the leader",
        wire.call(13, &produce_by_id(id)).await,
        |one| !one.node_endpoints.is_empty()
    )
    .await;
    let (endpoint, partition) = (
        &refused.node_endpoints[0],
        refused.responses[0].partition_responses.remove(0),
    );
    let (hint, address) = (
        partition.current_leader,
        &broker.addresses[leader.0 as usize - 1],
    );
    assert_eq!(
        (partition.error_code, hint.leader_id, hint.leader_epoch),
        (6, leader, epoch)
    );
    assert_eq!(&format!("{}:{}", endpoint.host, endpoint.port), address);

    // Beside records, which are encoded apart.
    let mut wire = broker.connect_to(leader.0).await;
    wire.send(13, &produce_by_id(id)).await;
    assert_eq!(wire.acknowledgement(13).await, (0, 0));
    let mut request = fetch_by_id(id, 0);
    request.topics.extend(fetch_by_id(id, 0).topics);
    request.topics[0].partitions[0].current_leader_epoch = epoch - 1;
    let response = wire.call(16, &request).await;
    let [fenced, served] = &response.responses[0].partitions[..] else {
        panic!("{response:?}")
    };
    let (hint, endpoint) = (&fenced.current_leader, &response.node_endpoints[0]);
    assert_eq!(
        (fenced.error_code, hint.leader_id, hint.leader_epoch),
        (74, leader, epoch)
    );
    assert_eq!(
        (endpoint.node_id, endpoint.rack.as_deref()),
        (leader, Some(&*format!("rack-{}", leader.0)))
    );
    assert_eq!(records_in(served).len(), 1);

    broker
        .cluster
        .nodes
        .remove(follower as usize - 1)
        .shutdown()
        .await;
    let request = DescribeClusterRequest::default();
    eventually!(
        "the node is down",
        wire.call(2, &request).await.brokers.len(),
        |count| *count == 2
    )
    .await;
    let all = wire
        .call(2, &request.with_include_fenced_brokers(true))
        .await
        .brokers;
    let fenced: Vec<_> = all.iter().map(|one| one.is_fenced).collect();
    assert_eq!(fenced, [1, 2, 3].map(|node| node == follower));
}
