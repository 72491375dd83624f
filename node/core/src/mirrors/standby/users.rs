//! Follows users, tokens, grants and bindings.

use super::{round::Round, scope::Scope};
use crate::mirrors::{node_context, sources::unavailable};
use bytes::Bytes;
use imprint_node_base::{
    access::{
        Principal, Resource, Right,
        bindings::{self, Binding, WILDCARD},
        rights::{self, AclRecord},
        users::{TokenRecord, UserRecord, Users, check_user},
    },
    failure::Failure,
    support::btree,
};
use imprint_node_state::controller::{
    batch_for, mirrors::refused, mutation::Mutation, standby::FollowUsers,
};
use imprint_proto::envelope;
use std::collections::{BTreeMap, BTreeSet};

/// Bounds the work and memory of narrowing. It is more than a cluster can store, and later rights are left out.
const MAX_NARROWED: usize = 100_000;

/// What the link should have brought.
#[derive(Clone, Default)]
struct Wanted {
    users: BTreeMap<String, UserRecord>,
    tokens: BTreeMap<String, TokenRecord>,
    bindings: BTreeSet<Binding>,
}

/// Narrows rights to a scope, and notes each that loses something.
struct Narrower<'a> {
    scope: &'a Scope,
    omissions: &'a mut Vec<String>,
    count: usize,
}

impl Narrower<'_> {
    fn narrow<T: PartialEq>(
        &mut self,
        right: &T,
        text: &str,
        narrow: fn(&Scope, &T) -> Vec<T>,
    ) -> Vec<T> {
        if self.count > MAX_NARROWED {
            self.omissions
                .push(format!("{text}: there are over {MAX_NARROWED} rights"));
            return Vec::new();
        }
        let narrowed = narrow(self.scope, right);
        self.count += narrowed.len();
        match &narrowed[..] {
            [same] if same == right => {}
            [] => self
                .omissions
                .push(format!("{text}, which is not among the link's resources")),
            _ => self.omissions.push(format!(
                "{text}, beyond the link's resources; within them it applies"
            )),
        }
        narrowed
    }
}

