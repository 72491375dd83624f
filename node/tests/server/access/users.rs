//! Credentials, revocation and what lists show.

use super::{PASSWORD, Secured, X, acl, connect};
use imprint_client::{Client, ClientError, Credentials};
use imprint_corpus::eventually;
use imprint_proto::v1::{
    self,
    AclResource::{Cluster, Group, Topic, TransactionalId},
    AclRight::{Admin, Describe, Read, Write},
    group_service_client::GroupServiceClient,
    log_service_client::LogServiceClient,
    position::At,
    transaction_service_client::TransactionServiceClient,
};
use kafka_protocol::messages::{ListGroupsRequest, ListTransactionsRequest, MetadataRequest};
use std::{fmt::Debug, time::Duration};
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt};
use tonic::{Code, Streaming};

const REVOKED_WITHIN: Duration = Duration::from_secs(5);

#[track_caller]
pub(super) fn assert_fails(result: Result<impl Debug, ClientError>, reason: &str, text: &str) {
    let error = result.unwrap_err();
    assert!(
        error.reason() == Some(reason) && error.message().contains(text),
        "{error}"
    );
}

fn set_password(user: &str, password: &str) -> v1::UpdateUserRequest {
    v1::UpdateUserRequest {
        name: user.into(),
        password: Some(password.into()),
        ..Default::default()
    }
}

