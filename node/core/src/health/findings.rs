//! The findings that this node can make by itself.

use super::{Health, history_problem};
use crate::{CONTROLLER, mirrors};
use imprint_node_base::{
    config::keys,
    finding::{self, Code, Finding},
    tls::{NodeTls, expired_certificate},
};
use imprint_node_state::backend::{DamagedRange, Replica};
use imprint_proto::ids::{GroupId, NodeId};
use imprint_raft::rpc::Sickness;

fn join(ranges: &[DamagedRange]) -> String {
    let ranges: Vec<String> = ranges.iter().map(ToString::to_string).collect();
    ranges.join("; ")
}

impl Health {
    /// Its problems, the stuck readers that it has found, and its warnings.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let (node, own) = (&self.node, self.node.node_id());
        let mut all = self.stalls.lock().clone();
        all.extend(self.problems());
        let tls = self.tls.get();
        let expired = || Code::CertificateExpired.about_node(own, expired_certificate(own));
        all.extend(tls.is_some_and(NodeTls::has_expired).then(expired));
        all.extend(tls.map(NodeTls::warnings).unwrap_or_default());
        all.extend(self.keeping_warnings());
        all.extend(self.capacity_warnings());
        all.extend(self.queue_warnings());
        let provider = node.access.oidc.as_ref().and_then(|it| it.problem());
        // No problem, since an operator sets these limits to refuse somebody.
        let refusals = node.access.connections.refusals();
        let refusals = refusals
            .map(|all| format!("node {own} has refused connections within the last minute: {all}"));
        all.extend(self.about_node([
            (
                Code::ProviderKeys,
                provider.map(|what| format!("node {own} {what}")),
            ),
            (Code::CpuStarved, node.runtime_delays.warning(own)),
            (Code::ConnectionsRefused, refusals),
            (Code::BatchLimitClamped, node.clamped_batches_warning()),
        ]));
        if node.replica(CONTROLLER).is_some_and(|it| it.is_leader()) {
            let unchecked = node.unchecked_dead_letters();
            all.extend(unchecked.map(|text| Code::DeadLettersUnchecked.about_cluster(text)));
            all.extend(node.taken_name_warnings());
        }
        finding::grouped(all)
    }

    /// What an operator should know of this node though the cluster works.
    pub(crate) fn problems(&self) -> Vec<Finding> {
        let (node, own, state) = (&self.node, self.node.node_id(), self.node.controller());
        let mut all = self.possible_losses();
        all.extend(node.replicas.down().iter().map(|down| {
            let mut why = join(&down.damage);
            if !why.is_empty() {
                why.push_str("; ");
            }
            self.about_replica(
                Code::ReplicaClosed,
                down.group,
                format!("is closed: {why}{}", down.state),
            )
        }));
        all.extend(self.clock.iter().flat_map(|clock| clock.problems()));
        all.extend(
            state
                .nodes
                .keys()
                .filter_map(|peer| self.link_problem(*peer)),
        );
        if state.nodes.keys().any(|peer| !node.reaches(*peer)) {
            let cause = Some(node.cluster.waiting_for()).filter(|cause| !cause.is_empty());
            all.extend(cause.map(|cause| Code::NodeAbsent.about_cluster(cause)));
        }
        all.extend(state.unfinished_restores());
        let paused = node.settings.get(keys::STORAGE_PAUSE_CLEANUP).then(|| {
            format!("node {own} has storage.pause_cleanup, so retention and compaction free no disk space")
        });
        let unconfirmed = node
            .duties
            .unconfirmed
            .problem(own.0, |group| node.label(group));
        all.extend(self.about_node([
            (Code::CleanupPaused, paused),
            (Code::SettingsUnconfirmed, unconfirmed),
            (Code::ConnectionShare, self.connection_share_problem()),
        ]));
        all.extend(node.duties.excess.lock().iter().cloned());
        all.extend(self.tiering_problems());
        all.extend(self.compaction_problems());
        all.extend(self.compression_problem());
        all.extend(node.duties.erasures.problems());
        all.extend(mirrors::problems(
            &state,
            &node.mirror_report(),
            self.wall_clock.now_micros(),
        ));
        let renewals = state.volumes.renewals().keys();
        let awaited = renewals.filter(|node| state.volumes.is_awaited(**node));
        all.extend(awaited.map(|node| {
            let text = format!("node {node}'s volume was retired: waiting for it to start on an empty data directory");
            Code::VolumeAwaited.about_node(node, text)
        }));
        for (group, replica) in node.open_replicas() {
            let found = self.replica_problems(group, replica.as_ref()).into_iter();
            all.extend(found.map(|(code, what)| self.about_replica(code, group, what)));
        }
        all.extend(self.capacity_problems());
        let slow = node.peers.slow_links().into_iter();
        all.extend(slow.map(|(peer, text)| Code::RoundTripSlow.about_node(peer, text)));
        finding::grouped(all)
    }

    /// Each with the end of a sentence about the replica.
    fn replica_problems(&self, group: GroupId, replica: &dyn Replica) -> Vec<(Code, String)> {
        let mut all = Vec::new();
        if replica.has_stopped() {
            all.push((
                Code::ReplicaFailing,
                "has stopped: see the node's log".to_owned(),
            ));
        }
        let hang = self.node.replicas.hanging_call(group);
        all.extend(hang.map(|hang| (Code::DiskHangs, hang)));
        if let Some(base) = replica.disputed().first() {
            let what = format!(
                "differs from the other replicas from offset {base} on, and no majority agrees: run imprint verify"
            );
            all.push((Code::ReplicaDisputed, what));
        }
        if let Some(history) = replica.history() {
            all.extend(history_problem(&history.status()).map(|what| (Code::HistoryMissing, what)));
            if let failed @ [(path, error), ..] = &history.local_journal().failed_checks()[..] {
                let (count, path) = (failed.len(), path.display());
                let what = format!(
                    "can't check {count} file(s), which may be damaged; the first is {path}: {error}"
                );
                all.push((Code::FilesUnchecked, what));
            }
        }
        let (ranges, why) = (join(&replica.damage()), replica.unrepaired());
        all.extend(match (ranges.is_empty(), why.is_empty()) {
            (true, true) => None,
            (true, false) => Some((Code::ReplicaFailing, format!("can't catch up: {why}"))),
            (false, true) => Some((
                Code::ReplicaDamaged,
                format!("is damaged: {ranges}; being repaired"),
            )),
            (false, false) => Some((
                Code::ReplicaDamaged,
                format!("is damaged: {ranges}; not repaired yet: {why}"),
            )),
        });
        all
    }

    fn connection_share_problem(&self) -> Option<String> {
        let connections = &self.node.access.connections;
        let (holder, count) = connections.largest()?;
        (count >= connections.share()).then(|| {
            format!(
                "node {} refuses further connections of {holder}, which has {count}: close idle clients, or raise limits.max_connections",
                self.node.node_id()
            )
        })
    }

    /// A node that is down, or has a slow disk, is named by its status.
    fn link_problem(&self, node: NodeId) -> Option<Finding> {
        let (own, sickness) = (self.node.node_id(), self.node.peers.sickness(node)?);
        if let Some(relay) = self.node.peers.relay_to(node) {
            let text = format!(
                "node {own} reaches node {node} only through node {relay} (check the firewall)"
            );
            return Some(Code::NodeRelayed.about_node(own, text));
        }
        let is_named = matches!(sickness, Sickness::Down | Sickness::SlowDisk);
        (!is_named).then(|| {
            Code::NodeSick.about_node(
                node,
                format!("node {node} {sickness}, as seen from node {own}"),
            )
        })
    }

    fn about_node<const N: usize>(
        &self,
        texts: [(Code, Option<String>); N],
    ) -> impl Iterator<Item = Finding> {
        let (own, texts) = (self.node.node_id(), texts.into_iter());
        texts.filter_map(move |(code, text)| Some(code.about_node(own, text?)))
    }

    fn about_replica(&self, code: Code, group: GroupId, what: String) -> Finding {
        let replica = self.named(group);
        code.about(&replica, format!("{replica} {what}"))
    }
}
