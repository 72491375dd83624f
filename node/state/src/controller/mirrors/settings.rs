//! Follows the source's settings. A change that could delete records waits until the operator accepts it.

use super::{refused, topics::MirrorName};
use crate::{
    controller::{
        Command, ControllerState, TopicRecord, UpdateTopic, Verdict,
        mutation::Mutation,
        protection::{deleting_change, is_protected},
        settings::{
            CLEANUP_POLICY, COMPACTION, DELETE_RETENTION_MS, MAX_COMPACTION_LAG_MS,
            MIN_COMPACTION_LAG_MS, PROTECTED, RETENTION_BYTES, RETENTION_MS, Settings,
            TopicSettings,
        },
    },
    failure::Failure,
    version::MIRRORING,
};
use bytes::Bytes;
use imprint_proto::envelope;
use imprint_raft::planted::Bug;

fn may_delete(name: &str, before: &Settings, after: &Settings) -> bool {
    let limits = [
        RETENTION_MS,
        RETENTION_BYTES,
        DELETE_RETENTION_MS,
        MIN_COMPACTION_LAG_MS,
        MAX_COMPACTION_LAG_MS,
    ];
    match limits.iter().find(|row| row.name == name) {
        Some(row) => {
            let limit = |settings| row.of(settings).parse().unwrap_or(u64::MAX);
            limit(after) < limit(before)
        }
        None if name == PROTECTED.name => is_protected(before),
        None => name == CLEANUP_POLICY.name || name == COMPACTION.name,
    }
}

/// Whether the topic's protection refuses the change of one setting, which must not hold up the others.
fn is_refused(name: &str, own: &Settings, wanted: &Settings) -> bool {
    let mut after = own.clone();
    after.remove(name);
    after.extend(
        wanted
            .get(name)
            .map(|value| (name.to_owned(), value.clone())),
    );
    is_protected(own) && deleting_change(own, &after).is_some()
}

pub(super) fn follow_settings(
    state: &mut ControllerState,
    name: &MirrorName,
    wanted: &Settings,
) -> Result<(), Failure> {
    // A protection that has ended on both sides is no local override, so it returns with the source's.
    let has_ended = !(name.find(state)?.has_protected_source() && is_protected(wanted));
    if has_ended && !is_protected(&state.topics[&name.name].settings) {
        name.change(state, |mirror| {
            mirror.copied.remove(PROTECTED.name);
            Ok(())
        })?;
    }
    let (copied, own) = (
        &name.find(state)?.copied,
        &state.topics[&name.name].settings,
    );
    let changed = copied
        .keys()
        .chain(wanted.keys())
        .filter(|key| copied.get(*key) != wanted.get(*key));
    let changes = changed
        .filter(|key| own.get(*key) == copied.get(*key))
        .map(|key| (key.clone(), wanted.get(key).cloned().unwrap_or_default()));
    let (mut pending, mut harmless): (Settings, Settings) = changes
        .partition(|(key, _)| may_delete(key, copied, wanted) || is_refused(key, own, wanted));
    if apply(state, name, &harmless).is_err() {
        pending.append(&mut harmless);
    }
    let set_pending = |mirror: &mut super::MirrorRecord| {
        mirror.pending = pending;
        Ok(())
    };
    name.change(state, set_pending).map(drop)
}

/// An empty value stands for the default.
fn apply(
    state: &mut ControllerState,
    name: &MirrorName,
    changes: &Settings,
) -> Result<(), Failure> {
    if changes.is_empty() {
        return Ok(());
    }
    let (unset, set): (Settings, Settings) = changes
        .clone()
        .into_iter()
        .partition(|(_, value)| value.is_empty());
    let answer = state.apply(Command::UpdateTopic(UpdateTopic {
        name: name.name.clone(),
        set,
        unset: unset.into_keys().collect(),
    }));
    if let Some(failure) = answer.protection_failure() {
        return Err(failure);
    }
    let (Verdict::Done, Some(topic)) = (answer.verdict, answer.topic) else {
        return Err(refused(format!("topic {:?}: {}", name.name, answer.reason)));
    };
    let note = |mirror: &mut super::MirrorRecord| {
        for key in changes.keys() {
            mirror.pending.remove(key);
            match topic.settings.get(key) {
                Some(value) => mirror.copied.insert(key.clone(), value.clone()),
                None => mirror.copied.remove(key),
            };
        }
        Ok(())
    };
    name.change(state, note).map(drop)
}

impl ControllerState {
    /// The source's changes that wait to be accepted, except for settings that were overridden here.
    #[doc(hidden)]
    pub fn pending_settings(&self, topic: &str) -> Settings {
        let known = self
            .sections
            .mirrors
            .topics
            .get(topic)
            .zip(self.topics.get(topic));
        let pending = known.into_iter().flat_map(|(mirror, topic)| {
            mirror
                .pending
                .clone()
                .into_iter()
                .filter(|(key, _)| topic.settings.get(key) == mirror.copied.get(key))
        });
        pending.collect()
    }

    /// Whether the source's change of its cleanup policy waits to be accepted. Until then, either policy could delete a record
    /// that the other keeps.
    #[doc(hidden)]
    pub fn awaits_cleanup_policy(&self, topic: &TopicRecord) -> bool {
        let pending = self.pending_settings(&topic.name);
        (pending.contains_key(CLEANUP_POLICY.name) || turns_compaction_off(&pending))
            && !Bug::MirrorIgnoresPolicyChange.is_planted()
    }

    /// Whether compaction here may have removed records that neither a source with these settings nor a setting made here
    /// would remove now.
    #[doc(hidden)]
    pub fn has_outdated_compaction(&self, topic: &TopicRecord, source: &Settings) -> bool {
        let source_compacts =
            TopicSettings::of(source).cleanup_policy.compacts() && !turns_compaction_off(source);
        let is_wanted_here =
            TopicSettings::of(&topic.settings).is_compacted() && !self.awaits_cleanup_policy(topic);
        topic.settings.contains_key(COMPACTION.name) && !source_compacts && !is_wanted_here
    }
}

/// A source's settings also lack `compaction` while this cluster's feature is disabled, which says nothing about the source.
fn turns_compaction_off(settings: &Settings) -> bool {
    settings
        .get(COMPACTION.name)
        .is_some_and(|value| value == "false")
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct AcceptSettings: version 0, compat 0 {
        mirrors: Vec<MirrorName>,
    }
}

impl Mutation for AcceptSettings {
    const KIND: u32 = 192;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        for name in &self.mirrors {
            name.find(state)?;
            apply(state, name, &state.pending_settings(&name.name))?;
        }
        Ok(Bytes::new())
    }
}
