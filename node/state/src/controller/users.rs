//! The commands that change users, tokens and ACLs. They carry hashes, never secrets.

use super::{ControllerState, mutation::Mutation};
use crate::{
    access::{
        bindings::Binding,
        password::PasswordRecord,
        rights::AclRecord,
        users::{
            MAX_ACLS, MAX_ACLS_PER_USER, MAX_TOKENS, MAX_USERS, TokenRecord, Users, check_user,
        },
    },
    failure::{Failure, Subreason},
    version::ACCESS_CONTROL,
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::sync::Arc;

envelope! {
    /// Creates or changes a user. Fields that are `None` stay as they are.
    #[derive(Debug, Clone, PartialEq)]
    pub struct PutUser: version 0, compat 0 {
        name: String,
        /// Set to create the user.
        creation: Option<u64>,
        password: Option<PasswordRecord>,
        remove_password: bool,
        write_quota: Option<u64>,
        read_quota: Option<u64>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct DeleteUser: version 0, compat 0 {
        name: String,
    }
}

envelope! {
    /// Adds a token and drops the expired ones, or revokes one.
    #[derive(Debug, Clone, PartialEq)]
    pub struct PutToken: version 0, compat 0 {
        id: String,
        /// `None` revokes it.
        token: Option<TokenRecord>,
    }
}

envelope! {
    /// Each ACL is paired with its user.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ChangeAcls: version 0, compat 0 {
        grant: Vec<(String, AclRecord)>,
        revoke: Vec<(String, AclRecord)>,
    }
}

impl Mutation for PutUser {
    const KIND: u32 = 60;
    const FEATURE: &'static str = ACCESS_CONTROL;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let users = users(state);
        if let Some(creation) = self.creation {
            match users.by_name.get(&self.name) {
                Some(user) if user.creation == creation => return Ok(Bytes::new()),
                Some(_) => {
                    let message = format!("user {:?} already exists", self.name);
                    return Err(Subreason::UserExists.failure(message));
                }
                None => {}
            }
            users.add(&self.name, creation);
            within(users.by_name.len(), MAX_USERS, "users")?;
        }
        let user = users.user_mut(&self.name)?;
        if self.remove_password || self.password.is_some() {
            (user.password, user.earlier_password) = (self.password, None);
        }
        // For a new user, 0 means that none was given.
        let given =
            |quota: Option<u64>| quota.filter(|quota| *quota > 0 || self.creation.is_none());
        user.write_quota = given(self.write_quota).unwrap_or(user.write_quota);
        user.read_quota = given(self.read_quota).unwrap_or(user.read_quota);
        Ok(Bytes::new())
    }
}

impl Mutation for DeleteUser {
    const KIND: u32 = 61;
    const FEATURE: &'static str = ACCESS_CONTROL;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let users = users(state);
        users.by_name.remove(&self.name);
        users.tokens.retain(|_, token| token.user != self.name);
        // Denials stay: they must not lapse for a later user of that name.
        let is_own = |binding: &Binding| !binding.deny && binding.user() == Some(&self.name);
        users.bindings.change(Vec::new(), is_own);
        Ok(Bytes::new())
    }
}

impl Mutation for PutToken {
    const KIND: u32 = 62;
    const FEATURE: &'static str = ACCESS_CONTROL;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let users = users(state);
        users.tokens.remove(&self.id);
        if let Some(token) = self.token {
            users.user(&token.user)?;
            users.tokens.retain(|_, old| old.is_live(token.created_us));
            users.tokens.insert(self.id, token);
            within(users.tokens.len(), MAX_TOKENS, "tokens")?;
        }
        Ok(Bytes::new())
    }
}

impl Mutation for ChangeAcls {
    const KIND: u32 = 63;
    const FEATURE: &'static str = ACCESS_CONTROL;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let users = users(state);
        for (name, acl) in &self.revoke {
            if let Some(user) = users.by_name.get_mut(name) {
                user.acls.remove(acl);
            }
        }
        for (name, acl) in self.grant {
            let acls = &mut users.user_mut(&name)?.acls;
            acls.insert(acl);
            within(acls.len(), MAX_ACLS_PER_USER, "ACLs of one user")?;
        }
        let total = users.by_name.values().map(|user| user.acls.len()).sum();
        within(total, MAX_ACLS, "ACLs")?;
        Ok(Bytes::new())
    }
}

/// Adds a backup's users, tokens, bindings and quotas. Returns the names that exist here: those users stay as they are, so that whoever
/// restores is not locked out. Their denials are added, since those limit what `User:*` and distinguished names are allowed.
pub(super) fn merge(
    state: &mut ControllerState,
    mut restored: Users,
) -> Result<Vec<String>, Failure> {
    let users = users(state);
    let is_new = |name: &str| !users.by_name.contains_key(name);
    let bindings = restored
        .bindings
        .sorted
        .iter()
        .filter(|one| one.deny || one.user().is_none_or(is_new));
    let bindings = bindings
        .map(|one| Binding::try_from(&one.to_wire()))
        .collect::<Result<_, _>>()?;
    restored.quotas.retain(|name, _| is_new(name));
    users.bindings.change(bindings, |_| false);
    users.quotas.append(&mut restored.quotas);
    let mut existing = Vec::from_iter(users.by_name.keys().cloned());
    existing.retain(|name| restored.by_name.remove(name).is_some());
    for (id, token) in restored.tokens {
        if restored.by_name.contains_key(&token.user) {
            users.tokens.entry(id).or_insert(token);
        }
    }
    for (name, user) in restored.by_name {
        check_user("users", &name)?;
        within(user.acls.len(), MAX_ACLS_PER_USER, "ACLs of one user")?;
        users.quotas.remove(&name);
        users.by_name.insert(name, user);
    }
    check_totals(users).map(|()| existing)
}

pub(super) fn check_totals(users: &Users) -> Result<(), Failure> {
    super::kafka_access::check_limits(users)?;
    within(users.tokens.len(), MAX_TOKENS, "tokens")?;
    let acls = users.by_name.values().map(|user| user.acls.len()).sum();
    within(acls, MAX_ACLS, "ACLs")
}

pub(super) fn users(state: &mut ControllerState) -> &mut Users {
    let users = Arc::make_mut(&mut state.sections.users);
    users.revision = users.revision.saturating_add(1);
    users
}

pub(super) fn within(count: usize, limit: usize, what: &str) -> Result<(), Failure> {
    if count <= limit {
        return Ok(());
    }
    Err(Subreason::AccessLimit.failure(format!(
        "that would be {count} {what}, the limit is {limit}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{access::users::UserRecord, controller::ControllerMachine};
    use imprint_raft::{consensus::Machine, journal::LogPos};

    #[test]
    fn a_rebuilt_replica_never_shows_a_deleted_user_again() {
        let snapshot = |state: &ControllerState| envelope::encode_checked(&state.to_record());
        let mut state = ControllerState::default();
        users(&mut state)
            .by_name
            .insert("a".into(), UserRecord::default());
        let old = snapshot(&state);
        let (mut machine, view) = ControllerMachine::new();
        machine.restore_state(old.clone()).unwrap();
        assert!(view.borrow().sections.users.user("a").is_ok());
        DeleteUser { name: "a".into() }.apply(&mut state).unwrap();
        machine.restore_state(snapshot(&state)).unwrap();
        machine.reached(LogPos { term: 1, index: 2 });
        let mut rebuilt = machine.anew();
        rebuilt.restore_state(old).unwrap();
        rebuilt.reached(LogPos { term: 1, index: 1 });
        assert!(view.borrow().sections.users.user("a").is_err());
    }
}
