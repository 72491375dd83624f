//! One partition's in-flight batches, and the retry decision for each kind of failure.
//!
//! This module uses neither network nor clock; `sender` carries out its decisions.
//!
//! * A batch gets its sequence number before its first send, in queue order. Retries in one epoch resend the same bytes.
//! * A stream carries batches in order, starting with the oldest unacknowledged one. A stream error refers to that batch, so a
//!   new stream always resumes there.
//! * On a new stream, only retries are pipelined until the first acknowledgement arrives. An outage therefore leaves few
//!   batches in doubt. Also, a log may accept any first sequence number from an unknown producer, so it must not see the second
//!   batch while the first may still be refused.
//! * An abandoned batch leaves a sequence gap that would block all later ones. The producer therefore starts a new epoch at
//!   sequence 0, and the cluster then refuses batches of the old epoch that are still in transit.
//! * If the abandoned batch is certainly not stored, neither are those sent after it, and they get new sequence numbers. If it
//!   is in doubt, so are they. Renumbering could then duplicate them, so they fail with it.

use super::identity::{PRODUCER_ENDED, ProducerIdentity};
use crate::error::{ClientError, Outcome};
use crate::options::RetryUnknown;
use crate::retry::{self, Next, Repeat};
use bytes::Bytes;
use imprint_proto::batch::{
    BatchBuilder, BuildError, ProducerBatch, sequence_after, sequence_distance,
};
use std::collections::VecDeque;

/// Classifies the error that a batch received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorClass {
    /// Transient: resend the batch unchanged.
    Transient,
    /// A duplicate of a stored batch whose offsets the cluster no longer knows.
    Duplicate,
    /// The log lacks earlier sequence numbers of this producer.
    SequenceGap,
    /// The producer cannot continue: it was fenced, or it is named and has lost a batch.
    Fatal,
    /// Permanent: a retry would fail too.
    NonRetriable,
}

impl ErrorClass {
    pub fn of(error: &ClientError) -> ErrorClass {
        match error.reason() {
            Some("DUPLICATE_SEQUENCE") => ErrorClass::Duplicate,
            Some("SEQUENCE_GAP") => ErrorClass::SequenceGap,
            Some("PRODUCER_FENCED" | PRODUCER_ENDED) => ErrorClass::Fatal,
            _ => match retry::next(error, Repeat::Writes(RetryUnknown::Yes)) {
                Next::TryAgain => ErrorClass::Transient,
                Next::GiveUp => ErrorClass::NonRetriable,
            },
        }
    }
}

/// An in-flight batch. `context` is the caller's data, handed back with the batch's result.
#[derive(Debug)]
pub(super) struct InFlightBatch<T> {
    batch: ProducerBatch,
    pub message_count: u32,
    /// How many times the batch was sent.
    pub attempts: u32,
    /// Whether an attempt ended without a definite reply, so that the batch may be stored.
    may_be_stored: bool,
    pub context: T,
}

impl<T> InFlightBatch<T> {
    pub fn len_bytes(&self) -> u64 {
        self.batch.as_bytes().len() as u64
    }

    pub fn into_batch(self) -> ProducerBatch {
        self.batch
    }

    /// The outcome to report if the batch is abandoned now.
    pub fn outcome(&self) -> Outcome {
        match (self.may_be_stored, self.attempts) {
            (true, _) => Outcome::Unknown,
            (false, 0) => Outcome::NotSent,
            (false, _) => Outcome::Refused,
        }
    }
}

/// What to do with the oldest batch after its stream failed.
#[derive(Debug)]
pub(super) enum RetryDecision<T> {
    /// Resend it and all later batches.
    Resend,
    /// Acknowledge it: an earlier attempt stored it.
    AlreadyStored(InFlightBatch<T>),
    /// Fail it with [`InFlightBatches::remove_failed`].
    GiveUp,
}

/// Whether the send window can take another batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SendWindow {
    /// Yes: the batch can be sent now.
    SendNow,
    /// The window is full, but one batch may be built ahead, so that its checksums are ready when the next acknowledgement
    /// arrives.
    BuildAhead,
    Full,
}

#[derive(Debug)]
enum Sequencing {
    /// Not idempotent: batches carry no producer id, and a retry may duplicate them.
    NotIdempotent,
    /// Nothing can be sent until there is a producer id and epoch, which must differ from `last`.
    NeedsIdentity { last: Option<ProducerIdentity> },
    Idempotent {
        identity: ProducerIdentity,
        next_sequence: u32,
    },
}

