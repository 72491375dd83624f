//! Producers whose answers are lost, whose leaders move and whose servers refuse.

use crate::fakes;
use crate::support::{Fake, Fault, Log, overload, refusal};
use imprint_client::*;
use imprint_corpus::eventually;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A batch per message, so that many are under way.
fn single() -> ProducerOptions {
    ProducerOptions {
        batch_messages: 1,
        ..ProducerOptions::default()
    }
}

fn message(payload: &[u8]) -> NewMessage<'_> {
    NewMessage {
        payload,
        ..NewMessage::default()
    }
}

fn lost() -> Fault {
    Fault::StoreThen(refusal(Code::Unavailable, "OUTCOME_UNKNOWN"))
}

fn payloads(log: &Mutex<Log>) -> Vec<String> {
    let log = log.lock().unwrap();
    let text = |record: Record<'_>| String::from_utf8(record.payload().to_vec()).unwrap();
    log.batches.iter().flat_map(records_of).map(text).collect()
}

fn numbers(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

/// Sends the numbers below `count`; each is answered with its own offset.
async fn send_numbers(producer: &Producer, count: u32) {
    let mut deliveries = Vec::new();
    for number in numbers(0..count) {
        deliveries.push(producer.send(message(number.as_bytes())).await.unwrap());
    }
    for (number, delivery) in deliveries.into_iter().enumerate() {
        let delivered = delivery.wait().await.unwrap();
        assert_eq!(delivered.offset, Some(number as u64));
    }
}

/// A message is refused, and with it those behind it fail.
async fn fail_with_all_behind(server: &Fake, producer: &Producer) {
    let malformed = refusal(Code::InvalidArgument, "BATCH_MALFORMED");
    server.script_batches([Fault::Refuse(malformed)]);
    let mut deliveries = Vec::new();
    for payload in [b"bad", b"one", b"two"] {
        deliveries.push(producer.send(message(payload)).await.unwrap());
    }
    for delivery in deliveries {
        let error = delivery.wait().await.unwrap_err();
        assert_ne!(error.outcome(), Outcome::Unknown, "{error}");
    }
}

#[tokio::test]
async fn lost_answers_store_nothing_twice_and_keep_the_order() {
    let ([server], client, log) = fakes::<1>().await;
    let producer = client.producer("t", single()).await.unwrap();
    let busy = Fault::Refuse(overload(Duration::from_millis(1)));
    server.script_batches([lost(), Fault::Mute, lost(), busy, Fault::Silence, lost()]);
    send_numbers(&producer, 50).await;
    producer.close().await.unwrap();
    assert_eq!(payloads(&log), numbers(0..50));
    assert!(server.streams() >= 7, "a new stream after each failure");
}

#[tokio::test]
async fn whatever_happens_everything_is_stored_once_and_in_order() {
    for seed in 0..4 {
        let (servers, client, log) = fakes::<3>().await;
        for (fake, server) in (0..).zip(&servers) {
            let mut obstacles = server.state.obstacles.lock().unwrap();
            obstacles.by_chance(seed * 3 + fake, 20);
        }
        let options = ProducerOptions {
            batch_messages: 3,
            linger: Duration::from_millis(1),
            ..ProducerOptions::default()
        };
        let producer = client.producer("t", options).await.unwrap();
        send_numbers(&producer, 300).await;
        producer.close().await.unwrap();
        assert_eq!(payloads(&log), numbers(0..300), "seed {seed}");
    }
}

#[tokio::test]
async fn batches_go_to_the_leader_and_follow_it() {
    let ([first, second], client, _) = fakes::<2>().await;
    *first.state.leader.lock().unwrap() = Some(second.address.clone());
    let producer = client.producer("t", single()).await.unwrap();
    send_numbers(&producer, 3).await;
    assert_eq!((first.streams(), second.streams()), (1, 1));
    // The second one passes on what it gets, and says so.
    *first.state.leader.lock().unwrap() = None;
    *second.state.leader.lock().unwrap() = Some(first.address.clone());
    for number in 3..6 {
        let delivery = producer.send(message(b"x")).await.unwrap();
        assert_eq!(delivery.wait().await.unwrap().offset, Some(number));
    }
    assert_eq!((first.streams(), second.streams()), (2, 1));
}

#[tokio::test]
async fn a_refused_batch_fails_its_messages_and_no_others() {
    let ([server], client, log) = fakes::<1>().await;
    let producer = client.producer("t", single()).await.unwrap();
    send_numbers(&producer, 1).await;
    let malformed = refusal(Code::InvalidArgument, "BATCH_MALFORMED");
    server.script_batches([Fault::Refuse(malformed)]);
    let mut deliveries = Vec::new();
    for payload in [b"bad", b"one", b"two"] {
        deliveries.push(producer.send(message(payload)).await.unwrap());
    }
    let mut answers = Vec::new();
    for delivery in deliveries {
        answers.push(delivery.wait().await);
    }
    let refused = answers.remove(0).unwrap_err();
    assert_eq!(refused.outcome(), Outcome::Refused);
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    assert_eq!(payloads(&log), ["0", "one", "two"]);
    assert_eq!(producer.acknowledged(), 3);
    assert!(producer.flush().await.is_err());
    assert!(producer.flush().await.is_ok(), "told once");
    assert!(producer.close().await.is_err(), "not everything was stored");
}

#[tokio::test]
async fn who_stops_at_a_failure_leaves_no_hole() {
    let ([server], client, log) = fakes::<1>().await;
    let options = ProducerOptions {
        stop_at_failure: true,
        ..single()
    };
    let producer = client.producer("t", options).await.unwrap();
    send_numbers(&producer, 1).await;
    fail_with_all_behind(&server, &producer).await;
    let refused = producer.send(message(b"more")).await.unwrap_err();
    assert_eq!(refused.outcome(), Outcome::NotSent);
    assert_eq!(payloads(&log), ["0"]);
}

#[tokio::test]
async fn a_topic_that_was_made_anew_takes_what_comes_next() {
    let (_servers, client, log) = fakes::<1>().await;
    let producer = client.producer("t", single()).await.unwrap();
    send_numbers(&producer, 3).await;
    *log.lock().unwrap() = Log::default();
    send_numbers(&producer, 3).await;
    assert_eq!(payloads(&log), numbers(0..3));
}

#[tokio::test]
async fn a_long_linger_leaves_time_for_the_answer() {
    let (_servers, client, _) = fakes::<1>().await;
    let options = ProducerOptions {
        linger: Duration::from_secs(60),
        delivery_timeout: Duration::from_secs(1),
        ..ProducerOptions::default()
    };
    let producer = client.producer("t", options).await.unwrap();
    drop(producer.send(message(b"x")).await.unwrap());
    eventually!(within = crate::PATIENCE, "the message is acknowledged", {
        assert!(producer.first_failure().is_none());
        eventually::check(producer.acknowledged(), |acknowledged| *acknowledged == 1)
    })
    .await;
}

#[tokio::test]
async fn a_successor_of_the_same_name_ends_its_predecessor() {
    let (_servers, client, log) = fakes::<2>().await;
    let options = ProducerOptions {
        name: "the one".to_owned(),
        ..single()
    };
    let first = client.producer("t", options.clone()).await.unwrap();
    send_numbers(&first, 2).await;
    let second = client.producer("t", options).await.unwrap();
    let delivery = second.send(message(b"mine")).await.unwrap();
    delivery.wait().await.unwrap();
    let late = first.send(message(b"late")).await.unwrap();
    let fenced = late.wait().await.unwrap_err();
    assert_eq!(fenced.outcome(), Outcome::Refused);
    for error in [fenced, first.send(message(b"later")).await.unwrap_err()] {
        let ProduceError::Call(error) = error else {
            panic!("{error:?}");
        };
        assert_eq!(error.reason(), Some("PRODUCER_FENCED"));
    }
    assert_eq!(payloads(&log), ["0", "1", "mine"]);
}

#[tokio::test]
async fn a_failure_ends_a_named_producer_and_it_can_be_made_anew() {
    let ([server], client, log) = fakes::<1>().await;
    let options = ProducerOptions {
        name: "the one".to_owned(),
        ..single()
    };
    let producer = client.producer("t", options.clone()).await.unwrap();
    send_numbers(&producer, 1).await;
    fail_with_all_behind(&server, &producer).await;
    assert!(producer.send(message(b"more")).await.is_err());
    let anew = client.producer("t", options).await.unwrap();
    let delivery = anew.send(message(b"anew")).await.unwrap();
    delivery.wait().await.unwrap();
    assert_eq!(payloads(&log), ["0", "anew"]);
}

#[tokio::test]
async fn every_message_is_answered_in_time_and_the_next_ones_go_on() {
    let ([server], client, log) = fakes::<1>().await;
    let options = ProducerOptions {
        delivery_timeout: Duration::from_millis(500),
        ..single()
    };
    let producer = client.producer("t", options).await.unwrap();
    send_numbers(&producer, 1).await;
    // Long enough to outlast the time, with the attempts that a client makes in it.
    let refuse = || Fault::Refuse(refusal(Code::Unavailable, "NO_LEADER"));
    server.script_batches(std::iter::repeat_with(refuse).take(1000));
    let begun = std::time::Instant::now();
    let delivery = producer.send(message(b"refused")).await.unwrap();
    let error = delivery.wait().await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Refused);
    assert!(error.to_string().contains("NO_LEADER"), "{error}");
    assert!(begun.elapsed() < Duration::from_secs(2));
    server.state.obstacles.lock().unwrap().clear();
    // Stored, but nobody says so in time.
    server.script_batches(std::iter::repeat_with(|| Fault::Mute).take(1000));
    let delivery = producer.send(message(b"in doubt")).await.unwrap();
    let error = delivery.wait().await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    server.state.obstacles.lock().unwrap().clear();
    let delivery = producer.send(message(b"next")).await.unwrap();
    assert_eq!(delivery.wait().await.unwrap().offset, Some(2));
    assert_eq!(payloads(&log), ["0", "in doubt", "next"]);
}

