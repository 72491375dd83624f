//! Kafka's admin APIs, mapped onto the native calls. Any node serves them.

mod abort;
mod configs;
mod create;
mod delete;
mod describe;
mod elect;
pub(super) mod features;
mod leniency;
pub(super) mod log_dirs;
mod quorum;
pub(super) mod reassign;
mod settings;
mod topics;
mod wording;

pub(super) use abort::write_txn_markers;
pub(super) use configs::{
    alter_configs, describe_configs, incremental_alter_configs, list_config_resources,
};
pub(super) use create::{create_partitions, create_topics};
pub(super) use delete::delete_topics;
pub(super) use describe::describe_topic_partitions;
pub(super) use elect::elect_leaders;
pub(super) use quorum::describe_quorum;
pub(super) use settings::initial_settings;
pub(super) use topics::delete_records;

use super::{Call, errors};
use crate::{
    access::Principal,
    controller::{ControllerState, assignment, is_internal},
    failure::{Failure, Reason},
};
use imprint_node_core::{
    Found,
    access::{Action, Need, Rule},
    partition_in,
};
use kafka_protocol::messages::BrokerId;
use topics::context_for;

/// The error code and message for one resource of a request.
fn outcome<T>(result: &Result<T, Failure>) -> errors::Outcome {
    match result {
        // The change is committed. Kafka does not wait for leaders either.
        Err(failure) if failure.reason == Reason::NotUsableYet => (0, None),
        Err(failure) if failure.reason == Reason::TopicNotFound => (
            errors::admin_code(failure),
            Some(wording::UNKNOWN_TOPIC.into()),
        ),
        _ => errors::outcome(result, errors::admin_code),
    }
}

fn node_ids(brokers: &[BrokerId]) -> Result<Vec<u64>, Failure> {
    let ids = brokers.iter().map(|broker| broker.0);
    ids.map(|id| u64::try_from(id).map_err(|_| assignment::unknown_broker(id)))
        .collect()
}

/// For callers with a right on the cluster, which covers every topic.
fn user_partition(state: &ControllerState, topic: &str, index: i32) -> Result<Found, Failure> {
    match is_internal(topic) {
        true => Err(Failure::topic_not_found(topic)),
        false => partition_in(state, topic, index.cast_unsigned()),
    }
}

/// Begins an action that has no native call. The caller has checked its rights, and `line` is logged when it ends.
pub(super) fn audit(call: &Call, line: String) -> Result<Action, Failure> {
    audit_about(call, None, line)
}

/// The same for an action on a group.
pub(super) fn audit_group(call: &Call, group: &str, line: String) -> Result<Action, Failure> {
    audit_about(call, Some(format!("group {group}")), line)
}

fn audit_about(call: &Call, subject: Option<String>, line: String) -> Result<Action, Failure> {
    struct Line(String, Option<String>);

    impl Rule for Line {
        fn needs(&self, _: &Principal) -> Vec<Need<'_>> {
            Vec::new()
        }

        fn actions(&self) -> Vec<String> {
            vec![self.0.clone()]
        }

        fn subject(&self) -> Option<String> {
            self.1.clone()
        }
    }

    call.core
        .node
        .access
        .admit(&Line(line, subject), &call.context())
}
