//! Reads the source's groups, and moves one over.

use super::{
    Mirrors,
    checkpoint::{StoreMode, first_behind},
    contains_topic, node_context, select_of_one_link,
    switch::{WAIT_PAUSE, check_not_halted, ends_of},
    sync::with_deadline,
};
use crate::{
    consumer_groups::{classic::consumer_protocol, mirrored::LOCAL},
    controller::{
        ControllerState,
        mirrors::{refused, topics::MirrorName},
    },
    failure::Failure,
    queues::Queue,
    request::context::CallContext,
    support::btree,
};
use imprint_mirror::{GroupQuery, SourceGroup, Survey};
use imprint_proto::{envelope, v1};
use imprint_raft::planted::Bug;
use std::collections::{BTreeMap, BTreeSet};

/// Partitions by topic.
type Partitions = BTreeMap<String, BTreeSet<u32>>;

/// A group at the source.
pub(super) struct CopiedGroup {
    pub group: SourceGroup,
    pub deleted: Deleted,
}

/// Where a group has a copy here, and nothing at the source.
#[derive(Default)]
pub(super) struct Deleted {
    pub offsets: Partitions,
    pub queues: Partitions,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose<'a> {
    Checkpoint,
    Promotion,
    Move(&'a str),
}

impl Deleted {
    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty() && self.queues.is_empty()
    }

    fn of_kind(&mut self, queue: &[u8]) -> &mut Partitions {
        match queue {
            [] => &mut self.offsets,
            _ => &mut self.queues,
        }
    }
}

impl CopiedGroup {
    fn new(mut group: SourceGroup, copies: Option<Deleted>) -> Self {
        let mut deleted = copies
            .filter(|_| group.problem.is_none())
            .unwrap_or_default();
        for one in &mut group.offsets {
            if group.is_share {
                one.queue = envelope::encode_checked(&Queue::new(
                    &one.topic,
                    one.partition,
                    one.next_offset,
                ));
            }
            if let Some(partitions) = deleted.of_kind(&one.queue).get_mut(&one.topic) {
                partitions.remove(&one.partition);
            }
        }
        for topics in [&mut deleted.offsets, &mut deleted.queues] {
            topics.retain(|_, partitions| !partitions.is_empty());
        }
        Self { group, deleted }
    }
}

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
    /// By group, the offsets and queues in `mirrors` that are deleted unless the source has them.
    pub(super) async fn copies(
        &self,
        mirrors: &[MirrorName],
        mode: StoreMode,
    ) -> Result<BTreeMap<String, Deleted>, Failure> {
        let (context, mut copies) = (&node_context(), BTreeMap::<_, Deleted>::new());
        if !mode.has_safeguards || Bug::MirrorKeepsDeletedOffsets.is_planted() {
            return Ok(copies);
        }
        let mut groups = self.coordinator.replaceable(mode, context).await?;
        groups.extend(self.queues.replaceable(mode, context).await?);
        for v1::BackupGroup { name, topics } in groups {
            for topic in topics
                .iter()
                .filter(|one| contains_topic(mirrors, &one.topic))
            {
                for one in &topic.offsets {
                    let topics = copies.entry(name.clone()).or_default().of_kind(&one.queue);
                    topics
                        .entry(topic.topic.clone())
                        .or_default()
                        .insert(one.partition);
                }
            }
        }
        Ok(copies)
    }

    /// The groups of a link's source with their offsets in `mirrors`, or for a move in all topics.
    pub(super) async fn read_groups(
        &self,
        (link, mirrors): (&str, &[MirrorName]),
        purpose: Purpose<'_>,
        mode: StoreMode,
        context: &CallContext,
    ) -> Result<Vec<CopiedGroup>, Failure> {
        let only = match purpose {
            Purpose::Move(group) => Some(group),
            _ => None,
        };
        let mut copies = Box::pin(self.copies(mirrors, mode)).await?;
        copies.retain(|name, _| only.is_none_or(|only| only == name));
        let query = GroupQuery {
            only,
            topics: &|topic| only.is_some() || contains_topic(mirrors, topic),
            expected: &btree::set(copies.keys().cloned()),
            is_final: purpose != Purpose::Checkpoint,
        };
        let state = self.node.controller();
        let client = self
            .client_of(link, &state.sections.mirrors.link(link)?.spec.source)
            .await?;
        let groups = with_deadline(context, client.source.groups(query)).await?;
        let copied = |group: SourceGroup| {
            let copies = copies.remove(&group.name);
            CopiedGroup::new(group, copies)
        };
        Ok(groups.into_iter().map(copied).collect())
    }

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
