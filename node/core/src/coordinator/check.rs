//! Validates consumer group requests. Later stages rely on these checks.

use imprint_mirror::signed_offset;
use imprint_node_base::failure::Failure;
use imprint_node_state::{
    consumer_groups::{classic::ClassicJoin, consumer::ConsumerHeartbeat},
    controller::settings,
};
use imprint_proto::v1;
use std::{collections::BTreeSet, time::Duration};

const MAX_ID_BYTES: usize = 100;
const MAX_CLIENT_BYTES: usize = 256;
/// Of a group, an instance or a protocol, as Kafka clients name them.
const MAX_NAME_BYTES: usize = 255;
const MAX_PROTOCOLS: usize = 32;
const MAX_TOPICS: usize = 100;
pub const MAX_METADATA_BYTES: usize = 4096;
/// Partitions in one request: as many as a group may have.
const MAX_PARTITIONS: usize = 10_000;
pub const SESSION_MS: std::ops::RangeInclusive<u32> = 1_000..=1_800_000;
/// Where the member says nothing.
const DEFAULT_SESSION_MS: u32 = 10_000;

fn within(
    field: &str,
    length: usize,
    allowed: std::ops::RangeInclusive<usize>,
) -> Result<(), Failure> {
    if allowed.contains(&length) {
        return Ok(());
    }
    let (least, most) = allowed.into_inner();
    Err(Failure::invalid(
        field,
        format!("{length} bytes long; allowed: {least} to {most}"),
    ))
}

fn count(field: &str, count: usize, least: usize, most: usize) -> Result<(), Failure> {
    if (least..=most).contains(&count) {
        return Ok(());
    }
    Err(Failure::invalid(
        field,
        format!("{count} entries; allowed: {least} to {most}"),
    ))
}

/// The name of a group that Kafka clients may have created.
pub fn any_group(name: &str) -> Result<(), Failure> {
    within("group", name.len(), 1..=MAX_NAME_BYTES)
}

/// The name of a group that may have offsets. Older Kafka consumers without a group commit to "".
pub(super) fn offsets_group(name: &str) -> Result<(), Failure> {
    within("group", name.len(), 0..=MAX_NAME_BYTES)
}

/// The checks of a join that Kafka makes before it looks for the group.
pub(super) fn classic_session(join: &ClassicJoin, max_session: Duration) -> Result<(), Failure> {
    any_group(&join.group)?;
    session(
        join.member.session_timeout_ms,
        max_session.as_millis() as u32,
    )
}

pub(super) fn classic_join(join: &ClassicJoin, max_session: Duration) -> Result<(), Failure> {
    classic_session(join, max_session)?;
    let member = &join.member;
    within("instance_id", member.instance_id.len(), 0..=MAX_NAME_BYTES)?;
    within("protocols", join.protocol_type.len(), 1..=MAX_NAME_BYTES)?;
    count("protocols", member.protocols.len(), 1, MAX_PROTOCOLS)?;
    for (name, _) in &member.protocols {
        within("protocols", name.len(), 0..=MAX_NAME_BYTES)?;
    }
    Ok(())
}

pub(super) fn consumer_heartbeat(beat: &ConsumerHeartbeat) -> Result<(), Failure> {
    within("member_id", beat.member_id.len(), 1..=MAX_NAME_BYTES)?;
    within("instance_id", beat.instance_id.len(), 0..=MAX_NAME_BYTES)?;
    let rack_id = beat.rack_id.as_deref().unwrap_or_default();
    within("rack_id", rack_id.len(), 0..=MAX_NAME_BYTES)
}

/// Native members name their group like a topic.
pub(super) fn group(name: &str) -> Result<(), Failure> {
    settings::check_name(name).map_err(|refusal| {
        let problem = refusal.problem.replace("topic name", "group name");
        Failure::invalid("group", problem)
    })
}

pub(super) fn member(group: &str, member: &str) -> Result<(), Failure> {
    self::group(group)?;
    within("member_id", member.len(), 1..=MAX_ID_BYTES)
}

