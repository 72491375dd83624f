//! One node's effective settings.

use crate::{config::keys, core::Core, failure::Failure, request::context::CallContext};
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
