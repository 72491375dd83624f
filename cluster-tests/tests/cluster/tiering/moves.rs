//! A moved replica copies only what is not in the bucket.

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::tamper::files_below;

use super::{TOPIC, audit, metric, run, wait_evicted, write};

const UPLOADED_MIB: u64 = 12;
const LOCAL_MIB: u64 = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_copies_only_the_local_part() {
    let mut cluster = Cluster::prepare().await;
    cluster.set(&[("IMPRINT_STORAGE_RETENTION_CHECK", "1s")]);
    cluster.start_all().await;
    cluster.wait_version(4).await;
    let bucket = cluster.dir().join("bucket");
    std::fs::create_dir(&bucket).unwrap();
    run(&cluster, &format!("cluster tiering {}", bucket.display()));
    let settings = "--set tiered=true --set local_retention_ms=0 --set segment_bytes=4MiB";
    run(&cluster, &format!("topic create {TOPIC} -r 1 {settings}"));
    let (client, end) = (cluster.client(), UPLOADED_MIB + LOCAL_MIB);
    write(&client, 0..UPLOADED_MIB).await;
    wait_evicted(&cluster, 1, UPLOADED_MIB).await;
    // From here on nothing is uploaded or evicted, so the new replica keeps all that it copies.
    run(
        &cluster,
        &format!("topic alter {TOPIC} --set local_retention_ms=none"),
    );
    write(&client, UPLOADED_MIB..end).await;

    let target = cluster.follower_of(TOPIC).await;
    run(
        &cluster,
        &format!("topic move {TOPIC} --to {target} --wait"),
    );
    let id = client.admin().get_topic(TOPIC).await.unwrap().partitions[0].partition_id;
    let files = files_below(
        &cluster
            .node(target)
            .data_dir
            .join(format!("groups/{id:020}")),
    );
    let segments = files
        .iter()
        .filter(|file| file.extension().is_some_and(|end| end == "seg"));
    let is_in_history = |file: &&std::path::PathBuf| file.parent().unwrap().ends_with("history");
    let (history, journal): (Vec<_>, Vec<_>) = segments.partition(is_in_history);
    assert!(history.is_empty() && journal.len() == 1, "{files:?}");
    let downloaded = || metric(&cluster, target, "tier_downloaded_bytes_total") as u64;
    audit(&cluster, target, UPLOADED_MIB..end).await;
    assert!(downloaded() < 1 << 20, "{} bytes", downloaded());

    audit(&cluster, target, 0..end).await;
    assert!(downloaded() >= UPLOADED_MIB << 20, "{} bytes", downloaded());
}
