//! What delayed and waiting messages cost, on three nodes.

use std::time::{Duration, Instant, SystemTime};

use futures_util::future::join_all;
use imprint_client::v1::QueueAction::{Accept, Release};
use imprint_cluster_tests::{
    cluster::Cluster,
    fixture::{delays::wait_metric, queues::Member},
};
use tokio::time::sleep;

use super::{NAME, queue_with};
use crate::{memory::peak_bytes, mirror::ok};

async fn produce(member: &Member, count: u64) {
    for from in (0..count).step_by(500) {
        member.produce(from..from + 500).await;
    }
}

/// The nodes' peak resident memory while a worker waits for so many delayed messages.
async fn peak_with_delayed(count: u64) -> u64 {
    let mut cluster = Cluster::start_direct().await;
    produce(&queue_with(&cluster, "--delay 1d"), count).await;
    // Without what the writes took.
    for id in 1..=3 {
        cluster.stop(id);
    }
    cluster.start_all().await;
    let member = Member::new(&cluster, NAME, "idle");
    for _ in 0..50 {
        assert_eq!(member.poll(1).await, []);
    }
    member
        .wait_for("all are delayed", |state| state.delayed == Some(count))
        .await;
    (1..=3).map(|id| peak_bytes(cluster.pid(id))).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark"]
async fn long_bench_queue_memory_with_delayed_messages() {
    let (few, many) = (
        peak_with_delayed(100_000).await,
        peak_with_delayed(1_000_000).await,
    );
    eprintln!(
        "three nodes: {} MiB for 100,000 delayed messages, {} MiB for a million",
        few >> 20,
        many >> 20
    );
    // Less than an offset for each further message, on each node.
    assert!(many < few + 3 * 8 * 900_000, "{few} and {many} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark"]
async fn long_bench_queue_lateness_of_due_messages() {
    const COUNT: usize = 300;
    const WAIT: Duration = Duration::from_secs(2);
    let cluster = Cluster::start_direct().await;
    let member = queue_with(&cluster, "--delay 2s --backoff 2s");
    member.poll(1).await;
    let producing = async {
        for _ in 0..COUNT {
            member.produce(0..1).await;
            sleep(Duration::from_millis(70)).await;
        }
    };
    let (mut delayed, mut retried) = (Vec::new(), Vec::new());
    let working = async {
        let mut released_at = [SystemTime::UNIX_EPOCH; COUNT];
        while retried.len() < COUNT {
            let (messages, now) = (member.poll(100).await, SystemTime::now());
            let lateness = |since: SystemTime| now.duration_since(since + WAIT).expect("not early");
            let (mut first, mut second) = (Vec::new(), Vec::new());
            for one in messages {
                if one.deliveries == 1 {
                    delayed.push(lateness(
                        SystemTime::UNIX_EPOCH + Duration::from_micros(one.timestamp_us),
                    ));
                    released_at[one.offset as usize] = now;
                    first.push(one.offset);
                } else {
                    retried.push(lateness(released_at[one.offset as usize]));
                    second.push(one.offset);
                }
            }
            release_and_accept(&member, &first, &second).await;
        }
    };
    tokio::join!(producing, working);
    for (what, mut times) in [("delay", delayed), ("backoff", retried)] {
        times.sort_unstable();
        eprintln!(
            "late after a {what}: p50 {:?}, p99 {:?}",
            times[COUNT / 2],
            times[COUNT * 99 / 100]
        );
    }
}

async fn release_and_accept(member: &Member, released: &[u64], accepted: &[u64]) {
    for (action, offsets) in [(Release, released), (Accept, accepted)] {
        if !offsets.is_empty() {
            member.acknowledge(action, offsets).await;
        }
    }
}

/// Messages a second that four workers finish, 50 at a time.
async fn rate(cluster: &Cluster) -> f64 {
    const EACH: usize = 1000;
    let members = ["a", "b", "c", "d"].map(|id| Member::new(cluster, NAME, id));
    let (mut count, mut time) = (0, Duration::ZERO);
    while time < Duration::from_secs(3) {
        produce(&members[0], 4 * EACH as u64).await;
        let began = Instant::now();
        join_all(members.iter().map(async |member| {
            for _ in 0..EACH / 50 {
                super::finish(member, 50, Accept).await;
            }
        }))
        .await;
        (count, time) = (count + 4 * EACH, time + began.elapsed());
    }
    count as f64 / time.as_secs_f64()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark"]
async fn long_bench_queue_rate_beside_waiting_jobs() {
    let cluster = Cluster::start_direct().await;
    let member = queue_with(&cluster, "--backoff 1h");
    let mut ratios = Vec::new();
    for _ in 0..5 {
        let alone = rate(&cluster).await;
        produce(&member, 10_000).await;
        for _ in 0..20 {
            let offsets = member.receive(500).await.into_iter().map(|one| one.0);
            let (failed, done): (Vec<_>, Vec<_>) = offsets.partition(|offset| offset % 10 == 0);
            release_and_accept(&member, &failed, &done).await;
        }
        let beside = rate(&cluster).await;
        member
            .wait_for("they still wait", |state| state.waiting == 1000)
            .await;
        eprintln!("{alone:.0} jobs/s alone, {beside:.0} beside 1,000 waiting ones");
        ratios.push(beside / alone);
        ok(&cluster, &format!("topic trim {NAME} --before end -y"));
        // The coordinator drops trimmed jobs at its next survey.
        wait_metric(&cluster, "trimmed_total", 1000 * ratios.len() as u64).await;
    }
    ratios.sort_by(f64::total_cmp);
    eprintln!("median ratio {:.2}", ratios[2]);
}
