//! The queue's checker allows what lost replies explain, and nothing else.

use imprint_cluster_tests::deliveries::Action::{self, Accept, Reject, Release, Renew};
use imprint_cluster_tests::deliveries::Answer::{self, Confirmed, Failed, NotHeld, Unknown};
use imprint_cluster_tests::deliveries::Violation::{self, *};
use imprint_cluster_tests::deliveries::{DeadLetter, Deliveries, Delivery, Successor, Totals};

const OFFSET: u64 = 7;
const LOCK_MS: u64 = 1000;
const LIMIT: u32 = 3;
/// How long each call takes.
const CALL_MS: u64 = 10;

/// The history of one message.
struct History(Deliveries);

impl History {
    /// `a` asked for it at 0 ms.
    fn held_by_a() -> Self {
        let mut history = Self(Deliveries::new(LOCK_MS, LIMIT));
        history.deliver("a", 1, 0).unwrap();
        history
    }

    /// `a` acknowledged it at 100 ms.
    fn after(action: Action, answer: Answer) -> Self {
        let mut history = Self::held_by_a();
        history.ack("a", action, answer, 100).unwrap();
        history
    }

    fn deliver(&mut self, member: &str, count: u32, at: u64) -> Result<(), Violation> {
        let delivery = Delivery {
            member: member.into(),
            count,
            asked_at: at,
            received_at: at + CALL_MS,
        };
        self.0.delivered(OFFSET, delivery)
    }

    fn ack(&mut self, by: &str, action: Action, answer: Answer, at: u64) -> Result<(), Violation> {
        let id = self.0.acknowledging(by, &[OFFSET], action, at);
        self.0.answered(id, answer, at + CALL_MS)
    }

    fn dead(mut self, count: u32) -> Self {
        let is_copy = true;
        self.0.dead_letter(OFFSET, DeadLetter { count, is_copy });
        self
    }

    /// The next message with its key arrives.
    fn follow(&mut self, received_at: u64, may_be_removed: bool) -> Result<(), Violation> {
        let successor = Successor {
            offset: OFFSET + 1,
            received_at,
            may_be_removed,
        };
        self.0.followed(OFFSET, successor)
    }

    fn finish(mut self, totals: [u64; 3]) -> Result<(), Violation> {
        self.0.finished(OFFSET);
        self.audit(totals)
    }

    fn audit(&self, [accepted, rejected, exhausted]: [u64; 3]) -> Result<(), Violation> {
        self.0.audit(Totals {
            accepted,
            rejected,
            exhausted,
        })
    }
}

const ACCEPTED: [u64; 3] = [1, 0, 0];
const REJECTED: [u64; 3] = [0, 1, 0];
const EXHAUSTED: [u64; 3] = [0, 0, 1];

#[test]
fn only_a_confirmed_verdict_forbids_another_delivery() {
    for action in [Accept, Reject] {
        let again = History::after(action, Confirmed).deliver("b", 2, 200);
        assert_eq!(again, Err(DeliveredAgain(OFFSET, action)));
        assert_eq!(History::after(action, Unknown).deliver("b", 2, 200), Ok(()));
    }
    let released = History::after(Release, Confirmed).deliver("b", 2, 200);
    assert_eq!(released, Ok(()));
}

#[test]
fn a_slow_reply_may_bring_an_earlier_delivery_after_the_verdict() {
    let mut history = History(Deliveries::new(LOCK_MS, LIMIT));
    history.deliver("b", 2, 1500).unwrap();
    history.ack("b", Accept, Confirmed, 1600).unwrap();
    let slow = Delivery {
        member: "a".into(),
        count: 1,
        asked_at: 0,
        received_at: 2000,
    };
    assert_eq!(history.0.delivered(OFFSET, slow), Ok(()));
}

#[test]
fn delivery_counts_rise_up_to_the_limit_and_may_skip() {
    for count in [0, 1, LIMIT + 1] {
        let again = History::held_by_a().deliver("b", count, 2000);
        assert_eq!(again, Err(DeliveryCount(OFFSET, count)));
    }
    let mut history = History::held_by_a();
    history.deliver("b", 3, 2000).unwrap();
    assert_eq!(history.deliver("c", 2, 4000), Err(DeliveryCount(OFFSET, 2)));
}

