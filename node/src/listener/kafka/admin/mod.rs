//! Kafka's admin APIs, mapped onto the native calls. Any node serves them.

mod configs;
mod settings;
mod topics;

pub(super) use configs::{alter_configs, describe_configs, incremental_alter_configs};
pub(super) use settings::initial_settings;
pub(super) use topics::{create_partitions, create_topics, delete_records, delete_topics};

use super::errors;
use crate::failure::{Failure, Reason};
use kafka_protocol::{ResponseError, protocol::StrBytes};

/// The error code and message for one resource of a request.
fn outcome<T>(result: &Result<T, Failure>) -> (i16, Option<StrBytes>) {
    match result {
        Ok(_) => (0, None),
        // The change is committed. Kafka does not wait for leaders either.
        Err(failure) if failure.reason == Reason::NotUsableYet => (0, None),
        Err(failure) => (error_code(failure), errors::message(failure)),
    }
}

fn error_code(failure: &Failure) -> i16 {
    let field = failure
        .field
        .as_ref()
        .and_then(|field| field.0.split('.').next());
    let error = match (failure.reason, field) {
        _ if failure.subreason().is_some() => return errors::code(failure),
        (_, Some("name")) => ResponseError::InvalidTopicException,
        (_, Some("partitions" | "total")) => ResponseError::InvalidPartitions,
        (_, Some("replication")) | (Reason::NotEnoughNodes, _) => {
            ResponseError::InvalidReplicationFactor
        }
        (_, Some("assignments")) => ResponseError::InvalidReplicaAssignment,
        (_, Some("configs" | "settings" | "set" | "unset")) => ResponseError::InvalidConfig,
        (Reason::InternalTopic, _) => ResponseError::UnknownTopicOrPartition,
        // Admin clients retry after this one.
        (reason, _) if reason.retry_after().is_some() => ResponseError::NotController,
        _ => return errors::code(failure),
    };
    error.code()
}

fn invalid(field: &str, problem: impl Into<String>) -> Failure {
    Failure::field(Reason::InvalidArgument, field, problem)
}
