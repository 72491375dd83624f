//! What a Kafka connection remembers of failed batches, to tell a real sequence gap from one that a retry will close.
//!
//! A client that is told of a gap renumbers its batches or gives up. In two cases it gets a retriable error instead:
//!
//! * An earlier batch failed temporarily, and its retry is due.
//! * The partition does not know the producer, and the sequence is not 0. Kafka accepts such a batch at once. But an earlier batch
//!   may have been refused, or be in flight to the old leader, and could then never be stored. Clients retry in order, so a batch
//!   that comes again with no lower one in between is the producer's first outstanding one, and is accepted.

use imprint_node_base::failure::{Failure, Reason, Subreason};
use imprint_proto::batch::{MAX_SEQUENCE, ProducerStamp, sequence_distance};
use std::collections::{BTreeSet, HashMap};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Entries of each kind per connection, about half a mebibyte: a client can name any number of partitions and producers.
const MAX_ENTRIES: usize = 10_000;

/// A hash of a partition as the client names it, by its topic's name or id, since the lookup may have failed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct PartitionKey(u64);

impl PartitionKey {
    pub fn of(topic: &[u8], partition: u32) -> Self {
        Self(xxh3_64_with_seed(&partition.to_le_bytes(), xxh3_64(topic)))
    }
}

/// A producer's epoch in one partition.
type Writer = (PartitionKey, u64, u16);

fn writer(key: PartitionKey, stamp: ProducerStamp) -> Writer {
    (key, stamp.producer_id, stamp.epoch)
}

#[derive(Default)]
pub(super) struct Retries {
    /// Per partition, the first batch that failed temporarily.
    due: HashMap<PartitionKey, ProducerStamp>,
    /// The sequences of unknown producers that were refused, with no lower one since.
    refused_once: BTreeSet<(Writer, u32)>,
}

impl Retries {
    /// Notes a batch as it arrives. True if it may be an unknown producer's first.
    pub fn arrive(&mut self, key: PartitionKey, stamp: ProducerStamp) -> bool {
        let (writer, sequence) = (writer(key, stamp), stamp.first_sequence);
        self.forget_from(writer, sequence.saturating_add(1));
        self.refused_once.contains(&(writer, sequence))
    }

    fn forget_from(&mut self, writer: Writer, sequence: u32) {
        let range = (writer, sequence)..=(writer, u32::MAX);
        self.refused_once.extract_if(range, |_| true).for_each(drop);
    }

    /// Notes a batch's outcome, and gives what the client is told. `is_known` asks the partition about a producer id.
    pub fn review<T>(
        &mut self,
        key: PartitionKey,
        stamp: ProducerStamp,
        outcome: Result<T, Failure>,
        is_known: impl FnOnce(u64) -> bool,
    ) -> Result<T, Failure> {
        let follows_due = self.due.get(&key).is_some_and(|due| {
            let ahead = sequence_distance(due.first_sequence, stamp.first_sequence);
            writer(key, *due) == writer(key, stamp) && (1..=MAX_SEQUENCE / 2).contains(&ahead)
        });
        let Err(failure) = outcome else {
            self.due.remove(&key);
            self.forget_from(writer(key, stamp), 0);
            return outcome;
        };
        self.forget_from(writer(key, stamp), stamp.first_sequence.saturating_add(1));
        let failure = match failure.reason {
            Reason::SequenceGap if !is_known(stamp.producer_id) => self.refuse_once(key, stamp),
            Reason::SequenceGap if follows_due => {
                Failure::new(Reason::NotReady, "an earlier batch must be retried first")
            }
            _ => failure,
        };
        match failure.reason {
            _ if follows_due => {}
            _ if failure.subreason() == Some(Subreason::TenantFull) => _ = self.due.remove(&key),
            Reason::SequenceGap
            | Reason::SequenceReused
            | Reason::BatchTooLarge
            | Reason::BatchMalformed => _ = self.due.remove(&key),
            _ if self.due.len() < MAX_ENTRIES => _ = self.due.insert(key, stamp),
            _ => {}
        }
        Err(failure)
    }

    /// The retriable error for an unknown producer.
    fn refuse_once(&mut self, key: PartitionKey, stamp: ProducerStamp) -> Failure {
        // Starting over costs each waiting producer one more retry.
        if self.refused_once.len() >= MAX_ENTRIES {
            self.refused_once.clear();
        }
        let sequence = stamp.first_sequence;
        self.refused_once.insert((writer(key, stamp), sequence));
        let message = format!(
            "the partition does not know producer {}; sequence {sequence} is accepted when it is retried",
            stamp.producer_id
        );
        Failure::new(Reason::NotReady, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: PartitionKey = PartitionKey(1);

    fn stamp(first_sequence: u32) -> ProducerStamp {
        ProducerStamp {
            producer_id: 1,
            epoch: 0,
            first_sequence,
        }
    }

    fn fail(retries: &mut Retries, sequence: u32, reason: Reason, is_known: bool) -> Reason {
        let outcome: Result<(), _> = Err(Failure::new(reason, ""));
        let told = retries.review(KEY, stamp(sequence), outcome, |_| is_known);
        told.expect_err("a failure").reason
    }

    #[test]
    fn a_gap_is_temporary_only_while_an_earlier_batch_is_due() {
        let mut retries = Retries::default();
        let mut review = |sequence, reason| fail(&mut retries, sequence, reason, true);
        assert_eq!(review(5, Reason::NotLeader), Reason::NotLeader);
        assert_eq!(review(6, Reason::NotLeader), Reason::NotLeader);
        assert_eq!(review(7, Reason::SequenceGap), Reason::NotReady);
        assert_eq!(review(5, Reason::SequenceGap), Reason::SequenceGap);
        assert_eq!(review(6, Reason::SequenceGap), Reason::SequenceGap);
        assert_eq!(review(5, Reason::NotLeader), Reason::NotLeader);
        assert_eq!(review(5, Reason::BatchTooLarge), Reason::BatchTooLarge);
        assert_eq!(review(6, Reason::SequenceGap), Reason::SequenceGap);
    }

    #[test]
    fn an_unknown_producer_starts_at_a_batch_that_comes_again_with_no_lower_one_between() {
        let mut retries = Retries::default();
        for sequence in [5, 6] {
            assert!(!retries.arrive(KEY, stamp(sequence)));
            let told = fail(&mut retries, sequence, Reason::SequenceGap, false);
            assert_eq!(told, Reason::NotReady);
        }
        assert!(retries.arrive(KEY, stamp(6)), "5 was abandoned");
        assert!(retries.arrive(KEY, stamp(5)));
        assert!(!retries.arrive(KEY, stamp(6)), "5 is in flight");
        assert!(!retries.arrive(KEY, stamp(4)));
        assert!(!retries.arrive(KEY, stamp(5)), "4 is in flight");
    }
}