async fn name_of(client: &Client) -> Result<String, ClientError> {
    Ok(client.access().who_am_i().await?.user)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_may_replace_only_the_password_that_they_logged_in_with() {
    let mut secured = Secured::start(1).await;
    let (user, other) = (
        secured.user_with(&[]).await,
        secured.user_with(&[(Read, Topic)]).await,
    );
    secured
        .admin
        .access()
        .update_user(set_password(&user.name, PASSWORD))
        .await
        .unwrap();
    let with = |password| connect(&secured.broker, Credentials::password(&user.name, password));
    let (old, change) = (with(PASSWORD), set_password(&user.name, "nouveau café"));
    let lift_quota = v1::UpdateUserRequest {
        write_bytes_per_second: Some(0),
        ..change.clone()
    };
    for (client, request) in [
        (&secured.client(&user), change.clone()),
        (&old, lift_quota),
        (&old, set_password(&other.name, PASSWORD)),
    ] {
        assert_fails(
            client.access().update_user(request).await,
            "PERMISSION_DENIED",
            "admin right on the cluster",
        );
    }
    old.access().update_user(change).await.unwrap();
    assert_fails(
        name_of(&old).await,
        "UNAUTHENTICATED",
        "wrong user name or password",
    );
    assert_eq!(name_of(&with("nouveau café")).await.unwrap(), user.name);
    assert_fails(
        name_of(&with(&other.token)).await,
        "UNAUTHENTICATED",
        "token is invalid",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_expire_and_nothing_outlives_its_user() {
    let mut secured = Secured::start(1).await;
    let user = secured.user_with(&[(Admin, Cluster)]).await;
    let access = secured.admin.access();
    let brief = v1::CreateTokenRequest {
        user: user.name.clone(),
        lifetime_ms: 1,
        ..Default::default()
    };
    let expired = access.create_token(brief).await.unwrap().token;
    tokio::time::sleep(Duration::from_millis(5)).await;
    let wrong_secret = format!("{}{}", &user.token[..21], "0".repeat(64));
    for token in [expired.as_str(), &wrong_secret, "imp_"] {
        let client = connect(&secured.broker, Credentials::token(token));
        assert_fails(name_of(&client).await, "UNAUTHENTICATED", "token");
    }
    access.delete_user(&user.name).await.unwrap();
    let again = v1::CreateUserRequest {
        name: user.name.clone(),
        ..Default::default()
    };
    access.create_user(again.clone()).await.unwrap();
    assert_fails(access.create_user(again).await, "USER_EXISTS", &user.name);
    assert_fails(
        name_of(&secured.client(&user)).await,
        "UNAUTHENTICATED",
        "token",
    );
    assert_eq!(access.list_acls(None).await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_change_names_its_limit_and_changes_nothing() {
    let mut secured = Secured::start(1).await;
    let name = secured.user_with(&[(Read, Topic)]).await.name;
    let access = secured.admin.access();
    let write = |user: &str, topic: &str| acl(user, (Write, Topic), topic);
    let many = (0..1000).map(|n| write(&name, &n.to_string())).collect();
    assert_fails(access.grant(many).await, "ACCESS_LIMIT", "1000");
    for (bad, reason, text) in [
        (write("nobody", X), "USER_NOT_FOUND", "nobody"),
        (write("a\nb", X), "INVALID_ARGUMENT", r"a\nb"),
        (
            write(&name, "a,b"),
            "INVALID_ARGUMENT",
            "can match no topic",
        ),
        (write(&name, &X.repeat(256)), "INVALID_ARGUMENT", "255"),
    ] {
        assert_fails(access.grant(vec![write(&name, X), bad]).await, reason, text);
    }
    assert_fails(
        access.update_user(set_password(&name, "short")).await,
        "INVALID_ARGUMENT",
        "8 to 1024",
    );
    assert_eq!(
        access.list_acls(None).await.unwrap(),
        [acl(&name, (Read, Topic), X)]
    );
}

fn then_idle<T>(first: T) -> impl Stream<Item = T> {
    tokio_stream::once(first).chain(tokio_stream::pending())
}

async fn end_of<T>(stream: &mut Streaming<T>) -> Code {
    let ended = async {
        loop {
            if let Err(status) = stream.next().await.expect("a status") {
                return status.code();
            }
        }
    };
    timeout(REVOKED_WITHIN, ended)
        .await
        .expect("the stream ends")
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_ends_idle_streams_on_every_node() {
    let mut secured = Secured::start(3).await;
    let user = secured.user_with(&[(Read, Topic), (Write, Topic)]).await;
    let position = Some(v1::Position {
        at: Some(At::Offset(0)),
    });
    let mut streams = Vec::new();
    for (channel, node) in secured.channels().into_iter().zip(1..) {
        let mut log = LogServiceClient::new(channel);
        let subscribe = v1::SubscribeRequest {
            topic: X.into(),
            position,
            idle_ms: 30_000,
            ..Default::default()
        };
        let reads = log
            .subscribe(user.request(subscribe))
            .await
            .unwrap()
            .into_inner();
        let poll = Some(v1::PollRequest {
            topic: X.into(),
            position,
            max_wait_ms: 30_000,
            ..Default::default()
        });
        let polls = user.request(then_idle(v1::PollStreamRequest { id: 1, poll }));
        let polls = log.poll_stream(polls).await.unwrap().into_inner();
        let open = v1::SendStreamRequest {
            topic: X.into(),
            ..Default::default()
        };
        let mut writes = log
            .send_stream(user.request(then_idle(open)))
            .await
            .unwrap()
            .into_inner();
        writes.message().await.expect("opened");
        streams.push((reads, writes, polls, secured.kafka(node, &user).await));
    }
    let access = secured.admin.access();
    access
        .revoke(access.list_acls(None).await.unwrap())
        .await
        .unwrap();
    for (reads, writes, polls, _) in &mut streams {
        assert_eq!(end_of(reads).await, Code::PermissionDenied);
        assert_eq!(end_of(writes).await, Code::PermissionDenied);
        let polled = timeout(REVOKED_WITHIN, polls.message()).await.unwrap();
        assert_eq!(polled.unwrap().unwrap().reason, "PERMISSION_DENIED");
    }
    let id = access.list_users().await.unwrap()[0].tokens[0].id.clone();
    access.revoke_token(&id).await.unwrap();
    for (_, _, polls, kafka) in &mut streams {
        assert_eq!(end_of(polls).await, Code::Unauthenticated);
        assert_eq!(
            timeout(REVOKED_WITHIN, kafka.receive_frame()).await,
            Ok(None)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_and_their_page_tokens_show_only_what_the_caller_may_see() {
    let mut secured = Secured::start(1).await;
    let all = secured.user_with(&[(Admin, Cluster)]).await;
    let prefixes = [Topic, Group, TransactionalId].map(|kind| v1::Acl {
        prefix: true,
        ..acl("", (Describe, kind), "mine.")
    });
    let user = secured.user(prefixes.into()).await;
    let mut groups = GroupServiceClient::new(secured.channels().remove(0));
    let mut transactions = TransactionServiceClient::new(secured.channels().remove(0));
    for name in ["hidden.1", "hidden.2", "mine.1", "z.hidden.1", "z.hidden.2"] {
        secured.create_topic(name).await;
        let offsets = vec![v1::OffsetCommit {
            topic: X.into(),
            ..Default::default()
        }];
        let commit = v1::CommitOffsetsRequest {
            group: name.into(),
            offsets,
            ..Default::default()
        };
        eventually!("a group", groups.commit(all.request(commit.clone())).await).await;
        let init = v1::InitTransactionsRequest {
            transactional_id: name.into(),
            ..Default::default()
        };
        eventually!(
            "a transactional id",
            transactions.init(all.request(init.clone())).await
        )
        .await;
    }
    let mut kafka = secured.kafka(1, &user).await;
    for list in [
        format!("{:?}", secured.client(&user).admin().list_topics().await),
        format!(
            "{:?}",
            groups
                .list(user.request(v1::ListGroupsRequest {
                    page_size: 2,
                    ..Default::default()
                }))
                .await
        ),
        format!(
            "{:?}",
            transactions
                .list(user.request(v1::ListTransactionsRequest {
                    page_size: 2,
                    ..Default::default()
                }))
                .await
        ),
        format!(
            "{:?}",
            kafka
                .call(9, &MetadataRequest::default().with_topics(None))
                .await
        ),
        format!("{:?}", kafka.call(4, &ListGroupsRequest::default()).await),
        format!(
            "{:?}",
            kafka.call(0, &ListTransactionsRequest::default()).await
        ),
    ] {
        assert!(
            list.contains("mine.1") && !list.contains("hidden"),
            "{list}"
        );
    }
    let status = secured.client(&user).admin().status().await.unwrap();
    assert_eq!(
        (status.topics, status.nodes[0].peer_address.as_str()),
        (1, "")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_shows_only_the_topics_that_the_caller_may_describe() {
    let mut secured = Secured::start(1).await;
    secured.create_topic("hidden").await;
    let all = secured.user_with(&[(Admin, Cluster)]).await;
    let user = secured
        .user_with(&[(Describe, Group), (Describe, Topic)])
        .await;
    let mut groups = GroupServiceClient::new(secured.channels().remove(0));
    let offsets = ["hidden", X].map(|topic| v1::OffsetCommit {
        topic: topic.into(),
        ..Default::default()
    });
    let commit = v1::CommitOffsetsRequest {
        group: X.into(),
        offsets: offsets.into(),
        ..Default::default()
    };
    eventually!("a group", groups.commit(all.request(commit.clone())).await).await;
    for (caller, visible) in [(&all, vec!["hidden", X]), (&user, vec![X])] {
        let request = caller.request(v1::DescribeGroupRequest { group: X.into() });
        let partitions = groups
            .describe(request)
            .await
            .unwrap()
            .into_inner()
            .partitions;
        let topics: Vec<&str> = partitions.iter().map(|one| one.topic.as_str()).collect();
        assert_eq!(topics, visible);
        let request = caller.request(v1::FetchOffsetsRequest {
            group: X.into(),
            ..Default::default()
        });
        let offsets = groups.fetch(request).await.unwrap().into_inner().offsets;
        let topics: Vec<&str> = offsets.iter().map(|one| one.topic.as_str()).collect();
        assert_eq!(topics, visible);
    }
}
