//! The copies of a topic's messages: the dead letters that an erasure covers, and what it cannot reach.

use super::{
    check_erasable,
    confirm::may_be_in_bucket,
    search::{Purpose, count_of},
};
use crate::{admin::Admin, difference::dead_letter_topic, routing::query::ask_each};
use imprint_node_base::{
    access::{Resource, Right},
    request::CallContext,
    support::list::abridged,
};
use imprint_node_state::controller::{
    ControllerState,
    configs::{SHARE_TOPICS, items},
    erasures::{ErasedKey, ErasureRecord},
};
use imprint_proto::v1::{self, Figure, Missing};
use std::collections::{BTreeMap, BTreeSet};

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
    pub(crate) fn unreached_copies(
        &self,
        state: &ControllerState,
        name: &str,
        context: &CallContext,
    ) -> Vec<v1::UnreachedCopy> {
        let mut copies = vec![
            copy("dead_letters", self.dead_letters(state, name, context)),
            copy(
                "mirrors",
                "any mirror or standby of the topic, until its link has followed the erasure",
            ),
            copy(
                "backups",
                "the files of any backup from before the erasure is done, and topics that were restored from one before; a later restore leaves the messages out",
            ),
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

    /// The dead-letter topics of the queues that may read the topic `name`: those that the caller's erasure covers, and the others.
    /// One that does not exist counts too, since a backup may have it.
    fn letter_topics<'a>(
        &self,
        state: &'a ControllerState,
        name: &str,
        context: &CallContext,
    ) -> (Vec<&'a str>, Vec<&'a str>) {
        let mut topics = BTreeSet::new();
        for (group, configs) in &state.sections.configs.groups {
            let only = configs.get(SHARE_TOPICS.name).map_or("", String::as_str);
            if only.is_empty() || items(only).any(|one| one == name) {
                topics.extend(dead_letter_topic(state, group).filter(|target| *target != name));
            }
        }
        topics.into_iter().partition(|target| {
            let may = |right| {
                self.node
                    .access
                    .may(context, right, Resource::Topic(target))
            };
            let topic = state.topics.get(*target);
            may(Right::Delete)
                && may(Right::Write)
                && topic.is_none_or(|topic| check_erasable(state, topic).is_ok())
        })
    }

    /// By dead-letter topic that the erasure covers, how many letters of the key it has.
    pub(super) async fn count_letters(
        &self,
        state: &ControllerState,
        name: &str,
        key: &ErasedKey,
        purpose: Purpose,
        context: &CallContext,
    ) -> BTreeMap<String, Figure> {
        // One without a leader is erased later.
        let context = &context.within(context.left() / 2);
        let topics = self.letter_topics(state, name, context).0.into_iter();
        let counts = topics.map(|target| async move {
            let Some(topic) = state.topics.get(target) else {
                return (target.to_owned(), Figure::exact(0));
            };
            let ends = vec![u64::MAX; topic.partitions.len()];
            let found = self
                .search_topic(topic, (key, &ends), purpose, context)
                .await;
            let count = found.map_or(Figure::unknown(Missing::Unavailable), |all| count_of(&all));
            (topic.name.clone(), count)
        });
        ask_each(counts).await.into_iter().collect()
    }

    fn dead_letters(&self, state: &ControllerState, name: &str, context: &CallContext) -> String {
        let mut topics = self.letter_topics(state, name, context).1;
        let (all, access) = (topics.len(), &self.node.access);
        topics.retain(|topic| access.may(context, Right::Describe, Resource::Topic(topic)));
        let mut text =
            "dead letters in a topic that no queue names now, or that came by way of another topic"
                .to_owned();
        if !topics.is_empty() {
            let named = abridged(topics.iter().map(ToString::to_string), MAX_NAMED);
            text += &format!(
                "; those in topics that are protected or mirrors, or where you may not erase: {named}"
            );
        }
        if let hidden @ 1.. = all - topics.len() {
            text += &format!("; those in {hidden} topic(s) that are hidden by rights");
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
