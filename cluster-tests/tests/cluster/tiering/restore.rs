//! A tiered topic that is larger than the disks is restored while other topics are written.

use std::time::Duration;

use imprint_client::{ClientOptions, SendOptions};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::fixture::tiered;
use imprint_cluster_tests::load::batch_of;
use imprint_corpus::eventually;

use super::{TOPIC, audit, run, write};
use crate::disk_full::{DISK_BYTES, Mounts};

const MIBS: u64 = (DISK_BYTES >> 20) * 3 / 2;

async fn start_on_small_disks() -> (Cluster, Mounts) {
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
    (cluster, mounts)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_restore_waits_for_uploads_and_leaves_room_for_other_topics() {
    let (cluster, _mounts) = start_on_small_disks().await;
    cluster.create_topic("live", &[]).await;
    write(&cluster.client(), 0..MIBS).await;
    // With the default size, a segment would never be full.
    run(
        &cluster,
        &format!("topic alter {TOPIC} --unset segment_bytes --set tiered=false"),
    );
    let vault = cluster.dir().join("vault").display().to_string();
    run(&cluster, &format!("backup {vault}"));
    run(&cluster, &format!("topic delete {TOPIC} --yes"));

    let refused = cluster.imprint(&["restore", &vault, "--topic", TOPIC]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("restore it with --tiered"),
        "{refused:?}"
    );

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
    let restored = cluster.imprint(&["restore", &vault, "--topic", TOPIC, "--tiered", TOPIC]);
    let said = String::from_utf8_lossy(&restored.stderr);
    assert!(
        restored.status.success() && said.contains("waiting for uploads"),
        "{said}"
    );
    assert!(!writer.is_finished(), "{}", writer.await.unwrap());
    audit(&cluster, 2, 0..MIBS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_restore_takes_the_space_of_other_topics_uploaded_segments() {
    const HALF: u64 = (DISK_BYTES >> 20) / 2;
    let (cluster, _mounts) = start_on_small_disks().await;
    let (client, batch) = (cluster.client(), batch_of(&[0; 512 << 10]));
    cluster.create_topic("plain", &[]).await;
    for _ in 0..2 * HALF {
        client
            .send("plain", 0, &batch, SendOptions::default())
            .await
            .expect("stored");
    }
    let vault = cluster.dir().join("vault").display().to_string();
    run(&cluster, &format!("backup {vault}"));
    let each_disk_has_room = async |expected: bool| {
        let status = client.admin().status().await.expect("a status");
        status.nodes.iter().all(|node| {
            node.disk.as_ref().is_some_and(|disk| {
                (disk.free_bytes >= disk.soft_floor_bytes + (HALF << 20)) == expected
            })
        })
    };
    eventually!("the topic takes the space", each_disk_has_room(false).await).await;
    run(&cluster, "topic delete plain --yes");
    run(
        &cluster,
        &format!("topic alter {TOPIC} --set segment_bytes=1MiB"),
    );
    // A deleted topic's files stay open for up to 2 s. Writes in that time would fill the disks, and be evicted.
    eventually!(
        "the deleted topic's space is free",
        each_disk_has_room(true).await
    )
    .await;
    write(&client, 0..HALF).await;
    eventually!(
        "the free space alone is too little",
        each_disk_has_room(false).await
    )
    .await;
    run(&cluster, &format!("restore {vault} --topic plain"));
    let restored = client.admin().describe_partitions("plain").await;
    assert_eq!(restored.expect("described")[0].commit_offset, 2 * HALF);
    audit(&cluster, 2, 0..HALF).await;
}
