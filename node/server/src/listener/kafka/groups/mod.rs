//! Kafka's APIs for consumer groups and share groups. The rules are in `consumer_groups`; this module translates.

pub(super) mod consumer;
mod find;
mod inspect;
mod members;
mod offsets;
pub(super) mod share;
pub(super) mod share_offsets;

pub(super) use find::find_coordinator;
pub(super) use inspect::{delete, describe, list};
pub(super) use members::{heartbeat, join, leave, sync};
pub(super) use offsets::{commit_code, commit_offsets, delete_offsets, fetch_offsets};

pub(super) use super::errors::group_code as error_code;
use crate::{
    consumer_groups::{GroupsState, classic::Identity},
    failure::Failure,
    listener::kafka::Call,
};
use kafka_protocol::protocol::StrBytes;

/// How much of a client id is stored to describe a member.
const CLIENT_ID_BYTES: usize = 256;

fn client_id(call: &Call) -> String {
    call.client_id[..call.client_id.floor_char_boundary(CLIENT_ID_BYTES)].to_owned()
}

fn client_host(call: &Call) -> String {
    format!("/{}", call.connection.peer.ip().to_canonical())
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

/// Why there is no group of this `kind`, in Kafka's words, which tools match on.
fn not_found_message(state: &GroupsState, name: &str, kind: &str) -> String {
    match state.group(name) {
        Some(_) => format!("Group {name} is not a {kind} group."),
        None => format!("Group {name} not found."),
    }
}

fn text(text: &str) -> StrBytes {
    text.to_owned().into()
}

fn non_empty(name: &str) -> Option<StrBytes> {
    (!name.is_empty()).then(|| text(name))
}
