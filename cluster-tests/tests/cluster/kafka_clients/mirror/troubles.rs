//! Seeded moves from three brokers, two of which fail, and onto a small disk.

use std::io::Write;

use imprint_client::ClientOptions;
use imprint_cluster_tests::apache_kafka::ApacheKafka;
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::moves::{Checked, small_disk, troubles};
use imprint_raft::disk::{Disk, RealDisk};

use super::changes::{BRISK_RETENTION, Session, start_brokers};
use crate::disk_full::Mounts;
use crate::mirror::QUICK;

const SOFT_FLOOR_BYTES: u64 = 16 << 20;

struct Brokers<'a> {
    kafka: &'a mut ApacheKafka,
    running: Vec<u64>,
    session: &'a Session,
}

impl troubles::Brokers for Brokers<'_> {
    async fn keep(&mut self, running: &[u64]) {
        for id in self.running.iter().filter(|id| !running.contains(id)) {
            self.kafka.kill(*id);
        }
        for id in running.iter().filter(|id| !self.running.contains(id)) {
            self.kafka.start_node(*id);
        }
        self.running = running.into();
        let ids = Vec::from_iter(running.iter().map(u64::to_string));
        self.session.run(&format!("settle {}", ids.join(","))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn long_fifteen_troubled_moves_from_three_brokers_keep_the_promise() {
    let mut kafka = start_brokers(3);
    let settings = [
        ("IMPRINT_MIRROR_INTERVAL", "2s"),
        ("IMPRINT_STORAGE_RETENTION_CHECK", "1s"),
    ];
    let cluster = Cluster::start_kafka(&settings).await;
    let sessions = [(); 3].map(|()| Session::new(&kafka, &cluster));
    let mut brokers = Brokers {
        kafka: &mut kafka,
        running: vec![1, 2, 3],
        session: &sessions[0],
    };
    let broken = troubles::run(0..15, &sessions, &mut brokers, &cluster.client()).await;
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

async fn move_onto_small_disk(seed: u64, kafka: &ApacheKafka) -> Checked {
    let (mut cluster, mut mounts) = (Cluster::prepare_growing(1, 0).await, Mounts::default());
    let dir = cluster.node(1).data_dir.clone();
    mounts.add(&dir).expect("root may mount a tmpfs");
    cluster.set(&[
        QUICK,
        BRISK_RETENTION,
        ("IMPRINT_STORAGE_WAL_BYTES", "1MiB"),
        (
            "IMPRINT_STORAGE_DISK_SOFT_FLOOR",
            &SOFT_FLOOR_BYTES.to_string(),
        ),
    ]);
    cluster.start_all().await;
    let leave_free = |bytes: u64| {
        let surplus = RealDisk.space(&dir).unwrap().free_bytes - SOFT_FLOOR_BYTES - bytes;
        let mut filler = std::fs::File::create(dir.join("somebody-elses")).unwrap();
        filler.write_all(&vec![7; surplus as usize]).unwrap();
    };
    let client = cluster.client_with(ClientOptions {
        deadline: std::time::Duration::from_secs(5),
        ..ClientOptions::default()
    });
    let session = Session::new(kafka, &cluster);
    Box::pin(small_disk::run(seed, &session, &client, leave_free)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java and root"]
async fn long_a_full_topic_is_written_on_after_its_move_onto_a_small_disk() {
    let kafka = start_brokers(1);
    for seed in 1..3 {
        assert_eq!(
            move_onto_small_disk(seed, &kafka).await,
            Ok(()),
            "seed {seed}"
        );
    }
}
