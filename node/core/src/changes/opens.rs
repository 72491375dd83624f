//! Can anyone read or change existing data who could not, other than by a grant? A copy counts as its original.

use super::Case;
use crate::{
    access::Probe,
    difference::{dead_letter_topic, queue_configs},
    queues::QueueDetail,
};
use imprint_node_base::{
    access::{
        Resource, Right,
        bindings::{self, Binding, Verdict, operation_name, pattern_covers},
        users::Users,
    },
    config::{connection_limits, keys},
    finding::{Code, Finding},
    request::CallContext,
    support::btree,
};
use imprint_node_state::controller::configs::OPEN_LETTERS_KEY;
use imprint_node_state::controller::{ControllerState, configs::DEAD_LETTER_COPIES};
use imprint_proto::v1::BindingResource;

/// The operations that read or change data.
const RIGHTS: [Right; 5] = [
    Right::Read,
    Right::Write,
    Right::Delete,
    Right::Alter,
    Right::AlterConfigs,
];

pub(super) async fn check(case: &Case<'_>) -> Vec<Finding> {
    let mut all = of_settings(case);
    if let Some((old, new)) = case.difference.users() {
        let removed = old
            .bindings
            .sorted
            .iter()
            .filter(|one| one.deny && !new.bindings.contains(one));
        all.extend(removed.filter_map(|denial| of_denial(case, denial, [old, new])));
        all.extend(reused_names(case, old, new));
    }
    for queue in case.difference.groups() {
        all.extend(of_dead_letters(case, queue).await);
    }
    all
}

fn of_denial(case: &Case<'_>, denial: &Binding, users: [&Users; 2]) -> Option<Finding> {
    let (wire, name) = (denial.to_wire(), denial.name.as_str());
    // The controller knows no groups or transactional ids, so the names in the denial and in the rights that it covers stand for them.
    let rights = users[1]
        .by_name
        .values()
        .flat_map(|user| &user.acls)
        .map(|acl| acl.name.as_str());
    let given = rights.chain(users[1].bindings.sorted.iter().map(|one| one.name.as_str()));
    let names = || {
        btree::set(
            given
                .clone()
                .filter(|it| pattern_covers(name, denial.prefix, it))
                .chain([name]),
        )
        .into_iter()
    };
    let resources = match wire.resource() {
        BindingResource::Topic => {
            let topics = case.difference.after.topics.keys();
            let covered = topics.filter(|topic| pattern_covers(name, denial.prefix, topic));
            Vec::from_iter(covered.map(|topic| Resource::Topic(topic)))
        }
        BindingResource::Group => names().map(Resource::Group).collect(),
        BindingResource::TransactionalId => names().map(Resource::TransactionalId).collect(),
        BindingResource::Cluster => vec![Resource::Cluster],
        _ => Vec::new(),
    };
    let is_denied = |right: &Right| {
        [Right::Admin, *right]
            .iter()
            .any(|it| *it as i32 == denial.operation)
    };
    let probes = resources.into_iter().flat_map(|resource| {
        let rights = RIGHTS.into_iter().filter(is_denied);
        let rights = rights.filter(move |right| resource.operations().contains(right));
        rights.map(move |right| Probe {
            right,
            before: resource,
            after: resource,
        })
    });
    let (probes, access) = (Vec::from_iter(probes), &case.core.node.access);
    let (who, probe) = access.first_gainer(
        users,
        (&probes, &[Verdict::Denied]),
        Some(denial),
        case.context,
    )?;
    let (operation, denial) = (
        operation_name(probe.right as i32),
        bindings::describe(&wire),
    );
    let on = match case.may(Right::Describe, probe.after) {
        true => probe.after.to_string(),
        false => "something".to_owned(),
    };
    let text = format!("{who} gets {operation} on {on} without {denial}");
    Some(Code::OpensData.about(denial, text))
}

