//! The member's side of a consumer group, against a coordinator that the test plays.

use super::*;
use imprint_corpus::eventually;
use imprint_proto::batch::BuildError;
use std::ops::Range;

/// Writes down what it hears.
#[derive(Default)]
pub struct Heard(Mutex<Vec<String>>);

impl Heard {
    fn add(&self, what: &str, partitions: &[TopicPartition]) {
        let names: Vec<String> = partitions.iter().map(ToString::to_string).collect();
        self.say(format!("{what} {}", names.join(" ")));
    }

    fn say(&self, line: String) {
        self.0.lock().unwrap().push(line);
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }
}

impl GroupEvents for Heard {
    fn assigned(&self, partitions: &[TopicPartition]) {
        self.add("assigned", partitions);
    }

    fn revoked<'a>(&'a self, revoked: Revoked<'a>) -> BoxFuture<'a, ()> {
        self.add("revoked", revoked.partitions);
        Box::pin(std::future::ready(()))
    }

    fn lost(&self, partitions: &[TopicPartition]) {
        self.add("lost", partitions);
    }

    fn skipped(&self, partition: &TopicPartition, offsets: Range<u64>) {
        self.say(format!("skipped {partition} {offsets:?}"));
    }

    fn gave_up(&self, message: &Received, why: &str) {
        let (offset, deliveries) = (message.offset, message.deliveries);
        self.say(format!("gave up {offset} after {deliveries}: {why}"));
    }
}

/// A server with so many messages and partitions, and a group that gives all of them to whoever joins.
pub async fn group_of(
    partitions: u32,
    messages: u64,
) -> (Fake, Client, Arc<Mutex<Log>>, GroupOptions, Arc<Heard>) {
    let ([server], client, log) = fakes::<1>().await;
    *server.state.partitions.lock().unwrap() = partitions;
    for _ in 0..messages {
        send(&client, RetryUnknown::No).await.unwrap();
    }
    log.lock().unwrap().groups.share_for_all = (0..partitions).collect();
    let heard = Arc::<Heard>::default();
    let options = GroupOptions {
        commit_every: Some(Duration::from_millis(5)),
        session_timeout: Duration::from_millis(600),
        retry_after: Duration::from_millis(5),
        events: heard.clone(),
        reading: ReadOptions {
            max_wait: Duration::from_millis(20),
            ..ReadOptions::default()
        },
        ..GroupOptions::default()
    };
    (server, client, log, options, heard)
}

pub async fn join(client: &Client, options: &GroupOptions) -> GroupConsumer {
    let joined = client.group_consumer("g", &["t"], options.clone()).await;
    joined.unwrap()
}

pub async fn offset(group: &mut GroupConsumer) -> u64 {
    let next = tokio::time::timeout(PATIENCE, group.next()).await;
    next.expect("a message").unwrap().offset
}

pub fn committed(log: &Mutex<Log>, partition: u32) -> Option<u64> {
    let log = log.lock().unwrap();
    log.groups.committed.get(&partition).map(|(next, _)| *next)
}

#[tokio::test]
async fn only_what_is_finished_is_committed() {
    let (_server, client, log, options, _) = group_of(1, 5).await;
    let mut group = join(&client, &options).await;
    for expected in 0..3 {
        assert_eq!(offset(&mut group).await, expected);
    }
    eventually!(
        within = PATIENCE,
        "an offset is committed",
        log.lock().unwrap().groups.committed.contains_key(&0)
    )
    .await;
    eventually!(
        within = PATIENCE,
        "the finished messages are committed",
        log.lock().unwrap().groups.committed[&0].0,
        |found| *found == 2
    )
    .await;
    group.close().await.unwrap();
    assert_eq!(committed(&log, 0), Some(2), "2 was in hand");

    let mut group = join(&client, &options).await;
    assert_eq!(offset(&mut group).await, 2);
    group.done();
    group.close().await.unwrap();
    assert_eq!(committed(&log, 0), Some(3));
    assert_eq!(log.lock().unwrap().groups.left.len(), 2);
}

#[tokio::test]
async fn commits_by_hand_are_all_there_is() {
    let (_server, client, log, options, _) = group_of(1, 5).await;
    let options = GroupOptions {
        commit_every: None,
        ..options
    };
    let mut group = join(&client, &options).await;
    for expected in 0..4 {
        assert_eq!(offset(&mut group).await, expected);
    }
    let partition = TopicPartition::new("t", 0);
    group.commit_offsets(&[(partition, 2)]).await.unwrap();
    assert_eq!(committed(&log, 0), Some(2));
    group.close().await.unwrap();
    assert_eq!(committed(&log, 0), Some(2));

    let mut group = join(&client, &options).await;
    assert_eq!(offset(&mut group).await, 2);
    group.commit().await.unwrap();
    assert_eq!(committed(&log, 0), Some(3));
}

