//! The rights that the console's routes need.

use super::{Need, Secured, User};
use crate::console::{OWN_HEADERS, request};
use imprint_proto::v1::{
    AclResource::{Cluster, Group, Topic, TransactionalId},
    AclRight::{Admin, Create, Describe, Read, Write},
};

async fn call(secured: &Secured, path: &str, user: &User) -> (u16, String) {
    let target =
        format!("{path}?name=x&topic=x&reads=0:0&partition=0&offset=0&id=1&subject=x&version=1");
    let headers = format!("{OWN_HEADERS}Authorization: Bearer {}\r\n", user.token);
    request(&secured.broker, &target, &headers).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_console_route_follows_its_rule() {
    let mut secured = Secured::start_with(1, &[("console.actions", "true")]).await;
    let paths = imprint_node_server::listener::http::paths().into_iter();
    for path in paths.filter(|path| path.starts_with("/console/")) {
        let anonymous = request(&secured.broker, path, OWN_HEADERS).await.0;
        let needs: &[Need] = match path.strip_prefix("/console/api/") {
            None => {
                assert_eq!(anonymous, 200, "{path}");
                continue;
            }
            Some("session" | "cluster" | "groups" | "transactions" | "access" | "subjects") => &[],
            Some("topic" | "key-hash") => &[(Describe, Topic)],
            // Either of two rights suffices.
            Some("subject" | "schema") => {
                let user = secured.user_with(&[(Describe, Topic)]).await;
                assert_eq!(
                    (anonymous, call(&secured, path, &user).await.0),
                    (401, 403),
                    "{path}"
                );
                continue;
            }
            Some("delete-group") => &[(Admin, Group)],
            Some("grant" | "revoke" | "update-cluster-config") => &[(Admin, Cluster)],
            Some("verify" | "update-topic" | "delete-topic") => &[(Admin, Topic)],
            Some("group") => &[(Describe, Group)],
            Some("messages" | "message" | "search" | "search-range") => &[(Read, Topic)],
            Some("node" | "health" | "mirrors" | "cluster-config") => &[(Describe, Cluster)],
            Some("transaction") => &[(Describe, TransactionalId)],
            Some("create-topic") => &[(Create, Topic)],
            Some("produce") => &[(Write, Topic)],
            Some("reset-group") => &[(Read, Group), (Read, Topic)],
            Some(_) => panic!("{path} has no rule"),
        };
        assert_eq!(anonymous, 401, "{path}");
        for (_, user) in secured.users_short_of(needs).await {
            assert_eq!(call(&secured, path, &user).await.0, 403, "{path}");
        }
        let user = secured.user_with(needs).await;
        let (status, body) = call(&secured, path, &user).await;
        // Only an authorized user learns that the group and the message do not exist, and that the topic does.
        assert!(matches!(status, 200 | 400 | 404 | 409), "{path}: {body}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_lists_only_what_the_user_may_describe() {
    let mut secured = Secured::start(1).await;
    secured.create_topic("hidden").await;
    let user = secured.user_with(&[(Describe, Topic)]).await;
    let (_, body) = call(&secured, "/console/api/cluster", &user).await;
    assert!(
        body.contains(r#""name":"x""#) && !body.contains("hidden"),
        "{body}"
    );
    assert!(body.contains(r#""details":null"#), "{body}");
    let (_, body) = call(&secured, "/console/api/access", &user).await;
    assert!(
        body.contains(r#""users":null"#) && body.contains(r#""rights":null"#),
        "{body}"
    );
}
