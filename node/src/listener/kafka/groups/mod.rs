//! Kafka's consumer group APIs. The rules are in `consumer_groups::classic`; this module translates.

mod find;
mod inspect;
mod members;
mod offsets;

pub(super) use find::find_coordinator;
pub(super) use inspect::{delete, describe, list};
pub(super) use members::{heartbeat, join, leave, sync};
pub(super) use offsets::{commit_offsets, delete_offsets, fetch_offsets};

use super::errors;
use crate::{
    consumer_groups::classic::Identity,
    failure::{Failure, Reason},
};
use kafka_protocol::{ResponseError, protocol::StrBytes};

/// The error code of a failed group request.
pub(super) fn error_code(failure: &Failure) -> i16 {
    let field = failure.field.as_ref().map(|field| field.0.as_str());
    let error = match (failure.reason, field) {
        _ if failure.subreason().is_some() => return errors::coordinator_code(failure),
        (_, Some("group")) => ResponseError::InvalidGroupId,
        (_, Some("protocols")) => ResponseError::InconsistentGroupProtocol,
        (_, Some("session_timeout_ms")) => ResponseError::InvalidSessionTimeout,
        (Reason::Stale, _) => ResponseError::RebalanceInProgress,
        (Reason::PartitionOwned, _) => ResponseError::GroupSubscribedToTopic,
        _ => return errors::coordinator_code(failure),
    };
    error.code()
}

fn code_of<T>(result: &Result<T, Failure>) -> i16 {
    result.as_ref().err().map_or(0, error_code)
}

pub(super) fn identity(member_id: &str, instance_id: Option<&str>, generation: i32) -> Identity {
    Identity {
        member_id: member_id.to_owned(),
        instance_id: instance_id.unwrap_or_default().to_owned(),
        generation,
    }
}

fn text(text: &str) -> StrBytes {
    text.to_owned().into()
}

fn non_empty(name: &str) -> Option<StrBytes> {
    (!name.is_empty()).then(|| text(name))
}
