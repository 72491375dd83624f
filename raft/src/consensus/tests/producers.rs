//! Idempotent producers on replicas of a whole cluster: whatever is sent again is stored once, in order, and answered alike.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use imprint_proto::batch::{AdmittedBatch, BatchBuilder, Message, ProducerStamp};
use imprint_proto::ids::NodeId;
use imprint_proto::limits::BatchLimits;
use tokio::time::Instant;

use super::super::{Group, GroupsConfig, ProposeError, Proposed};
use super::cluster::{TestCluster, all_commit, deadline, elected, hand_over, io_on, leader};
use super::links::{Links, ms};
use crate::disk::RealDisk;
use crate::journal::ProducerRefusal;

const GROUP: u64 = 5;
/// Batches that a producer has under way.
const IN_FLIGHT: u32 = 5;

type Replicas = BTreeMap<u64, Arc<Group>>;

/// A batch of one message: its producer's sequence, and some kilobytes, so that segments fill.
fn batch(producer_id: u64, first_sequence: u32) -> AdmittedBatch {
    let mut builder = BatchBuilder::for_producer(BatchLimits::default());
    let payload = [first_sequence.to_le_bytes().to_vec(), vec![7; 4_000]].concat();
    let message = Message {
        payload: &payload,
        ..Message::default()
    };
    builder.push(message).expect("within the limits");
    let stamp = ProducerStamp {
        producer_id,
        epoch: 0,
        first_sequence,
    };
    let bytes = builder
        .build_stamped(stamp)
        .expect("a message")
        .into_bytes();
    AdmittedBatch::admit(bytes, GROUP, &BatchLimits::default()).expect("a builder's batch")
}

/// One try, at whoever leads.
async fn send(replicas: &Replicas, producer: u64, sequence: u32) -> Option<Proposed> {
    let leading = replicas.values().find(|group| group.is_leader())?;
    let until = Instant::now() + Duration::from_millis(400);
    match leading
        .propose(batch(producer, sequence), None, until)
        .await
    {
        Ok(proposed) => Some(proposed),
        // One before it was lost, and comes again.
        Err(ProposeError::Producer(ProducerRefusal::Gap { expected })) => {
            assert!(
                expected < sequence,
                "{expected} is missing before {sequence}"
            );
            None
        }
        Err(ProposeError::Producer(other)) => panic!("{sequence}: {other}"),
        Err(_) => None,
    }
}

/// Sends `count` batches, several under way, each until it is acknowledged, and some of them again. Gives their offsets.
async fn produce(replicas: &Replicas, producer: u64, count: u32) -> Vec<u64> {
    produce_while(replicas, producer, |sent| sent < count).await
}

/// As [`produce`], for as long as more are wanted than so many.
async fn produce_while(
    replicas: &Replicas,
    producer: u64,
    more_than: impl Fn(u32) -> bool,
) -> Vec<u64> {
    let mut offsets: Vec<Option<u64>> = Vec::new();
    let mut first = 0;
    let end = Instant::now() + Duration::from_secs(60);
    loop {
        while offsets.len() < (first + IN_FLIGHT) as usize && more_than(offsets.len() as u32) {
            offsets.push(None);
        }
        let count = offsets.len() as u32;
        if first == count {
            return offsets.into_iter().flatten().collect();
        }
        assert!(
            Instant::now() < end,
            "producer {producer} stands at {first}"
        );
        let window: Vec<u32> = (first.saturating_sub(2)..count.min(first + IN_FLIGHT)).collect();
        let sent = window.iter().map(|n| send(replicas, producer, *n));
        for (n, proposed) in window.iter().zip(join_all(sent).await) {
            let Some(proposed) = proposed else { continue };
            let known = &mut offsets[*n as usize];
            assert!(known.is_none_or(|known| known == proposed.base_offset));
            assert!(known.is_none() || proposed.duplicate);
            *known = Some(proposed.base_offset);
        }
        let missing = offsets.iter().position(Option::is_none);
        first = missing.map_or(count, |at| at as u32);
        // A refusal takes no time.
        if missing.is_some() {
            tokio::time::sleep(ms(5)).await;
        }
    }
}