#[tokio::test]
async fn a_partition_is_let_go_after_its_last_commit_and_the_others_read_on() {
    let (_server, client, log, options, heard) = group_of(2, 3).await;
    let mut group = join(&client, &options).await;
    let batch = group.next_batch(2).await.unwrap();
    let (gone, last) = (batch[1].partition.partition, batch[1].offset);
    let stays = 1 - gone;
    assert_eq!(heard.take(), ["assigned t/0 t/1"]);
    log.lock().unwrap().groups.give(&[stays]);
    // It is held until the messages in hand are finished.
    let mut heartbeats = 0;
    eventually!(within = PATIENCE, "heartbeats go on", {
        let log = &mut *log.lock().unwrap();
        let member = log.groups.only();
        assert!(member.owned.is_empty() || member.owned.contains(&gone));
        heartbeats = heartbeats.max(member.heartbeats);
        eventually::check(heartbeats, |heartbeats| *heartbeats > 3)
    })
    .await;
    for expected in 0..3 {
        let message = group.next().await.unwrap();
        assert_eq!(
            (message.partition.partition, message.offset),
            (stays, expected)
        );
    }
    assert_eq!(heard.take(), [format!("revoked t/{gone}")]);
    eventually!(
        within = PATIENCE,
        "the partition is released",
        log.lock().unwrap().groups.only().owned == [stays]
    )
    .await;
    assert_eq!(committed(&log, gone), Some(last + 1));
}

#[tokio::test]
async fn a_message_may_take_longer_than_the_session() {
    let (_server, client, log, options, heard) = group_of(1, 2).await;
    let mut group = join(&client, &options).await;
    assert_eq!(offset(&mut group).await, 0);
    // Each waits for a third of the session.
    eventually!(
        within = PATIENCE,
        "heartbeats go on",
        log.lock().unwrap().groups.only().heartbeats,
        |heartbeats| *heartbeats > 6
    )
    .await;
    assert_eq!(offset(&mut group).await, 1);
    assert_eq!(heard.take(), ["assigned t/0"]);
    assert_eq!(log.lock().unwrap().groups.joins.len(), 1);
}

#[tokio::test]
async fn a_message_that_takes_too_long_costs_the_share_until_the_member_is_back() {
    let (_server, client, log, options, heard) = group_of(1, 2).await;
    let options = GroupOptions {
        max_handling: Duration::from_millis(50),
        ..options
    };
    let mut group = join(&client, &options).await;
    assert_eq!(offset(&mut group).await, 0);
    eventually!(
        within = PATIENCE,
        "the member leaves",
        log.lock().unwrap().groups.left.len(),
        |count| *count == 1
    )
    .await;
    assert_eq!(offset(&mut group).await, 0, "nobody finished it");
    assert_eq!(heard.take(), ["assigned t/0", "lost t/0", "assigned t/0"]);
}

#[tokio::test]
async fn a_forgotten_member_joins_anew_and_a_fenced_one_ends() {
    let (_server, client, log, options, heard) = group_of(1, 9).await;
    let options = GroupOptions {
        static_name: Some("a".to_owned()),
        ..options
    };
    let mut group = join(&client, &options).await;
    offset(&mut group).await;
    log.lock().unwrap().groups.members.clear();
    eventually!(within = PATIENCE, "the member is back", {
        let log = &mut *log.lock().unwrap();
        let is_back = log.groups.joins.len() == 2;
        is_back && log.groups.only().heartbeats > 0
    })
    .await;
    offset(&mut group).await;
    assert_eq!(heard.take(), ["assigned t/0", "lost t/0", "assigned t/0"]);
    {
        let mut log = log.lock().unwrap();
        log.groups.members.clear();
        log.groups.fenced = true;
    }
    let ended = loop {
        if let Err(error) = group.next().await {
            break error;
        }
    };
    assert!(matches!(ended, GroupError::Fenced { .. }), "{ended}");
    assert_eq!(log.lock().unwrap().groups.joins.len(), 2);
}

