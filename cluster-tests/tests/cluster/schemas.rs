//! The schema registry through the command line. `kafka_clients` has the real serializers.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use imprint_cluster_tests::cluster::Cluster;
use serde_json::{Value, json};

use crate::tour::{blocks, document, run};

async fn start() -> Cluster {
    let mut cluster = Cluster::prepare_growing(1, 0).await;
    cluster.enable_registry();
    cluster.start_all().await;
    cluster.wait_version(5).await;
    cluster
}

/// Returns stdout and stderr. `avro SUBJECT SCHEMA [FLAG...]` registers a schema.
fn script(cluster: &Cluster, lines: &str) -> (String, String) {
    let avro = r#"avro() { echo "$2" | imprint schema register "$1" - --type avro "${@:3}"; }"#;
    run(&format!(
        "export IMPRINT_SERVER={0}\nimprint context set tour --server {0} >&2\n{avro}\n{lines}",
        cluster.servers().join(",")
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_go_from_json_to_a_schema_and_back_unchanged() {
    let cluster = start().await;
    let (stdout, _) = script(
        &cluster,
        &blocks(&document("docs/schemas.md"), "```sh schemas"),
    );
    assert!(stdout.ends_with("{\"id\":7}\n"), "{stdout}");
    let (stdout, _) = script(
        &cluster,
        r#"avro word '["null","string"]' >&2
        imprint topic create first second blank >&2
        printf '%s\n' '"null"' null '"\"a\""' | imprint produce first --value-subject word
        imprint consume first -e --decode -o json | imprint produce second --input json --value-subject word
        imprint consume second -e --decode
        printf 'a\n\nb\n' | imprint produce blank --key k --key-subject word
        imprint consume blank -e"#,
    );
    assert_eq!(stdout, "\"null\"\nnull\n\"\\\"a\\\"\"\na\n\nb\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_gives_no_id_another_meaning() {
    let _pair = Cluster::lock_pair();
    let (main, standby) = (start().await, start().await);
    let import = format!("imprint schema import {}", main.registry_urls());
    let money = |kind| {
        format!(
            r#"avro money '{{"type":"record","name":"Money","fields":[{{"name":"n","type":"{kind}"}}]}}'"#
        )
    };
    script(&main, &money("long"));
    let (_, stderr) = script(
        &standby,
        &format!(
            "{import}\nimprint schema configure own --mode readwrite\nif avro own '\"int\"'; then exit 1; fi"
        ),
    );
    assert!(stderr.contains("the mode is READONLY"), "{stderr}");

    script(
        &main,
        &format!(
            r#"imprint schema delete money -y; imprint schema delete money -y --permanent
            {}
            avro order '{{"type":"array","items":"Money"}}' --reference Money=money
            avro other '"bytes"'"#,
            money("string")
        ),
    );
    let (_, stderr) = script(&standby, &format!("if {import}; then exit 1; fi"));
    for problem in [
        "has id 1 here, and not 2",
        "\"order\": it refers to a version that was not imported",
        "2 item(s)",
    ] {
        assert!(stderr.contains(problem), "{stderr}");
    }
    let (stdout, _) = script(&standby, "imprint schema show --id 4");
    assert_eq!(stdout, "\"bytes\"\n");

    script(&main, r#"avro late '"double"'"#);
    let (stdout, stderr) = script(
        &standby,
        &format!(
            r#"timeout 60 {import} --follow --interval 100ms >&2 &
            timeout 60 sh -c 'until imprint schema show --id 5; do sleep 0.1; done' >&2
            imprint schema configure --mode readwrite >&2
            avro own '"int"' -o json
            wait"#
        ),
    );
    let added: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    assert!(added["id"].as_u64() > Some(1_000_005), "{added}");
    assert!(stderr.contains("the import has ended"), "{stderr}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_that_may_have_two_numberings_is_listed_and_readable_with_either() {
    let cluster = start().await;
    let text = "syntax = 'proto3'; message M { map<bool, bool> tags = 1; message Credit { int32 credit = 1; } message Debit { int32 debit = 1; } }";
    let source = registry_with(vec![
        ("/subjects", json!(["old"])),
        ("/subjects/old/versions", json!([1])),
        (
            "/subjects/old/versions/1",
            json!({ "id": 1, "guid": "11111111-2222-3333-4444-555555555555", "schemaType": "PROTOBUF", "schema": text }),
        ),
    ]);
    let (stdout, stderr) = script(
        &cluster,
        &format!(
            r#"{{ imprint schema import {source}
            imprint schema configure --mode readwrite
            echo "{text} message N {{}}" | imprint schema register new - --type protobuf
            imprint topic create t; }} >&2
            printf '\0\0\0\0\1\4\0\2\10\5' | imprint produce t
            imprint schema ambiguous | tr -s ' '
            imprint consume t -e --decode
            imprint consume t -e --decode --message-indexes with-maps"#
        ),
    );
    assert_eq!(
        stdout,
        "ID VERSIONS\n1 old:1\n{\"debit\":5}\n{\"credit\":5}\n"
    );
    assert_eq!(
        stderr.matches("the writers of schema 1 may have").count(),
        1,
        "{stderr}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_names_the_settings_that_it_does_not_copy() {
    let source = registry_with(vec![
        ("/subjects", json!(["s"])),
        (
            "/config",
            json!({ "compatibilityLevel": "FULL", "normalize": true, "validateFields": false }),
        ),
        (
            "/config/s",
            json!({ "alias": "t", "defaultRuleSet": { "domainRules": [{ "name": "encrypt" }] } }),
        ),
        ("/mode/s", json!({ "mode": "READONLY" })),
    ]);
    let (_, stderr) = script(
        &start().await,
        &format!("if imprint schema import {source}; then exit 1; fi"),
    );
    for part in [
        "not copied: the setting normalize of the defaults",
        "not copied: the mode READONLY of subject \"s\"",
        "not imported: the setting alias of subject \"s\"",
        "not imported: the setting defaultRuleSet",
        "2 item(s)",
    ] {
        assert!(stderr.contains(part), "{stderr}");
    }
}

/// The URL of another registry, which has these paths and responses. Its firewall wants a User-Agent.
fn registry_with(responses: Vec<(&'static str, Value)>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut socket in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&socket).lines().map(Result::unwrap);
            let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
            let path = head.split([' ', '?']).nth(1);
            let response = match responses.iter().find(|(known, _)| Some(*known) == path) {
                _ if !head.contains("user-agent: ") => "HTTP/1.0 403 Forbidden\r\n\r\n".to_owned(),
                Some((_, body)) => format!("HTTP/1.0 200 OK\r\n\r\n{body}"),
                None => "HTTP/1.0 404 Not Found\r\n\r\n".to_owned(),
            };
            socket.write_all(response.as_bytes()).unwrap();
        }
    });
    url
}
