//! Resolves a client's position to an offset.

use super::leader::read_failure_at;
use crate::{
    backend::{LogOffsets, Replica},
    failure::Failure,
};
use imprint_proto::v1::{self, position::At};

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
