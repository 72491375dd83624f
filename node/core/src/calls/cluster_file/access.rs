//! The differences of users, rights, bindings and quotas.
//!
//! Denials are added first and removed last. Pruning leaves what a link has brought, and the caller's own way in.

use super::{Comparison, Draft, Ordered, export::quotas, kind_of, step::quota_changes};
use crate::users::acl_records;
use imprint_node_base::{
    access::{
        bindings::{self, Binding},
        rights::{self, AclRecord},
        users::{DEFAULT_USER, MAX_ACLS_PER_USER, Users},
    },
    config::{format_size, keys},
    failure::Failure,
    support::btree,
};
use imprint_node_state::controller::{
    ControllerState,
    kafka_access::ChangeBindings,
    mutation::Mutation,
    standby::Following,
    users::{ChangeAcls, PutUser},
};
use imprint_proto::v1::{
    self, AclResource, AclRight, BindingResource, FileDifference, FileEffect, FileSection,
    file_step::Kind,
};
use std::collections::BTreeSet;

const OWN_WAY_IN: &str =
    "it is your own way in: list it, or apply the file as another administrator";

impl Comparison<'_> {
    /// Removals are late.
    pub(super) fn of_access(&self) -> Ordered {
        let user_removals = self.user_removals();
        let removals = user_removals.iter().filter(|one| one.step.is_some());
        let deleted = btree::set(removals.map(|one| one.name.as_str()));
        let early = [
            self.new_users(),
            self.new_bindings(true),
            self.new_rights(),
            self.new_bindings(false),
            self.changed_quotas(),
        ];
        let late = [
            self.right_removals(&deleted),
            self.binding_removals(false),
            user_removals,
            self.binding_removals(true),
        ];
        let mut trial = ControllerState::clone(&self.state);
        let mut tried = |mut one: FileDifference| match kind_of(&one)
            .map(|kind| self.try_on(&mut trial, kind))
        {
            Some(Err(failure)) => {
                one.step = None;
                Draft(one).refused(failure)
            }
            _ => one,
        };
        Ordered {
            early: early.into_iter().flatten().map(&mut tried).collect(),
            late: late.into_iter().flatten().map(&mut tried).collect(),
        }
    }

    /// Checks the caller's rights, and whether additions fit the cluster's limits after those before them.
    fn try_on(&self, trial: &mut ControllerState, kind: &Kind) -> Result<(), Failure> {
        self.check_step(kind)?;
        let (access, users) = (&self.core.node.access, &self.core.users);
        match kind {
            Kind::CreateUser(create) => {
                let put = PutUser {
                    name: create.name.clone(),
                    creation: Some(1),
                    password: None,
                    remove_password: false,
                    write_quota: None,
                    read_quota: None,
                };
                put.apply(trial)?;
                if create.password.is_some() {
                    access.check_settable(&create.name)?;
                }
                users.check_name_is_new(&create.name)
            }
            Kind::UpdateUser(update) => access.check_settable(&update.name),
            Kind::CreateAcls(create) => {
                let (grant, revoke) = (acl_records(&create.acls)?, Vec::new());
                ChangeAcls { grant, revoke }.apply(trial).map(drop)
            }
            Kind::CreateBindings(create) => {
                let add = create.bindings.iter().map(Binding::try_from);
                let (add, remove) = (add.collect::<Result<Vec<_>, _>>()?, BTreeSet::new());
                users.check_not_denied_by(add.clone(), self.context)?;
                ChangeBindings { add, remove }.apply(trial).map(drop)
            }
            Kind::ChangeQuotas(change) => {
                let known = &trial.sections.users;
                for name in change.quotas.iter().map(|one| one.user.as_str()) {
                    // Kafka's calls can set a quota for any name, and that one stays changeable.
                    if name != DEFAULT_USER
                        && !bindings::is_subject(name)
                        && !known.quotas.contains_key(name)
                    {
                        known.user(name)?;
                    }
                }
                quota_changes(change)?.apply(trial).map(drop)
            }
            _ => Ok(()),
        }
    }

    fn users(&self) -> &Users {
        &self.state.sections.users
    }

    fn has_link(&self, has_brought: impl Fn(&Following) -> bool) -> bool {
        let mut links = self.state.active_followings();
        links.any(|(_, link)| has_brought(link))
    }

    fn is_links_user(&self, name: &str) -> bool {
        self.has_link(|link| link.user(self.users(), name).is_some())
    }

    /// Whether the caller gets in by rights or bindings, or may have to after this file.
    fn depends_on_rights(&self) -> bool {
        let path = keys::AUTH_ADMINS.path;
        let admins = self.wanted.settings.get(path);
        self.caller().is_some_and(|user| {
            !self.core.node.access.is_superuser(user)
                || admins.is_some_and(|list| keys::items(list).all(|name| name != user))
        })
    }

    /// An existing password is never replaced.
    fn new_users(&self) -> Vec<FileDifference> {
        let mut all = Vec::new();
        for (name, offers_password) in &self.wanted.users {
            let password = offers_password.then(String::new);
            let detail = match offers_password {
                true => "gets the password that the file refers to",
                false => "has no password, and logs in once given one, a token or a certificate",
            };
            let draft =
                |effect| Draft::new(FileSection::Users, name, effect, vec![detail.to_owned()]);
            match self.users().by_name.get(name) {
                None => {
                    let create = v1::CreateUserRequest {
                        name: name.clone(),
                        password,
                        ..Default::default()
                    };
                    all.push(draft(FileEffect::Add).step(Kind::CreateUser(create)));
                }
                Some(user) if *offers_password && user.password.is_none() => {
                    let update = v1::UpdateUserRequest {
                        name: name.clone(),
                        password,
                        ..Default::default()
                    };
                    all.push(draft(FileEffect::Change).step(Kind::UpdateUser(update)));
                }
                Some(_) => {}
            }
        }
        all
    }

    fn user_removals(&self) -> Vec<FileDifference> {
        let (users, wanted, mut all) = (self.users(), &self.wanted, Vec::new());
        if !self.prunes(FileSection::Users) {
            return all;
        }
        let allowed = wanted.bindings.iter().filter(|one| !one.deny);
        let mut named = btree::set(allowed.filter_map(Binding::user));
        named.extend(wanted.rights.iter().map(|(name, _)| name.as_str()));
        named.extend(wanted.quotas.keys().map(String::as_str));
        for (name, user) in &users.by_name {
            if wanted.users.contains_key(name) || self.is_links_user(name) {
                continue;
            }
            let tokens = users.tokens.values().filter(|token| token.user == *name);
            let (rights, tokens) = (user.acls.len(), tokens.count());
            let details = vec![format!("with {rights} right(s) and {tokens} token(s)")];
            let draft = Draft::new(FileSection::Users, name, FileEffect::Remove, details);
            all.push(if self.caller() == Some(name.as_str()) {
                draft.spared(OWN_WAY_IN)
            } else if named.contains(name.as_str()) {
                draft.spared("the file has rights, bindings or quotas of this user")
            } else if let Err(failure) = self.core.users.check_deletable(name, users) {
                draft.spared(failure.message)
            } else {
                let name = name.clone();
                draft.step(Kind::DeleteUser(v1::DeleteUserRequest { name }))
            });
        }
        all
    }

    fn new_rights(&self) -> Vec<FileDifference> {
        let mut new = Vec::new();
        for (name, acl) in &self.wanted.rights {
            let user = self.users().by_name.get(name);
            if user.is_none_or(|user| !user.acls.contains(acl)) {
                new.push(acl.to_wire(name));
            }
        }
        let kind = |acls| Kind::CreateAcls(v1::CreateAclsRequest { acls });
        in_steps(
            (FileSection::Rights, FileEffect::Add),
            &new,
            rights::describe,
            kind,
        )
    }

    /// A deleted user's rights go with them.
    fn right_removals(&self, deleted: &BTreeSet<&str>) -> Vec<FileDifference> {
        let (mut surplus, mut all) = (Vec::new(), Vec::new());
        if !self.prunes(FileSection::Rights) {
            return all;
        }
        let own = self.caller().filter(|_| self.depends_on_rights());
        for (name, user) in &self.users().by_name {
            for acl in &user.acls {
                let is_links = |link: &Following| {
                    let followed = link.users.get(name);
                    followed.is_some_and(|it| it.creation == user.creation && it.acls.contains(acl))
                };
                if deleted.contains(name.as_str())
                    || self.wanted.rights.contains(&(name.clone(), acl.clone()))
                    || self.has_link(is_links)
                {
                    continue;
                }
                let wire = acl.to_wire(name);
                match own == Some(name.as_str()) && administers_cluster(acl) {
                    true => all.push(own_way_in(FileSection::Rights, rights::describe(&wire))),
                    false => surplus.push(wire),
                }
            }
        }
        let kind = |acls| Kind::DeleteAcls(v1::DeleteAclsRequest { acls });
        let what = (FileSection::Rights, FileEffect::Remove);
        all.extend(in_steps(what, &surplus, rights::describe, kind));
        all
    }

    fn new_bindings(&self, deny: bool) -> Vec<FileDifference> {
        let listed = self.wanted.bindings.iter();
        let new = listed.filter(|one| one.deny == deny && !self.users().bindings.contains(one));
        let new = Vec::from_iter(new.map(Binding::to_wire));
        let kind = |bindings| Kind::CreateBindings(v1::CreateBindingsRequest { bindings });
        in_steps(
            (FileSection::Bindings, FileEffect::Add),
            &new,
            bindings::describe,
            kind,
        )
    }

    fn binding_removals(&self, deny: bool) -> Vec<FileDifference> {
        let (stored, mut surplus, mut all) = (&self.users().bindings, Vec::new(), Vec::new());
        if !self.prunes(FileSection::Bindings) {
            return all;
        }
        let caller = self
            .context
            .principal()
            .filter(|_| self.depends_on_rights());
        let own = btree::set(caller.into_iter().flat_map(|it| stored.of(it.requester())));
        for one in &stored.sorted {
            if one.deny != deny
                || self.wanted.bindings.contains(one)
                || self.has_link(|link| link.bindings.contains(one))
            {
                continue;
            }
            let wire = one.to_wire();
            match !deny && wire.resource() == BindingResource::Cluster && own.contains(one) {
                true => all.push(own_way_in(FileSection::Bindings, bindings::describe(&wire))),
                false => surplus.push(wire),
            }
        }
        let kind = |bindings| Kind::DeleteBindings(v1::DeleteBindingsRequest { bindings });
        let what = (FileSection::Bindings, FileEffect::Remove);
        all.extend(in_steps(what, &surplus, bindings::describe, kind));
        all
    }

    fn changed_quotas(&self) -> Vec<FileDifference> {
        let (users, listed) = (self.users(), &self.wanted.quotas);
        let stored = quotas(users);
        let (mut changed, mut removed) = (Vec::new(), Vec::new());
        for name in btree::set(stored.iter().map(|one| &one.user).chain(listed.keys())) {
            let before = users.quota(name);
            let prunes = self.prunes(FileSection::Quotas) && !self.is_links_user(name);
            let (write, read) = if prunes { (0, 0) } else { before };
            let (new_write, new_read) = listed
                .get(name)
                .map_or((None, None), |one| (one.write, one.read));
            let after = (new_write.unwrap_or(write), new_read.unwrap_or(read));
            let unpruned = (new_write.unwrap_or(before.0), new_read.unwrap_or(before.1));
            let list = if after == unpruned {
                &mut changed
            } else {
                &mut removed
            };
            if after != before {
                list.push(v1::FileQuota {
                    user: name.clone(),
                    write_bytes_per_second: Some(after.0),
                    read_bytes_per_second: Some(after.1),
                });
            }
        }
        let describe = |quota: &v1::FileQuota| describe_quota(quota, users);
        let kind = |quotas| Kind::ChangeQuotas(v1::FileQuotaChange { quotas });
        let mut all = in_steps(
            (FileSection::Quotas, FileEffect::Change),
            &changed,
            describe,
            kind,
        );
        all.extend(in_steps(
            (FileSection::Quotas, FileEffect::Remove),
            &removed,
            describe,
            kind,
        ));
        all
    }
}

