//! The state and the counters of the cluster. The browser derives rates from consecutive responses.

use super::within;
use crate::{
    access::{Resource, Right},
    controller::{ControllerState, TopicRecord},
    failure::Failure,
    listener::kafka::registered_name,
    metrics::latency,
    request::CallContext,
    support::figure,
};
use imprint_node_core::{
    Core,
    mirrors::link_view,
    observer::Observer,
    operations::activity::{Leaders, NodeActivity, TopicActivity},
    views::{self, health},
};
use imprint_proto::{
    ids::NodeId,
    v1::{self, Figure, Missing},
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) async fn describe(core: &Core, context: &CallContext) -> Value {
    let time_ms = core.parts.clock.now_micros() / 1000;
    let (snapshot, leaders) =
        tokio::join!(core.snapshot(context), core.operations.leaders(context));
    let (state, status) = (core.controller(), core.status_for(context));
    // Leaders report the sizes.
    let stored = |topic: &TopicRecord, sum: u64| {
        let mut led = topic
            .partitions
            .iter()
            .map(|one| leaders.of(one.partition_id));
        match led.all(|led| led.is_some_and(|led| snapshot.reporting.contains(&NodeId(led.leader))))
        {
            true => Figure::exact(sum),
            false if sum == 0 => Figure::unknown(Missing::Unavailable),
            false => Figure::at_least(sum, Missing::Unavailable),
        }
    };
    let total = |of: fn(&TopicActivity) -> u64| {
        let own = snapshot
            .topics
            .iter()
            .filter(|(topic, _)| !topic.is_internal());
        let unlisted = views::group::unlisted(snapshot.missing_topics).into_iter();
        figure::to_json(
            unlisted
                .chain(own.map(|(topic, sum)| stored(topic, of(sum))))
                .sum(),
        )
    };
    let topics = snapshot.topics.iter().map(|(topic, activity)| {
        json!({
            "name": topic.name,
            "internal": topic.is_internal(),
            "may_write": core.may(context, Right::Write, Resource::Topic(&topic.name)),
            "partitions": topic.partitions.len(),
            "replication": topic.replication,
            "health": unwell(topic, &leaders),
            "refusal": core.node.check_tenant_space(&state, &topic.name).err().map(|failure| failure.message),
            "bytes_in": activity.bytes_in,
            "bytes_out": activity.bytes_out,
            "stored_bytes": figure::to_json(stored(topic, activity.stored_bytes)),
            "stored_messages": figure::to_json(stored(topic, activity.stored_messages)),
        })
    });
    let lags = snapshot.lags.iter();
    let lags =
        lags.map(|(group, lag)| json!({ "group": group, "topics": lag.topics, "lag": figure::to_json(lag.messages), "kept": lag.kept }));
    let details = snapshot.nodes.as_ref().map(|activities| {
        let members = state.member_addresses().into_keys().map(NodeId);
        let joining = members.filter(|id| !state.nodes.contains_key(id));
        let nodes = status.nodes.iter();
        json!({
            "not_ready": core.readiness().err(),
            "controller": status.controller_leader.to_string(),
            "nodes": Value::from_iter(nodes.map(|one| node(one, &state, &leaders, activities))),
            "joining": Value::from_iter(joining.map(|id| id.to_string())),
            "messages": total(|it| it.stored_messages), "bytes": total(|it| it.stored_bytes),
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
        "all_report": snapshot.reporting.len() == state.nodes.len(),
    "topics": Value::from_iter(topics),
        "lags": Value::from_iter(lags),
        "details": details,
    })
}

/// As `imprint cluster health`.
pub(super) async fn health(
    core: &Core,
    check_keys: bool,
    context: &CallContext,
) -> Result<Value, Failure> {
    let limit = super::TIMEOUT * 3 / 4;
    let (status, context) = (core.status_for(context), &within(3 * limit, context));
    let report = health::check(
        &Observer {
            core,
            context,
            check_keys,
        },
        &status,
        limit,
    )
    .await?;
    Ok(report.to_json())
}

/// Null if it is unknown.
fn unwell(topic: &TopicRecord, leaders: &Leaders) -> Value {
    if !leaders.is_complete() {
        return Value::Null;
    }
    let (mut leaderless, mut under_replicated) = (0u64, 0u64);
    for partition in &topic.partitions {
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
    let disk = disk.map(
        |disk| json!({ "state": disk.state, "free": disk.free_bytes, "total": disk.total_bytes }),
    );
    let activity = activities.get(&id).map(|activity| {
        json!({
            "bytes_in": activity.bytes_in,
            "bytes_out": activity.bytes_out,
            "messages_in": activity.messages_in,
            "commits": activity.commits,
            "syncs": activity.syncs,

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

/// Those that the caller may see.
pub(super) async fn tenants(core: &Core, context: &CallContext) -> Result<Value, Failure> {
    let listed = core
        .call(v1::ListTenantsRequest::default(), context)
        .await?;
    let tenants = listed.tenants.iter().filter_map(|usage| {
        let tenant = usage.tenant.as_ref()?;
        Some(json!({
            "prefix": tenant.prefix,
            "is_full": usage.state() == v1::TenantState::Full,
            "bytes": figure::to_json(usage.bytes.unwrap_or_default()),
            "max_bytes": tenant.max_bytes,
            "partitions": usage.partitions,
            "max_partitions": tenant.max_partitions,
        }))
    });
    Ok(tenants.collect())
}
