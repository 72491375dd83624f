//! Exhausted messages that a queue keeps, and their retry.

use super::*;

const KEEPING: QueueRules = QueueRules {
    lock_us: 1,
    delivery_limit: 1,
    max_in_flight: 100,
    renews: true,
    has_dead_letters: false,
    max_state_bytes: 16 << 20,
    counts_dropped: true,
    limits_unfinished: true,
    backoff_ms: Vec::new(),
    pauses_abandoned: true,
    keeps_exhausted: true,
    trims_kept: false,
};

/// One queue, whose first failure exhausts a message.
struct Keeper {
    state: QueuesState,
    rules: QueueRules,
}

impl Keeper {
    fn new(is_ordered: bool) -> Self {
        let mut this = Self {
            state: QueuesState::default(),
            rules: KEEPING,
        };
        this.apply(open());
        this.apply(QueueChange::SetOrder(SetOrder { is_ordered }));
        this
    }

    fn apply(&mut self, change: QueueChange) -> EditOutcome {
        let command = QueueCommand {
            rules: self.rules.clone(),
            ..command(1, change)
        };
        let outcome = self.state.apply(&command).remove(0);
        assert_eq!(outcome.refusal, None);
        outcome
    }

    fn queue(&self) -> &Queue {
        self.state.queue(GROUP, 1).unwrap()
    }

    /// Returns whether the message was delivered.
    fn work(&mut self, offset: u64, key: u64, verdict: AckKind) -> bool {
        let mut change = claim(1, offset, offset + 1);
        if let QueueChange::Claim(claim) = &mut change {
            (claim.generation, claim.keys) = (self.queue().generation, vec![(offset, key)]);
        }
        let is_delivered = !self.apply(change).acquired.is_empty();
        if is_delivered {
            self.apply(ack(1, offset, offset + 1, verdict));
        }
        is_delivered
    }

    /// Returns the offsets that are then available.
    fn retry(&mut self, begins: bool) -> Vec<u64> {
        self.apply(QueueChange::Retry(RetryKept { begins }));
        let queue = self.queue();
        let offsets = queue.available().flat_map(|(offsets, _)| offsets);
        offsets.collect()
    }

    fn kept(&self) -> u64 {
        self.queue().kept.count(0..u64::MAX)
    }
}

#[test]
fn a_million_kept_messages_take_no_room_and_little_memory() {
    const END: u64 = 2_000_000;
    let mut keeper = Keeper::new(false);
    for from in (0..END).step_by(100) {
        assert!(!keeper.apply(claim(1, from, from + 100)).acquired.is_empty());
        let mut change = ack(1, from, from + 1, AckKind::Release);
        if let QueueChange::Acknowledge(acks) = &mut change {
            acks.runs.extend((from + 1..from + 100).map(|from| AckRun {
                from,
                to: from + 1,
                kind: [AckKind::Release, AckKind::Accept][from as usize % 2],
            }));
        }
        keeper.apply(change);
    }
    let queue = keeper.queue();
    assert_eq!((queue.start, queue.room(&KEEPING)), (END, 100));
    assert_eq!((keeper.kept(), queue.dropped), (END / 2, 0));
    let snapshot = keeper.state.snapshot();
    assert!(snapshot.len() < 600_000, "{}", snapshot.len());
    assert_eq!(QueuesState::restore(snapshot).unwrap(), keeper.state);

    let portion = Vec::from_iter((0..100).step_by(2));
    assert_eq!(keeper.retry(true), portion);
    assert_eq!(keeper.retry(false), portion);
    assert!(keeper.work(END, 0, AckKind::Accept));
    for offset in portion {
        assert!(keeper.work(offset, 0, AckKind::Accept));
    }
    assert_eq!(keeper.retry(false), Vec::from_iter((100..200).step_by(2)));
}

#[test]
fn a_kept_message_holds_only_its_own_key_until_the_retry_has_passed() {
    let (mut keeper, [a, b]) = (Keeper::new(true), [7, 8]);
    assert!(keeper.work(0, a, AckKind::Release));
    for offset in 1..200 {
        assert!(!keeper.work(offset, a, AckKind::Accept));
    }
    assert!(keeper.work(200, b, AckKind::Accept));
    let generation = keeper.queue().generation;
    assert_eq!(keeper.retry(true), Vec::from_iter(0..50));
    assert!(keeper.queue().generation > generation);
    assert!(!keeper.work(201, a, AckKind::Accept));
    let mut delivered = Vec::new();
    while keeper.kept() > 0 {
        for offset in keeper.retry(false) {
            assert!(keeper.work(offset, a, AckKind::Accept));
            delivered.push(offset);
        }
    }
    // The last offset is as if it had never been claimed.
    assert_eq!(delivered, Vec::from_iter(0..200));
    assert!(keeper.work(201, a, AckKind::Accept));
    assert_eq!(keeper.queue().kept, Kept::default());
}

