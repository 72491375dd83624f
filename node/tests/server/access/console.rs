//! The rights that the console's routes need.

use super::{Need, Secured, User};
use crate::console::{OWN_HEADERS, request, send};
use imprint_proto::v1::{
    AclResource::{Cluster, Group, Topic, TransactionalId},
    AclRight::{Admin, Create, Describe, Read, Write},
};
use serde_json::{Value, json};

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
            Some("session" | "cluster" | "groups" | "access" | "subjects" | "tenants") => &[],
            // The query names a topic.
            Some("topic" | "key-hash" | "transactions") => &[(Describe, Topic)],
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
            Some("verify" | "review" | "confirm") => &[(Admin, Topic)],
            Some("group") => &[(Describe, Group)],
            Some("messages" | "message" | "search" | "search-range") => &[(Read, Topic)],
            Some("node" | "health" | "mirrors" | "cluster-config" | "clients") => {
                &[(Describe, Cluster)]
            }
            Some("transaction") => &[(Describe, TransactionalId)],
            Some("produce") => &[(Write, Topic)],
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

async fn post(secured: &Secured, name: &str, body: &Value, user: &User) -> (u16, String) {
    let headers = format!("{OWN_HEADERS}Authorization: Bearer {}\r\n", user.token);
    let target = format!("/console/api/{name}");
    send(&secured.broker, &target, &headers, Some(body.clone())).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_review_and_its_confirmation_each_need_the_rights_of_their_change() {
    let mut secured = Secured::start_with(1, &[("console.actions", "true")]).await;
    let reset = json!({ "group": "x", "topic": "x", "partition": null, "to": "end" });
    let of_topic = json!({ "name": "x", "set": { "retention_ms": "1d" }, "unset": [] });
    let of_cluster = json!({ "set": { "topics.min_replication": "1" }, "unset": [] });
    let new = json!({ "name": "x", "partitions": 1, "replication": 0, "settings": {} });
    let who = secured.user_with(&[]).await.name;
    let right = json!({ "who": who, "deny": false, "right": "read", "resource": "topic", "name": "x", "prefix": false, "host": "*", "kafka": false });
    let changes: [(Value, &[Need]); 8] = [
        (
            json!({ "reset_group": reset }),
            &[(Read, Group), (Read, Topic)],
        ),
        (json!({ "delete_group": "x" }), &[(Admin, Group)]),
        (json!({ "update_topic": of_topic }), &[(Admin, Topic)]),
        (json!({ "delete_topic": "x" }), &[(Admin, Topic)]),
        (json!({ "create_topic": new }), &[(Create, Topic)]),
        (
            json!({ "update_cluster_config": of_cluster }),
            &[(Admin, Cluster)],
        ),
        (json!({ "grant": right }), &[(Admin, Cluster)]),
        (json!({ "revoke": right }), &[(Admin, Cluster)]),
    ];
    for (change, needs) in changes {
        let user = secured.user_with(needs).await;
        let (status, review) = post(&secured, "review", &change, &user).await;
        assert_eq!(status, 200, "{change}: {review}");
        let review: Value = serde_json::from_str(&review).unwrap();
        let plan = json!({ "plan": review["plan"] });
        for (_, other) in secured.users_short_of(needs).await {
            for (name, body) in [("review", &change), ("confirm", &plan)] {
                let status = post(&secured, name, body, &other).await.0;
                assert_eq!(status, 403, "{name} {change}");
            }
        }
        let (status, body) = post(&secured, "confirm", &plan, &user).await;
        assert_eq!(status, 200, "{change}: {body}");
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
