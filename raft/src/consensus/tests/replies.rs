//! Replies that openraft would give too early, queue behind another, or wait for without end.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::super::codec::{VoteMessage, VoteWire};
use super::super::network::{Followers, GroupNetwork};
use super::super::outbound::Pacing;
use super::super::snapshot::DecodedSnapshot;
use super::super::types::Vote;
use super::super::{Group, GroupsConfig, ReplicaNode};
use super::cluster::{TestCluster, disks, io_on, leader};
use super::links::{Links, Replicas, ms, timing, write};
use crate::disk::sim::Call;
use crate::journal::{LogPos, SnapshotPoint};

const GROUP: u64 = 5;

/// Waits until three replicas have synced and applied one message, and returns them with a follower's node.
async fn with_one_message(cluster: &TestCluster) -> (Replicas, u64) {
    let replicas = cluster.open_group(GROUP).await;
    write(&leader(&replicas)).await;
    let has_it = |g: &Arc<Group>| g.commit_offset() == 1 && g.journal().synced_offset() == 1;
    eventually!("all have it", replicas.values().all(has_it)).await;
    let follower = replicas.iter().find(|(_, group)| !group.is_leader());
    let follower = *follower.expect("two of three follow").0;
    (replicas, follower)
}

/// A second network for the replica `from`, and node `to` as its target.
fn network_of(cluster: &TestCluster, from: &Group, to: u64) -> (GroupNetwork, ReplicaNode) {
    let node = &cluster.nodes[&(from.replica_id() - 100)];
    let network = GroupNetwork {
        group: GROUP,
        pre_vote_permits: Arc::new(Semaphore::new(1)),
        peers: Arc::clone(&node.peers),
        followers: Followers::new(Pacing::new(&node.groups)),
    };
    let target = ReplicaNode {
        node_id: to,
        address: String::new(),
    };
    (network, target)
}

/// Sends node `to` a snapshot that ends at `upto`. True if it is acknowledged.
async fn send_snapshot(cluster: &TestCluster, leading: &Group, to: u64, upto: LogPos) -> bool {
    let cut = SnapshotPoint {
        upto,
        next_offset: leading.journal().next_offset(),
        last_stamp_us: 0,
        membership: leading.journal().last_membership(upto.index),
        settings: None,
        producers: Bytes::new(),
    };
    let snapshot = DecodedSnapshot::from_snapshot_point(cut).expect("a valid membership");
    let (mut network, target) = network_of(cluster, leading, to);
    let mut client = network.new_client(100 + to, &target).await;
    let (vote, never) = (leading.with_metrics(|m| m.vote), std::future::pending());
    let sent = client.full_snapshot(
        vote,
        snapshot.into_openraft(),
        never,
        RPCOption::new(ms(5000)),
    );
    sent.await.is_ok()
}

/// The sync blocks its thread.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_skipped_snapshot_is_acknowledged_only_once_its_entries_are_synced() {
    let disks = disks();
    let cluster =
        TestCluster::start_threaded(3, GroupsConfig::default(), |id| disks[&id].clone()).await;
    let (replicas, node) = with_one_message(&cluster).await;
    let (leading, follower) = (leader(&replicas), &replicas[&node]);
    let (stall, stalled) = std::sync::mpsc::channel::<()>();
    disks[&node].set_fault(Some(Box::new(move |call, path: &Path| {
        if call == Call::Sync && path.extension().is_some_and(|ext| ext == "seg") {
            // Returns when `stall` is dropped.
            let _ = stalled.recv();
        }
        None
    })));
    write(&leading).await;
    eventually!("it knows of the commit", follower.commit_offset(), |it| {
        *it == 2
    })
    .await;
    let last = leading.journal().last().expect("written");
    assert!(follower.journal().synced() < Some(last));

    let mut sent = Box::pin(send_snapshot(&cluster, &leading, node, last));
    let early = timeout(ms(300), &mut sent).await;
    early.expect_err("answered before the sync");
    drop(stall);
    assert!(sent.await);
    assert!(follower.journal().synced() >= Some(last));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_refused_while_another_is_being_installed() {
    let disks = disks();
    let cluster = TestCluster::start_on(3, GroupsConfig::default(), |id| io_on(&disks[&id])).await;
    let (replicas, node) = with_one_message(&cluster).await;
    let (leading, disk) = (leader(&replicas), &disks[&node]);
    let space = &cluster.nodes[&node].groups.io.space;
    space.attend();
    disk.set_fault(Some(Box::new(|call, path: &Path| {
        let full = call == Call::Write && path.to_string_lossy().contains("snapshot");
        full.then(|| io::ErrorKind::StorageFull.into())
    })));
    let last = leading.journal().last().expect("written");
    let send = |index| send_snapshot(&cluster, &leading, node, LogPos { index, ..last });
    let second = async {
        eventually!("the first waits for space", space.waiting(), |it| *it > 0).await;
        let answer = timeout(ms(2000), send(last.index + 20)).await;
        disk.set_fault(None);
        space.retry();
        answer
    };
    let (first, second) = tokio::join!(send(last.index + 10), second);
    assert_eq!((first, second.ok()), (true, Some(false)));
}

