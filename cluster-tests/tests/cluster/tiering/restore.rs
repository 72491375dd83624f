//! A tiered topic that is larger than the disks is restored while other topics are written.

use std::time::Duration;

use imprint_client::{ClientOptions, SendOptions};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::fixture::tiered;
use imprint_cluster_tests::load::batch_of;

use super::{TOPIC, audit, run, write};
use crate::disk_full::{DISK_BYTES, Mounts};

const MIBS: u64 = (DISK_BYTES >> 20) * 3 / 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_restore_waits_for_uploads_and_leaves_room_for_other_topics() {
    let (mut cluster, mut mounts) = (Cluster::prepare().await, Mounts::default());
    for node in &cluster.nodes {
        mounts.add(&node.data_dir).expect("root may mount a tmpfs");
    }
    cluster.bypass_links();
    cluster.set(&[
        ("IMPRINT_STORAGE_WAL_BYTES", "1MiB"),
        ("IMPRINT_STORAGE_DISK_SOFT_FLOOR", "16MiB"),
    ]);
    cluster.start_all().await;
    tiered::set_bucket(&cluster);
    cluster
        .create_topic(TOPIC, &[("tiered", "true"), ("segment_bytes", "8MiB")])
        .await;
    cluster.create_topic("live", &[]).await;
    write(&cluster.client(), 0..MIBS).await;
    // With the default size, a segment would never be full.
    run(
        &cluster,
        &format!("topic alter {TOPIC} --unset segment_bytes"),
    );
    let vault = cluster.dir().join("vault").display().to_string();
    run(&cluster, &format!("backup {vault}"));
    run(&cluster, &format!("topic delete {TOPIC} --yes"));

    // The deadline is too short to outlast a refusal.
    let client = cluster.client_with(ClientOptions {
        deadline: Duration::from_millis(900),
        ..ClientOptions::default()
    });
    let writer = tokio::spawn(async move {
        loop {
            let sent = client
                .send("live", 0, &batch_of(b"x"), SendOptions::default())
                .await;
            if let Some(refused) = sent
                .err()
                .filter(|error| error.to_string().contains("disk"))
            {
                return refused;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let restored = cluster.imprint(&["restore", &vault, "--topic", TOPIC]);
    let said = String::from_utf8_lossy(&restored.stderr);
    assert!(
        restored.status.success() && said.contains("waiting for uploads"),
        "{said}"
    );
    assert!(!writer.is_finished(), "{}", writer.await.unwrap());
    audit(&cluster, 2, 0..MIBS).await;
}
