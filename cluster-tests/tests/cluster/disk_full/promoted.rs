//! A promoted mirror keeps more than its limits say, but not at the price of all writes.

use std::ops::Range;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::load::batch_of;
use imprint_cluster_tests::tamper::noise;
use imprint_corpus::eventually;

use super::deleting::is_refused;
use super::large_and_small;
use crate::mirror::{ok, wait_says, wait_state};

const RECORD_BYTES: usize = 250 << 10;
const LIMIT_BYTES: u64 = 10 << 20;
/// It leaves about 18 MiB for messages.
const SOFT_FLOOR: &str = "44MiB";

async fn write(cluster: &Cluster, topic: &str) -> bool {
    let (client, batch) = (cluster.client(), batch_of(&noise(RECORD_BYTES)));
    let sent = client.send(topic, 0, &batch, Default::default()).await;
    sent.is_ok()
}

/// Writes to `full` until the disks refuse. A node notices a low disk only after a moment, so this stops at the size limit: beyond
/// it the source would delete the copied records too, whoever has read them.
async fn fill(cluster: &Cluster) {
    let records = LIMIT_BYTES / RECORD_BYTES as u64;
    if !is_refused(cluster, "full", &noise(RECORD_BYTES), records).await {
        eventually!(
            "writes are refused",
            is_refused(cluster, "full", &[0], 1).await
        )
        .await;
    }
}

/// The offsets and the size of the topic `full`.
async fn log(cluster: &Cluster) -> (Range<u64>, u64) {
    let partitions = cluster.client().admin().describe_partitions("full").await;
    let partition = &partitions.unwrap()[0];
    (
        partition.start_offset..partition.end_offset,
        partition.bytes,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_promoted_topic_that_fills_the_disks_gives_up_what_its_readers_have_read() {
    let _pair = Cluster::lock_pair();
    let (source, small, _mounts) = large_and_small(SOFT_FLOOR).await;
    let settings = format!("--set retention_bytes={LIMIT_BYTES} --set segment_bytes=512KiB");
    ok(&source, &format!("topic create full {settings}"));
    for _ in 0..LIMIT_BYTES / RECORD_BYTES as u64 {
        assert!(write(&source, "full").await);
    }
    ok(&source, "consume full -g billing -n 4");
    ok(&source, "group configure workers --from start");
    ok(&source, "consume full --queue workers -n 1");
    let link = format!(
        "mirror create main --imprint {} --topics full",
        source.servers()[0]
    );
    let plan = ok(&small, &format!("{link} --dry-run"));
    ok(&small, &link);
    wait_state(&small, &["full"], "mirroring").await;
    let promotion = ok(&small, "mirror promote full -o json");
    small.create_topic("other", &[]).await;

    fill(&small).await;
    let (filled, _) = log(&small).await;
    let read = |flags: &str| {
        let lines = ok(&small, &format!("consume full {flags} -e -o json"));
        lines.lines().count() as u64
    };
    wait_says(&small, "cluster health", r#"queue "workers" (at offset 1)"#).await;
    assert_eq!(log(&small).await.0, 0..filled.end);
    assert_eq!(read("--queue workers"), filled.end - 1);
    eventually!(
        "what both have read is deleted",
        log(&small).await.0.start > 0
    )
    .await;
    wait_says(
        &small,
        "cluster health",
        r#"by group "billing" (at offset 4);"#,
    )
    .await;
    assert_eq!(read("-g billing"), filled.end - 4);

    eventually!("writes resume", write(&small, "other").await).await;
    assert!(log(&small).await.1 >= LIMIT_BYTES);
    assert!((1..=3).any(|node| {
        small
            .log_of(node)
            .contains("beyond the topic's retention limits")
    }));
    assert!(plan.contains("the peak does not fit"), "{plan}");
    for said in [plan, promotion] {
        assert!(said.contains("a reader without a group"), "{said}");
    }
}
