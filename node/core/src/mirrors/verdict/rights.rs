//! The rules about rights, and about what else a standby follows or fails to: schemas, queue settings and deletions.

use super::{Ask, Case, Code, Effect, Finding, Here, Step, Subject, seen};
use crate::mirrors::{
    Mirrors,
    standby::{is_needed, spares_users},
    sync::{HaltKind, with_deadline},
};
use imprint_node_base::{
    access::{
        Resource, Right,
        bindings::{self, Binding, WILDCARD, operation_name, pattern_covers},
        users::Users,
    },
    failure::Failure,
    request::CallContext,
    support::suggest::suggest,
};
use imprint_node_state::controller::standby::Following;
use imprint_proto::v1::BindingResource;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn findings(case: &Case<'_>, here: &Here) -> Vec<Finding> {
    let is_asked = matches!(case.ask, Ask::Status | Ask::Promote(_) | Ask::Failover(_));
    if !is_asked || case.state.has_switched(case.link) {
        return Vec::new();
    }
    let mut findings = Vec::from_iter(deleted_topics(case));
    let mut followings = case.state.sections.standby.links.iter();
    let following =
        followings.find(|(id, one)| one.link == case.link && !case.state.has_ended(**id, one));
    if let Some((_, following)) = following {
        findings.extend(outdated(case, following, here));
        findings.extend(fences(case, following));
        findings.extend(unwritable(case).filter(|_| following.spec.users && here.requires_login));
    }
    findings.extend(not_followed(case));
    findings
}

fn about_rights(case: &Case<'_>, code: Code, effect: Effect, text: String) -> Finding {
    Finding::new(code, (Subject::Right, case.link), effect, text)
}

fn and_more(count: usize) -> String {
    match count {
        0 | 1 => String::new(),
        _ => format!(" (and {} more)", count - 1),
    }
}

fn deleted_topics(case: &Case<'_>) -> impl Iterator<Item = Finding> {
    let gone = case
        .records()
        .filter(|(_, mirror)| mirror.halt.as_ref().map(HaltKind::of) == Some(HaltKind::Gone));
    gone.map(|(name, _)| {
        let text = format!("topic {name:?} is gone from the source, and a failover brings it back");
        Finding::new(Code::Deleted, (Subject::Topic, name), Effect::Exposes, text).way_on(format!(
            "if it was meant to go, run `{}` here; if it is only hidden from the link's user, allow that and run `imprint mirror resume`",
            suggest("topic delete").arg(name)
        ))
    })
}

/// A promotion brings the settings of queues itself.
fn not_followed(case: &Case<'_>) -> Vec<Finding> {
    let finding = |what| {
        about_rights(
            case,
            Code::NotFollowed,
            Effect::LeavesBehind,
            format!("not followed: {what}"),
        )
    };
    let mut all = case.state.not_followed(case.link);
    if matches!(case.ask, Ask::Promote(_)) {
        all.retain(|what| what != Following::QUEUE_SETTINGS && !is_needed(what));
    }
    all.into_iter().map(finding).collect()
}

/// A promotion syncs once more itself.
fn outdated(case: &Case<'_>, following: &Following, here: &Here) -> Option<Finding> {
    let problems = &following.problems;
    let only_others_fail = !problems.is_empty() && problems.iter().all(|one| spares_users(one));
    if !following.spec.users || only_others_fail || matches!(case.ask, Ask::Promote(_)) {
        return None;
    }
    let has_stalled =
        (following.synced_us).map_or(!problems.is_empty(), |at| seen::has_stalled(case, here, at));
    let since = match following.synced_us.map(|at| here.now_us.saturating_sub(at)) {
        Some(age) if problems.is_empty() && u128::from(age) < here.old_after.as_micros() => {
            return None;
        }
        Some(age) => format!("the last complete sync was {} s ago", age / 1_000_000),
        None => "no sync was complete yet".to_owned(),
    };
    let text = format!("{since}, so users may have rights here that the source has taken away");
    Some(
        about_rights(case, Code::OutdatedRights, Effect::Exposes, text)
            .way_on("repeat its recent revocations and denials here")
            .when(has_stalled, |one| one.refuses(Step::Failover)),
    )
}

