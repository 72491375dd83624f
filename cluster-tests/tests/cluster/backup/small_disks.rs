//! Topics that fit on the disks only when compressed are restored, and mirrored.

use std::fs;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::tamper::noise;

use crate::disk_full::large_and_small;
use crate::mirror::{ok, says, wait_state};

/// More than a small disk has above its soft floor.
const TOPIC_MIB: usize = 20;
const LINE_BYTES: usize = 16 << 10;
/// It leaves 14 MiB for messages.
const SOFT_FLOOR: &str = "48MiB";

fn text() -> String {
    String::from_iter((0..(TOPIC_MIB << 20) / LINE_BYTES).map(|n| format!("{n:LINE_BYTES$}\n")))
}

/// The segments have the default size, which no small disk could hold.
fn write(cluster: &Cluster, topic: &str, settings: &str, lines: &[u8]) {
    let input = cluster.dir().join("input");
    fs::write(&input, lines).unwrap();
    ok(
        cluster,
        &format!("topic create {topic} --set compression=uncompressed --set {settings}"),
    );
    ok(
        cluster,
        &format!(
            "produce {topic} -k key --batch 8 --file {}",
            input.display()
        ),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_restore_compresses_while_it_fills_and_refuses_what_would_not_shrink() {
    let _pair = Cluster::lock_pair();
    let ((source, small, _mounts), text) = (large_and_small(SOFT_FLOOR).await, text());
    let topics = [
        ("compressed", "compress_history=true"),
        ("no-longer-compressed", "compress_history=false"),
        (
            "compacted",
            "cleanup_policy=compact --set min_compaction_lag_ms=86400000",
        ),
    ];
    for (topic, settings) in topics {
        write(&source, topic, settings, text.as_bytes());
    }
    let vault = source.dir().join("vault").display().to_string();
    ok(&source, &format!("backup {vault}"));
    says(
        &small,
        &format!("restore {vault} -r 3"),
        0,
        "compression to free disk space",
    );
    for (topic, _) in topics {
        assert!(
            ok(&small, &format!("consume {topic} -e")) == text,
            "{topic}"
        );
    }

    let mut random = noise(TOPIC_MIB << 20);
    random.retain(|byte| *byte != b'\n');
    let random = Vec::from_iter(random.chunks(LINE_BYTES)).join(&b'\n');
    write(&source, "random", "compress_history=true", &random);
    ok(&source, &format!("backup {vault}"));
    says(
        &small,
        &format!("restore {vault} -r 3 --topic random"),
        1,
        "the replicas need 60",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_mirror_compresses_while_it_fills() {
    let _pair = Cluster::lock_pair();
    let ((source, small, _mounts), text) = (large_and_small(SOFT_FLOOR).await, text());
    write(&source, "events", "compress_history=true", text.as_bytes());
    ok(
        &small,
        &format!(
            "mirror create main --imprint {} --topics events",
            source.servers()[0]
        ),
    );
    wait_state(&small, &["events"], "mirroring").await;
    assert!(ok(&small, "consume events -e") == text);
}
