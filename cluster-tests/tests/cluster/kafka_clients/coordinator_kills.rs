//! Java, librdkafka and franz-go share a group in the consumer protocol, whose coordinator is killed in one rebalance after another.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use imprint_client::{NewMessage, NewTopic, Producer, ProducerOptions, v1};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_corpus::eventually;
use tempfile::NamedTempFile;
use tokio::sync::oneshot;

use super::round_trip::python;
use super::support::{Process, describe, installed, java};

const PARTITIONS: usize = 6;
const CLIENTS: usize = 3;
/// No client's default. Only in the consumer protocol does the server set it.
const SESSION_MS: u32 = 41_000;

/// Each client in turn.
fn spawn_member(cluster: &Cluster, number: usize, events: &Path) -> Process {
    let (client, mut command, program) = match number % CLIENTS {
        0 => ("java", java(), Some("Member")),
        1 => ("librdkafka", python("member.py"), None),
        _ => {
            let go = Command::new(installed("go").join("client"));
            ("franz-go", go, Some("member"))
        }
    };
    let (bootstrap, name) = (cluster.kafka_bootstrap(), format!("{client}-{number}"));
    command.args(program).args([&*bootstrap, "t", "g", &*name]);
    Process::spawn(command.arg(events), "")
}

/// A partition according to the members' events.
#[derive(Default)]
struct Partition {
    owner: Option<String>,
    /// Every offset below was read.
    read: u64,
    assignments: usize,
}

/// Checks the events so far. All members append to one file, so it has them in the order in which they happened.
fn replay(events: &Path) -> [Partition; PARTITIONS] {
    let events = std::fs::read_to_string(events).expect("our own file");
    let mut partitions = <[Partition; PARTITIONS]>::default();
    for line in events[..events.rfind('\n').unwrap_or(0)].lines() {
        let words: Vec<_> = line.split(' ').collect();
        let number = |at: usize| words[at].parse::<u64>().expect("a number");
        let (member, partition) = (words[0], &mut partitions[number(2) as usize]);
        let expected = (words[1] != "assigned").then_some(member);
        assert_eq!(partition.owner.as_deref(), expected, "the owner at: {line}");
        match words[1] {
            "assigned" => {
                partition.owner = Some(member.into());
                partition.assignments += 1;
            }
            "revoked" => partition.owner = None,
            "read" => {
                let next = partition.read;
                assert!(number(3) <= next, "offset {next} is skipped at: {line}");
                partition.read = next.max(number(3) + 1);
            }
            _ => panic!("a member was dropped from the group: {line}"),
        }
    }
    partitions
}

/// The file of the members' events. If the test fails, it prints each member's last ones.
struct Events(NamedTempFile);

impl Drop for Events {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let events = std::fs::read_to_string(self.0.path()).unwrap_or_default();
            let mut by_member = BTreeMap::<_, Vec<_>>::new();
            for (member, event) in events.lines().filter_map(|line| line.split_once(' ')) {
                let all = by_member.entry(member).or_default();
                all.pop_if(|last: &mut &str| last.starts_with("read") && event.starts_with("read"));
                all.push(event);
            }
            for (member, all) in by_member {
                eprintln!("{member}: {:?}", &all[all.len().saturating_sub(10)..]);
            }
        }
    }
}

/// Waits for a state of the group, and prints how the coordinator's view changes meanwhile. Returns the coordinator.
async fn wait_group(
    cluster: &Cluster,
    what: &str,
    holds: impl Fn(&v1::GroupDescription) -> bool,
) -> u64 {
    let (began, mut coordinator, mut printed) = (Instant::now(), 0, String::new());
    eprintln!("waiting until {what}");
    eventually!(what, {
        let group = describe(cluster, "g").await;
        coordinator = group.coordinator_node;
        let mut view = format!(
            "node {coordinator}, epoch {}, {}",
            group.generation, group.kafka_state
        );
        for member in &group.members {
            assert_eq!(member.session_timeout_ms, SESSION_MS, "{member:?}");
            let owned = Vec::from_iter(member.partitions.iter().map(|one| one.partition));
            let is_heard = member.last_heartbeat_ms.is_some_and(|ms| ms < 5_000);
            let silent = if is_heard { "" } else { " (silent)" };
            view += &format!("; {} {owned:?}{silent}", member.client);
        }
        if view != printed {
            eprintln!("{:.1?}: {view}", began.elapsed());
            printed = view;
        }
        holds(&group)
    })
    .await;
    coordinator
}

