//! The rules that a running cluster rarely reaches.

use super::*;
use imprint_proto::envelope;

#[derive(Default)]
struct Coordinator(TransactionsState, u64);

impl Coordinator {
    /// Also checks that a refusal changes nothing, and that a snapshot restores the same state.
    fn apply(&mut self, action: Action) -> Result<ProducerEpoch, &'static str> {
        self.1 += 1;
        let command = TransactionCommand {
            id: "t".into(),
            action,
            term: 1,
            spare_producer_id: Some(self.1),
            marked: None,
            max_state_bytes: None,
        };
        let before = self.0.clone();
        let result = self.0.apply(&command, self.1);
        assert!(result.is_ok() || self.0 == before);
        let snapshot = envelope::decode(envelope::encode(self.0.record())).unwrap();
        assert_eq!(TransactionsState::from_record(snapshot), self.0);
        result.map_err(|failure| failure.reason_name())
    }

    fn latest(&self) -> &Transaction {
        self.0.get("t").unwrap()
    }

    fn complete(&mut self) {
        let (producer_id, number) = self.latest().unmarked().unwrap();
        self.apply(Action::Complete(Complete {
            producer_id,
            number,
        }))
        .unwrap();
    }
}

fn init(token: u64, producer: Option<ProducerEpoch>) -> Action {
    Action::Init(Init {
        timeout_ms: 1000,
        token,
        producer,
    })
}

fn add(producer: ProducerEpoch, partitions: u32, kafka_connection: Option<u64>) -> Action {
    let participants = (0..partitions).map(|partition| {
        (
            u64::from(partition),
            Participant {
                topic: "a".into(),
                partition,
            },
        )
    });
    Action::Add(AddParticipants {
        producer,
        participants: participants.collect(),
        kafka_connection,
    })
}

fn commit(producer: ProducerEpoch, kafka_connection: Option<u64>) -> Action {
    Action::End(End {
        producer,
        commit: true,
        kafka_connection,
    })
}

#[test]
fn the_producer_id_changes_when_its_epochs_are_used_up() {
    let mut coordinator = Coordinator::default();
    let last = ProducerEpoch {
        epoch: 32_766,
        ..coordinator.apply(init(0, None)).unwrap()
    };
    let mut record = coordinator.0.record().clone();
    record.ids.get_mut("t").unwrap().producer = last;
    coordinator.0 = TransactionsState::from_record(record);

    coordinator.apply(add(last, 1, None)).unwrap();
    let next = coordinator.apply(commit(last, None)).unwrap();
    assert!(next.id != last.id && next.epoch == 0);
    assert_eq!(coordinator.apply(commit(last, None)), Ok(next));
    assert_eq!(
        coordinator.0.of_producer(last.id).unwrap().marker,
        ProducerEpoch {
            epoch: 32_767,
            ..last
        }
    );
    assert_eq!(
        coordinator.apply(add(next, 1, None)),
        Err("CONCURRENT_TRANSACTION")
    );
    coordinator.complete();
    assert!(coordinator.0.of_producer(last.id).is_none());
    assert_eq!(
        coordinator.apply(add(next, 10_001, None)),
        Err("TRANSACTION_LIMIT")
    );
    assert_eq!(coordinator.apply(add(next, 1, None)), Ok(next));
}

#[test]
fn a_retried_init_does_not_fence_and_a_fenced_producer_cannot_return() {
    let mut coordinator = Coordinator::default();
    let first = coordinator.apply(init(7, None)).unwrap();
    assert_eq!(coordinator.apply(init(7, None)), Ok(first));
    let raised = coordinator.apply(init(0, Some(first))).unwrap();
    assert_eq!(raised.epoch, 1);
    assert_eq!(coordinator.apply(init(0, Some(first))), Ok(raised));
    coordinator.apply(init(8, None)).unwrap();
    assert_eq!(
        coordinator.apply(init(0, Some(raised))),
        Err("PRODUCER_FENCED")
    );
}

#[test]
fn a_kafka_end_from_an_older_connection_is_refused() {
    let mut coordinator = Coordinator::default();
    let producer = coordinator.apply(init(0, None)).unwrap();
    coordinator.apply(add(producer, 1, Some(5))).unwrap();
    assert_eq!(coordinator.apply(commit(producer, Some(4))), Err("STALE"));
    assert_eq!(coordinator.apply(commit(producer, Some(6))), Ok(producer));
}

#[test]
fn only_an_idle_id_expires() {
    let mut coordinator = Coordinator::default();
    let expire = |coordinator: &Coordinator| {
        Action::Expire(Expire {
            updated_us: coordinator.latest().updated_us,
        })
    };
    let producer = coordinator.apply(init(0, None)).unwrap();
    coordinator.apply(add(producer, 1, None)).unwrap();
    let early = expire(&coordinator);
    assert_eq!(coordinator.apply(early.clone()), Err("STALE"));
    coordinator.apply(commit(producer, None)).unwrap();
    coordinator.complete();
    assert_eq!(coordinator.apply(early), Err("STALE"));
    coordinator.apply(expire(&coordinator)).unwrap();
    assert_eq!(coordinator.0, TransactionsState::default());
}

/// Initializes ids, one per microsecond, and returns those that remain.
fn remaining(ids: &[&str], max_state_bytes: Option<u64>) -> Vec<String> {
    let mut state = TransactionsState::default();
    for (id, number) in ids.iter().zip(1..) {
        let command = TransactionCommand {
            id: id.to_string(),
            action: init(0, None),
            term: 1,
            spare_producer_id: Some(number),
            marked: None,
            max_state_bytes,
        };
        state.apply(&command, number).unwrap();
        let snapshot = envelope::decode(envelope::encode(state.record())).unwrap();
        assert_eq!(TransactionsState::from_record(snapshot), state);
    }
    state.record().ids.keys().cloned().collect()
}

#[test]
fn the_oldest_id_of_the_largest_prefix_is_evicted_and_on_a_tie_the_oldest_of_all() {
    let room_for_four = Some(1700);
    let ids = [
        "idle", "b-0-1", "a-0-1", "a-1-1", "b-0-2", "new", "newer", "newest",
    ];
    let after = |count: usize| remaining(&ids[..count], room_for_four);
    assert_eq!(after(5), ["a-1-1", "b-0-1", "b-0-2", "idle"]);
    assert_eq!(after(6), ["a-1-1", "b-0-2", "idle", "new"]);
    assert_eq!(after(7), ["a-1-1", "b-0-2", "new", "newer"]);
    assert_eq!(after(8), ["b-0-2", "new", "newer", "newest"]);
}

#[test]
fn commands_without_a_limit_replay_under_the_fixed_one() {
    let mut state = TransactionsState::default();
    let mut init_id = |number: u64, max_state_bytes| {
        let command = TransactionCommand {
            id: format!("job-{number:01000}"),
            action: init(0, None),
            term: 1,
            spare_producer_id: Some(number),
            marked: None,
            max_state_bytes,
        };
        state.apply(&command, number).is_ok()
    };
    let refused = (0..10_000).find(|number| !init_id(*number, None));
    assert_eq!(refused, Some((24 << 20) / 4400));
    assert!(init_id(10_000, Some(24 << 20)));
    assert_eq!(state.record().evicted, 1);
}