/// The followed denials that may have been meant to stop the source's clients: those of writing, and those of everyone.
fn fences(case: &Case<'_>, following: &Following) -> Vec<Finding> {
    let is_fence = |one: &&Binding| {
        let stops_writes = [Right::Write as i32, Right::Admin as i32].contains(&one.operation);
        one.deny && (stops_writes || one.user() == Some(WILDCARD)) && reaches_switch(case, one)
    };
    // One denial at the source can be a binding for each of the link's resources and users here.
    let mut alike = BTreeMap::<_, (&Binding, usize)>::new();
    for one in following.bindings.iter().filter(is_fence) {
        let key = (one.operation, one.resource);
        alike.entry(key).or_insert((one, 0)).1 += 1;
    }
    let finding = |(first, count): (&Binding, usize)| {
        let text = format!(
            "the source's denial holds here too: {}{}",
            bindings::describe(&first.to_wire()),
            and_more(count)
        );
        let flags = format!(
            "--permission deny --operation {} --resource {}",
            operation_name(first.operation).to_lowercase(),
            bindings::resource_name(first.to_wire().resource()).to_lowercase()
        );
        about_rights(case, Code::Fenced, Effect::Blocks, text).way_on(format!(
            "if it only fences the source, lift it once the link's last mirror is promoted: `imprint acl unbind {flags} --principal PRINCIPAL --name NAME`. Without the last two flags, that also lifts denials that are meant to stay"
        ))
    };
    alike.into_values().map(finding).collect()
}

/// Of the bindings on topics, only those on a mirror in question do.
fn reaches_switch(case: &Case<'_>, binding: &Binding) -> bool {
    let from = match binding.name.as_str() {
        WILDCARD => 0,
        name => case.mirrors.partition_point(|one| one.name.as_str() < name),
    };
    binding.resource != BindingResource::Topic as i32
        || case
            .mirrors
            .get(from)
            .is_some_and(|one| pattern_covers(&binding.name, binding.prefix, &one.name))
}

/// Revoking the producers' rights at the source is a fence too.
fn unwritable(case: &Case<'_>) -> Option<Finding> {
    let patterns = write_patterns(&case.state.sections.users);
    let has_writer = |topic: &str| {
        let prefixes = (0..=topic.len()).filter_map(|end| Some((topic.get(..end)?, true)));
        prefixes
            .chain([(topic, false), (WILDCARD, false)])
            .any(|pattern| patterns.contains(&pattern))
    };
    let topics = Vec::from_iter(
        case.records()
            .map(|(name, _)| name)
            .filter(|name| !has_writer(name)),
    );
    let first = topics.first()?;
    let text = format!(
        "only auth.admins may write topic {first:?}{}",
        and_more(topics.len())
    );
    Some(
        about_rights(case, Code::Unwritable, Effect::Blocks, text)
            .in_topic(first)
            .way_on("give its producers that right here with `imprint acl grant`"),
    )
}

/// The names and prefixes of the topics that someone is allowed to write.
fn write_patterns(users: &Users) -> BTreeSet<(&str, bool)> {
    let grants = users.by_name.values().flat_map(|user| &user.acls);
    let grants = grants.filter(|acl| acl.allows(Right::Write, Resource::Topic(&acl.name)));
    // A grant on the cluster has no name.
    let granted = grants.map(|acl| (acl.name.as_str(), acl.prefix || acl.name.is_empty()));
    let bound = users
        .bindings
        .sorted
        .iter()
        .filter(|one| one.allows_topic_writes());
    granted
        .chain(bound.map(|one| (one.name.as_str(), one.prefix)))
        .collect()
}

impl Mirrors {
    /// A source leaves a group's offsets in a hidden topic out without notice, and a moved group gets none later. So a move asks this
    /// before it reads the group.
    pub(in crate::mirrors) async fn hidden_mirrors(
        &self,
        link: &str,
        context: &CallContext,
    ) -> Result<Vec<Finding>, Failure> {
        let state = self.node.controller();
        let mirrors = &state.sections.mirrors;
        let client = self
            .client_of(link, &mirrors.link(link)?.spec.source)
            .await?;
        let following = mirrors.of_link(link).filter(|(_, mirror)| mirror.follows());
        let topics = Vec::from_iter(following.map(|(name, _)| name.as_str()));
        let hidden = with_deadline(context, client.source.hidden(&topics)).await?;
        let finding = |name: &String| {
            let text = format!(
                "the link's user may not describe topic {name:?} at the source, so a group's offsets there are unknown"
            );
            Finding::new(
                Code::HiddenOffsets,
                (Subject::Topic, name),
                Effect::Unknown,
                text,
            )
            .way_on("allow that, or pass --ignore hidden-offsets for a group that has no copied position in it")
            .refuses(Step::MoveGroup)
        };
        Ok(hidden.iter().map(finding).collect())
    }
}
