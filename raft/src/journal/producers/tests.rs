//! The table held against the whole history, looked through from its beginning for each answer.

use crate::disk::ClusterMark;
use bytes::Bytes;
use imprint_proto::batch::{
    AdmittedBatch, BatchBuilder, MAX_SEQUENCE, Message, ProducerStamp, StampedBatch, sequence_after,
};
use imprint_proto::limits::{
    BatchLimits, MAX_PRODUCER_TABLE_BYTES, PRODUCER_EXPIRY_US, REMEMBERED_BATCHES,
};
use proptest::prelude::*;

use super::record::{decode, encode, validate};
use super::table::MAX_CLOCK_STEP_US;
use super::*;

const GROUP: u64 = 7;
const TOO_OLD: Judgement = Judgement::Refused(ProducerRefusal::Forgotten);

pub(super) fn batch(stamp: ProducerStamp, messages: u32, tag: u8) -> AdmittedBatch {
    let mut builder = BatchBuilder::for_producer(BatchLimits::default());
    for _ in 0..messages {
        let payload = &[tag];
        let message = Message {
            payload,
            ..Message::default()
        };
        builder.push(message).expect("it fits");
    }
    let built = builder.build_stamped(stamp).expect("a batch");
    AdmittedBatch::admit(built.into_bytes(), GROUP, &BatchLimits::default()).expect("admitted")
}

pub(super) fn stamp(producer_id: u64, epoch: u16, first_sequence: u32) -> ProducerStamp {
    ProducerStamp {
        producer_id,
        epoch,
        first_sequence,
    }
}

pub(super) fn at(index: u64) -> LogPos {
    LogPos { term: 1, index }
}

/// A batch as its producer counts: from 0, and never over the last sequence.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Plain {
    producer: u64,
    epoch: u16,
    first: u64,
    messages: u32,
    tag: u8,
}

impl Plain {
    fn end(&self) -> u64 {
        self.first + u64::from(self.messages)
    }

    /// Only the first epoch may begin anywhere: here so that it soon goes over the last sequence.
    fn sequence(epoch: u16, plain: u64) -> u32 {
        let begin = if epoch == 0 { MAX_SEQUENCE - 9 } else { 0 };
        sequence_after(begin, u32::try_from(plain).expect("small"))
    }

    fn build(&self) -> (ProducerStamp, AdmittedBatch) {
        let first = Self::sequence(self.epoch, self.first);
        let stamp = stamp(self.producer, self.epoch, first);
        (stamp, batch(stamp, self.messages, self.tag))
    }
}

/// The log: plain batches with their offsets. The index of each is its place.
#[derive(Debug, Default)]
struct Model {
    log: Vec<(Plain, u64)>,
    committed: usize,
}

impl Model {
    fn end_offset(&self) -> u64 {
        let last = self.log.last();
        last.map_or(0, |(batch, offset)| offset + u64::from(batch.messages))
    }

    /// Any producer of the model may have been evicted, so nothing proves that an old batch is stored.
    fn judge(&self, sent: &Plain) -> Option<Judgement> {
        Some(self.compare(sent)).filter(|found| *found != TOO_OLD)
    }

    fn compare(&self, sent: &Plain) -> Judgement {
        let own = self.log.iter().filter(|(b, _)| b.producer == sent.producer);
        let own: Vec<_> = own.collect();
        let Some((last, _)) = own.last() else {
            return Judgement::New;
        };
        let refused = Judgement::Refused;
        if sent.epoch < last.epoch {
            return refused(ProducerRefusal::Fenced { epoch: last.epoch });
        }
        if sent.epoch > last.epoch {
            return match sent.first {
                0 => Judgement::New,
                _ => refused(ProducerRefusal::Gap { expected: 0 }),
            };
        }
        let epoch: Vec<_> = own.iter().filter(|(b, _)| b.epoch == sent.epoch).collect();
        let kept = &epoch[epoch.len().saturating_sub(REMEMBERED_BATCHES)..];
        let same = kept
            .iter()
            .find(|(b, _)| (b.first, b.messages) == (sent.first, sent.messages));
        if let Some((found, offset)) = same {
            return match found.tag == sent.tag {
                true => Judgement::Repeat(StoredBefore {
                    base_offset: *offset,
                    stamp_us: stamp_of(*offset),
                }),
                false => refused(ProducerRefusal::Reused),
            };
        }
        if sent.first == last.end() {
            return Judgement::New;
        }
        let expected = Plain::sequence(sent.epoch, last.end());
        refused(if sent.first > last.end() {
            ProducerRefusal::Gap { expected }
        } else if sent.end() <= kept[0].0.first {
            ProducerRefusal::Forgotten
        } else {
            ProducerRefusal::Reused
        })
    }
}

