//! A topic's partitions, replicas and moves, and the comparison of its replicas.

use super::{Named, invalid, within};
use crate::{
    access::{Resource, Right},
    controller::{
        redundancy,
        settings::{self, MAX_BATCH_BYTES, ROWS},
    },
    failure::{Failure, Reason},
    request::CallContext,
    support::{btree, figure},
};
use imprint_node_core::{Core, operations::activity::Leaders};
use imprint_proto::v1::{self, Figure, Missing};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;

const MOVES_TIMEOUT: Duration = Duration::from_secs(2);
const VERIFY_TIMEOUT: Duration = Duration::from_secs(240);

pub(super) async fn describe(
    core: &Core,
    Named { name }: Named,
    context: &CallContext,
) -> Result<Value, Failure> {
    let request = v1::GetTopicRequest {
        name: name.clone(),
        ..Default::default()
    };
    let topic = core.call(request, context).await?.topic;
    let topic = topic.unwrap_or_default();
    let request = v1::DescribePartitionsRequest {
        topic: name.clone(),
        sample_compression: false,
    };
    let (leaders, moves, described) = tokio::join!(
        core.operations.leaders(context),
        moves(core, context),
        core.call(request, context),
    );
    let partitions = described?.partitions;
    let moves = moves.iter().filter(|one| one.topic == name).map(|one| {
        json!({
            "partition": one.partition,
            "from": Value::from_iter(one.from_nodes.iter().map(u64::to_string)),
            "to": Value::from_iter(one.to_nodes.iter().map(u64::to_string)),
            "state": one.state,
            "blocked_by": one.blocked_by,
            "copied_bytes": one.copied_bytes,
            "total_bytes": one.total_bytes,
        })
    });
    let total = |of: &dyn Fn(&v1::PartitionDescription) -> Option<u64>| {
        figure::to_json(
            partitions
                .iter()
                .map(|one| Figure::or_unknown(of(one), Missing::Unavailable))
                .sum(),
        )
    };
    Ok(
        json!({ "messages": total(&|one| Some(newest(one)?.commit_offset.saturating_sub(newest(one)?.start_offset))),
        "bytes": total(&|one| Some(newest(one)?.bytes)),
        "remote_bytes": total(&|one| (one.leader_node != 0).then_some(one.remote_bytes)),
        "warning": redundancy::warning(&name, topic.replication).filter(|_| !name.starts_with('@')),
        "replication": topic.replication,
            "settings": topic.settings,
            "effective": core.may(context, Right::DescribeConfigs, Resource::Topic(&name)).then(|| effective(core, &topic)),
            "may_configure": core.may(context, Right::AlterConfigs, Resource::Topic(&name)),
            "may_delete": core.may(context, Right::Delete, Resource::WholeTopic(&name)),
            "may_verify": core.may(context, Right::Alter, Resource::Topic(&name)),
            "partitions": Value::from_iter(partitions.iter().map(|one| partition(one, &leaders))),
            "moves": Value::from_iter(moves),
        }),
    )
}

/// Every setting with the value in force, then the Kafka configs that are only stored.
fn effective(core: &Core, topic: &v1::Topic) -> Value {
    let mut stored = btree::map(&topic.settings);
    let node_limit = core.node.batch_sizes().default.bytes.to_string();
    let mut all = Vec::from_iter(ROWS.iter().map(|row| {
        let set = stored.remove(&row.name.to_owned());
        let default = if row.name == MAX_BATCH_BYTES.name {
            &node_limit
        } else {
            row.default
        };
        json!({
            "name": row.name,
            "kafka": row.kafka,
            "value": settings::show(row.name, set.map_or(default, String::as_str)),
            "is_set": set.is_some(),
            "meaning": row.meaning,
        })
    }));
    all.extend(stored.into_iter().map(|(name, value)| {
        json!({ "name": name, "kafka": null, "value": value, "is_set": true, "meaning": "" })
    }));
    all.into()
}

/// Empty without the right to see moves, or without a controller leader.
async fn moves(core: &Core, context: &CallContext) -> Vec<v1::ReplicaMove> {
    if core.controller().sections.moves.active.is_empty()
        || !core.may(context, Right::Describe, Resource::Cluster)
    {
        return Vec::new();
    }
    let context = within(MOVES_TIMEOUT, context);
    let listed = core.call(v1::ListMovesRequest {}, &context);
    listed.await.unwrap_or_default().moves
}

fn newest(partition: &v1::PartitionDescription) -> Option<&v1::ReplicaDescription> {
    let reachable = partition.replicas.iter().filter(|one| one.reachable);
    reachable.max_by_key(|one| one.commit_offset)
}

fn partition(partition: &v1::PartitionDescription, leaders: &Leaders) -> Value {
    let led = leaders.of(partition.partition_id);
    // Replicas still name a leader that is down or has lost its quorum.
    let leader = match leaders.is_complete() {
        true => led.map(|led| led.leader),
        false => Some(partition.leader_node).filter(|node| *node != 0),
    };
    let newest = newest(partition);
    let end = newest.map_or(0, |one| one.commit_offset);
    let replicas = partition.replicas.iter().map(|one| {
        let lag = end.saturating_sub(one.end_offset);
        let known = led.filter(|_| leaders.is_complete());
        json!({
            "node": one.node_id.to_string(),
            "lag": one.reachable.then(|| lag.to_string()),
            "in_sync": known.map_or(lag == 0, |led| led.in_sync.contains(&one.node_id)),
            "damaged": !one.damaged.is_empty(),
            "error": one.error,
        })
    });
    let log = newest.map(|one| {
        json!({ "start": one.start_offset.to_string(), "end": end.to_string(), "bytes": one.bytes })
    });
    json!({
        "index": partition.index,
        "leader": leader.map(|node| node.to_string()),
        "log": log,
        "tier": tier(partition),
        "replicas": Value::from_iter(replicas),
    })
}

/// The leader's view of the bucket; null if it is unreachable or the partition has no history.
fn tier(partition: &v1::PartitionDescription) -> Option<Value> {
    let leader = partition
        .replicas
        .iter()
        .find(|one| one.node_id == partition.leader_node)?;
    let history = leader.history.as_ref()?;
    Some(json!({
        "remote_bytes": history.remote_bytes,
        "upload_lag_bytes": history.upload_lag_bytes,
        "problem": history.upload_problem,
    }))
}

pub(super) async fn verify(
    core: &Arc<Core>,
    turn: Arc<Semaphore>,
    Named { name }: Named,
    context: &CallContext,
) -> Result<Value, Failure> {
    // An empty name would mean all topics.
    if name.is_empty() {
        return Err(invalid("the topic name is empty".to_owned()));
    }
    core.authorize(context, Right::Alter, Resource::Topic(&name))?;
    let _turn = turn.try_acquire().map_err(|_| {
        let message =
            "this node's console is already verifying a topic, and runs one verification at a time";
        Failure::new(Reason::OverloadedCalls, message)
    })?;
    let context = within(VERIFY_TIMEOUT, context);
    let verified = core
        .call(v1::VerifyRequest { topic: name }, &context)
        .await?;
    let partitions = verified.partitions.iter().map(|one| {
        json!({
            "partition": one.partition,
            "equal": one.equal,
            "incomplete": one.incomplete,
            "problem": one.problem,
            "bytes": one.replicas.iter().map(|replica| replica.bytes).sum::<u64>(),
        })
    });
    Ok(partitions.collect())
}
