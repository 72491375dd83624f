//! Metadata, leader epochs and follower fetching.

use super::*;
use imprint_corpus::eventually;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, DescribeClusterRequest, MetadataRequest,
    OffsetForLeaderEpochRequest,
    metadata_request::MetadataRequestTopic,
    metadata_response::MetadataResponseTopic,
    offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
};

fn metadata_request(topic: &str) -> MetadataRequest {
    MetadataRequest::default().with_topics(Some(vec![
        MetadataRequestTopic::default().with_name(Some(topic_name(topic))),
    ]))
}

async fn describe(wire: &mut Wire, topic: &str) -> MetadataResponseTopic {
    wire.call(12, &metadata_request(topic))
        .await
        .topics
        .remove(0)
}

/// Writes one record to `t`, in an epoch after `after`. Returns the leader and its epoch.
async fn produce_at_leader(broker: &Broker, wire: &mut Wire, after: i32) -> (i32, i32) {
    eventually!("a leader stores the record", {
        let partition = describe(wire, "t").await.partitions.pop()?;
        let leader =
            Some(partition.leader_id.0).filter(|id| *id > 0 && partition.leader_epoch > after)?;
        let (code, _) = broker
            .connect_to(leader)
            .await
            .produce("t", 0, batch(&[record(0, b"v")]))
            .await;
        (code == 0).then_some((leader, partition.leader_epoch))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_are_created_on_request_and_get_new_ids() {
    let broker = Broker::start_with(
        1,
        &[
            ("kafka.auto_create_topics", "true"),
            ("kafka.default_partitions", "2"),
        ],
    )
    .await;
    let mut wire = broker.connect().await;
    let declined = wire
        .call(
            12,
            &metadata_request("t").with_allow_auto_topic_creation(false),
        )
        .await;
    assert_eq!(declined.topics[0].error_code, 3);
    assert_eq!(describe(&mut wire, "no name").await.error_code, 17);
    let first = describe(&mut wire, "t").await;
    for version in 0..=12 {
        let all = MetadataRequest::default().with_topics((version == 0).then(Vec::new));
        assert_eq!(wire.call(version, &all).await.topics[0].partitions.len(), 2);
    }
    let by_id = MetadataRequest::default().with_topics(Some(vec![
        MetadataRequestTopic::default().with_topic_id(first.topic_id),
    ]));
    assert_eq!(wire.call(12, &by_id).await.topics[0].name, first.name);
    broker.delete_topic("t").await;
    assert_ne!(describe(&mut wire, "t").await.topic_id, first.topic_id);
    assert_eq!(wire.call(12, &by_id).await.topics[0].error_code, 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_an_id_of_kafkas_form_that_an_upgrade_keeps() {
    let id = async |broker: &Broker| {
        let request = DescribeClusterRequest::default();
        broker.connect().await.call(0, &request).await.cluster_id
    };
    let broker = Broker::start_with(1, &[("cluster.max_version", "7")]).await;
    let first = id(&broker).await;
    assert_eq!(first.len(), 22, "{first:?}");
    assert_eq!(id(&broker.upgrade().await).await, first);
}

#[tokio::test(flavor = "multi_thread")]
async fn kafkas_internal_topics_are_created_only_explicitly() {
    let broker = Broker::start_with(1, &[("kafka.auto_create_topics", "true")]).await;
    let mut wire = broker.connect().await;
    for name in [
        "__consumer_offsets",
        "__transaction_state",
        "__share_group_state",
    ] {
        assert_eq!(describe(&mut wire, name).await.error_code, 3);
        broker.create_topic(name, 2).await;
        assert_eq!(describe(&mut wire, name).await.partitions.len(), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_are_routed_by_listener_rack_and_epoch() {
    let mut broker = Broker::start_with(3, &[("balance.leaders", "false")]).await;
    broker.create_topic("t", 1).await;
    let single = NewTopic {
        name: "single".into(),
        partitions: 3,
        replication: 1,
        ..NewTopic::default()
    };
    broker
        .client
        .admin()
        .create_topic(single)
        .await
        .expect("created");
    let mut wire = Wire::connect(format!(
        "127.0.0.1:{}",
        broker.cluster.nodes[0].kafka_addresses()[1].1.port
    ))
    .await;
    eventually!("every broker and leader is listed", {
        let brokers = wire
            .call(0, &DescribeClusterRequest::default())
            .await
            .brokers;
        let hosts = brokers.iter().map(|broker| broker.host.as_str());
        let partitions = describe(&mut wire, "single").await.partitions;
        let led = partitions
            .iter()
            .filter(|partition| partition.replica_nodes == [partition.leader_id]);
        hosts.eq(["node-1.invalid", "node-2.invalid", "node-3.invalid"]) && led.count() == 3
    })
    .await;
    assert_eq!(describe(&mut wire, "typo").await.error_code, 3);

    let (leader, epoch) = produce_at_leader(&broker, &mut wire, 0).await;
    let follower = leader % 3 + 1;
    let (mut at_leader, mut at_follower) = (
        broker.connect_to(leader).await,
        broker.connect_to(follower).await,
    );
    let mut request = fetch_request("t", &[0], 0);
    assert_eq!(
        at_follower.produce("t", 0, batch(&[record(0, b"v")])).await,
        (6, -1)
    );
    assert_eq!(at_follower.fetch(10, &request).await.error_code, 6);
    let in_rack = request
        .clone()
        .with_rack_id(format!("rack-{follower}").into());
    let fetched = eventually!("the follower in the client's rack serves", {
        let preferred = at_leader.fetch(11, &in_rack).await.preferred_read_replica.0;
        eventually::check(at_follower.fetch(11, &in_rack).await, |fetched| {
            preferred == follower && fetched.error_code == 0
        })
    })
    .await;
    assert_eq!(records_in(&fetched).len(), 1);

    broker
        .cluster
        .nodes
        .remove(leader as usize - 1)
        .shutdown()
        .await;
    assert_eq!(at_leader.receive_frame().await, None);
    let (leader, next_epoch) = produce_at_leader(&broker, &mut at_follower, epoch).await;
    let mut wire = broker.connect_to(leader).await;
    let records = records_in(&wire.fetch(12, &request).await);
    assert!(
        records
            .iter()
            .map(|record| record.partition_leader_epoch)
            .eq([epoch, next_epoch])
    );
    for (known, code, end) in [(epoch, 74, 1), (next_epoch, 0, 2), (next_epoch + 1, 75, -1)] {
        request.topics[0].partitions[0].current_leader_epoch = known;
        assert_eq!(wire.fetch(12, &request).await.error_code, code);
        let wanted = OffsetForLeaderPartition::default().with_leader_epoch(known);
        let topic = OffsetForLeaderTopic::default()
            .with_topic(topic_name("t"))
            .with_partitions(vec![wanted]);
        let response = wire
            .call(
                4,
                &OffsetForLeaderEpochRequest::default().with_topics(vec![topic]),
            )
            .await;
        assert_eq!(response.topics[0].partitions[0].end_offset, end);
    }
}

/// With UPDATE_DOCS set, the table is written instead of compared.
#[tokio::test(flavor = "multi_thread")]
async fn the_documented_versions_are_the_advertised_ones() {
    let broker = Broker::start().await;
    let advertised = broker
        .connect()
        .await
        .call(3, &ApiVersionsRequest::default())
        .await;
    let mut table =
        String::from("<!-- apis -->\n| key | API | from | to |\n|---:|---|---:|---:|\n");
    for api in advertised.api_keys {
        let name = ApiKey::try_from(api.api_key).expect("a known key");
        table += &format!(
            "| {} | {name:?} | {} | {} |\n",
            api.api_key, api.min_version, api.max_version
        );
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/kafka.md");
    let mut page = std::fs::read_to_string(path).expect("the page");
    let place =
        page.find("<!-- apis -->").expect("a start")..page.find("<!-- /apis -->").expect("an end");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        page.replace_range(place, &table);
        return std::fs::write(path, page).expect("written");
    }
    assert!(
        page[place] == table,
        "run this test once with UPDATE_DOCS=1"
    );
}

/// A batch that waited for its deadline would hold up the responses for all other partitions on its connection.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_in_flight_is_answered_when_its_partition_loses_its_majority() {
    let mut broker = Broker::start_configured(3, &[("balance.leaders", "false")], |config| {
        config.limits.max_deadline = 10 * PATIENCE;
    })
    .await;
    let pair = NewTopic {
        name: "t".into(),
        partitions: 1,
        replication: 2,
        ..NewTopic::default()
    };
    let pair = broker
        .client
        .admin()
        .create_topic(pair)
        .await
        .expect("created");
    let (leader, _) = produce_at_leader(&broker, &mut broker.connect().await, 0).await;
    let mut nodes = pair.partitions[0]
        .replicas
        .iter()
        .map(|replica| replica.node_id);
    let follower = nodes
        .find(|node| *node != leader as u64)
        .expect("two replicas");
    let mut wire = broker.connect_to(leader).await;
    let request = produce_request("t", 0, batch(&[record(0, b"v")])).with_timeout_ms(i32::MAX);
    let first_error = async {
        loop {
            wire.send(9, &request).await;
            if let (code @ 1.., _) = wire.acknowledgement(9).await {
                return code;
            }
        }
    };
    let follower = broker.cluster.nodes.remove(follower as usize - 1);
    let (code, _) = tokio::join!(first_error, follower.shutdown());
    assert!(matches!(code, 6 | 7), "{code}");
    let partition = describe(&mut wire, "t").await.partitions.remove(0);
    assert_eq!((partition.error_code, partition.leader_id.0), (5, -1));
}
