//! Subjects have the rights of their topics, at every node.

use super::{Secured, acl};
use crate::registry::{LISTEN, call_as, record};
use imprint_proto::v1::{
    AclResource::{Cluster, Topic},
    AclRight::{Admin, Describe, Read, Write},
};
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
async fn a_user_reads_the_schemas_of_their_topics_and_what_those_refer_to() {
    let mut secured = Secured::start_with(4, &[LISTEN]).await;
    let owner = secured.user_with(&[(Admin, Cluster)]).await.token;
    let reader = secured.user_with(&[(Read, Topic)]).await.token;
    let writer = secured
        .user(vec![
            acl("", (Write, Topic), "x"),
            acl("", (Write, Topic), "common_own.proto"),
        ])
        .await
        .token;
    let topic_admin = secured.user_with(&[(Admin, Topic)]).await.token;
    let stranger = secured.user_with(&[(Describe, Topic)]).await.token;
    let referring = |name: &str, subject: &str| {
        let mut body = record("Order", json!([{ "name": "inner", "type": name }]));
        body["references"] = json!([{ "name": name, "subject": subject, "version": 1 }]);
        body
    };
    for (subject, body) in [
        ("shared", record("Money", json!([]))),
        ("secret-value", record("Salary", json!([]))),
        ("x-value", referring("Money", "shared")),
    ] {
        assert!(
            call_as(
                &secured.broker,
                0,
                &owner,
                &format!("POST /subjects/{subject}/versions"),
                body
            )
            .await["id"]
                .is_u64()
        );
    }
    let (none, int, level) = (
        Value::Null,
        json!({ "schema": "\"int\"" }),
        json!({ "compatibility": "NONE" }),
    );
    let steps = [
        (
            &"wrong".to_owned(),
            "GET /schemas/types",
            &none,
            Some(40101),
        ),
        (&reader, "GET /schemas/ids/3", &none, None),
        (
            &writer,
            "GET /subjects/x-value/versions/latest",
            &none,
            None,
        ),
        (&reader, "GET /schemas/ids/1", &none, None),
        (&reader, "GET /subjects/shared/versions/1", &none, None),
        (&reader, "GET /subjects/shared/versions", &none, Some(40301)),
        (&reader, "GET /schemas/ids/2", &none, Some(40301)),
        (&reader, "GET /schemas/ids/2/subjects", &none, Some(40301)),
        (
            &reader,
            "GET /subjects/secret-value/versions/9",
            &none,
            Some(40301),
        ),
        (&reader, "GET /config/secret-value", &none, Some(40301)),
        (&stranger, "GET /schemas/ids/3", &none, Some(40301)),
        (&reader, "POST /subjects/x-key/versions", &int, Some(40301)),
        (&writer, "POST /subjects/x-key/versions", &int, None),
        (
            &writer,
            "POST /subjects/common%2Fown.proto/versions",
            &int,
            None,
        ),
        (
            &writer,
            "POST /subjects/xy-value/versions",
            &int,
            Some(40301),
        ),
        (
            &writer,
            "POST /subjects/x/versions",
            &referring("Money", "shared"),
            None,
        ),
        (
            &writer,
            "POST /subjects/x/versions",
            &referring("Salary", "secret-value"),
            Some(40301),
        ),
        (
            &reader,
            "POST /compatibility/subjects/x/versions",
            &referring("Salary", "secret-value"),
            Some(40301),
        ),
        (
            &reader,
            "POST /subjects/x",
            &referring("Salary", "secret-value"),
            Some(40301),
        ),
        (&writer, "PUT /config/x-value", &level, Some(40301)),
        (&writer, "DELETE /subjects/x-value", &none, Some(40301)),
        (&topic_admin, "PUT /config/x-value", &level, None),
        (&topic_admin, "PUT /config", &level, Some(40301)),
        (
            &topic_admin,
            "DELETE /subjects/x-value?permanent=true",
            &none,
            Some(40301),
        ),
        (
            &topic_admin,
            "POST /subjects/x/versions",
            &json!({ "schema": "\"int\"", "id": 9 }),
            Some(40301),
        ),
    ];
    // One of the four nodes has no replica.
    for node in 0..4 {
        for (token, line, body, expected) in steps {
            let found = call_as(&secured.broker, node, token, line, body.clone()).await;
            assert_eq!(
                found["error_code"].as_u64(),
                expected,
                "node {node}, {line}: {found}"
            );
        }
        let line = "GET /schemas/ids/4?subject=common/own.proto";
        for (token, subject) in [(&reader, "x-key"), (&writer, "common/own.proto")] {
            // With `fetchMaxId` the leader answers, which has both subjects.
            let found = call_as(
                &secured.broker,
                node,
                token,
                &format!("{line}&fetchMaxId=true"),
                Value::Null,
            )
            .await;
            assert_eq!(found["subject"], subject);
        }
        assert_eq!(
            call_as(&secured.broker, node, &reader, "GET /subjects", Value::Null).await,
            json!(["x", "x-key", "x-value"])
        );
        assert_eq!(
            call_as(
                &secured.broker,
                node,
                &stranger,
                "GET /schemas",
                Value::Null
            )
            .await,
            json!([])
        );
    }
}
