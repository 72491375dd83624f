//! Every kind of reader on a log with gaps at its start, in its middle and at its end. A restore stores the compacted batches.

use super::{
    codecs::{RECORDS_AT, compressed},
    packed::{poll_at, stock_client},
    *,
};
use crate::stock_clients::run_python_example;
use imprint_client::{
    ConsumerOptions, GroupOptions, PollOptions, Position, TopicPartition, records_of as messages_of,
};
use imprint_proto::{
    batch::{Codec, StampedBatch, TransactionFilter, batches_in, split_batches},
    compaction::{Rewriter, empty_batches},
    kafka::{ImportOptions, PackOptions, RecordBatch},
    limits::BatchLimits,
    v1,
};

const END: u64 = 1000;
const TOMBSTONE: u64 = 250;

fn survives(offset: u64) -> bool {
    (220..780).contains(&offset) && !(400..530).contains(&offset) && !offset.is_multiple_of(7)
}

fn survivors(from: u64) -> Vec<u64> {
    (from..END).filter(|offset| survives(*offset)).collect()
}

fn value(offset: u64) -> String {
    format!("{offset:050}")
}

/// 100 records from `first`, as Kafka records in zstd or lz4, or as plain frames.
fn stored(first: u64) -> StampedBatch {
    let one = |offset: u64| Record {
        key: Some(offset.to_string().into()),
        value: (offset != TOMBSTONE).then(|| value(offset).into()),
        ..record(offset as i64, b"")
    };
    let plain = batch(&(first..first + 100).map(one).collect::<Vec<_>>());
    let (options, mut packing) = (
        ImportOptions::new(1, BatchLimits::default()),
        PackOptions::default(),
    );
    packing.codec = Some(Codec::Lz4);
    let parse = |bytes: &Bytes| RecordBatch::parse(bytes).expect("parsed");
    let admitted = match first / 100 % 3 {
        0 => parse(&compressed(&plain, Compression::Zstd)).pack(&options, &packing),
        1 => parse(&plain).pack(&options, &packing),
        _ => parse(&plain).admit(&options),
    };
    let stamped = admitted.expect("admitted").stamp(first, 1000 + first);
    stamped.expect("stamped")
}

/// As if from files of 100 offsets at both ends, so that empty batches follow each other.
fn compacted() -> Vec<StampedBatch> {
    let empty = |first: u64| empty_batches(1, first..first + 100, 1000 + first);
    let (mut log, mut rewriter) = (
        Vec::from_iter(empty(0).chain(empty(100))),
        Rewriter::new(1, 200),
    );
    for first in (200..800).step_by(100) {
        let filtered = rewriter.filter(&stored(first), |one| survives(one.offset), &mut log);
        filtered.expect("rewritten");
    }
    rewriter.finish(&mut log);
    log.extend(empty(800).chain(empty(900)));
    log
}

async fn restored() -> Broker {
    let broker = Broker::start().await;
    let (backups, backup_id) = (broker.client.backups(), "gaps");
    let topic = v1::BackupTopic {
        epoch_base: 0,
        name: "t".into(),
        topic_id: 1,
        replication: 1,
        partitions: vec![v1::BackupPartition {
            partition_id: 1,
            ..Default::default()
        }],
        ..Default::default()
    };
    let begin = v1::BeginRestoreRequest {
        backup_id: backup_id.into(),
        topics: vec![topic],
        packed: true,
        ..Default::default()
    };
    backups.begin_restore(begin).await.expect("begun");
    let bytes: Vec<u8> = compacted()
        .iter()
        .flat_map(StampedBatch::to_contiguous)
        .collect();
    let fill = v1::RestoreBatchesRequest {
        backup_id: backup_id.into(),
        topic: "t".into(),
        batches: bytes.into(),
        ..Default::default()
    };
    assert_eq!(backups.restore_batches(fill).await.expect("filled"), END);
    backups.finish_restore(backup_id).await.expect("finished");
    broker
}

