//! The flight against a log that follows the cluster's rules, over streams that break at any moment and whose
//! remains arrive at any later one.

use super::*;
use imprint_proto::batch::{AdmittedBatch, Message, ProducerStamp};
use imprint_proto::limits::BatchLimits;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// So many batches back the log knows the offset. Less than the flight is told, so that this matters.
const REMEMBERED: usize = 2;
/// What the flight is told.
const TOLD: u32 = 5;

/// One log's account of one producer.
#[derive(Default)]
struct Known {
    epoch: u16,
    next: u32,
    /// First sequence and number of messages, latest last.
    last: VecDeque<(u32, u32)>,
}

#[derive(Default)]
struct Log {
    producers: BTreeMap<u64, Known>,
    /// The batches, by what their first message says.
    stored: Vec<u32>,
}

/// What the first message of a batch says: which one it is, and whether the log will have it.
fn payload(number: u32, welcome: bool) -> Vec<u8> {
    let mut payload = number.to_le_bytes().to_vec();
    payload.push(u8::from(welcome));
    payload
}

impl Log {
    fn offer(&mut self, bytes: &Bytes) -> Result<(), ErrorClass> {
        let admitted = AdmittedBatch::admit(bytes.clone(), 1, &BatchLimits::default());
        let admitted = admitted.map_err(|(error, _)| error).expect("well built");
        let stamp = admitted.producer().expect("signed");
        let batch = admitted.stamp(0, 0).expect("stamped");
        let (first, rest) = (batch.frames().next().expect("one")).payload.split_at(4);
        if rest == [0] {
            return Err(ErrorClass::NonRetriable);
        }
        self.judge(stamp, batch.message_count())?;
        let number = u32::from_le_bytes(first.try_into().expect("four bytes"));
        self.stored.push(number);
        Ok(())
    }

    /// `Err(Duplicate)` also where it is remembered; the caller tells the two apart.
    fn judge(&mut self, stamp: ProducerStamp, count: u32) -> Result<(), ErrorClass> {
        let known = self.producers.entry(stamp.producer_id).or_insert(Known {
            epoch: stamp.epoch,
            next: stamp.first_sequence,
            last: VecDeque::new(),
        });
        if stamp.epoch < known.epoch {
            return Err(ErrorClass::Fatal);
        }
        if stamp.epoch > known.epoch {
            assert_eq!(stamp.first_sequence, 0, "a new epoch begins at 0");
            *known = Known {
                epoch: stamp.epoch,
                ..Known::default()
            };
        }
        if stamp.first_sequence > known.next {
            return Err(ErrorClass::SequenceGap);
        }
        if stamp.first_sequence < known.next {
            return Err(ErrorClass::Duplicate);
        }
        known.next += count;
        known.last.push_back((stamp.first_sequence, count));
        if known.last.len() > REMEMBERED {
            known.last.pop_front();
        }
        Ok(())
    }

    fn remembers(&self, bytes: &Bytes) -> bool {
        let admitted = AdmittedBatch::admit(bytes.clone(), 1, &BatchLimits::default());
        let stamp = admitted.expect("well built").producer().expect("signed");
        let known = &self.producers[&stamp.producer_id];
        let firsts = known.last.iter().map(|(first, _)| *first);
        known.epoch == stamp.epoch
            && firsts
                .into_iter()
                .any(|first| first == stamp.first_sequence)
    }
}

/// A stream as the server has it.
#[derive(Default)]
struct Stream {
    arriving: VecDeque<Bytes>,
    answers: VecDeque<Result<(), ErrorClass>>,
}

impl Stream {
    /// The server takes the next batch. The first failure ends the stream there.
    fn step(&mut self, log: &mut Log) {
        let Some(batch) = self.arriving.pop_front() else {
            return;
        };
        let answer = match log.offer(&batch) {
            Err(ErrorClass::Duplicate) if log.remembers(&batch) => Ok(()),
            other => other,
        };
        if answer.is_err() {
            self.arriving.clear();
        }
        self.answers.push_back(answer);
    }