fn stamp_of(offset: u64) -> u64 {
    1_000 + offset
}

#[derive(Debug, Clone)]
enum Step {
    /// So many batches one after the other, each following on.
    Burst(u64, u32),
    /// The batch so many back again.
    Again(prop::sample::Index),
    /// Its sequences with other messages.
    Other(prop::sample::Index),
    /// Anything.
    Any {
        producer: u64,
        epoch: u16,
        first: u64,
        messages: u32,
    },
    /// Of the next epoch, from there on.
    Next(u64, u64),
    Commit(prop::sample::Index),
    Truncate(prop::sample::Index),
    /// Saved, and found again from what was saved and the log behind.
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    let index = any::<prop::sample::Index>;
    prop_oneof![
        4 => (0..3u64, 1..40u32).prop_map(|(producer, count)| Step::Burst(producer, count)),
        4 => index().prop_map(Step::Again),
        1 => index().prop_map(Step::Other),
        4 => (0..4u64, 0..3u16, 0..60u64, 1..4u32).prop_map(|(producer, epoch, first, messages)| {
            Step::Any { producer, epoch, first, messages }
        }),
        1 => (0..3u64, 0..2u64).prop_map(|(producer, first)| Step::Next(producer, first)),
        3 => index().prop_map(Step::Commit),
        1 => index().prop_map(Step::Truncate),
        1 => Just(Step::Reopen),
    ]
}

struct Run {
    table: ProducerTable,
    model: Model,
    stored: Vec<StampedBatch>,
}

impl Run {
    fn send(&mut self, sent: Plain) {
        let (stamp, batch) = sent.build();
        let judged = self.table.judge(stamp, &batch);
        assert_eq!(judged, self.model.judge(&sent), "{sent:?}");
        // What is committed may reach further back, and not know yet of a later epoch: what it says is true all the same.
        match self.table.judge_by_committed(stamp, &batch) {
            None => {}
            Some(Judgement::Repeat(stored)) => {
                assert!(self.model.log.contains(&(sent, stored.base_offset)));
            }
            Some(_) => assert!(
                matches!(judged, None | Some(Judgement::Refused(_))),
                "{sent:?}"
            ),
        }
        if judged == Some(Judgement::New) {
            let offset = self.model.end_offset();
            let stored = batch.stamp(offset, stamp_of(offset)).expect("no overflow");
            self.table.record(self.model.log.len() as u64, &stored);
            self.model.log.push((sent, offset));
            self.stored.push(stored);
        }
    }

    fn last_of(&self, producer: u64) -> Option<Plain> {
        let own = self.model.log.iter().rev();
        own.map(|(b, _)| *b).find(|b| b.producer == producer)
    }

    fn next_of(&self, producer: u64) -> Plain {
        let last = self.last_of(producer);
        Plain {
            producer,
            epoch: last.map_or(0, |last| last.epoch),
            first: last.map_or(0, |last| last.end()),
            messages: 1,
            tag: 0,
        }
    }

    fn take(&mut self, step: &Step) {
        let len = self.model.log.len();
        match step {
            Step::Burst(producer, count) => {
                for _ in 0..*count {
                    self.send(self.next_of(*producer));
                }
            }
            Step::Again(at) if len > 0 => self.send(self.model.log[at.index(len)].0),
            Step::Other(at) if len > 0 => {
                let (batch, _) = self.model.log[at.index(len)];
                self.send(Plain { tag: 1, ..batch });
            }
            Step::Any {
                producer,
                epoch,
                first,
                messages,
            } => self.send(Plain {
                producer: *producer,
                epoch: *epoch,
                first: *first,
                messages: *messages,
                tag: 0,
            }),
            Step::Next(producer, first) => {
                let next = self.next_of(*producer);
                self.send(Plain {
                    epoch: next.epoch + 1,
                    first: *first,
                    ..next
                });
            }
            Step::Commit(at) if len > self.model.committed => {
                self.model.committed += 1 + at.index(len - self.model.committed);
                self.table.commit(at_entry(self.model.committed));
            }
            Step::Truncate(at) => {
                let kept = self.model.committed + at.index(len - self.model.committed + 1);
                self.model.log.truncate(kept);
                self.stored.truncate(kept);
                self.table.truncate(kept as u64);
            }
            Step::Reopen => self.reopen(),
            _ => {}
        }
    }

