//! Queries another node for the state of its replicas.

use std::collections::BTreeMap;

use imprint_proto::envelope;
use imprint_proto::ids::NodeId;

use super::codec::{GroupStateMessage, GroupStateReply};
use crate::rpc::{CallOptions, Class, PeerTable, methods};

const GROUPS_PER_REQUEST: usize = 512;

/// Asks `node` for the state of its replicas of `groups`. `None` if the node is unknown or the call fails.
pub(super) async fn ask_group_state(
    peers: &PeerTable,
    node: NodeId,
    groups: Vec<u64>,
) -> Option<GroupStateReply> {
    let peer = peers.get(node)?;
    let options = CallOptions::plain(Class::Urgent, peers.config().liveness_timeout);
    let parts = vec![envelope::encode(&GroupStateMessage { groups })];
    let reply = peer.call(methods::GROUP_STATE, parts.into(), options).await;
    envelope::decode(reply.ok()?).ok()
}

/// Queries the nodes listed for each Raft group, in parallel. Returns the node, the group ids and the reply of each request
/// that succeeded.
pub(super) async fn ask_group_states(
    peers: &PeerTable,
    questions: &BTreeMap<u64, Vec<NodeId>>,
) -> Vec<(NodeId, Vec<u64>, GroupStateReply)> {
    let mut by_node: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
    for (group, nodes) in questions {
        for node in nodes {
            by_node.entry(*node).or_default().push(*group);
        }
    }
    let asks = by_node
        .iter()
        .flat_map(|(node, groups)| groups.chunks(GROUPS_PER_REQUEST).map(|part| (*node, part)))
        .map(|(node, part)| async move {
            let reply = ask_group_state(peers, node, part.to_vec()).await;
            Some((node, part.to_vec(), reply?))
        });
    let answers = futures_util::future::join_all(asks).await;
    answers.into_iter().flatten().collect()
}
