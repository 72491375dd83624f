//! The in-sync replicas of any partition, for Kafka's metadata. Only a leader knows them, so other nodes ask it when a client does.

use super::{
    Operations,
    tracker::{SAMPLE_EVERY, SyncReport},
};
use crate::{Found, forwarded};
use imprint_node_base::request::CallContext;
use imprint_proto::ids::NodeId;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Short, since a client that looks for a new leader waits for the response.
const ASK_TIMEOUT: Duration = Duration::from_millis(200);

/// A node's last report, and when it was asked for. Locked during the call, so that concurrent requests share it.
type Cached = tokio::sync::Mutex<Option<(Instant, Arc<SyncReport>)>>;

#[derive(Default)]
pub(super) struct SyncReports(Mutex<BTreeMap<NodeId, Arc<Cached>>>);

impl Operations {
    /// The live replicas that keep up with `leader`. Without its report, those that no move is adding.
    pub async fn in_sync_nodes(&self, found: &Found, leader: Option<NodeId>) -> Vec<NodeId> {
        let mut nodes = found.nodes();
        nodes.retain(|node| self.node.reaches(*node));
        let report = match leader.filter(|_| nodes.len() > 1) {
            Some(leader) => Some(self.sync_report_of(leader).await),
            None => None,
        };
        let reported = report
            .as_ref()
            .and_then(|all| all.in_sync.get(&found.group().0));
        let state = self.node.controller();
        nodes.retain(|node| match reported {
            _ if Some(*node) == leader => true,
            Some(in_sync) => in_sync.contains(&node.0),
            None => !state.is_adding(found.partition(), node.0),
        });
        nodes
    }

    async fn sync_report_of(&self, leader: NodeId) -> Arc<SyncReport> {
        if leader == self.node.node_id() {
            return self.tracker.sync_report();
        }
        let cached = Arc::clone(self.sync_reports.0.lock().entry(leader).or_default());
        let mut cached = cached.lock().await;
        if let Some((at, report)) = &*cached
            && at.elapsed() < SAMPLE_EVERY
        {
            return Arc::clone(report);
        }
        let (call, context) = (forwarded::sync_report(&()), CallContext::node(ASK_TIMEOUT));
        let reply = Box::pin(self.router.query(leader, call, &context)).await;
        let report = Arc::new(reply.unwrap_or_default());
        *cached = Some((Instant::now(), Arc::clone(&report)));
        report
    }
}
