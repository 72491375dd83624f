//! The model of transactions (I16).
//!
//! A committed read returns aborted batches too, and says which they are. So every message in it states its transaction's
//! outcome, as does every acknowledged End and every committed offset. All these statements have to agree.

use std::collections::{BTreeMap, BTreeSet};

use imprint_client::v1;
use imprint_proto::batch::{StampedBatch, TransactionFilter, split_batches};
use imprint_raft::disk::SimDisk;

use super::Invariant::Atomicity;
use super::Model;
use crate::history::{note, require, violated};
use crate::world::Rng;
use crate::world::drive::{flip, group_dir};

/// A transaction's index in the ledger.
pub type TransactionId = usize;
/// A message's index in the ledger, with which its payload starts.
type MessageId = usize;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Open,
    CommitRequested,
    Committed,
    Aborted,
}

struct Message {
    transaction: TransactionId,
    partition: u32,
    offset: Option<u64>,
}

#[derive(Default)]
pub struct Ledger {
    /// Of the transactional topic.
    pub raft_groups: Vec<u64>,
    outcomes: Vec<Outcome>,
    messages: Vec<Message>,
    /// The transactions that commit an offset, in order. Its metadata is their id.
    pub with_offsets: Vec<TransactionId>,
    /// By partition, how far any committed read has got.
    read_up_to: BTreeMap<u32, u64>,
}

impl Ledger {
    pub fn begin(&mut self) -> TransactionId {
        self.outcomes.push(Outcome::Open);
        self.outcomes.len() - 1
    }

    /// A new message and its payload.
    pub fn message(
        &mut self,
        transaction: TransactionId,
        partition: u32,
        padding: usize,
    ) -> (MessageId, Vec<u8>) {
        let id = self.messages.len();
        self.messages.push(Message {
            transaction,
            partition,
            offset: None,
        });
        (id, [&id.to_le_bytes()[..], &vec![0; padding]].concat())
    }

    pub fn request_commit(&mut self, transaction: TransactionId) {
        if self.outcomes[transaction] == Outcome::Open {
            self.outcomes[transaction] = Outcome::CommitRequested;
        }
    }

    pub fn has_committed(&self, transaction: TransactionId) -> bool {
        self.outcomes[transaction] == Outcome::Committed
    }

    pub fn may_have_committed(&self, transaction: TransactionId) -> bool {
        matches!(
            self.outcomes[transaction],
            Outcome::Committed | Outcome::CommitRequested
        )
    }

    /// `witness` says how a transaction ended.
    pub fn ended(&mut self, transaction: TransactionId, committed: bool, witness: &str) {
        let stated = if committed {
            Outcome::Committed
        } else {
            Outcome::Aborted
        };
        let known = std::mem::replace(&mut self.outcomes[transaction], stated);
        let agrees = known == stated
            || known == Outcome::CommitRequested
            || (known == Outcome::Open && !committed);
        require!(
            Atomicity,
            agrees,
            "transaction {transaction} is {known:?}, but {witness} says {stated:?}"
        );
        if known != stated {
            note!("transaction {transaction} is {stated:?}, says {witness}");
        }
    }

    pub fn stored(&mut self, id: MessageId, offset: u64) {
        let first = *self.messages[id].offset.get_or_insert(offset);
        require!(
            Atomicity,
            first == offset,
            "message {id} is at offsets {first} and {offset}"
        );
    }

    /// Checks the reply to a committed read, and returns its messages.
    pub fn read(
        &mut self,
        partition: u32,
        reply: &v1::PollResponse,
        witness: &str,
    ) -> Vec<MessageId> {
        let (filter, mut found) = (TransactionFilter::new(reply.aborted.clone()), Vec::new());
        for batch in split_batches(reply.batches.clone()) {
            let batch = batch
                .and_then(StampedBatch::verify_unbound)
                .unwrap_or_else(|error| violated!(Atomicity, "{witness}: {error}"));
            for frame in batch.frames().filter(|_| batch.marker().is_none()) {
                let offset = frame.offset(batch.base_offset());
                found.push(self.read_message(frame.payload, offset, filter.shows(&batch), witness));
            }
        }
        self.read_reached(partition, reply.next_offset);
        found
    }