/// One partition's unacknowledged batches, and its next sequence number.
#[derive(Debug)]
pub(super) struct InFlightBatches<T> {
    sequencing: Sequencing,
    /// Oldest first.
    batches: VecDeque<InFlightBatch<T>>,
    /// How many batches at the front of `batches` were sent on the current stream.
    batches_on_stream: usize,
    bytes_on_stream: u64,
    max_in_flight: usize,
    retries_possibly_stored: bool,
    stream_acknowledged: bool,
}

impl<T> InFlightBatches<T> {
    pub fn new(numbered: bool, repeats: bool, limit: usize) -> InFlightBatches<T> {
        InFlightBatches {
            sequencing: match numbered {
                true => Sequencing::NeedsIdentity { last: None },
                false => Sequencing::NotIdempotent,
            },
            batches: VecDeque::new(),
            batches_on_stream: 0,
            bytes_on_stream: 0,
            max_in_flight: limit.max(1),
            retries_possibly_stored: repeats,
            stream_acknowledged: false,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// The batch that the next reply refers to.
    pub fn oldest(&self) -> Option<&InFlightBatch<T>> {
        self.batches.front()
    }

    /// Whether a reply is outstanding on the current stream.
    pub fn awaits_reply(&self) -> bool {
        self.batches_on_stream > 0
    }

    /// `Some(previous identity)` if a new producer id or epoch is needed before anything can be sent.
    pub fn wants_identity(&self) -> Option<Option<ProducerIdentity>> {
        match self.sequencing {
            Sequencing::NeedsIdentity { last } => Some(last),
            _ => None,
        }
    }

    /// Starts the sequence at 0 under a new producer id or epoch. Remaining batches are known not to be stored, and are
    /// renumbered.
    ///
    /// # Errors
    /// A batch has no producer header, which cannot happen to batches that this producer built.
    pub fn set_identity(&mut self, who: ProducerIdentity) -> Result<(), BuildError> {
        let mut next = 0;
        for sent in &mut self.batches {
            sent.batch = sent.batch.restamped(who.stamp(next))?;
            next = sequence_after(next, sent.message_count);
        }
        // The cluster remembers only the last few batches. With more in flight, it might not recognize a retry.
        self.max_in_flight = self
            .max_in_flight
            .min(who.dedup_window_batches.max(1) as usize);
        self.sequencing = Sequencing::Idempotent {
            identity: who,
            next_sequence: next,
        };
        Ok(())
    }

    /// Whether another batch may be added.
    pub fn send_window(&self) -> SendWindow {
        let waits = self.batches_on_stream < self.batches.len();
        if waits || self.wants_identity().is_some() || !self.may_send_new_batches() {
            SendWindow::Full
        } else if self.batches.len() < self.max_in_flight {
            SendWindow::SendNow
        } else {
            SendWindow::BuildAhead
        }
    }

    /// Whether the current stream may carry a batch that was never sent before.
    fn may_send_new_batches(&self) -> bool {
        self.stream_acknowledged || self.batches_on_stream == 0
    }

    /// Builds a batch with the next sequence number and queues it after the others.
    ///
    /// # Errors
    /// The batch cannot be built. No sequence numbers are used up.
    pub fn add(&mut self, builder: BatchBuilder, cargo: T) -> Result<(), (T, BuildError)> {
        let messages = builder.count();
        let built = match &self.sequencing {
            Sequencing::Idempotent {
                identity: who,
                next_sequence: next,
            } => builder.build_stamped(who.stamp(*next)),
            Sequencing::NotIdempotent | Sequencing::NeedsIdentity { .. } => builder.build(),
        };
        let batch = match built {
            Ok(batch) => batch,
            Err(error) => return Err((cargo, error)),
        };
        if let Sequencing::Idempotent {
            next_sequence: next,
            ..
        } = &mut self.sequencing
        {
            *next = sequence_after(*next, messages);
        }
        self.batches.push_back(InFlightBatch {
            batch,
            message_count: messages,
            attempts: 0,
            may_be_stored: false,
            context: cargo,
        });
        Ok(())
    }

    /// Returns the next batch to send and counts it as sent. `None` if no batch may be sent now, as when the window is full.
    pub fn next_for_stream(&mut self, window_bytes: u64) -> Option<Bytes> {
        if self.wants_identity().is_some() {
            return None;
        }
        let takes_new = self.may_send_new_batches();
        if self.batches_on_stream >= self.max_in_flight {
            return None;
        }
        let next = self.batches.get_mut(self.batches_on_stream)?;
        if next.attempts == 0 && !takes_new {
            return None;
        }
        let bytes = next.batch.as_bytes();
        let with_it = self.bytes_on_stream + bytes.len() as u64;
        if self.batches_on_stream > 0 && with_it > window_bytes {
            return None;
        }
        next.attempts += 1;
        self.batches_on_stream += 1;
        self.bytes_on_stream = with_it;
        Some(bytes.clone())
    }

    /// Removes the oldest batch, which was acknowledged. `None` if the server acknowledged more batches than were sent.
    pub fn pop_acknowledged(&mut self) -> Option<InFlightBatch<T>> {
        self.batches_on_stream = self.batches_on_stream.checked_sub(1)?;
        let sent = self.batches.pop_front()?;
        self.bytes_on_stream -= sent.batch.as_bytes().len() as u64;
        self.stream_acknowledged = true;
        Some(sent)
    }

    /// Decides what to do after the stream failed. The error refers to the oldest batch, if one was sent.
    pub fn stream_failed(&mut self, verdict: ErrorClass, outcome: Outcome) -> RetryDecision<T> {
        let was_in_doubt = self.oldest().is_some_and(|oldest| oldest.may_be_stored);
        let refused = outcome != Outcome::Unknown;
        if self.detach_from_stream(refused) == 0 {
            return RetryDecision::Resend;
        }
        match verdict {
            ErrorClass::Transient if self.retries_possibly_stored || refused => {
                RetryDecision::Resend
            }
            ErrorClass::SequenceGap => {
                if !was_in_doubt {
                    self.restart_sequence();
                }
                RetryDecision::Resend
            }
            ErrorClass::Duplicate if was_in_doubt => match self.batches.pop_front() {
                Some(oldest) => RetryDecision::AlreadyStored(oldest),
                None => RetryDecision::Resend,
            },
            _ => RetryDecision::GiveUp,
        }
    }

    /// Handles a sequence gap by asking for a new epoch. All earlier batches were acknowledged, so the log that lacks them
    /// belongs to a re-created topic or a deposed leader. No in-flight batch is or will be in it, so renumbering is safe.
    fn restart_sequence(&mut self) {
        if let Sequencing::Idempotent { identity: who, .. } = self.sequencing {
            self.sequencing = Sequencing::NeedsIdentity { last: Some(who) };
            self.batches
                .iter_mut()
                .for_each(|sent| sent.may_be_stored = false);
        }
    }

    /// Takes every batch out and rewinds the sequence to the oldest. The caller knows that the oldest is not stored and never
    /// will be; then neither are those after it, and their sequence numbers are free again.
    pub fn drain_and_rewind(&mut self) -> Vec<(ProducerBatch, T)> {
        debug_assert_eq!(self.batches_on_stream, 0, "no reply is outstanding");
        if let Sequencing::Idempotent {
            next_sequence: next,
            ..
        } = &mut self.sequencing
        {
            for sent in &self.batches {
                *next = sequence_distance(sent.message_count, *next);
            }
        }
        self.batches
            .drain(..)
            .map(|sent| (sent.batch, sent.context))
            .collect()
    }

    /// Removes the oldest batch. If it is in doubt and has a sequence number, also removes the batches sent after it.
    pub fn remove_failed(&mut self) -> impl Iterator<Item = InFlightBatch<T>> {
        self.detach_from_stream(false);
        let in_doubt = self.oldest().is_some_and(|oldest| oldest.may_be_stored);
        let gone = match (&self.sequencing, in_doubt) {
            (Sequencing::NotIdempotent, _) | (_, false) => 1,
            _ => self
                .batches
                .iter()
                .take_while(|sent| sent.attempts > 0)
                .count(),
        };
        if let Sequencing::Idempotent { identity: who, .. } = self.sequencing {
            self.sequencing = Sequencing::NeedsIdentity { last: Some(who) };
            // The log refuses batches after a sequence gap, so the remaining ones are not stored.
            let behind = self.batches.iter_mut().skip(gone);
            behind.for_each(|sent| sent.may_be_stored = false);
        }
        self.batches.drain(..gone.min(self.batches.len()))
    }

    /// Marks the stream's unacknowledged batches as in doubt and returns their count. If `refused`, the oldest is exempt: this
    /// attempt did not store it. The refusal says nothing about later batches.
    fn detach_from_stream(&mut self, refused: bool) -> usize {
        let known = usize::from(refused);
        let on_stream = std::mem::take(&mut self.batches_on_stream);
        let unanswered = self.batches.iter_mut().take(on_stream).skip(known);
        unanswered.for_each(|sent| sent.may_be_stored = true);
        self.bytes_on_stream = 0;
        self.stream_acknowledged = false;
        on_stream
    }
}

#[cfg(test)]
#[path = "in_flight_tests.rs"]
mod tests;
