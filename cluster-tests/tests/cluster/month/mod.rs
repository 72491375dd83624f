//! A month of short-lived clients in minutes. `MONTH_PERCENT` scales it down, together with the limits that it reaches.

mod client;

use client::{Client, Consumer, EVENTS, WIDE};
use futures_util::future::join_all;
use imprint_client::{ClientOptions, NewTopic};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_corpus::eventually;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// Each round brings one consumer group, one idempotent producer and [`IDS_PER_ROUND`] transactional ids.
const ROUNDS: u64 = 100_000;
const IDS_PER_ROUND: u64 = 5;
/// Clients that run at a time, each with one request in flight.
const CLIENTS: usize = 200;
const EVENT_PARTITIONS: u32 = 3;
const MAX_NODE_BYTES: u64 = 1 << 30;

fn number_after(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    number.unwrap_or_else(|| panic!("no {name}"))
}

/// A native client whose deadline allows for a loaded machine.
fn patient(cluster: &Cluster) -> imprint_client::Client {
    cluster.client_with(ClientOptions {
        deadline: PATIENCE,
        attempt_timeout: PATIENCE,
        ..ClientOptions::default()
    })
}

async fn start(percent: u64) -> Cluster {
    let mut cluster = Cluster::prepare().await;
    if percent < 100 {
        cluster.set(&[
            (
                "IMPRINT_TRANSACTIONS_MAX_STATE_BYTES",
                &((24 << 20) * percent / 100).to_string(),
            ),
            (
                "IMPRINT_GROUPS_MAX_STATE_BYTES",
                &((32 << 20) * percent / 100).to_string(),
            ),
        ]);
    }
    cluster.enable_kafka();
    cluster.bypass_links();
    cluster.start_all().await;
    cluster.wait_version(4).await;
    for (name, partitions) in [(EVENTS, EVENT_PARTITIONS), (WIDE, 100)] {
        let topic = NewTopic {
            name: name.into(),
            partitions,
            replication: 3,
            settings: [("transactions".into(), "true".into())].into(),
        };
        patient(&cluster).admin().create_topic(topic).await.unwrap();
    }
    cluster
}

async fn come_and_go(client: &mut Client, round: u64) {
    for subtask in 0..IDS_PER_ROUND {
        let name = format!("nightly-flink-job-{subtask}-{round}");
        let partition = (round + subtask) % u64::from(EVENT_PARTITIONS);
        let mut producer = client.producer(Some(&name), partition as i32).await;
        client.write(&mut producer, "passing").await;
    }
    let mut producer = client.producer(None, 0).await;
    client.write(&mut producer, "passing").await;
    let group = format!("console-consumer-{round}");
    if round.is_multiple_of(10) {
        let member = client.join(&group).await;
        client.commit(&member, 1).await;
        client.leave(member).await;
    } else {
        client.commit(&Consumer::standalone(&group), 1).await;
    }
}

#[tokio::test]
#[ignore = "long"]
async fn long_a_month_of_short_lived_clients_harms_no_established_one() {
    let percent =
        std::env::var("MONTH_PERCENT").map_or(100, |text| text.parse().expect("1 to 100"));
    let rounds = ROUNDS * percent / 100;
    let cluster = start(percent).await;
    let mut client = Client::connect(&cluster).await;
    client.find_coordinators().await;
    let mut plain = client.producer(None, 0).await;
    let mut transactional = client.producer(Some("billing"), 0).await;
    let mut idle = client.producer(Some("idle-1"), 0).await;
    client.commit(&Consumer::standalone("stopped"), 7).await;
    let member = client.join("established").await;

    let (started, begun, finished) = (Instant::now(), Cell::new(0_u64), Cell::new(0_u64));
    let passing = (0..CLIENTS).map(async |_| {
        let mut client = Client::connect(&cluster).await;
        while begun.get() < rounds {
            come_and_go(&mut client, begun.replace(begun.get() + 1)).await;
            finished.set(finished.get() + 1);
            if finished.get().is_multiple_of(rounds / 10) {
                println!("{} rounds after {:.0?}", finished.get(), started.elapsed());
            }
        }
    });
    let established = async {
        while finished.get() < rounds {
            client.write(&mut plain, "established").await;
            client.write(&mut transactional, "established").await;
            client.commit(&member, plain.sequence.into()).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::join!(join_all(passing), established);
    client.write(&mut idle, "established").await;
    client.join("stopped").await;

    let groups = patient(&cluster).groups();
    for (group, offset) in [
        ("stopped", 7),
        ("console-consumer-0", 1),
        ("established", plain.sequence as u64),
    ] {
        assert_eq!(
            groups.committed(group, &[]).await.unwrap()[0].next_offset,
            offset,
            "{group}"
        );
    }
    assert_eq!(groups.list().await.unwrap().len() as u64, rounds + 2);
    let expected = [
        (
            "established",
            (plain.sequence + transactional.sequence + idle.sequence) as usize,
        ),
        ("passing", (rounds * (IDS_PER_ROUND + 1)) as usize),
    ];
    eventually!(
        "every record is committed once",
        String::from_utf8(cluster.imprint_ok(&["consume", EVENTS, "-e"])).unwrap(),
        |stored| {
            expected
                .iter()
                .all(|(value, count)| stored.matches(value).count() == *count)
        }
    )
    .await;

    for node in 1..=3 {
        let metrics = cluster.metrics(node);
        let evicted = number_after(&metrics, "imprint_transactional_ids_evicted_total");
        let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(node)));
        let peak_bytes = number_after(&status.unwrap(), "VmHWM:") << 10;
        println!(
            "node {node}: peak {} MiB, {evicted} ids evicted",
            peak_bytes >> 20
        );
        assert!(evicted > 0, "the limit was not reached");
        assert!(peak_bytes <= MAX_NODE_BYTES);
    }
}
