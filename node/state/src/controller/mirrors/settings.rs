//! Follows the source's settings. A change that could delete records waits until the operator accepts it.
//!
//! The controller keeps most such changes *pending*. The link's task *withholds* the others: it proposes the former value.

use super::{
    refused,
    topics::{MirrorName, SyncMirror},
};
use crate::{
    controller::{
        Command, ControllerState, TopicRecord, UpdateTopic, Verdict,
        deleting::{can_delete, waits_in_mirror},
        mutation::Mutation,
        protection::{self, is_protected},
        settings::{CLEANUP_POLICY, COMPACTION, PROTECTED, Settings, TopicSettings},
    },
    failure::Failure,
    version::MIRRORING,
};
use bytes::Bytes;
use imprint_proto::envelope;
use imprint_raft::planted::Bug;
use std::sync::Arc;

/// Whether the source's change of one setting stays pending. One that the topic's protection refuses must not hold up the others.
fn stays_pending(state: &ControllerState, topic: &str, name: &str, wanted: &Settings) -> bool {
    let copied = &state.sections.mirrors.topics[topic].copied;
    if name == PROTECTED.name {
        return is_protected(copied);
    }
    let topic = &state.topics[topic];
    let mut after = topic.settings.clone();
    put(&mut after, name, wanted.get(name));
    let is_refused = || {
        let rules = state.deleting_rules(topic, &after);
        is_protected(&topic.settings) && rules.iter().any(|rule| rule.is_applied)
    };
    waits_in_mirror(name, copied, wanted) || is_refused()
}

fn put(settings: &mut Settings, name: &str, value: Option<&String>) {
    match value {
        Some(value) => settings.insert(name.to_owned(), value.clone()),
        None => settings.remove(name),
    };
}

/// An empty value stands for the default.
fn with_changes(mut settings: Settings, changes: &Settings) -> Settings {
    for (name, value) in changes {
        put(&mut settings, name, Some(value).filter(|it| !it.is_empty()));
    }
    settings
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
    let (mut pending, mut harmless): (Settings, Settings) =
        changes.partition(|(key, _)| stays_pending(state, &name.name, key, wanted));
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
            put(&mut mirror.copied, key, topic.settings.get(key));
        }
        Ok(())
    };
    name.change(state, note).map(drop)
}

/// The result of [`ControllerState::withhold_settings`].
#[derive(Default)]
pub struct Withholding {
    /// An empty value stands for the default.
    pub withheld: Settings,
    /// Whether a change applies now, such as one that was withheld while the mirror had a limit.
    pub is_due: bool,
}

impl ControllerState {
    /// Takes the changes out of a source's settings that could delete records and that the controller would not keep pending.
    pub fn withhold_settings(&self, name: &MirrorName, wanted: &mut Settings) -> Withholding {
        let differs = |mirror: &&super::MirrorRecord| {
            let mut keys = mirror.copied.keys().chain(wanted.keys());
            keys.any(|key| can_delete(key) && mirror.copied.get(key) != wanted.get(key))
        };
        let Some(mirror) = name.find(self).ok().filter(differs) else {
            return Withholding::default();
        };
        let topic = &self.topics[&name.name];
        let (mut followed, mut withheld) = (self.with_only(topic, mirror), Settings::new());
        if follow_settings(&mut followed, name, wanted).is_err() {
            return Withholding::default();
        }
        let after = &followed.topics[&name.name].settings;
        for rule in self.deleting_rules(topic, after) {
            let key = rule.row.name;
            let value = || wanted.get(key).cloned().unwrap_or_default();
            withheld.entry(key.to_owned()).or_insert_with(value);
            put(wanted, key, mirror.copied.get(key));
        }
        let is_due = withheld.is_empty() && *after != topic.settings;
        Withholding { withheld, is_due }
    }

    /// A copy for trying a change of one mirror's settings. A survey does that for each mirror, so it has no other topic.
    fn with_only(&self, topic: &Arc<TopicRecord>, mirror: &super::MirrorRecord) -> Self {
        let mut state = Self {
            topics: [(topic.name.clone(), Arc::clone(topic))].into(),
            versions: self.versions.clone(),
            sections: self.sections.clone(),
            ..Self::default()
        };
        state.sections.mirrors = Arc::new(super::MirrorsRecord {
            topics: [(topic.name.clone(), mirror.clone())].into(),
            ..Default::default()
        });
        state
    }

    /// The command that applies withheld changes to a mirror, unless its protection refuses them or the pending ones.
    pub fn accept_withheld(
        &self,
        name: &MirrorName,
        withheld: &Settings,
    ) -> Result<Option<SyncMirror>, Failure> {
        let (mirror, topic) = (name.find(self)?, &self.topics[&name.name]);
        let after = with_changes(topic.settings.clone(), &self.pending_settings(&name.name));
        protection::check_settings(self, topic, &with_changes(after, withheld))
            .map_err(protection::failure)?;
        let wanted = with_changes(mirror.copied.clone(), &mirror.pending);
        Ok((!withheld.is_empty()).then(|| SyncMirror {
            link: mirror.link.clone(),
            name: name.name.clone(),
            source_id: mirror.source_id.clone(),
            // Without partitions, it cannot create a mirror that was deleted meanwhile.
            starts: Vec::new(),
            epoch: 0,
            settings: with_changes(wanted, withheld),
            settings_digest: mirror.settings_digest,
            tombstone_ms: None,
            at_us: 0,
        }))
    }

    /// The source's changes that wait to be accepted, except for settings that were overridden here.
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
    pub fn awaits_cleanup_policy(&self, topic: &TopicRecord) -> bool {
        let pending = self.pending_settings(&topic.name);
        (pending.contains_key(CLEANUP_POLICY.name) || turns_compaction_off(&pending))
            && !Bug::MirrorIgnoresPolicyChange.is_planted()
    }

    /// Whether compaction here may have removed records that neither a source with these settings nor a setting made here
    /// would remove now.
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
