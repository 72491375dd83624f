//! What a group of the consumer protocol shows of topics that a user may not describe.

use super::{Secured, X, acl};
use crate::kafka::Wire;
use imprint_corpus::eventually;
use imprint_proto::v1::{
    AclResource::{Group, Topic},
    AclRight::{Describe, Read},
};
use kafka_protocol::{
    ResponseError::TopicAuthorizationFailed,
    messages::{
        ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, FindCoordinatorRequest,
        GroupId,
    },
};

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_covers_the_topics_that_the_member_may_describe_now() {
    let mut secured = Secured::start(1).await;
    secured.create_topic("secret").await;
    let member = secured.user_with(&[(Read, Group), (Describe, Topic)]).await;
    let mut wire = secured.kafka(1, &member).await;
    let find = FindCoordinatorRequest::default().with_key(X.into());
    assert_eq!(wire.call(0, &find).await.error_code, 0);
    let beat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(X.into()))
        .with_member_id("member".into());
    let join = beat
        .clone()
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_regex(Some(".*".into()))
        .with_topic_partitions(Some(Vec::new()));
    let joined = wire.call(1, &join).await;
    assert_eq!(joined.assignment.unwrap().topic_partitions.len(), 1);

    let mut beat = beat.with_member_epoch(joined.member_epoch);
    let mut await_topics = async |wire: &mut Wire, count| {
        eventually!("the assignment follows the rights", {
            let response = wire.call(1, &beat).await;
            assert_eq!(response.error_code, 0);
            beat.member_epoch = response.member_epoch;
            (response.assignment?.topic_partitions.len() == count).then_some(())
        })
        .await;
    };
    let grant = vec![acl(&member.name, (Describe, Topic), "secret")];
    secured.admin.access().grant(grant.clone()).await.unwrap();
    await_topics(&mut wire, 2).await;

    let observer = secured
        .user_with(&[(Describe, Group), (Describe, Topic)])
        .await;
    let describe = ConsumerGroupDescribeRequest::default().with_group_ids(vec![GroupId(X.into())]);
    let mut other = secured.kafka(1, &observer).await;
    let hidden = other.call(1, &describe).await.groups.remove(0);
    assert_eq!(
        (hidden.error_code, hidden.members.len()),
        (TopicAuthorizationFailed.code(), 0)
    );

    secured.admin.access().revoke(grant).await.unwrap();
    await_topics(&mut wire, 1).await;
    let acknowledgement = beat.with_topic_partitions(Some(Vec::new()));
    assert_eq!(wire.call(1, &acknowledgement).await.error_code, 0);
    assert_eq!(other.call(1, &describe).await.groups[0].members.len(), 1);
}
