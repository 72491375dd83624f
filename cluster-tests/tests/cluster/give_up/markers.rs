//! A transaction keeps its outcome when its marker is given up.

use imprint_cluster_tests::cluster::binary;
use imprint_cluster_tests::disk;
use imprint_cluster_tests::fixture::transactions::store;
use imprint_corpus::eventually;

use super::{
    create, give_up, lone_node, markers, numbers, produce, producer, read, stored, wait_healthy,
    wait_read,
};
use crate::mirror::ok;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_commit_does_not_show_an_aborted_record_whose_marker_is_lost() {
    let mut cluster = lone_node(binary()).await;
    let group = create(&cluster, "t", "").await;
    let (mut open, mut aborter) = (
        producer(&cluster, "open").await,
        producer(&cluster, "aborter").await,
    );
    store(&mut open, "t", "open").await;
    store(&mut aborter, "t", "aborted").await;
    aborter.abort().await.unwrap();
    eventually!(
        "the marker is written",
        ok(&cluster, "transaction list --open"),
        |open| !open.contains("aborter")
    )
    .await;
    cluster.kill_and_replay(&[1]);
    markers(&cluster, group)[0].damage();
    give_up(&cluster, 1, group);

    cluster.start_all().await;
    store(&mut aborter, "t", "next").await;
    aborter.commit().await.unwrap();
    open.commit().await.unwrap();
    wait_read(&cluster, "t", "open\nnext\n").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_commit_marker_holds_back_nothing_after_a_kill() {
    let mut cluster = lone_node(binary()).await;
    let group = create(&cluster, "t", "").await;
    let (committed, later) = (numbers(0..10), format!("{:1000}\n", 0).repeat(2000));
    produce(&cluster, "t --transactional-id once", &committed);
    wait_read(&cluster, "t", &committed).await;
    produce(&cluster, "t --batch 20", &later);
    cluster.kill_and_replay(&[1]);
    markers(&cluster, group)[0].damage();
    let plan = give_up(&cluster, 1, group);

    cluster.start_all().await;
    assert!(read(&cluster, "t") == committed + &later);
    assert_eq!(plan["gaps"][0]["transactions"][0]["outcome"], "committed");
    wait_healthy(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_compaction_and_a_restore_agree_after_the_last_two_markers_are_lost() {
    let mut cluster = lone_node(binary()).await;
    let group = create(&cluster, "t", "--set cleanup_policy=compact").await;
    let (mut committer, mut aborter) = (
        producer(&cluster, "committer").await,
        producer(&cluster, "aborter").await,
    );
    store(&mut committer, "t", "committed").await;
    store(&mut aborter, "t", "aborted").await;
    aborter.abort().await.unwrap();
    committer.commit().await.unwrap();
    wait_read(&cluster, "t", "committed\n").await;
    assert_eq!(cluster.stop(1), Some(0));
    markers(&cluster, group)
        .iter()
        .for_each(|marker| marker.damage());
    give_up(&cluster, 1, group);

    cluster.start_all().await;
    assert_eq!(read(&cluster, "t"), "committed\n");
    let vault = cluster.dir().join("vault");
    ok(&cluster, &format!("backup {}", vault.display()));
    ok(
        &cluster,
        &format!("restore {} --topic t --as restored", vault.display()),
    );
    assert_eq!(read(&cluster, "restored"), "committed\n");
    ok(&cluster, "topic compact t --wait");
    assert_eq!(read(&cluster, "t"), "committed\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_goes_on_after_the_only_batch_beyond_history_is_given_up() {
    let mut cluster = lone_node(binary()).await;
    let group = create(&cluster, "t", "--set cleanup_policy=compact").await;
    produce(&cluster, "t -K =", "key=old\n");
    ok(&cluster, "topic compact t --wait");
    produce(&cluster, "t -K =", "key=lost\n");
    let data_dir = cluster.node(1).data_dir.clone();
    eventually!(
        "the first segment is deleted",
        disk::segments(&data_dir, group).is_ok_and(|all| all.len() == 1)
    )
    .await;
    assert_eq!(cluster.stop(1), Some(0));
    stored(&cluster, 1, group)[0].damage();
    give_up(&cluster, 1, group);

    cluster.start_all().await;
    produce(&cluster, "t -K =", "key=new\n");
    ok(&cluster, "topic compact t --wait");
    assert_eq!(read(&cluster, "t"), "new\n");
}
