//! The rules about groups and queues.

use super::{Ask, Case, Code, Effect, Finding, Here, SourceFacts, Step, Subject};
use crate::mirrors::{
    MirrorReport, Mirrors, StoreMode,
    checkpoint::{EndOffsets, first_behind},
    contains_topic,
};
use crate::{
    carried,
    mirrors::source_groups::first_needed,
    queues::waits::{own_start, own_topics},
};
use imprint_mirror::GroupOffset;
use imprint_mirror::{SourceGroup, Survey};
use imprint_node_base::{failure::Failure, request::CallContext, support::btree};
use imprint_node_state::controller::configs::ShareStart;
use imprint_node_state::{
    consumer_groups::classic::consumer_protocol,
    controller::{ControllerState, mirrors::topics::MirrorName},
    queues::Queue,
};
use imprint_proto::v1;

const MAX_LISTED_OFFSETS: usize = 50;

fn subject_of(group: &SourceGroup) -> (Subject, &str) {
    match group.is_share || group.offsets.iter().any(|one| !one.queue.is_empty()) {
        true => (Subject::Queue, &group.name),
        false => (Subject::Group, &group.name),
    }
}

/// Why groups would not go on here as at the source.
pub(super) fn at_source(case: &Case<'_>, source: &SourceFacts<'_>) -> Vec<Finding> {
    let floor = |topic: &str, index| floor_of(case.state, topic, index);
    let mut findings = Vec::new();
    for group in source.groups.iter().map(|one| &one.group) {
        // Only a step reads members and final offsets.
        let running = case
            .ask
            .step()
            .and_then(|step| members(step, group, case.mirrors));
        let unreadable = || match case.ask.step() {
            Some(_) => unreadable(group),
            None => not_copied(group),
        };
        findings.extend(
            running
                .into_iter()
                .chain(lacks_kept_messages(case, group))
                .chain(unreadable().or_else(|| left_out(source.survey, group, floor))),
        );
    }
    if !matches!(case.ask, Ask::Move(_)) {
        findings.extend(unbegun_left_out(case.state, source, None));
    }
    findings
}

fn floor_of(state: &ControllerState, topic: &str, index: usize) -> Option<u64> {
    Some(
        state
            .sections
            .mirrors
            .topics
            .get(topic)?
            .partitions
            .get(index)?
            .floor,
    )
}

/// As [`left_out`], for the partitions that all queues or `only` one have not begun.
pub(in crate::mirrors) fn unbegun_left_out(
    state: &ControllerState,
    source: &SourceFacts<'_>,
    only: Option<&str>,
) -> Vec<Finding> {
    let read = |name: &str| {
        source
            .groups
            .iter()
            .map(|one| &one.group)
            .find(|group| group.name == name)
    };
    let queues = unbegun_queues(source.survey, read).into_iter();
    let wanted = queues.filter(|queue| only.is_none_or(|name| name == queue.name));
    wanted
        .filter_map(|queue| {
            left_out(source.survey, &queue, |topic, index| {
                floor_of(state, topic, index)
            })
        })
        .collect()
}

/// The source's queues, at the start of each partition that their settings give them and that they have not begun.
pub(in crate::mirrors) fn unbegun_queues<'a>(
    survey: &Survey,
    read: impl Fn(&str) -> Option<&'a SourceGroup>,
) -> Vec<SourceGroup> {
    let configs = carried::decode(&survey.group_configs).unwrap_or_default();
    let queues = configs.into_iter().map(|(name, own)| {
        let positions = read(&name).into_iter().flat_map(|group| &group.offsets);
        let begun = btree::set(positions.map(|one| (one.topic.as_str(), one.partition)));
        let topics = own_topics(&own)
            .filter(|_| own_start(&own).is_none_or(|start| start == ShareStart::Earliest))
            .filter_map(|topic| survey.topics.get_key_value(topic));
        let given = topics.flat_map(|(topic, one)| {
            (0..one.logs.len() as u32).map(move |index| (topic.as_str(), index))
        });
        let offsets = given
            .filter(|place| !begun.contains(place))
            .map(|(topic, partition)| GroupOffset {
                topic: topic.to_owned(),
                partition,
                next_offset: 0,
                metadata: String::new(),
                queue: Default::default(),
            });
        SourceGroup {
            offsets: offsets.collect(),
            name,
            is_share: true,
            ..SourceGroup::default()
        }
    });
    queues.collect()
}

