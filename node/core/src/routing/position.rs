//! Resolves a client's position to an offset.

use super::leader::read_failure_at;
use imprint_node_base::failure::Failure;
use imprint_node_state::{
    backend::{LogOffsets, Replica},
    retention::format,
};
use imprint_proto::v1::{self, position::At};

/// A time this little ahead may be clock skew.
const SKEW_US: u64 = 60_000_000;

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