#[test]
fn a_lock_lasts_from_the_request_or_the_last_confirmed_renewal() {
    let locked = Err(DeliveredWhileLocked(OFFSET, "a".into()));
    assert_eq!(History::held_by_a().deliver("b", 2, 900), locked);
    assert_eq!(History::held_by_a().deliver("b", 2, 1000), Ok(()));
    assert_eq!(
        History::after(Renew, Confirmed).deliver("b", 2, 1050),
        locked
    );
    assert_eq!(History::after(Renew, Unknown).deliver("b", 2, 1050), Ok(()));
    assert_eq!(History::after(Release, Failed).deliver("b", 2, 900), locked);
    let mut history = History::held_by_a();
    history.0.may_leave("a");
    assert_eq!(history.deliver("b", 2, 100), Ok(()));
}

#[test]
fn a_member_that_leaves_causes_a_pause_from_the_second_delivery_on() {
    let mut history = History(Deliveries::new(LOCK_MS, LIMIT).with_backoff(vec![500]));
    history.0.may_leave("a");
    history.deliver("a", 1, 0).unwrap();
    history.deliver("a", 2, 100).unwrap();
    assert_eq!(
        history.deliver("b", 3, 200),
        Err(DeliveredEarly(OFFSET, 600))
    );
    assert_eq!(history.deliver("b", 3, 600), Ok(()));
}

#[test]
fn only_a_possible_holder_gets_a_confirmation() {
    let unheld = |member: &str, action| Err(ConfirmedUnheld(OFFSET, member.into(), action));
    let stranger = History::held_by_a().ack("b", Release, Confirmed, 2000);
    assert_eq!(stranger, unheld("b", Release));
    let twice = History::after(Accept, Confirmed).ack("a", Reject, Confirmed, 200);
    assert_eq!(twice, unheld("a", Reject));
    // Once the lock of `b` has expired, a lost reply may have given the message to `a` again.
    for (at, result) in [(1600, unheld("a", Accept)), (3000, Ok(()))] {
        let mut history = History::held_by_a();
        history.deliver("b", 2, 1500).unwrap();
        assert_eq!(history.ack("a", Accept, Confirmed, at), result);
    }
}

#[test]
fn a_holder_is_refused_only_late_or_together_with_another_message() {
    let early = History::held_by_a().ack("a", Accept, NotHeld, 500);
    assert_eq!(early, Err(HolderRefused(vec![OFFSET], "a".into())));
    assert_eq!(History::held_by_a().ack("a", Accept, NotHeld, 1000), Ok(()));
    let History(mut all) = History::held_by_a();
    let together = all.acknowledging("a", &[OFFSET, OFFSET + 1], Accept, 500);
    assert_eq!(all.answered(together, NotHeld, 510), Ok(()));
}

#[test]
fn a_finished_message_needs_a_possible_acceptance_or_a_dead_letter() {
    assert_eq!(History::after(Accept, Confirmed).finish(ACCEPTED), Ok(()));
    assert_eq!(History::after(Accept, Unknown).finish(ACCEPTED), Ok(()));
    assert_eq!(History::held_by_a().dead(LIMIT).finish(EXHAUSTED), Ok(()));
    let refused = History::after(Accept, Failed).finish(ACCEPTED);
    assert_eq!(refused, Err(Lost(OFFSET)));
    let mut history = History::held_by_a();
    history.ack("stranger", Accept, Unknown, 100).unwrap();
    assert_eq!(history.finish(ACCEPTED), Err(Lost(OFFSET)));
}

#[test]
fn a_trimmed_message_needs_a_dead_letter_only_if_it_was_rejected() {
    assert_eq!(History::held_by_a().audit([0; 3]), Ok(()));
    let rejected = History::after(Reject, Confirmed).audit(REJECTED);
    assert_eq!(rejected, Err(RejectedWithoutDeadLetter(OFFSET)));
}

