//! A consumer group's lag, and what needs attention.

use imprint_node_state::retention::format;
use imprint_proto::v1::{self, Figure, Missing};

pub fn lag_in(partition: &v1::GroupPartition) -> Figure {
    match partition.lacks_position {
        true => Figure::unknown(Missing::NoPosition),
        false => Figure::or_unknown(partition.lag_messages, Missing::Unavailable),
    }
}

/// The part of a total that is in the partitions which a description lacks, if it does.
pub fn unlisted(missing: Missing) -> Option<Figure> {
    (missing != Missing::Unspecified).then(|| Figure::unknown(missing))
}

/// In messages.
pub fn lag(group: &v1::GroupDescription) -> Figure {
    unlisted(group.missing())
        .into_iter()
        .chain(group.partitions.iter().map(lag_in))
        .sum()
}

/// The age of the oldest unread message; 0 if there is none.
pub fn oldest_unread_ms(group: &v1::GroupDescription) -> Figure {
    let (lag, ages) = (
        lag(group),
        group.partitions.iter().filter_map(|one| one.lag_ms),
    );
    Figure {
        value: lag.value.map(|_| ages.max().unwrap_or(0)),
        ..lag
    }
}

/// The high watermark, unless the partition is unavailable.
pub fn known_end(partition: &v1::GroupPartition) -> Option<u64> {
    (partition.lag_messages.is_some() || partition.lacks_position).then_some(partition.end_offset)
}

/// What needs attention beside the causes of a [standstill](super::standstill).
pub fn problems(group: &v1::GroupDescription) -> Vec<String> {
    let mut problems = Vec::new();
    if group.members.is_empty() {
        problems.push("the consumer group has no members".to_owned());
        return problems;
    }
    let name_all = |of: &dyn Fn(&&v1::GroupPartition) -> bool| {
        let chosen = group.partitions.iter().filter(|one| of(one));
        named(chosen.map(|one| (&*one.topic, one.partition)))
    };
    let unread = name_all(&|one| one.owner.is_empty() && one.next_owner.is_empty());
    if !unread.is_empty() {
        problems.push(format!("unassigned: {unread}"));
    }
    let moving = name_all(&|one| !one.next_owner.is_empty());
    if !moving.is_empty() {
        problems.push(format!(
            "rebalancing, waiting for the owner to release: {moving}"
        ));
    }
    for member in &group.members {
        if let Some(heard) = member.last_heartbeat_ms
            && heard > u64::from(member.session_timeout_ms) / 2
        {
            let (name, heard) = (name_of(member), millis(heard));
            problems.push(format!("{name} sent its last heartbeat {heard} ago"));
        }
    }
    problems
}

/// Partitions in as few words as they take: `orders/0-3,7 returns/0`. They come in order.
pub fn named<'a>(partitions: impl Iterator<Item = (&'a str, u32)>) -> String {
    let partitions = Vec::from_iter(partitions);
    let topics = partitions.chunk_by(|a, b| a.0 == b.0).map(|topic| {
        let runs = topic.chunk_by(|a, b| a.1 + 1 == b.1).map(|run| match run {
            [(_, first), .., (_, last)] => format!("{first}-{last}"),
            _ => run[0].1.to_string(),
        });
        format!("{}/{}", topic[0].0, Vec::from_iter(runs).join(","))
    });
    Vec::from_iter(topics).join(" ")
}

/// The static name, what the member calls itself, or its id.
pub fn name_of(member: &v1::GroupMember) -> String {
    let names = [&member.static_name, &member.client, &member.member_id];
    let given = names.into_iter().find(|name| !name.is_empty());
    given.cloned().unwrap_or_default()
}

pub fn millis(millis: u64) -> String {
    format::duration(millis.saturating_mul(1000))
}