    /// A committed read shows or hides the message.
    pub fn read_message(
        &mut self,
        payload: &[u8],
        offset: u64,
        is_shown: bool,
        witness: &str,
    ) -> MessageId {
        let id = payload.first_chunk().expect("a payload starts with its id");
        let id = MessageId::from_le_bytes(*id);
        self.stored(id, offset);
        self.ended(self.messages[id].transaction, is_shown, witness);
        id
    }

    pub fn read_reached(&mut self, partition: u32, offset: u64) {
        let read = self.read_up_to.entry(partition).or_default();
        *read = offset.max(*read);
    }

    pub fn read_so_far(&self, partition: u32) -> u64 {
        self.read_up_to.get(&partition).copied().unwrap_or(0)
    }

    /// Damages a sealed segment of each partition on a disk, so that committed reads meet a hole and its repair.
    pub fn flip_bits(&self, disk: &SimDisk, rng: &Rng) {
        for dir in self.raft_groups.iter().map(|id| group_dir(*id)) {
            let mut segments = BTreeMap::new();
            disk.visit_durable(&dir, |name, bytes| {
                if name.ends_with(".seg") {
                    segments.insert(dir.join(name), bytes.len());
                }
            });
            if let Some((file, len)) = segments.into_iter().rev().nth(1 + rng.index(2)) {
                let at = rng.index(len.max(1));
                if disk.rewrite(&file, flip(at, 0)).is_ok() {
                    note!("flip a bit: byte {at} of {}", file.display());
                }
            }
        }
    }

    /// Of the transactions that commit an offset, the last one that a fetch has to see if it starts now.
    pub fn last_committed(&self, with_offsets: &[TransactionId]) -> Option<TransactionId> {
        with_offsets
            .iter()
            .copied()
            .rfind(|id| self.has_committed(*id))
    }

    /// A fetch that had to see the offset of the transaction `due` returned that of `found`.
    pub fn offset_fetched(&mut self, due: Option<TransactionId>, found: Option<TransactionId>) {
        require!(
            Atomicity,
            found >= due,
            "the committed offset is from transaction {found:?}, but {due:?} had committed"
        );
        if let Some(transaction) = found {
            self.ended(transaction, true, "the committed offset");
        }
    }

    /// Checks that a replica's whole log, from `start` on, has every committed message.
    pub fn audit(&self, partition: u32, start: u64, found: &BTreeSet<MessageId>, witness: &str) {
        for (id, message) in self.messages.iter().enumerate() {
            let is_kept = message.partition == partition && message.offset.unwrap_or(0) >= start;
            let is_due = is_kept && self.outcomes[message.transaction] == Outcome::Committed;
            require!(
                Atomicity,
                !is_due || found.contains(&id),
                "{witness} lacks message {id} of the committed transaction {}",
                message.transaction
            );
        }
        note!(
            "audit: {witness} has {} transactional messages",
            found.len()
        );
    }
}

impl Model {
    /// Compares the ledger with the markers of the committed log, by which I17 and I18 judge reads. Fails while any is missing.
    pub fn audit_compacted_transactions(&mut self) -> Result<(), String> {
        for log in self.logs.values().filter(|log| log.is_compacted()) {
            let witness = format!("the committed log of {}", log.partition);
            if let Some(offset) = log.records().first_open() {
                return Err(format!("{witness} has an open transaction at {offset}"));
            }
            let ledger = &mut self.transactions;
            let read = |(offset, body, shown)| ledger.read_message(body, offset, shown, &witness);
            let found = log.records().transactional().map(read).collect();
            ledger.audit(log.partition.index, 0, &found, &witness);
        }
        Ok(())
    }
}
