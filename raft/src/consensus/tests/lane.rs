//! Proposals that don't wait for each other.

use std::sync::Arc;
use std::time::Duration;

use super::super::{Group, GroupsConfig, ProposalPipeline, ProposeError, Submitted};
use super::cluster::{TestCluster, batch, deadline, hand_over, leader};

async fn submit(lane: &mut ProposalPipeline, n: u64) -> Submitted {
    let batch = batch(5, &n.to_le_bytes());
    let submitted = lane.submit(batch, None, deadline()).await;
    submitted.expect("it leads")
}

fn payloads(group: &Group) -> Vec<u64> {
    let journal = group.journal();
    let read = journal.read_stamped(journal.start_offset(), u64::MAX, u64::MAX);
    let batches = read.expect("readable").batches;
    let first = |batch: &imprint_proto::batch::StampedBatch| {
        let payload = batch.frames().next().expect("a message").payload;
        u64::from_le_bytes(payload.try_into().expect("eight bytes"))
    };
    batches.iter().map(first).collect()
}

#[tokio::test(start_paused = true)]
async fn what_is_submitted_without_waiting_is_stored_in_that_order() {
    let cluster = TestCluster::start(3, GroupsConfig::default()).await;
    let leading = leader(&cluster.open_group(5).await);
    let mut lane = leading.lane().expect("it leads");
    let mut under_way = Vec::new();
    for n in 0..300 {
        under_way.push(submit(&mut lane, n).await);
    }
    for (n, submitted) in (0..).zip(under_way) {
        assert_eq!(submitted.outcome().await.expect("stored").base_offset, n);
    }
    assert_eq!(payloads(&leading), (0..300).collect::<Vec<u64>>());
}

