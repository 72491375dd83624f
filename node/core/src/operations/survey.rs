//! Asks every reachable node which Raft groups it leads and which of its replicas are healthy.

use super::Operations;
use crate::forwarded;
use bytes::Bytes;
use imprint_node_base::finding::{self, Code, Finding, Severity};
use imprint_node_base::{
    access::{Resource, Right},
    config::keys,
    failure::Failure,
    request::CallContext,
    support::fan_out::join_all,
    tls::{NodeTls, expired_certificate},
};
use imprint_node_state::controller::{ControllerState, redundancy};
use imprint_proto::{envelope, ids::NodeId, v1};
use imprint_raft::disk::SpaceLevel;
use prost::Message;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A refusal is checked again for this long, since a survey may coincide with a leader transfer.
const RECHECK_FOR: Duration = Duration::from_secs(1);
const RECHECK_EVERY: Duration = Duration::from_millis(200);

envelope! {
    /// One node's reply.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct NodeReport: version 5, compat 0 {
        /// The node is ready, not sick, and not low on disk space.
        fit: bool,
        /// The node's setting `balance.leaders`.
        balances: bool,
        /// The Raft groups whose replica there is open and may lead.
        healthy: BTreeSet<u64>,
        led: BTreeMap<u64, LedGroup>,
        /// This and the fields after it are unknown for an older node, which counts as having nothing to report.
        #[since(1)]
        certificate_expired: bool = false,
        /// The node runs on earlier contents of its TLS files.
        #[since(1)]
        tls_files_unusable: bool = false,
        /// Problems that don't stop the node from working. Each names the node.
        #[since(1)]
        warnings: Vec<String> = Vec::new(),
        /// Problems that only this node sees, such as readers that are stuck or would skip messages.
        #[since(1)]
        stalls: Vec<String> = Vec::new(),
        /// The Raft groups whose replica there lacks history files. It is not in sync, whatever its log has.
        #[since(2)]
        lacks_history: BTreeSet<u64> = BTreeSet::new(),
        /// It is in its quiet period, so leader balance passes it over. An old reader gives it leaders at once.
        #[since(3)]
        is_recovering: bool = false,
        /// Whether it requires logins, and its own values of the cluster's and the compared settings, except for defaults.
        #[since(4)]
        settings: Option<(bool, BTreeMap<String, String>)> = None,
        /// `warnings` and `stalls` with their codes, each an `imprint.v1.Finding`.
        #[since(5)]
        findings: Vec<Bytes> = Vec::new(),
    }
}

envelope! {
    /// A Raft group as its leader sees it. All members are given as node ids.
    #[derive(Debug, Clone, PartialEq)]
    pub struct LedGroup: version 0, compat 0 {
        leader: u64,
        epoch: u64,
        /// Two during a membership change.
        voter_sets: Vec<Vec<u64>>,
        /// Voters only, the leader among them.
        in_sync: BTreeSet<u64>,
    }
}

impl LedGroup {
    pub(super) fn has_quorum(&self, counts: impl Fn(u64) -> bool) -> bool {
        let mut sets = self.voter_sets.iter();
        sets.all(|set| set.iter().filter(|node| counts(**node)).count() > set.len() / 2)
    }

    pub(super) fn voters(&self) -> BTreeSet<u64> {
        self.voter_sets.iter().flatten().copied().collect()
    }

    pub fn is_under_replicated(&self) -> bool {
        self.in_sync.len() < self.voters().len()
    }
}

/// The replies of all nodes, merged.
pub(super) struct Survey {
    pub state: Arc<ControllerState>,
    pub reports: BTreeMap<u64, NodeReport>,
    /// Nodes that are up and did not reply, so that their leaderships are unknown.
    pub silent: BTreeMap<u64, Failure>,
    /// By Raft group.
    pub led: BTreeMap<u64, LedGroup>,
}

