//! How two states of the controller differ, whichever command led from one to the other.

use imprint_node_base::{
    access::{
        bindings, rights,
        users::{DEFAULT_USER, Users},
    },
    change::Edit,
    config::format_size,
    support::btree,
};
use imprint_node_state::controller::{
    ControllerState, TopicRecord,
    configs::{DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, Definition, GROUP, directs},
    settings::Settings,
};
use imprint_proto::v1;
use std::{collections::BTreeSet, sync::Arc};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) struct Difference<'a> {
    pub before: &'a ControllerState,
    pub after: &'a ControllerState,
    /// The users' topics that change, each with its new record unless it goes.
    pub topics: Vec<(&'a Arc<TopicRecord>, Option<&'a Arc<TopicRecord>>)>,
}

impl<'a> Difference<'a> {
    pub fn new(before: &'a ControllerState, after: &'a ControllerState) -> Self {
        Self {
            before,
            after,
            topics: before.topics_changed_in(after).collect(),
        }
    }

    pub fn deleted_topics(&self) -> impl Iterator<Item = &'a Arc<TopicRecord>> {
        self.topics
            .iter()
            .filter_map(|(old, new)| new.is_none().then_some(*old))
    }

    pub fn changed_topics(
        &self,
    ) -> impl Iterator<Item = (&'a Arc<TopicRecord>, &'a Arc<TopicRecord>)> {
        self.topics
            .iter()
            .filter_map(|(old, new)| Some((*old, (*new)?)))
    }

    /// Before and after, unless they are the same.
    pub fn users(&self) -> Option<(&'a Users, &'a Users)> {
        let (old, new) = (&self.before.sections.users, &self.after.sections.users);
        (!Arc::ptr_eq(old, new)).then_some((old, new))
    }

    /// The groups whose configs change.
    pub fn groups(&self) -> BTreeSet<&'a str> {
        let (old, new) = (&self.before.sections.configs, &self.after.sections.configs);
        if Arc::ptr_eq(old, new) {
            return BTreeSet::new();
        }
        let names = old.groups.keys().chain(new.groups.keys());
        btree::set(
            names
                .filter(|name| old.groups.get(*name) != new.groups.get(*name))
                .map(String::as_str),
        )
    }

    /// Without new topics, whose ids a trial does not know.
    pub fn edits(&self) -> Vec<Edit> {
        let (before, after, mut all) = (self.before, self.after, Vec::new());
        for (old, new) in &self.topics {
            all.extend(topic_edits(Some(old), new.map(Arc::as_ref)));
        }
        for group in self.groups() {
            all.extend(edits_between(
                &queue_configs(before, group),
                &queue_configs(after, group),
            ));
        }
        let (old, new) = (&before.sections, &after.sections);
        all.extend(edits_between(
            &old.cluster_settings.set,
            &new.cluster_settings.set,
        ));
        if !Arc::ptr_eq(&old.tenants, &new.tenants) {
            for prefix in btree::set(
                old.tenants
                    .by_prefix
                    .keys()
                    .chain(new.tenants.by_prefix.keys()),
            ) {
                let [old, new] = [before, after].map(|state| {
                    let tenant = stored_tenant(state, prefix);
                    let mut fields = tenant_fields(tenant.as_ref());
                    fields.extend(tenant.map(|it| ("prefix".to_owned(), it.prefix)));
                    fields
                });
                all.extend(edits_between(&old, &new));
            }
        }
        if let Some((old, new)) = self.users() {
            all.extend(user_edits(old, new));
        }
        all
    }

    /// A digest of what the change replaces.
    pub fn premise(&self) -> u64 {
        let edits = self.edits().into_iter();
        let values = Vec::from_iter(edits.filter_map(|one| Some((one.before?, one.name))));
        let mut ids = Vec::from_iter(self.topics.iter().map(|(old, _)| old.topic_id));
        if let Some((old, new)) = self.users() {
            let deleted = old
                .by_name
                .iter()
                .filter(|(name, _)| !new.by_name.contains_key(*name));
            ids.extend(deleted.map(|(_, user)| user.creation));
        }
        xxh3_64(format!("{ids:?} {values:?}").as_bytes())
    }
}

pub(crate) fn edits_between(before: &Settings, after: &Settings) -> Vec<Edit> {
    let names = btree::set(before.keys().chain(after.keys())).into_iter();
    let edits = names.map(|name| Edit {
        name: name.clone(),
        before: before.get(name).cloned(),
        after: after.get(name).cloned(),
    });
    edits.filter(|one| one.before != one.after).collect()
}

pub(crate) fn topic_edits(before: Option<&TopicRecord>, after: Option<&TopicRecord>) -> Vec<Edit> {
    let fields = |topic: &TopicRecord| {
        let mut all = topic.settings.clone();
        all.insert("partitions".to_owned(), topic.partitions.len().to_string());
        all.insert("replicas".to_owned(), topic.replication.to_string());
        all
    };
    let [before, after] = [before, after].map(|topic| topic.map(fields).unwrap_or_default());
    edits_between(&before, &after)
}

