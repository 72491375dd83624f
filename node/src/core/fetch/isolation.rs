//! What a read may return of transactions. Batches are never rewritten or left out, so clients do the filtering.

use super::poll::{concat, failed_read};
use crate::{
    backend::{ReadBatches, Replica},
    core::routing::position,
    failure::{Failure, Reason, Subreason},
};
use imprint_proto::{
    batch::{StampedBatch, split_batches},
    v1::{self, Isolation, position::At},
};

/// The offset below which a read stays.
pub(super) fn visible_end(
    isolation: Isolation,
    replica: &dyn Replica,
    commit: u64,
) -> Result<u64, Failure> {
    if isolation != Isolation::Committed {
        return Ok(commit);
    }
    let message = "this replica is catching up and cannot serve committed reads yet";
    replica
        .stable_offset(commit)
        .ok_or_else(|| Failure::new(Reason::ReplicaNotOpen, message))
}

/// Resolves a poll's position. A committed read counts from the last stable offset, so it misses no open transaction.
pub(super) async fn resolve(
    request: &v1::PollRequest,
    replica: &dyn Replica,
) -> Result<u64, Failure> {
    let Some(At::Last(count)) = request.position.and_then(|position| position.at) else {
        return position::resolve(request.position.as_ref(), replica).await;
    };
    let log = replica.offsets();
    Ok(visible_end(request.isolation(), replica, log.commit)?
        .saturating_sub(count)
        .max(log.start))
}

/// Applies the isolation level to what was read from `offset`, and returns the aborted transactions to hide.
pub(super) async fn complete(
    isolation: Isolation,
    replica: &dyn Replica,
    offset: u64,
    read: &mut ReadBatches,
) -> Result<Vec<v1::AbortedTransaction>, Failure> {
    match isolation {
        _ if read.pieces.is_empty() || !replica.has_transactions() => Ok(Vec::new()),
        Isolation::Uncommitted => Ok(Vec::new()),
        Isolation::Unspecified => stop_at_transaction(read).map(|()| Vec::new()),
        Isolation::Committed => replica
            .aborted(offset..read.next_offset)
            .await
            .map_err(|error| failed_read(error, replica)),
    }
}

/// Ends a read before its first transactional batch, for a client that would hand markers and aborted messages to the
/// application.
fn stop_at_transaction(read: &mut ReadBatches) -> Result<(), Failure> {
    let (bytes, mut plain) = (concat(&read.pieces), 0);
    for batch in split_batches(bytes.clone()) {
        let batch = batch
            .and_then(StampedBatch::from_contiguous)
            .map_err(Failure::internal)?;
        if batch.is_transactional() {
            let offset = batch.base_offset();
            if plain == 0 {
                let message = format!(
                    "offset {offset} is part of a transaction, and the read sets no isolation level: upgrade the client"
                );
                return Err(Subreason::ClientTooOld.failure(message));
            }
            read.next_offset = offset;
            read.epochs.retain(|(_, start)| *start < offset);
            read.pieces = vec![bytes.slice(..plain)];
            break;
        }
        plain += batch.len() as usize;
    }
    Ok(())
}
