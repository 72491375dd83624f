//! The leader of each partition, for Metadata.
//!
//! Clients ignore metadata whose epoch is lower than one they have seen. So the reported epoch never falls, and a term counts only
//! once it has a leader: a candidate's may be ahead of the group's.

use super::partitions::PerPartition;
use crate::{
    core::{Core, Found},
    request::CallContext,
};
use imprint_proto::ids::NodeId;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How long another node's answer is reused: the default retry backoff of clients.
const FRESH_FOR: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(super) struct Leader {
    pub node: NodeId,
    pub term: u64,
    seen: Instant,
}

#[derive(Default)]
pub(super) struct Leaders(PerPartition<Mutex<Option<Leader>>>);

impl Leaders {
    /// The last known leader, which may be down.
    pub async fn of(&self, core: &Core, found: &Found, context: &CallContext) -> Option<Leader> {
        let cached = self.0.get(core, found.group());
        let known = *cached.lock();
        let seen = match local(core, found) {
            None if known.is_none_or(|known| known.seen.elapsed() >= FRESH_FOR) => {
                remote(core, found, context).await
            }
            seen => seen,
        };
        let mut cached = cached.lock();
        if let Some((node, term)) = seen
            && cached.is_none_or(|known| known.term <= term)
        {
            *cached = Some(Leader {
                node,
                term,
                seen: Instant::now(),
            });
        }
        *cached
    }
}

fn local(core: &Core, found: &Found) -> Option<(NodeId, u64)> {
    let replica = core.node.replica(found.group())?;
    let (term, leader) = (replica.epoch(), replica.leader()?);
    (replica.epoch() == term && core.node.is_alive(leader)).then_some((leader, term))
}

async fn remote(core: &Core, found: &Found, context: &CallContext) -> Option<(NodeId, u64)> {
    for node in found.nodes() {
        if node != core.node_id()
            && core.node.is_alive(node)
            && let Ok(state) = core.replica_state(found, node, context).await
            && state.leader != 0
        {
            return Some((NodeId(state.leader), state.epoch));
        }
    }
    None
}