/// Waits until every client has its share, and has read further in each of its partitions. Each must also have found the
/// coordinator: Java and librdkafka try only once to leave.
async fn wait_settled(cluster: &Cluster, events: &Path) {
    wait_group(cluster, "the group is stable", |group| {
        (&*group.kafka_state, &*group.kafka_protocol) == ("Stable", "uniform")
            && group.members.len() == CLIENTS
            && group
                .members
                .iter()
                .all(|one| one.last_heartbeat_ms.is_some())
    })
    .await;
    let before = replay(events);
    eventually!("every partition is read further", {
        let mut partitions = replay(events).into_iter().zip(&before);
        partitions.all(|(now, before)| now.read > before.read)
    })
    .await;
}

/// Returns how many messages each partition got.
async fn produce(producer: Producer, mut stop: oneshot::Receiver<()>) -> u64 {
    let mut sent = 0;
    while stop.try_recv().is_err() {
        for partition in 0..PARTITIONS as u32 {
            let message = NewMessage {
                partition: Some(partition),
                ..NewMessage::default()
            };
            drop(producer.send(message).await.expect("accepted"));
        }
        sent += 1;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    producer.close().await.expect("no write fails");
    sent
}

/// In each round the oldest member leaves and a new one joins. The coordinator dies right after one or the other.
async fn consume_across(kills: usize) {
    let session = format!("{SESSION_MS}ms");
    let mut cluster = Cluster::start_kafka(&[
        // librdkafka gives up on a heartbeat after one interval.
        ("IMPRINT_KAFKA_CONSUMER_HEARTBEAT_INTERVAL", "1s"),
        ("IMPRINT_KAFKA_CONSUMER_SESSION_TIMEOUT", &session),
        // A member whose leave is lost stays for one session, and each new coordinator starts that anew.
        ("IMPRINT_BALANCE_LEADERS", "false"),
    ])
    .await;
    cluster
        .wait_version(imprint_node_base::version::LATEST)
        .await;
    let client = cluster.client();
    let topic = NewTopic {
        name: "t".into(),
        partitions: PARTITIONS as u32,
        replication: 3,
        settings: Default::default(),
    };
    let created = client.admin().create_topic(topic).await;
    created.expect("a new topic");
    let options = ProducerOptions {
        delivery_timeout: PATIENCE,
        ..ProducerOptions::default()
    };
    let producer = client.producer("t", options).await.expect("a producer");
    let (stop, stopped) = oneshot::channel();
    let producing = tokio::spawn(produce(producer, stopped));

    let events = Events(NamedTempFile::new().expect("a temporary file"));
    let events = events.0.path();
    let first = (0..CLIENTS).map(|number| spawn_member(&cluster, number, events));
    let mut members: Vec<_> = first.collect();
    wait_settled(&cluster, events).await;
    for round in 0..kills {
        let kill_at = async |cluster: &mut Cluster, members: usize| {
            let knows = |group: &v1::GroupDescription| group.members.len() == members;
            let coordinator =
                wait_group(cluster, "the coordinator knows of the change", knows).await;
            cluster.kill(coordinator);
            coordinator
        };
        eprintln!("round {round}");
        let mut leaver = members.remove(0);
        leaver.stop().await;
        let mut killed = None;
        if round % 2 == 1 {
            killed = Some(kill_at(&mut cluster, CLIENTS - 1).await);
        }
        members.push(spawn_member(&cluster, CLIENTS + round, events));
        let killed = match killed {
            Some(node) => node,
            None => kill_at(&mut cluster, CLIENTS).await,
        };
        wait_settled(&cluster, events).await;
        cluster.start_node(killed);
        cluster.wait_ready().await;
    }

    stop.send(()).expect("it is producing");
    let sent = producing.await.expect("no panic");
    eventually!(
        "every message is read",
        replay(events).iter().all(|one| one.read == sent)
    )
    .await;
    let moves: usize = replay(events).iter().map(|one| one.assignments - 1).sum();
    eprintln!("{kills} kills, {moves} moves, {sent} messages in each partition");
    assert!(moves >= kills * PARTITIONS / CLIENTS, "{moves} moves");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn no_partition_has_two_owners_and_nothing_is_skipped_across_3_kills() {
    consume_across(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_no_partition_has_two_owners_and_nothing_is_skipped_across_20_kills() {
    consume_across(20).await;
}
