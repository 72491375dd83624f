//! The producer table's rules for transactions.
//!
//! A producer's first transactional batch opens its transaction in the partition, and a marker ends it. Requests can be delayed
//! for any time, so two kinds need a [`Ticket`], which shows that the coordinator confirmed them after the producer's last append:
//!
//! * a batch that opens a transaction, which otherwise nobody might end;
//! * a marker when no earlier one is remembered, which otherwise might end a later transaction. If one is remembered, its
//!   number decides.

use std::collections::BTreeMap;
use std::path::Path;

use imprint_proto::batch::{AdmittedBatch, Marker, ProducerStamp, Ticket};

use super::table::{Producer, TransactionRole};
use super::{FILE_NAME, ProducerTable, StoredBefore, record};
use crate::disk::{ClusterMark, Disk, read_file};
use crate::journal::{Journal, LogPos, VoidOutcome};

/// Open transactions that every partition allows. Their producers are never evicted, so they must leave room in the table.
const MIN_OPEN_TRANSACTIONS: usize = 500;
/// After a limit entry, one producer in this many may have an open transaction.
const PRODUCERS_PER_OPEN_TRANSACTION: usize = 10;

imprint_proto::envelope! {
    /// A producer's transactions in one partition.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub(crate) struct TransactionRow: version 0, compat 0 {
        /// The first offset of the producer's open transaction.
        open: Option<u64>,
        last_marker: Option<MarkerRow>,
    }
}

imprint_proto::envelope! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct MarkerRow: version 0, compat 0 {
        number: u64,
        coordinator_term: u64,
        offset: u64,
        stamp_us: u64,
    }
}

/// Why the transaction checks refused a batch. Nothing was appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TransactionRefusal {
    /// The batch has no valid [`Ticket`], or its epoch is not the open transaction's. A retry asks the coordinator again.
    #[error("the producer's transaction changed while the batch was in flight")]
    Unconfirmed = 9,
    #[error("the producer has an open transaction here, so its batches must be transactional")]
    NotTransactional = 10,
    #[error(
        "the partition has reached its limit of open transactions: {MIN_OPEN_TRANSACTIONS}, or from logical version 4 a tenth of limits.max_producers if that is more"
    )]
    TooManyOpen = 11,
}

impl TransactionRefusal {
    const ALL: [Self; 3] = [Self::Unconfirmed, Self::NotTransactional, Self::TooManyOpen];

    /// From the kind in [`VoidOutcome::Other`].
    pub fn of_kind(kind: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|known| *known as u32 == kind)
    }
}

impl From<TransactionRefusal> for VoidOutcome {
    fn from(refusal: TransactionRefusal) -> Self {
        Self::Other {
            kind: refusal as u32,
        }
    }
}

/// A producer's state in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerState {
    pub producer_id: u64,
    pub epoch: u16,
    /// The sequence of the producer's last message in this epoch.
    pub last_sequence: Option<u32>,
    /// The append timestamp of the producer's last batch or marker.
    pub last_stamp_us: u64,
    /// The first offset of that batch or marker.
    pub last_batch_offset: u64,
    /// The coordinator term of the producer's last marker.
    pub coordinator_term: Option<u64>,
    /// The first offset of the producer's open transaction.
    pub transaction_start: Option<u64>,
    /// That transaction is open across a gap in doubt, so it can only abort.
    pub is_in_doubt: bool,
}

/// What the file `producers` says about transactions.
#[derive(Debug, Default)]
pub(in crate::journal) struct SavedTransactions {
    /// The table covers at least the offsets below this one.
    pub end_offset: u64,
    /// By producer, the first offsets of the open transactions.
    pub open: BTreeMap<u64, u64>,
    /// Each producer with the offset of its last marker.
    pub last_markers: Vec<(u64, u64)>,
    /// The offset after the last abort marker.
    pub last_abort_end: u64,
}

impl SavedTransactions {
    /// An unusable file covers no offsets.
    pub fn read(disk: &dyn Disk, cluster: ClusterMark, dir: &Path, group: u64) -> Self {
        let bytes = read_file(disk, &dir.join(FILE_NAME)).unwrap_or_default();
        let table = record::decode(group, cluster, bytes.into()).unwrap_or_default();
        let ends = table.iter().map(|(_, producer)| producer.last_offset() + 1);
        Self {
            end_offset: ends.fold(table.last_marker_end_offset, u64::max),
            open: table
                .open_transactions
                .iter()
                .map(|(first, id)| (*id, *first))
                .collect(),
            last_markers: table
                .iter()
                .filter_map(|(id, it)| Some((*id, it.transactions.last_marker?.offset)))
                .collect(),
            last_abort_end: table.last_abort_end_offset,
        }
    }
}

