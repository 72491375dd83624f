//! A new operator's commands: the obvious one works, a destructive one says so, and an outage names its cause.

use std::io::{Read, Write};
use std::net::TcpStream;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::kafka_batches::{call, encode, produce, record};
use imprint_corpus::eventually;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, DeleteRecordsRequest, DeleteTopicsRequest, OffsetDeleteRequest,
    TopicName, TransactionalId, add_partitions_to_txn_request::AddPartitionsToTxnTopic,
};
use kafka_protocol::records::Compression;
use serde_json::{Value, json};

use crate::fixtures::start_one_node;

/// Runs a command at node 1, and returns its exit status, stdout and stderr.
fn try_run(cluster: &Cluster, line: &str) -> (Option<i32>, String, String) {
    let output = cluster.imprint_at(1, &Vec::from_iter(line.split(' ')));
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (
        output.status.code(),
        text(output.stdout),
        text(output.stderr),
    )
}

#[track_caller]
fn run(cluster: &Cluster, line: &str) -> (String, String) {
    let (status, stdout, stderr) = try_run(cluster, line);
    assert_eq!(status, Some(0), "{line}: {stderr}");
    (stdout, stderr)
}

#[track_caller]
fn json(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&run(cluster, &format!("{line} -o json")).0).unwrap()
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in {text}");
}

/// The lines of node 1's log with `part`, once it has logged all that came before.
async fn logged(cluster: &Cluster, part: &str) -> Vec<String> {
    let mark = format!("mark-{}", cluster.log_mark(1));
    run(cluster, &format!("topic delete {mark} -y --if-exists"));
    let log = eventually!("the mark is logged", cluster.log_of(1), |log| log
        .contains(&mark))
    .await;
    log.lines()
        .filter(|line| line.contains(part))
        .map(str::to_owned)
        .collect()
}

