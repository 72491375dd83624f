//! The state and the counters of the cluster. The browser derives rates from consecutive responses.

use crate::{
    access::{Resource, Right},
    controller::{ControllerState, PartitionRecord},
    failure::Failure,
    listener::kafka::registered_name,
    metrics::latency,
    request::CallContext,
};
use imprint_node_core::{
    Core,
    mirrors::link_view,
    operations::activity::{Leaders, NodeActivity},
};
use imprint_proto::{ids::NodeId, v1};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) async fn describe(core: &Core, context: &CallContext) -> Value {
    let time_ms = core.parts.clock.now_micros() / 1000;
    let (snapshot, leaders) =
        tokio::join!(core.snapshot(context), core.operations.leaders(context));
    let (state, status) = (core.controller(), core.status_for(context));
    let topics = snapshot.topics.iter().map(|(topic, activity)| {
        json!({
            "name": topic.name,
            "internal": topic.is_internal(),
            "may_write": core.may(context, Right::Write, Resource::Topic(&topic.name)),
            "partitions": topic.partitions.len(),
            "replication": topic.replication,
            "health": health(&mut topic.partitions.iter(), &leaders),
            "bytes_in": activity.bytes_in,
            "bytes_out": activity.bytes_out,
            "stored_bytes": activity.stored_bytes,
            "stored_messages": activity.stored_messages,
        })
    });
    let lags = snapshot.lags.iter();
    let lags =
        lags.map(|((group, topic), lag)| json!({ "group": group, "topic": topic, "lag": lag }));
    let details = snapshot.nodes.as_ref().map(|activities| {
        let members = state.member_addresses().into_keys().map(NodeId);
        let joining = members.filter(|id| !state.nodes.contains_key(id));
        let nodes = status.nodes.iter();
        json!({
            "not_ready": core.readiness().err(),
            "controller": status.controller_leader.to_string(),
            "nodes": Value::from_iter(nodes.map(|one| node(one, &state, &leaders, activities))),
            "joining": Value::from_iter(joining.map(|id| id.to_string())),
            "health": health(&mut state.partitions().map(|(_, partition)| partition), &leaders),
            "moves": state.sections.moves.active.len(),
            "latency_bounds": Value::from_iter(latency::bounds()),
        })
    });
    json!({
        "time_ms": time_ms,
        "id": status.cluster_id,
        "topic_count": status.topics,
        "partition_count": status.partitions,
        "reporting": Value::from_iter(snapshot.reporting.iter().map(ToString::to_string)),
        "topics": Value::from_iter(topics),
        "lags": Value::from_iter(lags),
        "details": details,
    })
}

/// Null if it is unknown.
fn health(partitions: &mut dyn Iterator<Item = &PartitionRecord>, leaders: &Leaders) -> Value {
    if !leaders.is_complete() {
        return Value::Null;
    }
    let (mut leaderless, mut under_replicated) = (0u64, 0u64);
    for partition in partitions {
        match leaders.of(partition.partition_id) {
            Some(led) => under_replicated += u64::from(led.is_under_replicated()),
            None => leaderless += 1,
        }
    }
    json!({ "leaderless": leaderless, "under_replicated": under_replicated })
}

fn node(
    status: &v1::NodeStatus,
    state: &ControllerState,
    leaders: &Leaders,
    activities: &BTreeMap<NodeId, NodeActivity>,
) -> Value {
    let id = NodeId(status.node_id);
    let disk = status.disk.as_ref().filter(|disk| disk.total_bytes > 0);
    let disk = disk.map(|disk| {
        json!({ "state": disk.state, "free": disk.free_bytes, "total": disk.total_bytes, "slow": disk.slow, "cause": disk.cause })
    });
    let activity = activities.get(&id).map(|activity| {
        json!({
            "bytes_in": activity.bytes_in,
            "bytes_out": activity.bytes_out,
            "messages_in": activity.messages_in,
            "commits": activity.commits,
            "syncs": activity.syncs,
            "problems": activity.problems,
        })
    });
    json!({
        "id": id.to_string(),
        "address": status.client_address,
        "kafka": kafka_listeners(state, id),
        "version": status.version,
        "rack": state.rack(id),
        "alive": status.alive,
        "drained": state.is_drained(id),
        "leaving": state.is_leaving(id),
        "replicas": state.replica_count(id),
        "leaders": leaders.count_on(id),
        "disk": disk,
        "activity": activity,
    })
}

/// The advertised addresses, by listener name.
fn kafka_listeners(state: &ControllerState, id: NodeId) -> BTreeMap<&str, &str> {
    let prefix = registered_name("");
    let listeners = state
        .nodes
        .get(&id)
        .into_iter()
        .flat_map(|node| &node.listeners);
    listeners
        .filter_map(|(name, address)| Some((name.strip_prefix(&prefix)?, address.as_str())))
        .collect()
}

pub(super) async fn links(core: &Core, context: &CallContext) -> Result<Value, Failure> {
    let listed = core.call(v1::ListLinksRequest::default(), context).await?;
    Ok(listed.links.iter().map(link_view::value).collect())
}