impl Round<'_> {
    pub async fn follow_users(
        &self,
        exported: Bytes,
        scope: &Scope,
        omissions: &mut Vec<String>,
    ) -> Result<(), Failure> {
        let source = envelope::decode_checked(exported).map_err(unavailable)?;
        let mut wanted = self.wanted(source, scope, omissions)?;
        let failure = match self.checked_change(&wanted) {
            Ok(change) => return self.commit(change).await,
            Err(failure) => failure,
        };
        // Revocations must not wait for what cannot be added.
        self.drop_gains(&mut wanted);
        let known = &self.following.bindings;
        let change = self.checked_change(&wanted).or_else(|_| {
            let followed = self.followed_principals(&wanted);
            let each = wanted.denials_for_each(&followed, known);
            let is_followed = |name: &str| followed.contains(name);
            wanted
                .bindings
                .retain(|one| known.contains(one) || one.user().is_some_and(is_followed));
            let mut with_each = wanted.clone();
            with_each.bindings.extend(each);
            self.checked_change(&with_each)
                .or_else(|_| self.checked_change(&wanted))
        });
        let change = change.or_else(|_| {
            wanted.bindings.retain(|one| known.contains(one));
            self.checked_change(&wanted)
        });
        self.commit(change?).await?;
        Err(refused(format!(
            "{}; until then, only revocations are",
            failure.message
        )))
    }

    /// Those whom the link has given a user or an allowance. No denial of theirs applies to the owner.
    fn followed_principals(&self, wanted: &Wanted) -> BTreeSet<String> {
        let context = self.owner();
        let owner = context.principal().map(Principal::requester);
        let is_other = |name: &&str| {
            *name != WILDCARD
                && owner.is_none_or(|who| who.user != *name && who.subject != Some(*name))
        };
        let allowed = wanted
            .bindings
            .iter()
            .filter(|one| !one.deny)
            .filter_map(Binding::user);
        let users = wanted.users.keys().map(String::as_str);
        btree::set(users.chain(allowed).filter(is_other).map(str::to_owned))
    }

    /// The names that mean someone here whom the link has not brought: users, and principals that a local binding allows something.
    pub fn local_names(&self) -> BTreeSet<&str> {
        let users = &self.state.sections.users;
        let bindings = users.bindings.sorted.iter();
        let allowed = bindings.filter(|one| !one.deny && !self.following.bindings.contains(one));
        let names = users
            .by_name
            .keys()
            .map(String::as_str)
            .chain(allowed.filter_map(Binding::user));
        btree::set(names.filter(|name| self.following.user(users, name).is_none()))
    }

    fn wanted(
        &self,
        source: Users,
        scope: &Scope,
        omissions: &mut Vec<String>,
    ) -> Result<Wanted, Failure> {
        let (local, local_names) = (&self.state.sections.users, self.local_names());
        let (mut wanted, mut skipped) = (Wanted::default(), BTreeSet::new());
        for (name, user) in source.by_name {
            check_user("users", &name)?;
            if local_names.contains(name.as_str()) || self.mirrors.node.access.is_superuser(&name) {
                omissions.push(format!("user {name:?}: that name is in use here"));
                skipped.insert(name);
            } else {
                // Differs from the `creation` of any copy that this link has not made.
                let creation = user.creation.wrapping_add(self.link_id);
                wanted.users.insert(name, UserRecord { creation, ..user });
            }
        }
        wanted.tokens = source.tokens;
        wanted.tokens.retain(|id, token| {
            wanted.users.contains_key(&token.user)
                && (self.following.tokens.contains(id) || !local.tokens.contains_key(id))
        });
        let quotas = source
            .quotas
            .iter()
            .filter(|(name, quota)| local.quota(name) != **quota);
        omissions.extend(quotas.map(|(name, _)| match name.as_str() {
            "" => "the default quota".to_owned(),
            name => format!("the quota of {name:?}, which has no user record"),
        }));
        let is_local = |name: &str| {
            skipped.contains(name) || local_names.contains(name) && local.by_name.contains_key(name)
        };
        let mut narrower = Narrower {
            scope,
            omissions,
            count: 0,
        };
        wanted.add_bindings(&source.bindings.sorted, &is_local, &mut narrower)?;
        wanted.narrow_grants(&mut narrower);
        Ok(wanted)
    }

    /// Leaves only the changes that take something away, and new passwords and quotas.
    fn drop_gains(&self, wanted: &mut Wanted) {
        let Wanted {
            users,
            tokens,
            bindings,
        } = wanted;
        users.retain(|name, user| {
            let known = self.following.user(&self.state.sections.users, name);
            user.acls
                .retain(|acl| known.is_some_and(|known| known.acls.contains(acl)));
            known.is_some_and(|known| known.creation == user.creation)
        });
        tokens.retain(|id, token| {
            self.following.tokens.contains(id) && users.contains_key(&token.user)
        });
        let known = &self.following.bindings;
        bindings.retain(|one| known.contains(one) || one.deny);
        // A denial that is gone may have been replaced by one that cannot be added.
        bindings.extend(known.iter().filter(|one| one.deny).cloned());
    }

    fn change(&self, wanted: &Wanted) -> FollowUsers {
        let (local, known) = (&self.state.sections.users, self.following);
        let is_current = |name: &str, user: &UserRecord| {
            known.user(local, name).is_some_and(|here| {
                let acls = &(&here.acls - &known.users[name].acls) | &user.acls;
                known.users[name].acls.is_subset(&user.acls)
                    && *here
                        == UserRecord {
                            acls,
                            ..user.clone()
                        }
            })
        };
        // Deleting a user also removes the bindings that allow it something.
        let is_deleted = |name: &str| {
            let creation = wanted.users.get(name).map(|user| user.creation);
            known
                .user(local, name)
                .is_some_and(|here| Some(here.creation) != creation)
        };
        let is_missing = |one: &&Binding| {
            !local.bindings.contains(one) || !one.deny && one.user().is_some_and(is_deleted)
        };
        FollowUsers {
            link_id: self.link_id,
            spec: known.spec.clone(),
            revision: local.revision,
            users: edits(known.users.keys(), &wanted.users, is_current),
            tokens: edits(known.tokens.iter(), &wanted.tokens, |id, token| {
                local.tokens.get(id) == Some(token)
            }),
            bind: wanted.bindings.iter().filter(is_missing).cloned().collect(),
            unbind: &known.bindings - &wanted.bindings,
        }
    }

    /// `None` if nothing differs. Fails if the change exceeds a limit, or would keep the owner from managing the link.
    fn checked_change(&self, wanted: &Wanted) -> Result<Option<FollowUsers>, Failure> {
        let change = self.change(wanted);
        if change.users.len() + change.tokens.len() + change.bind.len() + change.unbind.len() == 0 {
            return Ok(None);
        }
        let too_many =
            |error: String| refused(format!("{error}; remove some, or see --all-resources"));
        let mut trial = self.state.clone();
        change
            .clone()
            .apply(&mut trial)
            .map_err(|failure| too_many(failure.message))?;
        batch_for(change.to_command(), 0).map_err(|error| too_many(error.to_string()))?;
        let (access, need) = (
            &self.mirrors.node.access,
            (Right::Admin, Resource::Everything),
        );
        if change.bind.iter().any(|one| one.deny)
            && access.denies(&self.owner(), &trial.sections.users, need)
        {
            return Err(refused(
                "a denial of the source would lock out whoever set --follow, so repeat `imprint mirror update --follow` as a user of auth.admins",
            ));
        }
        Ok(Some(change))
    }

    async fn commit(&self, change: Option<FollowUsers>) -> Result<(), Failure> {
        let Some(change) = change else {
            return Ok(());
        };
        let (lines, context) = (self.audit_lines(&change), node_context());
        self.as_owner(lines, self.mirrors.control.mutate(change, &context))
            .await
            .map(drop)
    }

    fn audit_lines(&self, change: &FollowUsers) -> Vec<String> {
        let (mut lines, none) = (Vec::new(), BTreeSet::new());
        for (name, user) in &change.users {
            let Some(user) = user else {
                lines.push(format!("remove user {name:?}"));
                continue;
            };
            let before = self
                .following
                .users
                .get(name)
                .map_or(&none, |known| &known.acls);
            let line =
                |verb, acl: &AclRecord| format!("{verb} {}", rights::describe(&acl.to_wire(name)));
            lines.push(format!("set user {name:?}"));
            lines.extend(user.acls.difference(before).map(|acl| line("grant", acl)));
            lines.extend(before.difference(&user.acls).map(|acl| line("revoke", acl)));
        }
        lines.extend(change.tokens.iter().map(|(id, token)| match token {
            Some(token) => format!("add token {id:?} of user {:?}", token.user),
            None => format!("revoke token {id:?}"),
        }));
        let line = |verb, one: &Binding| format!("{verb} {}", bindings::describe(&one.to_wire()));
        lines.extend(change.bind.iter().map(|one| line("bind", one)));
        lines.extend(change.unbind.iter().map(|one| line("unbind", one)));
        lines
    }
}

