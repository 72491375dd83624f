//! Names the copies that an erasure cannot reach, from what the cluster knows.

use super::confirm::may_be_in_bucket;
use crate::admin::Admin;
use imprint_node_base::{
    access::{Resource, Right},
    request::CallContext,
    support::list::abridged,
};
use imprint_node_state::controller::{
    ControllerState,
    configs::{DEAD_LETTER_TOPIC, SHARE_TOPICS, items},
    erasures::ErasureRecord,
};
use imprint_proto::v1;
use std::collections::BTreeSet;

/// Of topics or nodes, in one description.
const MAX_NAMED: usize = 5;

fn copy(kind: &str, description: impl Into<String>) -> v1::UnreachedCopy {
    v1::UnreachedCopy {
        kind: kind.to_owned(),
        description: description.into(),
    }
}

impl Admin {
    /// All but the quarantine, which only the nodes know. A cluster does not know its backups and mirrors, so they are always named.
    pub(super) fn unreached_copies(
        &self,
        state: &ControllerState,
        name: &str,
        context: &CallContext,
    ) -> Vec<v1::UnreachedCopy> {
        let mut copies = vec![
            copy("dead_letters", self.dead_letters(state, name, context)),
            copy(
                "mirrors",
                "any mirror or standby of the topic, until it has compacted the tombstones",
            ),
            copy("backups", "any backup from before the erasure is done"),
        ];
        let Some(topic) = state.topics.get(name) else {
            return copies;
        };
        if state.sections.mirrors.of(topic).is_some() {
            let what = "the cluster that the topic was mirrored from";
            copies.push(copy("source", what));
        }
        if may_be_in_bucket(state, topic) {
            let what = "the objects that the bucket keeps by versioning or soft delete, and any bucket that the cluster has moved from";
            copies.push(copy("bucket_versions", what));
            if !state.sections.tiering.old_prefixes.is_empty() {
                let what =
                    "the objects under old prefixes, until `imprint cluster tiering --purge`";
                copies.push(copy("old_prefixes", what));
            }
        }
        if let count @ 1.. = state.volumes.retired().count() {
            let what = format!("{count} volume(s) of nodes that were removed or replaced");
            copies.push(copy("retired_volumes", what));
        }
        copies
    }

    fn dead_letters(&self, state: &ControllerState, name: &str, context: &CallContext) -> String {
        let mut topics = BTreeSet::<&str>::new();
        for configs in state.sections.configs.groups.values() {
            let only = configs.get(SHARE_TOPICS.name).map_or("", String::as_str);
            if let Some(topic) = configs.get(DEAD_LETTER_TOPIC.name)
                && !topic.is_empty()
                && (only.is_empty() || items(only).any(|one| one == name))
            {
                topics.insert(topic);
            }
        }
        let (all, access) = (topics.len(), &self.node.access);
        topics.retain(|topic| access.may(context, Right::Describe, Resource::Topic(topic)));
        let mut text = "any dead-letter topic of its consumer groups".to_owned();
        if !topics.is_empty() {
            let named = abridged(topics.iter().map(ToString::to_string), MAX_NAMED);
            text += &format!("; those of the queues that may read it: {named}");
        }
        if let hidden @ 1.. = all - topics.len() {
            text += &format!("; {hidden} of queues that are hidden by rights");
        }
        text
    }
}

pub(super) fn in_quarantine(erasure: &ErasureRecord) -> Option<v1::UnreachedCopy> {
    let nodes = erasure.quarantined.iter();
    let named = abridged(
        nodes.map(|(node, entries)| format!("{entries} on node {node}")),
        MAX_NAMED,
    );
    let what = format!("entries of quarantine/ that may hold the topic's messages: {named}");
    (!named.is_empty()).then(|| copy("quarantine", what))
}
