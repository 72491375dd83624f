//! The console's API. `cluster-tests/console` tests the pages in a browser.

use crate::{
    kafka::Broker,
    transactions::{commit, start, store, with_topics, write},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_client::{Position, ProducerOptions, TrimTopic};
use imprint_proto::v1::{self, change::Kind};
use prost::Message as _;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// What the console's scripts send.
pub const OWN_HEADERS: &str = "Host: localhost\r\nImprint-Console: 1\r\n";

/// A valid body for each route that is posted, about the topic and the group `x`.
fn body_for(path: &str) -> Option<Value> {
    let filter =
        json!({ "field": "any", "header": "", "text": "", "whole": false, "ignore_case": false });
    Some(match path.strip_prefix("/console/api/")? {
        "verify" => json!({}),
        "search" => {
            json!({ "topic": "x", "partition": 0, "from": "0", "until": "1", "max_bytes": 1, "filter": filter })
        }
        "produce" => {
            json!({ "topic": "x", "partition": 0, "key": "", "value": "v", "headers": {} })
        }
        "review" => json!({ "delete_topic": "x" }),
        // Without its premises, it is refused once the caller's rights are checked.
        "confirm" => {
            let kind = Kind::DeleteTopic(v1::DeleteTopicRequest { name: "x".into() });
            let plan = v1::Plan {
                change: Some(v1::Change { kind: Some(kind) }),
                ..Default::default()
            };
            json!({ "plan": STANDARD.encode(plan.encode_to_vec()) })
        }
        _ => return None,
    })
}

/// Returns the status and the body.
pub async fn request(broker: &Broker, target: &str, headers: &str) -> (u16, String) {
    let body = body_for(target.split('?').next().unwrap());
    send(broker, target, headers, body).await
}

pub async fn send(
    broker: &Broker,
    target: &str,
    headers: &str,
    body: Option<Value>,
) -> (u16, String) {
    let address = broker.cluster.nodes[0].addresses().http.to_string();
    let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
    let method = if body.is_some() { "POST" } else { "GET" };
    let body = body.map(|body| body.to_string()).unwrap_or_default();
    let length = body.len();
    let request =
        format!("{method} {target} HTTP/1.0\r\nContent-Length: {length}\r\n{headers}\r\n{body}");
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), body.to_owned())
}

pub async fn post(broker: &Broker, name: &str, body: Value) -> (u16, Value) {
    let (status, body) = send(
        broker,
        &format!("/console/api/{name}"),
        OWN_HEADERS,
        Some(body),
    )
    .await;
    (status, serde_json::from_str(&body).unwrap())
}

/// Reviews a message, and confirms it unless the review fails.
pub async fn produce(broker: &Broker, mut message: Value) -> (u16, Value) {
    let (status, plan) = post(broker, "produce", message.clone()).await;
    if status != 200 {
        return (status, plan);
    }
    message["plan"] = plan;
    post(broker, "produce", message).await
}

pub async fn api(broker: &Broker, target: &str) -> (u16, Value) {
    let (status, body) = request(broker, &format!("/console/api/{target}"), OWN_HEADERS).await;
    (status, serde_json::from_str(&body).unwrap())
}

/// The result of one read of the topic `a`, and its values.
pub async fn read(broker: &Broker, read: &str) -> (Value, Vec<String>) {
    let (_, body) = api(broker, &format!("messages?topic=a&reads={read}")).await;
    let result = &body["reads"][0];
    let messages = result["messages"]
        .as_array()
        .unwrap_or_else(|| panic!("{body}"));
    (result.clone(), messages.iter().map(value_of).collect())
}

