//! The Raft state machine of `@transactions`, and the coordinator's view of it.

use super::{TransactionCommand, TransactionsRecord, TransactionsState};
use crate::{
    controller::{ControllerState, TRANSACTIONS_TOPIC},
    failure::{Failure, Reason},
    forward::ForwardReply,
};
use bytes::Bytes;
use imprint_proto::{batch::StampedBatch, envelope, ids::GroupId};
use imprint_raft::consensus::Machine;
use parking_lot::{Mutex, RwLock};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::watch;

/// One partition of `@transactions` on this node.
#[derive(Debug, Default)]
pub(crate) struct Shard {
    state: RwLock<TransactionsState>,
    /// The producer id and number of transactions whose markers are committed, until the state says so too. Receivers are
    /// also notified when the state changes.
    pub marked: watch::Sender<BTreeSet<(u64, u64)>>,
}

impl Shard {
    /// Nothing is applied meanwhile, so `look` must be short.
    pub fn read<T>(&self, look: impl FnOnce(&TransactionsState) -> T) -> T {
        look(&self.state.read())
    }

    fn change<T>(&self, change: impl FnOnce(&mut TransactionsState) -> T) -> T {
        let result = change(&mut self.state.write());
        self.marked.send_modify(|_| {});
        result
    }
}

/// A shard for each partition of `@transactions`; those without a local replica stay empty.
#[derive(Debug, Default)]
pub(crate) struct Shards(Mutex<BTreeMap<GroupId, Arc<Shard>>>);

impl Shards {
    pub fn of(&self, log: GroupId) -> Arc<Shard> {
        Arc::clone(self.0.lock().entry(log).or_default())
    }

    /// Learns which Raft groups are partitions of `@transactions`. Call it before opening their replicas.
    pub fn follow(&self, state: &ControllerState) {
        let topic = state.topics.get(TRANSACTIONS_TOPIC);
        for partition in topic.iter().flat_map(|topic| &topic.partitions) {
            self.of(GroupId(partition.partition_id));
        }
    }

    /// The state machine for a replica, if `log` is a partition of `@transactions`.
    pub fn machine(&self, log: GroupId) -> Option<TransactionsMachine> {
        let shard = Arc::clone(self.0.lock().get(&log)?);
        Some(TransactionsMachine {
            shard,
            begun: false,
        })
    }
}

/// Applies committed commands to a shard. Each batch holds one.
#[derive(Debug, Default)]
pub(crate) struct TransactionsMachine {
    shard: Arc<Shard>,
    /// Until then the shard shows what an earlier replica left.
    begun: bool,
}

impl Machine for TransactionsMachine {
    fn fresh(&self) -> Box<dyn Machine> {
        Box::new(Self {
            shard: Arc::clone(&self.shard),
            begun: false,
        })
    }

    fn apply(&mut self, batch: &StampedBatch) -> Bytes {
        let payload = batch
            .frames()
            .next()
            .map(|frame| Bytes::copy_from_slice(frame.payload));
        let command = envelope::decode_checked::<TransactionCommand>(payload.unwrap_or_default());
        let is_first = !std::mem::replace(&mut self.begun, true);
        let result = self.shard.change(|state| {
            if is_first {
                *state = TransactionsState::default();
            }
            let command =
                command.map_err(|error| Failure::new(Reason::Unsupported, error.to_string()))?;
            state.apply(&command, batch.base_timestamp())
        });
        ForwardReply(result.map(|producer| envelope::encode(&producer)))
            .encode()
            .concat()
            .into()
    }

    fn snapshot(&self) -> Bytes {
        match self.begun {
            true => self
                .shard
                .read(|state| envelope::encode_checked(state.record())),
            false => envelope::encode_checked(&TransactionsRecord::default()),
        }
    }

    fn restore(&mut self, snapshot: Bytes) -> Result<(), String> {
        let record = envelope::decode_checked(snapshot)
            .map_err(|error| format!("the snapshot of transactions can't be read: {error}"))?;
        self.shard
            .change(|state| *state = TransactionsState::from_record(record));
        self.begun = true;
        Ok(())
    }
}
