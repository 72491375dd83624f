//! The rules about group offsets that the link does not copy.

use super::{Ask, Case, Code, Effect, Finding, Here, Subject};
use crate::{
    controller::mirrors::offsets::SourceGroupRecord, core::mirrors::groups::GroupPositions,
    support::btree, version::SOURCE_GROUPS,
};
use imprint_raft::planted::Bug;

const MAX_LISTED_POSITIONS: usize = 20;

/// The mirrors that hold up the link's group offsets, whether or not they are in question. Health has that among the link's problems.
pub(super) fn awaited(case: &Case<'_>, _: &Here) -> Vec<Finding> {
    let mirrors = &case.state.sections.mirrors;
    let is_shown = matches!(case.ask, Ask::Status | Ask::Failover(_)) && !case.mirrors.is_empty();
    let Some(link) = mirrors.links.get(case.link).filter(|_| is_shown) else {
        return Vec::new();
    };
    let awaited = mirrors
        .of_link(case.link)
        .filter(|(_, mirror)| mirror.follows() && link.awaited.contains(&mirror.topic_id));
    let finding = |(topic, _): (&String, _)| {
        let text = format!(
            "group offsets wait for topic {topic:?}, which may hold their output. Meanwhile retention keeps what groups would read again"
        );
        Finding::new(
            Code::OffsetsWait,
            (Subject::Topic, topic),
            Effect::Repeats,
            text,
        )
        .way_on("end its trouble, or delete its mirror")
    };
    awaited.map(finding).collect()
}

/// The source's groups in the mirrors in question, unless they were moved.
fn not_moved<'a>(
    case: &Case<'a>,
) -> impl Iterator<Item = (&'a String, &'a SourceGroupRecord)> + use<'a> {
    let ids = btree::set(case.mirrors.iter().map(|one| one.topic_id));
    let link = case.state.sections.mirrors.links.get(case.link);
    link.into_iter()
        .flat_map(|link| &link.groups)
        .filter(move |(_, group)| !group.is_moved && group.topics.keys().any(|id| ids.contains(id)))
}

fn shows_unfollowed(case: &Case<'_>) -> bool {
    match case.ask {
        Ask::Health | Ask::Verify => false,
        Ask::Move(request) => case.is_preview && !request.overwrite,
        // A promotion reports no warning before it has looked at the source.
        Ask::Promote(_) => case.is_preview || case.source.is_some(),
        Ask::Status | Ask::Failover(_) => true,
    }
}

pub(super) fn needs_unfollowed(case: &Case<'_>) -> bool {
    shows_unfollowed(case)
        && not_moved(case).next().is_some()
        && !Bug::DrilledGroupIsNotNamed.is_planted()
}

/// Without noted positions, only the source can give a group new ones.
fn before_switch(there: &SourceGroupRecord) -> String {
    let command = if there.is_queue { "reset" } else { "seek" };
    let way_on = "unless they have moved here for good, run `imprint mirror follow-group` before the switch, or repeat its `move-group`";
    match there.topics.values().any(|positions| positions.is_empty()) {
        true => format!(
            "{way_on}. If the source is gone, set its positions with `imprint group {command}` instead"
        ),
        false => way_on.to_owned(),
    }
}

/// Adds the way on after a switch, when nothing follows a group any more.
fn with_noted_positions(
    case: &Case<'_>,
    there: &SourceGroupRecord,
    mut finding: Finding,
) -> Finding {
    let command = if there.is_queue { "reset" } else { "seek" };
    let mut way_on = format!(
        "unless they have moved here for good, set its positions with `imprint group {command}`"
    );
    let noted = case.mirrors.iter().flat_map(|mirror| {
        let positions = there.topics.get(&mirror.topic_id).into_iter().flatten();
        positions.map(|(index, offset)| (&mirror.name, index, offset))
    });
    for (at, (topic, index, offset)) in noted.take(MAX_LISTED_POSITIONS).enumerate() {
        let lead = if at == 0 {
            "; the last known at the source include"
        } else {
            ","
        };
        way_on += &format!("{lead} {topic}/{index} at {offset}");
        finding = finding.in_topic(topic);
    }
    finding.way_on(way_on)
}

/// How many offsets a group would repeat and skip here; `None` until the link has noted its positions at the source.
fn distance(
    case: &Case<'_>,
    there: &SourceGroupRecord,
    own: &GroupPositions,
) -> Option<(u64, u64)> {
    let mut distances = own.all().filter_map(|(topic, index, here)| {
        let at = case.mirrors.binary_search_by_key(&topic, |one| &one.name);
        let there = there
            .topics
            .get(&case.mirrors[at.ok()?].topic_id)?
            .get(&index)?;
        Some((there.saturating_sub(here), here.saturating_sub(*there)))
    });
    let first = distances.next()?;
    Some(distances.fold(first, |sum, one| {
        (sum.0.saturating_add(one.0), sum.1.saturating_add(one.1))
    }))
}

/// The source's groups that keep positions of their own here, as after a drill.
pub(super) fn unfollowed(case: &Case<'_>, here: &Here) -> Vec<Finding> {
    let unknown = |why: &str| {
        let text = format!(
            "it is unknown whether a group was used here, and so is no longer followed: {why}"
        );
        vec![Finding::new(
            Code::UsedHere,
            (Subject::Link, case.link),
            Effect::Unknown,
            text,
        )]
    };
    let is_unlisted = !case.state.versions.is_on(SOURCE_GROUPS) && !case.mirrors.is_empty();
    let used = match &here.unfollowed {
        None if is_unlisted && shows_unfollowed(case) => {
            return unknown("that needs logical version 7");
        }
        None => return Vec::new(),
        Some(Ok(used)) => used,
        Some(Err(failure)) => return unknown(&failure.message),
    };
    let finding = |(name, there): (&String, &SourceGroupRecord)| {
        let own = used.get(name)?;
        let (subject, kind) = match there.is_queue {
            true => (Subject::Queue, "queue"),
            false => (Subject::Group, "group"),
        };
        let (effect, outcome) = match distance(case, there, own) {
            None | Some((0, 0)) => (Effect::Unknown, "may repeat or skip records".to_owned()),
            Some((repeats, 0)) => (Effect::Repeats, format!("would repeat {repeats} offset(s)")),
            Some((0, skips)) => (Effect::Loses, format!("would skip {skips} offset(s)")),
            Some((repeats, skips)) => (
                Effect::Loses,
                format!("would repeat {repeats} offset(s) and skip {skips}"),
            ),
        };
        let text = format!(
            "{kind} {name:?} is no longer followed, since it was moved or used here. Its consumers at the source {outcome} after a switch"
        );
        let finding = Finding::new(Code::UsedHere, (subject, name), effect, text);
        Some(match case.ask {
            Ask::Move(_) => finding.way_on("--overwrite replaces its positions here"),
            Ask::Promote(_) if !case.is_preview => with_noted_positions(case, there, finding),
            Ask::Failover(request) if !request.dry_run => {
                with_noted_positions(case, there, finding)
            }
            _ => finding.way_on(before_switch(there)),
        })
    };
    not_moved(case).filter_map(finding).collect()
}