    /// It says "not now" to the next one instead.
    fn refuse(&mut self) {
        if self.arriving.pop_front().is_some() {
            self.arriving.clear();
            self.answers.push_back(Err(ErrorClass::Transient));
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Event {
    /// A batch of so many messages is ready.
    Gathered { messages: u32, welcome: bool },
    /// The server takes a batch from the present stream.
    Arrives,
    /// It says "not now" to the next one.
    Busy,
    /// The client hears the next answer.
    Hears,
    /// The present stream breaks; what is on it may arrive yet.
    Breaks,
    /// The time of the oldest batch is over.
    TooLate,
    /// The server takes a batch from a stream that broke.
    ArrivesLate(usize),
}

struct World {
    flight: InFlightBatches<u32>,
    log: Log,
    stream: Stream,
    broken: Vec<Stream>,
    gathered: u32,
    /// By batch: stored, or the outcome that was reported.
    reported: BTreeMap<u32, Result<(), Outcome>>,
}

impl World {
    fn new() -> World {
        World {
            flight: InFlightBatches::new(true, true, 5),
            log: Log::default(),
            stream: Stream::default(),
            broken: Vec::new(),
            gathered: 0,
            reported: BTreeMap::new(),
        }
    }

    fn report(&mut self, number: u32, result: Result<(), Outcome>) {
        let before = self.reported.insert(number, result);
        assert_eq!(before, None, "batch {number} is over twice");
    }

    fn leave_stream(&mut self) {
        let left = std::mem::take(&mut self.stream);
        self.broken.push(left);
    }

    fn give_up(&mut self) {
        self.leave_stream();
        let over: Vec<_> = self.flight.remove_failed().collect();
        for sent in over {
            self.report(sent.context, Err(sent.outcome()));
        }
    }

    fn failed(&mut self, verdict: ErrorClass, outcome: Outcome) {
        match self.flight.stream_failed(verdict, outcome) {
            RetryDecision::Resend => self.leave_stream(),
            RetryDecision::AlreadyStored(sent) => {
                self.leave_stream();
                self.report(sent.context, Ok(()));
            }
            RetryDecision::GiveUp => self.give_up(),
        }
    }

    fn happens(&mut self, event: Event) {
        match event {
            Event::Gathered { messages, welcome } => self.gather(messages, welcome),
            Event::Arrives => self.stream.step(&mut self.log),
            Event::Busy => self.stream.refuse(),
            Event::Hears => match self.stream.answers.pop_front() {
                Some(Ok(())) => {
                    let sent = self.flight.pop_acknowledged().expect("it was sent");
                    self.report(sent.context, Ok(()));
                }
                Some(Err(verdict)) => self.failed(verdict, Outcome::Refused),
                None => {}
            },
            Event::Breaks => self.failed(ErrorClass::Transient, Outcome::Unknown),
            Event::TooLate if !self.flight.is_empty() => self.give_up(),
            Event::TooLate => {}
            Event::ArrivesLate(which) if !self.broken.is_empty() => {
                let which = which % self.broken.len();
                self.broken[which].step(&mut self.log);
            }
            Event::ArrivesLate(_) => {}
        }
        self.go_on();
    }

    fn gather(&mut self, messages: u32, welcome: bool) {
        if self.flight.send_window() == SendWindow::Full {
            return;
        }
        let mut builder = BatchBuilder::for_producer(BatchLimits::default());
        for _ in 0..messages {
            let payload = payload(self.gathered, welcome);
            let message = Message {
                payload: &payload,
                ..Message::default()
            };
            builder.push(message).expect("fits");
        }
        self.flight.add(builder, self.gathered).expect("built");
        self.gathered += 1;
    }

    fn go_on(&mut self) {
        if let Some(last) = self.flight.wants_identity() {
            let who = ProducerIdentity {
                producer_id: 7,
                epoch: last.map_or(0, |last| last.epoch + 1),
                dedup_window_batches: TOLD,
            };
            self.flight.set_identity(who).expect("signed");
        }
        while let Some(batch) = self.flight.next_for_stream(u64::MAX) {
            self.stream.arriving.push_back(batch);
        }
    }

    /// The network heals, and everything that is still somewhere arrives.
    fn settle(mut self) {
        for _ in 0..1000 {
            self.happens(Event::Arrives);
            self.happens(Event::Hears);
        }
        assert!(self.flight.is_empty(), "something was never answered");
        for mut stream in std::mem::take(&mut self.broken) {
            while !stream.arriving.is_empty() {
                stream.step(&mut self.log);
            }
        }
        let stored = &self.log.stored;
        assert!(stored.is_sorted(), "out of order: {stored:?}");
        for number in 0..self.gathered {
            let times = stored.iter().filter(|found| **found == number).count();
            match self.reported[&number] {
                Ok(()) => assert_eq!(times, 1, "{number} counts as stored"),
                Err(Outcome::Unknown) => assert!(times <= 1, "{number} was stored twice"),
                Err(_) => assert_eq!(times, 0, "{number} counts as not stored"),
            }
        }
    }
}

fn event() -> impl Strategy<Value = Event> {
    let gathered = |(messages, odds): (u32, u32)| Event::Gathered {
        messages,
        welcome: odds > 0,
    };
    prop_oneof![
        8 => (1..4u32, 0..12u32).prop_map(gathered),
        8 => Just(Event::Arrives),
        8 => Just(Event::Hears),
        1 => Just(Event::Busy),
        2 => Just(Event::Breaks),
        1 => Just(Event::TooLate),
        3 => (0..8usize).prop_map(Event::ArrivesLate),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn whatever_breaks_batches_are_stored_once_in_order_or_reported(
        events in proptest::collection::vec(event(), 1..120),
    ) {
        let mut world = World::new();
        world.go_on();
        for event in events {
            world.happens(event);
        }
        world.settle();
    }
}

/// A world with so many batches stored, one message each, and the streams settled.
fn after(batches: u32) -> World {
    let mut world = World::new();
    world.go_on();
    for _ in 0..batches {
        for event in [GOOD, Event::Arrives, Event::Hears] {
            world.happens(event);
        }
    }
    world
}

const GOOD: Event = Event::Gathered {
    messages: 1,
    welcome: true,
};
const BAD: Event = Event::Gathered {
    messages: 1,
    welcome: false,
};

#[test]
fn a_refused_batch_fails_alone_and_those_behind_it_take_new_numbers() {
    let mut world = after(1);
    for event in [BAD, GOOD, GOOD, Event::Arrives, Event::Hears] {
        world.happens(event);
    }
    assert_eq!(world.reported[&1], Err(Outcome::Refused));
    for event in [Event::Arrives, Event::Hears, Event::Arrives, Event::Hears] {
        world.happens(event);
    }
    assert_eq!(world.log.stored, [0, 2, 3]);
    world.settle();
}

#[test]
fn a_batch_given_up_in_doubt_takes_along_what_was_sent_behind_it() {
    let mut world = after(1);
    for event in [GOOD, GOOD, Event::TooLate, GOOD] {
        world.happens(event);
    }
    for number in [1, 2] {
        assert_eq!(world.reported[&number], Err(Outcome::Unknown));
    }
    // The late one comes before the next is there, and may be stored; the other comes after it.
    for event in [
        Event::ArrivesLate(0),
        Event::Arrives,
        Event::ArrivesLate(0),
        Event::Hears,
    ] {
        world.happens(event);
    }
    assert_eq!(world.log.stored, [0, 1, 3]);
    world.settle();
}

#[test]
fn nothing_new_is_sent_before_a_new_stream_has_brought_an_answer() {
    let mut world = World::new();
    world.go_on();
    world.happens(GOOD);
    assert_eq!(
        world.flight.send_window(),
        SendWindow::Full,
        "the first one goes alone"
    );
    world.happens(Event::Arrives);
    world.happens(Event::Hears);
    world.happens(GOOD);
    assert_eq!(world.flight.send_window(), SendWindow::SendNow);
    world.happens(Event::Breaks);
    assert_eq!(
        world.flight.send_window(),
        SendWindow::Full,
        "one is in doubt"
    );
    world.settle();
}

#[test]
fn one_batch_is_made_ready_while_as_many_as_may_be_are_under_way() {
    let mut world = after(1);
    for _ in 0..TOLD {
        assert_eq!(world.flight.send_window(), SendWindow::SendNow);
        world.happens(GOOD);
    }
    assert_eq!(world.flight.send_window(), SendWindow::BuildAhead);
    world.happens(GOOD);
    assert_eq!(world.flight.send_window(), SendWindow::Full);
    assert_eq!(world.stream.arriving.len(), TOLD as usize);
    world.happens(Event::Arrives);
    world.happens(Event::Hears);
    assert_eq!(world.stream.arriving.len(), TOLD as usize);
    assert_eq!(world.flight.send_window(), SendWindow::BuildAhead);
    world.settle();
}

#[test]
fn a_batch_made_ready_goes_on_a_new_stream_only_behind_an_answer() {
    let mut world = after(1);
    world.happens(BAD);
    for _ in 0..TOLD {
        world.happens(GOOD);
    }
    // The first one is refused, and the others begin again: all that had been sent, and not the last.
    world.happens(Event::Arrives);
    world.happens(Event::Hears);
    assert_eq!(world.stream.arriving.len(), TOLD as usize - 1);
    world.happens(Event::Arrives);
    world.happens(Event::Hears);
    assert_eq!(world.stream.arriving.len(), TOLD as usize - 1);
    world.settle();
}

#[test]
fn a_stream_takes_what_its_window_holds_and_one_batch_always() {
    let mut flight = InFlightBatches::new(false, true, 5);
    let add = |flight: &mut InFlightBatches<()>| {
        let mut builder = BatchBuilder::new(BatchLimits::default());
        builder.push(Message::default()).expect("fits");
        flight.add(builder, ()).expect("built");
    };
    add(&mut flight);
    assert!(flight.next_for_stream(0).is_some());
    assert!(flight.pop_acknowledged().is_some());
    assert!(flight.pop_acknowledged().is_none(), "an answer to nothing");
    for _ in 0..3 {
        add(&mut flight);
    }
    let bytes = flight.next_for_stream(0).expect("the first").len() as u64;
    assert!(flight.next_for_stream(2 * bytes - 1).is_none());
    assert!(flight.next_for_stream(2 * bytes).is_some());
}