/// The offsets of each producer's batches in a replica's log, in order of their sequences, which must be the log's.
fn stored(group: &Group) -> BTreeMap<u64, Vec<u64>> {
    let journal = group.journal();
    let mut found: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    let mut at = 0;
    loop {
        let read = journal.read_stamped(at, group.commit_offset(), 1 << 20);
        let batches = read.expect("readable").batches;
        let Some(last) = batches.last() else {
            return found;
        };
        at = last.next_offset();
        for batch in &batches {
            let stamp = batch.producer().expect("nobody else writes");
            let own = found.entry(stamp.producer_id).or_default();
            assert_eq!(
                own.len(),
                stamp.first_sequence as usize,
                "once and in order"
            );
            own.push(batch.base_offset());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn batches_are_stored_once_and_in_order_over_leader_changes() {
    // The round trip limits how many batches are sent during the changes.
    let cluster = Links::new(ms(20), 1000)
        .cluster(3, GroupsConfig::default())
        .await;
    let replicas = cluster.open_group(GROUP).await;
    let rounds = AtomicU32::new(0);
    let disturb = async {
        while rounds.load(Ordering::Relaxed) < 3 {
            tokio::time::sleep(Duration::from_millis(300)).await;
            let leading = replicas.iter().find(|(_, group)| group.is_leader());
            let Some((node, group)) = leading else {
                continue;
            };
            if rounds.fetch_add(1, Ordering::Relaxed).is_multiple_of(2) {
                cluster.cut_off(*node);
                tokio::time::sleep(Duration::from_millis(1_500)).await;
                cluster.heal(*node);
            } else {
                group.transfer_leader(NodeId(node % 3 + 1)).await;
            }
        }
    };
    // All the while, however fast that is.
    let more_than = |sent| sent < 500 || rounds.load(Ordering::Relaxed) < 3;
    let (one, two, three, ()) = tokio::join!(
        produce_while(&replicas, 1, more_than),
        produce_while(&replicas, 2, more_than),
        produce_while(&replicas, 3, more_than),
        disturb
    );
    let last = one.iter().chain(&two).chain(&three).max().copied();
    let last = last.expect("each has sent some");
    let expected = BTreeMap::from([(1, one), (2, two), (3, three)]);
    for group in replicas.values() {
        assert!(group.wait_commit_above(last, deadline()).await);
        assert_eq!(stored(group), expected);
    }
    // So whoever leads next needs to build nothing.
    let table = |group: &Arc<Group>| {
        let journal = group.journal();
        journal.producer_table(journal.committed().expect("committed"))
    };
    eventually!(
        "the tables are equal",
        BTreeSet::from_iter(replicas.values().map(table)),
        |tables| tables.len() == 1
    )
    .await;
}

/// Everything stops between the send and its repeat; before that the log is trimmed.
#[tokio::test(start_paused = true)]
async fn a_repeat_is_known_after_a_restart_of_all_and_behind_a_trim() {
    let mut cluster = TestCluster::start_on_files(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    let sent = produce(&replicas, 1, 100).await;
    let leading = leader(&replicas);
    leading
        .trim(90, deadline())
        .await
        .expect("a majority is up");
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    drop((leading, replicas));
    for id in 1..=3 {
        cluster
            .restart(id, GroupsConfig::default(), io_on(&RealDisk))
            .await;
    }
    let replicas = cluster.open_group(GROUP).await;
    for sequence in 80..100 {
        let again = eventually!("it is answered", send(&replicas, 1, sequence).await).await;
        assert!(again.duplicate);
        assert_eq!(again.base_offset, sent[sequence as usize]);
    }
    let too_old = leader(&replicas)
        .propose(batch(1, 3), None, deadline())
        .await;
    let too_old = too_old.expect_err("it is remembered no more");
    assert!(matches!(
        too_old,
        ProposeError::Producer(ProducerRefusal::Forgotten)
    ));
    assert_eq!(leader(&replicas).journal().next_offset(), 100);
}

/// A replica that gets its log from a snapshot on knows who wrote before it, and can lead.
#[tokio::test(start_paused = true)]
async fn a_replica_that_was_brought_on_by_a_snapshot_answers_repeats_as_leader() {
    let cluster = TestCluster::start(3, GroupsConfig::default()).await;
    let mut replicas = BTreeMap::new();
    for id in [1, 2] {
        replicas.insert(id, cluster.open_on(id, GROUP).await);
    }
    replicas[&1]
        .wait_leader(deadline())
        .await
        .expect("two of three are there");
    let sent = produce(&replicas, 1, 100).await;
    leader(&replicas)
        .trim(95, deadline())
        .await
        .expect("trimmed");
    eventually!(
        "the log goes with the trim",
        leader(&replicas).journal().purged()
    )
    .await;
    let late = cluster.open_on(3, GROUP).await;
    assert!(late.wait_commit_above(99, deadline()).await);
    assert!(
        late.journal().start_offset() > 80,
        "it began behind the cut"
    );
    replicas.insert(3, Arc::clone(&late));
    hand_over(&replicas, 3).await;
    for sequence in 70..100 {
        let again = late.propose(batch(1, sequence), None, deadline()).await;
        let again = again.expect("it leads");
        assert!(again.duplicate);
        assert_eq!(again.base_offset, sent[sequence as usize]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_diverged_replica_forgets_the_producers_of_what_it_truncates() {
    let append = async |group: &Arc<Group>, producer, sequence| {
        let proposed = group.propose(batch(producer, sequence), None, deadline());
        let proposed = proposed.await.expect("a majority is up");
        (proposed.base_offset, proposed.duplicate)
    };
    let mut cluster = TestCluster::start_on_files(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(GROUP).await;
    append(&leader(&replicas), 1, 0).await;
    all_commit(&replicas, 1).await;
    let lost = async |leading: &Arc<Group>| {
        for sequence in 1..4 {
            append(leading, 1, sequence).await;
        }
    };
    let (kept, mut replicas) = cluster.lose_commits(&replicas, lost).await;
    let leading = elected(&replicas).await;
    for sequence in 0..4 {
        append(&leading, 2, sequence).await;
    }

    cluster.start_node(kept).await;
    cluster.open_on(kept, GROUP).await;
    let groups = &cluster.nodes[&kept].groups;
    let followed = || groups.get(GROUP).filter(|it| it.commit_offset() == 5);
    replicas.insert(kept, eventually!("it follows the leader", followed()).await);
    hand_over(&replicas, kept).await;
    assert_eq!(append(&replicas[&kept], 1, 1).await, (5, false));
    assert_eq!(append(&replicas[&kept], 2, 0).await, (1, true));
}
