//! `topic erase`, and what it refuses.

use super::*;

fn lines() -> String {
    String::from_iter((0..60).map(|key| format!("key{key}:v\n")))
}

#[test]
fn only_the_partitions_with_a_value_get_a_tombstone_whoever_placed_it() {
    let live = Live::start(1);
    live.ok("topic create t -p 6 --set cleanup.policy=compact");
    live.ok("topic create dead");
    live.ok("group configure q --dead-letter dead");
    live.pipe("produce t -K :", &lines());
    for partition in [1, 4] {
        live.pipe(&format!("produce t -k person -p {partition}"), "secret\n");
    }
    live.shell(r"printf '\377:secret\n' | imprint produce t -K : -p 2");

    let erased = live.json("topic erase t --key person --wait -y");
    assert_eq!(erased["state"], "done");
    assert_eq!(erased["tombstones"], 2);
    let copies = erased["unreached"].to_string();
    assert_eq!(erased["found"]["value"], 2, "{erased}");
    assert!(copies.contains("backups") && !copies.contains("bucket"));
    for (key, tombstones) in [("--key-base64 /w==", 1), ("--key person", 0)] {
        let erased = live.json(&format!("topic erase t {key} --wait -y"));
        assert_eq!(erased["tombstones"], tombstones, "{key}");
    }
    let left = live.ok("consume t -e");
    assert!(!left.contains("secret"), "{left}");
    assert_eq!(left.matches("v\n").count(), 60);
    let listed = live.json("topic erasures t");
    assert_eq!(listed.as_array().unwrap().len(), 3);
    assert!(!listed.to_string().contains("person"));
}

#[test]
fn a_trimmed_partition_without_a_value_gets_no_tombstone() {
    let live = Live::start(1);
    live.ok("topic create t -p 3 --set cleanup.policy=compact");
    live.pipe("produce t -K :", &lines());
    for before in ["1", "end"] {
        live.ok(&format!("topic trim t -p 0 --before {before} -y"));
        let erased = live.json("topic erase t --key person --wait -y");
        assert_eq!(erased["state"], "done");
        assert_eq!(erased["tombstones"], 0, "{before}");
    }
}

#[test]
fn nothing_is_written_where_an_erasure_or_a_tombstone_would_not_work() {
    let live = Live::start(1);
    live.ok("topic create log");
    live.ok("topic create guarded --set cleanup.policy=compact --set protected=true");
    for (line, text) in [
        ("produce log -K : -Z", "imprint topic trim log"),
        ("topic erase guarded --key k -y", "TOPIC_PROTECTED"),
        ("topic erase guarded --key k", "--yes is required"),
        ("topic erase guarded --key-base64 ! -y", "--key-base64"),
        ("topic erasures guarded --id 1", "no erasure 1"),
    ] {
        let output = live.run(line, "k:\n");
        assert_ne!(status(&output), 0, "{line}");
        assert!(stderr(&output).contains(text), "{}", stderr(&output));
    }
    assert_eq!(live.ok("consume log -e"), "");
    assert_eq!(live.json("topic erasures guarded"), json!([]));
}
