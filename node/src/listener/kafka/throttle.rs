//! Quotas for Kafka clients: a Produce is not read, and a Fetch gets no records, while its user is over the quota.

use super::{Call, Connection, call::millis};
use crate::core::access::Direction;
use kafka_protocol::messages::{ApiKey, FetchRequest};
use std::time::Duration;

/// The longest pause that a response asks for, so that a raised quota takes effect soon.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// A Fetch is authorized again at least this often.
const MAX_FETCH_WAIT_MS: i32 = 3_000;

/// Waits for the write quota, unless the first bytes of the next request show that it is no Produce.
pub(super) async fn before_request(connection: &Connection, buffered: &[u8]) {
    let access = &connection.server.core.node.access;
    let produce = (ApiKey::Produce as i16).to_be_bytes();
    if access.is_required() && buffered.get(4..6).is_none_or(|key| key == produce) {
        let context = connection.caller.lock().context(Duration::ZERO);
        access.wait_for_quota(&context, Direction::Write).await;
    }
}

/// Whether a Fetch may read, after a short wait for the quota. Limits it to one second's worth.
pub(super) async fn before_fetch(call: &Call, request: &mut FetchRequest) -> bool {
    let (access, context) = (&call.core.node.access, call.context());
    if access.is_required() {
        request.max_wait_ms = request.max_wait_ms.min(MAX_FETCH_WAIT_MS);
    }
    let Some(quota) = access.quota(&context, Direction::Read) else {
        return true;
    };
    request.max_bytes = request.max_bytes.min(quota.try_into().unwrap_or(i32::MAX));
    let within = access.wait_for_quota(&context, Direction::Read);
    tokio::time::timeout(millis(request.max_wait_ms).min(MAX_PAUSE), within)
        .await
        .is_ok()
}

/// `throttle_time_ms` for a response.
pub(super) fn pause_ms(call: &Call, direction: Direction) -> i32 {
    let delay = call
        .core
        .node
        .access
        .quota_delay(&call.context(), direction);
    delay.unwrap_or_default().min(MAX_PAUSE).as_millis() as i32
}
