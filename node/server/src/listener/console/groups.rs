//! Consumer groups and queues. The metadata of committed offsets is left out, since it is application data.

use super::{After, Named};
use crate::{failure::Failure, request::CallContext, support::figure::to_json};
use imprint_node_core::{
    Core,
    views::{group as group_view, queue as queue_view, standstill},
};
use imprint_proto::v1;
use serde_json::{Value, json};

pub(super) async fn list(
    core: &Core,
    page: After,
    context: &CallContext,
) -> Result<Value, Failure> {
    let request = v1::ListGroupsRequest {
        page_size: 0,
        page_token: page.after,
    };
    let listed = core.call(request, context).await?;
    let groups = listed.groups.iter();
    let groups =
        groups.map(|one| json!({ "name": one.group, "members": one.members, "queue": one.queue }));
    Ok(json!({ "groups": Value::from_iter(groups), "next": listed.next_page_token }))
}

pub(super) async fn describe(
    core: &Core,
    Named { name }: Named,
    context: &CallContext,
) -> Result<Value, Failure> {
    let request = v1::DescribeGroupRequest { group: name };
    let group = core.call(request, context).await?;
    if group.queue {
        return describe_queue(core, group.group, context).await;
    }
    let partitions = group.partitions.iter().map(|one| {
        json!({
            "topic": one.topic,
            "partition": one.partition,
            "owner": one.owner,
            "rebalancing": !one.next_owner.is_empty(),
            "committed": one.next_offset.map(|offset| offset.to_string()),
            "end": group_view::known_end(one).map(|offset| offset.to_string()),
            "lag": to_json(group_view::lag_in(one)),
            "lag_ms": one.lag_ms,
        })
    });
    // The page shows in another way that a group has no members.
    let problems = if group.members.is_empty() {
        Vec::new()
    } else {
        group_view::problems(&group)
    };
    Ok(json!({
        "queue": false,
        "lag": to_json(group_view::lag(&group)),
    "oldest_ms": to_json(group_view::oldest_unread_ms(&group)),
    "problems": standstill::with_problems(&standstill::of_group(&group), problems),
    "generation": group.generation,
        "coordinator": group.coordinator_node.to_string(),
        "may_reset": super::actions::may_reset(core, &group.group, context),
        "may_delete": super::actions::may_delete_group(core, &group.group, context),
        "kafka_state": group.kafka_state,
        "members": members(&group.members, &group.partitions, group.missing()),
    "missing": group.missing().words(),
        "partitions": Value::from_iter(partitions),
    }))
}

async fn describe_queue(
    core: &Core,
    group: String,
    context: &CallContext,
) -> Result<Value, Failure> {
    let queue = core
        .call(v1::DescribeQueueRequest { group }, context)
        .await?;
    let partitions = queue.partitions.iter().map(|one| {
        let blockers = one.blockers.iter().map(|blocker| {
            json!({
                "offset": blocker.offset.to_string(),
                "blocked": blocker.blocked,
                "state": blocker.state().as_str_name().trim_start_matches("QUEUE_BLOCKER_STATE_"),
            })
        });
        json!({
            "topic": one.topic,
            "partition": one.partition,
            "start": one.start_offset.map(|offset| offset.to_string()),
            "backlog": one.backlog,
            "in_flight": one.in_flight,
            "redeliveries": one.redeliveries,
            "accepted": one.accepted,
            "rejected": one.rejected,
            "exhausted": one.exhausted,

            "kept": one.kept,
            "first_kept": one.first_kept_offset.map(|offset| offset.to_string()),
            "waiting": one.waiting,
            "delayed": one.delayed,


            "ordered": one.ordered,

            "blockers": Value::from_iter(blockers),


        })
    });
    let settings = queue.settings.as_ref().map(|settings| {
        json!({
            "lock_ms": settings.lock_ms,
            "delivery_limit": settings.delivery_limit,
            "max_in_flight": settings.max_in_flight,
            "dead_letter_topic": settings.dead_letter_topic,
            "backoff_ms": settings.backoff.as_ref().map_or(&settings.default_backoff_ms, |own| &own.pauses_ms),
            "drops_exhausted": settings.drop_exhausted.unwrap_or(true),
            "keeps_rejected": settings.keeps_rejected,
            "delay_ms": settings.delay_ms(),
            "ordered": settings.order() == v1::QueueOrder::Key,
        })
    });
    let totals = queue_view::Totals::of(&queue);
    Ok(json!({
        "queue": true,
    "backlog": to_json(totals.backlog),
    "in_flight": to_json(totals.in_flight),
    "redeliveries": to_json(totals.redeliveries),
    "blocked": to_json(totals.blocked),
        "blockers": totals.blockers.value(),
    "kept": to_json(totals.kept),
    "not_due": to_json(totals.waiting + totals.delayed),
    "next_due_ms": queue_view::next_due_ms(&queue),
    "problems": standstill::with_problems(&standstill::of_queue(&queue), queue_view::problems(&queue)),
        "may_reset": super::actions::may_reset(core, &queue.group, context),
        "may_delete": super::actions::may_delete_group(core, &queue.group, context),
        "coordinator": queue.coordinator_node.to_string(),
        "members": members(&queue.members, &[], queue.missing()),
    "missing": queue.missing().words(),
        "partitions": Value::from_iter(partitions),
        "settings": settings,
    }))
}

fn members(
    members: &[v1::GroupMember],
    partitions: &[v1::GroupPartition],
    missing: v1::Missing,
) -> Value {
    Value::from_iter(members.iter().map(|one| {
        let owned = partitions.iter().filter(|it| it.owner == one.member_id);
        json!({
            "id": one.member_id,
            "lag": to_json(owned.map(group_view::lag_in).chain(group_view::unlisted(missing)).sum()),
        "static_name": one.static_name,
            "client": one.client,
            "host": one.host,
            "last_heartbeat_ms": one.last_heartbeat_ms,
        })
    }))
}