/// Only where client certificates can log in.
fn reused_names(case: &Case<'_>, old: &Users, new: &Users) -> Vec<Finding> {
    let names = new.by_name.keys().filter(|name| {
        !old.by_name.contains_key(*name)
            && case.difference.before.was_user(name)
            && case.core.node.settings.get(keys::TLS_CA).is_some()
    });
    let finding = |name| {
        let text = format!(
            "{name:?} is the name of a deleted user, whose client certificates would log in as the new one"
        );
        Code::ReusesName.about(format_args!("user {name}"), text)
    };
    names.map(finding).collect()
}

/// For the topics that the queue is known to read. Each letter is checked again when it is written.
async fn of_dead_letters(case: &Case<'_>, queue: &str) -> Vec<Finding> {
    fn copied_to<'a>(state: &'a ControllerState, queue: &str) -> Option<&'a str> {
        let copies = queue_configs(state, queue).remove(DEAD_LETTER_COPIES.name);
        dead_letter_topic(state, queue).filter(|_| copies.is_some_and(|it| it == "true"))
    }
    let (before, after) = (case.difference.before, case.difference.after);
    let users = &after.sections.users;
    let Some(target) =
        copied_to(after, queue).filter(|_| users.bindings.sorted.iter().any(|one| one.deny))
    else {
        return Vec::new();
    };
    let named = |state: &ControllerState| {
        btree::set(
            state
                .named_topics()
                .filter(|(group, _)| *group == queue)
                .map(|(_, topic)| topic.to_owned()),
        )
    };
    let mut sources = named(after);
    let [had_consent, has_consent] = [before, after].map(|state| {
        let configs = state.sections.configs.groups.get(queue);
        configs.is_some_and(|all| all.contains_key(OPEN_LETTERS_KEY))
    });
    if copied_to(before, queue) == Some(target) && (had_consent || !has_consent) {
        sources = &sources - &named(before);
    } else {
        let as_node = CallContext::node(case.context.left() / 2);
        let queues = &case.core.queues;
        let begun = queues
            .describe_queues(queue, QueueDetail::State, &as_node)
            .await;
        sources.extend(begun.into_iter().flatten().map(|one| one.topic));
    }
    let access = &case.core.node.access;
    let opened = |source: &String| access.opened_letters(users, (source, target), case.context);
    sources.iter().filter_map(opened).collect()
}

fn of_settings(case: &Case<'_>) -> Vec<Finding> {
    let (node, states) = (
        &case.core.node,
        [case.difference.before, case.difference.after],
    );
    let [old, new] = states.map(|state| &*state.sections.cluster_settings);
    let values = |path| [old, new].map(|all| node.shared_text(all, path));
    let (path, mut all) = (keys::AUTH_REQUIRED.path, Vec::new());
    let [was_required, is_required] = values(path);
    if is_required == "false"
        && (was_required == "true" || old.has_closed_node() && !new.has_closed_node())
    {
        let text = format!("{path}=false lets anyone who reaches a node read and delete all data");
        all.push(Code::TurnsLoginsOff.about(path, text));
    }
    // No error, since a user may log in without being stored.
    let path = keys::LIMITS_USER_CONNECTIONS.path;
    let [old, new] = values(path);
    let known = btree::set(connection_limits::users(&old));
    for name in connection_limits::users(&new) {
        if !known.contains(name) && node.access.check_known_user(name).is_err() {
            let text = format!("{path} may limit nobody as {name:?}, since no such user is stored");
            all.push(Code::LimitsNobody.about(format_args!("user {name}"), text));
        }
    }
    all
}

/// Whether someone loses a way in or a right. Without logins only a denial counts.
pub(super) fn closes(case: &Case<'_>) -> bool {
    let Some((old, new)) = case.difference.users() else {
        return false;
    };
    let loses_access = || {
        old.tokens.keys().any(|id| !new.tokens.contains_key(id))
            || old
                .bindings
                .sorted
                .iter()
                .any(|one| !one.deny && !new.bindings.contains(one))
            || old.by_name.iter().any(|(name, before)| {
                new.by_name.get(name).is_none_or(|after| {
                    !before.acls.is_subset(&after.acls)
                        || before.password.is_some() && before.password != after.password
                })
            })
    };
    new.bindings
        .sorted
        .iter()
        .any(|one| one.deny && !old.bindings.contains(one))
        || case.core.node.access.is_required() && loses_access()
}
