//! Reads a Kafka cluster's consumer and share groups. Each broker lists those that it coordinates.

use super::{Cluster, KafkaSource, Pool, check, failed, survey::missing_cluster_right};
use crate::signed_offset;
use crate::source::{GroupOffset, GroupQuery, SourceError, SourceGroup};
use futures_util::future::try_join_all;
use kafka_protocol::{
    ResponseError,
    messages::{
        ApiKey, ApiVersionsRequest, ConsumerGroupDescribeRequest, DescribeGroupsRequest,
        DescribeShareGroupOffsetsRequest, GroupId, ListGroupsRequest, OffsetFetchRequest,
        OffsetFetchResponse,
        describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup,
        list_groups_response::ListedGroup, offset_fetch_request::OffsetFetchRequestGroup,
    },
    protocol::StrBytes,
};
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};
use tokio::time::Instant;

const OFFSETS_TOPIC: &str = "__consumer_offsets";
const GROUPS_PER_REQUEST: usize = 100;
const FIRST_BATCHED_VERSION: i16 = 8;

pub(super) async fn groups(
    source: &KafkaSource,
    query: GroupQuery<'_>,
) -> Result<Vec<SourceGroup>, SourceError> {
    let cluster = source.cluster(Some(Instant::now())).await?;
    if let Some(right) = missing_cluster_right(&cluster).filter(|_| query.is_final) {
        return Err(failed(format_args!("the link's user lacks {right}")));
    }
    let offsets = cluster.topics.get(OFFSETS_TOPIC);
    let mut coordinators = offsets.into_iter().flat_map(|topic| &topic.partitions);
    if coordinators.any(|partition| !cluster.brokers.contains_key(&partition.leader_id.0)) {
        return Err(failed(format_args!(
            "a partition of {OFFSETS_TOPIC} has no leader, so some groups are hidden"
        )));
    }
    let at_broker = async |address: &String| groups_at(&source.pool(address), query).await;
    let mut groups = try_join_all(cluster.brokers.values().map(at_broker))
        .await?
        .concat();
    let mut unlisted = query.expected.clone();
    for group in &groups {
        unlisted.remove(&group.name);
    }
    for name in &unlisted {
        groups.push(unlisted_group(source, &cluster, name, query).await?);
    }
    Ok(groups)
}

/// A list also lacks the groups whose coordinator is down or has just moved. So only its coordinator can say that a group is gone.
async fn unlisted_group(
    source: &KafkaSource,
    cluster: &Cluster,
    name: &str,
    query: GroupQuery<'_>,
) -> Result<SourceGroup, SourceError> {
    let (id, mut group) = ([GroupId(name.to_owned().into())], SourceGroup::named(name));
    for address in cluster.brokers.values() {
        let pool = source.pool(address);
        let response = pool
            .call(|version| offsets_request(&id, version, query))
            .await?;
        let code = response
            .groups
            .first()
            .map_or(response.error_code, |one| one.error_code);
        if code == 0 || code == ResponseError::GroupIdNotFound.code() {
            let listed = groups_at(
                &pool,
                GroupQuery {
                    only: Some(name),
                    ..query
                },
            )
            .await?
            .pop();
            return Ok(listed.unwrap_or_else(|| SourceGroup::named(name)));
        }
        group.problem = check(code, None).err().map(|error| error.0);
    }
    Ok(group)
}

/// Before [`FIRST_BATCHED_VERSION`], only for the first group.
fn offsets_request(names: &[GroupId], version: i16, query: GroupQuery<'_>) -> OffsetFetchRequest {
    let request = OffsetFetchRequest::default().with_require_stable(query.is_final);
    let group = |name: &GroupId| {
        OffsetFetchRequestGroup::default()
            .with_group_id(name.clone())
            .with_topics(None)
    };
    match version >= FIRST_BATCHED_VERSION {
        true => request.with_groups(names.iter().map(group).collect()),
        false => request.with_group_id(names[0].clone()).with_topics(None),
    }
}