impl Survey {
    /// Why a node should not be given leaderships.
    pub fn unfit(&self, node: u64) -> Option<&'static str> {
        match self.reports.get(&node) {
            None => Some("is down or does not answer"),
            Some(_) if self.state.is_drained(NodeId(node)) => Some("is drained"),
            Some(_) if self.state.is_leaving(NodeId(node)) => Some("is being removed"),
            Some(_) if self.state.is_hidden_from_kafka(NodeId(node)) => {
                Some("lacks a Kafka listener that others have")
            }
            Some(report) if !report.fit => Some("is not ready, or its disk is low or slow"),
            Some(_) => None,
        }
    }

    fn findings(&self) -> Vec<Finding> {
        let mut all = Vec::new();
        for (node, report) in &self.reports {
            let expired =
                || Code::CertificateExpired.about_node(node, expired_certificate(NodeId(*node)));
            all.extend(report.certificate_expired.then(expired));
            let decoded = report.findings.iter().cloned().map(Finding::decode);
            let decoded = decoded.collect::<Result<Vec<_>, _>>().unwrap_or_default();
            all.extend(finding::or_sentences(
                &decoded,
                &report.stalls,
                &report.warnings,
            ));
        }
        all.extend(self.open_nodes_problem());
        all.extend(self.open_peer_ports_problem());
        all.extend(self.differences());
        all.extend(self.state.sections.tenants.findings());
        all
    }

    /// One sentence for each node whose certificate has expired.
    pub fn expired_certificates(&self) -> Vec<String> {
        let expired = self.reports.iter().filter(|(_, at)| at.certificate_expired);
        expired
            .map(|(node, _)| expired_certificate(NodeId(*node)))
            .collect()
    }

    /// The nodes that may lead this group.
    pub fn candidates(&self, group: &LedGroup) -> Vec<u64> {
        let in_sync = group.in_sync.iter().copied();
        in_sync.filter(|node| self.unfit(*node).is_none()).collect()
    }

    /// The number of partitions that a node leads.
    pub fn leaders_on(&self, node: u64) -> usize {
        let partitions = self.state.partitions();
        let led = partitions.filter_map(|(_, partition)| self.led.get(&partition.partition_id));
        led.filter(|group| group.leader == node).count()
    }
}

impl Operations {
    pub fn report(&self) -> NodeReport {
        let disk = self.disks.own();
        let (tls, findings) = (self.health.tls.get(), self.health.findings());
        let mut report = NodeReport {
            fit: disk.level == SpaceLevel::Enough
                && !disk.slow
                && self.node.is_fit(self.node.node_id())
                && self.health.readiness().is_ok(),
            balances: self.node.settings.get(keys::BALANCE_LEADERS),
            healthy: BTreeSet::new(),
            led: BTreeMap::new(),
            certificate_expired: tls.is_some_and(NodeTls::has_expired),
            tls_files_unusable: tls.is_some_and(NodeTls::has_unusable_files),
            warnings: finding::sentences(&findings, Severity::Warning),
            stalls: finding::sentences(&findings, Severity::Problem),
            findings: Vec::from_iter(findings.iter().map(|one| one.encode_to_vec().into())),
            lacks_history: BTreeSet::new(),
            is_recovering: self.quiet.lock().lasts(Instant::now()),
            settings: Some((self.node.access.is_required(), self.own_settings())),
        };

        for (group, replica) in self.node.open_replicas() {
            if !self.node.is_stopping()
                && !replica.has_stopped()
                && replica.replication_progress().may_lead
            {
                report.healthy.insert(group.0);
            }
            if replica
                .history()
                .is_some_and(|at| !at.status().missing.is_empty())
            {
                report.lacks_history.insert(group.0);
            }
            if let Some(led) = self.tracker.led(group, replica.as_ref()) {
                report.led.insert(group.0, led);
            }
        }
        report
    }

    async fn report_of(&self, node: NodeId, context: &CallContext) -> Result<NodeReport, Failure> {
        if node == self.node.node_id() {
            return Ok(self.report());
        }
        let (call, context) = (forwarded::report(&()), context.within(REPORT_TIMEOUT));
        self.router.query(node, call, &context).await
    }

