//! The schema registry under real serializers, and an import from Apicurio.

use std::net::TcpListener;
use std::process::Command;

use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_corpus::eventually;
use serde_json::{Value, json};

use super::support::{Process, ROOT, installed, read_natively};

async fn start(nodes: usize) -> Cluster {
    let mut cluster = Cluster::prepare_growing(nodes, 0).await;
    cluster.enable_kafka();
    cluster.enable_registry();
    cluster.start_all().await;
    cluster.wait_version(5).await;
    cluster
}

fn run(cluster: &Cluster, line: &str) -> String {
    String::from_utf8(cluster.imprint_ok(&Vec::from_iter(line.split(' ')))).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python and Go"]
async fn serializers_with_default_settings_work_across_leader_kills() {
    let mut cluster = start(3).await;
    for topic in ["avro", "header", "json", "proto"] {
        cluster.create_topic(topic, &[]).await;
    }
    let (bootstrap, urls) = (cluster.kafka_bootstrap(), cluster.registry_urls());
    let mut python = Command::new(installed("python").join("bin/python"));
    python.args([
        "-B",
        &format!("{ROOT}/kafka/python/with_schemas.py"),
        &bootstrap,
        &urls,
    ]);
    let mut go = Command::new(installed("go").join("client"));
    go.args(["schemas", &urls, "go-value"]);
    let mut clients = [python, go].map(|mut client| Process::spawn(&mut client, ""));
    let two_more_rounds = async |clients: &[Process]| {
        for client in clients {
            let rounds = || client.stdout().lines().count();
            let wanted = rounds() + 2;
            eventually!("two more rounds", {
                assert!(
                    !client.stderr().contains("Traceback"),
                    "{}",
                    client.stderr()
                );
                eventually::check(rounds(), |rounds| *rounds >= wanted)
            })
            .await;
        }
    };
    for _ in 0..3 {
        two_more_rounds(&clients).await;
        let leader = cluster.leader_of("@schemas").await;
        cluster.kill(leader);
        // In every request, Python's client backs off for seconds at a dead first URL before it tries the next.
        two_more_rounds(&clients[usize::from(leader == 1)..]).await;
        cluster.start_node(leader);
        cluster.wait_ready().await;
    }
    for client in &mut clients {
        client.stop().await;
        assert!(client.wait().await.success());
    }

    let rounds = clients[0].stdout().lines().count();
    for topic in ["avro", "header", "json", "proto"] {
        let records = read_natively(&cluster, topic, &["--decode"]);
        assert_eq!(
            Vec::from_iter(
                records
                    .iter()
                    .map(|record| record["payload"]["round"].clone())
            ),
            Vec::from_iter(0..rounds),
            "{topic}"
        );
        assert_eq!(records[1]["payload"]["added_0"], "é");
        let listed: Value =
            serde_json::from_str(&run(&cluster, &format!("schema list {topic} -o json"))).unwrap();
        assert_eq!(
            listed[0]["versions"].as_array().unwrap().len(),
            rounds,
            "{topic}"
        );
    }
    let first = r#"{"round":0,"total":{"cents":"250"},"at":"1970-01-02T00:00:00Z","due":{"year":2027,"month":0,"day":0}}"#;
    assert_eq!(run(&cluster, "consume proto -n 1 --decode").trim(), first);
    assert!(run(&cluster, "schema show proto-value 1").contains("  .common.Money total = 2;"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python and Go"]
async fn every_reader_gets_the_exact_values_of_every_writer() {
    let cluster = start(1).await;
    let mut python = Command::new(installed("python").join("bin/python"));
    python
        .env("IMPRINT_SERVER", cluster.servers().join(","))
        .args([
            "-B",
            &format!("{ROOT}/kafka/python/every_reader.py"),
            &cluster.kafka_bootstrap(),
            &cluster.registry_urls(),
            "4",
        ])
        .arg(binary())
        .arg(installed("go").join("client"));
    assert_eq!(super::support::run(&mut python, "").await, "316\n");
}

/// The response's JSON; null while the server does not answer.
fn curl(method: &str, url: &str, body: &Value) -> Value {
    let mut curl = Command::new("curl");
    curl.args([
        "-s",
        "--noproxy",
        "*",
        "-X",
        method,
        "-H",
        "Content-Type: application/vnd.schemaregistry.v1+json",
        url,
    ]);
    if !body.is_null() {
        curl.args(["-d", &body.to_string()]);
    }
    serde_json::from_slice(&curl.output().unwrap().stdout).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java and Maven"]
async fn an_import_from_apicurio_keeps_every_id() {
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let mut server = Command::new("java");
    server.args([
        "-XX:TieredStopAtLevel=1",
        "-XX:+UseSerialGC",
        "-Dquarkus.http.host=127.0.0.1",
        &format!("-Dquarkus.http.port={port}"),
        "-Dquarkus.management.host=127.0.0.1",
        "-Dquarkus.management.port=0",
        "-jar",
    ]);
    server.arg(installed("apicurio").join("quarkus-run.jar"));
    let _server = Process::spawn(&mut server, "");
    let (cluster, source) = (
        start(1).await,
        format!("http://127.0.0.1:{port}/apis/ccompat/v7"),
    );
    eventually!(
        within = 3 * eventually::TIMEOUT,
        "Apicurio answers",
        curl("GET", &format!("{source}/subjects"), &Value::Null).is_array()
    )
    .await;

    let order = |fields: Value| json!({ "schema": json!({ "type": "record", "name": "Order", "fields": fields }).to_string() });
    let id = json!({ "name": "id", "type": "long" });
    let schemas = [
        ("orders-value", order(json!([id]))),
        (
            "events-value",
            json!({ "schemaType": "JSON", "schema": r#"{"$schema":"http://json-schema.org/draft-07/schema#","type":"object"}"# }),
        ),
        (
            "orders-value",
            order(json!([id, { "name": "note", "type": "string", "default": "" }])),
        ),
        ("archive-value", order(json!([id]))),
        (
            "clicks-value",
            json!({ "schemaType": "PROTOBUF", "schema": "syntax = \"proto3\";\nmessage Click { string url = 1; }\n" }),
        ),
    ];
    let register = |base: &str, (subject, body): &(&str, Value)| {
        curl("POST", &format!("{base}/subjects/{subject}/versions"), body)
    };
    let ids = schemas
        .each_ref()
        .map(|schema| register(&source, schema)["id"].as_u64().unwrap());
    curl(
        "PUT",
        &format!("{source}/config/orders-value"),
        &json!({ "compatibility": "FULL" }),
    );

    // Before the import, the other registry serves the command line.
    run(&cluster, "topic create orders");
    let input = cluster.dir().join("input");
    std::fs::write(&input, "{\"id\":7}\n").unwrap();
    run(
        &cluster,
        &format!(
            "produce orders --value-subject orders-value --registry-url {source} --file {}",
            input.display()
        ),
    );
    assert_eq!(
        run(
            &cluster,
            &format!("consume orders -e --registry-url {source}")
        ),
        "{\"id\":7,\"note\":\"\"}\n"
    );

    assert!(run(&cluster, &format!("schema import {source}")).contains("READONLY"));
    assert!(run(&cluster, &format!("schema import {source}")).starts_with("imported 0 "));
    let own = cluster.registry_urls();
    for (schema, id) in schemas.iter().zip(ids) {
        assert_eq!(register(&own, schema)["id"], id, "{schema:?}");
        let [there, here] = [&source, &own]
            .map(|base| curl("GET", &format!("{base}/schemas/ids/{id}"), &Value::Null));
        assert_eq!(there["schema"], here["schema"]);
    }
    assert_eq!(
        run(&cluster, "consume orders -e --decode"),
        "{\"id\":7,\"note\":\"\"}\n"
    );
    assert_eq!(
        run(&cluster, "schema configure orders-value"),
        "compatibility FULL, mode READONLY\n"
    );

    let new = ("new", json!({ "schema": "\"int\"" }));
    assert_eq!(register(&own, &new)["error_code"], 42205);
    run(&cluster, "schema configure --mode readwrite");
    assert!(register(&own, &new)["id"].as_u64().unwrap() > ids.iter().max().unwrap() + 1_000_000);
}
