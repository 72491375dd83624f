//! Notices that this node has founded a cluster of its own where another cluster expects a member.
//!
//! The founder of a cluster that grew from one node may have no seeds. On an empty directory it then founds another, at the address
//! that the first one's clients use. Only the members that keep dialling it can tell.

use super::{Formation, cluster_id};
use imprint_proto::ids::NodeId;
use imprint_raft::rpc::Hello;
use parking_lot::RwLock;
use std::time::Duration;
use tokio::time::Instant;

/// Several times the longest pause between a peer's attempts to connect.
const SOUGHT_FOR: Duration = Duration::from_secs(10);

/// The last node of another cluster that dialled this one, and when.
pub(super) type Seeker = RwLock<Option<(NodeId, Instant)>>;

impl Formation {
    /// Takes the hello of a peer that was refused before [`Formation::check_hello`].
    pub fn note_refused(&self, hello: &Hello) {
        let (Some(record), Some(theirs)) = (self.record(), hello.cluster_id) else {
            return;
        };
        let has_been_alone = record.members.len() == 1 && record.revision == 0;
        // The nodes that a forced recovery left behind go on dialling the survivor.
        if has_been_alone && !cluster_id::have_one_origin(theirs, record.cluster_id) {
            *self.seeker.write() = Some((hello.node_id, Instant::now()));
        }
    }

    /// A node of another cluster that keeps dialling this one, which founded its cluster alone.
    pub fn sought_by(&self) -> Option<NodeId> {
        let (node, at) = (*self.seeker.read())?;
        (at.elapsed() < SOUGHT_FOR).then_some(node)
    }
}
