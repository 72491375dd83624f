//! `imprint group describe`: whether a group keeps up, and if not, where and whose it is.
//!
//! What needs attention stands first, in words; the tables below have the figures.

use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output::{self, or_dash, table};
use imprint_client::v1;
use imprint_node_base::{finding, support::figure};
use imprint_node_core::views::group::{self as view, known_end, millis, name_of, named, problems};
use imprint_node_core::views::standstill::{of_group, with_problems};
use serde_json::{Value, json};

pub(super) async fn run(context: &Context, group: &str) -> Result<(), CliError> {
    let found = context.client.groups().describe(group).await?;
    if found.queue {
        return super::queue::describe(context, group).await;
    }
    output::document(context.format, &value(&found), || described(&found))
}

fn described(group: &v1::GroupDescription) -> String {
    let mut text = format!(
        "group        {}\ncoordinator  node {}\ngeneration   {}\nmembers      {}\nlag          {}\n",
        imprint_node_base::support::escape::line(&group.group),
        group.coordinator_node,
        group.generation,
        group.members.len(),
        lag(group),
    );
    if !group.kafka_state.is_empty() {
        let state = format!("{} {}", group.kafka_state, group.kafka_protocol);
        text.push_str(&format!(
            "kafka        {}\n",
            imprint_node_base::support::escape::line(state.trim_end())
        ));
    }
    for problem in with_problems(&of_group(group), problems(group)) {
        text.push_str(&format!(
            "attention    {}\n",
            imprint_node_base::support::escape::line(&problem)
        ));
    }
    if !group.members.is_empty() {
        text.push('\n');
        text.push_str(&member_table(group));
    }
    if !group.partitions.is_empty() {
        text.push('\n');
        text.push_str(&partition_table(group));
    }
    text
}

/// Of all partitions together: `none`, `1204 messages, the oldest 3.2m old`.
fn lag(group: &v1::GroupDescription) -> String {
    let lag = view::lag(group);
    match (lag.if_exact(), view::oldest_unread_ms(group).value()) {
        (Some(0), _) => "none".to_owned(),
        (Some(messages), 0) => format!("{messages} messages"),
        (Some(messages), oldest) => {
            format!("{messages} messages, the oldest {} old", millis(oldest))
        }
        (None, _) => lag.to_string(),
    }
}

fn member_table(group: &v1::GroupDescription) -> String {
    table! {
        for member in &group.members,
        "MEMBER" => name_of(member),
        "ID" => member.member_id,
        "HEARTBEAT" => member.last_heartbeat_ms.map_or("not yet".to_owned(), |heard| millis(heard) + " ago"),
        "SESSION" => millis(member.session_timeout_ms.into()),
        "PARTITIONS" => match member.partitions.as_slice() {
            [] => group.missing().words().unwrap_or("none").to_owned(), owned => named(owned.iter().map(|one| (&*one.topic, one.partition))),
        },
    }
}

fn partition_table(group: &v1::GroupDescription) -> String {
    table! {
        for one in &group.partitions,
        "TOPIC" => one.topic,
        "PARTITION" => one.partition,
        "COMMITTED" => or_dash(one.next_offset),
        "END" => or_dash(known_end(one)),
        "LAG" => or_dash(one.lag_messages),
        "BEHIND" => or_dash(one.lag_ms.filter(|_| one.lag_messages != Some(0)).map(millis)),
        "OWNER" => owner(group, one),
    }
}

fn owner(group: &v1::GroupDescription, one: &v1::GroupPartition) -> String {
    let name = |id: &str| {
        let member = group.members.iter().find(|member| member.member_id == id);
        member.map_or_else(|| id.to_owned(), name_of)
    };
    match (one.owner.as_str(), one.next_owner.as_str()) {
        ("", "") => "none".to_owned(),
        (owner, "") => name(owner),
        ("", next) => format!("assigning to {}", name(next)),
        (owner, next) => format!("{}, then {}", name(owner), name(next)),
    }
}

