//! Follows groups again that were used here.
//!
//! Their positions first become stale copies, which the next checkpoint replaces, and which count as not followed until then. So a group
//! is never without a position, and never ahead of its output. Where the link has noted the source's positions, it gets those at once.

use super::{
    Mirrors, StoreMode,
    checkpoint::EndOffsets,
    contains_topic,
    groups::{CopiedGroup, GroupPositions, LocalGroups},
    micros, node_context, select_of_one_link,
    verdict::unpromoted,
};
use crate::ask_each;
use imprint_mirror::{GroupOffset, SourceGroup};
use imprint_node_base::{
    access::{Resource, Right},
    config::keys,
    failure::{Failure, Reason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::{
    consumer_groups::mirrored::{FollowGroup, STALE},
    controller::{
        ControllerState,
        mirrors::{
            LinkRecord, matches, matches_any,
            offsets::{SourceGroupChange, SourceGroupRecord},
            refused,
            topics::MirrorName,
        },
    },
};
use imprint_proto::v1;
use std::time::Duration;

const MAX_PATTERNS: usize = 1000;
/// Keeps a caller that waits for a checkpoint from spinning.
const WAIT_PAUSE: Duration = Duration::from_millis(500);
const OVERDUE_AFTER: Duration = Duration::from_secs(60);
const WITHOUT_SOURCE: &str = "If the source is gone, set them with `imprint group seek` or `reset`";

struct UsedGroup<'a> {
    name: &'a str,
    record: &'a SourceGroupRecord,
    own: &'a GroupPositions,
    /// An earlier call has made its positions stale copies.
    is_stale: bool,
}

fn check_count(patterns: &[String]) -> Result<(), Failure> {
    match patterns.len() {
        1..=MAX_PATTERNS => Ok(()),
        count => Err(Failure::invalid(
            "groups",
            format!("{count} patterns; allowed: 1 to {MAX_PATTERNS}"),
        )),
    }
}

/// The source's group as the link has noted it, and the mirrors in which that is known.
fn as_noted(
    state: &ControllerState,
    (name, record): (&str, &SourceGroupRecord),
    mirrors: &[MirrorName],
) -> (SourceGroup, EndOffsets) {
    let mut group = SourceGroup {
        name: name.to_owned(),
        is_share: record.is_queue,
        ..SourceGroup::default()
    };
    let mut ends = EndOffsets::new();
    for mirror in mirrors {
        let positions = record.topics.get(&mirror.topic_id);
        if positions.is_some_and(|positions| positions.is_empty()) {
            continue;
        }
        let offsets = positions.into_iter().flatten();
        group
            .offsets
            .extend(offsets.map(|(partition, next_offset)| GroupOffset {
                topic: mirror.name.clone(),
                partition: *partition,
                next_offset: *next_offset,
                metadata: String::new(),
                queue: Default::default(),
            }));
        let uncapped = vec![u64::MAX; state.topics[&mirror.name].partitions.len()];
        ends.insert(mirror.name.clone(), (mirror.clone(), uncapped));
    }
    (group, ends)
}

/// The rights that it takes to replace a group's positions.
fn needs_of<'a>(
    mirrors: &'a [MirrorName],
    (name, record): (&'a str, &SourceGroupRecord),
    own: &'a GroupPositions,
) -> Vec<(Right, Resource<'a>)> {
    let there = mirrors
        .iter()
        .filter(|one| record.topics.contains_key(&one.topic_id));
    let topics = there.map(|one| &one.name).chain(own.topics());
    let mut needs = vec![(Right::Read, Resource::Group(name))];
    needs.extend(topics.map(|topic| (Right::Read, Resource::Topic(topic))));
    needs
}

impl Mirrors {
    pub async fn follow_groups(
        &self,
        request: v1::FollowGroupsRequest,
        context: &CallContext,
    ) -> Result<v1::FollowGroupsResponse, Failure> {
        let (patterns, access) = (&request.groups, &self.node.access);
        check_count(patterns)?;
        let state = self.fresh_state(context).await?;
        let selection = v1::MirrorSelection {
            link: request.link.clone(),
            topics: Vec::new(),
            ..Default::default()
        };
        let (link, mirrors) = select_of_one_link(&state, Some(&selection))?;
        if mirrors.is_empty() {
            return Err(refused(format!(
                "all mirrors of link {link:?} are promoted: set a group's positions with `imprint group seek` or `reset`"
            )));
        }
        let link_record = state.sections.mirrors.link(&link)?;
        let noted = link_record.groups.iter();
        let mut named = Vec::from_iter(noted.filter(|(name, _)| {
            matches_any(patterns, name)
                && access.may(context, Right::Describe, Resource::Group(name))
        }));
        let is_unknown = |pattern: &&String| !named.iter().any(|(name, _)| matches(pattern, name));
        if let Some(pattern) = patterns.iter().find(is_unknown) {
            let shown = &pattern[..pattern.floor_char_boundary(256)];
            return Err(refused(format!(
                "link {link:?} has seen no group at its source that matches {shown:?}"
            )));
        }
        let unfollowed = self.unfollowed(&node_context()).await?;
        let only = btree::set(&request.only);
        named.retain(|(name, record)| {
            unfollowed.contains_key(*name)
                && (only.is_empty() || only.contains(name))
                && (!record.is_moved && !record.may_be_moved || patterns.contains(name))
        });
        for (name, record) in &named {
            let needs = needs_of(&mirrors, (name, record), &unfollowed[*name]);
            access.check(context, &needs)?;
        }
        let checks = named.iter().map(|(name, _)| self.check_no_members(name));
        ask_each(checks)
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        let mut response = v1::FollowGroupsResponse {
            groups: named.iter().map(|(name, _)| (*name).clone()).collect(),
            ..Default::default()
        };
        if !request.dry_run && !named.is_empty() {
            let followed = self.follow_all(&state, (&link, &mirrors), &named, &unfollowed);
            if let Some(name) = followed.await? {
                self.check_copies_offsets(link_record, name)?;
                response.waiting_for = format!(
                    "group {name:?} gets the source's positions with the next group offsets; `imprint mirror status` names all that still wait. {WITHOUT_SOURCE}"
                );
                tokio::time::sleep(WAIT_PAUSE).await;
            }
        }
        response.done = response.waiting_for.is_empty();
        Ok(response)
    }

    /// Returns the first of the groups that is not followed yet.
    async fn follow_all<'a>(
        &self,
        state: &ControllerState,
        (link, mirrors): (&str, &[MirrorName]),
        groups: &[(&'a String, &SourceGroupRecord)],
        unfollowed: &LocalGroups,
    ) -> Result<Option<&'a String>, Failure> {
        let stale = Box::pin(self.copies(mirrors, self.mode(false))).await?;
        let mut steps = Vec::new();
        for &(name, record) in groups {
            let group = UsedGroup {
                name,
                record,
                own: &unfollowed[name],
                is_stale: stale.contains_key(name),
            };
            steps.push(self.follow_group(state, (link, mirrors), group));
        }
        ask_each(steps)
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        let unfollowed = self.unfollowed(&node_context()).await?;
        let mut names = groups.iter().map(|(name, _)| *name);
        Ok(names.find(|name| unfollowed.contains_key(*name)))
    }

    /// Why the caller's failover cannot put a group back now, as far as only a call can tell.
    pub(super) async fn why_not_put_back(
        &self,
        mirrors: &[MirrorName],
        group: (&str, &SourceGroupRecord),
        own: &GroupPositions,
        caller: &CallContext,
    ) -> Option<String> {
        let may = |right, resource| self.node.access.may(caller, right, resource);
        let mut needs = needs_of(mirrors, group, own).into_iter();
        if !needs.all(|(right, resource)| may(right, resource) && may(Right::Describe, resource)) {
            return Some("you may not read the group, or one of its topics".to_owned());
        }
        Some(self.check_no_members(group.0).await.err()?.message)
    }

    /// Gives groups the source's positions as the link has noted them.
    pub(super) async fn put_back(
        &self,
        state: &ControllerState,
        link: &str,
        groups: &[&str],
    ) -> Result<(), Failure> {
        if groups.is_empty() {
            return Ok(());
        }
        let (noted, mirrors) = (
            &state.sections.mirrors.link(link)?.groups,
            unpromoted(state, link),
        );
        let unfollowed = self.unfollowed(&node_context()).await?;
        let used = groups.iter().filter(|name| unfollowed.contains_key(**name));
        let used = Vec::from_iter(used.filter_map(|name| noted.get_key_value(*name)));
        let followed = self.follow_all(state, (link, &mirrors), &used, &unfollowed);
        let named = |failure: Failure| Failure {
            message: format!(
                "a group can't be put back: {}; --keep-group leaves it where it is",
                failure.message
            ),
            ..failure
        };
        match followed.await.map_err(named)? {
            None => Ok(()),
            Some(name) => Err(Failure::new(
                Reason::NotReady,
                format!("group {name:?} was used here again while it was put back"),
            )),
        }
    }

    /// The commands check this again. Checking all groups first keeps a refusal from coming after changes.
    pub(super) async fn check_no_members(&self, group: &str) -> Result<(), Failure> {
        let request = v1::DescribeGroupRequest {
            group: group.to_owned(),
        };
        match self
            .coordinator
            .describe_group(request, &node_context())
            .await
        {
            Ok(described) if !described.members.is_empty() => Err(Failure::new(
                Reason::GroupHasMembers,
                format!(
                    "group {group:?} has {} member(s) here: stop them first",
                    described.members.len()
                ),
            )),
            Err(failure) if failure.reason != Reason::GroupNotFound => Err(failure),
            _ => Ok(()),
        }
    }

    /// Ends the wait for a checkpoint that is long overdue.
    fn check_copies_offsets(&self, link: &LinkRecord, group: &str) -> Result<(), Failure> {
        let interval: Duration = self.node.settings.get(keys::MIRROR_INTERVAL);
        let age_us = self.clock.now_micros().saturating_sub(link.checkpoint_us);
        match age_us <= micros(interval.saturating_add(OVERDUE_AFTER)) {
            true => Ok(()),
            false => Err(refused(format!(
                "group {group:?} gets the source's positions once group offsets are copied again; `imprint mirror status` says why they are not. \
                 {WITHOUT_SOURCE}"
            ))),
        }
    }

    async fn follow_group(
        &self,
        state: &ControllerState,
        (link, mirrors): (&str, &[MirrorName]),
        UsedGroup {
            name,
            record,
            own,
            is_stale,
        }: UsedGroup<'_>,
    ) -> Result<(), Failure> {
        let context = &node_context();
        if !is_stale && own.queues.is_empty() {
            let read = mirrors
                .iter()
                .filter(|one| own.offsets.contains_key(&one.name));
            let command = FollowGroup {
                group: name.to_owned(),
                mirrors: read.map(|mirror| mirror.topic_id).collect(),
            };
            self.coordinator.follow(&command, context).await?;
        } else if !is_stale {
            let is_mirror = |topic: &str| contains_topic(mirrors, topic);
            self.queues.follow(name, &is_mirror, context).await?;
        }
        if record.is_moved || record.may_be_moved || record.was_moved {
            let change = SourceGroupChange {
                group: name.to_owned(),
                record: SourceGroupRecord {
                    is_moved: false,
                    may_be_moved: false,
                    was_moved: false,
                    ..record.clone()
                },
                knows_move: true,
            };
            self.note_groups(link, &[change]).await?;
        }
        let (group, ends) = as_noted(state, (name, record), mirrors);
        if group.offsets.is_empty() {
            return Ok(());
        }
        // Any checkpoint outranks these.
        let mode = StoreMode {
            order: STALE + 1,
            keeps_key_order: true,
            ..self.mode(false)
        };
        let copied = CopiedGroup::new(group, Some(own.clone()));
        self.store_group(&copied, &ends, mode).await
    }
}
