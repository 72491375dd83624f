//! A state machine's partitions on this node, and the Raft state machine that applies commands to them.

use super::{Proposals, StateMachine};
use crate::replay::ReplayGate;
use bytes::Bytes;
use imprint_proto::{batch::StampedBatch, ids::GroupId};
use imprint_raft::{consensus::Machine, journal::LogPos};
use parking_lot::{Mutex, RwLock};
use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    fmt::Debug,
    ops::Deref,
    sync::Arc,
};
use tokio::sync::watch;

/// One partition of an internal topic on this node. It dereferences to the coordinator's local state.
#[derive(Debug)]
pub struct Shard<S: StateMachine> {
    state: RwLock<S>,
    local: S::Local,
    /// Counts the changes that requests may wait for.
    changes: watch::Sender<u64>,
    /// Its machines get their gates from this one.
    gate: ReplayGate,
    pub proposals: Proposals<S::Answer>,
}

impl<S: StateMachine> Default for Shard<S> {
    fn default() -> Self {
        Self {
            state: RwLock::default(),
            local: S::Local::default(),
            changes: watch::Sender::default(),
            gate: ReplayGate::default(),
            proposals: Proposals::default(),
        }
    }
}

impl<S: StateMachine> Deref for Shard<S> {
    type Target = S::Local;

    fn deref(&self) -> &S::Local {
        &self.local
    }
}

impl<S: StateMachine> Shard<S> {
    /// Nothing is applied meanwhile, so `look` must be short.
    pub fn read<T>(&self, look: impl FnOnce(&S) -> T) -> T {
        look(&self.state.read())
    }

    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Wakes the watchers.
    pub fn notify(&self) {
        self.changes
            .send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Clears the local state, because this node is not the coordinator.
    pub fn resign(&self) {
        if S::resign(&self.local) {
            self.notify();
        }
    }
}

trait AnyShard: Any + Debug + Send + Sync {
    fn close(&self);
}

impl<S: StateMachine> AnyShard for Shard<S> {
    fn close(&self) {
        self.resign();
    }
}

/// The shards of a node, by Raft group and type of state machine.
#[derive(Debug, Default)]
pub struct Shards(Mutex<BTreeMap<Key, Arc<dyn AnyShard>>>);

type Key = (GroupId, TypeId);

impl Shards {
    /// Creates the shard if needed. It is empty until a local replica applies commands to it.
    pub fn of<S: StateMachine>(&self, log: GroupId) -> Arc<Shard<S>> {
        let mut shards = self.0.lock();
        let shard = shards
            .entry((log, TypeId::of::<S>()))
            .or_insert_with(|| Arc::new(Shard::<S>::default()));
        downcast(shard).unwrap_or_else(|| unreachable!("the key holds the shard's type"))
    }

    pub fn all<S: StateMachine>(&self) -> Vec<Arc<Shard<S>>> {
        self.0.lock().values().filter_map(downcast::<S>).collect()
    }

    /// Drops the state of a replica that was removed.
    pub fn forget(&self, log: GroupId) {
        self.0.lock().retain(|(id, _), shard| {
            if *id == log {
                shard.close();
            }
            *id != log
        });
    }
}

fn downcast<S: StateMachine>(shard: &Arc<dyn AnyShard>) -> Option<Arc<Shard<S>>> {
    let shard: Arc<dyn AnyShard> = Arc::clone(shard);
    let any: Arc<dyn Any + Send + Sync> = shard;
    any.downcast().ok()
}

/// Applies a replica's committed commands to a shard.
#[derive(Debug)]
pub struct ShardMachine<S: StateMachine> {
    shard: Arc<Shard<S>>,
    gate: ReplayGate,
    /// This machine's state, while the shard shows what an earlier machine left.
    unpublished: Option<S>,
}

impl<S: StateMachine> ShardMachine<S> {
    pub fn new(shard: Arc<Shard<S>>) -> Self {
        Self {
            gate: shard.gate.fresh(),
            unpublished: Some(S::default()),
            shard,
        }
    }

    /// A machine in its initial state, for the same shard.
    pub fn anew(&self) -> Self {
        Self::new(Arc::clone(&self.shard))
    }

    fn publish_if_open(&mut self) {
        if let Some(state) = self.unpublished.take_if(|_| self.gate.is_open()) {
            *self.shard.state.write() = state;
            self.shard.notify();
        }
    }

    /// Returns the answers, and whether the shard's watchers must be notified.
    fn apply_to(state: &mut S, batch: &StampedBatch) -> (Vec<S::Answer>, bool) {
        let (mut answers, mut notifies) = (Vec::new(), false);
        for frame in batch.frames() {
            let command = Bytes::copy_from_slice(frame.payload);
            answers.push(match state.apply_command(command, batch.base_timestamp()) {
                Ok((answer, changed)) => {
                    notifies |= changed;
                    answer
                }
                // Every node that can't read it refuses it alike.
                Err(error) => {
                    tracing::error!(topic = S::TOPIC, %error, "the log holds a command that this binary can't read");
                    S::unsupported(error.to_string())
                }
            });
        }
        (answers, notifies)
    }
}

impl<S: StateMachine> Machine for ShardMachine<S> {
    fn followers_may_lag(&self) -> bool {
        S::FOLLOWERS_MAY_LAG
    }

    fn fresh(&self) -> Box<dyn Machine> {
        Box::new(self.anew())
    }

    fn apply(&mut self, batch: &StampedBatch) -> Bytes {
        self.publish_if_open();
        if let Some(state) = &mut self.unpublished {
            return S::encode_answers(Self::apply_to(state, batch).0);
        }
        let (answers, notifies) = Self::apply_to(&mut self.shard.state.write(), batch);
        if notifies {
            self.shard.notify();
        }
        S::encode_answers(answers)
    }

    fn snapshot(&self) -> Bytes {
        match &self.unpublished {
            Some(state) => state.snapshot(),
            None => self.shard.read(S::snapshot),
        }
    }

    fn restore(&mut self, snapshot: Bytes) -> Result<(), String> {
        let state = S::restore(snapshot)
            .map_err(|error| format!("the snapshot of {} can't be read: {error}", S::TOPIC))?;
        self.unpublished = Some(state);
        self.publish_if_open();
        Ok(())
    }

    fn reached(&mut self, pos: LogPos) {
        self.gate.reach(pos);
        self.publish_if_open();
    }
}