    pub(super) async fn survey(&self, context: &CallContext) -> Survey {
        let state = self.node.controller();
        let mut nodes: Vec<NodeId> = state.nodes.keys().copied().collect();
        nodes.retain(|node| self.node.reaches(*node));
        let asked: Vec<_> = nodes
            .iter()
            .map(|node| self.report_of(*node, context))
            .collect();
        let replies = join_all(asked).await;
        let mut survey = Survey {
            state,
            reports: BTreeMap::new(),
            silent: BTreeMap::new(),
            led: BTreeMap::new(),
        };
        for (node, reply) in nodes.into_iter().zip(replies) {
            match reply {
                Ok(report) => _ = survey.reports.insert(node.0, report),
                Err(failure) => _ = survey.silent.insert(node.0, failure),
            }
        }
        for (id, group) in survey.reports.values().flat_map(|report| &report.led) {
            if survey
                .led
                .get(id)
                .is_none_or(|known| known.epoch < group.epoch)
            {
                // A sleeping leader does not notice that a follower's replica has closed.
                let mut group = group.clone();
                group.in_sync.retain(|node| {
                    survey
                        .reports
                        .get(node)
                        .is_some_and(|at| at.healthy.contains(id) && !at.lacks_history.contains(id))
                });
                survey.led.insert(*id, group);
            }
        }
        survey
    }

    /// Surveys until the result is `good`, or [`RECHECK_FOR`] has passed.
    pub(super) async fn survey_until(
        &self,
        context: &CallContext,
        good: &(dyn Fn(&Survey) -> bool + Sync),
    ) -> Survey {
        let until = Instant::now() + RECHECK_FOR.min(context.left() / 2);
        loop {
            let survey = self.survey(context).await;
            if good(&survey) || Instant::now() + RECHECK_EVERY > until {
                return survey;
            }
            tokio::time::sleep(RECHECK_EVERY).await;
        }
    }

    pub async fn get_replication_status(
        &self,
        _request: v1::GetReplicationStatusRequest,
        context: &CallContext,
    ) -> Result<v1::ReplicationStatus, Failure> {
        self.node.check_formed()?;
        let mut survey = self.survey(context).await;
        if let Some((_, failure)) = survey.silent.pop_first() {
            return Err(failure);
        }
        let state = &survey.state;
        let partitions = || state.partitions().map(|(_, partition)| partition);
        let led = || partitions().map(|partition| survey.led.get(&partition.partition_id));
        let nodes = state.nodes.keys().map(|node| v1::NodeLoad {
            node_id: node.0,
            rack: state.rack(*node).unwrap_or_default().to_owned(),
            drained: state.is_drained(*node),
            replicas: partitions()
                .filter_map(|partition| partition.replica_on(node.0))
                .count() as u64,
            leaders: survey.leaders_on(node.0) as u64,
        });
        let visible = state.topics.values().map(Arc::as_ref).filter(|topic| {
            let access = &self.node.access;
            access.may(context, Right::Describe, Resource::Topic(&topic.name))
        });
        let mut findings = self
            .node
            .access
            .without_hidden_names(survey.findings(), context);
        findings.extend(redundancy::warnings(state, visible));
        let findings = finding::grouped(findings);
        // A script that watches the warnings must not lose sight of one as it gets worse.
        let is_warned_of = |one: &&Finding| {
            one.severity() == Severity::Warning
                || Code::LimitReached.is_of(one)
                || Code::RetentionHeld.is_of(one)
        };
        Ok(v1::ReplicationStatus {
            nodes: nodes.collect(),
            leaderless_partitions: led().filter(Option::is_none).count() as u64,
            under_replicated_partitions: led()
                .flatten()
                .filter(|group| group.is_under_replicated())
                .count() as u64,
            moves: state.sections.moves.active.len() as u64,
            leader_balance: !state.sections.placement.leader_balance_off
                && survey.reports.values().any(|report| report.balances),
            problems: finding::sentences(&findings, Severity::Problem),
            warnings: findings
                .iter()
                .filter(is_warned_of)
                .map(finding::sentence)
                .collect(),
            findings,
        })
    }
}
