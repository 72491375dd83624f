//! Do keys change their partition where compaction or a queue's key order relies on it?

use super::Case;
use imprint_node_base::{
    finding::{Code, Finding},
    support::suggest::suggest,
};
use imprint_node_state::controller::{
    TopicRecord, protection::is_protected, settings::TopicSettings,
};
use std::sync::Arc;

pub(super) async fn check(case: &Case<'_>) -> Vec<Finding> {
    let mut all = Vec::new();
    for (old, new) in case.difference.changed_topics() {
        if new.partitions.len() > old.partitions.len() {
            all.extend(of_growth(case, old, new.partitions.len()).await);
        } else if new.partitions.len() > 1 {
            all.extend(of_settings(case, old, new).await);
        }
    }
    all
}

async fn of_growth(case: &Case<'_>, topic: &TopicRecord, total: usize) -> Vec<Finding> {
    let queues = &case.core.queues;
    let broken = queues
        .broken_by("adding partitions to", topic, case.context)
        .await;
    let command = suggest("topic add-partitions")
        .arg(&topic.name)
        .flag("--total", total)
        .switch("--move-keys");
    let finding = |(is_of_compaction, text): (bool, String)| {
        let (code, text) = match is_of_compaction {
            true if is_protected(&topic.settings) => {
                (Code::MovesKeys, text + "; the topic has protected=true")
            }
            true => (Code::SplitsKeys, text),
            false => (Code::MovesKeys, text),
        };
        Finding {
            remedy: format!("run `{command}` (move_keys in gRPC)"),
            ..code.about_topic(&topic.name, text)
        }
    };
    broken.into_iter().map(finding).collect()
}

/// Another hash than the one that placed the stored keys, or compaction of keys that have moved.
async fn of_settings(case: &Case<'_>, old: &Arc<TopicRecord>, new: &TopicRecord) -> Vec<Finding> {
    let (core, name) = (case.core, &new.name);
    if let Some(hash) = new.partitioner()
        && old.partitioner() != Some(hash)
        && !core.fetch.placed_every_key(hash, old).await
    {
        let broken = core
            .queues
            .broken_by("another partitioner for", new, case.context)
            .await;
        return Vec::from_iter(
            broken
                .into_iter()
                .map(|(_, text)| Code::MovesKeys.about_topic(name, text)),
        );
    }
    let compacts = |topic: &TopicRecord| TopicSettings::of(&topic.settings).is_compacted();
    if compacts(old)
        || !compacts(new)
        || case.context.accepts(Code::SplitsKeys)
        || !core.fetch.may_have_split_keys(old).await
    {
        return Vec::new();
    }
    let text = format!(
        "no one hash is known to have placed all keys of topic {name:?}, as after it gained partitions, so compaction may keep a \
         key's old value in another partition, even after a tombstone"
    );
    vec![Code::SplitsKeys.about_topic(name, text)]
}
