//! Three of Java's share consumers work on one partition, whose leader is killed again and again.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use imprint_client::ProducerOptions;
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_corpus::eventually;
use tokio::sync::oneshot;

use super::support::{Process, java, produce_numbers};

const MEMBERS: [&str; 3] = ["implicit", "explicit", "renewing"];
/// The line that the test adds to the events before each kill.
const KILL: &str = "kill";

/// An offset according to the members' events.
#[derive(Default)]
struct Offset {
    reads: usize,
    releases: usize,
    renewals: usize,
    /// By whom, and after how many kills.
    accepted: Option<(String, usize)>,
}

/// Checks the events so far. A member may still report what a dead leader gave it, but only until the next kill.
fn replay(events: &Path) -> BTreeMap<u64, Offset> {
    let events = std::fs::read_to_string(events).expect("our own file");
    let (mut offsets, mut kills) = (BTreeMap::<u64, Offset>::new(), 0);
    for line in events[..events.rfind('\n').unwrap_or(0)].lines() {
        let [member, event, _, offset] = line.split(' ').collect::<Vec<_>>()[..] else {
            assert_eq!(line, KILL);
            kills += 1;
            continue;
        };
        let offset = offsets.entry(offset.parse().expect("a number"));
        let offset = offset.or_default();
        match (event, &offset.accepted) {
            ("read", Some((by, at))) if by == member || *at < kills => {
                panic!("{line}, after {kills} kills: {by} accepted it after {at}")
            }
            ("ACCEPT", Some(earlier)) => panic!("{line}: accepted before, by {earlier:?}"),
            ("ACCEPT", None) => offset.accepted = Some((member.into(), kills)),
            ("read", _) => offset.reads += 1,
            ("RELEASE", _) => offset.releases += 1,
            ("RENEW", _) => offset.renewals += 1,
            _ => panic!("{line}"),
        }
    }
    offsets
}

/// Waits until each member has accepted a record that is yet to be sent.
async fn wait_progress(events: &Path, sent: &AtomicU64) {
    let first = sent.load(Relaxed);
    for member in MEMBERS {
        eventually!(format!("{member} accepts a new record"), {
            let offsets = replay(events);
            let mut accepted = offsets.range(first..).flat_map(|(_, one)| &one.accepted);
            accepted.any(|(by, _)| by == member)
        })
        .await;
    }
}

async fn work_across(kills: usize) {
    let mut cluster = Cluster::start_kafka(&[("IMPRINT_BALANCE_LEADERS", "false")]).await;
    cluster
        .wait_version(imprint_node_base::version::LATEST)
        .await;
    cluster.create_topic("t", &[]).await;
    let options = ProducerOptions {
        delivery_timeout: PATIENCE,
        ..ProducerOptions::default()
    };
    let producer = cluster.client().producer("t", options).await;
    let (sent, (stop, stopped)) = (Arc::new(AtomicU64::new(0)), oneshot::channel());
    let producing = produce_numbers(producer.expect("a producer"), Arc::clone(&sent), stopped);
    let producing = tokio::spawn(producing);

    let events = &cluster.dir().join("events");
    let file = File::options().create(true).append(true).open(events);
    let mut file = file.expect("a writable directory");
    let arguments = ["ShareWorker", &cluster.kafka_bootstrap(), "t", "g"];
    let _members = Process::spawn(java().args(arguments).arg(events), "");
    wait_progress(events, &sent).await;
    for _ in 0..kills {
        let leader = cluster.leader_of("t").await;
        let marked = file.write_all(format!("{KILL}\n").as_bytes());
        marked.expect("written");
        cluster.kill(leader);
        wait_progress(events, &sent).await;
        cluster.start_node(leader);
        cluster.wait_ready().await;
    }

    stop.send(()).expect("it is producing");
    producing.await.expect("no panic");
    let sent = sent.load(Relaxed);
    eventually!("all is delivered, and again if released", {
        let offsets = replay(events);
        offsets.keys().copied().eq(0..sent) && offsets.values().all(|one| one.reads > one.releases)
    })
    .await;
    eventually!("all is accepted", {
        let described = cluster.client().queues().describe("g").await;
        let partitions = described.unwrap_or_default().partitions;
        let state = partitions.first().map(|one| (one.backlog, one.accepted));
        eventually::check(state, |state| *state == Some((Some(0), sent)))
    })
    .await;
    let offsets = replay(events);
    let sum = |count: fn(&Offset) -> usize| offsets.values().map(count).sum::<usize>();
    let (releases, renewals) = (sum(|one| one.releases), sum(|one| one.renewals));
    eprintln!(
        "{kills} kills, {sent} records, {} deliveries, {} confirmed acceptances, {releases} releases, {renewals} renewals",
        sum(|one| one.reads),
        sum(|one| one.accepted.is_some().into())
    );
    assert!(releases > 0 && renewals > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn all_is_delivered_and_nothing_accepted_comes_again_across_2_kills() {
    work_across(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_all_is_delivered_and_nothing_accepted_comes_again_across_20_kills() {
    work_across(20).await;
}
