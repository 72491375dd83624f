//! The batches of one partition that were sent and have no answer yet, and what each failure means for them.
//!
//! Decisions alone: no network, no clock. `courier` carries them out.
//!
//! * Batches are numbered when they are sent first, in the order in which they gathered, and keep number and
//!   bytes however often they are retried.
//! * A stream carries them in order from the first one without an answer. So its failure, which is about that
//!   one, never needs more than to begin again there.
//! * After a failure, and on a new stream, nothing is sent for the first time before an answer has come.
//!   An outage then leaves few batches in doubt. And a log that doesn't know the producer takes any number
//!   for its first: it mustn't be shown the second batch while the first may be refused.
//! * A batch that will never be stored would leave a gap that no later one gets past. So the producer begins
//!   a new epoch there, in which numbers begin at 0, and the cluster refuses what may still be on its way under
//!   the old one.
//! * What becomes of the batches that were sent after such a one? If it certainly isn't stored, neither are
//!   they, and they take new numbers. If nobody knows, nobody can tell about them either: retried under
//!   new numbers they might be stored twice. They are given up with it.

use super::identity::{PRODUCER_ENDED, Who};
use crate::error::{ClientError, Outcome};
use crate::options::RetryUnknown;
use crate::retry::{self, Next, Repeat};
use bytes::Bytes;
use imprint_proto::batch::{
    BatchBuilder, BuildError, ProducerBatch, sequence_after, sequence_distance,
};
use std::collections::VecDeque;

/// What an error says about the batch that it is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nothing final: the same again, later.
    Later,
    /// It had been stored before, too long ago to say where.
    StoredBefore,
    /// Something is missing before it.
    Gap,
    /// It is over with the producer: another one has taken over, or it can't continue.
    Over,
    /// It will never be stored.
    Refused,
}

impl Verdict {
    pub fn of(error: &ClientError) -> Verdict {
        match error.reason() {
            Some("DUPLICATE_SEQUENCE") => Verdict::StoredBefore,
            Some("SEQUENCE_GAP") => Verdict::Gap,
            Some("PRODUCER_FENCED" | PRODUCER_ENDED) => Verdict::Over,
            _ => match retry::next(error, Repeat::Writes(RetryUnknown::Yes)) {
                Next::TryAgain => Verdict::Later,
                Next::GiveUp => Verdict::Refused,
            },
        }
    }
}

/// A batch on its way, with what its sender wants to know again when it is over.
#[derive(Debug)]
pub(super) struct Sent<T> {
    batch: ProducerBatch,
    pub messages: u32,
    /// Streams that it was put on.
    pub tries: u32,
    /// Whether one of them ended without saying what became of it.
    in_doubt: bool,
    pub cargo: T,
}

impl<T> Sent<T> {
    pub fn len_bytes(&self) -> u64 {
        self.batch.as_bytes().len() as u64
    }

    pub fn into_batch(self) -> ProducerBatch {
        self.batch
    }

    /// Whether it can be in the log, if no answer ever comes.
    pub fn outcome(&self) -> Outcome {
        match (self.in_doubt, self.tries) {
            (true, _) => Outcome::Unknown,
            (false, 0) => Outcome::NotSent,
            (false, _) => Outcome::Refused,
        }
    }
}

/// What a failed stream means for the oldest batch.
#[derive(Debug)]
pub(super) enum Then<T> {
    /// It is retried, with all after it.
    Again,
    /// It is stored after all.
    Stored(Sent<T>),
    /// See [`Flight::give_up`].
    GiveUp,
}

/// What may happen to a batch that is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    /// It goes now.
    OnStream,
    /// It is made ready and goes with the next answer: its checksums keep the cluster waiting for nothing. There is one of
    /// those at most.
    Ahead,
    None,
}

#[derive(Debug)]
enum Numbering {
    /// Batches name no producer: what is retried may be stored again.
    Off,
    /// Nothing can be sent before there is an identity, another one than the last.
    Wanted {
        last: Option<Who>,
    },
    Running {
        who: Who,
        next: u32,
    },
}