/// A coordinator that moves or loads hides offsets for a moment. A checkpoint would be incomplete without them.
fn check_not_retriable(code: i16) -> Result<(), SourceError> {
    match ResponseError::try_from_code(code) {
        Some(error) if error.is_retriable() => check(code, None),
        _ => Ok(()),
    }
}

async fn groups_at(pool: &Pool, query: GroupQuery<'_>) -> Result<Vec<SourceGroup>, SourceError> {
    let mut listed = pool.call(|_| ListGroupsRequest::default()).await?;
    check(listed.error_code, None)?;
    let is_wanted = |group: &ListedGroup| {
        query
            .only
            .is_none_or(|only| only == group.group_id.as_str())
    };
    listed.groups.retain(is_wanted);
    let mut groups = BTreeMap::new();
    for listed in &listed.groups {
        let has_members = !["Empty", "Dead"]
            .iter()
            .any(|state| listed.group_state.eq_ignore_ascii_case(state));
        groups.insert(
            listed.group_id.clone(),
            SourceGroup {
                has_members,
                is_share: listed.group_type.eq_ignore_ascii_case("share"),
                ..SourceGroup::named(&listed.group_id)
            },
        );
    }
    let mut names = Vec::new();
    for (name, group) in &mut groups {
        match group.is_share {
            true => read_share_group(pool, name, group, query).await?,
            false => names.push(name.clone()),
        }
    }
    let (mut rest, is_batched) = (&names[..], AtomicBool::new(false));
    while let [first, ..] = rest {
        let some = &rest[..rest.len().min(GROUPS_PER_REQUEST)];
        let request = |version| {
            is_batched.store(version >= FIRST_BATCHED_VERSION, Ordering::Relaxed);
            offsets_request(some, version, query)
        };
        let response = pool.call(request).await?;
        let codes = response.groups.iter().map(|group| group.error_code);
        codes
            .chain([response.error_code])
            .try_for_each(check_not_retriable)?;
        add_offsets(response, first, &mut groups, query);
        rest = &rest[if is_batched.load(Ordering::Relaxed) {
            some.len()
        } else {
            1
        }..];
    }
    for listed in listed.groups.iter().filter(|_| query.is_final) {
        if let Some(group) = groups
            .get_mut(&listed.group_id)
            .filter(|group| group.has_members && !group.is_share)
        {
            group.problem = read_assignments(pool, listed, group)
                .await
                .err()
                .map(|error| error.0)
                .or(group.problem.take());
        }
    }
    Ok(groups.into_values().collect())
}

/// Kafka tells only the start offsets, so the copy delivers again what was acknowledged after them.
async fn read_share_group(
    pool: &Pool,
    name: &GroupId,
    group: &mut SourceGroup,
    query: GroupQuery<'_>,
) -> Result<(), SourceError> {
    let apis = pool.call(|_| ApiVersionsRequest::default()).await?.api_keys;
    if !apis
        .iter()
        .any(|api| api.api_key == ApiKey::DescribeShareGroupOffsets as i16)
    {
        group.problem = Some("only Kafka 4.1 or later tells a share group's offsets".to_owned());
        return Ok(());
    }
    let wanted = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(name.clone())
        .with_topics(None);
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![wanted]);
    for described in pool.call(|_| request.clone()).await?.groups {
        check_not_retriable(described.error_code)?;
        let mut result = check(described.error_code, described.error_message.as_ref());
        for topic in described
            .topics
            .iter()
            .filter(|topic| (query.topics)(&topic.topic_name))
        {
            group.assigned.insert(topic.topic_name.to_string());
            for one in &topic.partitions {
                check_not_retriable(one.error_code)?;
                result = result.and(check(one.error_code, one.error_message.as_ref()));
                if let (0, 0.., 0..) = (one.error_code, one.partition_index, one.start_offset) {
                    group.offsets.push(GroupOffset {
                        topic: topic.topic_name.to_string(),
                        partition: one.partition_index.cast_unsigned(),
                        next_offset: one.start_offset.cast_unsigned(),
                        metadata: String::new(),
                        queue: Default::default(),
                    });
                }
            }
        }
        group.problem = result.err().map(|error| error.0);
    }
    Ok(())
}