fn administers_cluster(acl: &AclRecord) -> bool {
    let kinds = [AclResource::Cluster as i32, AclResource::ClusterOnly as i32];
    acl.right == AclRight::Admin as i32 && kinds.contains(&acl.resource)
}

fn own_way_in(section: FileSection, what: String) -> FileDifference {
    Draft::new(section, "", FileEffect::Remove, vec![what]).spared(OWN_WAY_IN)
}

/// As few steps as one call's limit allows.
fn in_steps<T: Clone>(
    (section, effect): (FileSection, FileEffect),
    entries: &[T],
    describe: impl Fn(&T) -> String,
    kind: impl Fn(Vec<T>) -> Kind,
) -> Vec<FileDifference> {
    let steps = entries.chunks(MAX_ACLS_PER_USER).map(|some| {
        let details = some.iter().map(&describe).collect();
        Draft::new(section, "", effect, details).step(kind(some.to_vec()))
    });
    steps.collect()
}

fn describe_quota(quota: &v1::FileQuota, users: &Users) -> String {
    let (write, read) = users.quota(&quota.user);
    let rates = [
        write,
        quota.write_bytes_per_second(),
        read,
        quota.read_bytes_per_second(),
    ];
    let [write, new_write, read, new_read] = rates.map(|rate| match rate {
        0 => "none".to_owned(),
        rate => format_size(rate),
    });
    let name = match quota.user.as_str() {
        DEFAULT_USER => "<default>",
        name => name,
    };
    format!("{name}: write {write} → {new_write}, read {read} → {new_read}")
}