/// See the module's text.
#[derive(Debug)]
pub(super) struct Flight<T> {
    numbering: Numbering,
    /// Oldest first.
    sent: VecDeque<Sent<T>>,
    /// So many of them, from the oldest, are on the present stream.
    on_stream: usize,
    bytes_on_stream: u64,
    /// Most batches in flight.
    limit: usize,
    /// Whether a batch in doubt may be retried.
    repeats: bool,
    /// Whether the present stream has brought an answer.
    settled: bool,
}

impl<T> Flight<T> {
    pub fn new(numbered: bool, repeats: bool, limit: usize) -> Flight<T> {
        Flight {
            numbering: match numbered {
                true => Numbering::Wanted { last: None },
                false => Numbering::Off,
            },
            sent: VecDeque::new(),
            on_stream: 0,
            bytes_on_stream: 0,
            limit: limit.max(1),
            repeats,
            settled: false,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }

    /// The one that is answered next.
    pub fn oldest(&self) -> Option<&Sent<T>> {
        self.sent.front()
    }

    /// Whether an answer is to come on the present stream.
    pub fn awaits_answer(&self) -> bool {
        self.on_stream > 0
    }

    /// Whether an identity is needed before anything can be sent, and which one came last.
    pub fn wants_identity(&self) -> Option<Option<Who>> {
        match self.numbering {
            Numbering::Wanted { last } => Some(last),
            _ => None,
        }
    }

    /// Begins a row of numbers. Batches that are left of an older one are known not to be stored, and take
    /// new numbers.
    ///
    /// # Errors
    /// A batch has no place for a number; none that this producer builds.
    pub fn identify(&mut self, who: Who) -> Result<(), BuildError> {
        let mut next = 0;
        for sent in &mut self.sent {
            sent.batch = sent.batch.restamped(who.stamp(next))?;
            next = sequence_after(next, sent.messages);
        }
        // More in flight than the cluster remembers, and a repeated one might not be recognised.
        self.limit = self.limit.min(who.remembered.max(1) as usize);
        self.numbering = Numbering::Running { who, next };
        Ok(())
    }

    /// Whether another batch may join.
    pub fn room(&self) -> Room {
        let waits = self.on_stream < self.sent.len();
        if waits || self.wants_identity().is_some() || !self.takes_new() {
            Room::None
        } else if self.sent.len() < self.limit {
            Room::OnStream
        } else {
            Room::Ahead
        }
    }

    /// Whether the present stream takes a batch for the first time.
    fn takes_new(&self) -> bool {
        self.settled || self.on_stream == 0
    }

    /// Numbers a batch and puts it after the others.
    ///
    /// # Errors
    /// It can't be built; the row continues as if it had never been there.
    pub fn add(&mut self, builder: BatchBuilder, cargo: T) -> Result<(), (T, BuildError)> {
        let messages = builder.count();
        let built = match &self.numbering {
            Numbering::Running { who, next } => builder.build_stamped(who.stamp(*next)),
            Numbering::Off | Numbering::Wanted { .. } => builder.build(),
        };
        let batch = match built {
            Ok(batch) => batch,
            Err(error) => return Err((cargo, error)),
        };
        if let Numbering::Running { next, .. } = &mut self.numbering {
            *next = sequence_after(*next, messages);
        }
        self.sent.push_back(Sent {
            batch,
            messages,
            tries: 0,
            in_doubt: false,
            cargo,
        });
        Ok(())
    }

    /// The next batch for the present stream, if that has room.
    pub fn next_for_stream(&mut self, window_bytes: u64) -> Option<Bytes> {
        if self.wants_identity().is_some() {
            return None;
        }
        let takes_new = self.takes_new();
        if self.on_stream >= self.limit {
            return None;
        }
        let next = self.sent.get_mut(self.on_stream)?;
        if next.tries == 0 && !takes_new {
            return None;
        }
        let bytes = next.batch.as_bytes();
        let with_it = self.bytes_on_stream + bytes.len() as u64;
        if self.on_stream > 0 && with_it > window_bytes {
            return None;
        }
        next.tries += 1;
        self.on_stream += 1;
        self.bytes_on_stream = with_it;
        Some(bytes.clone())
    }

    /// The oldest batch was stored. `None`: there was none on the stream, the server is mistaken.
    pub fn stored(&mut self) -> Option<Sent<T>> {
        self.on_stream = self.on_stream.checked_sub(1)?;
        let sent = self.sent.pop_front()?;
        self.bytes_on_stream -= sent.batch.as_bytes().len() as u64;
        self.settled = true;
        Some(sent)
    }

    /// The present stream is over, with an error about the oldest batch if one was on it.
    pub fn stream_failed(&mut self, verdict: Verdict, outcome: Outcome) -> Then<T> {
        let was_in_doubt = self.oldest().is_some_and(|oldest| oldest.in_doubt);
        let refused = outcome != Outcome::Unknown;
        if self.leave_stream(refused) == 0 {
            return Then::Again;
        }
        match verdict {
            Verdict::Later if self.repeats || refused => Then::Again,
            Verdict::Gap => {
                if !was_in_doubt {
                    self.begin_anew();
                }
                Then::Again
            }
            Verdict::StoredBefore if was_in_doubt => match self.sent.pop_front() {
                Some(oldest) => Then::Stored(oldest),
                None => Then::Again,
            },
            _ => Then::GiveUp,
        }
    }

    /// Everything before the oldest batch is stored, and yet a log lacks it: that log is another one, of a topic that was made
    /// again, or one whose leader is none any more. Nothing of what is in flight is in it or will be, so it takes new numbers.
    fn begin_anew(&mut self) {
        if let Numbering::Running { who, .. } = self.numbering {
            self.numbering = Numbering::Wanted { last: Some(who) };
            self.sent.iter_mut().for_each(|sent| sent.in_doubt = false);
        }
    }

    /// Takes every batch out and rewinds the sequence to the oldest. The caller knows that the oldest is not stored and never
    /// will be; then neither are those after it, and their sequence numbers are free again.
    pub fn take_back(&mut self) -> Vec<(ProducerBatch, T)> {
        debug_assert_eq!(self.on_stream, 0, "no reply is outstanding");
        if let Numbering::Running { next, .. } = &mut self.numbering {
            for sent in &self.sent {
                *next = sequence_distance(sent.messages, *next);
            }
        }
        self.sent
            .drain(..)
            .map(|sent| (sent.batch, sent.cargo))
            .collect()
    }

    /// Gives up the oldest batch, and with it those after it that nobody can tell about without it.
    pub fn give_up(&mut self) -> impl Iterator<Item = Sent<T>> {
        self.leave_stream(false);
        let in_doubt = self.oldest().is_some_and(|oldest| oldest.in_doubt);
        let gone = match (&self.numbering, in_doubt) {
            (Numbering::Off, _) | (_, false) => 1,
            _ => self.sent.iter().take_while(|sent| sent.tries > 0).count(),
        };
        if let Numbering::Running { who, .. } = self.numbering {
            self.numbering = Numbering::Wanted { last: Some(who) };
            // After a gap nothing is stored.
            let behind = self.sent.iter_mut().skip(gone);
            behind.for_each(|sent| sent.in_doubt = false);
        }
        self.sent.drain(..gone.min(self.sent.len()))
    }

    /// No answer comes any more for what was on the stream; gives how many batches that were. If the server
    /// refused the oldest, it certainly isn't stored. Of those after it the refusal says nothing.
    fn leave_stream(&mut self, refused: bool) -> usize {
        let known = usize::from(refused);
        let on_stream = std::mem::take(&mut self.on_stream);
        let unanswered = self.sent.iter_mut().take(on_stream).skip(known);
        unanswered.for_each(|sent| sent.in_doubt = true);
        self.bytes_on_stream = 0;
        self.settled = false;
        on_stream
    }
}

#[cfg(test)]
#[path = "flight_tests.rs"]
mod tests;
