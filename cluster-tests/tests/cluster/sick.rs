//! One node stays sick while the others serve clients, with default settings.

mod reads;
mod stalls;
mod wide;

use std::time::Duration;

use imprint_client::{NewTopic, v1};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::{Load, Pace};
use imprint_cluster_tests::proxy::MTU;
use imprint_corpus::eventually;

use crate::disk_faults::Fault;

const TOPIC: &str = "events";
/// The harness would otherwise raise it.
const DEFAULT_SLOW_SYNC: (&str, &str) = ("IMPRINT_STORAGE_SLOW_SYNC", "1s");

fn others(node: u64) -> impl Iterator<Item = u64> {
    (1..=3).filter(move |other| *other != node)
}

async fn create_topic(cluster: &Cluster, partitions: u32) -> v1::Topic {
    let new = NewTopic {
        name: TOPIC.into(),
        partitions,
        replication: 3,
        settings: Default::default(),
    };
    let created = cluster.client().admin().create_topic(new).await;
    created.expect("a new topic")
}

/// Node 3 leads the partition, and no balance takes it away.
async fn led_by_node_3() -> (Cluster, v1::Topic) {
    let cluster = Cluster::start().await;
    let topic = create_topic(&cluster, 1).await;
    cluster.imprint_ok(&["leader", "transfer", TOPIC, "--to", "3"]);
    (cluster, topic)
}

fn large_writes(cluster: &Cluster) -> Load {
    let pace = Pace {
        payload_bytes: 2 * MTU,
        pause: Duration::from_millis(10),
    };
    Load::start_paced(cluster, TOPIC, 3, pace)
}

/// Waits until node 1's health and metrics name the cause, and nodes 1 and 2 are ready.
async fn expect_sick_node_3(cluster: &Cluster, words: &str, cause: &str) {
    let series = format!("imprint_node_sick{{node=\"3\",cause=\"{cause}\"}} 1");
    eventually!(series, cluster.metrics(1), |page| page.contains(&series)).await;
    eventually!(words, {
        let health = cluster.imprint_at(1, &["cluster", "health", "--timeout", "3s"]);
        eventually::check(
            String::from_utf8_lossy(&health.stdout).into_owned(),
            |text| !health.status.success() && text.contains(&format!("node 3 {words}")),
        )
    })
    .await;
    for node in others(3) {
        let ready = cluster.imprint_at(node, &["cluster", "wait-ready", "--local"]);
        assert!(ready.status.success(), "{ready:?}");
    }
}

