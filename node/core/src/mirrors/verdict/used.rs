//! The rule about the source's groups that have positions of their own here, as after a drill.

use super::{Ask, Case, Code, Effect, Finding, Here, Step, Subject, unpromoted};
use crate::{
    ask_each,
    mirrors::{
        Mirrors, contains_topic,
        groups::{GroupPositions, LocalGroups},
    },
};
use imprint_mirror::{SourceGroup, Survey};
use imprint_node_base::{request::CallContext, support::btree};
use imprint_node_state::controller::mirrors::offsets::SourceGroupRecord;
use imprint_raft::planted::Bug;
use std::collections::BTreeMap;

const MAX_LISTED_POSITIONS: usize = 20;

/// A group of the source that is not followed.
struct Used<'a> {
    name: &'a str,
    record: &'a SourceGroupRecord,
    own: &'a GroupPositions,
    is_queue: bool,
    /// By topic and partition, its positions at the source in the mirrors in question.
    there: BTreeMap<(&'a str, u32), u64>,
    /// Whether those are all.
    is_known: bool,
}

/// The source's groups that were not moved, and have a position in the mirrors in question on either side.
fn noted<'a>(case: &Case<'a>, used: &'a LocalGroups) -> Vec<Used<'a>> {
    let (state, mirrors) = (case.state, case.mirrors);
    let link = state.sections.mirrors.links.get(case.link);
    let groups = link.into_iter().flat_map(|link| &link.groups);
    let of_record = |(name, record): (&'a String, &'a SourceGroupRecord)| {
        let own = used.get(name).filter(|_| !record.is_moved)?;
        let topics = mirrors.iter().filter_map(|mirror| {
            Some((mirror.name.as_str(), record.topics.get(&mirror.topic_id)?))
        });
        let topics = Vec::from_iter(topics);
        let there = topics.iter().flat_map(|&(topic, positions)| {
            let positions = positions.iter();
            positions.map(move |(index, offset)| ((topic, *index), *offset))
        });
        let is_concerned =
            !topics.is_empty() || own.topics().any(|one| contains_topic(mirrors, one));
        is_concerned.then(|| Used {
            name,
            record,
            own,
            is_queue: record.is_queue,
            there: there.collect(),
            is_known: topics.iter().all(|(_, positions)| !positions.is_empty()),
        })
    };
    groups.filter_map(of_record).collect()
}

/// As a promotion has just read it. Of a moved group, only what it has read at the source since the link noted it.
fn as_read<'a>(
    case: &Case<'a>,
    survey: &Survey,
    (group, record): (&'a SourceGroup, &'a SourceGroupRecord),
    own: &'a GroupPositions,
) -> Option<Used<'a>> {
    let there = group.offsets.iter().filter_map(|one| {
        let mirror = case.state.sections.mirrors.topics.get(&one.topic)?;
        let logs = &survey.topics.get(&one.topic)?.logs;
        let log = logs.get(one.partition as usize)?.as_ref()?;
        let offset = one.next_offset.min(log.end);
        let noted = record.topics.get(&mirror.topic_id);
        let noted = noted.and_then(|positions| positions.get(&one.partition));
        let is_news = !record.is_moved || offset > log.start && Some(&offset) > noted;
        (is_news && contains_topic(case.mirrors, &one.topic))
            .then_some(((one.topic.as_str(), one.partition), offset))
    });
    let there = BTreeMap::from_iter(there);
    (!there.is_empty()).then(|| Used {
        name: &group.name,
        record,
        own,
        is_queue: group.offsets.iter().any(|one| !one.queue.is_empty()),
        there,
        is_known: true,
    })
}