#[tokio::test]
async fn messages_for_nobody_were_never_sent() {
    let ([server], client, _) = fakes::<1>().await;
    let options = ProducerOptions {
        delivery_timeout: Duration::from_millis(300),
        ..single()
    };
    let producer = client.producer("t", options).await.unwrap();
    drop(server);
    let delivery = producer.send(message(b"x")).await.unwrap();
    assert_eq!(
        delivery.wait().await.unwrap_err().outcome(),
        Outcome::NotSent
    );
}

#[tokio::test]
async fn weaker_guarantees_do_what_they_say() {
    let ([server], client, log) = fakes::<1>().await;
    for (guarantee, stored, delivered) in [
        (Guarantee::AtLeastOnce, 2, true),
        (Guarantee::AtMostOnce, 1, false),
    ] {
        let before = payloads(&log).len();
        let options = ProducerOptions {
            guarantee,
            ..single()
        };
        let producer = client.producer("t", options).await.unwrap();
        server.script_batches([lost()]);
        let delivery = producer.send(message(b"x")).await.unwrap();
        assert_eq!(delivery.wait().await.is_ok(), delivered, "{guarantee:?}");
        assert_eq!(payloads(&log).len() - before, stored, "{guarantee:?}");
    }
}

#[tokio::test]
async fn a_full_buffer_makes_callers_wait() {
    let ([server], client, _) = fakes::<1>().await;
    let producer = ProducerOptions {
        buffer_bytes: 1000,
        ..single()
    };
    let producer = client.producer("t", producer).await.unwrap();
    server.script_batches([Fault::Silence]);
    let payload = [b'x'; 600];
    let first = producer.send(message(&payload)).await.unwrap();
    let waiting = producer.send(message(&payload));
    tokio::pin!(waiting);
    assert!(futures_util::poll!(&mut waiting).is_pending());
    // It is answered when its silent server has been left.
    first.wait().await.unwrap();
    assert!(waiting.await.unwrap().wait().await.is_ok());
}

