//! WriteTxnMarkers, by which `kafka-transactions abort` ends a hanging transaction. Imprint's own coordinators do not use it.

use super::audit;
use crate::{
    failure::{Failure, Reason},
    listener::kafka::{Call, errors, partitions::epoch},
    request::CallContext,
};
use imprint_node_core::Hosted;
use kafka_protocol::{
    ResponseError,
    messages::{
        WriteTxnMarkersRequest, WriteTxnMarkersResponse,
        write_txn_markers_request::WritableTxnMarker,
        write_txn_markers_response::{
            WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
        },
    },
};

pub(crate) async fn write_txn_markers(
    call: &Call,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let allowed = call.any_transactions();
    let (context, mut response) = (call.context(), WriteTxnMarkersResponse::default());
    for marker in &request.markers {
        let mut result = WritableTxnMarkerResult::default().with_producer_id(marker.producer_id);
        for topic in &marker.topics {
            let mut partitions = Vec::new();
            for &index in &topic.partition_indexes {
                let aborted = match &allowed {
                    Ok(_) => abort(call, marker, &topic.name, index, &context).await,
                    Err(failure) => Err(failure.clone()),
                };
                let partition = WritableTxnMarkerPartitionResult::default()
                    .with_partition_index(index)
                    .with_error_code(aborted.err().as_ref().map_or(0, code));
                partitions.push(partition);
            }
            let named = WritableTxnMarkerTopicResult::default().with_name(topic.name.clone());
            result.topics.push(named.with_partitions(partitions));
        }
        response.markers.push(result);
    }
    response
}

fn code(failure: &Failure) -> i16 {
    match failure.reason {
        Reason::Stale => ResponseError::TransactionCoordinatorFenced.code(),
        _ => errors::code(failure),
    }
}

async fn abort(
    call: &Call,
    marker: &WritableTxnMarker,
    topic: &str,
    index: i32,
    context: &CallContext,
) -> Result<(), Failure> {
    let index = index.cast_unsigned();
    let found = call.core.user_partition(topic, index, context).await?;
    let hosted = call.core.hosted(found)?;
    let line = format!(
        "WriteTxnMarkers {} producer {} at epoch {} in {topic}/{index}",
        if marker.transaction_result {
            "commit"
        } else {
            "abort"
        },
        marker.producer_id.0,
        marker.producer_epoch
    );
    let action = audit(call, line)?;
    let result = Box::pin(abort_hosted(call, marker, &hosted, context)).await;
    action.ended(result.as_ref().err());
    result
}

async fn abort_hosted(
    call: &Call,
    marker: &WritableTxnMarker,
    hosted: &Hosted,
    context: &CallContext,
) -> Result<(), Failure> {
    if marker.transaction_result {
        return Err(Failure::invalid(
            "transaction_result",
            "only a coordinator commits",
        ));
    }
    let producer_id = marker.producer_id.0.cast_unsigned();
    let Some(seen) = hosted.producer_state(producer_id, context).await? else {
        return Ok(());
    };
    if i32::from(marker.producer_epoch) < i32::from(seen.epoch) {
        let message = format!("the producer is at epoch {}", seen.epoch);
        return Err(Failure::new(Reason::ProducerFenced, message));
    }
    if let Some(last) = seen.coordinator_term.map(epoch)
        && marker.coordinator_epoch < last
    {
        let message = format!("the coordinator is at epoch {last}");
        return Err(Failure::new(Reason::Stale, message));
    }
    if seen.transaction_start.is_none() {
        return Ok(());
    }
    call.any_transactions()?
        .abort_in_partition(hosted, seen, context)
        .await
}
