//! `imprint topic apply`.

use super::meanwhile::{assert_ended, confirm_after};
use super::*;

fn orders(partitions: u32, config: Value) -> String {
    json!([{ "name": "orders", "partitions": partitions, "config": config }]).to_string()
}

fn state(live: &Live) -> (usize, Value) {
    let topic = &live.json("topic list")[0];
    let partitions = topic["partitions"].as_array().unwrap().len();
    (partitions, topic["settings"].clone())
}

#[test]
fn a_file_creates_grows_and_changes_topics_and_does_not_delete_unasked() {
    let live = Live::start(1);
    let apply = |file: &str| live.pipe("topic apply -", file);
    let first = orders(
        2,
        json!({ "retention.ms": 604_800_000, "min.insync.replicas": 1 }),
    );
    assert_eq!(
        live.pipe("topic apply - --dry-run", &first),
        "dry run: topic orders: created\n"
    );
    assert_eq!(apply(&first), "topic orders: created\n");
    assert_eq!(apply(&first), "topic orders: up to date\n");
    let (_, settings) = state(&live);
    assert_eq!(settings["kafka.min.insync.replicas"], "1");
    assert_eq!(settings["transactions"], "true");

    assert_eq!(
        apply(&orders(
            3,
            json!({ "retention_ms": "30d", "segment_ms": "1h", "min.insync.replicas": 1 })
        )),
        "topic orders: set retention_ms=30d segment_ms=1h\ntopic orders: grew to 3 partitions\n"
    );
    let kept = state(&live);
    assert_eq!((kept.0, &kept.1["retention_ms"]), (3, &json!("2592000000")));
    live.pipe("produce orders", "a\n");
    for (file, says) in [
        (
            orders(3, json!({ "retention.ms": "30ms", "segment.ms": 5000 })),
            "list the former values, pass --ignore deletes-messages, or run \
             `imprint topic alter orders --set retention_ms=30ms --set segment_ms=5000`",
        ),
        (
            orders(3, json!({ "cleanup.policy": "compact" })),
            "this deletes each message whose key has a newer message",
        ),
        (orders(2, json!({})), "orders has 3 partitions"),
        (
            json!([{ "name": "orders", "replicas": 3 }]).to_string(),
            "set-replication orders 3",
        ),
    ] {
        assert_reports(&live.run("topic apply -", &file), 1, says);
        assert_eq!(state(&live), kept);
    }
    assert_eq!(apply("[]"), "");
    assert_eq!(state(&live), kept);
    let dormant = json!({ "cleanup.policy": "compact", "compaction": false });
    apply(&orders(3, dormant));
    assert_eq!(state(&live).1["compaction"], "false");

    let both = json!([{ "name": "orders", "partitions": 1 }, { "name": "payments" }]);
    assert_reports(
        &live.run("topic apply -", &both.to_string()),
        1,
        "1 of 2 failed",
    );
    live.ok("topic describe payments");
}

#[test]
fn a_file_clears_the_protection_only_by_naming_it() {
    let live = Live::start(1);
    live.ok("topic create orders");
    live.pipe("produce orders", "a\n");
    let risky = orders(1, json!({ "protected": true, "retention.ms": "1s" }));
    assert_reports(
        &live.run("topic apply -", &risky),
        1,
        "--unset protected && imprint topic alter orders --set retention_ms=1000ms",
    );
    let both = orders(1, json!({ "protected": false, "retention.ms": "1d" }));
    assert_reports(&live.run("topic apply -", &both), 1, "protected=true");
    live.pipe("topic apply -", &orders(1, json!({ "segment.ms": "1h" })));
    assert_eq!(state(&live).1["protected"], "true");
    live.pipe(
        "topic apply -",
        &orders(1, json!({ "protected": false, "segment.ms": "2h" })),
    );
    let (_, settings) = state(&live);
    assert_eq!(
        (&settings["protected"], &settings["segment_ms"]),
        (&Value::Null, &json!("7200000"))
    );
}

