//! Changes of a topic that would lose data are refused, unless they are accepted.

use super::*;

fn file(topic: &str, config: Value) -> String {
    json!([{ "name": topic, "config": config }]).to_string()
}

fn settings(live: &Live, topic: &str) -> Value {
    live.json(&format!("topic describe {topic}"))["settings"].clone()
}

fn with_hundred(live: &Live, topic: &str, options: &str) {
    live.ok(format!("topic create {topic} {options}").trim_end());
    live.pipe(&format!("produce {topic} -K :"), &"k:v\n".repeat(100));
}

#[test]
fn a_low_limit_without_its_unit_is_refused() {
    let live = Live::start(1);
    with_hundred(&live, "t", "");
    let before = settings(&live, "t");
    for (name, number, spelling) in [
        ("retention.ms", 7, "write 7ms "),
        ("delete_retention_ms", 7, "write 7ms "),
        ("retention.bytes", 10, "write 10B "),
    ] {
        for line in [
            "create new",
            "alter t",
            "alter t --yes",
            "alter t --dry-run",
        ] {
            let output = live.run(&format!("topic {line} --set {name}={number}"), "");
            assert_reports(&output, 2, spelling);
        }
        for topic in ["new", "t"] {
            let output = live.run("topic apply - --yes", &file(topic, json!({ name: number })));
            assert_reports(&output, 2, spelling);
        }
    }
    assert_eq!(settings(&live, "t"), before);
    assert_eq!(live.json("topic list").as_array().unwrap().len(), 1);
    live.ok("topic create new --set retention.ms=7ms");
    assert_eq!(settings(&live, "new")["retention_ms"], "7");
}

#[test]
fn a_change_that_deletes_stored_messages_says_how_many_and_needs_consent() {
    let live = Live::start(1);
    with_hundred(&live, "t", "");
    with_hundred(
        &live,
        "dormant",
        "--set cleanup_policy=none --set retention_ms=1ms",
    );
    for (topic, change, says) in [
        ("t", "--set retention.ms=7ms", "up to 100 of them"),
        ("t", "--set retention.ms=20s", "up to 100 of them"),
        ("t", "--set retention.bytes=10B", "up to 100 messages"),
        ("t", "--set cleanup.policy=compact", "of the 100 stored"),
        ("dormant", "--unset cleanup_policy", "up to 100 of them"),
    ] {
        let before = settings(&live, topic);
        let refused = live.run(&format!("topic alter {topic} {change}"), "");
        assert_reports(&refused, 2, says);
        assert_reports(&refused, 2, "--yes is required");
        assert_eq!(settings(&live, topic), before);
        assert_eq!(live.sorted(&format!("consume {topic} -e")).len(), 100);
    }
    let short = file("t", json!({ "retention.ms": "7ms" }));
    assert_reports(&live.run("topic apply -", &short), 1, "up to 100 of them");

    live.pipe("topic apply - --ignore deletes-messages", &short);
    assert_eq!(settings(&live, "t")["retention_ms"], "7");
    live.ok("topic alter dormant --unset cleanup_policy --yes");
    assert_eq!(settings(&live, "dormant")["cleanup_policy"], Value::Null);
}

#[test]
fn a_lower_limit_that_deletes_nothing_asks_nothing() {
    let live = Live::start(1);
    with_hundred(&live, "t", "");
    live.ok("topic create empty");
    for (line, input) in [
        (
            "alter t --set retention.ms=7d --set retention.bytes=1GiB",
            String::new(),
        ),
        ("apply -", file("t", json!({ "retention.ms": "1h" }))),
        (
            "alter empty --set retention.ms=1ms --set cleanup.policy=compact,delete",
            String::new(),
        ),
    ] {
        let output = live.run(&format!("topic {line}"), &input);
        assert_eq!((status(&output), stderr(&output)), (0, String::new()));
    }
    assert_eq!(settings(&live, "t")["retention_ms"], "3600000");
}