#[tokio::test]
async fn trimmed_messages_fail_or_are_skipped_once_and_counted() {
    let (_server, client, log, options, heard) = group_of(1, 9).await;
    {
        let mut log = log.lock().unwrap();
        log.groups.committed.insert(0, (2, String::new()));
        log.start_offset = 6;
    }
    let mut group = join(&client, &options).await;
    let Err(GroupError::Read {
        error: ConsumeError::Call(error),
        ..
    }) = group.next().await
    else {
        panic!("the default skips");
    };
    assert_eq!(error.trimmed(), Some(4));
    assert!(error.to_string().contains("OnTrimmed::Start"), "{error}");
    group.close().await.unwrap();
    assert_eq!(committed(&log, 0), Some(2));

    let options = GroupOptions {
        on_trimmed: OnTrimmed::Start,
        ..options
    };
    let mut group = join(&client, &options).await;
    assert_eq!(offset(&mut group).await, 6);
    assert_eq!(group.skipped(), 4);
    eventually!(
        within = PATIENCE,
        "the skipped offsets are committed",
        log.lock().unwrap().groups.committed[&0].0,
        |found| *found == 6
    )
    .await;
    group.close().await.unwrap();
    let mut group = join(&client, &options).await;
    assert_eq!((offset(&mut group).await, group.skipped()), (6, 0));
    let skipped = heard.take();
    let skipped = skipped.iter().filter(|line| line.starts_with("skipped"));
    assert_eq!(skipped.collect::<Vec<_>>(), ["skipped t/0 2..6"]);
}

#[tokio::test]
async fn a_start_from_the_end_is_found_once_for_every_partition() {
    let (_server, client, log, options, _) = group_of(2, 9).await;
    for commit_every in [options.commit_every, None] {
        log.lock().unwrap().groups.committed.clear();
        let end = log.lock().unwrap().next_offset;
        let options = GroupOptions {
            start: Position::Last(3),
            commit_every,
            ..options.clone()
        };
        let mut group = join(&client, &options).await;
        let first = group.next_batch(1).await.unwrap();
        assert_eq!(first[0].offset, end - 3);
        drop(first);
        group.close().await.unwrap();
        for partition in 0..2 {
            assert_eq!(committed(&log, partition), Some(end - 3));
        }

        // The log has grown since, and the other partition had no turn yet.
        send(&client, RetryUnknown::No).await.unwrap();
        let mut group = join(&client, &options).await;
        let mut begins = BTreeMap::new();
        while begins.len() < 2 {
            let batch = group.next_batch(1).await.unwrap();
            let partition = batch[0].partition.partition;
            begins.entry(partition).or_insert(batch[0].offset);
        }
        assert!(begins.values().all(|begin| *begin == end - 3), "{begins:?}");
        group.close().await.unwrap();
    }
}

fn counting(options: GroupOptions) -> GroupOptions {
    GroupOptions {
        dead_letters: Some(DeadLetters {
            max_deliveries: 2,
            topic: "dead".to_owned(),
        }),
        ..options
    }
}

#[tokio::test]
async fn a_message_that_keeps_failing_is_put_aside_with_its_story() {
    let (_server, client, log, options, heard) = group_of(1, 3).await;
    let mut group = join(&client, &counting(options)).await;
    let mut handled = Vec::new();
    // The fake has one log for all topics: the dead letter comes back as the last message.
    let handler = async |message: &Received| {
        if message.offset == 1 {
            return Err("can't be read");
        }
        handled.push(message.clone());
        match message.offset {
            3 => std::future::pending().await,
            _ => Ok(()),
        }
    };
    let run = tokio::time::timeout(Duration::from_millis(500), group.run(handler));
    assert!(run.await.is_err(), "it waits in the last message");
    let offsets: Vec<u64> = handled.iter().map(|message| message.offset).collect();
    assert_eq!(offsets, [0, 2, 3]);
    let expected = ["assigned t/0", "gave up 1 after 2: can't be read"];
    assert_eq!(heard.take(), expected);
    let letter = &handled[2];
    assert_eq!(letter.text(), Some("x"));
    for (name, value) in [
        ("topic", "t"),
        ("partition", "0"),
        ("offset", "1"),
        ("group", "g"),
        ("deliveries", "2"),
        ("reason", "can't be read"),
    ] {
        let header = letter.header(&format!("{}{name}", group::DEAD_LETTER_HEADERS));
        assert_eq!(header, Some(value.as_bytes()), "{name}");
    }
    group.close().await.unwrap();
    assert_eq!(committed(&log, 0), Some(3));
}

/// Has the message that comes next fail until it is given up.
async fn fail_next(group: &mut GroupConsumer) -> Received {
    for _ in 0..2 {
        let next = tokio::time::timeout(PATIENCE, group.next()).await;
        let message = next.expect("a message").unwrap();
        group.failed(&message, "no");
        if message.deliveries == 2 {
            return message;
        }
    }
    panic!("it is given up after two deliveries");
}

