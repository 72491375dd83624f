//! Lists, describes and deletes consumer groups.

use super::{Coordinator, leader::GroupCoordinator, members::named, no_group};
use crate::{
    fetch::at_offset,
    routing::{lookup::Found, position::lasting_transaction, query::ask_each},
};
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Reason},
    request::CallContext,
    version::FINAL_GROUP_DELETION,
};
use imprint_node_state::{
    consumer_groups::{Command, DeleteGroup, Group, Protocol, Slot},
    forward::ops::PlaceState,
    progress::Progress,
};
use imprint_proto::paging::fold_pages;
use imprint_proto::v1::{self, position::At};
use std::{collections::BTreeMap, ops::Bound, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Groups on a page when the caller doesn't say, and at most.
pub(super) const PAGE_SIZE: usize = 1000;
/// The staleness allowed to a local replica that measures lag in place of the leader.
const MAX_STALENESS: Duration = Duration::from_secs(1);
/// A description waits this long for the partitions that have no leader.
const LEADER_WITHIN: Duration = Duration::from_secs(2);

/// The page token after a group. An empty token ends the list, so that of the group "" is too long to be a name.
pub(super) fn token_after(group: &str) -> String {
    match group {
        "" => "\0".repeat(256),
        name => name.to_owned(),
    }
}

fn age_ms(stamp_us: Option<u64>, now_us: u64) -> u64 {
    stamp_us.map_or(0, |stamp| now_us.saturating_sub(stamp) / 1000)
}

fn member_id(group: &Group, number: Option<u64>) -> String {
    let member = number.and_then(|number| group.members.get(&number));
    member.map(|member| member.id.clone()).unwrap_or_default()
}

/// A native consumer starts at the log's start, or commits where it starts. Kafka's do neither.
pub(super) fn lacks_position(group: &Group, slot: &Slot) -> bool {
    slot.committed.is_none() && group.membership().protocol() != Protocol::Native
}

fn partition(group: &Group, name: &str, partition: u32, slot: &Slot) -> v1::GroupPartition {
    let committed = slot.committed.as_ref();
    let changes_hands = slot.next != slot.owner;
    v1::GroupPartition {
        topic: name.to_owned(),
        partition,
        next_owner: member_id(group, slot.next.filter(|_| changes_hands)),
        next_offset: committed.map(|committed| committed.next_offset),
        lacks_position: lacks_position(group, slot),
        metadata: committed
            .map(|committed| committed.metadata.clone())
            .unwrap_or_default(),
        ..v1::GroupPartition::default()
    }
}

/// Who says where a partition ends.
#[derive(Clone, Copy)]
pub(super) enum LagSource {
    Leader,
    /// For metrics: they are measured all the time, and a series that disappears would reset its alerts.
    AnyReplica,
}

impl Coordinator {
    /// One part of the list: the groups of one log.
    pub(super) async fn list_here(
        &self,
        coordinator: &GroupCoordinator,
        request: &v1::ListGroupsRequest,
        _context: &CallContext,
    ) -> Result<v1::ListGroupsResponse, Failure> {
        let after = match request.page_token.as_str() {
            "" => Bound::Unbounded,
            token if token == token_after("") => Bound::Excluded(""),
            token => Bound::Excluded(token),
        };
        let groups = coordinator.shard.read(|state| {
            let groups = state.groups().range::<str, _>((after, Bound::Unbounded));
            let groups = groups.take(request.page_size as usize);
            let groups = groups.map(|(name, group)| {
                let subscribed = group.membership().subscribed_topics();
                let partitions = group
                    .slots()
                    .filter(|(topic, .., slot)| slot.is_in_use() || subscribed.contains(topic))
                    .count();
                v1::GroupSummary {
                    group: name.clone(),
                    members: u32::try_from(group.member_count()).unwrap_or(u32::MAX),
                    partitions: u32::try_from(partitions).unwrap_or(u32::MAX),
                    generation: group.current_generation(),
                    queue: group.is_share(),
                }
            });
            groups.collect()
        });
        Ok(v1::ListGroupsResponse {
            groups,
            next_page_token: String::new(),
        })
    }

    pub(super) async fn describe_here(
        &self,
        coordinator: &GroupCoordinator,
        name: &str,
        context: &CallContext,
    ) -> Result<v1::GroupDescription, Failure> {
        let now_ms = self.shards.clock.now_ms();
        let described = coordinator.shard.read(|state| {
            let group = state.group(name)?;
            let partitions = group
                .slots()
                .map(|(name, topic, at, slot)| (topic.topic_id, partition(group, name, at, slot)));
            let (topic_ids, partitions): (Vec<_>, Vec<_>) = partitions.unzip();
            let (membership, mut owners) = (group.membership(), BTreeMap::new());
            let members = membership.describe(group).into_iter().map(|member| {
                let owned = member.owned.iter().filter_map(|&(name, at)| {
                    owners.insert((name, at), member.id);
                    Some(named(name, group.topics.get(name)?, at))
                });
                v1::GroupMember {
                    partitions: owned.collect(),
                    member_id: member.id.to_owned(),
                    static_name: member.instance_id.to_owned(),
                    client: member.client_id.to_owned(),
                    host: member.client_host.to_owned(),
                    session_timeout_ms: member.session_timeout_ms,
                    last_heartbeat_ms: None,
                }
            });
            let mut description = v1::GroupDescription {
                group: name.to_owned(),
                generation: group.current_generation(),
                coordinator_node: self.node.node_id().0,
                members: members.collect(),
                partitions,
                queue: group.is_share(),
                ..v1::GroupDescription::default()
            };
            let next_owners = group.consumer.next_owners();
            for (one, (topic, known, at, _)) in description.partitions.iter_mut().zip(group.slots())
            {
                one.owner = owners.remove(&(topic, at)).unwrap_or_default().to_owned();
                if let Some(next) = next_owners.get(&(known.topic_id, at)) {
                    one.next_owner.clone_from(next);
                }
            }
            if membership.protocol() != Protocol::Native {
                let summary = membership.summary();
                description.kafka_state = summary.state.to_owned();
                description.kafka_protocol = summary.assignor.to_owned();
            }
            Some((description, topic_ids))
        });
        let (mut description, topic_ids) = described.ok_or_else(|| no_group(name))?;
        if let Some(sessions) = coordinator.shard.sessions.lock().as_ref() {
            for member in &mut description.members {
                member.last_heartbeat_ms = sessions.silence_ms(name, &member.member_id, now_ms);
            }
        }
        // Its backlog is in its delivery state.
        if description.queue {
            return Ok(description);
        }
        // A partition without a leader must leave time for the reply.
        let mut brief = context.within(context.left() * 3 / 4);
        brief.patience = Some(Instant::now() + LEADER_WITHIN);
        let context = &brief;
        let controller = self.node.controller();
        let asks = topic_ids
            .into_iter()
            .zip(std::mem::take(&mut description.partitions))
            // The group learns only shortly afterwards that a topic was deleted. `with_lag` handles a re-created one.
            .filter(|(topic_id, one)| {
                controller.topics.contains_key(&one.topic)
                    || !controller.topic_was_deleted(&one.topic, *topic_id)
            })
            .map(|(topic_id, partition)| {
                self.with_lag(topic_id, partition, LagSource::Leader, context)
            });
        description.partitions = ask_each(asks).await;
        Ok(description)
    }

    /// Adds the log's bounds and the lag, for `DescribeGroup` and the metrics alike.
    pub(super) async fn with_lag(
        &self,
        topic_id: u64,
        mut partition: v1::GroupPartition,
        source: LagSource,
        context: &CallContext,
    ) -> v1::GroupPartition {
        let state = self.node.controller();
        let topic = state.topics.get(&partition.topic);
        let topic = topic.filter(|topic| (partition.partition as usize) < topic.partitions.len());
        let Some(topic) = topic else {
            partition.lacks_position = false;
            return partition;
        };
        if topic.topic_id != topic_id {
            // Made anew, and the group has not followed yet: nothing of this one has been read.
            partition.next_offset = None;
            partition.metadata.clear();
        }
        let found = Found {
            topic: Arc::clone(topic),
            index: partition.partition,
        };
        let first = v1::Position {
            at: Some(At::First(true)),
        };
        let from = partition.next_offset.map_or(first, at_offset);
        let place = match source {
            LagSource::Leader => self.router.place_of(&found, from, false, context).await,
            LagSource::AnyReplica => self.place_nearby(&found, from, context).await,
        };
        if let Ok(place) = place {
            let PlaceState {
                start,
                commit,
                stamp_us,
                ..
            } = place;
            partition.start_offset = start;
            partition.end_offset = commit;
            partition.lacks_position &= start < commit;
            if !partition.lacks_position {
                let progress = Progress::From(partition.next_offset.unwrap_or(start));
                partition.lag_messages = Some(progress.needs(start..commit));
                partition.removed_unread = if place.is_past_markers {
                    0
                } else {
                    progress.needs(0..start)
                };
                partition.open_transaction = lasting_transaction(&place, self.clock.now_micros());
                partition.lag_ms = Some(age_ms(stamp_us, self.clock.now_micros()));
            }
        } else {
            partition.lacks_position = false;
        }
        partition
    }

    /// Asks the leader only if this node has no replica that is up to date, and does without if there is no leader.
    async fn place_nearby(
        &self,
        found: &Found,
        from: v1::Position,
        context: &CallContext,
    ) -> Result<PlaceState, Failure> {
        let local = self.node.replica(found.group());
        if let Some(replica) = &local
            && replica.staleness().is_some_and(|age| age < MAX_STALENESS)
            && let Ok(place) = self
                .router
                .place_in(found.group(), replica.as_ref(), from, true)
                .await
        {
            return Ok(place);
        }
        match (
            self.router.place_of(found, from, false, context).await,
            local,
        ) {
            (Err(_), Some(replica)) => {
                self.router
                    .place_in(found.group(), replica.as_ref(), from, true)
                    .await
            }
            (place, _) => place,
        }
    }

    pub(super) async fn delete_here(
        &self,
        coordinator: &GroupCoordinator,
        request: v1::DeleteGroupRequest,
        context: &CallContext,
    ) -> Result<v1::DeleteGroupResponse, Failure> {
        let delete = DeleteGroup {
            group: request.group,
            idle_since_us: None,
        };
        let command = match self.node.controller().versions.is_on(FINAL_GROUP_DELETION) {
            true => delete.encode_with_pending(),
            false => Command::Delete(delete).encode(),
        };
        (coordinator.propose_encoded(command, context.deadline)).await?;
        Ok(v1::DeleteGroupResponse::default())
    }

    /// A group's committed offsets, in the topics that the caller may describe.
    pub async fn visible_offsets(
        &self,
        request: v1::FetchOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::FetchOffsetsResponse, Failure> {
        let access = &self.node.access;
        let mut response = self.fetch_offsets(request, context).await?;
        response
            .offsets
            .retain(|one| access.may(context, Right::Describe, Resource::Topic(&one.topic)));
        Ok(response)
    }

    /// A group's members, and its partitions in the topics that the caller may describe.
    pub async fn visible_group(
        &self,
        request: v1::DescribeGroupRequest,
        context: &CallContext,
    ) -> Result<v1::GroupDescription, Failure> {
        let access = &self.node.access;
        let name = request.group.clone();
        let mut group = match self.describe_group(request, context).await {
            Err(failure)
                if failure.reason == Reason::GroupNotFound && self.has_dead_letter_topic(&name) =>
            {
                v1::GroupDescription {
                    group: name,
                    queue: true,
                    ..Default::default()
                }
            }
            described => described?,
        };
        let visible = |topic: &str| access.may(context, Right::Describe, Resource::Topic(topic));
        if group.partitions.iter().any(|one| !visible(&one.topic)) {
            group.set_missing(v1::Missing::Hidden);
        }
        group.partitions.retain(|one| visible(&one.topic));
        for member in &mut group.members {
            member.partitions.retain(|one| visible(&one.topic));
        }
        Ok(group)
    }

    /// The groups that the caller may see, a page at a time; the token of the next page is the last name given.
    pub async fn visible_groups(
        &self,
        request: v1::ListGroupsRequest,
        context: &CallContext,
    ) -> Result<v1::ListGroupsResponse, Failure> {
        let (access, request) = (&self.node.access, &request);
        fold_pages(Default::default(), |_, token: String| async move {
            let mut request = request.clone();
            if !token.is_empty() {
                request.page_token = token;
            }
            let mut page = self.list_groups(request, context).await?;
            page.groups
                .retain(|one| access.may(context, Right::Describe, Resource::Group(&one.group)));
            let mut next = std::mem::take(&mut page.next_page_token);
            // The first page with a visible group is the reply. Its token must not name a hidden group.
            if let Some(last) = page.groups.last().filter(|_| !next.is_empty()) {
                (page.next_page_token, next) = (token_after(&last.group), String::new());
            }
            Ok((page, next))
        })
        .await
    }
}
