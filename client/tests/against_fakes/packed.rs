//! Packed batches: consumers and groups ask for them as stored, and expand them.

use super::*;
use imprint_proto::batch::{AdmittedBatch, Codec, StampedBatch};
use imprint_proto::compaction::Rewriter;
use imprint_proto::kafka::{ImportOptions, PackOptions, RecordBatch, render};
use support::PARTITION_ID;

/// Messages of `bytes` bytes, each beginning with its offset.
fn plain(log: &Log, count: u64, bytes: usize) -> AdmittedBatch {
    let limits = BatchLimits {
        max_batch_bytes: 16 << 20,
        ..BatchLimits::default()
    };
    let mut builder = BatchBuilder::new(limits);
    for offset in log.next_offset..log.next_offset + count {
        let mut payload = vec![0; bytes];
        payload[..8].copy_from_slice(&offset.to_le_bytes());
        let message = Message {
            payload: &payload,
            ..Message::default()
        };
        builder.push(message).unwrap();
    }
    AdmittedBatch::admit(builder.build().unwrap().into_bytes(), PARTITION_ID, &limits).unwrap()
}

fn native(log: &Log, count: u64, bytes: usize) -> AdmittedBatch {
    let packed = plain(log, count, bytes).compress(Codec::Zstd);
    assert!(packed.is_packed());
    packed
}

fn kafka(log: &Log, count: u64, bytes: usize) -> AdmittedBatch {
    let (mut produced, mut packing) = (Vec::new(), PackOptions::default());
    render(
        &plain(log, count, bytes).stamp(0, 0).unwrap(),
        0,
        &mut produced,
    );
    packing.codec = Some(Codec::Lz4);
    let options = ImportOptions::new(PARTITION_ID, BatchLimits::default());
    let records = RecordBatch::parse(&produced.into()).unwrap();
    let packed = records.pack(&options, &packing).unwrap();
    assert!(packed.is_packed());
    packed
}

type Form = fn(&Log, u64, usize) -> AdmittedBatch;

fn append(log: &Mutex<Log>, form: Form, count: u64, bytes: usize) {
    let mut log = log.lock().unwrap();
    let batch = form(&log, count, bytes).stamp(log.next_offset, 1).unwrap();
    log.next_offset = batch.next_offset();
    log.batches.push(batch);
}

/// Reads `offsets`, and checks that the replies are plain and hold exactly those messages.
async fn read(client: &Client, offsets: std::ops::Range<u64>, poll_bytes: u32) -> Vec<Fetched> {
    read_survivors(client, offsets, poll_bytes, |_| true).await
}

async fn read_survivors(
    client: &Client,
    offsets: std::ops::Range<u64>,
    poll_bytes: u32,
    survives: fn(u64) -> bool,
) -> Vec<Fetched> {
    let options = ConsumerOptions {
        from: Position::Offset(offsets.start),
        until: [(0, offsets.end)].into(),
        reading: ReadOptions {
            poll_bytes,
            ..ReadOptions::default()
        },
        ..ConsumerOptions::default()
    };
    let consumer = client.consumer("t", options).await.unwrap();
    let replies: Vec<Fetched> = futures_util::TryStreamExt::try_collect(consumer)
        .await
        .unwrap();
    let records = || replies.iter().flat_map(Fetched::records);
    let expected = offsets.filter(|offset| survives(*offset));
    assert!(records().map(|record| record.offset).eq(expected));
    assert!(records().all(|record| record.payload()[..8] == record.offset.to_le_bytes()));
    assert!(
        !replies
            .iter()
            .flat_map(Fetched::batches)
            .any(StampedBatch::is_packed)
    );
    replies
}

#[tokio::test]
async fn a_consumer_expands_packed_batches_among_plain_ones() {
    for subscribes in [false, true] {
        let ([_server], client, log) = fakes::<1>().await;
        log.lock().unwrap().subscriptions.known = subscribes;
        for form in [kafka as Form, plain, native, kafka] {
            append(&log, form, 20, 100);
        }
        assert_eq!(read(&client, 5..75, 1 << 20).await.len(), 1);
        assert_eq!(read(&client, 45..80, 1).await.len(), 2);
        assert_eq!(log.lock().unwrap().expanded_batches, 0);
    }
}

