//! The client against servers that misbehave on command, over real sockets.

#![allow(clippy::disallowed_methods, reason = "these tests use real sockets")]

#[path = "against_fakes/failover.rs"]
mod failover;
#[path = "against_fakes/groups.rs"]
mod groups;
#[path = "against_fakes/packed.rs"]
mod packed;
#[path = "against_fakes/producing.rs"]
mod producing;
#[path = "against_fakes/reading.rs"]
mod reading;
mod support;

use futures_util::future::BoxFuture;
use imprint_client::*;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::{Fake, Fault, Log, overload, refusal, refusal_naming};

/// The machine's clock, and randomness that always says 0: the first server comes first.
#[derive(Debug)]
struct Fixed;

impl Ambient for Fixed {
    fn random_u64(&self) -> u64 {
        0
    }

    fn wall_micros(&self) -> u64 {
        SystemAmbient.wall_micros()
    }
}

fn options() -> ClientOptions {
    ClientOptions {
        deadline: Duration::from_secs(5),
        attempt_timeout: Duration::from_millis(300),
        backoff_first: Duration::from_millis(1),
        backoff_max: Duration::from_millis(5),
        ambient: Arc::new(Fixed),
        ..ClientOptions::default()
    }
}

async fn fakes<const N: usize>() -> ([Fake; N], Client, Arc<Mutex<Log>>) {
    let log = Arc::<Mutex<Log>>::default();
    let mut started = Vec::new();
    for node in 1..=N {
        started.push(Fake::start(node as u64, &log).await);
    }
    let addresses: Vec<String> = started.iter().map(|fake| fake.address.clone()).collect();
    let client = Client::connect(&addresses, options()).unwrap();
    let Ok(started) = started.try_into() else {
        panic!("as many as asked for");
    };
    (started, client, log)
}

/// Whatever a test waits for comes within this, or never.
const PATIENCE: Duration = Duration::from_secs(20);

fn batch(payload: &[u8]) -> ProducerBatch {
    let mut builder = BatchBuilder::new(BatchLimits::default());
    let message = Message {
        payload,
        ..Message::default()
    };
    builder.push(message).unwrap();
    builder.build().unwrap()
}

async fn send(client: &Client, retry_unknown: RetryUnknown) -> Result<u64, ClientError> {
    let options = SendOptions {
        retry_unknown,
        ..SendOptions::default()
    };
    let reply = client.send("t", 0, &batch(b"x"), options).await?;
    Ok(reply.base_offset)
}

#[tokio::test]
async fn sends_go_where_the_last_one_was_served() {
    let ([first, second], client, _) = fakes::<2>().await;
    *first.state.leader.lock().unwrap() = Some(second.address.clone());
    for expected in 0..3 {
        assert_eq!(send(&client, RetryUnknown::No).await.unwrap(), expected);
    }
    assert_eq!((first.calls(), second.calls()), (1, 2));
}

#[tokio::test]
async fn an_error_that_names_the_leader_is_followed_at_once() {
    let ([first, second, third], client, _) = fakes::<3>().await;
    let status = refusal_naming(Code::Unavailable, "NO_LEADER", &third.address);
    first.script([Fault::Refuse(status)]);
    send(&client, RetryUnknown::No).await.unwrap();
    assert_eq!((first.calls(), second.calls(), third.calls()), (1, 0, 1));
}

#[tokio::test]
async fn a_server_that_is_gone_is_passed_over() {
    let ([first, second], client, _) = fakes::<2>().await;
    send(&client, RetryUnknown::No).await.unwrap();
    drop(first);
    // The stopped server's connection is closed; a write that went into it might count as lost.
    let mut sent = 0;
    while send(&client, RetryUnknown::No).await.is_err() {
        sent += 1;
        assert!(sent < 3, "still not passed over");
    }
    assert!(second.calls() >= 1);
}

#[tokio::test]
async fn a_read_that_the_deadline_cuts_short_reports_the_failure_before_it() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let options = ClientOptions {
        deadline: Duration::from_secs(1),
        attempt_timeout: PATIENCE,
        ..options()
    };
    let address = listener.local_addr().unwrap().to_string();
    let client = Client::connect(&[&address], options).unwrap();
    // The first connection is closed, and the next one gets no answer.
    let close_first = async { drop(listener.accept().await) };
    let (read, ()) = tokio::join!(client.offsets_for_time("t", &[], 0), close_first);
    let error = read.unwrap_err();
    assert_eq!((error.code(), error.attempts()), (Code::Unavailable, 2));
}

