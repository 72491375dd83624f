//! What links follow besides topics, and which users, rights and queue settings they have brought.
//!
//! A link changes and removes only what its record lists. Everything else is local.

use super::{
    ControllerState,
    configs::ChangeConfigs,
    mirrors::refused,
    mutation::Mutation,
    settings::Settings,
    users::{DeleteUser, check_totals, users, within},
};
use crate::{
    access::{
        bindings::Binding,
        rights::AclRecord,
        users::{MAX_ACLS_PER_USER, TokenRecord, UserRecord, Users},
    },
    failure::{Failure, Reason},
    version::STANDBY,
};
use bytes::Bytes;
use imprint_proto::{envelope, v1};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct StandbyRecord: version 0, compat 0 {
        /// By link id, which is the link's `first_producer_id`. A record stays until [`EndFollowing`].
        links: BTreeMap<u64, Following>,
    }
}

envelope! {
    /// As `imprint.v1.LinkFollowing`.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct FollowSpec: version 1, compat 0 {
        schemas: bool,
        users: bool,
        queues: bool,
        all_resources: bool,
        names: Vec<String>,
        /// The stored principal whose rights each change needs. `None`: the program that embeds the node.
        owner: Option<String>,
        /// Nobody chose this, so it has no owner and reaches only what the link's topics need. `schemas` is set once they need one.
        /// False before logical version 9.
        #[since(1)]
        is_default: bool = false,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct FollowedUser: version 0, compat 0 {
        /// A user of that name with another `creation` is local.
        creation: u64,
        /// The grants that the link has made.
        acls: BTreeSet<AclRecord>,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Following: version 0, compat 0 {
        link: String,
        spec: FollowSpec,
        users: BTreeMap<String, FollowedUser>,
        tokens: BTreeSet<String>,
        bindings: BTreeSet<Binding>,
        /// By group, its configs as the link has last set them.
        queues: BTreeMap<String, Settings>,
        /// When the last round without a problem began.
        synced_us: Option<u64>,
        /// What the link leaves out by its rules. Stored, because a failover cannot ask the source.
        omissions: Vec<String>,
        problems: Vec<String>,
    }
}

impl FollowSpec {
    pub fn by_default(schemas: bool) -> Self {
        Self {
            schemas,
            queues: true,
            is_default: true,
            ..Self::default()
        }
    }

    /// Whether a record is copied only once its schema is here.
    pub fn guards_schemas(&self) -> bool {
        self.schemas || self.is_default
    }

    pub fn is_empty(&self) -> bool {
        !(self.schemas || self.users || self.queues)
    }

    pub fn to_wire(&self) -> v1::LinkFollowing {
        v1::LinkFollowing {
            schemas: self.guards_schemas(),
            users: self.users,
            queues: self.queues,
            all_resources: self.all_resources,
            names: self.names.clone(),
        }
    }
}

impl Following {
    /// The user's record, if this link has created it.
    pub fn user<'a>(&self, users: &'a Users, name: &str) -> Option<&'a UserRecord> {
        let creation = self.users.get(name)?.creation;
        users
            .by_name
            .get(name)
            .filter(|user| user.creation == creation)
    }

    pub fn has_local_settings(&self, state: &ControllerState, group: &str) -> bool {
        let settings = state.sections.configs.groups.get(group);
        settings.is_some() && settings != self.queues.get(group)
    }

    /// An entry of [`Self::not_followed`].
    pub const QUEUE_SETTINGS: &str = "queue settings";

    /// An entry of [`Self::not_followed`].
    pub const USERS: &str = "users and rights";

    pub fn not_followed(&self) -> Vec<String> {
        let parts = [
            (self.spec.guards_schemas(), "schemas"),
            (self.spec.users, Self::USERS),
            (self.spec.queues, Self::QUEUE_SETTINGS),
        ];
        let off = parts.into_iter().filter(|(is_on, _)| !is_on);
        off.map(|(_, part)| part.to_owned())
            .chain(self.omissions.iter().cloned())
            .collect()
    }
}

impl ControllerState {
    /// Whether the link has mirrors, and all are promoted.
    pub fn has_switched(&self, link: &str) -> bool {
        let mut mirrors = self.sections.mirrors.of_link(link).peekable();
        mirrors.peek().is_some() && mirrors.all(|(_, mirror)| mirror.is_promoted())
    }

