//! `imprint tenant`.

use super::*;
use imprint_corpus::eventually;

#[test]
fn set_changes_only_what_it_names_and_the_rules_hold_until_the_tenant_is_deleted() {
    let live = Live::start(1);
    live.ok("tenant set a. --max-bytes 1GiB --max-partitions 2 --default retention.ms=24h");
    live.ok("tenant set a. --max-partitions 9 --dry-run");
    live.ok("tenant set a. --max-bytes none --default retention_ms=2d --allow retention.ms=1h..1w");
    let topic = live.json("topic create a.t");
    assert_eq!(topic["settings"]["retention_ms"], "172800000");
    let tenant = live.json("tenant describe a.");
    for (field, expected) in [
        ("max_bytes", Value::Null),
        ("max_partitions", json!(2)),
        ("default_settings", json!({ "retention_ms": "2d" })),
        ("allowed_settings", json!({ "retention_ms": "1h..7d" })),
        ("partitions", json!(1)),
    ] {
        assert_eq!(tenant[field], expected, "{field}");
    }
    assert_eq!(tenant["topic_usage"][0]["name"], "a.t");
    for (line, status, says) in [
        ("topic create a.u -p 2", 1, "max_partitions of 2"),
        ("topic alter a.t --set retention.ms=8d", 1, "TENANT_LIMIT"),
        ("tenant set a.b", 2, "overlaps tenant \"a.\""),
        ("tenant set a. --allow color=red", 2, "unknown setting"),
        (
            "tenant set a. --allow retention.ms=..1d",
            2,
            "2d is not among",
        ),
        (
            "tenant set a. --unset-default retention.ms",
            0,
            "is refused",
        ),
        ("tenant delete b.", 3, "TENANT_NOT_FOUND"),
    ] {
        assert_reports(&live.run(line, ""), status, says);
    }
    live.ok("tenant delete a.");
    assert_eq!(live.json("tenant list")["tenants"], json!([]));
    live.ok("topic create a.u -p 2");
}

#[test]
fn health_warns_of_a_nearly_full_tenant_and_fails_for_a_full_one() {
    let live = Live::start(1);
    live.ok("topic create a.t");
    live.pipe("produce a.t", "kept\n");
    live.ok("tenant set a.");
    let bytes = live.json("tenant describe a.")["bytes"]["value"].as_u64();
    let bytes = bytes.expect("a size");
    live.ok(&format!("tenant set a. --max-bytes {}", bytes + 1));
    let warnings = live.json("cluster health")["warnings"].to_string();
    assert!(warnings.contains("at least 80%"), "{warnings}");

    live.pipe("produce a.t", "the last\n");
    eventually!(
        blocking,
        "the tenant is full",
        live.json("tenant list")["tenants"][0]["state"] == "full"
    );
    assert_reports(&live.run("produce a.t", "more\n"), 4, "TENANT_FULL");
    let health = live.run("cluster health", "");
    let report = String::from_utf8_lossy(&health.stdout);
    assert_eq!(status(&health), 4, "{report}");
    assert!(report.contains("tenant \"a.\" is full"), "{report}");
    assert!(report.contains("[tenant-full]"), "{report}");
    let found = &live.json("cluster health --cluster-only")["findings"][0];
    assert_eq!([&found["code"], &found["party"]], ["tenant-full", "client"]);
    assert_eq!(live.ok("consume a.t -e"), "kept\nthe last\n");
}

#[test]
fn concurrent_edits_all_take_effect() {
    let live = Live::start(1);
    live.shell(
        "for flag in max-bytes=1000 max-partitions=2 min-replication=1; do imprint tenant set a. --$flag & done; wait",
    );
    let tenant = live.json("tenant describe a.");
    let limits = ["max_bytes", "max_partitions", "min_replication"].map(|it| tenant[it].as_u64());
    assert_eq!(limits, [1000, 2, 1].map(Some));
}

#[test]
fn a_restore_into_a_full_tenant_fails_and_continues_once_there_is_room() {
    let (live, store) = (Live::start(1), TempDir::new().unwrap());
    live.ok("topic create a.t");
    live.pipe("produce a.t", "kept\n");
    live.ok("group seek g a.t --to 1 -y");
    live.ok(&format!("backup {}", store.path().display()));
    live.ok("tenant set a. --max-bytes 1");
    let restore = format!("restore {} --topic a.t --as a.u", store.path().display());
    for flag in ["--offsets", "--group=g", "--no-offsets"] {
        let refused = live.run(&format!("{restore} {flag}"), "");
        assert_reports(&refused, 4, "has reached its max_bytes");
        assert_reports(&refused, 4, &format!("--topic a.t --as a.u {flag}`"));
    }
    live.ok("tenant set a. --max-bytes none");
    live.ok(&format!("{restore} --offsets"));
    assert_eq!(live.ok("consume a.u -e"), "kept\n");
    assert_eq!(live.ok("consume a.u -g g -e"), "");

    let exists = live.run(&restore, "");
    assert_reports(&exists, 1, "delete the topic first (reason TOPIC_EXISTS)");
    assert!(!stderr(&exists).contains("--if-not-exists"));
}
