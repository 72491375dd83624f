//! Checks of a caller's rights, for the listeners.

use crate::Core;
use imprint_node_base::finding::Code;
use imprint_node_base::finding::{self, Severity};
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
};
use imprint_proto::v1;

impl Core {
    /// Refuses a caller who lacks the right. Without authentication a caller has every right that no ACL denies.
    pub fn authorize(
        &self,
        context: &CallContext,
        right: Right,
        resource: Resource<'_>,
    ) -> Result<(), Failure> {
        self.node.access.check(context, &[(right, resource)])
    }

    /// As [`Core::authorize`], for filtering lists: nothing is logged.
    pub fn may(&self, context: &CallContext, right: Right, resource: Resource<'_>) -> bool {
        self.node.access.may(context, right, resource)
    }

    /// The status as this caller may see it. Every user gets what a client needs to find the nodes.
    pub fn status_for(&self, context: &CallContext) -> v1::GetStatusResponse {
        let mut status = self.status(&context.listener);
        if self.may(context, Right::Describe, Resource::Cluster) {
            status.findings = self
                .node
                .access
                .without_hidden_names(status.findings, context);
            status.problems = finding::sentences(&status.findings, Severity::Problem);
            return status;
        }
        let state = self.controller();
        let visible = state
            .topics
            .values()
            .filter(|topic| self.may(context, Right::Describe, Resource::Topic(&topic.name)));
        let partitions: Vec<u64> = visible.map(|topic| topic.partitions.len() as u64).collect();
        let hidden = || "the details need the describe right on the cluster".to_owned();
        let nodes = status.nodes.into_iter().map(|node| v1::NodeStatus {
            node_id: node.node_id,
            client_address: node.client_address,
            alive: node.alive,
            ..v1::NodeStatus::default()
        });
        v1::GetStatusResponse {
            cluster_id: status.cluster_id,
            answered_by: status.answered_by,
            controller_leader: status.controller_leader,
            nodes: nodes.collect(),
            topics: partitions.len() as u64,
            partitions: partitions.iter().sum(),
            ready: status.ready,
            node_ready: status.node_ready,
            not_ready_reason: if status.ready {
                String::new()
            } else {
                hidden()
            },
            problems: status.problems.iter().take(1).map(|_| hidden()).collect(),
            findings: Vec::from_iter(
                status
                    .findings
                    .first()
                    .map(|_| Code::Unchecked.about_cluster(hidden())),
            ),
            ..v1::GetStatusResponse::default()
        }
    }
}
