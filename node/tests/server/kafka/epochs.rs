//! Leader epochs of a re-created topic.

use super::*;
use imprint_corpus::eventually;
use kafka_protocol::messages::{
    ListOffsetsRequest, MetadataRequest, OffsetForLeaderEpochRequest,
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
};

/// The epoch that ListOffsets reports with an offset of `t`.
async fn listed_epoch(wire: &mut Wire, timestamp: i64) -> i32 {
    let wanted = ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default()
        .with_name(topic_name("t"))
        .with_partitions(vec![wanted]);
    let request = ListOffsetsRequest::default().with_topics(vec![topic]);
    wire.call(7, &request).await.topics[0].partitions[0].leader_epoch
}

async fn end_of_epoch(wire: &mut Wire, epoch: i32) -> (i32, i64) {
    let wanted = OffsetForLeaderPartition::default().with_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default()
        .with_topic(topic_name("t"))
        .with_partitions(vec![wanted]);
    let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
    let found = &wire.call(4, &request).await.topics[0].partitions[0];
    (found.leader_epoch, found.end_offset)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_topic_has_a_higher_epoch_in_every_response() {
    let broker = Broker::start().await;
    let mut wire = broker.connect().await;
    let mut previous = 0;
    for _ in 0..3 {
        broker.create_topic("t", 1).await;
        eventually!(
            "the leader stores a record",
            wire.produce("t", 0, batch(&[record(5, b"v")])).await.0,
            |found| *found == 0
        )
        .await;
        let all = MetadataRequest::default().with_topics(None);
        let epoch = wire.call(12, &all).await.topics[0].partitions[0].leader_epoch;
        assert!(epoch > previous, "{epoch} after {previous}");

        let mut request = fetch_request("t", &[0], 0);
        request.topics[0].partitions[0].current_leader_epoch = previous;
        assert_eq!(wire.fetch(12, &request).await.error_code, 74);
        request.topics[0].partitions[0].current_leader_epoch = epoch;
        let read = records_in(&wire.fetch(12, &request).await);
        assert_eq!(read[0].partition_leader_epoch, epoch);
        for timestamp in [-3, -2, -1, 0] {
            assert_eq!(listed_epoch(&mut wire, timestamp).await, epoch);
        }
        assert_eq!(end_of_epoch(&mut wire, epoch).await, (epoch, 1));
        // A consumer of the deleted topic learns that none of what it read is left. No record ever had epoch 0.
        assert_eq!(
            end_of_epoch(&mut wire, previous).await,
            (previous, (previous == 0).into())
        );

        let admin = broker.client.admin();
        admin.delete_topic("t").await.expect("deleted");
        previous = epoch;
    }
}