fn name(topic: &'static str) -> TopicName {
    TopicName(topic.into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_topic_accepts_transactions_and_another_names_the_setting() {
    const COMMAND: &str = "`imprint topic alter plain --set transactions=true`";
    let cluster = Cluster::start_kafka(&[]).await;
    assert_eq!(
        json(&cluster, "topic create t")["settings"]["transactions"],
        "true"
    );
    let off = json(&cluster, "topic create off --set transactions=false");
    assert_eq!(off["settings"]["transactions"], "false");
    assert!(
        !cluster
            .create_topic("plain", &[])
            .await
            .settings
            .contains_key("transactions")
    );
    assert_has(&run(&cluster, "topic describe plain").0, COMMAND);
    assert!(
        !run(&cluster, "topic describe t")
            .0
            .contains("transactions=true")
    );

    let topic = AddPartitionsToTxnTopic::default()
        .with_name(name("plain"))
        .with_partitions(vec![0]);
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(TransactionalId("id".into()))
        .with_v3_and_below_topics(vec![topic]);
    for _ in 0..3 {
        let topics = call(&cluster, 1, 3, &add).results_by_topic_v3_and_below;
        let code = topics[0].results_by_partition[0].partition_error_code;
        assert_eq!(code, ResponseError::PolicyViolation.code());
    }
    assert_eq!(logged(&cluster, COMMAND).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_deletes_messages_says_how_many() {
    let mut cluster = Cluster::start_kafka(&[]).await;
    run(&cluster, "topic create t -p 2");
    let records = Vec::from_iter((0..5).map(|index| record(index, 1, vec![7; 1000])));
    produce(&cluster, "t", encode(&records, Compression::None)).await;
    let before = json(&cluster, "topic describe t")["settings"].clone();
    let warnings =
        |cluster: &Cluster, change: &str| run(cluster, &format!("topic alter t {change}")).1;
    for (change, warning) in [
        (
            "--set retention_ms=1ms",
            "older than 1ms, which is now up to 5 of them (5 are stored)",
        ),
        (
            "--set retention_bytes=1KiB",
            "more than 1 KiB, which is now up to 4",
        ),
        (
            "--set cleanup_policy=compact",
            "how many of the 5 stored messages",
        ),
    ] {
        assert_has(&warnings(&cluster, &format!("{change} --dry-run")), warning);
    }
    for harmless in [
        "retention_ms=7d",
        "retention_bytes=1GiB",
        "segment_bytes=1MiB",
    ] {
        assert_eq!(
            warnings(&cluster, &format!("--set {harmless} --dry-run")),
            ""
        );
    }
    assert_eq!(json(&cluster, "topic describe t")["settings"], before);

    // The dry run is refused as the change is.
    run(&cluster, "topic create kept --set protected=true");
    for change in [
        "t --set retention_ms=soon",
        "missing --set retention_ms=1ms",
        "kept --set retention_ms=1ms",
    ] {
        let refused = try_run(&cluster, &format!("topic alter {change} --dry-run"));
        assert_ne!(refused.0, Some(0), "{change}");
        assert_eq!(refused, try_run(&cluster, &format!("topic alter {change}")));
    }

    // A limit that was ignored comes into force.
    let ignored = warnings(&cluster, "--set cleanup_policy=none --set retention_ms=1ms");
    assert_has(&ignored, "retention_ms has no effect");
    let dry = warnings(&cluster, "--unset cleanup_policy --dry-run");
    assert_has(&dry, "up to 5 of them");
    assert_eq!(warnings(&cluster, "--unset cleanup_policy --yes"), dry);

    run(&cluster, "topic create single -p 3 -r 1");
    cluster.kill(3);
    let change = "topic alter single --set retention_ms=7d --dry-run";
    eventually!("the rest is counted", try_run(&cluster, change).2, |said| {
        said.contains("plus an unknown amount in 1 partition(s)")
    })
    .await;
    let unasked = try_run(&cluster, "topic alter single --set retention_ms=7d").2;
    assert_has(&unasked, "--yes is required");
}

/// `topic apply` of one topic with one setting.
fn apply(cluster: &Cluster, topic: &str, (key, value): (&str, &str)) -> String {
    let (path, config) = (cluster.dir().join("topics.json"), json!({ key: value }));
    let file = json!([{ "name": topic, "config": config }]);
    std::fs::write(&path, file.to_string()).unwrap();
    format!("topic apply {}", path.display())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_segments_sooner_counts_as_deleting_under_a_size_limit_or_compaction() {
    let cluster = start_one_node(None).await;
    let input = cluster.dir().join("input");
    std::fs::write(&input, format!("k={:1000}\n", 0).repeat(300)).unwrap();
    for (topic, limit, warning) in [
        ("sized", "retention_bytes=100KiB", Some("more than 100 KiB")),
        // Compaction promises to keep no replaced value.
        ("table", "cleanup_policy=compact", None),
    ] {
        let create = format!("topic create {topic} --set {limit} --set protected=true");
        run(&cluster, &create);
        let produce = format!("produce {topic} -K = --file {}", input.display());
        run(&cluster, &produce);
        let settings = || json(&cluster, &format!("topic describe {topic}"))["settings"].clone();
        let before = settings();
        for (key, value) in [("segment.ms", "100"), ("segment.bytes", "65536")] {
            let alter = format!("topic alter {topic} --set {key}={value}");
            let dry_run = format!("{alter} --dry-run");
            for line in [alter, dry_run, apply(&cluster, topic, (key, value))] {
                let (status, _, stderr) = try_run(&cluster, &line);
                assert_eq!(status, Some(1), "{line}: {stderr}");
                assert_has(&stderr, "which refuses this change of segment_");
            }
        }
        assert_eq!(settings(), before);
        run(
            &cluster,
            &format!("topic alter {topic} --set segment_bytes=1GiB"),
        );

        run(&cluster, &format!("topic alter {topic} --unset protected"));
        let (status, _, stderr) = try_run(&cluster, &apply(&cluster, topic, ("segment.ms", "100")));
        assert_eq!(status, Some(warning.is_some().into()), "{stderr}");
        if let Some(warning) = warning {
            assert_has(&stderr, "this deletes");
            let alter = format!("topic alter {topic} --set segment_ms=100 --yes");
            assert_has(&run(&cluster, &alter).1, warning);
        }
        assert_eq!(settings()["segment_ms"], "100");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_on_request_counts_as_closing_segments_sooner() {
    let cluster = start_one_node(None).await;
    let create = "topic create t --set cleanup_policy=compact --set protected=true";
    run(&cluster, &format!("{create} --set retention_bytes=100KiB"));
    assert_eq!(run(&cluster, "topic compact t").1, "");
    run(&cluster, "topic alter t --unset protected");
    let sized = "--set cleanup_policy=compact,delete";
    run(&cluster, &format!("topic alter t {sized}"));
    let warning = run(&cluster, "topic compact t").1;
    assert_has(&warning, "retention_bytes of 100 KiB can delete them");
    run(&cluster, "topic alter t --set protected=true");
    let (status, _, stderr) = try_run(&cluster, "topic compact t");
    assert_eq!(status, Some(1), "{stderr}");
    assert_has(&stderr, "which refuses a compaction on request");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn creating_an_existing_topic_names_the_settings_that_it_did_not_get() {
    let cluster = start_one_node(None).await;
    let create = "topic create t --if-not-exists --set retention.ms=7d --set tiered=false";
    for _ in 0..2 {
        assert!(!run(&cluster, create).1.contains("did not get"));
    }
    assert_has(
        &run(&cluster, &format!("{create} --set protected=true")).1,
        "warning: topic t already exists, so it did not get protected=true;",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_are_logged_without_authentication_but_not_their_repeats() {
    let mut cluster = Cluster::prepare().await;
    cluster.enable_kafka();
    cluster.enable_registry();
    cluster.start_all().await;
    for _ in 0..2 {
        run(&cluster, "topic create t");
        run(&cluster, "topic delete t -y");
    }
    run(&cluster, "topic create k app-repartition");
    let partition = DeleteRecordsPartition::default().with_offset(-1);
    let topic = DeleteRecordsTopic::default().with_partitions(vec![partition]);
    let topics = ["k", "app-repartition"].map(|one| topic.clone().with_name(name(one)));
    let trim = DeleteRecordsRequest::default().with_topics(topics.into());
    let urls = cluster.registry_urls().replace("http://", "");
    let registry = urls.split(',').next().unwrap();
    for kind in ["int", "int", "long"] {
        assert_eq!(
            call(&cluster, 1, 1, &trim).topics[0].partitions[0].error_code,
            0
        );
        try_run(&cluster, "topic delete a\x1b[31m\nb -y");
        let body = format!(r#"{{"schema": "\"{kind}\""}}"#);
        let mut registry = TcpStream::connect(registry).unwrap();
        let head = "POST /subjects/s/versions HTTP/1.0\r\nHost: 127.0.0.1\r\nContent-Type: application/json";
        write!(
            registry,
            "{head}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .unwrap();
        let mut response = String::new();
        registry.read_to_string(&mut response).unwrap();
        assert_has(&response, "200 OK");
    }
    call(&cluster, 1, 0, &OffsetDeleteRequest::default());
    call(
        &cluster,
        1,
        3,
        &DeleteTopicsRequest::default().with_topic_names(vec![name("k")]),
    );
    for (action, count) in [
        (r#"DeleteTopic { name: "t" }"#, 2),
        (r#"DeleteTopic { name: "k" }"#, 1),
        (r"[31m\nb", 1),
        (r#"TrimPartition { topic: "k""#, 3),
        (r#"TrimPartition { topic: "app-repartition""#, 1),
        ("DeleteOffsets {", 1),
        ("RegisterSchema {", 2),
    ] {
        let lines = logged(&cluster, action).await;
        assert_eq!(lines.len(), count, "{action}: {}", cluster.log_of(1));
        assert_has(&lines[0], "from=127.0.0.1:");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sizes_and_a_lost_quorum_are_shown_without_leaders() {
    let mut cluster = Cluster::start_kafka(&[]).await;
    run(&cluster, "topic create t -p 4");
    run(&cluster, "topic create single -p 3 -r 1");
    for topic in ["single", "t"] {
        let batch = encode(&[record(0, 1, vec![7; 3000])], Compression::None);
        produce(&cluster, topic, batch).await;
    }
    run(&cluster, "consume t --group g -e");
    let is_stored = |topic: &Value| {
        topic["bytes"]
            .as_u64()
            .is_some_and(|bytes| (3000..4000).contains(&bytes))
    };
    eventually!(
        "both have a size",
        json(&cluster, "topic list"),
        |topics| is_stored(&topics[0]) && is_stored(&topics[1])
    )
    .await;

    cluster.kill(2);
    cluster.kill(3);
    let internal = json(&cluster, "cluster status")["internal_partitions"]
        .as_u64()
        .unwrap();
    assert!(internal > 0);
    let counts = format!("leaderless           {} of {}", 6 + internal, 7 + internal);
    let status = eventually!(
        "the counts add up",
        run(&cluster, "cluster status").0,
        |status| status.contains(&counts)
    )
    .await;
    assert_has(&status, "the quorum is lost: start or reconnect node 2, 3;");
    let topics = json(&cluster, "topic list");
    assert!(
        topics[0]["bytes"].is_null() && is_stored(&topics[1]),
        "{topics}"
    );
}
