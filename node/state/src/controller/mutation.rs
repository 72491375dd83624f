//! Commands that are types of their own, each with the function that applies it.
//!
//! A mutation is stored like a [`super::Command`], as a kind and a body. Its result is a reply or the [`Failure`] that
//! the client gets. [`super::registry`] lists the mutations.

use super::{
    ControllerState,
    command::{Answer, Command, CommandRecord, Verdict, encode_command},
    registry::MUTATIONS,
};
use crate::{
    failure::{Failure, Reason},
    forward::ForwardReply,
};
use bytes::Bytes;
use imprint_proto::envelope::{self, Envelope};

/// A change to the controller's state.
pub trait Mutation: Envelope {
    /// The stored number of this command. It is never changed or reused.
    const KIND: u32;
    /// The feature that must be active, so that every member can read the command.
    const FEATURE: &'static str;

    /// Applies the command and returns the reply, which may be empty. It must be deterministic. The caller discards
    /// the changes of a command that fails.
    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure>;

    /// The command as it is stored in the controller's log.
    fn to_command(&self) -> Bytes {
        encode_command(Self::KIND, self)
    }
}

/// A registered type of mutation.
pub(super) struct Handler {
    kind: u32,
    feature: &'static str,
    apply: fn(Bytes, &mut ControllerState) -> Result<Bytes, Failure>,
}

impl Handler {
    pub(super) const fn of<M: Mutation>() -> Self {
        Self {
            kind: M::KIND,
            feature: M::FEATURE,
            apply: decode_and_apply::<M>,
        }
    }
}

fn decode_and_apply<M: Mutation>(
    body: Bytes,
    state: &mut ControllerState,
) -> Result<Bytes, Failure> {
    match envelope::decode::<M>(body) {
        Ok(mutation) => mutation.apply(state),
        Err(error) => Err(Failure::new(Reason::Unsupported, error.to_string())),
    }
}

pub struct StoredMutation {
    handler: &'static Handler,
    body: Bytes,
}

impl ControllerState {
    /// The state after an encoded command of either kind. A command that fails changes nothing.
    pub fn after(&self, command: &Bytes) -> Self {
        let mut state = self.clone();
        state.apply_encoded(command.clone());
        state
    }

    /// Applies a command of either kind, and returns its encoded result.
    pub(super) fn apply_encoded(&mut self, command: Bytes) -> Bytes {
        if let Some(mutation) = StoredMutation::decode(&command) {
            return mutation.apply(self);
        }
        let answer = match Command::decode(command) {
            Ok(command) => self.apply(command),
            // Every node that can't read it refuses it alike; nothing is changed.
            Err(error) => {
                tracing::error!(%error, "the controller's log holds a command that this binary can't read");
                Answer::refused(Verdict::Unknown, error.to_string())
            }
        };
        answer.encode()
    }
}

impl StoredMutation {
    pub fn decode(command: &Bytes) -> Option<Self> {
        let record: CommandRecord = envelope::decode_checked(command.clone()).ok()?;
        let handler = MUTATIONS.iter().find(|known| known.kind == record.kind)?;
        let body = record.body;
        Some(Self { handler, body })
    }

    pub fn feature(&self) -> &'static str {
        self.handler.feature
    }

    /// Applies it, all or nothing, and returns the encoded result.
    fn apply(self, state: &mut ControllerState) -> Bytes {
        let mut changed = state.clone();
        let result = if state.versions.is_on(self.feature()) {
            (self.handler.apply)(self.body, &mut changed)
        } else {
            let message = format!("feature {} is not active", self.feature());
            Err(Failure::new(Reason::FeatureInactive, message))
        };
        if result.is_ok() {
            if changed.sections.users.revision != state.sections.users.revision {
                changed.note_deleted_users(&state.sections.users);
                changed.end_void_rotations();
            }
            changed.forget_removed_nodes_settings();
            *state = changed;
        }
        ForwardReply(result).encode().concat().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_unique_and_apart_from_those_of_commands() {
        let mut kinds = std::collections::BTreeSet::from_iter(0..=10);
        for handler in MUTATIONS {
            assert!(kinds.insert(handler.kind), "kind {}", handler.kind);
            assert!(crate::version::feature(handler.feature).is_some());
        }
    }
}
