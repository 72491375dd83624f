//! Rights and quotas within a share session.

use super::{Secured, X, quotas::set_quotas};
use crate::kafka::{
    batch, record,
    share_fetch::{ACCEPT, CLOSE, EARLIEST, Session, delivered, set_group_configs},
    topic_ids::id_of,
};
use imprint_corpus::eventually;
use imprint_proto::v1::{
    AclResource::{Cluster, Group, Topic},
    AclRight::{Admin, Read, Write},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_member_id_gives_no_right_and_a_quota_holds_back_only_records() {
    let mut secured = Secured::start(1).await;
    let admin = secured.user_with(&[(Admin, Cluster)]).await;
    let reader = secured.user_with(&[(Read, Group), (Read, Topic)]).await;
    let stranger = secured.user_with(&[(Read, Group)]).await;
    let mut wire = secured.kafka(1, &admin).await;
    let configured = wire.call(1, &set_group_configs(X, &[EARLIEST])).await;
    assert_eq!(configured.responses[0].error_code, 0);
    eventually!("the leader takes two batches", {
        let (_, offset) = wire.produce(X, 0, batch(&[record(1, &[7; 1000])])).await;
        eventually::check(offset, |offset| *offset > 0)
    })
    .await;
    let mut session = Session::new(X, "m", id_of(&mut wire, X).await);

    set_quotas(&secured, &reader, 1).await;
    let mut wire = secured.kafka(1, &reader).await;
    let mut request = session.fetch(10, &[]);
    request.max_wait_ms = 20_000;
    let response = wire.call(2, &request).await;
    assert_eq!(delivered(&response.responses[0].partitions[0]).len(), 1);
    assert!(response.throttle_time_ms > 0);

    let (mut other, mut borrowed) = (secured.kafka(1, &stranger).await, session.clone());
    let response = other.call(2, &borrowed.acknowledge(&[])).await;
    assert_eq!(response.error_code, 122);
    borrowed.epoch = 0;
    let response = other.call(2, &borrowed.fetch(10, &[])).await;
    assert_eq!(response.responses[0].partitions[0].error_code, 29);
    borrowed.epoch = CLOSE;
    let request = borrowed.acknowledge(&[(0, 0, &[ACCEPT])]);
    let response = other.call(2, &request).await;
    assert_eq!(response.responses[0].partitions[0].error_code, 29);

    let request = session.fetch(10, &[(0, 0, &[ACCEPT])]);
    let response = wire.call(2, &request).await;
    let answer = &response.responses[0].partitions[0];
    assert_eq!((answer.error_code, answer.acknowledge_error_code), (0, 0));
    assert!(delivered(answer).is_empty());

    // Dead letters would show the topic's messages to a user who may not read it.
    let request = set_group_configs(X, &[("errors.deadletterqueue.topic.name", X)]);
    let rights = [(Admin, Group), (Write, Topic), (Read, Topic)];
    for (rights, is_allowed) in [(&rights[..2], false), (&rights[..], true)] {
        let user = secured.user_with(rights).await;
        let response = secured.kafka(1, &user).await.call(1, &request).await;
        let answer = &response.responses[0];
        assert_eq!(answer.error_code == 0, is_allowed, "{answer:?}");
    }
}
