//! The leader's look at its partitions.

use super::*;
use crate::tasks::retention;
use imprint_node_state::backend::RollSettings;

const EVERY: Duration = Duration::from_secs(30);

/// Offsets 0..10 in five segments of one batch, the last one active; every node looks at what it leads.
async fn with_five_segments() -> Arc<FakeCluster> {
    let cluster = with_topic().await;
    for _ in 0..5 {
        let sent = cluster.core(1).call(send(batch(2)), &context()).await;
        sent.expect("sent");
    }
    for node in 1..=3 {
        tokio::spawn(retention::run(cluster.core(node), EVERY));
    }
    // The looks right at the start.
    tokio::time::sleep(Duration::from_millis(10)).await;
    cluster
}

async fn set(cluster: &FakeCluster, settings: &[(&str, String)]) {
    set_at(cluster, 2, settings).await;
}

async fn set_at(cluster: &FakeCluster, node: u64, settings: &[(&str, String)]) {
    let set = settings.iter().map(|(k, v)| (k.to_string(), v.clone()));
    let request = v1::UpdateTopicRequest {
        name: "t".into(),
        set: imprint_node_state::controller::settings::with_units(&set.collect()),
        unset: Vec::new(),
        accept_deletion: true,
        move_keys: false,
    };
    let updated = cluster.core(node).call(request, &context()).await;
    updated.expect("updated");
    // Well before the next regular look.
    tokio::time::sleep(Duration::from_millis(10)).await;
}

fn segment_bytes(cluster: &FakeCluster) -> u64 {
    cluster.group(1).state.lock().batches[0].len()
}

fn trims(cluster: &FakeCluster) -> Vec<u64> {
    cluster.group(1).state.lock().trims.clone()
}

async fn next_deletion(cluster: &FakeCluster) -> v1::NextDeletion {
    let request = v1::DescribePartitionsRequest {
        topic: "t".into(),
        ..Default::default()
    };
    let answer = cluster.core(3).call(request, &context()).await;
    let partition = answer.expect("described").partitions.remove(0);
    assert_eq!((partition.commit_offset, partition.end_offset), (10, 10));
    partition.next_deletion.expect("from the leader")
}

#[tokio::test(start_paused = true)]
async fn a_check_lists_a_few_segments_and_still_counts_and_deletes_any_number() {
    let cluster = with_five_segments().await;
    for _ in 5..40 {
        let sent = cluster.core(1).call(send(batch(2)), &context()).await;
        sent.expect("sent");
    }
    let size = segment_bytes(&cluster);
    for (kept, trimmed) in [(40, &[][..]), (39, &[2]), (35, &[2, 10]), (3, &[2, 10, 74])] {
        set(&cluster, &[("retention_bytes", (kept * size).to_string())]).await;
        assert_eq!(trims(&cluster), trimmed);
    }
}

#[tokio::test(start_paused = true)]
async fn changed_settings_are_looked_at_right_away() {
    let cluster = with_five_segments().await;
    assert_eq!(next_deletion(&cluster).await.why_not, "retention is off");
    let size = segment_bytes(&cluster);
    set(&cluster, &[("retention_bytes", (2 * size).to_string())]).await;
    assert_eq!(trims(&cluster), [6]);
    let next = next_deletion(&cluster).await;
    assert_eq!((next.up_to_offset, next.bytes), (8, size));
    assert_eq!(next.bytes_missing, Some(size));
    // Nothing new, nothing proposed.
    tokio::time::sleep(3 * EVERY).await;
    assert_eq!(trims(&cluster), [6]);
    tokio::time::sleep(EVERY / 2).await;
    let sent = cluster.core(3).call(send(batch(2)), &context()).await;
    sent.expect("sent");
    // A log that has begun a segment isn't left alone until the next regular look.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(trims(&cluster), [6, 8]);
}