impl Journal {
    /// Whether an append of this producer would still accept the ticket.
    pub fn ticket_holds(&self, producer_id: u64, ticket: Ticket) -> bool {
        let inner = self.inner.lock();
        let (table, term) = (&inner.producers, inner.metadata.last_term());
        table.check_ticket(producer_id, Some(ticket), term).is_ok()
    }
}

impl ProducerTable {
    /// A producer's state, counting uncommitted batches.
    pub(super) fn latest_state_of(&self, producer_id: u64) -> Option<&Producer> {
        let ahead = self
            .uncommitted_producers
            .get(&producer_id)
            .map(|ahead| &ahead.producer);
        ahead.or_else(|| self.remembered().get(producer_id))
    }

    fn transactions_of(&self, producer_id: u64) -> TransactionRow {
        self.latest_state_of(producer_id)
            .map(|known| known.transactions)
            .unwrap_or_default()
    }

    fn is_in_doubt(&self, open: Option<u64>) -> bool {
        open.is_some_and(|first| first < self.committed.doubted_below)
    }

    /// The first offsets of the open transactions whose producers have uncommitted batches.
    fn uncommitted_open_transaction_offsets(&self) -> impl Iterator<Item = u64> {
        let ahead = self.uncommitted_producers.values();
        ahead.filter_map(|ahead| ahead.producer.transactions.open)
    }

    /// How many transactions are open at the log's end.
    pub(in crate::journal) fn open_transaction_count(&self) -> usize {
        let ahead = self.uncommitted_producers.keys();
        let superseded = ahead.filter_map(|id| self.remembered().get(*id)?.transactions.open);
        self.remembered().open_transactions.len() - superseded.count()
            + self.uncommitted_open_transaction_offsets().count()
    }

    /// The most transactions that may be open. Only the leader checks this limit, so replicas need not agree on it.
    pub(in crate::journal) fn max_open_transactions(&self) -> usize {
        let newest = self.uncommitted_limits.back().map(|(_, limit)| *limit);
        let producers = newest.unwrap_or(self.committed.limit()).0;
        let producers = producers.map_or(0, |max| max.get() as usize);
        MIN_OPEN_TRANSACTIONS.max(producers / PRODUCERS_PER_OPEN_TRANSACTION)
    }

    /// The first offset of the oldest transaction that is open at the log's end, other than the one that began at `own`.
    fn oldest_open_transaction_except(&self, own: Option<u64>) -> Option<u64> {
        let is_other = |first: &u64| Some(*first) != own;
        let committed = self.remembered().open_transactions.iter();
        let unchanged = committed.filter(|(_, id)| !self.uncommitted_producers.contains_key(*id));
        let oldest = unchanged.map(|(first, _)| *first).find(is_other);
        self.uncommitted_open_transaction_offsets()
            .filter(is_other)
            .chain(oldest)
            .min()
    }

    pub(in crate::journal) fn needs_ticket(
        &self,
        stamp: ProducerStamp,
        batch: &AdmittedBatch,
    ) -> bool {
        let last_marker = || self.transactions_of(stamp.producer_id).last_marker;
        match batch.marker() {
            Some(_) => last_marker().is_none(),
            None => !self.has_open_transaction(stamp),
        }
    }

    pub(in crate::journal) fn has_open_transaction(&self, stamp: ProducerStamp) -> bool {
        self.latest_state_of(stamp.producer_id)
            .is_some_and(|known| known.transactions.open.is_some() && known.epoch == stamp.epoch)
    }

    fn check_ticket(
        &self,
        producer_id: u64,
        ticket: Option<Ticket>,
        term: u64,
    ) -> Result<(), TransactionRefusal> {
        let holds = |ticket: Ticket| {
            let appended_since = match self.latest_state_of(producer_id) {
                Some(known) => known.last_offset() >= ticket.end_offset,
                None => self
                    .remembered()
                    .may_have_evicted(producer_id, ticket.end_offset),
            };
            ticket.term == term && !appended_since
        };
        match ticket.is_some_and(holds) {
            true => Ok(()),
            false => Err(TransactionRefusal::Unconfirmed),
        }
    }

