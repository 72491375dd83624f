//! The schema registry's HTTP API, and the console's use of it. `cluster-tests` runs real serializers against it.

use crate::{console::post, kafka::Broker};
use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_client::{NewTopic, v1};
use imprint_corpus::eventually;
use serde_json::{Value, json};
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub const LISTEN: (&str, &str) = ("listen.registry", "127.0.0.1:0");
const HEADERS: &str = "Host: localhost\r\nContent-Type: application/vnd.schemaregistry.v1+json\r\n";

/// `line` is the method and the path. Returns the body, which for a failure has `error_code`.
pub async fn send(broker: &Broker, node: usize, line: &str, headers: &str, body: &str) -> Value {
    let address = broker.cluster.nodes[node]
        .registry_address()
        .unwrap()
        .to_string();
    let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
    let request = format!(
        "{line} HTTP/1.0\r\nContent-Length: {}\r\n{headers}\r\n{body}",
        body.len()
    );
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let body: Value = serde_json::from_str(body).unwrap_or_else(|_| body.into());
    assert_eq!(
        body.get("error_code")
            .map_or("200".into(), Value::to_string)[..3],
        head[9..12],
        "{line}: {body}"
    );
    body
}

pub async fn call_as(broker: &Broker, node: usize, token: &str, line: &str, body: Value) -> Value {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let headers = match token {
        "none" => HEADERS.to_owned(),
        _ => format!("{HEADERS}Authorization: Bearer {token}\r\n"),
    };
    send(broker, node, line, &headers, &body).await
}

pub async fn call(broker: &Broker, line: &str, body: Value) -> Value {
    call_as(broker, broker.cluster.nodes.len() - 1, "none", line, body).await
}

pub fn record(name: &str, fields: Value) -> Value {
    json!({ "schema": json!({ "type": "record", "name": name, "fields": fields }).to_string() })
}

/// Each step is a request, its body, and the fields that its response must have, or all of it.
pub async fn expect<const N: usize>(broker: &Broker, steps: [(&str, Value, Value); N]) {
    for (line, body, expected) in steps {
        let found = call(broker, line, body).await;
        match expected.as_object() {
            Some(fields) => assert!(
                fields.iter().all(|(name, value)| found[name] == *value),
                "{line}: {found}"
            ),
            None => assert_eq!(found, expected, "{line}"),
        }
    }
}

