//! Nodes with four workers, whose threads `preload/pauses.c` pauses at random, while replicas move and a topic is deleted and recreated.

use std::collections::BTreeSet;
use std::time::Duration;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::hold::no_panics;
use imprint_cluster_tests::load::{Load, Pace};
use imprint_corpus::eventually;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::audit::{Run, TOPIC, verify, wait_for_progress};
use crate::mirror::ok;
use crate::terms::setting;

/// The topic that is deleted. Its segments roll several times a second.
const BRIEF: &str = "brief";
pub const ROLLING: Pace = Pace {
    payload_bytes: 8000,
    pause: Duration::from_millis(20),
};
/// Bounds a command, and its wait for a move.
const TIMEOUT: &str = "--timeout 2m";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_moves_and_deletions_lose_nothing_and_leave_nothing_behind() {
    let seed = setting("CLUSTER_TESTS_SEED", rand::random::<u32>().into());
    eprintln!("CLUSTER_TESTS_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let cluster = start(&mut random).await;
    let run = |line: String| ok(&cluster, &format!("{line} {TIMEOUT}"));
    let create = || {
        run(format!(
            "topic create {BRIEF} -p 3 --set segment_bytes=64KiB"
        ))
    };
    create();
    let (audit, ledger) = Run::start(&cluster, &[]).await;
    let load = Load::start_paced(&cluster, BRIEF, 2, ROLLING);
    for round in 1..=setting("CLUSTER_TESTS_ROUNDS", 6) {
        eprintln!("round {round}");
        // The load counts by offset, so it cannot tell: each new topic starts at 0 again.
        eventually!(
            "the new topic has several segments",
            cluster.client().offsets(BRIEF, &[0], None).await,
            |offsets| {
                offsets
                    .as_ref()
                    .is_ok_and(|offsets| offsets[0].end_offset > 30)
            }
        )
        .await
        .unwrap();
        for topic in [TOPIC, BRIEF] {
            let to = random.random_range(1..=3);
            run(format!("topic set-replication {topic} 1 --wait"));
            run(format!("topic move {topic} --to {to} --wait"));
        }
        run(format!("topic set-replication {TOPIC} 3 --wait"));
        // The deletion meets the returning replicas at any stage.
        run(format!("topic set-replication {BRIEF} 3"));
        tokio::time::sleep(Duration::from_millis(random.random_range(0..1500))).await;
        run(format!("topic delete {BRIEF} --yes"));
        create();
        wait_for_progress(&ledger).await;
    }
    run(format!("topic set-replication {BRIEF} 1 --wait"));
    drop((audit, load));

    verify(&cluster, &ledger, &[], 0, "passed");
    wait_healthy(&cluster).await;
    ok(&cluster, &format!("verify {TIMEOUT}"));
    wait_for_own_directories(&cluster).await;
    no_panics(&cluster);
    for id in 1..=3 {
        let pauses = std::fs::read_to_string(tally(&cluster, id)).unwrap();
        let counts = ['t', 'f'].map(|cause| pauses.matches(cause).count());
        eprintln!("node {id}: {counts:?} pauses by the timer and before file system calls");
        assert!(!counts.contains(&0));
    }
}

async fn start(random: &mut StdRng) -> Cluster {
    let mut cluster = Cluster::prepare().await;
    let library = cluster.compile_preload("pauses");
    for id in 1..=3 {
        cluster.set(&[
            ("IMPRINT_WORKER_THREADS", "4"),
            ("LD_PRELOAD", &library),
            ("PAUSES_SEED", &random.random::<u64>().to_string()),
            ("PAUSES_FILE", &tally(&cluster, id)),
        ]);
        cluster.start_node(id);
    }
    cluster.wait_ready().await;
    cluster
}

fn tally(cluster: &Cluster, id: u64) -> String {
    format!("{}/pauses-{id}", cluster.dir().display())
}

pub async fn wait_healthy(cluster: &Cluster) {
    eventually!(
        "the cluster is healthy",
        cluster.imprint(&["cluster", "health"]),
        |output| output.status.success()
    )
    .await;
}

/// Waits until each node has a directory for the controller and for each of its replicas, and no other.
async fn wait_for_own_directories(cluster: &Cluster) {
    let topics = cluster.client().admin().list_topics().await.unwrap();
    for node in &cluster.nodes {
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let held = partitions.filter(|one| {
            one.replicas
                .iter()
                .any(|replica| replica.node_id == node.id)
        });
        let groups = held.map(|partition| partition.partition_id).chain([0]);
        let expected = BTreeSet::from_iter(groups.map(|group| format!("{group:020}")));
        eventually!(format!("node {} has only {expected:?}", node.id), {
            let entries = std::fs::read_dir(node.data_dir.join("groups")).unwrap();
            eventually::check(
                BTreeSet::from_iter(
                    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()),
                ),
                |found| *found == expected,
            )
        })
        .await;
    }
}