    /// What a link could follow and does not. A link from Kafka can follow nothing, and one that has switched no longer does.
    pub fn not_followed(&self, name: &str) -> Vec<String> {
        let mirrors = &self.sections.mirrors;
        let Some(link) = mirrors.links.get(name).filter(|_| !self.has_switched(name)) else {
            return Vec::new();
        };
        match self.following(link.first_producer_id) {
            Some(following) => following.not_followed(),
            None if mirrors.is_from_kafka(name) => Vec::new(),
            None => Following::default().not_followed(),
        }
    }

    /// Whether a link has neither been told what to follow, nor got the default, as one from before logical version 9.
    pub fn follows_nothing_unasked(&self, name: &str) -> bool {
        let (mirrors, records) = (&self.sections.mirrors, &self.sections.standby.links);
        let link = mirrors.links.get(name);
        link.is_some_and(|link| !records.contains_key(&link.first_producer_id))
            && !mirrors.is_from_kafka(name)
            && !self.has_switched(name)
    }

    /// Whether the record's link has switched or was deleted.
    pub fn has_ended(&self, link_id: u64, following: &Following) -> bool {
        let link = self.sections.mirrors.links.get(&following.link);
        link.is_none_or(|link| link.first_producer_id != link_id)
            || self.has_switched(&following.link)
    }

    /// The link's record, while it follows something.
    pub fn following(&self, link_id: u64) -> Option<&Following> {
        let following = self.sections.standby.links.get(&link_id);
        following.filter(|one| !one.spec.is_empty() && !self.has_ended(link_id, one))
    }

    pub fn active_followings(&self) -> impl Iterator<Item = (u64, &Following)> {
        let ids = self.sections.standby.links.keys();
        ids.filter_map(|id| Some((*id, self.following(*id)?)))
    }

    /// The name of the link that follows schemas.
    pub fn registry_link(&self) -> Option<&str> {
        let (_, following) = self.active_followings().find(|(_, one)| one.spec.schemas)?;
        Some(&following.link)
    }

    /// Makes the bindings outlast their removal at a link's source.
    pub(super) fn make_bindings_local(&mut self, bindings: &[Binding]) {
        for following in Arc::make_mut(&mut self.sections.standby).links.values_mut() {
            for binding in bindings {
                following.bindings.remove(binding);
            }
        }
    }

    /// Changes a link's record together with the rest of the state, if the link still follows `spec`.
    fn change_following(
        &mut self,
        (link_id, spec): (u64, &FollowSpec),
        change: impl FnOnce(&mut Following, &mut Self) -> Result<(), Failure>,
    ) -> Result<Bytes, Failure> {
        let following = self.following(link_id).filter(|one| one.spec == *spec);
        let mut following = following.ok_or_else(outdated)?.clone();
        change(&mut following, self)?;
        Arc::make_mut(&mut self.sections.standby)
            .links
            .insert(link_id, following);
        Ok(Bytes::new())
    }
}

pub fn outdated() -> Failure {
    Failure::new(
        Reason::Stale,
        "the link or the users here have changed meanwhile",
    )
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct SetFollowing: version 0, compat 0 {
        link: String,
        spec: FollowSpec,
    }
}

impl SetFollowing {
    pub fn check(&self, state: &ControllerState) -> Result<(), Failure> {
        match state.registry_link() {
            Some(other) if self.spec.schemas && other != self.link => Err(refused(format!(
                "link {other:?} follows schemas already, and only one registry may issue ids"
            ))),
            _ if !self.spec.is_empty() && state.has_switched(&self.link) => Err(refused(format!(
                "all mirrors of link {:?} are promoted, so it follows nothing more",
                self.link
            ))),
            _ => Ok(()),
        }
    }
}

impl Mutation for SetFollowing {
    const KIND: u32 = 220;
    const FEATURE: &'static str = STANDBY;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        self.check(state)?;
        let link_id = state.sections.mirrors.link(&self.link)?.first_producer_id;
        let links = &mut Arc::make_mut(&mut state.sections.standby).links;
        if self.spec.is_default && links.get(&link_id).is_some_and(|one| !one.spec.is_default) {
            return Err(outdated());
        }
        let following = links.entry(link_id).or_default();
        if following.spec != self.spec {
            (following.synced_us, following.omissions, following.problems) = Default::default();
        }
        (following.link, following.spec) = (self.link, self.spec);
        Ok(Bytes::new())
    }
}

envelope! {
    /// Makes all that a link has brought local.
    #[derive(Debug, Clone, PartialEq)]
    pub struct EndFollowing: version 0, compat 0 {
        link_id: u64,
    }
}

