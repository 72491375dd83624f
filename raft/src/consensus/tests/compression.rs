//! Compressed replication: fewer bytes between replicas, the same bytes on them.

use super::super::GroupsConfig;
use super::cluster::{TestCluster, batch, deadline, leader};
use crate::rpc::methods;

const GROUP: u64 = 5;
const PAYLOAD: usize = 32 << 10;
const BATCHES: u64 = 20;

/// Bytes of AppendEntries that the leader sends for some batches that compress well.
async fn bytes_sent(compress: bool) -> u64 {
    let cluster = TestCluster::start(3, GroupsConfig::default()).await;
    for node in cluster.nodes.values() {
        node.peers.set_replication_compression(compress);
    }
    let replicas = cluster.open_group(GROUP).await;
    let leading = leader(&replicas);
    for n in 0..BATCHES {
        let payload = vec![n as u8; PAYLOAD];
        let proposed = leading.propose(batch(GROUP, &payload), None, deadline());
        proposed.await.expect("all are up");
    }
    let all_have = || {
        replicas.values().all(|group| {
            group.commit_offset() == BATCHES && group.journal().synced_offset() == BATCHES
        })
    };
    eventually!("all have it", all_have()).await;
    let digest = |id: &u64| {
        replicas[id]
            .journal()
            .digest(BATCHES)
            .expect("readable")
            .xxh3
    };
    let digests: Vec<u64> = replicas.keys().map(digest).collect();
    assert!(digests.iter().all(|one| *one == digests[0]), "{digests:?}");
    let peers = cluster.nodes.values().map(|node| &node.peers);
    let stats = peers.flat_map(|peers| peers.stats().peers());
    let sent = stats.map(|(_, peer)| peer.method(methods::APPEND_ENTRIES).bytes_sent.get());
    sent.sum()
}

#[tokio::test(start_paused = true)]
async fn failure_3_of_5_compression_is_asked_for_where_the_cluster_says_so() {
    let raw = bytes_sent(false).await;
    assert!(raw > 2 * BATCHES * PAYLOAD as u64, "{raw}");
    let compressed = bytes_sent(true).await;
    assert!(compressed * 10 < raw, "{compressed} of {raw}");
}