#[test]
fn a_mistake_in_a_file_changes_nothing() {
    let live = Live::start(1);
    for (second, says) in [
        (json!({ "name": "a" }), "topic \"a\" is listed twice"),
        (json!({ "name": "b c" }), "is not a topic name"),
        (
            json!({ "name": "b", "partition": 2 }),
            "unknown field `partition`",
        ),
        (json!({ "name": "b", "partitions": 0 }), "0 is out of range"),
        (
            json!({ "name": "b", "config": { "retention.ms": "1y" } }),
            "config.retention.ms: \"1y\"",
        ),
        (
            json!({ "name": "b", "config": { "\u{1b}[2J": 1 } }),
            "unknown setting",
        ),
    ] {
        let output = live.run(
            "topic apply -",
            &json!([{ "name": "a" }, second]).to_string(),
        );
        assert_reports(&output, 2, says);
        assert!(!stderr(&output).contains('\u{1b}'));
    }
    let twice = r#"[{"name": "a", "config": {"retention.ms": "7d", "retention.ms": "1s"}}]"#;
    assert_reports(&live.run("topic apply -", twice), 2, "duplicate");
    assert_eq!(live.json("topic list"), json!([]));
}

#[test]
fn growth_that_moves_keys_is_named_and_needs_a_flag() {
    let live = Live::start(1);
    live.ok("topic create table empty keyless late --set cleanup.policy=compact");
    live.ok("topic create begun awaited plain");
    live.ok("group configure billing --order key");
    live.ok("group configure later --order key --topics awaited");
    for topic in ["table", "begun", "awaited", "plain"] {
        live.pipe(&format!("produce {topic} -K :"), "k:1\nk:2\n");
    }
    let long = format!("{:1000}\n", 0).repeat(3000);
    for topic in ["keyless", "late"] {
        live.pipe(&format!("produce {topic}"), &long);
    }
    live.pipe("produce late -K :", "k:1\n");
    live.ok("consume begun --queue billing -n 1");
    live.ok("consume plain --queue unordered -n 1");
    let grown = |topic| json!([{ "name": topic, "partitions": 2 }]).to_string();
    for (topic, says) in [
        ("table", "compaction then keeps their old values"),
        ("late", "compaction then keeps their old values"),
        ("begun", "in queue \"billing\""),
        ("awaited", "in queue \"later\""),
    ] {
        for line in ["topic apply -", "topic apply - --dry-run"] {
            assert_reports(&live.run(line, &grown(topic)), 1, says);
        }
        let forced = live.pipe("topic apply - --move-keys -o json", &grown(topic));
        let forced = &serde_json::from_str::<Value>(&forced).unwrap()[0];
        assert_eq!(forced["changes"], json!(["grew to 2 partitions"]));
        assert!(forced["warnings"][0].as_str().unwrap().contains(says));
        let add = format!("topic add-partitions {topic} --total 3");
        assert_reports(&live.run(&format!("{add} --dry-run"), ""), 0, says);
        let refused = live.run(&add, "");
        assert_reports(&refused, 1, says);
        assert_reports(&refused, 1, &format!("`imprint {add} --move-keys`"));
        let added = live.json(&format!("{add} --move-keys"));
        assert_eq!(added["added"][0]["partition"], 2);
        assert!(added["warnings"][0].as_str().unwrap().contains(says));
    }
    let both =
        json!([{ "name": "plain", "partitions": 2, "config": { "cleanup.policy": "compact" } }]);
    for line in [
        "topic apply -",
        "topic apply - --ignore deletes-messages --dry-run",
    ] {
        let output = live.run(line, &both.to_string());
        assert_reports(&output, 1, "and compaction then keeps their old values");
    }
    for topic in ["empty", "keyless", "plain"] {
        let output = live.run("topic apply -", &grown(topic));
        assert_eq!((status(&output), stderr(&output)), (0, String::new()));
    }
}

