//! A producer id belongs to the users who may write to its transactional id.

use super::{Secured, acl};
use crate::kafka::{batch, record};
use imprint_client::NewTopic;
use imprint_corpus::eventually;
use imprint_proto::v1::{
    AclResource::{Group, Topic, TransactionalId},
    AclRight::{Read, Write},
};
use kafka_protocol::{
    messages::{
        self as m,
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
    },
    records::Record,
};

const ID_AUTHORIZATION_FAILED: i16 = 53;

#[tokio::test(flavor = "multi_thread")]
async fn offsets_and_batches_need_the_right_on_the_producers_transactional_id() {
    let mut secured = Secured::start(1).await;
    let topic = NewTopic {
        name: "t".into(),
        partitions: 1,
        settings: [("transactions".into(), "true".into())].into(),
        ..NewTopic::default()
    };
    secured.admin.admin().create_topic(topic).await.unwrap();
    let rights = |id: &str| {
        vec![
            acl("", (Write, TransactionalId), id),
            acl("", (Write, Topic), "t"),
            acl("", (Read, Topic), "t"),
            acl("", (Read, Group), "g"),
        ]
    };
    let owner = secured.user(rights("owner")).await;
    let other = secured.user(rights("other")).await;
    let id = |name: &'static str| m::TransactionalId(name.into());

    let mut wire = secured.kafka(1, &owner).await;
    let find = m::FindCoordinatorRequest::default()
        .with_key("owner".into())
        .with_key_type(1);
    assert_eq!(wire.call(3, &find).await.error_code, 0);
    let init = m::InitProducerIdRequest::default()
        .with_transactional_id(Some(id("owner")))
        .with_transaction_timeout_ms(60_000);
    let granted = wire.call(3, &init).await;
    assert_eq!(granted.error_code, 0);
    let topic = AddPartitionsToTxnTopic::default()
        .with_name(m::TopicName("t".into()))
        .with_partitions(vec![0]);
    let add = m::AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id("owner"))
        .with_v3_and_below_producer_id(granted.producer_id)
        .with_v3_and_below_producer_epoch(granted.producer_epoch)
        .with_v3_and_below_topics(vec![topic]);
    let added = wire.call(3, &add).await.results_by_topic_v3_and_below;
    assert_eq!(added[0].results_by_partition[0].partition_error_code, 0);
    let add = m::AddOffsetsToTxnRequest::default()
        .with_transactional_id(id("owner"))
        .with_producer_id(granted.producer_id)
        .with_producer_epoch(granted.producer_epoch)
        .with_group_id(m::GroupId("g".into()));
    eventually!(
        "the group is added",
        wire.call(3, &add).await.error_code,
        |code| *code == 0
    )
    .await;

    for (user, name, code) in [
        (&other, "other", ID_AUTHORIZATION_FAILED),
        (&owner, "owner", 0),
    ] {
        let mut wire = secured.kafka(1, user).await;
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(m::TopicName("t".into()))
            .with_partitions(vec![TxnOffsetCommitRequestPartition::default()]);
        let commit = m::TxnOffsetCommitRequest::default()
            .with_transactional_id(id(name))
            .with_producer_id(granted.producer_id)
            .with_producer_epoch(granted.producer_epoch)
            .with_group_id(m::GroupId("g".into()))
            .with_topics(vec![topic]);
        let topics = wire.call(3, &commit).await.topics;
        assert_eq!(
            topics[0].partitions[0].error_code, code,
            "offsets of {name}"
        );
        let first = Record {
            transactional: true,
            producer_id: granted.producer_id.0,
            producer_epoch: granted.producer_epoch,
            sequence: 0,
            ..record(1, name.as_bytes())
        };
        assert_eq!(
            wire.produce("t", 0, batch(&[first])).await.0,
            code,
            "batch of {name}"
        );
    }

    // The transaction is now open on the partition, which no longer asks whether it belongs there.
    let send = async |user, sequence| {
        let next = Record {
            transactional: true,
            producer_id: granted.producer_id.0,
            producer_epoch: granted.producer_epoch,
            sequence,
            ..record(1, b"next")
        };
        let mut wire = secured.kafka(1, user).await;
        wire.produce("t", 0, batch(&[next])).await
    };
    assert_eq!(send(&other, 1).await.0, ID_AUTHORIZATION_FAILED);
    assert_eq!(send(&owner, 1).await, (0, 1));

    let access = secured.admin.access();
    let right = vec![acl(&owner.name, (Write, TransactionalId), "owner")];
    access.revoke(right.clone()).await.unwrap();
    assert_eq!(send(&owner, 2).await.0, ID_AUTHORIZATION_FAILED);
    access.grant(right).await.unwrap();

    let end = m::EndTxnRequest::default()
        .with_transactional_id(id("owner"))
        .with_producer_id(granted.producer_id)
        .with_producer_epoch(granted.producer_epoch)
        .with_committed(true);
    assert_eq!(wire.call(3, &end).await.error_code, 0);
    assert_eq!(send(&owner, 1).await, (0, 1), "a late retry");
}
