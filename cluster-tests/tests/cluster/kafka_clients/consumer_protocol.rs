//! Kafka's console consumer with `group.protocol=consumer`, and `kafka-consumer-groups` on its group.

use std::collections::BTreeSet;

use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;

use imprint_cluster_tests::fixture::consumer_protocol;

use super::support::{Process, committed, create_partitioned, describe, kcat, run, tool};
use super::tools::{CONSUMER, GROUPS, assert_has, output};

const GROUP: &str = "app";

async fn cluster() -> Cluster {
    let cluster =
        Cluster::start_kafka(&[("IMPRINT_KAFKA_CONSUMER_HEARTBEAT_INTERVAL", "200ms")]).await;
    cluster
        .wait_version(imprint_node_base::version::LATEST)
        .await;
    create_partitioned(&cluster, "t").await;
    cluster
}

/// Writes one message to each partition.
async fn produce(cluster: &Cluster, round: usize) {
    for partition in ["0", "1", "2"] {
        let mut kcat = kcat(&cluster.kafka_bootstrap());
        let message = format!("{round}-{partition}\n");
        run(kcat.args(["-P", "-t", "t", "-p", partition]), &message).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn the_console_consumer_subscribes_by_pattern_and_follows_an_offset_reset() {
    let cluster = &cluster().await;
    produce(cluster, 0).await;
    let consume = "--include t.* --group app --from-beginning --max-messages 3 --command-property group.protocol=consumer";
    assert_eq!(
        output(cluster, CONSUMER, consume).await.split(' ').count(),
        3
    );
    let listed = output(cluster, GROUPS, "--list --type consumer --state").await;
    assert_has(&listed, "app Consumer Empty");
    let reset = "--reset-offsets --group app --topic t:1 --to-earliest --execute";
    output(cluster, GROUPS, reset).await;
    assert_eq!(committed(cluster, GROUP).await, 2);
    assert_has(
        &output(cluster, GROUPS, "--delete --group app").await,
        "was successful",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn long_a_rolling_change_of_protocol_and_back_delivers_each_message_once() {
    let cluster = &cluster().await;
    let (mut consumers, mut stopped) = (Vec::new(), Vec::new());
    // Each round starts a consumer. From the third on, the oldest stops first.
    let cooperative =
        "partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor";
    let rounds = [
        (cooperative, "cooperative-sticky"),
        ("group.protocol=consumer", "uniform"),
        ("group.protocol=classic", "uniform"),
        ("group.protocol=classic", "range"),
    ];
    for (round, (property, assignor)) in rounds.into_iter().enumerate() {
        if consumers.len() == 2 {
            let mut oldest: Process = consumers.remove(0);
            oldest.stop().await;
            stopped.push(oldest);
        }
        let line = format!(
            "{CONSUMER} --topic t --group {GROUP} --from-beginning --command-property {property} \
             --command-property client.id=round{round} --command-property auto.commit.interval.ms=200"
        );
        consumers.push(Process::spawn(&mut tool(cluster, &line), ""));
        eventually!(
            "every member has partitions",
            describe(cluster, GROUP).await,
            |group| {
                (&*group.kafka_state, &*group.kafka_protocol) == ("Stable", assignor)
                    && group.members.len() == consumers.len()
                    && group.members.iter().all(|one| !one.partitions.is_empty())
            }
        )
        .await;
        produce(cluster, round).await;
        let total = 3 * (round as u64 + 1);
        eventually!(
            "all is committed",
            committed(cluster, GROUP).await,
            |committed| *committed == total
        )
        .await;
        if round == 1 {
            let members = output(
                cluster,
                GROUPS,
                "--describe --group app --members --verbose",
            )
            .await;
            for expected in [
                "round0",
                "round1",
                "TARGET-ASSIGNMENT",
                "UPGRADED",
                "true",
                "false",
            ] {
                assert_has(&members, expected);
            }
        }
    }
    let printed: String = stopped
        .iter()
        .chain(&consumers)
        .map(Process::stdout)
        .collect();
    let messages: Vec<_> = printed.lines().collect();
    let distinct = BTreeSet::from_iter(&messages).len();
    assert_eq!((messages.len(), distinct), (12, 12), "{printed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebalance_survives_the_loss_of_its_coordinator() {
    let mut cluster = cluster().await;
    consumer_protocol::write(&cluster).await;
    let coordinator = describe(&cluster, "reconciling").await.coordinator_node;
    cluster.kill(coordinator);
    consumer_protocol::check(&cluster).await;
}