#[tokio::test(start_paused = true)]
async fn nothing_is_stored_behind_a_batch_that_was_refused() {
    let cluster = TestCluster::start(3, GroupsConfig::default()).await;
    let leading = leader(&cluster.open_group(5).await);
    let mut lane = leading.lane().expect("it leads");
    let first = submit(&mut lane, 0).await;
    let wrong = lane.submit(batch(5, &[1; 8]), Some(7), deadline()).await;
    let behind = submit(&mut lane, 2).await;
    assert_eq!(first.outcome().await.expect("stored").base_offset, 0);
    let refused = wrong.expect("submitted").outcome().await;
    let expected = ProposeError::OffsetMismatch {
        expected: 7,
        next: 1,
    };
    let refused = refused.expect_err("another offset is next");
    assert_eq!(refused.to_string(), expected.to_string());
    behind.outcome().await.expect_err("its turn never came");
    let mut another = leading.lane().expect("it leads");
    let stored = submit(&mut another, 3).await.outcome().await;
    assert_eq!(stored.expect("a row of its own").base_offset, 1);
    assert_eq!(payloads(&leading), [0, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_lane_ends_with_its_leadership_also_when_the_replica_leads_again() {
    let cluster = TestCluster::start(3, GroupsConfig::default()).await;
    let replicas = cluster.open_group(5).await;
    let old = leader(&replicas);
    let mut lane = old.lane().expect("it leads");
    submit(&mut lane, 0).await.outcome().await.expect("stored");
    let (other, _) = replicas.iter().find(|(_, g)| !g.is_leader()).expect("one");
    hand_over(&replicas, *other).await;
    assert!(!lane.is_open());
    let refused = lane.submit(batch(5, &[1; 8]), None, deadline()).await;
    assert!(matches!(refused, Err(ProposeError::NotLeader { .. })));
    let home = *replicas
        .iter()
        .find(|(_, g)| Arc::ptr_eq(g, &old))
        .expect("it")
        .0;
    hand_over(&replicas, home).await;
    assert!(!lane.is_open(), "another term");
    let refused = lane.submit(batch(5, &[1; 8]), None, deadline()).await;
    assert!(matches!(
        refused,
        Err(ProposeError::NotLeader { leader: None })
    ));
}

#[tokio::test(start_paused = true)]
async fn a_group_that_slept_takes_a_row_at_once() {
    let config = GroupsConfig {
        quiesce_after: Duration::from_millis(200),
        ..GroupsConfig::default()
    };
    let lease = config.election_timeout_max;
    let cluster = TestCluster::start(3, config).await;
    let leading = leader(&cluster.open_group(5).await);
    let mut lane = leading.lane().expect("it leads");
    submit(&mut lane, 0).await.outcome().await.expect("stored");
    eventually!("it sleeps", leading.is_asleep()).await;
    tokio::time::sleep(lease).await;
    let under_way = [submit(&mut lane, 1).await, submit(&mut lane, 2).await];
    for submitted in under_way {
        submitted.outcome().await.expect("the lease was renewed");
    }
    assert_eq!(payloads(&leading), [0, 1, 2]);
}

/// What happens to leadership while a row is on its way.
#[derive(Debug, Clone, Copy)]
enum Trouble {
    /// It is handed to another replica.
    HandOver,
    /// The leader hears nobody for this long: its lease runs out, and maybe another one is elected.
    Cut(Duration),
}

impl Trouble {
    async fn make(self, cluster: &TestCluster, leading: &Group) {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let members = leading.members();
        let at = |own: bool| {
            let mut members = members.iter();
            let member = members.find(|(id, ..)| (*id == leading.replica_id()) == own);
            member.expect("three replicas").1
        };
        match self {
            Trouble::HandOver => {
                leading.transfer_leader(at(false)).await;
            }
            Trouble::Cut(time) => {
                cluster.cut_off(at(true).0);
                tokio::time::sleep(time).await;
                cluster.heal(at(true).0);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_stored_of_a_row_is_its_beginning() {
    let config = GroupsConfig::default();
    let lease = config.election_timeout_max;
    let cluster = TestCluster::start(3, config).await;
    let replicas = cluster.open_group(5).await;
    let troubles = [
        Trouble::HandOver,
        Trouble::Cut(lease + Duration::from_millis(200)),
        Trouble::HandOver,
        Trouble::Cut(lease / 2),
    ];
    for (round, trouble) in (0..).zip(troubles) {
        let payload = |n: u64| (round << 32 | n).to_le_bytes();
        let leading = settled_leader(&replicas, &payload(u64::from(u32::MAX))).await;
        let mut lane = leading.lane().expect("it leads");
        let submitting = async {
            let mut under_way = Vec::new();
            for n in 0..500 {
                let deadline = tokio::time::Instant::now() + Duration::from_secs(4);
                // Also after one was refused: what comes behind it must not be stored.
                let submitted = lane.submit(batch(5, &payload(n)), None, deadline).await;
                under_way.push(submitted.ok());
                tokio::time::sleep(Duration::from_millis(3)).await;
            }
            under_way
        };
        let (under_way, ()) = tokio::join!(submitting, trouble.make(&cluster, &leading));
        let mut acknowledged = Vec::new();
        for (n, submitted) in (0..).zip(under_way) {
            if let Some(submitted) = submitted
                && submitted.outcome().await.is_ok()
            {
                acknowledged.push(n);
            }
        }
        assert!(!acknowledged.is_empty(), "{trouble:?}");
        let leading = settled_leader(&replicas, &payload(u64::from(u32::MAX) - 1)).await;
        let of_this_row = |payload: &u64| payload >> 32 == round && (*payload as u32) < 500;
        let stored = payloads(&leading).into_iter().filter(of_this_row);
        let stored: Vec<u64> = stored.map(|payload| payload & 0xffff_ffff).collect();
        let beginning: Vec<u64> = (0..stored.len() as u64).collect();
        assert_eq!(stored, beginning, "{trouble:?}");
        assert_eq!(acknowledged, beginning[..acknowledged.len()], "{trouble:?}");
    }
}

/// The leader, once it has stored something: what came before is decided then.
async fn settled_leader(
    replicas: &std::collections::BTreeMap<u64, Arc<Group>>,
    marker: &[u8],
) -> Arc<Group> {
    eventually!("a leader stores the marker", {
        for group in replicas.values().filter(|group| group.is_leader()) {
            let soon = tokio::time::Instant::now() + Duration::from_secs(2);
            if group.propose(batch(5, marker), None, soon).await.is_ok() {
                return Some(Arc::clone(group));
            }
        }
        None
    })
    .await
}