#[tokio::test]
async fn a_reply_is_expanded_in_parts_within_the_fetch_size() {
    let ([_server], client, log) = fakes::<1>().await;
    for _ in 0..6 {
        append(&log, native, 10, 4000);
    }
    log.lock().unwrap().epochs = vec![(1, 0), (2, 30), (3, 40)];
    let parts = read(&client, 0..60, 100_000).await;
    let ends: Vec<_> = parts
        .iter()
        .map(|part| (part.next_offset, part.at_end()))
        .collect();
    assert_eq!(ends, [(20, false), (40, false), (60, true)]);
    let epochs = |part: &Fetched| -> Vec<_> {
        let epochs = part.epochs.iter();
        epochs
            .map(|range| (range.epoch, range.start_offset))
            .collect()
    };
    let epochs: Vec<_> = parts.iter().map(epochs).collect();
    assert_eq!(
        epochs,
        [vec![(1, 0)], vec![(1, 20), (2, 30)], vec![(3, 40)]]
    );
}

#[tokio::test]
async fn a_large_batch_is_expanded_a_piece_at_a_time() {
    let ([_server], client, log) = fakes::<1>().await;
    append(&log, kafka, 100, 100_000);
    append(&log, plain, 1, 8);
    let ends =
        |parts: Vec<Fetched>| -> Vec<_> { parts.iter().map(|part| part.next_offset).collect() };
    assert_eq!(ends(read(&client, 0..101, 4 << 20).await), [41, 82, 101]);
    assert_eq!(ends(read(&client, 50..101, 4 << 20).await), [82, 101]);
}

#[tokio::test]
async fn a_batch_that_the_client_cannot_expand_is_left_to_the_server() {
    let ([_server], client, log) = fakes::<1>().await;
    log.lock().unwrap().subscriptions.known = true;
    append(&log, plain, 5, 100);
    append(&log, native, 20, 100);
    log.lock().unwrap().later_encoding = true;
    read(&client, 0..25, 1 << 20).await;
    assert!(log.lock().unwrap().expanded_batches > 0);
}

#[tokio::test]
async fn a_group_commits_inside_a_packed_batch_and_resumes_there() {
    let (_server, client, log, options, _) = groups::group_of(1, 0).await;
    append(&log, kafka, 20, 100);
    append(&log, native, 20, 100);
    for offsets in [0..7, 7..40] {
        let mut group = groups::join(&client, &options).await;
        for expected in offsets.clone() {
            assert_eq!(groups::offset(&mut group).await, expected);
        }
        group.done();
        group.close().await.unwrap();
        assert_eq!(groups::committed(&log, 0), Some(offsets.end));
    }
    assert_eq!(log.lock().unwrap().expanded_batches, 0);
}

#[tokio::test]
async fn only_poll_stored_returns_packed_batches() {
    let ([_server], client, log) = fakes::<1>().await;
    append(&log, native, 20, 100);
    let stored = log.lock().unwrap().batches[0].clone();
    let expanded = stored.expand(0).next().unwrap().unwrap();
    let (from, options) = (Position::First, PollOptions::default());
    let reply = client.poll_stored("t", 0, from, options).await.unwrap();
    assert_eq!(reply.batches, stored.to_contiguous());
    let reply = client.poll("t", 0, from, options).await.unwrap();
    assert_eq!(reply.batches, expanded.to_contiguous());
}

#[tokio::test]
async fn a_consumer_reads_past_what_compaction_removed() {
    let survives = |offset: u64| (25..70).contains(&offset) && !offset.is_multiple_of(3);
    let ([_server], client, log) = fakes::<1>().await;
    for form in [plain as Form, kafka, native, plain, kafka] {
        append(&log, form, 20, 100);
    }
    {
        let (mut log, mut rewriter) = (log.lock().unwrap(), Rewriter::new(PARTITION_ID, 0));
        for batch in std::mem::take(&mut log.batches) {
            let filtered = rewriter.filter(&batch, |one| survives(one.offset), &mut log.batches);
            filtered.unwrap();
        }
        rewriter.finish(&mut log.batches);
    }
    for (from, poll_bytes, most_replies) in
        [(0, 1 << 20, 1), (0, 1, 20), (33, 2000, 10), (80, 1, 1)]
    {
        let replies = read_survivors(&client, from..100, poll_bytes, survives).await;
        assert!(replies.len() <= most_replies && replies.last().unwrap().at_end());
    }
}