/// Polls to the end, and returns the offsets of the messages that an application sees.
async fn polled(broker: &Broker, from: u64, like: &v1::PollRequest) -> Vec<u64> {
    let has_gaps = like.gaps || like.isolation() == v1::Isolation::Unspecified;
    let (mut client, filter) = (
        stock_client(broker).await,
        TransactionFilter::new(Vec::new()),
    );
    let (mut next, mut seen) = (from, Vec::new());
    while next < END {
        let request = v1::PollRequest {
            position: poll_at(next).position,
            ..like.clone()
        };
        let reply = client.poll(request).await.expect("polled").into_inner();
        let (requested, bytes) = (next, reply.batches.len());
        let batches: Vec<_> = split_batches(reply.batches)
            .map(|bytes| StampedBatch::verify_unbound(bytes.expect("whole")).expect("valid"))
            .collect();
        assert!(bytes <= like.max_bytes as usize || batches.len() == 1);
        assert!(!batches.is_empty() || reply.next_offset == END);
        for batch in &batches {
            assert!(!batch.is_packed() && batch.next_offset() > next);
            assert!(
                has_gaps
                    || batch.base_offset() == next
                    || next == requested && batch.base_offset() < next
            );
            assert!(!has_gaps || filter.shows(batch));
            for message in
                messages_of(batch).filter(|one| filter.shows(batch) && one.offset >= next)
            {
                assert!(
                    message.is_tombstone() || message.payload() == value(message.offset).as_bytes()
                );
                seen.push(message.offset);
            }
            next = batch.next_offset();
        }
        assert!(reply.next_offset == next || has_gaps && reply.next_offset > next);
        next = reply.next_offset;
    }
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_gets_gaps_or_fillers() {
    let broker = restored().await;
    let committed = v1::Isolation::Committed;
    for (isolation, gaps) in [
        (v1::Isolation::Unspecified, false),
        (committed, true),
        (committed, false),
    ] {
        for (from, max_bytes) in [(0, 1 << 20), (150, 3000), (333, 20_000), (760, 1)] {
            let like = v1::PollRequest {
                isolation: isolation.into(),
                gaps,
                max_bytes,
                ..poll_at(0)
            };
            assert_eq!(polled(&broker, from, &like).await, survivors(from));
        }
    }
    let (mut next, mut seen) = (0, Vec::new());
    while next < END {
        let reply = broker
            .client
            .poll("t", 0, Position::Offset(next), PollOptions::default())
            .await;
        let reply = reply.expect("polled");
        for batch in batches_in(&[reply.batches]).expect("whole batches") {
            seen.extend(messages_of(&batch).map(|message| message.offset));
        }
        next = reply.next_offset;
    }
    assert_eq!(seen, survivors(0));
    let request = v1::PollTextRequest {
        topic: "t".into(),
        ..Default::default()
    };
    let text = stock_client(&broker).await.poll_text(request).await;
    let records = text.expect("polled").into_inner().records;
    let offsets: Vec<_> = records.iter().map(|one| one.offset).collect();
    assert_eq!(offsets, survivors(0)[..100]);
    assert!(
        records
            .iter()
            .all(|one| one.tombstone == (one.offset == TOMBSTONE))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_has_a_record_at_or_after_its_offset_until_none_follows() {
    let broker = restored().await;
    let mut wire = broker.connect().await;
    for (version, from, max_bytes) in [(12, 0, 1 << 20), (12, 50, 1), (9, 333, 1), (9, 410, 3000)] {
        let mut fetch = async |offset: u64| {
            let mut request = fetch_request("t", &[0], offset as i64);
            request.topics[0].partitions[0].partition_max_bytes = max_bytes;
            wire.fetch(version, &request).await
        };
        let (mut next, mut seen) = (from, Vec::new());
        while seen.len() < survivors(from).len() {
            let mut records = records_in(&fetch(next).await);
            records.retain(|record| record.offset as u64 >= next);
            next = records.last().expect("a record").offset as u64 + 1;
            for record in records {
                let offset = record.offset as u64;
                let expected = (offset != TOMBSTONE).then(|| value(offset).into());
                assert_eq!((record.timestamp, record.value), (record.offset, expected));
                seen.push(offset);
            }
        }
        assert_eq!(seen, survivors(from));
        let empty = fetch(next).await.records.expect("not null");
        assert_eq!(empty.len(), RECORDS_AT);
        let (base_offset, last_offset_delta) = ((&empty[..]).get_u64(), (&empty[23..]).get_u32());
        assert_eq!(base_offset + u64::from(last_offset_delta) + 1, END);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_and_a_group_reach_the_end() {
    let broker = restored().await;
    let options = ConsumerOptions {
        until: [(0, END)].into(),
        ..ConsumerOptions::default()
    };
    let mut consumer = broker
        .client
        .consumer("t", options)
        .await
        .expect("a consumer");
    let mut seen = Vec::new();
    while let Some(fetched) = consumer.next().await {
        seen.extend(fetched.expect("read").records().map(|record| record.offset));
    }
    assert_eq!(seen, survivors(0));

    let group = broker
        .client
        .group_consumer("g", &["t"], GroupOptions::default());
    let mut group = group.await.expect("joined");
    for offset in survivors(0) {
        let message = group.next().await.expect("received");
        assert_eq!(
            (message.offset, message.is_tombstone()),
            (offset, offset == TOMBSTONE)
        );
    }
    group.commit().await.expect("committed");
    let (groups, partition) = (broker.client.groups(), [TopicPartition::new("t", 0)]);
    let committed = groups.committed("g", &partition).await.expect("offsets");
    assert_eq!(committed[0].next_offset, END);

    let producer = broker.client.producer("t", Default::default()).await;
    let producer = producer.expect("a producer");
    let sent = producer
        .send(imprint_client::NewMessage::tombstone(b"221"))
        .await;
    sent.expect("accepted").wait().await.expect("stored");
    let fetched = broker
        .connect()
        .await
        .fetch(12, &fetch_request("t", &[0], 780))
        .await;
    let [tombstone] = &records_in(&fetched)[..] else {
        panic!("one record follows the gap");
    };
    assert_eq!(
        (tombstone.key.as_deref(), &tombstone.value),
        (Some(&b"221"[..]), &None)
    );
    assert!(tombstone.headers.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python"]
async fn the_python_example_reads_past_the_gaps() {
    let broker = restored().await;
    let printed = run_python_example(&broker.cluster.servers()).await;
    let offsets = printed
        .lines()
        .filter_map(|line| line.strip_prefix("0 ")?.split(' ').next()?.parse().ok());
    // It appends 20 messages first.
    let expected = survivors(0).into_iter().chain(END..END + 20);
    assert_eq!(offsets.collect::<Vec<u64>>(), Vec::from_iter(expected));
}
