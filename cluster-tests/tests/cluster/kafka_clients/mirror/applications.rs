//! Running applications move from Kafka with nothing skipped or repeated.

use std::collections::BTreeMap;
use std::process::Command;

use imprint_cluster_tests::apache_kafka::ApacheKafka;
use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;

use super::{brisk, dump, spawn_steps, steps};
use crate::kafka_clients::round_trip::python;
use crate::kafka_clients::support::{Process, installed, java, kcat, run};
use crate::mirror::{ok, says, wait_state};

const CLIENTS: [&str; 3] = ["java", "librdkafka", "franz-go"];

/// Each is the only member of the group of its name.
fn spawn_member(client: &str, bootstrap: &str, cluster: &Cluster) -> Process {
    let (mut command, program) = match client {
        "java" => (java(), Some("Member")),
        "librdkafka" => (python("member.py"), None),
        _ => (Command::new(installed("go").join("client")), Some("member")),
    };
    Process::spawn(
        command
            .args(program)
            .args([bootstrap, "events", client, client])
            .arg(cluster.dir().join("events")),
        "",
    )
}

/// The partitions and offsets, sorted.
fn reads(cluster: &Cluster, client: &str) -> Vec<(u32, u64)> {
    let events = std::fs::read_to_string(cluster.dir().join("events")).unwrap();
    let reads = events.lines().filter_map(|line| {
        line.strip_prefix(client)?
            .strip_prefix(" read ")?
            .split_once(' ')
    });
    let mut reads = Vec::from_iter(
        reads.map(|(partition, offset)| (partition.parse().unwrap(), offset.parse().unwrap())),
    );
    reads.sort_unstable();
    reads
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn long_groups_of_each_client_move_while_their_topic_is_written() {
    let (kafka, cluster) = (
        ApacheKafka::start_with(brisk(1)),
        Cluster::start_kafka(&[]).await,
    );
    let (source, here) = (kafka.bootstrap(), cluster.kafka_bootstrap());
    std::fs::write(cluster.dir().join("events"), "").unwrap();
    steps(&source, "create events 3 1").await;
    let mut load = spawn_steps(&source, "load events");
    let members = CLIENTS.map(|client| spawn_member(client, &source, &cluster));
    let classic = |bootstrap: &str| {
        let mut command = kcat(bootstrap);
        command.args([
            "-G",
            "classic",
            "-X",
            "auto.offset.reset=earliest",
            "-u",
            "-f",
            "%p %o\n",
            "events",
        ]);
        command
    };
    let mut first = Process::spawn(&mut classic(&source), "");
    ok(
        &cluster,
        &format!("mirror create old --kafka {source} --topics events"),
    );
    let all_read = async |count| {
        eventually!(
            "each group reads",
            CLIENTS
                .iter()
                .all(|client| reads(&cluster, client).len() >= count)
        )
        .await
    };
    all_read(500).await;
    for group in ["java", "classic"] {
        says(
            &cluster,
            &format!("mirror move-group {group}"),
            1,
            "has members at the source",
        );
    }
    says(&cluster, "mirror promote events", 1, "still reads topic");

    let mut moved = Vec::new();
    for (client, mut member) in CLIENTS.into_iter().zip(members) {
        member.stop().await;
        says(
            &cluster,
            &format!("mirror move-group {client}"),
            0,
            "3 partition(s) of events",
        );
        moved.push(spawn_member(client, &here, &cluster));
    }
    says(
        &cluster,
        "mirror promote events",
        1,
        r#"group "classic" still reads"#,
    );
    first.stop().await;
    ok(&cluster, "mirror move-group classic");
    all_read(reads(&cluster, "java").len() + 500).await;
    load.stop().await;
    ok(&cluster, "mirror promote events");
    steps(&here, "write events 100").await;

    let all = Vec::from_iter(
        dump(&here, &["events"])
            .await
            .into_keys()
            .map(|(_, partition, offset)| (partition, offset)),
    );
    all_read(all.len()).await;
    for client in CLIENTS {
        assert!(
            reads(&cluster, client) == all,
            "{client} skipped or repeated a record"
        );
    }
    let mut rest = classic(&here);
    let read = first.stdout() + &run(rest.arg("-e"), "").await;
    let mut read = Vec::from_iter(read.lines());
    read.sort_unstable();
    assert!(
        read.len() == all.len() && read.is_sorted_by(|a, b| a < b),
        "the classic group skipped or repeated a record"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn long_a_stateful_exactly_once_application_moves_with_its_state() {
    let (kafka, cluster) = (
        ApacheKafka::start_with(brisk(1)),
        Cluster::start_kafka(&[]).await,
    );
    let (source, here) = (kafka.bootstrap(), cluster.kafka_bootstrap());
    let spawn = |bootstrap: &str, state: &str| {
        Process::spawn(
            java()
                .args(["WordCount", bootstrap])
                .arg(cluster.dir().join(state)),
            "",
        )
    };
    let counted = async |least: usize| {
        let counts = || {
            cluster
                .imprint(&["consume", "counts", "-e"])
                .stdout
                .iter()
                .filter(|byte| **byte == b'\n')
                .count()
        };
        eventually!(
            format!("{least} words are counted"),
            counts(),
            |counts| *counts >= least
        )
        .await;
    };
    steps(
        &source,
        "create words 2 1; create counts 2 1; write words 700",
    )
    .await;
    ok(
        &cluster,
        &format!("mirror create old --kafka {source} --topics word*,counts"),
    );
    let mut application = spawn(&source, "there");
    counted(700).await;
    let mut writer = spawn_steps(&source, &["write words 70"; 40].join("; "));
    counted(1000).await;
    application.stop().await;
    assert!(writer.wait().await.success());
    steps(&source, "write words 700; evict word-count").await;

    wait_state(
        &cluster,
        &[
            "word-count-totals-changelog",
            "word-count-totals-repartition",
        ],
        "mirroring",
    )
    .await;
    says(
        &cluster,
        "mirror move-group word-count",
        0,
        "word-count-totals-repartition",
    );
    ok(&cluster, "mirror promote counts word-count-*");
    let _application = spawn(&here, "here");
    counted(4200).await;
    ok(&cluster, "mirror promote words");
    steps(&here, "write words 700").await;
    counted(4900).await;
    let mut counts = BTreeMap::<String, Vec<u64>>::new();
    for record in dump(&here, &["counts"]).await.into_values() {
        let fields = Vec::from_iter(record.split('\t'));
        counts
            .entry(fields[0].to_owned())
            .or_default()
            .push(fields[1].parse().unwrap());
    }
    assert!(
        counts.len() == 7
            && counts
                .values()
                .all(|counts| counts.iter().copied().eq(1..=700)),
        "{counts:?}"
    );
}
