//! Asks the nodes what tenants store, and records it. `imprint_node_state::controller::tenants::usage` says what counts.

use super::Admin;
use crate::{CONTROLLER, forwarded};
use imprint_node_base::{failure::Failure, request::CallContext, support::fan_out::join_all};
use imprint_node_state::controller::{
    ControllerState,
    tenants::usage::{RecordUsage, ReplicaSize, SizeQuery, SizeReport, Usage},
};
use imprint_proto::{
    ids::{GroupId, NodeId},
    v1::TenantState,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A node that takes longer counts as down for this measurement.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const ROUND_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests run between so many replicas, since thousands take milliseconds.
const REPLICAS_AT_A_TIME: usize = 128;

impl Admin {
    /// Measures all tenants and records what has changed, if this node leads the controller.
    pub(crate) async fn record_usage(&self) -> Result<(), Failure> {
        if self.node.led_replica(CONTROLLER).is_none() {
            self.tenant_bytes.lock().clear();
            return Ok(());
        }
        let (state, context) = (self.node.controller(), CallContext::node(ROUND_TIMEOUT));
        let tenants = &state.sections.tenants.by_prefix;
        let prefixes = Vec::from_iter(tenants.keys().map(String::as_str));
        let reports = self.size_reports(&state, &prefixes, &context).await;
        let (mut totals, mut record) = (BTreeMap::new(), RecordUsage::default());
        for (prefix, tenant) in tenants {
            let usage = Usage::of(&state, prefix, &reports);
            totals.insert(prefix.clone(), usage.total());
            if usage.outdates(tenant) {
                record.sizes.insert(prefix.clone(), usage.sizes());
            }
        }
        *self.tenant_bytes.lock() = totals;
        if !record.sizes.is_empty() {
            self.control.mutate(record, &context).await?;
        }
        Ok(())
    }

    /// Bounds the tenants while the controller cannot: notes those that are full by this node's replicas and the recorded sizes
    /// of the other partitions. That count is rough, so it holds only while the controller does not answer.
    pub(crate) async fn note_overruns(&self) {
        let (state, mut overrun) = (self.node.controller(), BTreeSet::new());
        for (prefix, tenant) in &state.sections.tenants.by_prefix {
            if tenant.spec.max_bytes.is_none() || tenant.state() == TenantState::Full {
                continue;
            }
            let query = queries_for(&state, &[prefix.as_str()]).remove(&self.node.node_id());
            let own = self.size_report(&query.unwrap_or_default()).await;
            let bytes = Usage::of(&state, prefix, &[own]).total().value;
            if tenant.spec.state_at(bytes.unwrap_or(0)) == TenantState::Full {
                overrun.insert(tenant.revision);
            }
        }
        if !overrun.is_empty() && self.router.confirm().await.is_ok() {
            overrun.clear();
        }
        *self.node.overrun_tenants.write() = overrun;
    }

    /// The reports of the nodes that answer, about the topics with these prefixes. It wakes no Raft group.
    pub(super) async fn size_reports(
        &self,
        state: &ControllerState,
        prefixes: &[&str],
        context: &CallContext,
    ) -> Vec<SizeReport> {
        let mut queries = queries_for(state, prefixes);
        queries.retain(|node, _| self.node.reaches(*node));
        let (context, mut asked) = (context.within(REPORT_TIMEOUT), Vec::new());
        for (node, query) in &queries {
            asked.push(self.size_report_of(*node, query, &context));
        }
        let reports = join_all(asked).await;
        reports.into_iter().flatten().collect()
    }

    async fn size_report_of(
        &self,
        node: NodeId,
        query: &SizeQuery,
        context: &CallContext,
    ) -> Option<SizeReport> {
        if node == self.node.node_id() {
            return Some(self.size_report(query).await);
        }
        let call = forwarded::replica_sizes(query);
        self.router.query(node, call, context).await.ok()
    }

    /// The reply to [`forwarded::replica_sizes`].
    pub(crate) async fn size_report(&self, query: &SizeQuery) -> SizeReport {
        let mut report = SizeReport::default();
        for (index, &id) in query.partitions.iter().enumerate() {
            if (index + 1).is_multiple_of(REPLICAS_AT_A_TIME) {
                tokio::task::yield_now().await;
            }
            if let Some(replica) = self.node.replica(GroupId(id)) {
                let size = ReplicaSize {
                    is_leader: replica.is_leader(),
                    disk_bytes: replica.size().0,
                    bucket_bytes: replica.tier_status().remote_bytes,
                };
                report.replicas.insert(id, size);
            }
        }
        report
    }
}

fn queries_for(state: &ControllerState, prefixes: &[&str]) -> BTreeMap<NodeId, SizeQuery> {
    let mut queries = BTreeMap::<NodeId, SizeQuery>::new();
    for prefix in prefixes {
        let topics = state.topics_under(prefix);
        for partition in topics.flat_map(|topic| &topic.partitions) {
            for replica in &partition.replicas {
                let query = queries.entry(NodeId(replica.node_id)).or_default();
                query.partitions.push(partition.partition_id);
            }
        }
    }
    queries
}