#[tokio::test]
async fn nobody_there_is_unreachable_and_not_sent() {
    let ([gone], client, _) = fakes::<1>().await;
    let address = gone.address.clone();
    drop(gone);
    let mut options = options();
    // One pause of 600 ms: an attempt just before the deadline could time out, with an unknown outcome.
    options.deadline = Duration::from_secs(1);
    options.backoff_first = Duration::from_millis(1200);
    options.backoff_max = options.backoff_first;
    let error = Client::connect(&[&address], options).unwrap();
    let error = send(&error, RetryUnknown::No).await.unwrap_err();
    assert_eq!(error.code(), Code::Unavailable);
    assert_eq!(error.reason(), Some(UNREACHABLE));
    assert_eq!(error.outcome(), Outcome::NotSent);
    assert!(error.attempts() > 1);
    assert_eq!(error.server(), address);
    drop(client);
}

#[tokio::test]
async fn a_silent_server_leaves_another_one_time_to_answer() {
    let ([silent, second], _, _) = fakes::<2>().await;
    silent.script([Fault::Silence]);
    let impatient = ClientOptions {
        deadline: Duration::from_secs(2),
        attempt_timeout: Duration::from_secs(3),
        ..options()
    };
    let client = Client::connect(&[&silent.address, &second.address], impatient).unwrap();
    let status = client.admin().status().await.unwrap();
    assert_eq!((status.answered_by, silent.calls()), (2, 1));
}

/// Knows one name.
#[derive(Debug)]
struct OneName {
    address: String,
}

impl Dial for OneName {
    fn dial(&self, name: &str) -> BoxFuture<'static, io::Result<BoxStream>> {
        let known = (name == "the-server:7460").then(|| self.address.clone());
        Box::pin(async move {
            let address = known.ok_or(io::ErrorKind::NotFound)?;
            let stream = tokio::net::TcpStream::connect(address).await?;
            Ok(Box::new(stream) as BoxStream)
        })
    }
}

#[tokio::test]
async fn a_network_of_ones_own_is_dialled() {
    let ([server], _, _) = fakes::<1>().await;
    let dial = Arc::new(OneName {
        address: server.address.clone(),
    });
    let servers = ["unknown:1", "the-server:7460"];
    let client = Client::connect_with(&servers, options(), dial).unwrap();
    assert_eq!(send(&client, RetryUnknown::No).await.unwrap(), 0);
    assert_eq!(server.calls(), 1);
}

#[tokio::test]
async fn a_lost_answer_is_the_callers_unless_repeating_was_allowed() {
    let ([server], client, log) = fakes::<1>().await;
    let lost = || Fault::StoreThen(refusal(Code::Unavailable, "OUTCOME_UNKNOWN"));
    server.script([lost()]);
    let error = send(&client, RetryUnknown::No).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert_eq!((error.attempts(), log.lock().unwrap().next_offset), (1, 1));

    server.script([lost()]);
    assert_eq!(send(&client, RetryUnknown::Yes).await.unwrap(), 2);
    assert_eq!(
        log.lock().unwrap().next_offset,
        3,
        "stored twice, as documented"
    );
}

#[tokio::test]
async fn silence_ends_with_the_attempt_and_others_are_asked() {
    let ([first, second], client, _) = fakes::<2>().await;
    first.script([Fault::Silence]);
    let status = client.admin().status().await.unwrap();
    assert_eq!(status.answered_by, 2);
    assert_eq!((first.calls(), second.calls()), (1, 1));
}

#[tokio::test]
async fn an_overloaded_server_is_waited_for() {
    let ([first, second], client, _) = fakes::<2>().await;
    first.script([Fault::Refuse(overload(Duration::from_millis(20)))]);
    send(&client, RetryUnknown::No).await.unwrap();
    assert_eq!(first.calls() + second.calls(), 2);
}

