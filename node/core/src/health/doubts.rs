//! What this node keeps or waits for until an operator decides: absent voters, quarantined messages, and a doubted time.

use super::Health;
use imprint_node_state::retention::format;
use imprint_proto::ids::GroupId;
use std::collections::{BTreeMap, BTreeSet};

/// Raft groups that one sentence names.
const MAX_NAMED: usize = 5;

impl Health {
    /// The problems that end when an operator accepts a loss. Each names this node.
    pub(crate) fn possible_losses(&self) -> Vec<String> {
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
            format!(
                "node {own} may have lost acknowledged entries of {}, and {until} accept the loss with `imprint cluster elect-without {nodes}`",
                self.labels(groups)
            )
        });
        waits.chain(self.quarantined(true)).collect()
    }

    /// The warnings about what is kept for longer than usual. Each names this node.
    pub(crate) fn keeping_warnings(&self) -> impl Iterator<Item = String> {
        let doubt = self.clock.as_ref().and_then(|clock| clock.doubt());
        self.quarantined(false).into_iter().chain(doubt)
    }

    fn quarantined(&self, is_lost: bool) -> Option<String> {
        let mut kept = self.node.duties.quarantine.all();
        kept.retain(|entry| entry.is_lost == is_lost);
        let bytes = kept.iter().map(|entry| entry.bytes).reduce(|a, b| a + b)?;
        let groups = BTreeSet::from_iter(kept.iter().filter_map(|entry| entry.group));
        let origin = match groups.is_empty() {
            true => "its replicas".to_owned(),
            false => self.labels(&groups),
        };
        let what = match is_lost {
            true => "committed entries that the other replicas have lost",
            false => "entries that may have no other copy",
        };
        Some(format!(
            "node {}'s quarantine has {} from {origin}, with {what}: save what you need, then remove it with `imprint cluster quarantine`",
            self.node.node_id(),
            format::size(bytes)
        ))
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
