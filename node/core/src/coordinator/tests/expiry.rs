//! What becomes of idle groups.

use super::*;
use crate::tests::activate_latest_version;
use imprint_node_base::config::Settings;
use imprint_proto::ids::GroupId;
use imprint_raft::seams::{Clock, SystemClock};

const DAY: Duration = Duration::from_secs(86_400);
/// A few sweeps, by clocks that have been watched for long enough.
const SWEEPS: Duration = Duration::from_secs(200);
const LIMIT: u64 = 64 << 10;

/// With a group `g` that has read all five messages of `t`. About 100 such groups fit beside it.
async fn with_idle_group(forget_after: Option<Duration>, idle: Duration) -> Arc<FakeCluster> {
    let settings = Settings::from_pairs(&[("groups.max_state_bytes", "64KiB")]).unwrap();
    let after = forget_after.map(imprint_node_base::config::format_duration);
    let settings = settings.with("groups.forget_after", after.unwrap_or_default());
    let cluster = FakeCluster::start_with(3, &settings).await;
    create(&cluster, 1, "t", 1, 3).await;
    activate_latest_version(&cluster).await;
    for node in 1..=3 {
        let coordinator = Arc::clone(&cluster.core(node).coordinator);
        tokio::spawn(driver::run(coordinator));
    }
    let core = cluster.core(1);
    core.call(send(batch(5)), &context()).await.unwrap();
    assert_eq!(committed(&core, commit("", 0, 0, 4)).await, "");
    stamp_commits(&cluster, idle);
    assert_eq!(committed(&core, commit("", 0, 0, 5)).await, "");
    tokio::time::sleep(SWEEPS).await;
    cluster
}

fn stamp_commits(cluster: &FakeCluster, ago: Duration) {
    log_of_g(cluster).state.lock().time_us = SystemClock.now_micros() - ago.as_micros() as u64;
}

/// Adds groups to the log of `g`, until one is refused. Returns the others.
async fn flood(cluster: &FakeCluster, prefix: &str, count: usize) -> Vec<String> {
    let names = (0..).map(|number| format!("{prefix}-{number}"));
    let names = names.filter(|name| partition_of(name, 8) == partition_of("g", 8));
    let mut accepted = Vec::new();
    for group in names.take(count) {
        let mut request = commit("", 0, 0, 1);
        request.group = group.clone();
        match committed(&cluster.core(1), request).await.as_str() {
            "" => accepted.push(group),
            reason => {
                assert_eq!(reason, "GROUP_LIMIT");
                break;
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    accepted
}

fn evicted(cluster: &FakeCluster) -> u64 {
    let of_node = |node| cluster.core(node).parts.shards.evicted();
    (1..=3).map(of_node).sum()
}

#[tokio::test(start_paused = true)]
async fn an_idle_group_at_the_end_keeps_its_offset_for_later_messages() {
    let cluster = with_idle_group(None, 400 * DAY).await;
    let core = cluster.core(1);
    core.call(send(batch(50)), &context()).await.unwrap();
    assert_eq!(fetched(&core).await, [(0, 5)]);
    assert_eq!(describe(&core).await.partitions[0].lag_messages, Some(50));
}

#[tokio::test(start_paused = true)]
async fn abandoned_groups_give_way_to_new_ones_but_recent_groups_do_not() {
    let cluster = with_idle_group(None, 30 * DAY).await;
    let shard = (cluster.core(1).parts.shards).of(GroupId(log_of_g(&cluster).id));
    stamp_commits(&cluster, 8 * DAY);
    assert_eq!(flood(&cluster, "console-consumer", 500).await.len(), 500);
    tokio::time::sleep(SWEEPS).await;
    assert!(shard.read(|state| state.bytes()) <= LIMIT * 90 / 100);
    let warnings = cluster.core(1).health.capacity_warnings().into_iter();
    let warnings = String::from_iter(warnings.map(|one| one.text));
    assert!(warnings.contains("lose their offsets"), "{warnings}");
    let kept = shard.read(|state| state.groups().len()) as u64;
    assert_eq!(kept + evicted(&cluster), 501);

    stamp_commits(&cluster, 6 * DAY);
    let recent = flood(&cluster, "recent", 500).await;
    assert!((85..100).contains(&recent.len()), "{}", recent.len());
    tokio::time::sleep(SWEEPS).await;
    assert!(shard.read(|state| recent.iter().all(|name| state.group(name).is_some())));
    assert_eq!(fetched(&cluster.core(1)).await, [(0, 5)]);
}

#[tokio::test(start_paused = true)]
async fn a_chosen_forget_after_keeps_groups_for_that_long_and_no_longer() {
    let cluster = with_idle_group(Some(30 * DAY), 29 * DAY).await;
    assert!(flood(&cluster, "console-consumer", 500).await.len() < 110);
    tokio::time::sleep(SWEEPS).await;
    assert_eq!(evicted(&cluster), 0);
    assert_eq!(fetched(&cluster.core(1)).await, [(0, 5)]);

    let cluster = with_idle_group(Some(DAY), 2 * DAY).await;
    let shard = (cluster.core(1).parts.shards).of(GroupId(log_of_g(&cluster).id));
    assert!(shard.read(|state| state.groups().is_empty()));
}
