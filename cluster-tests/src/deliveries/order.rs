//! Whether each message of an ordered queue was finished before a later one with its key was delivered.
//!
//! A worker learns of that delivery only later than it happened. So a message is out of order only if it was certainly unfinished
//! when the later one arrived.

use super::{Ack, Action, Deliveries, Violation, require};

/// The first arrival of a later message with the same key.
#[derive(Debug, Clone, Copy)]
pub struct Successor {
    pub offset: u64,
    pub received_at: u64,
    /// By then a trim or compaction may have removed the earlier message.
    pub may_be_removed: bool,
}

impl Deliveries {
    pub fn was_delivered(&self, offset: u64) -> bool {
        let message = self.messages.get(&offset);
        message.is_some_and(|message| !message.deliveries.is_empty())
    }

    /// Whether a worker had its acceptance confirmed by `time`.
    pub fn was_accepted_by(&self, offset: u64, time: u64) -> bool {
        let is_in_time = |ack: &Ack| ack.action == Action::Accept && ack.answered_at <= time;
        self.was_delivered(offset) && self.verdict(offset).is_some_and(is_in_time)
    }

    pub fn has_successor(&self, offset: u64) -> bool {
        let message = self.messages.get(&offset);
        message.is_some_and(|message| message.successor.is_some())
    }

    pub fn followed(&mut self, offset: u64, successor: Successor) -> Result<(), Violation> {
        self.message(offset).successor.get_or_insert(successor);
        self.check_order(offset)
    }

    /// One of its dead letters was stored no earlier than `time`. Call it for all of them in their order, or for none.
    pub fn dead_letter_stored(&mut self, offset: u64, time: u64) {
        self.message(offset).dead_lettered_at.get_or_insert(time);
    }

    /// Nothing shows that it was still unfinished when its successor arrived.
    pub(super) fn check_order(&self, offset: u64) -> Result<(), Violation> {
        let message = &self.messages[&offset];
        let Some(successor) = message.successor else {
            return Ok(());
        };
        let time = successor.received_at;
        let shows_holder = |ack: &Ack| ack.is_confirmed() && ack.began_at > time;
        let was_unfinished = self.lock_at(offset, time).is_some()
            || message.deliveries.iter().any(|one| one.asked_at > time)
            || self.acks_of(offset).any(shows_holder)
            || message.dead_lettered_at > Some(time);
        require(!was_unfinished, || {
            Violation::OutOfOrder(successor.offset, offset)
        })
    }

    /// Once all dead letters are known, something must also explain how it was finished.
    pub(super) fn audit_order(&self, offset: u64) -> Result<(), Violation> {
        let message = &self.messages[&offset];
        let Some(successor) = message.successor else {
            return Ok(());
        };
        self.check_order(offset)?;
        let may_accept = |ack: &Ack| {
            ack.action == Action::Accept
                && ack.may_take_effect()
                && ack.began_at <= successor.received_at
        };
        let is_explained = successor.may_be_removed
            || !message.dead_letters.is_empty()
            || self.acks_of(offset).any(may_accept);
        require(is_explained, || {
            Violation::OutOfOrder(successor.offset, offset)
        })
    }
}
