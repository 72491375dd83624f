//! The gaps that the release of logical version 8 left.

use imprint_cluster_tests::cluster::binary;
use imprint_cluster_tests::fixture::transactions::store;

use super::{VERSION_8, binary_in};
use crate::give_up::{create, give_up_with, lone_node, produce, producer, read, stored, wait_read};
use crate::mirror::ok;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn the_gaps_of_version_8_read_the_same() {
    let mut cluster = lone_node(binary_in(VERSION_8)).await;
    let group = create(&cluster, "t", "").await;
    let mut producer = producer(&cluster, "id").await;
    for (text, commit) in [
        ("first", true),
        ("aborted", false),
        ("lost", true),
        ("last", true),
    ] {
        store(&mut producer, "t", text).await;
        match commit {
            true => producer.commit().await.unwrap(),
            false => producer.abort().await.unwrap(),
        }
    }
    wait_read(&cluster, "t", "first\nlost\nlast\n").await;
    assert_eq!(cluster.stop(1), Some(0));
    let log = stored(&cluster, 1, group);
    // A commit marker, an abort marker, and a record.
    [1, 3, 4].iter().for_each(|at| log[*at].damage());
    give_up_with(&binary_in(VERSION_8), &cluster.node(1).data_dir, group);
    cluster.start_all().await;
    let before = read(&cluster, "t");
    assert!(before.ends_with("last\n"), "{before}");
    assert_eq!(cluster.stop(1), Some(0));

    cluster.use_binary(1, binary());
    cluster.start_all().await;
    assert_eq!(read(&cluster, "t"), before);
    produce(&cluster, "t --transactional-id id", "new\n");
    wait_read(&cluster, "t", &(before + "new\n")).await;
    ok(&cluster, "verify t");
}