#[tokio::test]
async fn a_final_refusal_is_not_repeated() {
    let ([first, second], client, _) = fakes::<2>().await;
    first.script([Fault::Refuse(refusal(Code::NotFound, "TOPIC_NOT_FOUND"))]);
    let error = client.admin().get_topic("t").await.unwrap_err();
    assert_eq!(error.reason(), Some("TOPIC_NOT_FOUND"));
    assert_eq!((first.calls(), second.calls()), (1, 0));
}

#[tokio::test]
async fn lists_are_read_page_after_page() {
    let ([_server], client, _) = fakes::<1>().await;
    let topics = client.admin().list_topics().await.unwrap();
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    assert_eq!(names, ["a", "b"]);
}

#[tokio::test]
async fn what_is_produced_is_consumed_in_order() {
    let ([server], client, _) = fakes::<1>().await;
    let options = ProducerOptions {
        batch_messages: 7,
        linger: Duration::from_millis(1),
        ..ProducerOptions::default()
    };
    let producer = client.producer("t", options).await.unwrap();
    server.script([Fault::Refuse(refusal(Code::Unavailable, "NO_LEADER"))]);
    let mut last = None;
    for number in 0..100u32 {
        let payload = number.to_string();
        let header = [UserHeader::text("n", "v")];
        let message = NewMessage {
            key: Some(b"k"),
            payload: payload.as_bytes(),
            headers: &header,
            ..NewMessage::default()
        };
        last = Some(producer.send(message).await.unwrap());
    }
    producer.flush().await.unwrap();
    assert_eq!(producer.acknowledged(), 100);
    assert_eq!(last.unwrap().wait().await.unwrap().offset, Some(99));

    let ends = client.confirmed_ends("t", &[0]).await.unwrap();
    let options = ConsumerOptions {
        from: Position::Offset(10),
        until: [(0, 95)].into(),
        reading: ReadOptions {
            poll_bytes: 2000,
            ..ReadOptions::default()
        },
        ..ConsumerOptions::default()
    };
    assert_eq!(ends.get(&0), Some(&100));
    let mut consumer = client.consumer("t", options).await.unwrap();
    let mut read = Vec::new();
    while let Some(fetched) = consumer.next().await {
        for record in fetched.unwrap().records() {
            assert_eq!(record.payload(), record.offset.to_string().as_bytes());
            assert_eq!(record.key(), Some(&b"k"[..]));
            assert_eq!(record.headers().count(), 2);
            read.push(record.offset);
        }
    }
    assert_eq!(read, (10..95).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_flipped_bit_is_reported_not_skipped() {
    let ([_server], client, log) = fakes::<1>().await;
    client
        .send("t", 0, &batch(b"payload"), SendOptions::default())
        .await
        .unwrap();
    {
        let mut log = log.lock().unwrap();
        let mut bytes = log.batches[0].to_contiguous().to_vec();
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        // Structure alone is checked here, so the flip passes.
        log.batches[0] = imprint_proto::batch::StampedBatch::from_contiguous(bytes.into()).unwrap();
    }
    let mut consumer = client
        .consumer("t", ConsumerOptions::default())
        .await
        .unwrap();
    let reply = consumer.next().await.unwrap();
    assert!(matches!(
        reply,
        Err(ConsumeError::Damaged { offset: 0, .. })
    ));
    assert!(consumer.next().await.is_none());
}

#[tokio::test]
async fn what_a_server_says_explains_more_than_the_silence_of_others() {
    let ([first, second], client, _) = fakes::<2>().await;
    drop(second);
    let refuse = || Fault::Refuse(refusal(Code::Unavailable, "NO_LEADER"));
    first.script(std::iter::repeat_with(refuse).take(100_000));
    for _ in 0..3 {
        let error = client.offsets("t", &[], None).await.unwrap_err();
        assert_eq!(error.reason(), Some("NO_LEADER"), "{error}");
    }
}

#[tokio::test]
async fn a_group_that_a_lost_attempt_has_deleted_is_deleted() {
    let ([server], client, _) = fakes::<1>().await;
    let groups = client.groups();
    let unknown = groups.delete("missing").await.unwrap_err();
    assert_eq!(unknown.reason(), Some("GROUP_NOT_FOUND"));
    server.script([Fault::Refuse(refusal(Code::Unavailable, "OUTCOME_UNKNOWN"))]);
    groups.delete("missing").await.unwrap();
}
