//! Reading partitions: subscriptions, positions, pauses, and logs that are not what they were.

use super::*;

/// So many messages, a batch each; each payload is its number in this call.
async fn produce(client: &Client, count: u64) {
    for number in 0..count {
        let batch = batch(number.to_string().as_bytes());
        let sent = client.send("t", 0, &batch, SendOptions::default()).await;
        sent.unwrap();
    }
}

fn one_by_one() -> ConsumerOptions {
    ConsumerOptions {
        reading: ReadOptions {
            poll_bytes: 1,
            max_wait: Duration::from_millis(20),
            ..ReadOptions::default()
        },
        ..ConsumerOptions::default()
    }
}

/// The next reply with records: its partition and their offsets.
async fn next(consumer: &mut Consumer) -> (u32, Vec<u64>) {
    loop {
        let fetched = consumer.next().await.unwrap().unwrap();
        let offsets: Vec<u64> = fetched.records().map(|record| record.offset).collect();
        if !offsets.is_empty() {
            return (fetched.partition, offsets);
        }
    }
}

/// The first error.
async fn error(consumer: &mut Consumer) -> ConsumeError {
    loop {
        if let Err(error) = consumer.next().await.unwrap() {
            return error;
        }
    }
}

#[tokio::test]
async fn a_subscription_catches_up_and_follows_without_a_gap_though_it_breaks() {
    let ([_server], client, log) = fakes::<1>().await;
    produce(&client, 20).await;
    let stopping = refusal(Code::Unavailable, "SHUTTING_DOWN");
    let slow = refusal(Code::Aborted, "SLOW_CONSUMER");
    let cut = tonic::Status::internal("Unexpected EOF decoding stream.");
    {
        let subscriptions = &mut log.lock().unwrap().subscriptions;
        subscriptions.known = true;
        subscriptions.ends = vec![(3, stopping.clone()), (0, stopping), (7, slow), (2, cut)];
    }
    let options = ConsumerOptions {
        from: Position::Offset(2),
        until: [(0, 30)].into(),
        ..one_by_one()
    };
    let mut consumer = client.consumer("t", options).await.unwrap();
    let mut read = Vec::new();
    while let Some(fetched) = consumer.next().await {
        read.extend(fetched.unwrap().records().map(|record| record.offset));
        if read.len() == 10 {
            produce(&client, 10).await;
        }
    }
    assert_eq!(read, (2..30).collect::<Vec<_>>());
    assert_eq!(log.lock().unwrap().subscriptions.opened, 5);
}

#[tokio::test]
async fn a_paused_partition_waits_and_goes_on_where_it_was() {
    let ([server], client, _) = fakes::<1>().await;
    *server.state.partitions.lock().unwrap() = 2;
    produce(&client, 10).await;
    let options = ConsumerOptions {
        from_each: [(1, Position::Offset(4))].into(),
        until: [(0, 10), (1, 10)].into(),
        ..one_by_one()
    };
    let mut consumer = client.consumer("t", options).await.unwrap();
    consumer.pause(0).unwrap();
    for expected in 4..10 {
        assert_eq!(next(&mut consumer).await, (1, vec![expected]));
    }
    consumer.resume(0).unwrap();
    for expected in 0..10 {
        assert_eq!(next(&mut consumer).await, (0, vec![expected]));
    }
    assert!(consumer.next().await.is_none());

    consumer.seek(1, Position::Last(2)).unwrap();
    assert_eq!(next(&mut consumer).await, (1, vec![8]));
    assert_eq!(consumer.position(1), Some(Position::Offset(9)));
    assert!(matches!(
        consumer.pause(2),
        Err(ConsumeError::UnknownPartition { partition: 2, .. })
    ));
}

#[tokio::test]
async fn a_consumer_is_a_stream_of_its_replies() {
    use futures_util::TryStreamExt;
    let ([_server], client, _) = fakes::<1>().await;
    produce(&client, 5).await;
    let options = ConsumerOptions {
        until: [(0, 5)].into(),
        ..one_by_one()
    };
    let consumer = client.consumer("t", options).await.unwrap();
    let replies: Vec<Fetched> = consumer.try_collect().await.unwrap();
    let read = replies.iter().map(|fetched| fetched.records().count());
    assert_eq!(read.sum::<usize>(), 5);
}

#[tokio::test]
async fn a_new_leader_is_no_reason_to_stop() {
    let ([_server], client, log) = fakes::<1>().await;
    log.lock().unwrap().begin_epoch(1, 0);
    produce(&client, 5).await;
    log.lock().unwrap().begin_epoch(4, 5);
    produce(&client, 5).await;
    let mut consumer = client.consumer("t", one_by_one()).await.unwrap();
    for expected in 0..10 {
        assert_eq!(next(&mut consumer).await, (0, vec![expected]));
    }
}

#[tokio::test]
async fn what_was_read_and_is_gone_is_reported() {
    let ([_server], client, log) = fakes::<1>().await;
    log.lock().unwrap().begin_epoch(1, 0);
    produce(&client, 10).await;
    let mut consumer = client.consumer("t", one_by_one()).await.unwrap();
    for _ in 0..10 {
        next(&mut consumer).await;
    }
    log.lock().unwrap().begin_epoch(2, 6);
    let gone = error(&mut consumer).await;
    assert!(
        matches!(
            gone,
            ConsumeError::Truncated {
                partition: 0,
                from: 6,
                read_to: 10,
                epoch: 1
            }
        ),
        "{gone}"
    );
    assert!(consumer.next().await.is_none(), "it has stopped");
    consumer.seek(0, Position::Offset(6)).unwrap();
    produce(&client, 1).await;
    assert_eq!(next(&mut consumer).await, (0, vec![6]));
}

#[tokio::test]
async fn a_log_that_was_cut_back_and_has_grown_again_is_seen_too() {
    let ([_server], client, log) = fakes::<1>().await;
    let ([_other], other_client, other) = fakes::<1>().await;
    produce(&other_client, 12).await;
    log.lock().unwrap().begin_epoch(1, 0);
    produce(&client, 10).await;
    let mut consumer = client.consumer("t", one_by_one()).await.unwrap();
    for _ in 0..10 {
        next(&mut consumer).await;
    }
    {
        let mut log = log.lock().unwrap();
        log.begin_epoch(2, 6);
        log.batches = other.lock().unwrap().batches.clone();
        log.next_offset = 12;
    }
    let gone = error(&mut consumer).await;
    assert!(
        matches!(gone, ConsumeError::Truncated { from: 6, .. }),
        "{gone}"
    );
}

#[tokio::test]
async fn trimmed_messages_are_counted_or_refused() {
    let ([_server], client, log) = fakes::<1>().await;
    produce(&client, 10).await;
    log.lock().unwrap().start_offset = 6;
    let from = Position::Offset(2);
    let options = ConsumerOptions {
        from,
        on_trimmed: OnTrimmed::Start,
        ..one_by_one()
    };
    let mut consumer = client.consumer("t", options).await.unwrap();
    let first = consumer.next().await.unwrap().unwrap();
    assert_eq!((first.skipped, first.next_offset), (4, 6));
    assert_eq!(next(&mut consumer).await, (0, vec![6]));

    let options = ConsumerOptions {
        from,
        ..one_by_one()
    };
    let mut consumer = client.consumer("t", options).await.unwrap();
    let ConsumeError::Call(refused) = error(&mut consumer).await else {
        panic!("the server refused");
    };
    assert_eq!(refused.offsets(), Some((6, 10)));
}
