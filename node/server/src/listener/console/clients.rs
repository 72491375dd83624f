//! Who is connected, and who causes a load.

use crate::{clients::json, failure::Failure, request::CallContext};
use imprint_node_core::Core;
use imprint_proto::v1::{self, ClientGrouping};
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;

const MAX_ROWS: u32 = 2000;

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum By {
    #[default]
    Connection,
    User,
    Client,
    Topic,
}

#[derive(Deserialize)]
pub(super) struct Query {
    #[serde(default)]
    by: By,
    #[serde(default)]
    window_ms: u32,
    topic: Option<String>,
}

pub(super) async fn list(
    core: &Core,
    query: Query,
    context: &CallContext,
) -> Result<Value, Failure> {
    let grouping = match query.by {
        By::Connection => ClientGrouping::Unspecified,
        By::User => ClientGrouping::User,
        By::Client => ClientGrouping::Client,
        By::Topic => ClientGrouping::Topic,
    };
    let filter = v1::ClientFilter {
        topic: query.topic,
        ..Default::default()
    };
    let request = v1::ListClientsRequest {
        filter: Some(filter),
        group_by: grouping.into(),
        limit: MAX_ROWS,
        window_ms: query.window_ms,
        include_ended: grouping != ClientGrouping::Unspecified,
        ..Default::default()
    };
    let window = Duration::from_millis(query.window_ms.into());
    let context = &super::within(super::TIMEOUT + window, context);
    Ok(json::listing(&core.call(request, context).await?))
}