/// The entries that only one of two sets has.
fn set_edits<T: Ord>(name: &str, sets: [BTreeSet<T>; 2], show: impl Fn(&T) -> String) -> Vec<Edit> {
    let [old, new] = &sets;
    let edits = old.symmetric_difference(new).map(|one| Edit {
        name: name.to_owned(),
        before: old.contains(one).then(|| show(one)),
        after: new.contains(one).then(|| show(one)),
    });
    edits.collect()
}

fn user_edits(old: &Users, new: &Users) -> Vec<Edit> {
    let (both, mut all) = ([old, new], Vec::new());
    let names = both
        .into_iter()
        .flat_map(|users| users.by_name.keys().chain(users.quotas.keys()));
    let changed = names.filter(|name| {
        old.by_name.get(*name) != new.by_name.get(*name) || old.quota(name) != new.quota(name)
    });
    for name in btree::set(changed) {
        let who = if name == DEFAULT_USER {
            "<default>"
        } else {
            name
        };
        let records = both.map(|users| users.by_name.get(name));
        let [before, mut after] = both.map(|users| {
            let (user, (write, read)) = (users.by_name.get(name), users.quota(name));
            let rate = |bytes| (bytes > 0).then(|| format_size(bytes));
            let fields = [
                ("user".to_owned(), user.map(|_| name.clone())),
                (
                    format!("password of {who}"),
                    user.and_then(|it| it.password.as_ref())
                        .map(|_| "set".to_owned()),
                ),
                (format!("write quota of {who}"), rate(write)),
                (format!("read quota of {who}"), rate(read)),
            ];
            btree::map(
                fields
                    .into_iter()
                    .filter_map(|(field, value)| Some((field, value?))),
            )
        });
        if let [Some(old), Some(new)] = records
            && old.password.is_some()
            && !old.passwords().eq(new.passwords())
            && let Some(value) = after.get_mut(&format!("password of {who}"))
        {
            "changed".clone_into(value);
        }
        all.extend(edits_between(&before, &after));
        let acls = records.map(|user| btree::set(user.into_iter().flat_map(|it| &it.acls)));
        all.extend(set_edits("right", acls, |acl| {
            rights::describe(&acl.to_wire(name))
        }));
    }
    if old.tokens != new.tokens {
        let tokens =
            both.map(|users| btree::set(users.tokens.iter().map(|(id, it)| (id, &it.user))));
        all.extend(set_edits("token", tokens, |(id, user)| {
            format!("{id} of {user}")
        }));
    }
    if old.bindings != new.bindings {
        let sets = both.map(|users| btree::set(&users.bindings.sorted));
        all.extend(set_edits("binding", sets, |one| {
            bindings::describe(&one.to_wire())
        }));
    }
    all
}

/// A group's configs as a file lists them: without the node's own records, and with what its dead letters hold.
pub(crate) fn queue_configs(state: &ControllerState, group: &str) -> Settings {
    let stored = state.sections.configs.groups.get(group);
    let mut own = stored.cloned().unwrap_or_default();
    own.retain(|name, _| Definition::find(GROUP, name).is_some());
    if dead_letter_topic(state, group).is_some() {
        let copies = own.entry(DEAD_LETTER_COPIES.name.to_owned());
        copies.or_insert_with(|| false.to_string());
    }
    own
}

/// The topic may not exist.
pub(crate) fn dead_letter_topic<'a>(state: &'a ControllerState, group: &str) -> Option<&'a str> {
    let name = state
        .sections
        .configs
        .groups
        .get(group)?
        .get(DEAD_LETTER_TOPIC.name);
    name.map(String::as_str).filter(|name| directs(Some(name)))
}

pub(crate) fn stored_tenant(state: &ControllerState, prefix: &str) -> Option<v1::Tenant> {
    let tenant = state.sections.tenants.by_prefix.get(prefix);
    tenant.map(|tenant| tenant.spec.to_wire())
}

/// Each field that is set, by its name in a file.
pub(crate) fn tenant_fields(tenant: Option<&v1::Tenant>) -> Settings {
    let Some(tenant) = tenant else {
        return Settings::new();
    };
    let least = Some(tenant.min_replication).filter(|least| *least > 0);
    let limits = [
        ("max_bytes", tenant.max_bytes.map(format_size)),
        (
            "max_partitions",
            tenant.max_partitions.map(|it| it.to_string()),
        ),
        ("min_replication", least.map(|it| it.to_string())),
    ];
    let limits = limits.into_iter();
    let mut all = btree::map(limits.filter_map(|(name, value)| Some((name.to_owned(), value?))));
    for (field, values) in [
        ("default_settings", &tenant.default_settings),
        ("allowed_settings", &tenant.allowed_settings),
    ] {
        for (name, value) in values {
            all.insert(format!("{field}.{name}"), value.clone());
        }
    }
    all
}