fn value_of(message: &Value) -> String {
    let bytes = STANDARD.decode(message["value"]["base64"].as_str().unwrap());
    String::from_utf8(bytes.unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_browsers_get_the_console_without_messages() {
    let broker = Broker::start().await;
    broker.create_topic("a", 1).await;
    let (_, page) = request(&broker, "/", "Accept: text/html,*/*\r\n").await;
    assert!(page.starts_with("<!doctype html>"), "{page}");
    let (_, index) = request(&broker, "/", "Accept: */*\r\n").await;
    assert!(index.starts_with("imprint node 1\n"), "{index}");
    assert_eq!(api(&broker, "topic?name=a").await.0, 200);
    for target in [
        "messages?topic=a&reads=0:0",
        "message?topic=a&partition=0&offset=0",
        "search-range?topic=a",
        "search",
    ] {
        let (status, body) = api(&broker, target).await;
        assert_eq!(status, 403);
        assert!(body.to_string().contains("console.messages"), "{body}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn actions_need_their_setting_a_post_and_the_same_origin() {
    let off = Broker::start().await;
    let on = Broker::start_with(1, &[("console.actions", "true")]).await;
    on.create_topic("x", 1).await;
    for (action, allowed) in [("produce", 200), ("review", 200), ("confirm", 400)] {
        let (status, body) = api(&off, action).await;
        assert_eq!(status, 403);
        assert!(body.to_string().contains("console.actions"), "{body}");

        let target = format!("/console/api/{action}");
        for headers in [
            "Host: localhost\r\n".to_owned(),
            "Host: other.test\r\nImprint-Console: 1\r\n".to_owned(),
            format!("{OWN_HEADERS}Sec-Fetch-Site: cross-site\r\n"),
            format!("{OWN_HEADERS}Sec-Fetch-Site: same-site\r\n"),
        ] {
            assert_eq!(request(&on, &target, &headers).await.0, 403, "{headers}");
        }
        assert_eq!(send(&on, &target, OWN_HEADERS, None).await.0, 405);
        assert_eq!(
            send(&on, &target, OWN_HEADERS, Some(json!([]))).await.0,
            400
        );
        let (status, body) = api(&on, action).await;
        assert_eq!(status, allowed, "{body}");
    }
    let message = body_for("/console/api/produce").unwrap();
    assert_eq!(produce(&on, message).await.0, 200);
    // Neither a refused request nor a review took effect.
    let ranges = on.client.admin().describe_partitions("x").await.unwrap();
    assert_eq!(ranges[0].commit_offset, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_skips_aborted_messages_and_stops_at_an_open_transaction() {
    let broker = with_topics(&["a"]).await;
    let mut producer = start(&broker.client, "id").await;
    write(&mut producer, "a", "aborted needle").await;
    producer.abort().await.unwrap();
    write(&mut producer, "a", "committed needle").await;
    commit(producer).await;
    let mut producer = start(&broker.client, "id").await;
    write(&mut producer, "a", "open needle").await;
    let search = async |text: &str| {
        let filter = json!({ "field": "value", "header": "", "text": text, "whole": false, "ignore_case": true });
        let step = json!({ "topic": "a", "partition": 0, "from": "0", "until": "5", "max_bytes": 1 << 20, "filter": filter });
        send(&broker, "/console/api/search", OWN_HEADERS, Some(step)).await
    };
    let found: Value = serde_json::from_str(&search("NEEDLE").await.1).unwrap();
    let values = found["matches"].as_array().unwrap().iter().map(value_of);
    assert_eq!(Vec::from_iter(values), ["committed needle"]);
    assert!(
        found["open_transaction"] == true && found["next"] == "4",
        "{found}"
    );
    let (status, body) = search(&"x".repeat(1025)).await;
    assert!(
        status == 400 && body.contains("the limit is 1024"),
        "{body}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disabled_console_serves_nothing() {
    let broker = Broker::start_with(1, &[("console.enabled", "false")]).await;
    let headers = format!("{OWN_HEADERS}Accept: text/html\r\n");
    for path in imprint_node_server::listener::http::paths() {
        let (status, body) = request(&broker, path, &headers).await;
        assert_eq!(status == 404, path.starts_with("/console/"), "{path}");
        assert!(!body.contains("doctype"), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_api_needs_its_header_and_a_known_host() {
    let broker = Broker::start_with(1, &[("console.hosts", "a.test, b.test,")]).await;
    let target = "/console/api/cluster";
    assert_eq!(request(&broker, target, "Host: localhost\r\n").await.0, 403);
    for (host, expected) in [
        ("localhost:1", 200),
        ("127.0.0.1", 200),
        ("[::1]:1", 200),
        ("B.test:1", 200),
        ("c.test", 403),
        ("localhost.c.test", 403),
        ("127.0.0.1.c.test", 403),
        ("", 403),
    ] {
        let headers = format!("Host: {host}\r\nImprint-Console: 1\r\n");
        assert_eq!(
            request(&broker, target, &headers).await.0,
            expected,
            "{host}"
        );
        assert_eq!(request(&broker, "/metrics", &headers).await.0, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn open_and_aborted_transactions_are_hidden() {
    let broker = with_topics(&["a"]).await;
    let mut producer = start(&broker.client, "id").await;
    write(&mut producer, "a", "aborted").await;
    let first = "message?topic=a&partition=0&offset=0";
    let (result, values) = read(&broker, "0:0").await;
    assert!(
        values.is_empty() && result["open_transaction"] == true,
        "{result}"
    );
    assert_eq!(api(&broker, first).await.0, 400);
    producer.abort().await.unwrap();
    write(&mut producer, "a", "committed").await;
    commit(producer).await;
    assert_eq!(read(&broker, "0:0").await.1, ["committed"]);
    assert_eq!(read(&broker, "0:0:4").await.1, ["committed"]);
    assert_eq!(api(&broker, first).await.0, 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_are_bounded_and_say_which_offsets_they_cover() {
    let broker = with_topics(&["a"]).await;
    let client = &broker.client;
    let producer = client
        .producer("a", ProducerOptions::default())
        .await
        .unwrap();
    for number in 0..70 {
        store(&producer, &number.to_string()).await;
    }
    store(&producer, &"x".repeat(3 << 20)).await;
    let trim = TrimTopic {
        topic: "a".into(),
        partitions: vec![0],
        before: Position::Offset(3),
        dry_run: false,
    };
    client.admin().trim_topic(trim).await.unwrap();
    for (asked, covered) in [
        ("0:0", 3..53),
        ("0:@1", 3..53),
        ("0:0:70", 20..70),
        ("0:5:9", 5..9),
        ("0:end", 71..71),
    ] {
        let (result, values) = read(&broker, asked).await;
        assert_eq!(result["from"], json!(covered.start.to_string()), "{asked}");
        assert_eq!(result["next"], json!(covered.end.to_string()), "{asked}");
        assert_eq!(values, Vec::from_iter(covered.map(|n: u64| n.to_string())));
    }
    assert_eq!(read(&broker, "0:70").await.1, ["x".repeat(256)]);
    let (_, large) = api(&broker, "message?topic=a&partition=0&offset=70").await;
    assert_eq!(value_of(&large).len(), 512 << 10);
    assert_eq!(large["value"]["size"], json!(3 << 20));

    for (reads, expected) in [
        ("0:-1".to_owned(), "PARTITION:FROM"),
        ("0:0,".repeat(33), "33 reads; the limit is 32"),
        ("0".repeat(5000), "the limit is 4096"),
        (format!("0:{}", u64::MAX), "outside of the log, 3 to 71"),
    ] {
        let (_, body) = api(&broker, &format!("messages?topic=a&reads={reads}")).await;
        assert!(body.to_string().contains(expected), "{body}");
    }
    assert_eq!(api(&broker, "verify?name=").await.0, 400);
    assert_eq!(api(&broker, "topic?name=b").await.0, 404);
    let (_, metrics) = request(&broker, "/metrics", "").await;
    assert!(metrics.contains("imprint_commit_seconds_count 71\n"));
}

#[test]
fn latencies_are_counted_up_to_and_including_each_bound() {
    let metrics = imprint_node_base::metrics::Metrics::new("0");
    for micros in [0, 100, 101, 200, 401, 60_000_000] {
        metrics.synced(Duration::from_micros(micros));
    }
    let page = metrics.encode().unwrap();
    for (bound, count) in [
        ("0.0001", 2),
        ("0.0002", 4),
        ("0.0004", 4),
        ("0.0008", 5),
        ("26.2144", 5),
        ("+Inf", 6),
    ] {
        let line = format!("imprint_sync_seconds_bucket{{le=\"{bound}\"}} {count}\n");
        assert!(page.contains(&line), "{line} is not in {page}");
    }
    assert!(page.contains("imprint_sync_seconds_sum 60.000802\n"));
}
