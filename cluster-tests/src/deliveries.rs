//! What the workers of a queue were told about one partition, and whether that can all be true.
//!
//! A worker knows less than the server: a lost reply hides a delivery, and an acknowledgement without a reply may take effect at
//! any later time. Each rule allows for both. Times are in milliseconds of one clock, and events at the same time are unordered.

mod order;

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;

pub use order::Successor;

/// A broken promise of the queue.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum Violation {
    #[error("offset {0} is delivered after a confirmed {1:?}")]
    DeliveredAgain(u64, Action),
    #[error(
        "offset {0} has the delivery count {1}, which is repeated, out of order or out of range"
    )]
    DeliveryCount(u64, u32),
    #[error("offset {0} is delivered while {1} has it locked")]
    DeliveredWhileLocked(u64, String),
    #[error("offset {0} is delivered during its backoff, which lasts at least until {1} ms")]
    DeliveredEarly(u64, u64),
    #[error("{2:?} of offset {0} is confirmed to {1}, which does not hold it")]
    ConfirmedUnheld(u64, String, Action),
    #[error("{1} is told that it does not hold offsets {0:?}, but its locks have not expired")]
    HolderRefused(Vec<u64>, String),
    #[error("offset {0} is finished, but was not accepted and has no dead letter")]
    Lost(u64),
    #[error("offset {0} was rejected, but has no dead letter")]
    RejectedWithoutDeadLetter(u64),
    #[error("offset {0} has a dead letter, but was accepted, or neither rejected nor exhausted")]
    FalseDeadLetter(u64),
    #[error("no dead letter of offset {0} has its key and value")]
    DeadLetterWithoutCopy(u64),
    #[error("the queue counts {1} {0} messages, but there are {2} to {3}")]
    Total(&'static str, u64, u64, u64),
    #[error("offset {0} is delivered before offset {1}, which has its key, is finished")]
    OutOfOrder(u64, u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Accept,
    Release,
    Reject,
    Renew,
}

/// The reply to an acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Confirmed,
    /// Nothing changed.
    NotHeld,
    /// Nothing changed, for another reason.
    Failed,
    /// Also while it is in flight.
    Unknown,
}

#[derive(Debug, Clone)]
pub struct Delivery {
    pub member: String,
    pub count: u32,
    /// The lock began between these times.
    pub asked_at: u64,
    pub received_at: u64,
}

#[derive(Debug, Clone, Copy)]
pub struct DeadLetter {
    pub count: u32,
    /// Whether it has the message's key and value.
    pub is_copy: bool,
}

/// What the queue reports of a partition in the end.
#[derive(Debug, Clone, Copy)]
pub struct Totals {
    pub accepted: u64,
    pub rejected: u64,
    pub exhausted: u64,
}

#[derive(Debug, Clone, Copy)]
pub struct AckId(usize);

/// It applies to all its offsets or to none.
struct Ack {
    member: String,
    offsets: Vec<u64>,
    action: Action,
    /// The first offset that the member never received. It must be refused then.
    foreign: Option<u64>,
    began_at: u64,
    answer: Answer,
    answered_at: u64,
}

impl Ack {
    fn is_confirmed(&self) -> bool {
        self.answer == Answer::Confirmed
    }

    fn may_take_effect(&self) -> bool {
        self.is_confirmed() || self.answer == Answer::Unknown && self.foreign.is_none()
    }
}

#[derive(Default)]
struct Message {
    deliveries: Vec<Delivery>,
    /// Those from before it may have been kept and retried.
    earlier_deliveries: Vec<Delivery>,
    acks: Vec<AckId>,
    dead_letters: Vec<DeadLetter>,
    /// The start offset has passed it, and no trim or compaction can be the reason.
    is_finished: bool,
    /// Only in an ordered queue.
    successor: Option<Successor>,
    dead_lettered_at: Option<u64>,
}

pub struct Deliveries {
    /// The least time that a lock lasts.
    lock_ms: u64,
    delivery_limit: u32,
    /// The least pauses after failed deliveries; the last one repeats.
    backoff_ms: Vec<u64>,
    /// The locks and pauses of deliveries that were asked for before this time may end early.
    steady_since: u64,
    messages: BTreeMap<u64, Message>,
    acks: Vec<Ack>,
    /// Members whose locks may end at any time.
    leaving: BTreeSet<String>,
}

fn require(holds: bool, violation: impl FnOnce() -> Violation) -> Result<(), Violation> {
    holds.then_some(()).ok_or_else(violation)
}

impl Deliveries {
    pub fn new(lock_ms: u64, delivery_limit: u32) -> Self {
        Self {
            lock_ms,
            delivery_limit,
            backoff_ms: Vec::new(),
            steady_since: 0,
            messages: BTreeMap::new(),
            acks: Vec::new(),
            leaving: BTreeSet::new(),
        }
    }

    pub fn with_backoff(self, backoff_ms: Vec<u64>) -> Self {
        Self { backoff_ms, ..self }
    }