#[test]
fn a_trim_counts_kept_messages_and_frees_their_keys() {
    let mut keeper = Keeper::new(true);
    keeper.work(0, 7, AckKind::Release);
    keeper.work(1, 7, AckKind::Accept);
    keeper.work(2, 8, AckKind::Accept);
    assert_eq!(keeper.queue().first_needed(), 0);
    keeper.apply(QueueChange::Trim(TrimQueue { log_start: 1 }));
    assert_eq!((keeper.queue().dropped, keeper.queue().trimmed), (1, 0));
    assert_eq!(keeper.retry(false), [1]);
    assert!(keeper.work(1, 7, AckKind::Accept));
}

#[test]
fn retention_that_passes_kept_messages_in_steps_stops_no_worker() {
    let mut keeper = Keeper::new(true);
    for offset in 0..10 {
        keeper.work(offset, offset + 1, AckKind::Release);
    }
    for log_start in [2, 5] {
        keeper.apply(QueueChange::Trim(TrimQueue { log_start }));
    }
    assert_eq!((keeper.queue().dropped, keeper.queue().trimmed), (5, 0));
    keeper.retry(false);
    assert_eq!((keeper.queue().next_offset(), keeper.kept()), (5, 0));
}

#[test]
fn a_message_that_cannot_be_kept_is_delivered_again_after_a_pause() {
    let mut keeper = Keeper::new(true);
    keeper.rules.max_state_bytes = 4096;
    let mut offset = 0;
    while keeper.kept() == offset {
        assert!(keeper.work(offset, offset + 1, AckKind::Release));
        offset += 1;
    }
    assert!((4096..4200).contains(&keeper.state.kept_bytes()));
    assert!(!keeper.work(offset - 1, offset, AckKind::Accept));
    keeper.apply(QueueChange::EndPauses(EndPauses {}));
    assert!(keeper.work(offset - 1, offset, AckKind::Accept));
    assert_eq!(keeper.queue().dropped, 0);
}

#[test]
fn kept_messages_travel_with_their_queue_as_far_as_its_log() {
    let mut keeper = Keeper::new(false);
    for offset in 0..3 {
        keeper.work(offset, 0, AckKind::Release);
    }
    let exported = keeper.queue().clone().export();
    let needed = Queue::needed_feature(&exported);
    assert_eq!(needed, Some(crate::version::KEPT_JOBS));
    let queue: Queue = imprint_proto::envelope::decode_checked(exported).unwrap();
    assert_eq!(queue.detached(2).kept.count(0..u64::MAX), 2);
}

#[test]
fn a_snapshot_keeps_the_size_of_the_partitions_that_no_worker_has_begun() {
    let mut state = QueuesState::default();
    let mut apply = |group: &str, partition_id, change| {
        let edits = vec![QueueEdit {
            partition_id,
            change,
        }];
        state.apply(&QueueCommand {
            group: group.into(),
            now_us: 0,
            rules: KEEPING,
            origin: None,
            edits,
        });
        assert_eq!(QueuesState::from_record(state.record().clone()), state);
        state.record().clone()
    };
    let expect = |start, renews| {
        let starts = Some([(7, Some(start)), (8, Some(start)), (9, None)].into());
        QueueChange::Expect(ExpectWorkers { starts, renews })
    };
    apply("q", None, expect(3, false));
    assert_eq!(
        apply("q", None, expect(5, true)).unbegun["q"],
        [(7, 3), (8, 3)].into()
    );
    let put = PutQueue {
        queue: Queue::new("t", 0, 6),
        replaces: false,
        first_partition_id: None,
        reaches_back: true,
    };
    let record = apply("q", Some(7), QueueChange::Put(put));
    assert_eq!(
        (
            record.groups["q"].queues[&7].start,
            record.unbegun["q"].len()
        ),
        (3, 1)
    );
    apply("q", None, QueueChange::Delete(DeleteQueue::ANY));
    assert!(apply("q", None, expect(5, true)).unbegun.is_empty());
    assert_eq!(
        apply("q", None, expect(5, false)).unbegun["q"],
        [(7, 5), (8, 5)].into()
    );
}