impl Mutation for EndFollowing {
    const KIND: u32 = 221;
    const FEATURE: &'static str = STANDBY;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        Arc::make_mut(&mut state.sections.standby)
            .links
            .remove(&self.link_id);
        Ok(Bytes::new())
    }
}

envelope! {
    /// The outcome of a round.
    #[derive(Debug, Clone, PartialEq)]
    pub struct NoteFollowed: version 0, compat 0 {
        link_id: u64,
        spec: FollowSpec,
        at_us: u64,
        omissions: Vec<String>,
        problems: Vec<String>,
    }
}

impl Mutation for NoteFollowed {
    const KIND: u32 = 222;
    const FEATURE: &'static str = STANDBY;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.change_following((self.link_id, &self.spec), |following, _| {
            if self.problems.is_empty() {
                following.synced_us = following.synced_us.max(Some(self.at_us));
            }
            (following.omissions, following.problems) = (self.omissions, self.problems);
            Ok(())
        })
    }
}

envelope! {
    /// Applies a source's changes at once, so that no right holds without the denial that limits it.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct FollowUsers: version 0, compat 0 {
        link_id: u64,
        spec: FollowSpec,
        /// The revision of the local users from before the source was read. So an older reading never replaces a newer one.
        revision: u64,
        /// Each with all the grants that it has from the source. `None` deletes it.
        users: BTreeMap<String, Option<UserRecord>>,
        tokens: BTreeMap<String, Option<TokenRecord>>,
        bind: Vec<Binding>,
        unbind: BTreeSet<Binding>,
    }
}

impl Mutation for FollowUsers {
    const KIND: u32 = 223;
    const FEATURE: &'static str = STANDBY;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        if state.sections.users.revision != self.revision {
            return Err(outdated());
        }
        state.change_following((self.link_id, &self.spec), |following, state| {
            for (name, user) in self.users {
                follow_user(following, state, name, user)?;
            }
            let users = users(state);
            for (id, token) in self.tokens {
                following.tokens.remove(&id);
                users.tokens.remove(&id);
                if let Some(token) = token {
                    users.user(&token.user)?;
                    following.tokens.insert(id.clone());
                    users.tokens.insert(id, token);
                }
            }
            following.bindings.retain(|one| !self.unbind.contains(one));
            following.bindings.extend(self.bind.iter().cloned());
            users
                .bindings
                .change(self.bind, |one| self.unbind.contains(one));
            check_totals(users)
        })
    }
}

/// Keeps the grants that were made here, unless the source has deleted the user or created it anew.
fn follow_user(
    following: &mut Following,
    state: &mut ControllerState,
    name: String,
    user: Option<UserRecord>,
) -> Result<(), Failure> {
    let known = following.user(&state.sections.users, &name);
    let before = following.users.remove(&name).unwrap_or_default();
    let mut local = BTreeSet::new();
    match (known, &user) {
        (Some(known), Some(user)) if known.creation == user.creation => {
            local = &known.acls - &before.acls
        }
        (Some(_), _) => _ = DeleteUser { name: name.clone() }.apply(state)?,
        (None, _) => {}
    }
    if let Some(mut user) = user {
        let (creation, acls) = (user.creation, &user.acls - &local);
        user.acls.extend(local);
        within(
            user.acls.len(),
            MAX_ACLS_PER_USER,
            &format!("ACLs of user {name:?}"),
        )?;
        following
            .users
            .insert(name.clone(), FollowedUser { creation, acls });
        let users = users(state);
        users.quotas.remove(&name);
        users.by_name.insert(name, user);
    }
    Ok(())
}

envelope! {
    /// Replaces the configs of groups, except where they were set here.
    #[derive(Debug, Clone, PartialEq)]
    pub struct FollowQueues: version 0, compat 0 {
        link_id: u64,
        spec: FollowSpec,
        groups: BTreeMap<String, Settings>,
    }
}

impl Mutation for FollowQueues {
    const KIND: u32 = 224;
    const FEATURE: &'static str = STANDBY;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.change_following((self.link_id, &self.spec), |following, state| {
            let mut change = ChangeConfigs::default();
            for (group, settings) in self.groups {
                let is_local = following.has_local_settings(state, &group);
                let before = following.queues.remove(&group).unwrap_or_default();
                if is_local {
                    continue;
                }
                let keys = before.keys().chain(settings.keys());
                let edits = change.groups.entry(group.clone()).or_default();
                edits.extend(keys.map(|key| (key.clone(), settings.get(key).cloned())));
                if !settings.is_empty() {
                    following.queues.insert(group, settings);
                }
            }
            change.apply(state).map(drop)
        })
    }
}