#[test]
fn a_dry_run_answers_as_the_real_run() {
    let live = Live::start(3);
    for (topic, exit_status, says) in [
        (json!({ "name": "a", "replicas": 9 }), 1, "NOT_ENOUGH_NODES"),
        (
            json!({ "name": "a", "config": { "tiered": true } }),
            2,
            "is not set up",
        ),
        (
            json!({ "name": "a", "config": { "retention.ms": 7 } }),
            2,
            "write 7ms",
        ),
        (
            json!({ "name": "a", "config": { "min.insync.replicas": 3 } }),
            2,
            "cannot be honoured",
        ),
        (
            json!({ "name": "a", "replicas": 3, "config": { "retention.ms": "7ms" } }),
            0,
            "",
        ),
        (
            json!({ "name": "a", "replicas": 2 }),
            0,
            "a has 3 replicas, not the 2",
        ),
    ] {
        let (file, before) = (json!([topic]).to_string(), live.json("topic list"));
        let dry = live.run("topic apply - --dry-run", &file);
        assert_reports(&dry, exit_status, says);
        assert_eq!(live.json("topic list")[0]["name"], before[0]["name"]);
        assert_reports(&live.run("topic apply -", &file), exit_status, says);
    }
}

#[test]
fn a_file_means_the_same_in_every_encoding() {
    let (live, file) = (Live::start(1), tempfile::NamedTempFile::new().unwrap());
    let apply = format!("topic apply {} --dry-run", file.path().display());
    let text = "\u{feff}\r\n[\r\n\r\n{\"name\": \"a\"}]\r\n";
    let utf16 = |unit: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(unit));
    for bytes in [
        text.into(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ] {
        std::fs::write(&file, &bytes).unwrap();
        assert_eq!(live.ok(&apply), "dry run: topic a: created\n");
        let lines = imprint_node_base::support::text_file::lines(std::io::Cursor::new(bytes));
        let lines = Vec::from_iter(lines.unwrap().map(|(number, line)| (number, line.unwrap())));
        assert_eq!(
            lines,
            [
                (2, "[\r".to_owned()),
                (4, "{\"name\": \"a\"}]\r".to_owned())
            ]
        );
    }
    for yaml in ["- name: a\n", "# topics\n[{name: a}]"] {
        std::fs::write(&file, yaml).unwrap();
        assert_eq!(live.ok(&apply), "dry run: topic a: created\n");
        let import = format!("mirror access import {}", file.path().display());
        assert_reports(&live.run(&import, ""), 2, "JSON is expected");
    }
}

#[test]
fn kafkas_and_helms_values_are_translated() {
    let live = Live::start(1);
    let file = r#"[{"name": "a", "config": {
        "max.compaction.lag.ms": "9223372036854775807", "retention.bytes": 9223372036854776000,
        "flush.ms": "9.223372036854776e+18", "retention.ms": "6.048e+08", "segment_ms": 3.6e+06,
        "max.message.bytes": 2147483647, "min.cleanable.dirty.ratio": 1.0}}]"#;
    assert_eq!(live.pipe("topic apply -", file), "topic a: created\n");
    assert_eq!(live.pipe("topic apply -", file), "topic a: up to date\n");
    assert_reports(
        &live.run("topic apply -", file),
        0,
        "max.message.bytes=2147483647 becomes",
    );
    let (_, settings) = state(&live);
    for (name, value) in [
        ("max_compaction_lag_ms", "none"),
        ("retention_bytes", "none"),
        ("kafka.flush.ms", "9223372036854775807"),
        ("retention_ms", "604800000"),
        ("segment_ms", "3600000"),
    ] {
        assert_eq!(settings[name], value, "{name}");
    }
    for value in ["1e30", "-7", "nan"] {
        let file = orders(1, json!({ "retention.ms": value }));
        assert_reports(&live.run("topic apply -", &file), 2, value);
    }
}