#[test]
fn a_dead_letter_needs_a_reason_the_last_count_and_a_copy() {
    let rejected = || History::after(Reject, Confirmed);
    assert_eq!(rejected().dead(1).dead(1).finish(REJECTED), Ok(()));
    let accepted = History::after(Accept, Confirmed).dead(LIMIT);
    assert_eq!(accepted.finish(ACCEPTED), Err(FalseDeadLetter(OFFSET)));
    let early = History::held_by_a().dead(LIMIT - 1).finish(EXHAUSTED);
    assert_eq!(early, Err(FalseDeadLetter(OFFSET)));
    assert_eq!(
        rejected().dead(0).finish(REJECTED),
        Err(DeliveryCount(OFFSET, 0))
    );
    let (mut history, count, is_copy) = (rejected(), 1, false);
    history.0.dead_letter(OFFSET, DeadLetter { count, is_copy });
    assert_eq!(history.finish(REJECTED), Err(DeadLetterWithoutCopy(OFFSET)));
}

#[test]
fn the_totals_count_each_message_once() {
    let twice = History::after(Accept, Confirmed).finish([2, 0, 0]);
    assert_eq!(twice, Err(Total("accepted", 2, 1, 1)));
    let mixed_up = History::after(Reject, Confirmed).dead(1).finish(EXHAUSTED);
    assert_eq!(mixed_up, Err(Total("rejected", 0, 1, 1)));
}

#[test]
fn a_retry_comes_only_after_the_backoff() {
    let delivery = |count, at| Delivery {
        member: "a".into(),
        count,
        asked_at: at,
        received_at: at,
    };
    let mut deliveries = Deliveries::new(1000, 5).with_backoff(vec![500]);
    deliveries.delivered(0, delivery(1, 0)).unwrap();
    deliveries.acknowledging("a", &[0], Release, 100);
    assert_eq!(
        deliveries.delivered(0, delivery(2, 599)),
        Err(DeliveredEarly(0, 600))
    );
    deliveries.delivered(0, delivery(2, 600)).unwrap();
}

const OUT_OF_ORDER: Result<(), Violation> = Err(OutOfOrder(OFFSET + 1, OFFSET));

#[test]
fn a_successor_needs_an_acceptance_that_may_have_taken_effect() {
    for (action, answer, expected) in [
        (Accept, Confirmed, Ok(())),
        (Accept, Unknown, Ok(())),
        (Accept, Failed, OUT_OF_ORDER),
        (Release, Confirmed, OUT_OF_ORDER),
    ] {
        let mut history = History::after(action, answer);
        history.follow(2000, false).unwrap();
        let totals = [expected.is_ok().into(), 0, 0];
        assert_eq!(history.audit(totals), expected, "{action:?} {answer:?}");
    }
}

#[test]
fn a_removed_message_blocks_its_successor_only_while_it_is_unfinished() {
    assert_eq!(History::held_by_a().follow(500, true), OUT_OF_ORDER);
    let expired = || {
        let mut history = History::held_by_a();
        history.follow(2000, true).unwrap();
        history
    };
    assert_eq!(expired().audit([0; 3]), Ok(()));
    assert_eq!(expired().deliver("b", 2, 2001), OUT_OF_ORDER);
    assert_eq!(expired().ack("a", Renew, Confirmed, 2001), OUT_OF_ORDER);
    // That delivery may have come before the successor's.
    let mut late_reply = History::after(Release, Confirmed);
    late_reply.0.may_leave("b");
    late_reply.follow(2000, true).unwrap();
    assert_eq!(late_reply.deliver("b", 2, 1995), Ok(()));
}

#[test]
fn a_successor_waits_for_the_dead_letter() {
    for (stored_at, expected) in [(200, Ok(())), (201, OUT_OF_ORDER)] {
        let mut history = History::after(Reject, Confirmed).dead(1);
        history.follow(200, false).unwrap();
        history.0.dead_letter_stored(OFFSET, stored_at);
        assert_eq!(history.finish(REJECTED), expected);
    }
}