    fn reopen(&mut self) {
        let saved = encode(GROUP, ClusterMark::default(), self.table.committed());
        let mut found = begun_anywhere();
        if !saved.is_empty() {
            validate(&saved).expect("it was just written");
            let read = decode(GROUP, ClusterMark::default(), saved).expect("it was just written");
            assert_eq!(&read, self.table.committed());
            found.replace_committed_unless_older(read);
        }
        // What the saved table has is passed over.
        for (index, batch) in (0..).zip(&self.stored) {
            found.record(index, batch);
        }
        self.table = found;
    }
}

/// A table that takes an unknown producer's batch whatever its sequence, as the model does.
fn begun_anywhere() -> ProducerTable {
    let mut table = ProducerTable::default();
    table.assume_all_evicted();
    table
}

/// The last of so many entries.
fn at_entry(count: usize) -> LogPos {
    at(count as u64 - 1)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn every_batch_is_judged_as_the_whole_log_says(steps in prop::collection::vec(step(), 1..40)) {
        let mut run = Run {
            table: begun_anywhere(),
            model: Model::default(),
            stored: Vec::new(),
        };
        steps.iter().for_each(|step| run.take(step));
    }
}

/// Stores a batch as the log's entry `index`, at that offset, and commits it.
fn store(table: &mut ProducerTable, index: u64, stamp: ProducerStamp, stamp_us: u64) {
    let stored = batch(stamp, 1, 0)
        .stamp(index, stamp_us)
        .expect("no overflow");
    table.record(index, &stored);
    table.commit(at(index));
}

fn knows(table: &ProducerTable, producer: u64) -> bool {
    let first = stamp(producer, 0, 0);
    table.judge(first, &batch(first, 1, 0)) != Some(Judgement::New)
}

#[test]
fn a_producer_is_forgotten_after_its_time_but_not_because_a_clock_jumps() {
    let mut table = ProducerTable::default();
    store(&mut table, 0, stamp(1, 0, 0), 1_000);
    let years = 20 * 365 * 24 * 3600 * 1_000_000;
    store(&mut table, 1, stamp(2, 0, 0), years);
    assert!(knows(&table, 1), "the clock jumped: an hour has passed");
    let steps = PRODUCER_EXPIRY_US / MAX_CLOCK_STEP_US;
    for n in 1..steps {
        assert!(knows(&table, 1), "after {n} hours");
        let sequence = u32::try_from(n).expect("few");
        store(
            &mut table,
            1 + n,
            stamp(2, 0, sequence),
            years + n * MAX_CLOCK_STEP_US,
        );
    }
    assert!(!knows(&table, 1));
    assert!(knows(&table, 2));
}

#[test]
fn a_new_producer_begins_at_0_and_one_that_may_be_forgotten_where_it_is() {
    let mut table = ProducerTable::default();
    let judge = |table: &ProducerTable, producer, first_sequence| {
        let stamp = stamp(producer, 0, first_sequence);
        let judged = table.judge(stamp, &batch(stamp, 1, 0));
        judged.expect("the producer is unknown")
    };
    let missing = Judgement::Refused(ProducerRefusal::Gap { expected: 0 });
    assert_eq!(judge(&table, 5, 3), missing, "it overtook the first ones");
    assert_eq!(judge(&table, 5, 0), Judgement::New);
    store(&mut table, 0, stamp(5, 0, 0), 0);
    for n in 1..=PRODUCER_EXPIRY_US / MAX_CLOCK_STEP_US {
        let sequence = u32::try_from(n - 1).expect("few");
        store(&mut table, n, stamp(9, 0, sequence), n * MAX_CLOCK_STEP_US);
    }
    for table in [&table, &{
        let mut found = ProducerTable::default();
        found.replace_committed_unless_older(
            decode(
                GROUP,
                ClusterMark::default(),
                encode(GROUP, ClusterMark::default(), table.committed()),
            )
            .expect("sound"),
        );
        found
    }] {
        assert_eq!(judge(table, 5, 1), Judgement::New, "it was forgotten");
        assert_eq!(judge(table, 6, 1), missing, "nobody like it was");
    }
}