#[tokio::test]
async fn a_dead_letter_is_sent_once_however_often_its_waiter_gives_up() {
    let (server, client, log, options, _heard) = group_of(1, 2).await;
    let mut group = join(&client, &counting(options)).await;
    assert_eq!(fail_next(&mut group).await.offset, 0);
    // Its answer takes a while.
    server.script_batches([Fault::Silence]);
    let mut given_up = 0;
    let next = loop {
        match tokio::time::timeout(Duration::from_millis(5), group.next()).await {
            Ok(next) => break next.unwrap(),
            Err(_) => given_up += 1,
        }
    };
    assert!(given_up > 3, "the test waits for something");
    assert_eq!(next.offset, 1);
    // The copy lies behind the two, and nothing behind it.
    assert_eq!(offset(&mut group).await, 2);
    let more = group.next_batch_within(1, Duration::from_millis(50)).await;
    assert!(more.unwrap().is_empty());
    assert_eq!(log.lock().unwrap().next_offset, 3);
}

/// What follows the last failure of the largest such message.
async fn given_up(payload: &[u8], headers: &[UserHeader<'_>]) -> Result<Received, GroupError> {
    let (_server, client, _log, options, _heard) = group_of(1, 0).await;
    let producer = client.producer("t", ProducerOptions::default()).await;
    let producer = producer.unwrap();
    let (mut payload, mut headers) = (payload, headers);
    // As much of it as a log takes.
    loop {
        let message = NewMessage {
            payload,
            headers,
            ..NewMessage::default()
        };
        match producer.send(message).await {
            Ok(sent) => {
                sent.wait().await.unwrap();
                break;
            }
            Err(ProduceError::Message(BuildError::BatchFull { bytes, limit })) => {
                payload = &payload[(bytes - limit) as usize..];
            }
            Err(_) => headers = &headers[1..],
        }
    }
    let mut group = join(&client, &counting(options)).await;
    fail_next(&mut group).await;
    let letter = tokio::time::timeout(PATIENCE, group.next()).await;
    letter.expect("a copy or an error")
}

#[tokio::test]
async fn a_dead_letter_that_the_server_refuses_for_its_size_is_an_error_and_is_not_cut() {
    let payload = vec![b'p'; BatchLimits::default().max_batch_bytes as usize];
    let value = "v".repeat(200);
    let headers = vec![UserHeader::text("h", &value); 1000];
    for (payload, headers) in [(&payload[..], &[][..]), (b"x", &headers)] {
        let next = given_up(payload, headers).await.map(|letter| letter.offset);
        assert!(
            matches!(next, Err(GroupError::DeadLetter { .. })),
            "{next:?}"
        );
    }
}

#[tokio::test]
async fn partitions_take_turns_however_much_one_has() {
    let (_server, client, _log, options, _heard) = group_of(2, 400).await;
    let mut group = join(&client, &options).await;
    let mut read = std::collections::BTreeMap::new();
    let handled = async {
        while read.len() < 2 {
            let next = group.next().await.unwrap();
            *read.entry(next.partition.partition).or_insert(0) += 1;
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(PATIENCE, handled).await.unwrap();
    assert!(
        read.values().sum::<u32>() < 400,
        "one after the other: {read:?}"
    );
}

/// One life of a process that dies when it gets the message at `deadly`; what it was handed.
fn live(servers: &[String], options: GroupOptions, deadly: u64) -> Vec<u64> {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = Client::connect(servers, super::options()).unwrap();
    let mut read = Vec::new();
    let group = runtime.block_on(async {
        let mut group = join(&client, &options).await;
        while read.last().is_none_or(|last| *last < deadly) {
            read.push(offset(&mut group).await);
        }
        group
    });
    runtime.shutdown_background();
    // Without a runtime it can't say goodbye, as a killed process can't.
    drop(group);
    read
}

#[test]
fn a_message_that_kills_its_process_is_given_up_and_no_other() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (server, _client, _log, options, heard) = runtime.block_on(group_of(1, 6));
    let (servers, options) = ([server.address.clone()], counting(options));
    let lives = [3, 3, 3, 5].map(|deadly| live(&servers, options.clone(), deadly));
    // The first death is nobody's fault yet; then each message is noted before it is handed out.
    assert_eq!(lives[1].last(), Some(&3));
    assert_eq!(lives[2], [3]);
    assert_eq!(lives[3], [4, 5]);
    let gave_up: Vec<String> = heard.take();
    let gave_up = gave_up.iter().filter(|line| line.starts_with("gave up"));
    let expected = "gave up 3 after 2: the process that handled it ended";
    assert_eq!(gave_up.collect::<Vec<_>>(), [expected]);
}
