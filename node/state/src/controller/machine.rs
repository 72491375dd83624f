//! The controller as the state machine of group 0.
//!
//! Each applied batch makes a new version of the state visible to watchers (the reconciler, the
//! services) before its proposer is answered, so a caller that was told "created" finds the topic
//! on this node.

use super::{
    command::{Answer, Verdict},
    records::StateRecord,
    state::ControllerState,
};
use crate::replay::ReplayGate;
use bytes::Bytes;
use imprint_proto::{batch::StampedBatch, envelope};
use imprint_raft::{consensus::Machine, journal::LogPos};
use std::sync::Arc;
use tokio::sync::watch;

/// Applies committed commands.
#[derive(Debug)]
pub struct ControllerMachine {
    state: ControllerState,
    visible: watch::Sender<Arc<ControllerState>>,
    gate: ReplayGate,
}

impl ControllerMachine {
    /// An empty state, and a view of it that follows.
    pub fn new() -> (Self, watch::Receiver<Arc<ControllerState>>) {
        let state = ControllerState::default();
        let (visible, watch) = watch::channel(Arc::new(state.clone()));
        let machine = Self {
            state,
            visible,
            gate: ReplayGate::default(),
        };
        (machine, watch)
    }

    /// An empty state with the same view, which shows the old one until the replay has caught up with it.
    pub fn anew(&self) -> Self {
        Self {
            state: ControllerState::default(),
            visible: self.visible.clone(),
            gate: self.gate.fresh(),
        }
    }

    /// Applies every command of a batch; the answer is the last one's.
    pub fn apply_batch(&mut self, batch: &StampedBatch) -> Bytes {
        let mut answer = Answer::refused(Verdict::Unknown, "the batch holds no command").encode();
        for frame in batch.frames() {
            answer = self
                .state
                .apply_encoded(Bytes::copy_from_slice(frame.payload));
        }
        self.publish();
        answer
    }

    #[cfg(test)]
    pub(super) fn apply_command(&mut self, command: Bytes) -> Answer {
        Answer::decode(self.state.apply_encoded(command)).expect("an answer")
    }

    #[cfg(test)]
    pub(super) fn state(&self) -> &ControllerState {
        &self.state
    }

    fn publish(&self) {
        if self.gate.is_open() {
            self.visible.send_replace(Arc::new(self.state.clone()));
        }
    }

    /// The whole state as versioned bytes.
    pub fn encode_state(&self) -> Bytes {
        envelope::encode_checked(&self.state.to_record())
    }

    /// Replaces the state.
    pub fn restore_state(&mut self, snapshot: Bytes) -> Result<(), String> {
        self.state = envelope::decode_checked::<StateRecord>(snapshot)
            .and_then(ControllerState::from_record)
            .map_err(|error| format!("the controller's snapshot can't be read: {error}"))?;
        self.publish();
        Ok(())
    }
}

impl Machine for ControllerMachine {
    fn fresh(&self) -> Box<dyn Machine> {
        Box::new(self.anew())
    }

    fn apply(&mut self, batch: &StampedBatch) -> Bytes {
        self.apply_batch(batch)
    }

    fn snapshot(&self) -> Bytes {
        self.encode_state()
    }

    fn restore(&mut self, snapshot: Bytes) -> Result<(), String> {
        self.restore_state(snapshot)
    }

    fn reached(&mut self, pos: LogPos) {
        if self.gate.reach(pos) {
            self.publish();
        }
    }
}