#[tokio::test(start_paused = true)]
async fn what_is_old_goes_once_the_clock_was_watched() {
    let cluster = with_five_segments().await;
    // Everything is stamped in 1970.
    set(&cluster, &[("retention_ms", "1d".to_string())]).await;
    assert!(trims(&cluster).is_empty());
    let next = next_deletion(&cluster).await;
    assert_eq!(next.up_to_offset, 2);
    assert_eq!(next.due_timestamp_us, Some(86_401_000_000));
    tokio::time::sleep(3 * EVERY).await;
    // The active segment too.
    assert_eq!(trims(&cluster), [10]);
    let next = next_deletion(&cluster).await;
    assert_eq!(next.why_not, "nothing is stored");
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_deletes_nothing_that_the_size_limit_keeps() {
    use imprint_node_state::disk_space::NodeRoom;
    let cluster = with_five_segments().await;
    set(&cluster, &[("retention_bytes", "1".into())]).await;
    assert_eq!(trims(&cluster), [8]);
    set(&cluster, &[("retention_bytes", "256".into())]).await;
    let low = NodeRoom {
        level: imprint_raft::disk::SpaceLevel::Low,
        ..NodeRoom::default()
    };
    for core in (1..=3).map(|node| cluster.core(node)) {
        core.parts.room.set_own(low);
        (1..=3).for_each(|peer| core.parts.room.heard(imprint_proto::ids::NodeId(peer), low));
    }
    tokio::time::sleep(2 * EVERY).await;
    assert_eq!(trims(&cluster), [8]);
    set(&cluster, &[("retention_bytes", "255".into())]).await;
    assert_eq!(trims(&cluster), [8, 10]);
}

#[tokio::test(start_paused = true)]
async fn only_the_leader_looks() {
    let cluster = with_five_segments().await;
    cluster.group(1).set_leader(None);
    let size = segment_bytes(&cluster);
    set(&cluster, &[("retention_bytes", size.to_string())]).await;
    tokio::time::sleep(3 * EVERY).await;
    assert!(trims(&cluster).is_empty());
    cluster.group(1).set_leader(Some(3));
    tokio::time::sleep(EVERY).await;
    assert_eq!(trims(&cluster), [8]);
}

#[tokio::test(start_paused = true)]
async fn segments_end_as_the_topic_says() {
    let cluster = with_five_segments().await;
    let roll = || cluster.group(1).state.lock().roll;
    let begun = RollSettings {
        segment_bytes: 1 << 20,
        segment_span_us: None,
    };
    assert_eq!(roll(), Some(begun));
    let change = [
        ("segment_bytes", "64KiB".into()),
        ("segment_ms", "1s".into()),
    ];
    set(&cluster, &change).await;
    let changed = RollSettings {
        segment_bytes: 64 << 10,
        segment_span_us: Some(1_000_000),
    };
    assert_eq!(roll(), Some(changed));
    set(&cluster, &[("segment_ms", "none".into())]).await;
    assert_eq!(roll().expect("roll").segment_span_us, None);
}

#[tokio::test(start_paused = true)]
async fn what_a_late_check_notes_of_a_deleted_partition_is_dropped() {
    let cluster = with_five_segments().await;
    let core = cluster.core(1);
    let noted = core.retention.active.lock().clone();
    assert_eq!(noted.len(), 1);
    let request = v1::DeleteTopicRequest { name: "t".into() };
    core.call(request, &context()).await.expect("gone");
    tokio::time::sleep(Duration::from_millis(10)).await;
    core.retention.active.lock().extend(noted);
    tokio::time::sleep(EVERY).await;
    assert!(core.retention.active.lock().is_empty());
}

fn unconfirmed_in_health(cluster: &FakeCluster, node: u64) -> Vec<String> {
    let problems = cluster.core(node).health.problems().into_iter();
    let mut problems = Vec::from_iter(problems.map(|it| it.text));
    problems.retain(|problem| problem.contains("cannot confirm"));
    problems
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_has_missed_a_change_deletes_nothing_and_says_why() {
    let cluster = with_five_segments().await;
    let size = segment_bytes(&cluster);
    set(&cluster, &[("retention_bytes", (5 * size).to_string())]).await;
    cluster.group(0).set_leader(Some(2));
    cluster.group(0).state.lock().lagging.insert(1);
    set(&cluster, &[("retention_bytes", (7 * size).to_string())]).await;
    tokio::time::sleep(2 * EVERY).await;
    assert_eq!(
        unconfirmed_in_health(&cluster, 1),
        [""; 0],
        "nothing is due"
    );
    for _ in 5..8 {
        let sent = cluster.core(1).call(send(batch(2)), &context()).await;
        sent.expect("writes go on");
    }
    tokio::time::sleep(2 * EVERY).await;
    assert!(trims(&cluster).is_empty());
    let why = "node 1 has not caught up with the controller yet";
    assert_eq!(
        unconfirmed_in_health(&cluster, 1),
        [format!(
            "node 1 cannot confirm its settings, so it deletes nothing from 1 partition(s), such as t/0: {why}"
        )]
    );
    let request = v1::DescribePartitionsRequest {
        topic: "t".into(),
        ..Default::default()
    };
    let described = cluster.core(3).call(request, &context()).await;
    let next = described
        .expect("described")
        .partitions
        .remove(0)
        .next_deletion;
    assert_eq!(
        next.expect("from the leader").why_not,
        format!("the leader cannot confirm the topic's settings: {why}")
    );
    cluster.group(0).heal();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(trims(&cluster), [2], "by the current limit");
    assert_eq!(unconfirmed_in_health(&cluster, 1), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_trim_that_waited_follows_the_next_catch_up() {
    let cluster = with_five_segments().await;
    let size = segment_bytes(&cluster);
    set(&cluster, &[("retention_bytes", (5 * size).to_string())]).await;
    cluster.group(0).set_leader(None);
    let sent = cluster.core(1).call(send(batch(2)), &context()).await;
    sent.expect("sent");
    tokio::time::sleep(EVERY / 3).await;
    assert!(trims(&cluster).is_empty());
    cluster.group(0).set_leader(Some(2));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(trims(&cluster), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_replay_of_the_controller_brings_no_earlier_limit_back() {
    let cluster = with_topic().await;
    set(&cluster, &[("retention_bytes", "1".into())]).await;
    let with_low_limit = cluster.group(0).state.lock().batches.len();
    set(&cluster, &[("retention_bytes", "1GiB".into())]).await;
    for _ in 0..5 {
        let sent = cluster.core(1).call(send(batch(2)), &context()).await;
        sent.expect("sent");
    }
    tokio::spawn(retention::run(cluster.core(1), EVERY));
    let before = cluster.core(1).controller();
    cluster.group(0).begin_replay(1, with_low_limit);
    tokio::time::sleep(2 * EVERY).await;
    assert!(Arc::ptr_eq(&before, &cluster.core(1).controller()));
    assert!(trims(&cluster).is_empty());
    cluster.group(0).heal();
    set(&cluster, &[("retention_bytes", "1".into())]).await;
    assert_eq!(trims(&cluster), [8]);
}

#[tokio::test(start_paused = true)]
async fn a_pass_asks_the_controller_once_and_only_if_it_trims() {
    const PARTITIONS: u32 = 30;
    let cluster = FakeCluster::start(1).await;
    create(&cluster, 1, "t", PARTITIONS, 1).await;
    set_at(&cluster, 1, &[("retention_bytes", "1".into())]).await;
    for partition in (0..PARTITIONS).chain(0..PARTITIONS) {
        let request = v1::SendRequest {
            partition,
            ..send(batch(2))
        };
        let sent = cluster.core(1).call(request, &context()).await;
        sent.expect("sent");
    }
    cluster.group(0).state.lock().read_indexes = 0;
    tokio::spawn(retention::run(cluster.core(1), EVERY));
    tokio::time::sleep(10 * EVERY).await;
    assert_eq!(cluster.group(0).state.lock().read_indexes, 1);
    for id in 1..=PARTITIONS {
        assert_eq!(cluster.group(id.into()).state.lock().trims, [2]);
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_callers_share_a_catch_up_that_began_after_their_call() {
    let cluster = with_topic().await;
    let (controller, core) = (cluster.group(0), cluster.core(2));
    controller.state.lock().lagging.insert(2);
    create(&cluster, 1, "later", 1, 1).await;
    controller.state.lock().read_indexes = 0;
    let confirmations = futures_util::future::join_all((0..20).map(|_| core.router.confirm()));
    let heal = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        controller.heal();
    };
    for confirmed in tokio::join!(confirmations, heal).0 {
        let state = confirmed.expect("confirmed").state();
        assert!(state.topics.contains_key("later"));
    }
    // The first was in flight when the others were called.
    assert_eq!(controller.state.lock().read_indexes, 2);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_batch_stops_neither_the_size_limit_nor_the_expiry_of_later_segments() {
    let cluster = with_five_segments().await;
    cluster.group(1).state.lock().damaged_stamps = [0, 1, 2, 3].into();
    let size = (4 * segment_bytes(&cluster)).to_string();
    // Everything is stamped in 1970, but the clock has not been watched yet.
    set(
        &cluster,
        &[("retention_ms", "1d".into()), ("retention_bytes", size)],
    )
    .await;
    assert_eq!(trims(&cluster), [2]);
    tokio::time::sleep(3 * EVERY).await;
    assert_eq!(trims(&cluster), [2, 10]);
}
