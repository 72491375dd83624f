//! FindCoordinator.

use crate::{
    access::{Resource, Right},
    failure::{Failure, Reason},
    listener::kafka::{Call, errors},
    request::CallContext,
};
use imprint_proto::ids::NodeId;
use kafka_protocol::{
    ResponseError,
    messages::{
        BrokerId, FindCoordinatorRequest, FindCoordinatorResponse,
        find_coordinator_response::Coordinator,
    },
    protocol::StrBytes,
};

const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;
/// The key is `GROUP:TOPIC_ID:PARTITION`.
const SHARE_KEY: i8 = 2;

pub(crate) async fn find_coordinator(
    call: &Call,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let (context, mut response) = (call.context(), FindCoordinatorResponse::default());
    if call.version >= 4 {
        for key in request.coordinator_keys {
            response
                .coordinators
                .push(find(call, request.key_type, key, &context).await);
        }
        return response;
    }
    let found = find(call, request.key_type, request.key, &context).await;
    response
        .with_error_code(found.error_code)
        .with_error_message(found.error_message)
        .with_node_id(found.node_id)
        .with_host(found.host)
        .with_port(found.port)
}

async fn find(call: &Call, key_type: i8, key: StrBytes, context: &CallContext) -> Coordinator {
    let found = coordinator(call, key_type, &key, context)
        .await
        .and_then(|node| {
            i32::try_from(node.0)
                .ok()
                .zip(call.broker(node))
                .ok_or_else(|| {
                    let message =
                        format!("the coordinator, node {node}, has no Kafka listener of this name");
                    Failure::new(Reason::NotReady, message)
                })
        });
    let result = Coordinator::default().with_key(key);
    match found {
        Ok((id, (host, port))) => result
            .with_error_message(None)
            .with_node_id(BrokerId(id))
            .with_host(host)
            .with_port(port),
        Err(failure) => {
            // Of the retriable codes, clients expect only this one here.
            let code = errors::coordinator_code(&failure);
            let is_retriable =
                ResponseError::try_from_code(code).is_some_and(|error| error.is_retriable());
            if is_retriable && call.core.node.is_in_minority() {
                call.disconnect();
            }
            let code = if is_retriable {
                ResponseError::CoordinatorNotAvailable.code()
            } else {
                code
            };
            result
                .with_error_code(code)
                .with_error_message(errors::message(&failure))
                .with_node_id(BrokerId(-1))
                .with_port(-1)
        }
    }
}

async fn coordinator(
    call: &Call,
    key_type: i8,
    key: &str,
    context: &CallContext,
) -> Result<NodeId, Failure> {
    match key_type {
        GROUP_KEY => {
            let coordinator = call.group(Right::Describe, key)?;
            Box::pin(coordinator.find_coordinator(key, context)).await
        }
        TRANSACTION_KEY => {
            let transactions = call.transactions(Right::Describe, key)?;
            Box::pin(transactions.find_coordinator(key, context)).await
        }
        SHARE_KEY if call.version >= 6 => {
            call.require(Right::ClusterAction, Resource::Cluster)?;
            let group = key.rsplitn(3, ':').nth(2);
            let problem = "expected GROUP:TOPIC_ID:PARTITION";
            let group = group.ok_or_else(|| Failure::invalid("key", problem))?;
            Box::pin(call.core.queues.find_coordinator(group, context)).await
        }
        other => Err(Failure::field(
            Reason::InvalidArgument,
            "key_type",
            format!("{other} is not supported"),
        )),
    }
}
