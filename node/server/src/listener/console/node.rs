//! The settings in force: those of one node, and the cluster's.

use crate::{
    access::{Resource, Right},
    config::keys,
    failure::Failure,
    request::CallContext,
};
use imprint_node_core::Core;
use imprint_proto::v1;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
pub(super) struct Query {
    id: u64,
}

pub(super) async fn describe(
    core: &Core,
    query: Query,
    context: &CallContext,
) -> Result<Value, Failure> {
    let request = v1::DescribeNodeRequest {
        node_id: query.id,
        include_metrics: false,
    };
    let node = core.call(request, context).await?;
    let settings = node.settings.iter().map(|one| {
        json!({
            "name": one.name,
            "value": one.value,
            "origin": one.origin,
            "meaning": keys::find(&one.name).map_or("", |key| key.doc),
        })
    });
    Ok(json!({ "not_ready": node.not_ready_reason, "settings": Value::from_iter(settings) }))
}

pub(super) async fn cluster_config(core: &Core, context: &CallContext) -> Result<Value, Failure> {
    let config = core.call(v1::GetClusterConfigRequest {}, context).await?;
    let settings = config.settings.iter().map(|one| {
        let key = keys::find(&one.name);
        json!({
            "name": one.name,
            "kafka": key.and_then(|key| key.scope.shared()?.kafka),
            "value": one.value,
            "source": one.source,
            "node_values": one.node_values,
            "meaning": key.map_or("", |key| key.doc),
        })
    });
    Ok(json!({
        "settings": Value::from_iter(settings),
        "may_be_stale": config.may_be_stale,
        "may_configure": core.may(context, Right::AlterConfigs, Resource::Cluster),
    }))
}
