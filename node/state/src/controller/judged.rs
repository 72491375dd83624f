//! A command that takes effect only in a state like the one in which it was judged.

use super::{
    ControllerState, TopicRecord, command::CommandRecord, mutation::Mutation, settings::Settings,
};
use crate::{
    failure::{Failure, Reason},
    version::JUDGED_COMMANDS,
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;

envelope! {
    /// The parts of the state that the checks of a change have read. The cluster's settings are always among them.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Premise: version 0, compat 0 {
        topics: Vec<String>,
        has_users: bool,
        has_groups: bool,
        /// Whether it changes the cluster's settings.
        sets_settings: bool,
        /// Of those parts. Every replica computes it, so its input is a format.
        digest: u64,
    }
}

envelope! {
    /// The reply is that of `command`, as it is encoded. It fails only with `STALE`, and has then changed nothing.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Judged: version 0, compat 0 {
        command: Bytes,
        premise: Premise,
    }
}

impl ControllerState {
    /// Its users' topics that are not the same in `after`, each with what has become of it unless it is deleted.
    pub fn topics_changed_in<'a>(
        &'a self,
        after: &'a Self,
    ) -> impl Iterator<Item = (&'a Arc<TopicRecord>, Option<&'a Arc<TopicRecord>>)> {
        self.topics.values().filter_map(|old| {
            let new = after.topics.get(&old.name);
            let is_same = new.is_some_and(|new| Arc::ptr_eq(old, new));
            (!is_same && !old.is_internal())
                .then(|| (old, new.filter(|new| new.topic_id == old.topic_id)))
        })
    }
}

impl Premise {
    /// For the change from `before` to `after`. One that was refused has none of these parts, so it must be refused again.
    pub fn of(before: &ControllerState, after: &ControllerState) -> Self {
        let topics = Vec::from_iter(
            before
                .topics_changed_in(after)
                .map(|(old, _)| old.name.clone()),
        );
        let (old, new) = (&before.sections, &after.sections);
        let sets_groups =
            !Arc::ptr_eq(&old.configs, &new.configs) && old.configs.groups != new.configs.groups;
        let mut premise = Self {
            has_users: sets_groups || !Arc::ptr_eq(&old.users, &new.users),
            has_groups: sets_groups || !topics.is_empty(),
            sets_settings: old.cluster_settings.set != new.cluster_settings.set,
            topics,
            digest: 0,
        };
        premise.digest = premise.digest_in(before);
        premise
    }

    pub fn holds_in(&self, state: &ControllerState) -> bool {
        self.digest == self.digest_in(state)
    }

    fn digest_in(&self, state: &ControllerState) -> u64 {
        fn add(hasher: &mut Xxh3, name: &str, settings: &Settings) {
            hasher.update(&(settings.len() as u64).to_le_bytes());
            let pairs = settings.iter().flat_map(|(name, value)| [name, value]);
            for text in pairs.map(String::as_str).chain([name]) {
                hasher.update(&(text.len() as u64).to_le_bytes());
                hasher.update(text.as_bytes());
            }
        }
        let (sections, mut hasher) = (&state.sections, Xxh3::new());
        hasher.update(&sections.cluster_settings.revision.to_le_bytes());
        for topic in self.topics.iter().filter_map(|name| state.topics.get(name)) {
            hasher.update(&topic.topic_id.to_le_bytes());
            hasher.update(&(topic.partitions.len() as u64).to_le_bytes());
            add(&mut hasher, &topic.name, &topic.settings);
        }
        if self.has_users {
            hasher.update(&sections.users.revision.to_le_bytes());
        }
        for (group, configs) in sections.configs.groups.iter().filter(|_| self.has_groups) {
            add(&mut hasher, group, configs);
        }
        hasher.digest()
    }
}

impl Judged {
    /// The command in an encoded one of this kind.
    pub fn command_in(encoded: &Bytes) -> Option<Bytes> {
        let record: CommandRecord = envelope::decode_checked(encoded.clone()).ok()?;
        let body = (record.kind == Self::KIND).then_some(record.body)?;
        Some(envelope::decode::<Self>(body).ok()?.command)
    }
}

impl Mutation for Judged {
    const KIND: u32 = 300;
    const FEATURE: &'static str = JUDGED_COMMANDS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let mut after = state.clone();
        let reply = after.apply_encoded(self.command);
        if Premise::of(state, &after) != self.premise {
            return Err(Failure::new(Reason::Stale, "another change came first"));
        }
        *state = after;
        Ok(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::{
        Command,
        tests::{create, with_topic},
    };

    #[test]
    fn a_command_that_failed_when_it_was_judged_takes_no_effect() {
        let mut state = with_topic(1, 2);
        let command = Command::DeleteTopic {
            name: "later".into(),
        }
        .encode();
        let judged = |state: &ControllerState| Judged {
            premise: Premise::of(state, &state.after(&command)),
            command: command.clone(),
        };
        let early = judged(&state);
        state.apply(create("later", 1, 1, 1));
        assert!(early.apply(&mut state).is_err() && state.topics.contains_key("later"));
        judged(&state).apply(&mut state).expect("applied");
        assert!(!state.topics.contains_key("later"));
    }
}
