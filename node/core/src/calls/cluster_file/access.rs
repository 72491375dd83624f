//! The differences of users, rights, bindings and quotas.
//!
//! Pruning leaves what a link has brought, and the caller's own way in.

use super::{Comparison, Draft, Spared, export::quotas};
use crate::{changes::Resolve, difference::Difference, guards::Guard, users::parse_bindings};
use imprint_node_base::{
    access::{
        bindings::{self, Binding, WILDCARD, pattern_covers},
        rights::{self, AclRecord},
        users::{DEFAULT_USER, MAX_ACLS_PER_USER, Users},
    },
    config::{format_size, keys},
    failure::Failure,
    support::btree,
};
use imprint_node_state::controller::{ControllerState, standby::Following};
use imprint_proto::v1::{
    self, AclResource, AclRight, BindingResource, FileDifference, FileEffect, FileSection,
    file_step::Kind,
};

const OWN_WAY_IN: &str =
    "it is your own way in: list it, or apply the file as another administrator";

impl Comparison<'_> {
    /// Whether that user can log in already, so that a new right gives them nothing else.
    fn is_established(&self, name: &str) -> bool {
        let users = self.users();
        name == WILDCARD
            || users.by_name.contains_key(name)
            || users.bindings.subjects.contains(name)
    }

    /// New rights and allowances of those who are there.
    pub(super) fn new_grants(&self) -> Vec<FileDifference> {
        let bindings = self.new_bindings(|one| !one.deny && self.is_established(&one.principal));
        [self.new_rights(true), bindings].concat()
    }

    /// New users and passwords, and what they are allowed.
    pub(super) fn arrivals(&self) -> Vec<FileDifference> {
        let bindings = self.new_bindings(|one| !one.deny && !self.is_established(&one.principal));
        [self.new_users(), self.new_rights(false), bindings].concat()
    }

    /// `trial` lacks the deleted users, whose rights and allowances have gone with them.
    pub(super) fn revocations(&self, trial: &ControllerState) -> Vec<FileDifference> {
        let users = &trial.sections.users;
        let caller = self
            .context
            .principal()
            .filter(|_| self.depends_on_rights());
        let own = btree::set(
            caller
                .into_iter()
                .flat_map(|it| users.bindings.of(it.requester())),
        );
        let bindings = self.binding_removals(users, false, |one| {
            (one.resource == BindingResource::Cluster as i32 && own.contains(one))
                .then(|| OWN_WAY_IN.to_owned())
        });
        [self.right_removals(users), bindings].concat()
    }

    pub(super) fn denial_removals(&self, spared: &Spared) -> Vec<FileDifference> {
        self.binding_removals(self.users(), true, |one| {
            if spared.logins {
                return Some("logins are not on yet".to_owned());
            }
            let is_covered = |name: &&String| pattern_covers(&one.name, one.prefix, name);
            let guarded = match one.to_wire().resource() {
                BindingResource::Topic => spared
                    .topics
                    .iter()
                    .find(is_covered)
                    .map(|name| ("topic", name)),
                BindingResource::Group => spared
                    .queues
                    .iter()
                    .find(is_covered)
                    .map(|name| ("queue", name)),
                _ => None,
            };
            let limited = one
                .user()
                .and_then(|name| spared.users.get(name))
                .map(|name| ("user", name));
            let (kind, name) = guarded
                .or(limited)
                .filter(|_| Guard::SparedKeepsDenials.is_in())?;
            Some(format!("it applies to {kind} {name}, which is spared"))
        })
    }

    /// What a step's own call checks beside its command.
    pub(super) fn check_access_step(
        &self,
        trial: &ControllerState,
        kind: &Kind,
    ) -> Result<(), Failure> {
        match kind {
            Kind::CreateBindings(create) => {
                let new = parse_bindings(&create.bindings)?;
                self.core.users.check_not_denied_by(new, self.context)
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
                Ok(())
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

    pub(super) fn user_removals(&self) -> Vec<FileDifference> {
        let (users, wanted, mut all) = (self.users(), &self.wanted, Vec::new());
        if !self.prunes(FileSection::Users) {
            return all;
        }
        let allowed = wanted.bindings.iter().filter(|one| !one.deny);
        let mut named = btree::set(allowed.filter_map(Binding::user));
        named.extend(wanted.rights.iter().map(|(name, _)| name.as_str()));
        named.extend(wanted.quotas.keys().map(String::as_str));
        for name in users.by_name.keys() {
            if wanted.users.contains_key(name) || self.is_links_user(name) {
                continue;
            }
            let request = v1::DeleteUserRequest { name: name.clone() };
            let details = self.what_goes(&request);
            let draft = Draft::new(FileSection::Users, name, FileEffect::Remove, details);
            all.push(if self.caller() == Some(name.as_str()) {
                draft.spared(OWN_WAY_IN)
            } else if named.contains(name.as_str()) {
                draft.spared("the file has rights, bindings or quotas of this user")
            } else if let Err(failure) = self.core.users.check_deletable(name, users) {
                draft.spared(failure.message)
            } else {
                draft.step(Kind::DeleteUser(request))
            });
        }
        all
    }

    /// A line for each thing that goes with a user.
    fn what_goes(&self, request: &v1::DeleteUserRequest) -> Vec<String> {
        let mut after = ControllerState::clone(&self.state);
        // It cannot fail.
        _ = request.resolve(self.core, &mut after);
        let edits = Difference::new(&self.state, &after).edits().into_iter();
        let lines = edits
            .filter(|one| one.name != "user")
            .filter_map(|one| Some(format!("{}: {}", one.name, one.before?)));
        lines.collect()
    }

    fn new_rights(&self, of_established: bool) -> Vec<FileDifference> {
        let mut new = Vec::new();
        for (name, acl) in &self.wanted.rights {
            let user = self.users().by_name.get(name);
            if user.is_some() == of_established && user.is_none_or(|user| !user.acls.contains(acl))
            {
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

    fn right_removals(&self, users: &Users) -> Vec<FileDifference> {
        let (mut surplus, mut all) = (Vec::new(), Vec::new());
        if !self.prunes(FileSection::Rights) {
            return all;
        }
        let own = self.caller().filter(|_| self.depends_on_rights());
        for (name, user) in &users.by_name {
            for acl in &user.acls {
                let is_links = |link: &Following| {
                    let followed = link.users.get(name);
                    followed.is_some_and(|it| it.creation == user.creation && it.acls.contains(acl))
                };
                if self.wanted.rights.contains(&(name.clone(), acl.clone()))
                    || self.has_link(is_links)
                {
                    continue;
                }
                let wire = acl.to_wire(name);
                match own == Some(name.as_str()) && administers_cluster(acl) {
                    true => all.push(spared(
                        FileSection::Rights,
                        rights::describe(&wire),
                        OWN_WAY_IN.to_owned(),
                    )),
                    false => surplus.push(wire),
                }
            }
        }
        let kind = |acls| Kind::DeleteAcls(v1::DeleteAclsRequest { acls });
        let what = (FileSection::Rights, FileEffect::Remove);
        all.extend(in_steps(what, &surplus, rights::describe, kind));
        all
    }

    pub(super) fn new_bindings(&self, is_due: impl Fn(&Binding) -> bool) -> Vec<FileDifference> {
        let listed = self.wanted.bindings.iter();
        let new = listed.filter(|one| is_due(one) && !self.users().bindings.contains(one));
        let new = Vec::from_iter(new.map(Binding::to_wire));
        let kind = |bindings| Kind::CreateBindings(v1::CreateBindingsRequest { bindings });
        in_steps(
            (FileSection::Bindings, FileEffect::Add),
            &new,
            bindings::describe,
            kind,
        )
    }

    fn binding_removals(
        &self,
        users: &Users,
        deny: bool,
        why_spared: impl Fn(&Binding) -> Option<String>,
    ) -> Vec<FileDifference> {
        let (mut surplus, mut all) = (Vec::new(), Vec::new());
        if !self.prunes(FileSection::Bindings) {
            return all;
        }
        for one in &users.bindings.sorted {
            if one.deny != deny
                || self.wanted.bindings.contains(one)
                || self.has_link(|link| link.bindings.contains(one))
            {
                continue;
            }
            match (why_spared(one), one.to_wire()) {
                (Some(why), wire) => all.push(spared(
                    FileSection::Bindings,
                    bindings::describe(&wire),
                    why,
                )),
                (None, wire) => surplus.push(wire),
            }
        }
        let kind = |bindings| Kind::DeleteBindings(v1::DeleteBindingsRequest { bindings });
        let what = (FileSection::Bindings, FileEffect::Remove);
        all.extend(in_steps(what, &surplus, bindings::describe, kind));
        all
    }

    pub(super) fn changed_quotas(&self) -> Vec<FileDifference> {
        let (users, listed) = (self.users(), &self.wanted.quotas);
        let stored = quotas(users);
        let (mut changed, mut removed) = (Vec::new(), Vec::new());
        for name in btree::set(stored.iter().map(|one| &one.user).chain(listed.keys())) {
            let before = users.quota(name);
            let is_surplus = self.prunes(FileSection::Users)
                && users.by_name.contains_key(name)
                && !self.wanted.users.contains_key(name);
            // A deleted user's quota has gone with them, and a spared one's stays.
            let prunes =
                self.prunes(FileSection::Quotas) && !self.is_links_user(name) && !is_surplus;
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

fn spared(section: FileSection, what: String, why: String) -> FileDifference {
    Draft::new(section, "", FileEffect::Remove, vec![what]).spared(why)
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
