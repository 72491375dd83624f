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