impl Used<'_> {
    fn is_moved(&self) -> bool {
        self.record.is_moved || self.record.was_moved
    }

    /// How many offsets its consumers at the source would repeat and skip here. What a moved group has read here is not skipped.
    fn distance(&self, case: &Case<'_>) -> (u64, u64) {
        let floor = |(topic, index): (&str, u32)| {
            let mirror = case.state.sections.mirrors.topics.get(topic);
            let partition = mirror.and_then(|one| one.partitions.get(index as usize));
            partition.map_or(0, |one| one.floor)
        };
        let here = btree::map(
            self.own
                .all()
                .map(|(topic, index, at)| ((topic, index), at)),
        );
        let topics = btree::set(self.there.keys().map(|(topic, _)| *topic));
        let repeats = self.there.iter().map(|(key, there)| match here.get(key) {
            Some(here) => there.saturating_sub(*here),
            None if self.is_moved() => there.saturating_sub(floor(*key)),
            // The link fills the gap.
            None => 0,
        });
        let read_here = here
            .iter()
            .filter(|((topic, _), _)| !self.is_moved() && topics.contains(topic));
        let skips = read_here.map(|(key, here)| {
            here.saturating_sub(self.there.get(key).copied().unwrap_or_else(|| floor(*key)))
        });
        (
            repeats.fold(0, u64::saturating_add),
            skips.fold(0, u64::saturating_add),
        )
    }

    /// Why a failover cannot simply give it the source's positions.
    fn obstacle<'h>(&self, case: &Case<'_>, here: &'h Here) -> Option<&'h str> {
        let record = self.record;
        let causes = [
            (self.is_moved(), "it was moved here"),
            (record.may_be_moved, "it was here before the link"),
            (
                !self.own.is_within(case.state, case.link),
                "it also reads a topic that is no mirror",
            ),
            (
                record.topics.is_empty() || record.topics.values().any(BTreeMap::is_empty),
                "the link has not noted its positions at the source",
            ),
            (
                self.is_queue && !record.is_complete,
                "only its start offset is noted, and it may have finished later jobs at the source",
            ),
        ];
        let cause = causes.into_iter().find(|(holds, _)| *holds);
        let held = here.held.get(self.name).map(String::as_str);
        cause.map(|(_, why)| why).or(held)
    }

    /// Without noted positions, only the source can give a group new ones.
    fn before_switch(&self, obstacle: Option<&str>) -> String {
        let command = if self.is_queue { "reset" } else { "seek" };
        let failover = match obstacle {
            None => "a failover puts it back".to_owned(),
            Some(why) => format!("a failover cannot put it back ({why})"),
        };
        let way_on = format!(
            "{failover}. Unless they have moved here for good, run `imprint mirror follow-group` before the switch, or repeat its `move-group`"
        );
        match self.is_known {
            true => way_on,
            false => format!(
                "{way_on}. If the source is gone, set its positions with `imprint group {command}` instead"
            ),
        }
    }

    /// Adds the way on after a switch, when nothing follows a group any more.
    fn after_switch(&self, mut finding: Finding) -> Finding {
        let command = if self.is_queue { "reset" } else { "seek" };
        let mut way_on = format!(
            "unless they have moved here for good, set its positions with `imprint group {command}`"
        );
        let listed = self.there.iter().take(MAX_LISTED_POSITIONS);
        for (at, ((topic, index), offset)) in listed.enumerate() {
            let lead = match at {
                0 => "; the last known at the source include",
                _ => ",",
            };
            way_on += &format!("{lead} {topic}/{index} at {offset}");
            finding = finding.in_topic(topic);
        }
        finding.way_on(way_on)
    }

    fn finding(&self, case: &Case<'_>, here: &Here) -> Option<Finding> {
        let (name, is_kept) = (self.name, case.ask.keeps(self.name));
        let (subject, kind) = match self.is_queue {
            true => ((Subject::Queue, name), "queue"),
            false => ((Subject::Group, name), "group"),
        };
        let obstacle = self.obstacle(case, here);
        if matches!(case.ask, Ask::Failover(_)) && obstacle.is_none() && !is_kept {
            let text = format!(
                "{kind} {name:?} was used here, so the failover puts it back to its last known positions at the source"
            );
            let finding = Finding::new(Code::PutBack, subject, Effect::Repeats, text);
            return Some(finding.way_on("--keep-group leaves it where it is"));
        }
        let distance = self.distance(case);
        // A queue can have finished jobs beyond its position.
        let is_level = distance == (0, 0) && self.is_known && (!self.is_queue || self.is_moved());
        let (effect, outcome) = match distance {
            (0, 0) if is_level && self.is_moved() => return None,
            (0, 0) => (Effect::Unknown, "may repeat or skip records".to_owned()),
            (repeats, 0) => (Effect::Repeats, format!("would repeat {repeats} offset(s)")),
            (0, skips) => (Effect::Loses, format!("would skip {skips} offset(s)")),
            (repeats, skips) => (
                Effect::Loses,
                format!("would repeat {repeats} offset(s) and skip {skips}"),
            ),
        };
        let text = format!(
            "{kind} {name:?} is no longer followed, since it was moved or used here. Its consumers at the source {outcome} after a switch"
        );
        let finding = Finding::new(Code::UsedHere, subject, effect, text)
            .when(!is_level, |one| one.refuses(Step::Promote))
            .when(!is_level && obstacle.is_some(), |one| {
                one.refuses(Step::Failover)
            });
        let is_passed = is_kept || is_level;
        Some(match case.ask {
            Ask::Move(_) => finding.way_on("--overwrite replaces its positions here"),
            Ask::Promote(_) if is_passed && !case.is_preview => self.after_switch(finding),
            Ask::Promote(_) => finding.way_on(
                "unless they have moved here for good, run `imprint mirror follow-group`, or repeat its `move-group`",
            ),
            Ask::Failover(_) if is_passed => self.after_switch(finding),
            _ => finding.way_on(self.before_switch(obstacle)),
        })
    }
}

