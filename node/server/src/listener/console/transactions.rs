//! Transactional ids, and the latest transaction of each.

use super::{After, Named};
use crate::{failure::Failure, request::CallContext};
use imprint_node_core::Core;
use imprint_proto::v1;
use serde_json::{Value, json};

pub(super) async fn list(
    core: &Core,
    page: After,
    context: &CallContext,
) -> Result<Value, Failure> {
    let request = v1::ListTransactionsRequest {
        page_size: 0,
        page_token: page.after,
    };
    let listed = core.call(request, context).await?;
    let transactions = listed.transactions.iter().map(|one| transaction(core, one));
    Ok(json!({ "transactions": Value::from_iter(transactions), "next": listed.next_page_token }))
}

pub(super) async fn describe(
    core: &Core,
    Named { name }: Named,
    context: &CallContext,
) -> Result<Value, Failure> {
    let request = v1::DescribeTransactionRequest {
        transactional_id: name,
    };
    let described = core.call(request, context).await?.transaction;
    Ok(transaction(core, &described.unwrap_or_default()))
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