#[tokio::test]
async fn a_dropped_producer_still_sends_what_it_took() {
    let ([_server], client, log) = fakes::<1>().await;
    let options = ProducerOptions {
        linger: Duration::from_secs(60),
        ..ProducerOptions::default()
    };
    let producer = client.producer("t", options).await.unwrap();
    let mut last = None;
    for number in numbers(0..10) {
        last = Some(producer.send(message(number.as_bytes())).await.unwrap());
    }
    drop(producer);
    assert!(last.unwrap().wait().await.is_ok());
    assert_eq!(payloads(&log), numbers(0..10));
}

#[derive(Debug)]
struct Always(TraceContext);

impl TraceSource for Always {
    fn current(&self) -> Option<TraceContext> {
        Some(self.0.clone())
    }
}

#[tokio::test]
async fn messages_carry_key_trace_and_headers_and_nothing_unasked() {
    let ([_server], client, log) = fakes::<1>().await;
    let source = TraceContext::new(1, 2, 1).unwrap().with_state("a=b");
    let given = TraceContext::new(3, 4, 0).unwrap();
    let options = ProducerOptions {
        trace: Some(Arc::new(Always(source.clone()))),
        ..single()
    };
    let traced = client.producer("t", options).await.unwrap();
    let plain = client.producer("t", single()).await.unwrap();
    let headers: Vec<_> = (0..10).map(|_| UserHeader::text("n", "v")).collect();
    let full = NewMessage {
        key: Some(b"k"),
        headers: &headers,
        ..message(b"full")
    };
    let own = NewMessage {
        trace: Some(&given),
        ..message(b"own")
    };
    for (producer, message) in [(&traced, full), (&traced, own), (&plain, message(b"plain"))] {
        producer.send(message).await.unwrap().wait().await.unwrap();
    }
    let log = log.lock().unwrap();
    let records: Vec<_> = log.batches.iter().flat_map(records_of).collect();
    assert_eq!(records[0].key(), Some(&b"k"[..]));
    let context = |record: &Record<'_>| TraceContext::of_headers(record.headers());
    let found: Vec<_> = records.iter().map(context).collect();
    assert_eq!(found, [Some(source), Some(given), None]);
    // The signatures of their batches are not among them.
    let counts: Vec<_> = records.iter().map(|r| r.headers().count()).collect();
    assert_eq!(counts, [1 + 2 + 10, 1, 0]);
}

