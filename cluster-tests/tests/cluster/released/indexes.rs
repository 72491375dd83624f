//! A release and today's binary take turns with one directory, where each finds the other's index files.

use std::fs;
use std::path::Path;

use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::fixture::transactions::store;
use imprint_cluster_tests::tamper::files_below;

use super::{VERSION_7, VERSION_8, binary_in};
use crate::mirror::ok;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn a_rollback_to_version_7_with_writes_and_a_second_upgrade_serve_the_same_records() {
    take_turns(&binary_in(VERSION_7), "7").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn a_rollback_to_version_8_with_writes_and_a_second_upgrade_serve_the_same_records() {
    take_turns(&binary_in(VERSION_8), "8").await;
}

async fn take_turns(released: &Path, version: &str) {
    let mut cluster = Cluster::prepare_growing(1, 0).await;
    cluster.set(&[("IMPRINT_CLUSTER_MAX_VERSION", version)]);
    let (input, mut expected) = (cluster.dir().join("input"), String::new());
    for turn in 0..6 {
        let program = [released.to_owned(), binary()][turn % 2].clone();
        cluster.use_binary(1, program.clone());
        cluster.start_all().await;
        if turn == 0 {
            let settings = "--set segment_bytes=2MiB --set transactions=true";
            let line = format!("topic create t {settings} --set compression=uncompressed");
            ok(&cluster, &line);
        }
        let client = cluster.client();
        let producer = client.transactional_producer("id", Default::default());
        let mut producer = producer.await.unwrap();
        store(&mut producer, "t", "aborted").await;
        // Each turn seals a segment that the other binary began, or writes over a MiB to it.
        let lines = String::from_iter((0..350).map(|n| format!("{turn} {n:4000}\n")));
        fs::write(&input, &lines).unwrap();
        let line = format!("produce t --batch 8 --file {}", input.display());
        ok(&cluster, &line);
        producer.abort().await.unwrap();
        producer.close().await.unwrap();
        expected += &lines;
        assert!(ok(&cluster, "consume t -e") == expected, "turn {turn}");
        ok(&cluster, "verify t");

        let dir = cluster.node(1).data_dir.clone();
        let files = files_below(&dir);
        let damage = files.iter().map(|path| path.to_string_lossy());
        let mut damage = damage.filter(|it| it.ends_with(".damaged") || it.contains("quarantine"));
        assert_eq!(damage.next(), None);
        if turn >= 3 {
            cluster.kill(1);
            continue;
        }
        assert_eq!(cluster.stop(1), Some(0));
        let mut check = std::process::Command::new(released);
        let checked = check.args(["log", "check"]).arg(&dir).output().unwrap();
        assert!(checked.status.success(), "{checked:?}");
    }
}
