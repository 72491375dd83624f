//! Quotas for Kafka clients: a Produce is not read while its user is over the quota, and responses say how long to pause.

use super::{Call, Connection};
use crate::clients::Event;
use imprint_node_core::access::Direction;
use kafka_protocol::messages::ApiKey;
use std::time::Duration;

/// The longest pause that a response asks for, so that a raised quota takes effect soon.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Waits for the write quota, unless the first bytes of the next request show that it is no Produce.
pub(super) async fn before_request(connection: &Connection, buffered: &[u8]) {
    let access = &connection.server.core.node.access;
    let produce = (ApiKey::Produce as i16).to_be_bytes();
    if access.is_required() && buffered.get(4..6).is_none_or(|key| key == produce) {
        let context = connection.caller.lock().context(Duration::ZERO);
        access.wait_for_quota(&context, Direction::Write).await;
    }
}

/// `throttle_time_ms` for a response.
pub(super) fn pause_ms(call: &Call, direction: Direction) -> i32 {
    let delay = call
        .core
        .node
        .access
        .quota_delay(&call.context(), direction);
    if delay.is_some() {
        call.connection.note(Event::Throttled);
    }
    delay.unwrap_or_default().min(MAX_PAUSE).as_millis() as i32
}