fn members(step: Step, group: &SourceGroup, mirrors: &[MirrorName]) -> Option<Finding> {
    let name = group.has_members.then_some(&group.name)?;
    let about = |effect, text| Finding::new(Code::Members, subject_of(group), effect, text);
    if step == Step::MoveGroup {
        let finding = about(
            Effect::Repeats,
            format!("group {name:?} has members at the source"),
        );
        return Some(
            finding
                .way_on("stop them, and wait until their sessions have ended")
                .refuses(step),
        );
    }
    let assigned = group
        .assignments
        .iter()
        .filter_map(|bytes| consumer_protocol::assignment(bytes))
        .flatten();
    let assigned = btree::set(
        assigned
            .map(|(topic, _)| topic)
            .chain(group.assigned.iter().map(String::as_str)),
    );
    let topic = &mirrors
        .iter()
        .find(|one| assigned.contains(one.name.as_str()))?
        .name;
    let finding = about(
        Effect::LeavesBehind,
        format!("group {name:?} still reads topic {topic:?} at the source"),
    );
    Some(
        finding
            .in_topic(topic)
            .way_on("move it first, or pass --abandon-group")
            .refuses(step),
    )
}

fn not_movable(finding: Finding) -> Finding {
    let steps = [Step::MoveGroup, Step::Promote, Step::Failover];
    steps.into_iter().fold(finding, Finding::refuses)
}

/// A queue is not copied to a cluster that would forget its kept messages.
fn lacks_kept_messages(case: &Case<'_>, group: &SourceGroup) -> Option<Finding> {
    let is_unsupported = |feature| !case.state.versions.is_on(feature);
    let first = group.offsets.iter().find(|one| {
        Queue::needed_feature(&one.queue).is_some_and(is_unsupported)
            && contains_topic(case.mirrors, &one.topic)
    })?;
    let text = format!(
        "queue {:?} would lack its position and its kept messages, which need logical version 9",
        group.name
    );
    let finding = Finding::new(Code::KeyOrder, subject_of(group), Effect::Repeats, text);
    Some(not_movable(
        finding
            .in_topic(&first.topic)
            .way_on("finish the upgrade of this cluster first"),
    ))
}

/// The link's checkpoints go on without such a group, so their age says nothing about it.
fn not_copied(group: &SourceGroup) -> Option<Finding> {
    let text = format!(
        "group {:?} has older offsets here than the others, or none: {}",
        group.name,
        group.problem.as_ref()?
    );
    Some(
        Finding::new(
            Code::OffsetsUnknown,
            subject_of(group),
            Effect::Repeats,
            text,
        )
        .refuses(Step::Failover),
    )
}

fn unreadable(group: &SourceGroup) -> Option<Finding> {
    let text = format!(
        "the offsets of group {:?} are not final at the source: {}",
        group.name,
        group.problem.as_ref()?
    );
    Some(not_movable(Finding::new(
        Code::OffsetsUnknown,
        subject_of(group),
        Effect::Unknown,
        text,
    )))
}

/// The records that a group has yet to read at the source, before `first_copied` of a topic and partition.
pub(in crate::mirrors) fn left_out(
    survey: &Survey,
    group: &SourceGroup,
    first_copied: impl Fn(&str, usize) -> Option<u64>,
) -> Option<Finding> {
    group.offsets.iter().find_map(|one| {
        let (topic, index) = (&one.topic, one.partition as usize);
        let log = survey.topics.get(topic)?.logs.get(index)?.as_ref()?;
        let next = log.start.max(first_needed(one));
        let last = first_copied(topic, index).filter(|first| next < *first)? - 1;
        let text = format!("group {:?} has yet to read offsets {next} to {last} of {topic}/{index}, which the link leaves out", group.name);
        let finding = Finding::new(Code::LeftOut, subject_of(group), Effect::Loses, text);
        Some(not_movable(finding.in_topic(topic).way_on("let it read them at the source")))
    })
}

/// Stops a move while the mirrors lack records below the group's offsets, which are `ends`.
pub(in crate::mirrors) fn not_reached(
    state: &ControllerState,
    group: &SourceGroup,
    ends: &EndOffsets,
    report: &MirrorReport,
) -> Vec<Finding> {
    let findings = ends.iter().filter_map(|(topic, end)| {
        let behind = first_behind(
            state,
            &EndOffsets::from([(topic.clone(), end.clone())]),
            report,
        )?;
        let about = |text| {
            Finding::new(Code::NotReached, subject_of(group), Effect::Loses, text).in_topic(topic)
        };
        Some(match &end.0.find(state).ok()?.halt {
            Some(halt) => about(format!(
                "group {:?} has read further than mirror {topic:?}, which is halted: {}",
                group.name, halt.reason
            ))
            .refuses(Step::MoveGroup),
            None => about(format!("for group {:?}, {behind}", group.name)).delays(Step::MoveGroup),
        })
    });
    findings.collect()
}