#[test]
fn an_old_batch_is_reported_as_stored_only_if_its_producer_was_never_evicted() {
    let judge = |table: &ProducerTable, sequence| {
        let old = stamp(1, 0, sequence);
        table.judge(old, &batch(old, 1, 0))
    };
    let mut table = ProducerTable::default();
    for sequence in 0..40 {
        store(&mut table, sequence.into(), stamp(1, 0, sequence), 0);
    }
    assert_eq!(judge(&table, 3), Some(TOO_OLD));
    assert_eq!(judge(&table, MAX_SEQUENCE - 3), None, "it never got there");

    let mut table = begun_anywhere();
    store(&mut table, 0, stamp(1, 0, 10), 0);
    assert_eq!(judge(&table, 3), None);
}

#[test]
fn memory_is_bounded_and_who_wrote_last_longest_ago_goes_first() {
    let mut table = ProducerTable::default();
    let many = 8_000;
    for producer in 0..many {
        store(&mut table, producer, stamp(producer, 0, 0), producer);
    }
    let kept = table.len() as u64;
    assert!(kept > 3_000 && kept < many, "{kept}");
    assert!(!knows(&table, many - kept - 1));
    assert!(knows(&table, many - kept));
    let saved = encode(GROUP, ClusterMark::default(), table.committed());
    assert!(
        saved.len() <= MAX_PRODUCER_TABLE_BYTES + 4_096,
        "{}",
        saved.len()
    );
}

fn append_limit(table: &mut ProducerTable, index: u64, max: u32) {
    let entry = table.limit_entry(NonZeroU32::new(max).expect("not 0"));
    table.record_control(index, &ControlKind::Void(entry.expect("it is due")));
}

#[test]
fn a_limit_applies_from_its_entry_on_and_survives_a_save() {
    let mut table = ProducerTable::default();
    let record = |table: &mut ProducerTable, index| {
        let stored = batch(stamp(index, 0, 0), 1, 0).stamp(index, 0);
        table.record(index, &stored.expect("no overflow"));
    };
    (0..4_000).for_each(|index| record(&mut table, index));
    append_limit(&mut table, 4_000, 2);
    table.truncate(4_000);
    append_limit(&mut table, 4_000, 100_000);
    assert_eq!(
        table.limit_entry(NonZeroU32::new(100_000).expect("not 0")),
        None
    );
    (4_001..8_000).for_each(|index| record(&mut table, index));
    table.commit(at(7_999));
    // The old rule holds 3,640 producers of one batch.
    assert_eq!((table.len(), table.eviction_count), (3_640 + 3_999, 360));

    for index in 8_000..101_000 {
        store(&mut table, index, stamp(index, 0, 0), 0);
    }
    assert_eq!((table.len(), table.eviction_count), (100_000, 999));
    let saved = encode(GROUP, ClusterMark::default(), table.committed());
    let read = decode(GROUP, ClusterMark::default(), saved).expect("it was just written");
    assert!(&read == table.committed());

    append_limit(&mut table, 101_000, 2);
    table.commit(at(101_000));
    assert_eq!(table.len(), 2);
    assert!(knows(&table, 100_998) && !knows(&table, 100_997));
}

#[test]
fn a_table_of_another_group_or_with_nonsense_in_it_is_refused() {
    let mut table = ProducerTable::default();
    store(&mut table, 0, stamp(1, 0, 0), 1);
    let saved = encode(GROUP, ClusterMark::default(), table.committed());
    assert!(decode(GROUP + 1, ClusterMark::default(), saved.clone()).is_err());
    let (own, other) = (ClusterMark(1), ClusterMark(2));
    let marked = encode(GROUP, own, table.committed());
    assert!(decode(GROUP, own, marked.clone()).is_ok());
    assert!(matches!(
        decode(GROUP, other, marked),
        Err(super::record::TableError::OtherCluster)
    ));
    assert!(decode(GROUP, own, saved.clone()).is_ok(), "an old node's");
    // The first six bytes are versions and a length.
    for at in 6..saved.len() {
        let mut bad = saved.to_vec();
        bad[at] ^= 1;
        assert!(
            decode(GROUP, ClusterMark::default(), Bytes::from(bad)).is_err(),
            "byte {at}"
        );
    }
    assert!(validate(&Bytes::new()).is_ok());
}
