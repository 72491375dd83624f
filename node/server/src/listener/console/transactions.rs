//! Transactional ids, and the latest transaction of each.

use super::Named;
use crate::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
};
use imprint_node_core::Core;
use imprint_proto::v1;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
pub(super) struct ListQuery {
    #[serde(default)]
    after: String,
    /// Lists only the unfinished transactions that write to it.
    topic: Option<String>,
}

pub(super) async fn list(
    core: &Core,
    query: ListQuery,
    context: &CallContext,
) -> Result<Value, Failure> {
    let request = v1::ListTransactionsRequest {
        page_size: 0,
        page_token: query.after,
    };
    let mut listed = core.call(request, context).await?;
    if let Some(topic) = &query.topic {
        core.authorize(context, Right::Describe, Resource::Topic(topic))?;
        for one in std::mem::take(&mut listed.transactions) {
            if one.opened_at_us.is_some() {
                let one = described(core, one.transactional_id, context).await?;
                let writes = one.partitions.iter().any(|it| it.topic == *topic);
                listed.transactions.extend(writes.then_some(one));
            }
        }
    }
    let transactions = listed.transactions.iter().map(|one| transaction(core, one));
    Ok(json!({ "transactions": Value::from_iter(transactions), "next": listed.next_page_token }))
}

pub(super) async fn describe(
    core: &Core,
    Named { name }: Named,
    context: &CallContext,
) -> Result<Value, Failure> {
    Ok(transaction(core, &described(core, name, context).await?))
}

async fn described(
    core: &Core,
    transactional_id: String,
    context: &CallContext,
) -> Result<v1::TransactionDescription, Failure> {
    let request = v1::DescribeTransactionRequest { transactional_id };
    let described = core.call(request, context).await?.transaction;
    Ok(described.unwrap_or_default())
}

fn transaction(core: &Core, one: &v1::TransactionDescription) -> Value {
    let now_us = core.parts.clock.now_micros();
    let partitions = one.partitions.iter();
    let partitions =
        partitions.map(|one| json!({ "topic": one.topic, "partition": one.partition }));
    json!({
        "id": one.transactional_id,
        "state": one.state().as_str_name().trim_start_matches("TRANSACTION_STATE_"),
        "producer_id": one.producer_id.to_string(),
        "epoch": one.epoch,
        "timeout_ms": one.timeout_ms,
        "open_ms": one.opened_at_us.map(|opened| now_us.saturating_sub(opened) / 1000),
        "coordinator": one.coordinator_node.to_string(),
        "partitions": Value::from_iter(partitions),
    })
}
