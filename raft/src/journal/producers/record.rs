//! Encodes the producer table, for the file `producers` in a replica's directory and for snapshots.

use crate::disk::ClusterMark;
use bytes::Bytes;
use imprint_proto::batch::MAX_PRODUCER_EPOCH;
use imprint_proto::envelope::{self, EnvelopeError};
use std::collections::BTreeMap;
use std::num::NonZeroU32;

use super::limit::ProducerLimit;
use super::table::{BatchMetadata, CommittedProducers, Producer};
use super::transactions::TransactionRow;
use crate::journal::LogPos;

imprint_proto::envelope! {
    /// A Raft group's producer table, as of one committed entry.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct ProducerTableRecord: version 5, compat 0 {
        group: u64,
        /// Term and index of the last entry that the table covers.
        term: u64,
        index: u64,
        age_us: u64,
        stamp_us: u64,
        producers: Vec<ProducerRow>,
        /// No producer with this id or a higher one was ever expired or evicted. 0: none was.
        #[since(1)]
        forgotten_below: u64 = 0,
        /// A [`ClusterMark`]. 0 if an older release wrote it; those releases accept any cluster's table.
        #[since(2)]
        cluster: u64 = 0,
        /// By producer id. This and the next two are empty until the feature `transactions` is active, so old readers lose nothing.
        #[since(3)]
        transactions: BTreeMap<u64, TransactionRow> = BTreeMap::new(),
        /// The offset after the last marker. 0: none, as in an old node's log.
        #[since(3)]
        markers_end: u64 = 0,
        /// The offset after the last marker that aborted messages in this partition. 0: none, as in an old node's log.
        #[since(3)]
        aborts_end: u64 = 0,
        /// From the last limit entry. 0: none, as in every log until the feature `capacity` is active.
        #[since(4)]
        max_producers: u32 = 0,
        /// The offset of the last gap in doubt. 0: none, as in every log before logical version 9.
        #[since(5)]
        doubted_below: u64 = 0,
    }
}

imprint_proto::envelope! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct ProducerRow: version 0, compat 0 {
        producer_id: u64,
        epoch: u16,
        /// The table's `age_us` at the producer's last write.
        written_at_us: u64,
        /// The oldest first.
        batches: Vec<RememberedRow>,
    }
}

imprint_proto::envelope! {
    /// One of a producer's recent batches.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct RememberedRow: version 0, compat 0 {
        first_sequence: u32,
        messages: u32,
        base_offset: u64,
        stamp_us: u64,
        checksum: u64,
    }
}

/// Why a saved producer table can't be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// The bytes fail their checksum or don't decode.
    #[error("the producer table is corrupt: {0}")]
    Envelope(#[from] EnvelopeError),
    /// The table decodes, but breaks its own invariants.
    #[error("the producer table is inconsistent")]
    Contradiction,
    /// The table is another Raft group's.
    #[error("the producer table belongs to Raft group {0}")]
    Foreign(u64),
    #[error("the producer table belongs to another cluster")]
    OtherCluster,
}

/// Encodes the table; empty if it covers no entry yet.
pub(super) fn encode(group: u64, cluster: ClusterMark, table: &CommittedProducers) -> Bytes {
    let Some(upto) = table.last_applied() else {
        return Bytes::new();
    };
    let batch = |kept: &BatchMetadata| RememberedRow {
        first_sequence: kept.first_sequence,
        messages: kept.message_count,
        base_offset: kept.base_offset,
        stamp_us: kept.timestamp_us,
        checksum: kept.checksum,
    };
    let rows = table.iter().map(|(id, producer)| ProducerRow {
        producer_id: *id,
        epoch: producer.epoch,
        written_at_us: producer.written_at_us,
        batches: producer.batches.iter().map(batch).collect(),
    });
    envelope::encode_checked(&ProducerTableRecord {
        group,
        term: upto.term,
        index: upto.index,
        age_us: table.expiry_clock_us,
        stamp_us: table.latest_timestamp_us,
        producers: rows.collect(),
        forgotten_below: table.removed_id_upper_bound,
        cluster: cluster.0,
        transactions: table
            .iter()
            .map(|(id, producer)| (*id, producer.transactions))
            .filter(|(_, row)| *row != TransactionRow::default())
            .collect(),
        markers_end: table.last_marker_end_offset,
        aborts_end: table.last_abort_end_offset,
        max_producers: table.limit().0.map_or(0, NonZeroU32::get),
        doubted_below: table.doubted_below,
    })
}

/// Decodes and validates the output of [`encode`].
pub(super) fn decode(
    group: u64,
    cluster: ClusterMark,
    bytes: Bytes,
) -> Result<CommittedProducers, TableError> {
    let record: ProducerTableRecord = envelope::decode_checked(bytes)?;
    if record.group != group {
        return Err(TableError::Foreign(record.group));
    }
    if !cluster.agrees(ClusterMark(record.cluster)) {
        return Err(TableError::OtherCluster);
    }
    let batch = |row: RememberedRow| BatchMetadata {
        first_sequence: row.first_sequence,
        message_count: row.messages,
        base_offset: row.base_offset,
        timestamp_us: row.stamp_us,
        checksum: row.checksum,
    };
    let sound = record
        .producers
        .iter()
        .all(|row| row.epoch <= MAX_PRODUCER_EPOCH);
    let producers = record.producers.into_iter().map(|row| {
        let producer = Producer {
            epoch: row.epoch,
            batches: row.batches.into_iter().map(batch).collect(),
            written_at_us: row.written_at_us,
            transactions: record
                .transactions
                .get(&row.producer_id)
                .copied()
                .unwrap_or_default(),
        };
        (row.producer_id, producer)
    });
    let upto = LogPos {
        term: record.term,
        index: record.index,
    };
    let passed = (record.age_us, record.stamp_us);
    let limit = ProducerLimit(NonZeroU32::new(record.max_producers));
    let table = CommittedProducers::from_saved(
        upto,
        passed,
        record.forgotten_below,
        limit,
        producers.collect(),
    )
    .filter(|_| sound);
    let mut table = table.ok_or(TableError::Contradiction)?;
    (table.last_marker_end_offset, table.last_abort_end_offset) =
        (record.markers_end, record.aborts_end);
    table.doubted_below = record.doubted_below;
    Ok(table)
}

/// Checks that `bytes` are empty or a valid table, of any Raft group and cluster.
pub(crate) fn validate(bytes: &Bytes) -> Result<(), TableError> {
    if bytes.is_empty() {
        return Ok(());
    }
    let record: ProducerTableRecord = envelope::decode_checked(bytes.clone())?;
    decode(record.group, ClusterMark(record.cluster), bytes.clone()).map(drop)
}