async fn heal_and_audit(mut cluster: Cluster, topic: &v1::Topic, load: Load) {
    cluster.links.heal();
    cluster.wait_ready().await;
    hold_audit(&cluster, topic, &load.finish().await).await;
    cluster.imprint_ok(&["cluster", "wait-ready", "--timeout", "60s"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sleeping_leader_that_cannot_dial_is_replaced() {
    let (cluster, topic) = led_by_node_3().await;
    tokio::time::sleep(Duration::from_secs(7)).await;
    others(3).for_each(|other| cluster.links.block(3, other));
    let load = large_writes(&cluster);
    load.wait_for(50).await;
    expect_sick_node_3(
        &cluster,
        "accepts connections but makes none",
        "cannot_dial",
    )
    .await;
    // Each run starts at a random server.
    let health = || {
        cluster
            .imprint(&["cluster", "health", "--timeout", "3s"])
            .stdout
    };
    std::thread::scope(|scope| {
        for run in [(); 12].map(|()| scope.spawn(health)) {
            let text = String::from_utf8(run.join().expect("it runs")).expect("text");
            assert!(text.contains("node 3 accepts connections"), "{text}");
        }
    });
    heal_and_audit(cluster, &topic, load).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_large_packets_are_lost_is_replaced() {
    let (cluster, topic) = led_by_node_3().await;
    let load = large_writes(&cluster);
    load.wait_for(20).await;
    for other in others(3) {
        cluster.links.limit_packets(3, other, MTU);
        cluster.links.limit_packets(other, 3, MTU);
    }
    load.wait_for(50).await;
    // Only a node with something large to send finds the cause.
    cluster.imprint_ok(&["leader", "transfer", TOPIC, "--to", "1"]);
    let words = "answers small messages but not large ones";
    expect_sick_node_3(&cluster, words, "loses_large_messages").await;
    heal_and_audit(cluster, &topic, load).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_nodes_that_reach_only_the_third_one_gives_way() {
    let (cluster, topic) = led_by_node_3().await;
    let load = large_writes(&cluster);
    cluster.links.cut(2, 3);
    expect_sick_node_3(
        &cluster,
        "cannot reach a node that others reach",
        "partly_cut",
    )
    .await;
    eventually!(
        "another node leads",
        cluster.leader_of(TOPIC).await,
        |now| *now != 3
    )
    .await;
    load.wait_for(50).await;
    heal_and_audit(cluster, &topic, load).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace and root"]
async fn the_leaders_of_a_slow_disk_spread_and_do_not_return_at_once() {
    let cluster =
        Cluster::start_with(&[DEFAULT_SLOW_SYNC, ("IMPRINT_BALANCE_INTERVAL", "1s")]).await;
    let topic = create_topic(&cluster, 30).await;
    let load = Load::start(&cluster, TOPIC, 2);
    let count = async |node| {
        let admin = cluster.client().admin();
        let partitions = admin.describe_partitions(TOPIC).await.unwrap_or_default();
        partitions
            .iter()
            .filter(|one| one.leader_node == node)
            .count()
    };
    eventually!("node 3 leads a third", count(3).await, |count| *count == 10).await;
    cluster.imprint_ok(&["leader", "balance", "off"]);
    let fault = Fault::inject(cluster.pid(3), "delay_enter=3000000");
    let (on_node_1, _) = eventually!(
        "the others lead all",
        (count(1).await, count(2).await),
        |led| led.0 + led.1 == 30
    )
    .await;
    assert!((12..=18).contains(&on_node_1), "{on_node_1} of 30");
    expect_sick_node_3(&cluster, "has a slow disk", "slow_disk").await;

    drop(fault);
    cluster.imprint_ok(&["leader", "balance", "on"]);
    eventually!("the disk recovers", cluster.metrics(3), |page| {
        page.contains("imprint_disk_slow 0")
    })
    .await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(count(3).await, 0, "the quiet period has not passed");
    hold_audit(&cluster, &topic, &load.finish().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_cut_link_gets_no_replicas_and_no_leaders_soon_after() {
    let mut cluster = Cluster::prepare_growing(4, 0).await;
    cluster.set(&[("IMPRINT_BALANCE_INTERVAL", "300ms")]);
    cluster.start_all().await;
    create_topic(&cluster, 8).await;
    let leaders = async || {
        let status = cluster.client().admin().replication_status().await.ok()?;
        (status.leaderless_partitions == 0).then(|| status.nodes[3].leaders)
    };
    eventually!("node 4 leads", leaders().await, |leaders| {
        *leaders > Some(0)
    })
    .await;
    cluster.links.cut(3, 4);
    let series = "imprint_node_sick{node=\"4\",cause=\"partly_cut\"} 1";
    eventually!(series, cluster.metrics(1), |page| page.contains(series)).await;
    eventually!("node 4 gives way", leaders().await, |leaders| {
        *leaders == Some(0)
    })
    .await;
    let created = cluster.imprint_at(1, &["topic", "create", "new", "-p", "4"]);
    assert!(created.status.success(), "{created:?}");
    let topic = cluster
        .client()
        .admin()
        .get_topic("new")
        .await
        .expect("it exists");
    let mut replicas = topic.partitions.iter().flat_map(|one| &one.replicas);
    assert!(replicas.all(|one| one.node_id != 4), "{topic:?}");

    // A node looks at itself once a second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.links.heal();
    eventually!("node 4 is well", cluster.metrics(1), |page| {
        !page.contains(series)
    })
    .await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(leaders().await, Some(0), "the quiet period has not passed");
}