#[tokio::test]
async fn what_can_never_be_stored_is_refused_at_once() {
    let ([server], client, _) = fakes::<1>().await;
    let producer = client.producer("t", single()).await.unwrap();
    let payload = vec![0; 5 << 20];
    let refused = producer.send(message(&payload)).await;
    assert!(matches!(refused, Err(ProduceError::Message(_))));
    let nowhere = NewMessage {
        partition: Some(1),
        ..message(b"x")
    };
    let refused = producer.send(nowhere).await;
    assert!(matches!(
        refused,
        Err(ProduceError::UnknownPartition { count: 1, .. })
    ));
    let signed = [UserHeader::text("imprint.producer", "me")];
    let forged = NewMessage {
        headers: &signed,
        ..message(b"x")
    };
    let refused = producer.send(forged).await;
    assert!(matches!(refused, Err(ProduceError::ReservedHeader)));
    assert_eq!(server.streams(), 0);
    producer.close().await.unwrap();
}

#[tokio::test]
async fn a_time_longer_than_the_clusters_memory_is_refused() {
    let ([_server], client, _) = fakes::<1>().await;
    let options = ProducerOptions {
        delivery_timeout: Duration::from_secs(7200),
        ..single()
    };
    let producer = client.producer("t", options).await.unwrap();
    let delivery = producer.send(message(b"x")).await.unwrap();
    let error = delivery.wait().await.unwrap_err();
    assert!(error.to_string().contains("7200s"), "{error}");
}

#[tokio::test]
async fn batches_are_split_when_the_limit_is_lowered() {
    for (guarantee, name) in [
        (Guarantee::ExactlyOnce, ""),
        (Guarantee::ExactlyOnce, "named"),
        (Guarantee::AtLeastOnce, ""),
        (Guarantee::AtMostOnce, ""),
    ] {
        let ([server], _, log) = fakes::<1>().await;
        let client = Client::connect(&[&server.address], ClientOptions::default()).unwrap();
        let options = ProducerOptions {
            guarantee,
            name: name.to_owned(),
            batch_messages: 100,
            // Less than is sent, so that a leak of buffer space would block.
            buffer_bytes: 12_000,
            ..ProducerOptions::default()
        };
        let producer = client.producer("t", options).await.unwrap();
        log.lock().unwrap().max_batch_bytes = Some(2000);
        send_numbers(&producer, 500).await;
        assert_eq!(producer.acknowledged(), 500);
        producer.close().await.unwrap();
        assert_eq!(payloads(&log), numbers(0..500), "{guarantee:?} {name}");
    }
}

#[tokio::test]
async fn a_message_over_a_lowered_limit_fails_in_its_turn() {
    for (stop_at_failure, stored) in [(false, 3), (true, 2)] {
        let (_servers, client, log) = fakes::<1>().await;
        let options = ProducerOptions {
            stop_at_failure,
            ..ProducerOptions::default()
        };
        let producer = client.producer("t", options).await.unwrap();
        send_numbers(&producer, 1).await;
        log.lock().unwrap().max_batch_bytes = Some(1000);
        for payload in [&b"1"[..], &[b'x'; 2000], b"2"] {
            drop(producer.send(message(payload)).await.unwrap());
        }
        let error = producer.close().await.unwrap_err();
        assert!(error.to_string().contains("BATCH_TOO_LARGE"), "{error}");
        assert_eq!(payloads(&log), numbers(0..stored));
    }
}

#[tokio::test]
async fn a_batch_that_may_be_stored_is_not_split() {
    let ([server], client, log) = fakes::<1>().await;
    let producer = client
        .producer("t", ProducerOptions::default())
        .await
        .unwrap();
    let too_large = refusal(Code::InvalidArgument, "BATCH_TOO_LARGE");
    server.script_batches([lost(), Fault::Refuse(too_large)]);
    for payload in [b"0", b"1"] {
        drop(producer.send(message(payload)).await.unwrap());
    }
    assert_eq!(
        producer.close().await.unwrap_err().outcome(),
        Outcome::Unknown
    );
    assert_eq!(payloads(&log), numbers(0..2));
}
