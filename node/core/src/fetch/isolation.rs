//! What a read may return of transactions. A read leaves out no stored batch, so clients do the filtering.

use super::poll::failed_read;
use crate::routing::position;
use imprint_node_base::failure::{Failure, Reason, Subreason};
use imprint_node_state::backend::Replica;
use imprint_proto::{
    batch::StampedBatch,
    v1::{self, Isolation, position::At},
};
use imprint_raft::{
    journal::{StampedRead, history::TransactionalBatches},
    planted::Bug,
};
use std::collections::BTreeSet;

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
    read: &mut StampedRead,
) -> Result<Vec<v1::AbortedTransaction>, Failure> {
    if isolation == Isolation::Uncommitted {
        return Ok(Vec::new());
    }
    // The producer table says nothing of history, since a repair can lose it.
    let is_history = offset < replica.history_end();
    if !is_history && !replica.has_transactions() {
        return Ok(Vec::new());
    }
    if isolation == Isolation::Unspecified {
        return stop_at_transaction(read).map(|()| Vec::new());
    }
    // A transaction's marker follows within its timeout. After other batches, the search could run through the whole log.
    let Some(last) = read.batches.iter().rfind(|batch| batch.is_transactional()) else {
        return Ok(Vec::new());
    };
    let aborted = replica.aborted(offset..last.next_offset()).await;
    let mut aborted = aborted.map_err(|error| failed_read(error, replica, offset))?;
    if is_history && !Bug::RangeOutlivesMarker.is_planted() {
        retain_with_data(&mut aborted, &read.batches);
    }
    Ok(aborted)
}

/// The aborted transactions that a Kafka response lists, until it has their markers.
///
/// A client hides a listed producer's batches up to its next abort marker, and no further. If compaction or a gap has removed that marker,
/// or a gap has put another before it, the response must end there. The next one gets a list of its own.
#[derive(Default)]
pub(super) struct UnendedAborts {
    /// The offset and producer of each marker.
    markers: BTreeSet<(u64, u64)>,
    has_ended_early: bool,
}

impl UnendedAborts {
    pub fn add(&mut self, range: &v1::AbortedTransaction) {
        self.markers
            .insert((range.marker_offset, range.producer_id));
    }

    /// Whether the response may go on with this batch.
    pub fn allow(&self, batch: &StampedBatch) -> bool {
        let is_missing = |(offset, producer): &(u64, u64)| {
            *offset < batch.next_offset()
                && (*offset != batch.base_offset() || aborted_by(batch) != Some(*producer))
        };
        !self.has_ended_early && !self.markers.first().is_some_and(is_missing)
            || Bug::RangeOutlivesMarker.is_planted()
            || Bug::GapIgnoresHistory.is_planted()
    }

    pub fn pass(&mut self, batch: &StampedBatch) {
        if !self.markers.is_empty()
            && let Some(producer) = aborted_by(batch)
        {
            self.markers.remove(&(batch.base_offset(), producer));
            self.has_ended_early |=
                batch.is_stand_in() && self.markers.iter().any(|(_, other)| *other == producer);
        }
    }
}

fn aborted_by(batch: &StampedBatch) -> Option<u64> {
    batch
        .marker()
        .filter(|marker| !marker.committed)
        .map(|marker| marker.producer_id)
}

/// Keeps the transactions that have a data batch among `batches`. Only a marker ends one in a Kafka client, and compaction keeps a
/// marker only as long as its data.
fn retain_with_data(aborted: &mut Vec<v1::AbortedTransaction>, batches: &[StampedBatch]) {
    let mut data = TransactionalBatches::default();
    for batch in batches {
        data.add(batch);
    }
    aborted.retain(|one| data.has_any(one.producer_id, one.first_offset..one.marker_offset));
}

/// Ends a read before its first transactional batch, for a client that would hand markers and aborted messages to the
/// application.
fn stop_at_transaction(read: &mut StampedRead) -> Result<(), Failure> {
    let Some(first) = read.batches.iter().position(StampedBatch::is_transactional) else {
        return Ok(());
    };
    let offset = read.batches[first].base_offset();
    if first == 0 {
        let message = format!(
            "offset {offset} is part of a transaction, and the read sets no isolation level: upgrade the client"
        );
        return Err(Subreason::ClientTooOld.failure(message));
    }
    read.next_offset = offset;
    read.epochs.retain(|(_, start)| *start < offset);
    read.batches.truncate(first);
    Ok(())
}