    /// The clock of locks and pauses may jump at any time before `until`.
    pub fn clock_may_jump(&mut self, until: u64) {
        self.steady_since = until;
    }

    /// The queue was reset. Acknowledgements in flight must not be answered any more.
    pub fn reset(&mut self) {
        self.messages.clear();
        self.acks.clear();
    }

    /// The kept messages are about to be retried. Any without a confirmed verdict may be one: it is unfinished again, and counts
    /// its deliveries from 1.
    pub fn retrying(&mut self) {
        let mut open = Vec::from_iter(self.messages.keys().copied());
        open.retain(|offset| self.verdict(*offset).is_none());
        for offset in open {
            let message = self.message(offset);
            message.earlier_deliveries.append(&mut message.deliveries);
            message.is_finished = false;
        }
    }

    fn is_timed(&self, delivery: &Delivery) -> bool {
        delivery.asked_at >= self.steady_since && !self.leaving.contains(&delivery.member)
    }

    fn message(&mut self, offset: u64) -> &mut Message {
        self.messages.entry(offset).or_default()
    }

    fn acks_of(&self, offset: u64) -> impl Iterator<Item = &Ack> {
        self.messages[&offset]
            .acks
            .iter()
            .map(|id| &self.acks[id.0])
    }

    /// The confirmed acceptance or rejection.
    fn verdict(&self, offset: u64) -> Option<&Ack> {
        self.acks_of(offset)
            .find(|ack| ack.is_confirmed() && matches!(ack.action, Action::Accept | Action::Reject))
    }

    fn may_have(&self, offset: u64, action: Action) -> bool {
        self.acks_of(offset)
            .any(|ack| ack.action == action && ack.may_take_effect())
    }

    /// The delivery whose lock is certain to last until `time`.
    fn lock_at(&self, offset: u64, time: u64) -> Option<&Delivery> {
        let deliveries = self.messages[&offset].deliveries.iter();
        let last = deliveries.max_by_key(|delivery| delivery.count)?;
        let mut until = last.asked_at + self.lock_ms;
        for ack in self.acks_of(offset) {
            let is_earlier = ack.is_confirmed() && ack.answered_at < last.asked_at;
            if ack.member != last.member || is_earlier || !ack.may_take_effect() {
                continue;
            }
            if ack.action != Action::Renew {
                return None;
            }
            if ack.is_confirmed() && ack.answered_at < until {
                until = until.max(ack.began_at + self.lock_ms);
            }
        }
        (time < until && self.is_timed(last)).then_some(last)
    }

    /// The earliest end of the pause after a delivery. A member that leaves causes none after a first delivery.
    fn due_after(&self, offset: u64, failed: &Delivery) -> Option<u64> {
        let pause = self
            .backoff_ms
            .get(failed.count as usize - 1)
            .or(self.backoff_ms.last())?;
        if self.leaving.contains(&failed.member) {
            return (failed.count > 1 && failed.asked_at >= self.steady_since)
                .then_some(failed.asked_at + pause);
        }
        let releases = self.acks_of(offset).filter(|ack| {
            ack.member == failed.member && ack.action == Action::Release && ack.may_take_effect()
        });
        let failed_at = releases
            .map(|ack| ack.began_at.max(failed.asked_at))
            .fold(failed.asked_at + self.lock_ms, u64::min);
        self.is_timed(failed).then_some(failed_at + pause)
    }

    pub fn delivered(&mut self, offset: u64, new: Delivery) -> Result<(), Violation> {
        self.message(offset);
        if let Some(ack) = self.verdict(offset) {
            require(ack.answered_at >= new.asked_at, || {
                Violation::DeliveredAgain(offset, ack.action)
            })?;
        }
        let fits = |old: &Delivery| match old.received_at < new.asked_at {
            true => old.count < new.count,
            false => old.count != new.count,
        };
        require(
            (1..=self.delivery_limit).contains(&new.count)
                && self.messages[&offset].deliveries.iter().all(fits),
            || Violation::DeliveryCount(offset, new.count),
        )?;
        if let Some(lock) = self.lock_at(offset, new.received_at) {
            require(new.count < lock.count, || {
                Violation::DeliveredWhileLocked(offset, lock.member.clone())
            })?;
        }
        let earlier = self.messages[&offset]
            .deliveries
            .iter()
            .filter(|old| old.count < new.count);
        for due in earlier.filter_map(|old| self.due_after(offset, old)) {
            require(new.received_at >= due, || {
                Violation::DeliveredEarly(offset, due)
            })?;
        }
        self.message(offset).deliveries.push(new);
        self.check_order(offset)
    }

    /// From now on the member's locks may be released without an acknowledgement.
    pub fn may_leave(&mut self, member: &str) {
        self.leaving.insert(member.into());
    }