#[test]
fn another_partitioner_moves_the_keys_of_a_table_or_an_ordered_queue_only_if_told() {
    let live = Live::start(1);
    live.ok("topic create table unsettled empty -p 3 --set cleanup.policy=compact");
    live.ok("topic create jobs plain -p 3");
    live.ok("group configure q --order key --topics jobs");
    let keys = String::from_iter((0..60).map(|key| format!("key{key}:v\n")));
    for topic in ["table", "jobs", "plain", "unsettled --partitioner crc32"] {
        live.pipe(&format!("produce {topic} -K :"), &keys);
    }
    for (topic, says) in [
        ("table", "compaction then keeps their old values"),
        ("unsettled", "compaction then keeps their old values"),
        ("jobs", "in queue \"q\""),
    ] {
        let before = settings(&live, topic);
        let alter = format!("topic alter {topic} --set partitioner=xxh3");
        assert_reports(&live.run(&format!("{alter} --dry-run"), ""), 0, says);
        assert_reports(&live.run(&format!("{alter} --yes"), ""), 1, says);
        let listed = file(topic, json!({ "partitioner": "xxh3" }));
        assert_reports(&live.run("topic apply -", &listed), 1, "--move-keys");
        assert_eq!(settings(&live, topic), before);
    }
    for topic in ["unsettled", "empty", "plain"] {
        let output = live.run(&format!("topic alter {topic} --set partitioner=crc32"), "");
        assert_eq!((status(&output), stderr(&output)), (0, String::new()));
    }
    live.ok("topic alter table --set partitioner=xxh3 --move-keys");
    let listed = file("jobs", json!({ "partitioner": "xxh3" }));
    live.pipe("topic apply - --move-keys", &listed);
    for topic in ["table", "jobs"] {
        assert_eq!(settings(&live, topic)["partitioner"], "xxh3");
    }
}

#[test]
fn keys_that_have_moved_are_compacted_only_if_told() {
    let live = Live::start(1);
    live.ok("topic create grown steady empty -p 2");
    let keys = String::from_iter((0..60).map(|key| format!("key{key}:v\n")));
    for topic in ["grown", "steady"] {
        live.pipe(&format!("produce {topic} -K :"), &keys);
    }
    live.ok("topic add-partitions grown --total 3");
    let alter = |topic| format!("topic alter {topic} --set cleanup.policy=compact --yes");
    let before = settings(&live, "grown");
    assert_reports(&live.run(&alter("grown"), ""), 1, "--move-keys");
    assert_eq!(settings(&live, "grown"), before);
    for accepted in ["steady", "empty", "grown --move-keys"] {
        live.ok(&alter(accepted));
    }
}

#[test]
fn a_protected_topic_keeps_its_replicas() {
    let live = Live::start(3);
    live.ok("topic create t -r 2 --set protected=true");
    live.ok("topic set-replication t 3 --wait");
    for line in ["t 1", "t 2", "t 1 --dry-run"] {
        let refused = live.run(&format!("topic set-replication {line}"), "");
        assert_reports(&refused, 1, "which refuses lowering its replication from 3");
    }
    assert_eq!(live.json("topic list")[0]["replication"], 3);
    live.ok("topic alter t --unset protected");
    live.ok("topic set-replication t 1 --wait");
}

#[test]
fn a_minimum_of_in_sync_replicas_is_a_majority_or_refused() {
    const REFUSAL: &str = "min.insync.replicas=3 cannot be honoured";
    let live = Live::start(4);
    live.ok("topic create t --set min.insync.replicas=2");
    for line in ["create u", "create u -r 1", "alter t", "alter t --dry-run"] {
        let refused = live.run(&format!("topic {line} --set min.insync.replicas=3"), "");
        assert_reports(&refused, 2, REFUSAL);
    }
    assert_eq!(settings(&live, "t")["kafka.min.insync.replicas"], "2");

    live.ok("topic set-replication t 4 --wait");
    live.ok("topic alter t --set min.insync.replicas=3");
    assert_reports(&live.run("topic set-replication t 3", ""), 2, REFUSAL);
    live.ok("topic alter t --unset min.insync.replicas");
    live.ok("topic set-replication t 3 --wait");
}