/// `only` is the requested group, which a response before [`FIRST_BATCHED_VERSION`] does not name.
fn add_offsets(
    response: OffsetFetchResponse,
    only: &GroupId,
    groups: &mut BTreeMap<GroupId, SourceGroup>,
    query: GroupQuery<'_>,
) {
    let mut note =
        |name: &GroupId, code: i16, offset: Option<(&str, i32, i64, &Option<StrBytes>)>| {
            let Some(group) = groups
                .get_mut(name)
                .filter(|_| offset.is_none_or(|(topic, ..)| (query.topics)(topic)))
            else {
                return;
            };
            match (check(code, None), offset) {
                (Err(error), _) => group.problem = Some(error.0),
                (Ok(()), Some((topic, partition @ 0.., offset, metadata))) => {
                    let (next_offset, metadata) =
                        signed_offset::encode(offset, metadata.as_deref().unwrap_or_default());
                    group.offsets.push(GroupOffset {
                        topic: topic.to_owned(),
                        partition: partition.cast_unsigned(),
                        next_offset,
                        metadata,
                        queue: Default::default(),
                    })
                }
                _ => {}
            }
        };
    note(only, response.error_code, None);
    for topic in &response.topics {
        for one in &topic.partitions {
            note(
                only,
                one.error_code,
                Some((
                    &topic.name,
                    one.partition_index,
                    one.committed_offset,
                    &one.metadata,
                )),
            );
        }
    }
    for group in &response.groups {
        note(&group.group_id, group.error_code, None);
        for topic in &group.topics {
            for one in &topic.partitions {
                note(
                    &group.group_id,
                    one.error_code,
                    Some((
                        &topic.name,
                        one.partition_index,
                        one.committed_offset,
                        &one.metadata,
                    )),
                );
            }
        }
    }
}

async fn read_assignments(
    pool: &Pool,
    listed: &ListedGroup,
    group: &mut SourceGroup,
) -> Result<(), SourceError> {
    let name = || vec![listed.group_id.clone()];
    let is_classic =
        listed.group_type.is_empty() || listed.group_type.eq_ignore_ascii_case("classic");
    if listed.group_type.eq_ignore_ascii_case("consumer") {
        for described in pool
            .call(|_| ConsumerGroupDescribeRequest::default().with_group_ids(name()))
            .await?
            .groups
        {
            check(described.error_code, described.error_message.as_ref())?;
            for member in described.members {
                let assigned = member
                    .assignment
                    .topic_partitions
                    .into_iter()
                    .chain(member.target_assignment.topic_partitions);
                let topics = assigned
                    .map(|topic| topic.topic_name)
                    .chain(member.subscribed_topic_names);
                group.assigned.extend(topics.map(|name| name.to_string()));
            }
        }
        return Ok(());
    }
    let mut is_stable = true;
    if is_classic && listed.protocol_type.as_str() == "consumer" {
        for described in pool
            .call(|_| DescribeGroupsRequest::default().with_groups(name()))
            .await?
            .groups
        {
            check(described.error_code, None)?;
            is_stable &= described.group_state.as_str() == "Stable";
            let assignments = described
                .members
                .into_iter()
                .map(|member| member.member_assignment);
            group
                .assignments
                .extend(assignments.filter(|assignment| !assignment.is_empty()));
        }
    }
    // In a rebalance the assignments are outdated, and other protocols have none, so the offsets tell what the members read.
    if !is_stable || group.assignments.is_empty() {
        group.assigned = group.offsets.iter().map(|one| one.topic.clone()).collect();
    }
    Ok(())
}