    /// A member may name a message that it never received only if no lost reply can have brought it.
    pub fn acknowledging(
        &mut self,
        member: &str,
        offsets: &[u64],
        action: Action,
        now: u64,
    ) -> AckId {
        let (id, mut foreign) = (AckId(self.acks.len()), None);
        for &offset in offsets {
            let message = self.message(offset);
            message.acks.push(id);
            let mut deliveries = message.deliveries.iter().chain(&message.earlier_deliveries);
            if !deliveries.any(|one| one.member == member) {
                foreign.get_or_insert(offset);
            }
        }
        self.acks.push(Ack {
            member: member.into(),
            offsets: offsets.into(),
            action,
            foreign,
            began_at: now,
            answer: Answer::Unknown,
            answered_at: now,
        });
        id
    }

    pub fn answered(&mut self, id: AckId, answer: Answer, now: u64) -> Result<(), Violation> {
        // While it is judged, it must not count as the end of a lock.
        self.acks[id.0].answer = Answer::Failed;
        let ack = &self.acks[id.0];
        let holder = |offset| {
            let lock = self.lock_at(offset, now);
            lock.filter(|lock| lock.received_at <= ack.began_at)
                .map(|lock| &lock.member)
        };
        let is_unheld = |offset: &u64| {
            let has_ended = self.verdict(*offset).is_some_and(|verdict| {
                let is_final = matches!(ack.action, Action::Accept | Action::Reject);
                is_final || verdict.answered_at < ack.began_at
            });
            has_ended || holder(*offset).is_some_and(|holder| *holder != ack.member)
        };
        let mut offsets = ack.offsets.iter().copied();
        if answer == Answer::Confirmed
            && let Some(offset) = ack.foreign.or_else(|| offsets.find(is_unheld))
        {
            let member = ack.member.clone();
            return Err(Violation::ConfirmedUnheld(offset, member, ack.action));
        }
        if answer == Answer::NotHeld && offsets.all(|offset| holder(offset) == Some(&ack.member)) {
            let (offsets, member) = (ack.offsets.clone(), ack.member.clone());
            return Err(Violation::HolderRefused(offsets, member));
        }
        let ack = &mut self.acks[id.0];
        (ack.answer, ack.answered_at) = (answer, now);
        let mut offsets = self.acks[id.0].offsets.iter();
        offsets.try_for_each(|offset| self.check_order(*offset))
    }

    /// The queue's start offset has passed a message that is still in the topic.
    pub fn finished(&mut self, offset: u64) {
        self.message(offset).is_finished = true;
    }

    /// It may be a repetition.
    pub fn dead_letter(&mut self, offset: u64, letter: DeadLetter) {
        self.message(offset).dead_letters.push(letter);
    }

    /// Once the backlog is zero and all dead letters are known.
    pub fn audit(&self, totals: Totals) -> Result<(), Violation> {
        for (offset, message) in &self.messages {
            self.audit_order(*offset)?;
            self.audit_message(*offset, message)?;
        }
        let count = |is_wanted: &dyn Fn(u64, bool) -> bool| {
            let all = self.messages.iter();
            all.filter(|(offset, one)| is_wanted(**offset, !one.dead_letters.is_empty()))
                .count() as u64
        };
        let confirmed = |action| {
            count(&|offset, _| self.verdict(offset).is_some_and(|ack| ack.action == action))
        };
        let dead = count(&|_, is_dead| is_dead);
        let bounds = [
            (
                "accepted",
                totals.accepted,
                confirmed(Action::Accept),
                count(&|offset, is_dead| !is_dead && self.may_have(offset, Action::Accept)),
            ),
            (
                "rejected",
                totals.rejected,
                confirmed(Action::Reject),
                count(&|offset, is_dead| is_dead && self.may_have(offset, Action::Reject)),
            ),
            (
                "rejected or exhausted",
                totals.rejected + totals.exhausted,
                dead,
                dead,
            ),
        ];
        bounds.into_iter().try_for_each(|(what, total, min, max)| {
            require((min..=max).contains(&total), || {
                Violation::Total(what, total, min, max)
            })
        })
    }

    fn audit_message(&self, offset: u64, message: &Message) -> Result<(), Violation> {
        let verdict = self.verdict(offset).map(|ack| ack.action);
        if message.dead_letters.is_empty() {
            require(verdict != Some(Action::Reject), || {
                Violation::RejectedWithoutDeadLetter(offset)
            })?;
            return require(
                !message.is_finished || self.may_have(offset, Action::Accept),
                || Violation::Lost(offset),
            );
        }
        let seen = message.deliveries.iter().map(|one| one.count).max();
        for &DeadLetter { count, .. } in &message.dead_letters {
            require(
                (seen.unwrap_or(1)..=self.delivery_limit).contains(&count),
                || Violation::DeliveryCount(offset, count),
            )?;
            let is_due = count == self.delivery_limit || self.may_have(offset, Action::Reject);
            require(is_due && verdict != Some(Action::Accept), || {
                Violation::FalseDeadLetter(offset)
            })?;
        }
        require(
            !message.is_finished || message.dead_letters.iter().any(|one| one.is_copy),
            || Violation::DeadLetterWithoutCopy(offset),
        )
    }
}