impl Wanted {
    /// Each new denial of everyone, as a denial of each of these principals.
    fn denials_for_each(
        &self,
        principals: &BTreeSet<String>,
        known: &BTreeSet<Binding>,
    ) -> Vec<Binding> {
        let of_all = self
            .bindings
            .difference(known)
            .filter(|one| one.deny && one.user() == Some(WILDCARD));
        let each = of_all.flat_map(|one| {
            principals.iter().map(|user| Binding {
                principal: user.clone(),
                ..one.clone()
            })
        });
        each.take(MAX_NARROWED).collect()
    }

    /// Denials go first, so that [`MAX_NARROWED`] keeps no right whose denial it drops.
    fn add_bindings(
        &mut self,
        all: &[Binding],
        is_local: &dyn Fn(&str) -> bool,
        narrower: &mut Narrower<'_>,
    ) -> Result<(), Failure> {
        let (denials, allowed): (Vec<_>, Vec<_>) =
            all.iter().map(Binding::to_wire).partition(|one| one.deny);
        for wire in denials.iter().chain(&allowed) {
            let (binding, text) = (Binding::try_from(wire)?, bindings::describe(wire));
            let name = binding.user().unwrap_or_default();
            match binding.deny {
                true if self.users.contains_key(name) => _ = self.bindings.insert(binding),
                false if is_local(name) => narrower
                    .omissions
                    .push(format!("{text}: that name is in use here")),
                _ => self
                    .bindings
                    .extend(narrower.narrow(&binding, &text, Scope::narrow_binding)),
            }
        }
        Ok(())
    }

    fn narrow_grants(&mut self, narrower: &mut Narrower<'_>) {
        for (name, user) in &mut self.users {
            for acl in std::mem::take(&mut user.acls) {
                let wire = acl.to_wire(name);
                let text = rights::describe(&wire);
                match AclRecord::try_from(&wire) {
                    Ok(acl) => user
                        .acls
                        .extend(narrower.narrow(&acl, &text, Scope::narrow_grant)),
                    Err(failure) => narrower
                        .omissions
                        .push(format!("{text}: {}", failure.message)),
                }
            }
        }
    }
}

/// The wanted entries that are not current, and `None` for each known key that is no longer wanted.
pub(super) fn edits<'a, T: Clone>(
    known: impl Iterator<Item = &'a String>,
    wanted: &BTreeMap<String, T>,
    is_current: impl Fn(&str, &T) -> bool,
) -> BTreeMap<String, Option<T>> {
    let gone = known.filter(|key| !wanted.contains_key(*key));
    let mut edits = btree::map(gone.map(|key| (key.clone(), None)));
    let changed = wanted.iter().filter(|(key, value)| !is_current(key, value));
    edits.extend(changed.map(|(key, value)| (key.clone(), Some(value.clone()))));
    edits
}