fn is_shown(case: &Case<'_>) -> bool {
    let is_asked = match case.ask {
        Ask::Health | Ask::Verify => false,
        Ask::Move(request) => case.is_preview && !request.overwrite,
        // A promotion reports no warning before it has looked at the source.
        Ask::Promote(_) => case.is_preview || case.source.is_some(),
        Ask::Status | Ask::Failover(_) => true,
    };
    is_asked && !case.mirrors.is_empty()
}

pub(super) fn needs_unfollowed(case: &Case<'_>) -> bool {
    let link = case.state.sections.mirrors.links.get(case.link);
    let has_groups = link.is_some_and(|link| !link.groups.is_empty())
        || case.source.is_some_and(|source| !source.groups.is_empty());
    is_shown(case) && has_groups && !Bug::DrilledGroupIsNotNamed.is_planted()
}

pub(super) fn findings(case: &Case<'_>, here: &Here) -> Vec<Finding> {
    let unknown = |why: &str| {
        let text = format!(
            "it is unknown whether a group was used here, and so is no longer followed: {why}"
        );
        let link = (Subject::Link, case.link);
        Finding::new(Code::UsedHere, link, Effect::Unknown, text)
    };
    let used = match &here.unfollowed {
        None => return Vec::new(),
        Some(Ok(used)) => used,
        Some(Err(failure)) => {
            let finding = unknown(&failure.message).way_on("try again, or pass --keep-group '*'");
            return vec![finding.delays(Step::Promote).delays(Step::Failover)];
        }
    };
    let none = SourceGroupRecord::default();
    let groups = match (case.ask, &case.source) {
        (Ask::Promote(_), Some(source)) => {
            let link = case.state.sections.mirrors.links.get(case.link);
            let read = source.groups.iter().filter_map(|one| {
                let (group, own) = (&one.group, used.get(&one.group.name)?);
                let record = link.and_then(|link| link.groups.get(&group.name));
                as_read(case, source.survey, (group, record.unwrap_or(&none)), own)
            });
            read.collect()
        }
        _ => noted(case, used),
    };
    groups
        .iter()
        .filter_map(|one| one.finding(case, here))
        .collect()
}

impl Mirrors {
    /// For [`Here::held`].
    pub(super) async fn held(
        &self,
        case: &Case<'_>,
        used: &LocalGroups,
        caller: &CallContext,
    ) -> BTreeMap<String, String> {
        let mirrors = unpromoted(case.state, case.link);
        let (groups, mut checks) = (noted(case, used), Vec::new());
        for one in &groups {
            checks.push(self.why_not_put_back(&mirrors, (one.name, one.record), one.own, caller));
        }
        let reasons = groups.iter().zip(ask_each(checks).await);
        reasons
            .filter_map(|(one, why)| Some((one.name.to_owned(), why?)))
            .collect()
    }
}
