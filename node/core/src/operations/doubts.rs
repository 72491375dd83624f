//! The decisions that nodes leave to an operator, since they can lose data. None needs the controller to have a leader.
//!
//! Each request names what it gives up, as a dry run or a listing has shown it.

use super::Operations;
use crate::{forwarded, routing::leader::Effect};
use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    request::CallContext,
    support::fan_out::join_all,
};
use imprint_proto::{
    ids::{GroupId, NodeId},
    v1,
};
use std::collections::{BTreeMap, BTreeSet};

impl Operations {
    /// Asks every reachable node, since each suspect replica decides on its own vote.
    pub async fn elect_without(
        &self,
        request: v1::ElectWithoutRequest,
        context: &CallContext,
    ) -> Result<v1::ElectWithoutResponse, Failure> {
        self.node.check_formed()?;
        if request.node_ids.is_empty() {
            return Err(Failure::invalid("node_ids", "at least one node is needed"));
        }
        if !request.dry_run && request.raft_groups.is_empty() {
            return Err(Subreason::ConfirmationRequired.failure(
                "an election without these nodes loses the messages that only they have; accept that by naming a dry run's Raft groups in raft_groups",
            ));
        }
        let mut nodes = self.known_nodes();
        nodes.retain(|node| *node != self.node.node_id() && self.node.reaches(*node));
        let asked = nodes.into_iter().map(|node| {
            let call = forwarded::elect_without(&request);
            self.router.forward(node, call, Effect::Repeats, context)
        });
        let mut groups = self.elect_without_here(&request).groups;
        for reply in join_all(asked).await {
            match reply {
                Ok(reply) => groups.extend(reply.groups),
                // The replicas of an earlier release wait for no operator.
                Err(failure) if failure.reason == Reason::Unsupported => {}
                Err(failure) => return Err(failure),
            }
        }
        let groups = BTreeMap::from_iter(groups.into_iter().map(|it| (it.raft_group, it)));
        Ok(v1::ElectWithoutResponse {
            groups: groups.into_values().collect(),
        })
    }

    pub fn elect_without_here(
        &self,
        request: &v1::ElectWithoutRequest,
    ) -> v1::ElectWithoutResponse {
        let nodes = BTreeSet::from_iter(request.node_ids.iter().copied().map(NodeId));
        let named = BTreeSet::from_iter(&request.raft_groups);
        let mut groups = Vec::new();
        for (group, awaited) in self.node.replicas.awaited_voters() {
            if !awaited.is_subset(&nodes) || !(request.dry_run || named.contains(&group)) {
                continue;
            }
            if !request.dry_run {
                self.node.replicas.waive_voters(GroupId(group), &awaited);
            }
            groups.push(v1::WaitingRaftGroup {
                raft_group: group,
                name: self.node.label(GroupId(group)),
            });
        }
        v1::ElectWithoutResponse { groups }
    }

    /// The controller's state may lack members until it has a leader.
    fn known_nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::from_iter(self.node.cluster.controller_nodes());
        nodes.extend(self.node.controller().nodes.keys());
        nodes
    }

    /// The entries of this node's quarantine that never expire.
    pub(crate) fn quarantined(&self) -> Vec<v1::QuarantinedEntry> {
        let kept = self.node.duties.quarantine.all().into_iter();
        let label = |group| self.node.label(GroupId(group));
        kept.map(|entry| v1::QuarantinedEntry {
            origin: entry.group.map(label).unwrap_or_default(),
            name: entry.name,
            bytes: entry.bytes,
            lost: entry.is_lost,
        })
        .collect()
    }

    pub async fn remove_quarantined(
        &self,
        request: v1::RemoveQuarantinedRequest,
        context: &CallContext,
    ) -> Result<v1::RemoveQuarantinedResponse, Failure> {
        let node = NodeId(request.node_id);
        if node != self.node.node_id() {
            if !self.known_nodes().contains(&node) {
                let problem = format!("there is no node {node}");
                return Err(Failure::invalid("node_id", problem));
            }
            let call = forwarded::remove_quarantined(&request);
            return self
                .router
                .forward(node, call, Effect::Repeats, context)
                .await;
        }
        let quarantine = &self.node.duties.quarantine;
        let kept = BTreeSet::from_iter(quarantine.all().into_iter().map(|entry| entry.name));
        if let Some(name) = request.names.iter().find(|name| !kept.contains(*name)) {
            let problem = format!("node {node}'s quarantine keeps no {name:?}");
            return Err(Failure::invalid("names", problem));
        }
        let removed = quarantine.remove_and_list(request.names).await;
        removed.map_err(Failure::internal)?;
        Ok(v1::RemoveQuarantinedResponse {})
    }

    /// The pings take the accepted time to the other nodes.
    pub async fn accept_time(
        &self,
        request: v1::AcceptTimeRequest,
        _: &CallContext,
    ) -> Result<v1::AcceptTimeResponse, Failure> {
        self.node.check_formed()?;
        if !request.dry_run && request.time_us == 0 {
            return Err(Subreason::ConfirmationRequired.failure(
                "this deletes all that has expired by the cluster's time; accept that by passing a dry run's cluster_time_us as time_us",
            ));
        }
        let time_us = if request.dry_run { 0 } else { request.time_us };
        let now = self.disks.clock().and_then(|clock| clock.accept(time_us));
        let now = now.ok_or_else(|| {
            let message = "the cluster has no time, since no majority of the clocks agrees";
            Failure::new(Reason::NotReady, message)
        })?;
        Ok(v1::AcceptTimeResponse {
            cluster_time_us: now.us + now.doubted_us,
            doubted_us: now.doubted_us,
        })
    }
}