pub(super) fn join(request: &v1::JoinGroupRequest) -> Result<(), Failure> {
    member(&request.group, &request.member_id)?;
    within("static_name", request.static_name.len(), 0..=MAX_ID_BYTES)?;
    within("client", request.client.len(), 0..=MAX_CLIENT_BYTES)?;
    count("topics", request.topics.len(), 1, MAX_TOPICS)?;
    session(session_ms(request), *SESSION_MS.end())
}

/// Native workers may join a share group that Kafka clients have named.
pub(super) fn share_member(group: &str, member: &str) -> Result<(), Failure> {
    any_group(group)?;
    within("member_id", member.len(), 1..=MAX_ID_BYTES)
}

pub(super) fn share_join(request: &v1::JoinGroupRequest) -> Result<(), Failure> {
    share_member(&request.group, &request.member_id)?;
    within("client", request.client.len(), 0..=MAX_CLIENT_BYTES)?;
    count("topics", request.topics.len(), 1, MAX_TOPICS)
}

fn session(session: u32, most: u32) -> Result<(), Failure> {
    let least = *SESSION_MS.start();
    if !(least..=most).contains(&session) {
        let problem =
            format!("{session} is out of range; allowed: {least} to {most}, or 0 for the default");
        return Err(Failure::invalid("session_timeout_ms", problem));
    }
    Ok(())
}

pub(super) fn session_ms(request: &v1::JoinGroupRequest) -> u32 {
    match request.session_timeout_ms {
        0 => DEFAULT_SESSION_MS,
        given => given,
    }
}

pub(super) fn heartbeat(request: &v1::GroupHeartbeatRequest) -> Result<(), Failure> {
    member(&request.group, &request.member_id)?;
    count("owned", request.owned.len(), 0, MAX_PARTITIONS)
}

pub(super) fn commit(request: &v1::CommitOffsetsRequest) -> Result<(), Failure> {
    group(&request.group)?;
    within("member_id", request.member_id.len(), 0..=MAX_ID_BYTES)?;
    if request.member_id.is_empty() && request.generation != 0 {
        let problem =
            "is required with a generation; omit both to commit from outside the consumer group";
        return Err(Failure::invalid("member_id", problem));
    }
    count("offsets", request.offsets.len(), 1, MAX_PARTITIONS)?;
    let mut seen = BTreeSet::new();
    for (at, offset) in request.offsets.iter().enumerate() {
        let field = format!("offsets[{at}].metadata");
        within(&field, offset.metadata.len(), 0..=MAX_METADATA_BYTES)?;
        if !seen.insert((&offset.topic, offset.partition)) {
            let field = format!("offsets[{at}]");
            let problem = format!("{}/{} is listed twice", offset.topic, offset.partition);
            return Err(Failure::invalid(&field, problem));
        }
    }
    Ok(())
}

pub(crate) fn restored(group: &str, offsets: &[v1::BackupOffset]) -> Result<(), Failure> {
    offsets_group(group)?;
    count(
        "offsets",
        offsets.len(),
        1,
        super::offsets::OFFSETS_PER_COMMAND,
    )?;
    offsets
        .iter()
        .try_for_each(|one| metadata(signed_offset::decode(one.next_offset, &one.metadata).1))
}

pub(super) fn metadata(text: &str) -> Result<(), Failure> {
    within("metadata", text.len(), 0..=MAX_METADATA_BYTES)
}

pub(super) fn fetch(request: &v1::FetchOffsetsRequest) -> Result<(), Failure> {
    offsets_group(&request.group)?;
    count("partitions", request.partitions.len(), 0, MAX_PARTITIONS)
}

pub(super) fn seek(request: &v1::SeekGroupRequest) -> Result<(), Failure> {
    any_group(&request.group)?;
    count("partitions", request.partitions.len(), 0, MAX_PARTITIONS)?;
    if request.partitions.is_empty() && request.topic.is_empty() {
        let problem = "is required when no partitions are listed";
        return Err(Failure::invalid("topic", problem));
    }
    super::Target::of(request.to, request.shift).map(drop)
}