    /// Runs the transaction checks on a data batch that passed the sequence check.
    pub(in crate::journal) fn check_transaction(
        &self,
        stamp: ProducerStamp,
        batch: &AdmittedBatch,
        term: u64,
    ) -> Result<(), TransactionRefusal> {
        let open = self
            .latest_state_of(stamp.producer_id)
            .filter(|known| known.transactions.open.is_some());
        match (batch.is_transactional(), open) {
            (false, None) => Ok(()),
            (false, Some(_)) => Err(TransactionRefusal::NotTransactional),
            (true, Some(known))
                if known.epoch == stamp.epoch && !self.is_in_doubt(known.transactions.open) =>
            {
                Ok(())
            }
            (true, Some(_)) => Err(TransactionRefusal::Unconfirmed),
            (true, None) if self.open_transaction_count() >= self.max_open_transactions() => {
                Err(TransactionRefusal::TooManyOpen)
            }
            (true, None) => self.check_ticket(stamp.producer_id, batch.ticket(), term),
        }
    }

    /// Checks a proposed marker, and builds the batch to append at `offset`. Fills in the transaction's first offset and the
    /// last stable offset, which depend on log order.
    pub(in crate::journal) fn build_marker_batch(
        &self,
        mut marker: Marker,
        proposed: &AdmittedBatch,
        term: u64,
        offset: u64,
    ) -> Result<AdmittedBatch, VoidOutcome> {
        let TransactionRow { open, last_marker } = self.transactions_of(marker.producer_id);
        match last_marker {
            Some(last) if last.number >= marker.number => {
                return Err(VoidOutcome::Repeat(StoredBefore {
                    base_offset: last.offset,
                    stamp_us: last.stamp_us,
                }));
            }
            Some(_) => {}
            None => self.check_ticket(marker.producer_id, proposed.ticket(), term)?,
        }
        marker.stable_offset = self
            .oldest_open_transaction_except(open)
            .unwrap_or(offset.saturating_add(1));
        marker.first_offset = open.unwrap_or(offset);
        // It may be a later transaction's commit.
        marker.committed &= !self.is_in_doubt(open);
        let batch = marker.batch(proposed.partition_id(), proposed.header().origin_timestamp);
        batch.ok_or_else(|| TransactionRefusal::Unconfirmed.into())
    }

    /// The last stable offset, if the log holds the committed markers: see [`ProducerTable::last_applied_if_marker_from`].
    pub(in crate::journal) fn last_stable_offset(&self, commit: u64) -> u64 {
        let oldest = self.committed.open_transactions.keys().next().copied();
        // Empty unless the high watermark advanced before this table applied the commit.
        let unheard = self
            .uncommitted_batches
            .iter()
            .take_while(|(_, sent)| sent.batch.base_offset < commit);
        let unheard = unheard.filter(|(_, sent)| sent.role != TransactionRole::NonTransactional);
        unheard
            .map(|(_, sent)| sent.batch.base_offset)
            .chain(oldest)
            .fold(commit, u64::min)
    }

    /// The last entry that the table covers, if the table includes a marker at or after offset `commit`.
    pub(in crate::journal) fn last_applied_if_marker_from(&self, commit: u64) -> Option<LogPos> {
        self.committed
            .last_applied()
            .filter(|_| self.committed.last_marker_end_offset > commit)
    }

    /// The offset after the last committed marker that aborted messages in this partition; 0 if there is none.
    pub(in crate::journal) fn last_abort_end_offset(&self) -> u64 {
        self.committed.last_abort_end_offset
    }

    pub(in crate::journal) fn has_transactions(&self) -> bool {
        let used = |producer: &Producer| producer.transactions != TransactionRow::default();
        self.committed.last_marker_end_offset > 0
            || !self.committed.open_transactions.is_empty()
            || !self.uncommitted_forgets.is_empty()
            || self
                .uncommitted_producers
                .values()
                .any(|ahead| used(&ahead.producer))
    }

    pub(in crate::journal) fn producer_states(&self) -> Vec<ProducerState> {
        let states = self.committed.iter().map(|(id, producer)| {
            let (batch, marker) = (producer.batches.back(), producer.transactions.last_marker);
            let stamp = batch
                .map(|batch| batch.timestamp_us)
                .max(marker.map(|marker| marker.stamp_us));
            ProducerState {
                producer_id: *id,
                epoch: producer.epoch,
                last_sequence: batch.map(|batch| {
                    imprint_proto::batch::sequence_after(
                        batch.first_sequence,
                        batch.message_count.saturating_sub(1),
                    )
                }),
                last_stamp_us: stamp.unwrap_or(0),
                last_batch_offset: producer.last_offset(),
                coordinator_term: marker.map(|marker| marker.coordinator_term),
                transaction_start: producer.transactions.open,
                is_in_doubt: self.is_in_doubt(producer.transactions.open),
            }
        });
        states.collect()
    }
}
