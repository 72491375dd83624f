//! What this node keeps or waits for until an operator decides: absent voters, quarantined messages, and a doubted time.

use super::Health;
use imprint_node_base::config::keys;
use imprint_node_base::finding::{Code, Finding, with_figure};
use imprint_node_state::controller::settings::TopicSettings;
use imprint_node_state::retention::format;
use imprint_proto::ids::GroupId;
use imprint_proto::v1::Figure;
use std::collections::{BTreeMap, BTreeSet};

/// Raft groups that one sentence names.
const MAX_NAMED: usize = 5;

impl Health {
    /// The problems that end when an operator accepts a loss. Each names this node.
    pub(crate) fn possible_losses(&self) -> Vec<Finding> {
        let mut by_nodes = BTreeMap::<_, BTreeSet<u64>>::new();
        for (group, nodes) in self.node.replicas.awaited_voters() {
            by_nodes.entry(nodes).or_default().insert(group);
        }
        let waits = by_nodes.iter().map(|(nodes, groups)| {
            let own = self.node.node_id();
            let is_alone = nodes.contains(&own);
            let nodes = Vec::from_iter(nodes.iter().map(ToString::to_string)).join(",");
            let until = match is_alone {
                true => "is the only voter, so there is no leader until you".to_owned(),
                false => format!(
                    "elects no leader without node {nodes}, which may have the last copy: start, repair or upgrade that node, or"
                ),
            };
            let text = format!(
"node {own} may have lost acknowledged entries of {}, and {until} accept the loss with `imprint cluster elect-without {nodes}`",
                self.labels(groups));
Code::AwaitsVoter.about(format_args!("node {own} without node {nodes}"), text)
});
        waits.chain(self.quarantined(true)).collect()
    }

    /// The warnings about what is kept for longer than usual. Each names this node.
    pub(super) fn keeping_warnings(&self) -> impl Iterator<Item = Finding> {
        let doubt = self.clock.as_ref().and_then(|clock| clock.doubt());
        let doubt = doubt.filter(|_| self.has_expiry());
        let doubt = doubt.map(|text| Code::TimeDoubted.about_node(self.node.node_id(), text));
        self.quarantined(false).into_iter().chain(doubt)
    }

    /// Whether an operator has set something to expire by age.
    fn has_expiry(&self) -> bool {
        let state = self.node.controller();
        let topics = state.topics.values().filter(|topic| !topic.is_internal());
        self.node.settings.get(keys::GROUPS_FORGET_AFTER).is_some()
            || topics
                .map(|topic| TopicSettings::of(&topic.settings))
                .any(|topic| {
                    topic.is_compacted()
                        || topic.retention_ms.is_some()
                        || topic.local_retention_ms.own().is_some()
                })
    }

    fn quarantined(&self, is_lost: bool) -> Option<Finding> {
        let mut kept = self.node.duties.quarantine.all();
        kept.retain(|entry| entry.is_lost == is_lost);
        let bytes = kept.iter().map(|entry| entry.bytes).reduce(|a, b| a + b)?;
        let groups = BTreeSet::from_iter(kept.iter().filter_map(|entry| entry.group));
        let origin = match groups.is_empty() {
            true => "its replicas".to_owned(),
            false => self.labels(&groups),
        };
        let (code, what) = match is_lost {
            true => (
                Code::QuarantineLost,
                "committed entries that the other replicas have lost",
            ),
            false => (Code::QuarantineKept, "entries that may have no other copy"),
        };
        let text = format!(
            "node {}'s quarantine has {} from {origin}, with {what}: save what you need, then remove it with `imprint cluster quarantine`",
            self.node.node_id(),
            format::size(bytes)
        );
        let found = code.about_node(self.node.node_id(), text);
        Some(with_figure(found, "bytes", Figure::exact(bytes)))
    }

    fn labels(&self, groups: &BTreeSet<u64>) -> String {
        let named = groups.iter().take(MAX_NAMED);
        let named = Vec::from_iter(named.map(|group| self.node.label(GroupId(*group)))).join(", ");
        match groups.len().saturating_sub(MAX_NAMED) {
            0 => named,
            more => format!("{named} and {more} more"),
        }
    }
}