pub fn code(code: u32) -> Value {
    json!({ "error_code": code })
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_are_registered_read_and_deleted_as_clients_expect() {
    let broker = Broker::start_with(3, &[LISTEN]).await;
    let (id, note) = (
        json!({ "name": "id", "type": "long" }),
        json!({ "name": "note", "type": "string", "default": "" }),
    );
    let (first, second, none) = (
        record("Order", json!([id])),
        record("Order", json!([id, note])),
        Value::Null,
    );
    let spaced = json!({ "schema": first["schema"].as_str().unwrap().replace(',', ", ") });
    expect(
        &broker,
        [
            ("GET /subjects", none.clone(), json!([])),
            ("GET /schemas/ids/1", none.clone(), code(40403)),
            (
                "GET /config",
                none.clone(),
                json!({ "compatibilityLevel": "BACKWARD" }),
            ),
            (
                "POST /subjects/a%2Fb/versions?normalize=False",
                first.clone(),
                json!({ "id": 1, "version": 1 }),
            ),
            (
                "POST /subjects/a%2Fb/versions",
                second.clone(),
                json!({ "id": 2, "version": 2 }),
            ),
            (
                "POST /subjects/a%2Fb/versions",
                spaced.clone(),
                json!({ "id": 1, "version": 1 }),
            ),
            (
                "POST /subjects/:.:c/versions",
                spaced.clone(),
                json!({ "id": 1, "subject": "c" }),
            ),
            ("POST /subjects/c", second.clone(), code(40403)),
            ("POST /subjects/d", second.clone(), code(40401)),
            (
                "GET /subjects?offset=1&limit=-1",
                none.clone(),
                json!(["c"]),
            ),
            (
                "GET /subjects/c/versions/latest",
                none.clone(),
                json!({ "id": 1, "schema": first["schema"] }),
            ),
            ("GET /subjects/c/versions/2", none.clone(), code(40402)),
            ("GET /subjects/c/versions/0", none.clone(), code(42202)),
            (
                "GET /schemas/ids/1/subjects",
                none.clone(),
                json!(["a/b", "c"]),
            ),
            ("GET /associations/resources/-/c", none.clone(), code(404)),
            (
                "DELETE /subjects/a%2Fb/versions/2?permanent=true",
                none.clone(),
                code(40407),
            ),
            (
                "DELETE /subjects/a%2Fb/versions/latest",
                none.clone(),
                json!(2),
            ),
            ("GET /subjects/a%2Fb/versions", none.clone(), json!([1])),
            (
                "GET /subjects/a%2Fb/versions?deleted=True",
                none.clone(),
                json!([1, 2]),
            ),
            (
                "GET /schemas/ids/2",
                none.clone(),
                json!({ "schema": second["schema"] }),
            ),
            (
                "POST /subjects/a%2Fb/versions",
                second.clone(),
                json!({ "id": 2, "version": 3 }),
            ),
            ("DELETE /subjects/a%2Fb", none.clone(), json!([1, 3])),
            (
                "GET /subjects?deletedOnly=true",
                none.clone(),
                json!(["a/b"]),
            ),
            (
                "DELETE /subjects/a%2Fb?permanent=true",
                none.clone(),
                json!([1, 2, 3]),
            ),
            ("GET /schemas/ids/2/subjects", none.clone(), code(40403)),
            (
                "POST /subjects/a%2Fb/versions",
                second,
                json!({ "id": 3, "version": 1 }),
            ),
            (
                "PUT /mode",
                json!({ "mode": "READONLY" }),
                json!({ "mode": "READONLY" }),
            ),
            ("POST /subjects/c/versions", spaced, json!({ "id": 1 })),
            ("POST /subjects/d/versions", first.clone(), code(42205)),
            (
                "POST /subjects/d/versions",
                json!({ "schema": "\"int\"", "id": 70, "version": 4 }),
                json!({ "id": 70 }),
            ),
            (
                "POST /subjects/e/versions",
                json!({ "schema": "\"long\"", "id": 70 }),
                code(42205),
            ),
            ("GET /mode/d", none.clone(), code(40409)),
            (
                "GET /mode/d?defaultToGlobal=true",
                none,
                json!({ "mode": "READONLY" }),
            ),
        ],
    )
    .await;
    // A known id is served from the node's own replica, which may lag.
    let by_id = || call(&broker, "GET /schemas/ids/2", Value::Null);
    eventually!("the id is gone", by_id().await["error_code"] == 40403).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_level_checks_its_directions_and_versions() {
    let broker = Broker::start_with(1, &[LISTEN]).await;
    let field = |name: &str, kind: &str, default: Value| json!({ "name": name, "type": kind, "default": default });
    // The second version has dropped the field `old`.
    let history = [
        json!([field("old", "int", json!(0))]),
        json!([field("n", "long", json!(0))]),
    ];
    let candidates = [
        json!([field("n", "double", json!(0))]),
        json!([field("n", "int", json!(0))]),
        json!([field("old", "string", json!(""))]),
    ];
    for (level, expected) in [
        ("NONE", [true, true, true]),
        ("BACKWARD", [true, false, true]),
        ("BACKWARD_TRANSITIVE", [true, false, false]),
        ("FORWARD", [false, true, true]),
        ("FORWARD_TRANSITIVE", [false, true, false]),
        ("FULL", [false, false, true]),
        ("FULL_TRANSITIVE", [false, false, false]),
    ] {
        for (at, (candidate, is_compatible)) in candidates.iter().zip(expected).enumerate() {
            let subject = format!("{level}-{at}");
            call(
                &broker,
                &format!("PUT /config/{subject}"),
                json!({ "compatibility": level }),
            )
            .await;
            let register = async |fields: &Value| {
                call(
                    &broker,
                    &format!("POST /subjects/{subject}/versions"),
                    record("R", fields.clone()),
                )
                .await
            };
            for fields in &history {
                assert!(register(fields).await["id"].is_u64());
            }
            let checked = call(
                &broker,
                &format!("POST /compatibility/subjects/{subject}/versions"),
                record("R", candidate.clone()),
            )
            .await;
            let added = register(candidate).await;
            assert_eq!(
                (&checked["is_compatible"], added["version"] == 3),
                (&json!(is_compatible), is_compatible),
                "{subject}"
            );
            assert!(
                is_compatible
                    || (added["error_code"] == 40901
                        && added["message"].as_str().unwrap().contains(": field ")),
                "{added}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_get_their_codes_and_change_nothing() {
    let broker = Broker::start_with(1, &[LISTEN]).await;
    let (post, int) = ("POST /subjects/s/versions", "\"int\"");
    expect(&broker, [
        (post, json!({ "schema": "{" }), code(42201)),
        (post, json!({}), code(42201)),
        (post, json!([1, 2]), code(400)),
        (post, json!({ "schema": int, "schemaType": "XML" }), code(42201)),
        (post, json!({ "schema": "[".repeat(100_000) }), code(42201)),
        (post, json!({ "schema": " ".repeat(2 << 20) }), code(42209)),
        (post, json!({ "schema": int, "references": [{ "name": "s", "subject": "s", "version": 1 }] }), code(42201)),
        (post, json!({ "schema": int, "ruleSet": { "domainRules": [{ "name": "encrypt" }] } }), code(42210)),
        ("POST /subjects/:.other:s/versions", json!({ "schema": int }), code(42208)),
        ("POST /subjects/a%1B/versions", json!({ "schema": int }), code(42208)),
        ("PUT /config", json!({ "compatibility": "SIDEWAYS" }), code(42203)),
        ("PUT /config", json!({ "compatibility": "NONE", "compatibilityGroup": "major" }), code(42210)),
        ("GET /schemas/ids/-1", Value::Null, code(40403)),
        ("GET /subjects?deleted=true", Value::Null, json!([])),
        (post, json!({ "schema": int, "metadata": { "tags": {} }, "ruleSet": null, "id": -1 }), json!({ "id": 1 })),
    ]).await;
    let body = json!({ "schema": "\"long\"" }).to_string();
    for (headers, expected) in [
        ("Host: localhost\r\nContent-Type: text/plain\r\n", 415),
        (&HEADERS.replace("localhost", "rebound.test"), 40301),
    ] {
        assert_eq!(
            send(&broker, 0, post, headers, &body).await["error_code"],
            expected
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader_a_known_id_is_served_and_nothing_is_called_missing() {
    let mut broker = Broker::start_with(3, &[LISTEN]).await;
    call(
        &broker,
        "POST /subjects/s/versions",
        json!({ "schema": "\"int\"" }),
    )
    .await;
    // The second commit tells every replica of the first.
    call(
        &broker,
        "POST /subjects/t/versions",
        json!({ "schema": "\"long\"" }),
    )
    .await;
    for node in Vec::from_iter(broker.cluster.nodes.drain(1..)) {
        node.shutdown().await;
    }
    assert_eq!(
        call(&broker, "GET /schemas/ids/1", Value::Null).await["schema"],
        "\"int\""
    );
    let (unknown, listed) = tokio::join!(
        call(&broker, "GET /schemas/ids/9", Value::Null),
        call(&broker, "GET /subjects", Value::Null)
    );
    assert_eq!([&unknown["error_code"], &listed["error_code"]], [50301; 2]);
}

fn text_of(bytes: &Value) -> String {
    String::from_utf8(STANDARD.decode(bytes["base64"].as_str().unwrap()).unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_encodes_decodes_and_searches_with_an_outside_registry() {
    let outside = Broker::start_with(1, &[LISTEN]).await;
    call(
        &outside,
        "POST /subjects/money/versions",
        record("Money", json!([{ "name": "cents", "type": "long" }])),
    )
    .await;
    let mut order = record(
        "Order",
        json!([{ "name": "totals", "type": { "type": "array", "items": "Money" } }]),
    );
    order["references"] = json!([{ "name": "Money", "subject": "money", "version": -1 }]);
    call(&outside, "POST /subjects/x-value/versions", order).await;
    call(
        &outside,
        "POST /subjects/x-key/versions",
        json!({ "schema": "\"string\"" }),
    )
    .await;
    let url = format!(
        "http://{}",
        outside.cluster.nodes[0].registry_address().unwrap()
    );
    let settings = [
        ("console.registry_url", &*url),
        ("console.messages", "true"),
        ("console.actions", "true"),
    ];
    let broker = Broker::start_with(1, &settings).await;
    broker
        .client
        .admin()
        .create_topic(NewTopic {
            name: "x".into(),
            partitions: 1,
            ..NewTopic::default()
        })
        .await
        .unwrap();

    let produce = async |value: &str, subject: &str| {
        let message = json!({ "topic": "x", "partition": 0, "key": "k", "key_subject": "x-key", "value": value, "value_subject": subject, "headers": {} });
        crate::console::produce(&broker, message).await
    };
    let values = [
        r#"{"totals":[{"cents":9},{"cents":250}]}"#,
        r#"{"totals":[{"cents":30}]}"#,
    ];
    for value in values {
        assert_eq!(produce(value, "x-value").await.0, 200);
    }
    assert!(
        produce(r#"{"totals":[{"cents":"9"}]}"#, "x-value").await.1["message"]
            .as_str()
            .unwrap()
            .contains("field totals[].cents")
    );
    assert_eq!(produce(values[0], ":.:x-value").await.0, 400);
    assert_eq!(produce("\0\0\0\0\x63 no such id", "").await.0, 200);

    let listed = &crate::console::api(&broker, "messages?topic=x&reads=0:0")
        .await
        .1["reads"][0]["messages"];
    assert_eq!(
        ["key", "value"].map(|part| text_of(&listed[0][part]["decoded"]["json"])),
        ["\"k\"", values[0]]
    );
    assert!(
        listed[2]["value"]["undecoded"]
            .as_str()
            .unwrap()
            .contains("schemas/ids/99 answered 404"),
        "{listed}"
    );
    for (field, text, side, expected) in [
        ("path", "100", json!("above"), vec!["0"]),
        ("path", "31", json!("below"), vec!["0", "1"]),
        ("path", "30", Value::Null, vec!["1"]),
        ("key", "k", Value::Null, vec!["0", "1", "2"]),
    ] {
        let filter = json!({ "field": field, "path": "totals.cents", "header": "", "text": text, "side": side, "whole": true, "ignore_case": false });
        let step = json!({ "topic": "x", "partition": 0, "from": "0", "until": "3", "max_bytes": 1 << 20, "filter": filter });
        let found = post(&broker, "search", step).await.1;
        assert_eq!(
            Vec::from_iter(
                found["matches"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|one| one["offset"].clone())
            ),
            expected,
            "{text}"
        );
        assert_eq!(found["unsure"], u64::from(field == "path"));
    }
}

/// Prints the time of a lookup by id with 1,000 and with 10,000 schemas, in turns on two nodes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark"]
async fn long_lookups_by_id_with_few_and_many_schemas() {
    let mut sides = Vec::new();
    for count in [1000, 10_000] {
        let broker = Broker::start_with(1, &[LISTEN]).await;
        let schemas = broker.client.schemas();
        for at in 0..count {
            let text = record(
                &format!("R{at}"),
                json!([{ "name": "n", "type": "long", "doc": "x".repeat(1000) }]),
            )["schema"]
                .as_str()
                .unwrap()
                .into();
            let schema = Some(v1::Schema {
                text,
                ..Default::default()
            });
            schemas
                .register(v1::RegisterSchemaRequest {
                    subject: format!("s{at}"),
                    schema,
                    ..Default::default()
                })
                .await
                .unwrap();
        }
        sides.push((broker, count, Vec::new()));
    }
    for round in 0..5000 {
        for (broker, count, times) in &mut sides {
            let (id, began) = (1 + round * 7919 % *count, Instant::now());
            assert_eq!(
                call(broker, &format!("GET /schemas/ids/{id}"), Value::Null).await["id"],
                id
            );
            times.push(began.elapsed());
        }
    }
    let medians = Vec::from_iter(
        sides
            .iter_mut()
            .map(|(.., times)| *times.select_nth_unstable(2500).1),
    );
    println!(
        "median lookups: {medians:?}; ratio {:.2}",
        medians[1].div_duration_f64(medians[0])
    );
}
