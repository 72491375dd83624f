//! Consumer groups. The metadata of committed offsets is left out, since it is application data.

use super::{After, Named};
use crate::{core::Core, failure::Failure, request_context::CallContext};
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
    let groups = groups.map(|one| json!({ "name": one.group, "members": one.members }));
    Ok(json!({ "groups": Value::from_iter(groups), "next": listed.next_page_token }))
}

pub(super) async fn describe(
    core: &Core,
    Named { name }: Named,
    context: &CallContext,
) -> Result<Value, Failure> {
    let request = v1::DescribeGroupRequest { group: name };
    let group = core.call(request, context).await?;
    let members = group.members.iter().map(|one| {
        json!({
            "id": one.member_id,
            "static_name": one.static_name,
            "client": one.client,
            "host": one.host,
            "last_heartbeat_ms": one.last_heartbeat_ms,
        })
    });
    let partitions = group.partitions.iter().map(|one| {
        json!({
            "topic": one.topic,
            "partition": one.partition,
            "owner": one.owner,
            "rebalancing": !one.next_owner.is_empty(),
            "committed": one.next_offset.map(|offset| offset.to_string()),
            "end": one.lag_messages.map(|_| one.end_offset.to_string()),
            "lag": one.lag_messages,
            "lag_ms": one.lag_ms,
        })
    });
    Ok(json!({
        "generation": group.generation,
        "coordinator": group.coordinator_node.to_string(),
        "may_reset": super::actions::may_reset(core, &group.group, context),
        "kafka_state": group.kafka_state,
        "members": Value::from_iter(members),
        "partitions": Value::from_iter(partitions),
    }))
}