/// openraft reads a stream that it has stopped to its end, and keeps the replica's log open until then.
#[tokio::test(start_paused = true)]
async fn a_replication_stream_ends_after_a_failed_call() {
    let cluster = TestCluster::start(3, GroupsConfig::default()).await;
    let (replicas, node) = with_one_message(&cluster).await;
    let leading = leader(&replicas);
    let (mut network, target) = network_of(&cluster, &leading, node);
    let mut appends = network.new_client(999, &target).await;
    let request = AppendEntriesRequest {
        vote: leading.with_metrics(|m| m.vote),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let endless = stream::iter([request]).chain(stream::pending());
    let replies = appends
        .stream_append(endless, RPCOption::new(ms(5000)))
        .await;
    let replies: Vec<_> = timeout(ms(5000), replies.unwrap().collect())
        .await
        .expect("it ends");
    assert!(matches!(replies[..], [Err(_)]), "{replies:?}");
}

#[test]
fn a_transfer_ends_only_the_lease_of_the_leader_that_began_it() {
    let ends_lease = |own_term, leadership_transfer| {
        let message = VoteMessage {
            group: GROUP,
            replica: 1,
            vote: VoteWire::from(&Vote::new(8, 2)),
            last: None,
            leadership_transfer,
        };
        let own = Vote::new_committed(own_term, 3);
        message.into_request(own).leadership_transfer_from == Some(own)
    };
    assert!(ends_lease(7, true));
    assert!(!ends_lease(7, false) && !ends_lease(6, true) && !ends_lease(8, true));
}

#[tokio::test(start_paused = true)]
async fn a_restarted_follower_grants_a_pre_vote_unless_it_has_heard_its_leader() {
    for leader_stops in [true, false] {
        let mut cluster = Links::new(ms(2), 1000).cluster(3, timing()).await;
        let replicas = cluster.open_group(GROUP).await;
        write(&replicas[&1]).await;
        sleep(ms(200)).await;
        let last = replicas[&1].with_metrics(|m| m.last_applied);
        let request = VoteRequest::new(Vote::new(99, 103), last);
        cluster.stop(2).await;
        if leader_stops {
            cluster.stop(3).await;
            cluster.stop(1).await;
            cluster.start_node(3).await;
        }
        let (mut networks, target) = network_of(&cluster, &replicas[&3], 2);
        drop(replicas);
        cluster.start_node(2).await;
        let follower = cluster.open_on(2, GROUP).await;
        // Before the minimum election timeout, or after it.
        sleep(ms(if leader_stops { 200 } else { 800 })).await;
        let by_lease = follower.raft().pre_vote(request.clone()).await;
        assert!(!by_lease.expect("it runs").vote_granted, "{leader_stops}");

        let mut network = networks.new_client(102, &target).await;
        let answer = network.pre_vote(request, RPCOption::new(ms(100))).await;
        assert_eq!(answer.expect("it is up").vote_granted, leader_stops);
    }
}
