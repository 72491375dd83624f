//! The commands behind Kafka's ACL, SCRAM and quota calls.

use super::{
    ControllerState,
    mutation::Mutation,
    users::{users, within},
};
use crate::{
    access::{
        bindings::{Binding, MAX_BINDING_BYTES},
        password::{Hash, PasswordRecord},
        users::{MAX_USERS, Quota, Users},
    },
    failure::Failure,
    version::KAFKA_ACCESS,
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::collections::BTreeSet;

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ChangeBindings: version 0, compat 0 {
        add: Vec<Binding>,
        remove: BTreeSet<Binding>,
    }
}

envelope! {
    /// A user's password for one SCRAM mechanism.
    #[derive(Debug, Clone, PartialEq)]
    pub struct CredentialChange: version 0, compat 0 {
        user: String,
        /// Otherwise SHA-256.
        sha512: bool,
        /// `None` removes it.
        password: Option<PasswordRecord>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct ChangeCredentials: version 0, compat 0 {
        changes: Vec<CredentialChange>,
    }
}

envelope! {
    /// A quota that is `None` stays as it is, and 0 removes it.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct QuotaChange: version 0, compat 0 {
        /// Empty: the default user.
        user: String,
        write: Option<u64>,
        read: Option<u64>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct ChangeQuotas: version 0, compat 0 {
        changes: Vec<QuotaChange>,
    }
}

impl Mutation for ChangeBindings {
    const KIND: u32 = 64;
    const FEATURE: &'static str = KAFKA_ACCESS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.make_bindings_local(&self.add);
        let users = users(state);
        users
            .bindings
            .change(self.add, |binding| self.remove.contains(binding));
        check_limits(users)
    }
}

impl Mutation for ChangeCredentials {
    const KIND: u32 = 65;
    const FEATURE: &'static str = KAFKA_ACCESS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let is_needed = |name: &str| {
            state.versions.is_on(crate::version::KEPT_JOBS)
                && !state.queues_directed_by(name).is_empty()
        };
        let needed = Vec::from_iter(self.changes.iter().map(|change| is_needed(&change.user)));
        let users = users(state);
        for (change, is_needed) in self.changes.into_iter().zip(needed) {
            let name = &change.user;
            if !users.by_name.contains_key(name) {
                users.add(name, IMPLICIT);
            }
            let has_token = users.tokens.values().any(|token| token.user == *name);
            let user = users.user_mut(name)?;
            let hash = if change.sha512 {
                Hash::Sha512
            } else {
                Hash::Sha256
            };
            user.set_credential(hash, change.password);
            // Kafka has no call that deletes a user, so one that came with a credential goes with the last, unless a queue needs its rights.
            if user.creation == IMPLICIT
                && user.password.is_none()
                && user.acls.is_empty()
                && !has_token
                && !is_needed
            {
                let quota = user.quota();
                users.by_name.remove(name);
                users.set_quota(name, quota);
            }
        }
        check_limits(users)
    }
}

/// The `creation` of a user who was created by setting a credential.
const IMPLICIT: u64 = 0;

impl Mutation for ChangeQuotas {
    const KIND: u32 = 66;
    const FEATURE: &'static str = KAFKA_ACCESS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let users = users(state);
        for change in self.changes {
            let (write, read): Quota = users.quota(&change.user);
            users.set_quota(
                &change.user,
                (change.write.unwrap_or(write), change.read.unwrap_or(read)),
            );
        }
        check_limits(users)
    }
}

pub(super) fn check_limits(users: &Users) -> Result<Bytes, Failure> {
    within(users.by_name.len(), MAX_USERS, "users")?;
    within(users.quotas.len(), MAX_USERS, "quotas without a user")?;
    within(
        users.bindings.bytes(),
        MAX_BINDING_BYTES,
        "bytes of ACL bindings",
    )?;
    Ok(Bytes::new())
}