fn value(group: &v1::GroupDescription) -> Value {
    let members = group.members.iter().map(|member| {
        let owned = member.partitions.iter();
        let owned = owned.map(|one| json!({ "topic": one.topic, "partition": one.partition }));
        json!({
            "member_id": member.member_id,
            "static_name": (!member.static_name.is_empty()).then_some(&member.static_name),
            "client": member.client,
            "host": (!member.host.is_empty()).then_some(&member.host),
            "session_timeout_ms": member.session_timeout_ms,
            "last_heartbeat_ms": member.last_heartbeat_ms,
            "partitions": owned.collect::<Value>(),
        })
    });
    let partitions = group.partitions.iter().map(|one| {
        json!({
            "topic": one.topic,
            "partition": one.partition,
            "owner": (!one.owner.is_empty()).then_some(&one.owner),
            "next_owner": (!one.next_owner.is_empty()).then_some(&one.next_owner),
            "next_offset": one.next_offset,
            "metadata": one.metadata,
            "start_offset": known_end(one).map(|_| one.start_offset),
            "end_offset": known_end(one),
            "lag_messages": one.lag_messages,
            "lag_ms": one.lag_ms,
            "removed_unread": known_end(one).map(|_| one.removed_unread),
        })
    });
    json!({
        "group": group.group,
        "queue": false,
        "generation": group.generation,
        "coordinator_node": group.coordinator_node,
        "kafka_state": (!group.kafka_state.is_empty()).then_some(&group.kafka_state),
        "kafka_protocol": (!group.kafka_protocol.is_empty()).then_some(&group.kafka_protocol),
        "lag": figure::to_json(view::lag(group)),
        "problems": with_problems(&of_group(group), problems(group)),
        "findings": finding::to_json(&of_group(group)),
        "members": members.collect::<Value>(),
        "partitions": partitions.collect::<Value>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(number: u32, owner: &str, next_owner: &str, lag: u64) -> v1::GroupPartition {
        v1::GroupPartition {
            topic: "orders".to_owned(),
            partition: number,
            owner: owner.to_owned(),
            next_owner: next_owner.to_owned(),
            next_offset: Some(100 - lag),
            end_offset: 100,
            lag_messages: Some(lag),
            lag_ms: Some(lag * 60_000),
            ..v1::GroupPartition::default()
        }
    }

    #[test]
    fn partitions_are_named_in_runs() {
        let partitions = [("a", 0), ("a", 1), ("a", 2), ("a", 5), ("b", 6), ("b", 7)];
        assert_eq!(named(partitions.into_iter()), "a/0-2,5 b/6-7");
        assert_eq!(named([("a", 3)].into_iter()), "a/3");
        assert_eq!(named(std::iter::empty()), "");
    }

    #[test]
    fn what_is_wrong_stands_first() {
        let member = v1::GroupMember {
            member_id: "m1".to_owned(),
            client: "worker 7".to_owned(),
            session_timeout_ms: 10_000,
            last_heartbeat_ms: Some(8_000),
            ..v1::GroupMember::default()
        };
        let group = v1::GroupDescription {
            group: "billing".to_owned(),
            generation: 4,
            coordinator_node: 2,
            members: vec![member],
            partitions: vec![
                partition(0, "m1", "", 0),
                partition(1, "", "", 3),
                partition(2, "m1", "m2", 0),
            ],
            ..v1::GroupDescription::default()
        };
        let text = described(&group);
        for expected in [
            "lag          3 messages, the oldest 3m old\n",
            "attention    unassigned: orders/1\n",
            "attention    rebalancing, waiting for the owner to release: orders/2\n",
            "attention    worker 7 sent its last heartbeat 8s ago\n",
            "orders  1          97         100  3    3m      none\n",
            "orders  2          100        100  0    -       worker 7, then m2\n",
        ] {
            assert!(text.contains(expected), "{expected}\n{text}");
        }
        let empty = v1::GroupDescription::default();
        assert_eq!(problems(&empty), ["the consumer group has no members"]);
    }
}