#[test]
fn a_setting_that_left_the_file_is_named_and_pruned_to_the_value_of_a_new_topic() {
    let defaults = [("topics.default_retention", "7d")];
    let live = Live::start_at(&dev::ports(1, true).unwrap(), &defaults);
    let bare = orders(1, json!({}));
    live.pipe("topic apply -", &bare);
    assert_eq!(
        live.pipe("topic apply -", &bare),
        "topic orders: up to date\n"
    );
    let new = state(&live);
    let config = json!({ "retention.ms": "30d", "retention.bytes": "1GiB", "segment.bytes": "1MiB", "min.insync.replicas": 1 });
    live.pipe("topic apply -", &orders(1, config));
    let configured = state(&live);

    let said = live.pipe("topic apply -", &bare);
    assert!(
        said.contains("retention_ms=30d")
            && said.contains("--prune")
            && !said.contains("up to date"),
        "{said}"
    );
    let listed: Value = serde_json::from_str(&live.pipe("topic apply - -o json", &bare)).unwrap();
    assert_eq!(
        Vec::from_iter(listed[0]["unlisted"].as_object().unwrap().keys()),
        [
            "kafka.min.insync.replicas",
            "retention_bytes",
            "retention_ms",
            "segment_bytes"
        ]
    );
    let said = live.pipe("topic apply - --prune --yes --dry-run", &bare);
    assert!(said.contains("set retention_ms=7d"), "{said}");
    let unasked = live.run("topic apply - --prune", &bare);
    assert_reports(&unasked, 1, "pruning resets");
    assert_eq!(state(&live), configured);
    live.pipe("topic apply - --prune --yes", &bare);
    assert_eq!(state(&live), new);
    assert_eq!(
        live.pipe("topic apply - --prune", &bare),
        "topic orders: up to date\n"
    );
}

#[test]
fn pruning_deletes_nothing_unasked_and_leaves_the_protection_and_the_partitioner() {
    let defaults = [("topics.default_retention_bytes", "64KiB")];
    let live = Live::start_at(&dev::ports(1, true).unwrap(), &defaults);
    live.ok("topic create orders --set retention.bytes=1GiB --set segment.bytes=64KiB --set partitioner=crc32");
    for _ in 0..5 {
        live.pipe("produce orders", &format!("{:60000}\n", 0));
    }
    let file = orders(1, json!({ "segment.bytes": "64KiB" }));
    assert_reports(&live.run("topic apply - --prune", &file), 1, "pass --yes");
    let pruned = "topic apply - --prune --yes";
    assert_reports(
        &live.run(pruned, &file),
        1,
        "pass --ignore deletes-messages",
    );
    live.pipe(&format!("{pruned} --ignore deletes-messages"), &file);
    live.ok("topic alter orders --set protected=true");
    let said = live.pipe("topic apply - --prune", &file);
    assert!(said.contains("stays protected"), "{said}");
    let (_, settings) = state(&live);
    for (name, value) in [
        ("retention_bytes", "65536"),
        ("protected", "true"),
        ("partitioner", "crc32"),
    ] {
        assert_eq!(settings[name], value, "{name}");
    }
}

#[test]
fn a_confirmed_deletion_does_not_reach_a_topic_that_was_created_again() {
    let (live, file) = (Live::start(1), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, orders(1, json!({ "retention.ms": "30ms" }))).unwrap();
    let apply = format!("topic apply {}", file.path().display());
    let fill = || {
        live.ok("topic create orders");
        live.pipe("produce orders", "a\n");
    };
    fill();
    let refused = confirm_after(&live, &apply, || {
        live.ok("topic delete orders --yes");
        fill();
    });
    assert_ended(refused, 1, "error");
    assert_eq!(state(&live).1["retention_ms"], Value::Null);
    assert_ended(
        confirm_after(&live, &apply, || {}),
        0,
        "set retention_ms=30ms",
    );
}
