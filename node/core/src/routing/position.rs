//! Resolves a client's position to an offset.

use super::leader::read_failure_at;
use imprint_node_base::failure::Failure;
use imprint_node_state::{
    backend::{LogOffsets, Replica},
    forward::ops::PlaceState,
    retention::format,
};
use imprint_proto::v1::{self, position::At};
use imprint_raft::journal::ProducerState;

/// A time this little ahead may be clock skew.
const SKEW_US: u64 = 60_000_000;
/// A younger transaction is no reason why a reader stands still.
const LASTING_MS: u64 = 2_000;

/// Refuses a time that lies after every message, as one in the wrong unit does.
pub(crate) fn check_not_future(field: &str, time_us: u64, now_us: u64) -> Result<(), Failure> {
    let ahead_us = time_us.saturating_sub(now_us);
    if ahead_us <= SKEW_US {
        return Ok(());
    }
    let problem = format!(
        "the time is {} in the future, after every message: check its unit, or use the position `end`",
        format::duration(ahead_us)
    );
    Err(Failure::invalid(field, problem))
}

/// Whether the caller named the offset itself.
pub(crate) fn is_named(position: Option<&v1::Position>) -> bool {
    matches!(
        position.and_then(|position| position.at),
        Some(At::Offset(_))
    )
}

/// Whether the caller named a time.
pub(crate) fn is_time(position: Option<&v1::Position>) -> bool {
    matches!(
        position.and_then(|position| position.at),
        Some(At::TimestampUs(_))
    )
}

/// Resolves a position on this replica. An offset is taken as it is; whether it is within the log
/// is the poll's business.
pub(crate) async fn resolve(
    position: Option<&v1::Position>,
    replica: &dyn Replica,
) -> Result<u64, Failure> {
    resolve_within(replica.offsets(), position, replica).await
}

/// As [`resolve`], against offsets that the caller has read and goes on to use.
pub(crate) async fn resolve_within(
    LogOffsets { start, commit, .. }: LogOffsets,
    position: Option<&v1::Position>,
    replica: &dyn Replica,
) -> Result<u64, Failure> {
    match position.and_then(|position| position.at) {
        None => Ok(start),
        Some(At::First(true)) => Ok(start),
        Some(At::First(false)) => Err(Failure::invalid("position.first", "can only be true")),
        Some(At::Offset(offset)) => Ok(offset),
        Some(At::Last(count)) => Ok(commit.saturating_sub(count).max(start)),
        Some(At::TimestampUs(time)) => {
            let offset = replica.offset_for_time(time).await;
            let offset = offset.map_err(|error| read_failure_at(replica, start, error))?;
            Ok(offset.clamp(start, commit.max(start)))
        }
    }
}

/// Whether offsets were removed from `offset` on, and all were transaction markers. Kafka's consumers commit before a marker, and
/// have missed nothing when it expires. The log knows that of each producer's last marker.
pub(crate) fn has_lost_only_markers(offset: u64, replica: &dyn Replica) -> bool {
    let removed = offset..replica.offsets().start;
    let is_marker = |one: &ProducerState| {
        one.coordinator_term.is_some()
            && one.transaction_start.is_none()
            && removed.contains(&one.last_batch_offset)
    };
    !removed.is_empty()
        && replica
            .producer_states()
            .into_iter()
            .filter(is_marker)
            .count() as u64
            == removed.end - removed.start
}

/// The transaction at which a reader at this place stops, without its name.
pub(crate) fn open_transaction(place: &PlaceState, now_us: u64) -> Option<v1::OpenTransaction> {
    let (producer_id, first_offset) = place.open_transaction?;
    Some(v1::OpenTransaction {
        first_offset,
        producer_id,
        transactional_id: String::new(),
        age_ms: now_us.saturating_sub(place.stamp_us?) / 1000,
    })
}

/// The same, unless it has only just begun.
pub(crate) fn lasting_transaction(place: &PlaceState, now_us: u64) -> Option<v1::OpenTransaction> {
    open_transaction(place, now_us).filter(|open| open.age_ms >= LASTING_MS)
}
