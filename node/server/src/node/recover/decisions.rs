//! Reads the decisions in a stopped node's replicas of `@transactions`.

use super::outcome::{Ending, History};
use crate::{
    controller::{ControllerState, TRANSACTIONS_TOPIC},
    replicated::ShardMachine,
    transactions::{self, PARTITIONS, Transaction, TransactionCommand},
};
use bytes::Bytes;
use imprint_proto::{batch::StampedBatch, envelope};
use imprint_raft::{
    consensus::Machine,
    disk::Disk,
    offline::{
        self,
        repair::{Decision, Piece},
    },
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, path::Path, sync::Arc};

/// By producer id, for the producers that are wanted.
pub(super) type Histories = Arc<Mutex<BTreeMap<u64, History>>>;

/// Replays a coordinator's log, and notes each decision before a later transaction replaces it.
pub(super) struct Recorder {
    machine: Box<dyn Machine>,
    shard: Arc<transactions::Shard>,
    histories: Histories,
}

impl Recorder {
    pub fn new(shard: &Arc<transactions::Shard>, histories: &Histories) -> Self {
        Self {
            machine: Box::new(ShardMachine::new(Arc::clone(shard))),
            shard: Arc::clone(shard),
            histories: Arc::clone(histories),
        }
    }

    fn note(&self, record: &Transaction) {
        if let Some((number, ending)) = Ending::of_record(record)
            && let Some(history) = self.histories.lock().get_mut(&record.marker.id)
        {
            history.add(number, ending);
        }
    }
}

impl Machine for Recorder {
    fn fresh(&self) -> Box<dyn Machine> {
        self.machine.fresh()
    }

    fn apply(&mut self, batch: &StampedBatch) -> Bytes {
        let reply = self.machine.apply(batch);
        for frame in batch.frames() {
            let payload = Bytes::copy_from_slice(frame.payload);
            if let Ok(TransactionCommand { id, .. }) = envelope::decode_checked(payload) {
                self.shard
                    .read(|state| state.get(&id).into_iter().for_each(|one| self.note(one)));
            }
        }
        reply
    }

    fn snapshot(&self) -> Bytes {
        self.machine.snapshot()
    }

    fn restore(&mut self, snapshot: Bytes) -> Result<(), String> {
        self.machine.restore(snapshot)?;
        self.shard
            .read(|state| state.record().ids.values().for_each(|one| self.note(one)));
        Ok(())
    }
}

/// What this node's replica of the coordinator has recorded about a piece of a transaction in a partition.
pub(super) fn decision_for(
    disk: &dyn Disk,
    data: &Path,
    state: &ControllerState,
    partition_id: u64,
    piece: &Piece,
) -> Option<Decision> {
    let index = (piece.producer_id % u64::from(PARTITIONS)) as usize;
    let group = state
        .topics
        .get(TRANSACTIONS_TOPIC)?
        .partitions
        .get(index)?
        .partition_id;
    let (shard, histories) = (Arc::default(), Histories::default());
    histories.lock().entry(piece.producer_id).or_default();
    let is_whole =
        offline::replay_committed(disk, data, group, &mut Recorder::new(&shard, &histories))
            .ok()?;
    // A fence has aborted what the lost entries may have committed.
    if shard.read(|state| state.record().was_cut && state.has_lost(piece.producer_id)) {
        return None;
    }
    let latest = shard.read(|state| state.of_producer(piece.producer_id).cloned());
    let unfinished =
        latest.filter(|it| it.is_unfinished() && it.participants.contains_key(&partition_id));
    let is_open = unfinished
        .as_ref()
        .is_some_and(|it| it.unmarked().is_none());
    let (number, committed) =
        histories.lock()[&piece.producer_id].recorded(piece, partition_id, is_open || !is_whole)?;
    let is_complete = unfinished.is_none_or(|it| it.number > number);
    Some(Decision {
        committed,
        is_complete,
    })
}
