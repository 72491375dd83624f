//! A command that takes effect only in a state like the one in which it was judged.

use super::{ControllerState, command::CommandRecord, mutation::Mutation, settings::Settings};
use crate::{
    failure::{Failure, Reason},
    version::JUDGED_COMMANDS,
};
use bytes::Bytes;
use imprint_proto::envelope;
use xxhash_rust::xxh3::Xxh3;

envelope! {
    /// The parts of the state that the checks of a change have read. The cluster's settings are always among them.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Premise: version 0, compat 0 {
        topics: Vec<String>,
        has_users: bool,
        has_groups: bool,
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

impl Premise {
    /// The same parts, as `state` has them.
    pub fn taken_from(self, state: &ControllerState) -> Self {
        let digest = self.digest_in(state);
        Self { digest, ..self }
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
        match self.premise.holds_in(state) {
            true => Ok(state.apply_encoded(self.command)),
            false => Err(Failure::new(Reason::Stale, "another change came first")),
        }
    }
}
