//! Rights on what Kafka requests name indirectly: by a topic id or by a fetch session.

use super::{Secured, X, acl};
use crate::kafka::{
    fetch_sessions::Session,
    topic_ids::{delete_by_id, id_of, produce_by_id},
};
use imprint_proto::v1::{
    AclResource::Topic,
    AclRight::{Describe, Read},
};
use kafka_protocol::messages::{MetadataRequest, metadata_request::MetadataRequestTopic};

#[tokio::test(flavor = "multi_thread")]
async fn an_id_gives_no_right_and_reveals_no_name() {
    let mut secured = Secured::start(1).await;
    secured.create_topic("secret").await;
    let user = secured
        .user(vec![acl("", (Describe, Topic), "secret")])
        .await;
    let stranger = secured.user_with(&[(Read, Topic)]).await;
    let id = id_of(&mut secured.kafka(1, &user).await, "secret").await;
    let mut wire = secured.kafka(1, &stranger).await;
    let topic = MetadataRequestTopic::default()
        .with_name(None)
        .with_topic_id(id);
    let metadata = MetadataRequest::default().with_topics(Some(vec![topic]));
    for response in [
        format!("{:?}", wire.call(13, &metadata).await),
        format!("{:?}", wire.call(13, &produce_by_id(id)).await),
        format!("{:?}", wire.call(6, &delete_by_id(id)).await),
    ] {
        assert!(
            response.contains("error_code: 29,") && !response.contains("secret"),
            "{response}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_session_serves_only_its_user_and_only_with_the_right() {
    let mut secured = Secured::start(1).await;
    let owner = secured.user_with(&[(Read, Topic)]).await;
    let other = secured.user_with(&[(Read, Topic), (Describe, Topic)]).await;
    let (mut wire, mut others) = (
        secured.kafka(1, &owner).await,
        secured.kafka(1, &other).await,
    );
    let mut session = Session::new(&mut wire, X, 18).await;
    assert_eq!(session.fetch(&mut wire, &[(0, 0)]).await, Ok(vec![(0, 0)]));
    assert_eq!(session.fetch(&mut others, &[]).await, Err(70));
    others
        .call(18, &session.request(&[], &[]).with_session_epoch(-1))
        .await;
    assert_eq!(session.fetch(&mut wire, &[]).await, Ok(vec![]));

    let grant = acl(&owner.name, (Read, Topic), X);
    secured.admin.access().revoke(vec![grant]).await.unwrap();
    assert_eq!(session.fetch(&mut wire, &[]).await, Ok(vec![(0, -29)]));
}
