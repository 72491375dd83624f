//! A state machine whose log is cut uses nothing again.

use std::fs;

use imprint_client::v1;
use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::tamper::files_below;

use super::{create, give_up, lone_node, numbers, produce, read, stored, wait_healthy, wait_read};
use crate::mirror::{ok, says};

/// Damages the entry of a state machine that is the `nth` with this text. Returns its Raft group.
fn damage_entry(cluster: &Cluster, node: u64, text: &str, nth: usize) -> u64 {
    let dirs = fs::read_dir(cluster.node(node).data_dir.join("groups")).unwrap();
    let groups = dirs.map(|dir| dir.unwrap().file_name().to_str().unwrap().parse().unwrap());
    let mut entries = groups
        .flat_map(|group| stored(cluster, node, group))
        .filter(|it| it.contains(text));
    let entry = entries.nth(nth).expect("an entry");
    entry.damage();
    entry.batch.header().partition_id
}

async fn cut(cluster: &mut Cluster, text: &str, nth: usize) {
    assert_eq!(cluster.stop(1), Some(0));
    let group = damage_entry(cluster, 1, text, nth);
    give_up(cluster, 1, group);
    cluster.start_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_commit_after_a_cut_of_the_coordinator_is_read() {
    let mut cluster = lone_node(binary()).await;
    create(&cluster, "t", "").await;
    for number in 0..12 {
        if number == 6 {
            wait_read(&cluster, "t", &numbers(0..6)).await;
            cut(&mut cluster, "payments", 3).await;
        }
        produce(
            &cluster,
            "t --transactional-id payments",
            &format!("{number}\n"),
        );
    }
    wait_read(&cluster, "t", &numbers(0..12)).await;
    wait_healthy(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_the_controller_has_lost_goes_to_quarantine_and_no_other_gets_its_id() {
    let mut cluster = lone_node(binary()).await;
    let lost = create(&cluster, "salaries", "").await;
    produce(&cluster, "salaries", &numbers(0..100));
    cut(&mut cluster, "salaries", 0).await;
    let new = create(&cluster, "public", "").await;
    assert_eq!(read(&cluster, "public"), "");
    assert!(new > lost);
    let quarantine = cluster.node(1).data_dir.join("quarantine");
    imprint_corpus::eventually!("the orphan is kept", files_below(&quarantine), |files| {
        let mut names = files.iter().map(|file| file.to_string_lossy());
        names.any(|name| {
            name.contains(&format!("{lost}-unknown-to-controller")) && name.ends_with(".seg")
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_schema_gets_the_id_of_one_that_was_cut_off() {
    let mut cluster = lone_node(binary()).await;
    let mut ids = Vec::new();
    for subject in ["kept", "vanished", "new"] {
        if subject == "new" {
            cut(&mut cluster, "vanished", 0).await;
        }
        let text = format!(r#"{{"type":"record","name":"{subject}","fields":[]}}"#);
        let schema = Some(v1::Schema {
            text,
            ..Default::default()
        });
        let request = v1::RegisterSchemaRequest {
            subject: subject.into(),
            schema,
            ..Default::default()
        };
        ids.push(
            cluster
                .client()
                .schemas()
                .register(request)
                .await
                .unwrap()
                .version
                .unwrap()
                .id,
        );
    }
    assert!(ids[0] < ids[1] && ids[1] < ids[2], "{ids:?}");
    assert!(ok(&cluster, "schema list").contains("kept"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_other_replicas_follow_a_cut_on_one() {
    let mut cluster = Cluster::start().await;
    create(&cluster, "t", "-r 3").await;
    produce(&cluster, "t", &numbers(0..3));
    for offset in 1..=3 {
        ok(
            &cluster,
            &format!("group seek billing t --to {offset} --yes"),
        );
    }
    ok(&cluster, "verify");
    (1..=3).for_each(|node| assert_eq!(cluster.stop(node), Some(0)));
    let groups = [1, 2, 3].map(|node| damage_entry(&cluster, node, "billing", 1));
    give_up(&cluster, 2, groups[1]);

    cluster.start_all().await;
    wait_healthy(&cluster).await;
    assert_eq!(ok(&cluster, "consume t --group billing -e"), numbers(1..3));
    ok(&cluster, "verify");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_is_cut_before_a_node_joined_goes_on_after_a_forced_recovery() {
    let mut cluster = Cluster::prepare_growing(1, 2).await;
    cluster.start_all().await;
    create(&cluster, "kept", "").await;
    produce(&cluster, "kept", &numbers(0..10));
    create(&cluster, "salaries", "").await;
    for node in [2, 3] {
        cluster.add_node(node, 1);
    }
    _ = imprint_corpus::eventually!(
        "all three vote",
        cluster.client().admin().list_members().await,
        |members| {
            members
                .as_ref()
                .is_ok_and(|all| all.iter().filter(|it| it.controller_voter).count() == 3)
        }
    )
    .await;
    ok(&cluster, "verify");
    (1..=3).for_each(|node| assert_eq!(cluster.stop(node), Some(0)));
    (1..=3).for_each(|node| _ = damage_entry(&cluster, node, "salaries", 0));
    let dir = |node| cluster.node(node).data_dir.display().to_string();
    says(
        &cluster,
        &format!("log repair {} --give-up 0 --dry-run", dir(2)),
        2,
        "joined the cluster after",
    );
    says(
        &cluster,
        &format!("log repair {} --give-up 0 --dry-run", dir(1)),
        0,
        "imprint cluster recover",
    );
    give_up(&cluster, 1, 0);
    ok(&cluster, &format!("cluster recover {} --yes", dir(1)));

    cluster.start_node(1);
    wait_read(&cluster, "kept", &numbers(0..10)).await;
    produce(&cluster, "kept", "10\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_restore_after_a_cut_keeps_its_transactions() {
    let mut cluster = lone_node(binary()).await;
    create(&cluster, "t", "").await;
    let lines = format!("{:10000}\n", 0).repeat(7);
    produce(&cluster, "t --transactional-id payments --batch 1", &lines);
    wait_read(&cluster, "t", &lines).await;
    let vault = cluster.dir().join("vault").display().to_string();
    ok(&cluster, &format!("backup {vault}"));
    cut(&mut cluster, "payments", 0).await;
    ok(
        &cluster,
        &format!("restore {vault} --topic t --as restored --max-rate 10KiB"),
    );
    assert!(read(&cluster, "restored") == lines);
}
