//! Kafka's admin APIs, mapped onto the native calls. Any node serves them.

mod configs;
mod settings;
mod topics;

pub(super) use configs::{
    alter_configs, describe_configs, incremental_alter_configs, list_config_resources,
};
pub(super) use settings::initial_settings;
pub(super) use topics::{create_partitions, create_topics, delete_records, delete_topics};

use super::errors;
use crate::failure::{Failure, Reason};
use kafka_protocol::protocol::StrBytes;

/// The error code and message for one resource of a request.
fn outcome<T>(result: &Result<T, Failure>) -> (i16, Option<StrBytes>) {
    match result {
        Ok(_) => (0, None),
        // The change is committed. Kafka does not wait for leaders either.
        Err(failure) if failure.reason == Reason::NotUsableYet => (0, None),
        Err(failure) => (errors::admin_code(failure), errors::message(failure)),
    }
}

fn invalid(field: &str, problem: impl Into<String>) -> Failure {
    Failure::field(Reason::InvalidArgument, field, problem)
}
