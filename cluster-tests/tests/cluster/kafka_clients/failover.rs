//! Kafka clients while nodes are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::fixture::kafka_group;
use imprint_corpus::eventually;
use serde_json::Value;

use super::support::{Process, cluster_with, committed, describe, kcat, read_natively, run, tool};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_assignments_and_offsets_survive_a_crash_of_all_nodes() {
    let mut cluster = Cluster::start_kafka(&[]).await;
    kafka_group::write(&cluster).await;
    cluster.kill_all();
    cluster.start_all().await;
    kafka_group::check(&cluster).await;
}

/// Waits until each of that many members has partitions, and all three are assigned.
async fn wait_stable(cluster: &Cluster, members: usize) {
    eventually!("the consumer group is stable", {
        let group = describe(cluster, "g").await;
        let owners: BTreeSet<_> = group
            .partitions
            .iter()
            .map(|one| one.owner.as_str())
            .collect();
        let heard = group
            .members
            .iter()
            .all(|member| member.last_heartbeat_ms.is_some());
        group.kafka_state == "Stable" && heard && owners.len() == members && !owners.contains("")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs kcat"]
async fn neither_a_new_coordinator_nor_a_static_restart_rebalances_a_cooperative_group() {
    let mut cluster = cluster_with("t").await;
    let bootstrap = cluster.kafka_bootstrap();
    let member = |name: &str| {
        let arguments = format!(
            "-u -G g -Xpartition.assignment.strategy=cooperative-sticky -Xgroup.instance.id={name} \
             -Xauto.offset.reset=earliest -Xheartbeat.interval.ms=300 -Xauto.commit.interval.ms=300 t"
        );
        Process::spawn(kcat(&bootstrap).args(arguments.split_whitespace()), "")
    };
    let first = member("first");
    wait_stable(&cluster, 1).await;
    let second = member("second");
    wait_stable(&cluster, 2).await;
    let before = describe(&cluster, "g").await;
    let shown = String::from_utf8(cluster.imprint_ok(&["group", "describe", "g"])).expect("text");
    assert!(
        shown.contains("Stable cooperative-sticky") && shown.contains("second"),
        "{shown}"
    );

    cluster.kill(before.coordinator_node);
    wait_stable(&cluster, 2).await;
    drop(first);
    let first = member("first");
    for partition in ["0", "1", "2"] {
        run(
            kcat(&bootstrap).args(["-P", "-t", "t", "-p", partition]),
            "m\n",
        )
        .await;
    }
    eventually!(
        "all is committed",
        committed(&cluster, "g").await,
        |committed| *committed == 3
    )
    .await;
    assert_eq!(first.stdout() + &second.stdout(), "m\nm\nm\n");
    assert_eq!(describe(&cluster, "g").await.generation, before.generation);
}

/// The events of one name that a verifiable client has printed.
fn events(process: &Process, name: &str) -> Vec<Value> {
    let (output, name) = (process.stdout(), format!("\"name\":\"{name}\""));
    let lines = output.lines().filter(|line| line.contains(&name));
    lines
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect()
}

/// Partition and offset, and the number in `field`.
fn record(event: &Value, field: &str) -> ((u64, u64), u64) {
    let number = |name: &str| event[name].as_u64().expect("a number");
    let value = event[field].as_str().and_then(|text| text.parse().ok());
    (
        (number("partition"), number("offset")),
        value.expect("a numbered record"),
    )
}

/// Waits until the consumers have committed further in partition 0.
async fn wait_progress(cluster: &Cluster) {
    let offset = async || {
        describe(cluster, "g")
            .await
            .partitions
            .first()
            .and_then(|one| one.next_offset)
    };
    let mut first = None;
    eventually!("records are produced, consumed and committed", {
        tokio::time::sleep(Duration::from_millis(200)).await;
        offset()
            .await
            .is_some_and(|now| now > *first.get_or_insert(now) + 50)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_verifiable_clients_lose_repeat_and_reorder_nothing_across_20_leader_kills() {
    let mut cluster = cluster_with("t").await;
    let spawn = |line: &str| {
        Process::spawn(
            &mut tool(&cluster, &format!("org.apache.kafka.tools.{line}")),
            "",
        )
    };
    let consumers = [(); 2].map(|()| spawn("VerifiableConsumer --topic t --group-id g --verbose"));
    wait_stable(&cluster, 2).await;
    // The tool turns retries off, and with them idempotence. This restores the producer's defaults.
    let config = cluster.dir().join("producer.properties");
    std::fs::write(&config, format!("retries={}\n", i32::MAX)).expect("a writable directory");
    let mut producer = spawn(&format!(
        "VerifiableProducer --topic t --throughput 200 --repeating-keys 30 --producer.config {}",
        config.display()
    ));
    for _ in 0..20 {
        wait_progress(&cluster).await;
        let leader = cluster.leader_of("t").await;
        cluster.kill(leader);
        wait_progress(&cluster).await;
        cluster.start_node(leader);
        cluster.wait_ready().await;
    }
    producer.stop().await;

    let stored = read_natively(&cluster, "t", &[]);
    let stored: BTreeMap<_, _> = stored
        .iter()
        .map(|message| record(message, "payload"))
        .collect();
    let acknowledged = events(&producer, "producer_send_success");
    let acknowledged: BTreeMap<_, _> = acknowledged
        .iter()
        .map(|event| record(event, "value"))
        .collect();
    assert!(
        acknowledged == stored,
        "{} acknowledged, {} stored",
        acknowledged.len(),
        stored.len()
    );
    let values: BTreeSet<u64> = stored.values().copied().collect();
    assert!(
        values.into_iter().eq(0..stored.len() as u64),
        "a record is lost or stored twice"
    );
    assert!(
        stored
            .iter()
            .map(|((partition, _), value)| (partition, value))
            .is_sorted(),
        "records are reordered"
    );

    eventually!(
        "all is committed",
        committed(&cluster, "g").await,
        |committed| *committed == stored.len() as u64
    )
    .await;
    let consumed = consumers
        .iter()
        .flat_map(|consumer| events(consumer, "record_data"));
    let mut consumed: Vec<_> = consumed.map(|event| record(&event, "value")).collect();
    // A stable sort keeps the order of delivery within each partition.
    consumed.sort_by_key(|((partition, _), _)| *partition);
    eprintln!(
        "{} records stored, {} consumed",
        stored.len(),
        consumed.len()
    );
    assert!(
        consumed.into_iter().eq(stored),
        "each record is delivered once, in order"
    );
}