/// The mirrors whose way on may be to delete them and copy them again.
fn doubted<'a>(case: &Case<'a>) -> impl Iterator<Item = &'a str> + use<'a> {
    let state = case.state;
    let doubted = case.records().filter(move |(name, mirror)| {
        mirror.halt.is_some()
            || mirror.is_suspect
            || !mirror.pending.is_empty() && state.awaits_cleanup_policy(&state.topics[*name])
    });
    doubted.map(|(name, _)| name)
}

pub(super) fn needs_own_positions(case: &Case<'_>) -> bool {
    match case.ask {
        Ask::Move(_) => case.is_preview,
        ask => (matches!(ask, Ask::Status) || case.is_preview) && doubted(case).next().is_some(),
    }
}

/// The groups that have come further here than at the source. A move learns that from the command that stores its offsets.
pub(super) fn further_here(case: &Case<'_>, here: &Here) -> Vec<Finding> {
    let (Ask::Move(_), Some(Ok(own)), Some(source)) = (case.ask, &here.own, &case.source) else {
        return Vec::new();
    };
    let own = btree::map(own.iter().map(|one| (&one.name, &one.topics)));
    let finding = |group: &SourceGroup| {
        let topics = own
            .get(&group.name)?
            .iter()
            .filter(|one| contains_topic(case.mirrors, &one.topic));
        let offsets = topics.flat_map(|topic| {
            topic
                .offsets
                .iter()
                .map(|one| ((&topic.topic, one.partition), one.next_offset))
        });
        let offsets = btree::map(offsets);
        let (there, next) = group.offsets.iter().find_map(|one| {
            let next = offsets.get(&(&one.topic, one.partition))?;
            (*next > one.next_offset).then_some((one, next))
        })?;
        let text = format!(
            "group {:?} is at offset {next} of {}/{} here, and would go back to {}",
            group.name, there.topic, there.partition, there.next_offset
        );
        let finding = Finding::new(Code::FurtherHere, subject_of(group), Effect::Repeats, text);
        Some(finding.in_topic(&there.topic).refuses(Step::MoveGroup))
    };
    source
        .groups
        .iter()
        .filter_map(|one| finding(&one.group))
        .collect()
}

/// As [`further_here`], for a group that has members here, or may have.
pub(in crate::mirrors) fn running_here(group: &SourceGroup, failure: Failure) -> Finding {
    Finding::new(
        Code::MembersHere,
        subject_of(group),
        Effect::Repeats,
        failure.message,
    )
    .refuses(Step::MoveGroup)
}

/// The positions that would go back to the source's if a mirror were copied again.
pub(super) fn own_positions(case: &Case<'_>, here: &Here) -> Vec<Finding> {
    let groups = match &here.own {
        None => return Vec::new(),
        Some(Ok(groups)) => groups,
        Some(Err(failure)) => {
            let text = format!(
                "the positions of the groups here are unknown: {}",
                failure.message
            );
            return vec![Finding::new(
                Code::OwnPosition,
                (Subject::Link, case.link),
                Effect::Unknown,
                text,
            )];
        }
    };
    let doubted = btree::set(doubted(case));
    let mut findings = Vec::new();
    for v1::BackupGroup { name, topics } in groups {
        for own in topics
            .iter()
            .filter(|one| doubted.contains(one.topic.as_str()))
        {
            let (subject, kind, command) = match own.offsets.iter().any(|one| !one.queue.is_empty())
            {
                true => (Subject::Queue, "queue", "reset"),
                false => (Subject::Group, "group", "seek"),
            };
            let offsets = own.offsets.iter().take(MAX_LISTED_OFFSETS);
            let offsets =
                Vec::from_iter(offsets.map(|one| format!("{}:{}", one.partition, one.next_offset)));
            let text = format!(
                "{kind} {name:?} has its own position in mirror {:?}, at partition:offset {}. Deleting the topic and adding it again takes it back to the source's",
                own.topic,
                offsets.join(" ")
            );
            let finding = Finding::new(Code::OwnPosition, (subject, name), Effect::Repeats, text)
                .in_topic(&own.topic);
            findings.push(finding.way_on(format!(
                "stop it first, and afterwards set its position with `imprint group {command}`"
            )));
        }
    }
    findings
}

impl Mirrors {
    pub(super) async fn own_positions(
        &self,
        context: &CallContext,
    ) -> Result<Vec<v1::BackupGroup>, Failure> {
        let replaceable = async |overwrites| {
            let mode = StoreMode {
                overwrites,
                ..self.mode(true)
            };
            let mut groups = self.coordinator.replaceable(mode, context).await?;
            groups.extend(self.queues.replaceable(mode, context).await?);
            groups.retain(|group| !group.topics.is_empty());
            Ok::<_, Failure>(groups)
        };
        let mut all = replaceable(true).await?;
        let copies = btree::set(replaceable(false).await?.into_iter().map(|one| one.name));
        all.retain(|group| !copies.contains(&group.name));
        Ok(all)
    }
}
