//! Moves a group over from the source.

use super::{
    Mirrors,
    checkpoint::{StoreMode, first_behind},
    groups::{CopiedGroup, Purpose},
    select_of_one_link,
    switch::{WAIT_PAUSE, check_not_halted, ends_of},
};
use crate::{
    consumer_groups::{classic::consumer_protocol, mirrored::LOCAL},
    controller::{
        ControllerState,
        mirrors::{refused, topics::MirrorName},
    },
    failure::Failure,
    request::context::CallContext,
    support::btree,
};
use imprint_mirror::{SourceGroup, Survey};
use imprint_proto::v1;
use std::collections::BTreeMap;

/// One of `topics` that the group's members read.
pub(super) fn consumed_topic<'a>(group: &SourceGroup, topics: &'a [MirrorName]) -> Option<&'a str> {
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
    topics
        .iter()
        .map(|one| one.name.as_str())
        .find(|name| group.has_members && assigned.contains(name))
}

/// Why a group would not go on here as at the source. `state` is from before the survey.
pub(super) fn why_not_movable(
    state: &ControllerState,
    survey: &Survey,
    group: &SourceGroup,
) -> Option<String> {
    let name = &group.name;
    if let Some(problem) = &group.problem {
        return Some(format!(
            "the offsets of group {name:?} are not final at the source: {problem}"
        ));
    }
    why_behind(survey, group, |topic, index| {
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
    })
}

/// The records that a group has yet to read at the source, before `first_copied` of a topic and partition.
pub(super) fn why_behind(
    survey: &Survey,
    group: &SourceGroup,
    first_copied: impl Fn(&str, usize) -> Option<u64>,
) -> Option<String> {
    group.offsets.iter().find_map(|one| {
        let (topic, index) = (&one.topic, one.partition as usize);
        let log = survey.topics.get(topic)?.logs.get(index)?.as_ref()?;
        let (next, first) = (log.start.max(one.next_offset), first_copied(topic, index)?);
        (next < first).then(|| format!(
            "group {:?} has yet to read offsets {next} to {} of {topic}/{index}, which the link leaves out: let it read them at the source",
            group.name,
            first - 1
        ))
    })
}

impl Mirrors {
    pub async fn move_group(
        &self,
        request: v1::MoveGroupRequest,
        context: &CallContext,
    ) -> Result<v1::MoveGroupResponse, Failure> {
        let (state, name) = (self.fresh_state(context).await?, &request.group);
        let selection = v1::MirrorSelection {
            link: request.link.clone(),
            topics: Vec::new(),
        };
        let (link, mut mirrors) = select_of_one_link(&state, Some(&selection))?;
        let mode = StoreMode {
            order: LOCAL,
            is_move: true,
            overwrites: request.overwrite,
            ..self.mode(true)
        };
        let mut groups = self
            .read_groups((&link, &mirrors), Purpose::Move(name), mode, context)
            .await?;
        // After the source has forgotten a moved group, --overwrite would only delete its commits here.
        let is_forgotten = |one: &CopiedGroup| {
            mode.overwrites && one.group.offsets.is_empty() && !one.deleted.is_empty()
        };
        let copied = groups.pop().filter(|one| !is_forgotten(one));
        let copied = copied
            .ok_or_else(|| refused(format!("the source has no offsets of a group {name:?}")))?;
        let CopiedGroup { group, deleted } = &copied;
        if group.has_members {
            return Err(refused(format!(
                "group {name:?} has members at the source: stop them, and wait until their sessions have ended"
            )));
        }
        let topics = group.offsets.iter().map(|one| &one.topic);
        let topics = btree::set(
            topics
                .chain(deleted.offsets.keys())
                .chain(deleted.queues.keys()),
        );
        mirrors.retain(|one| topics.contains(&one.name));
        let mut response = v1::MoveGroupResponse::default();
        response.ignored_topics.extend(
            topics
                .into_iter()
                .filter(|topic| !mirrors.iter().any(|one| one.name == **topic))
                .cloned(),
        );
        let surveyed = self.survey_mirrors(&link, &mirrors, context).await?;
        if let Some(why) = why_not_movable(&state, &surveyed.survey, group) {
            return Err(refused(why));
        }
        // An offset beyond the source's end is capped there.
        let mut ends = ends_of(&mirrors, &surveyed.logs);
        let mut offsets = BTreeMap::new();
        for one in &group.offsets {
            offsets.entry((&one.topic, one.partition)).or_insert(one);
        }
        for (topic, (_, ends)) in &mut ends {
            for (index, end) in (0..).zip(ends) {
                let offset = offsets.get(&(topic, index));
                *end = match offset {
                    None => 0,
                    Some(one) if one.queue.is_empty() => one.next_offset.min(*end),
                    // A queue's state reaches beyond its offset.
                    Some(_) => *end,
                };
                *response.partitions.entry(topic.clone()).or_default() +=
                    u32::from(offset.is_some());
            }
        }
        if let Some(waiting_for) = first_behind(&state, &ends, &self.gather_reports(context).await)
        {
            check_not_halted(&state, &mirrors)?;
            tokio::time::sleep(WAIT_PAUSE).await;
            return Ok(v1::MoveGroupResponse {
                waiting_for,
                ..Default::default()
            });
        }
        self.store_group(&copied, &ends, mode).await?;
        Ok(v1::MoveGroupResponse {
            done: true,
            ..response
        })
    }
}
