//! A consumer that acquires a few records of a batch is sent only those.

use super::*;
use imprint_client::UserHeader;
use imprint_proto::batch::{BatchBuilder, Message};
use imprint_proto::limits::BatchLimits;

const RECORDS: usize = 64;

/// Hardly compressible.
fn value(index: usize) -> Vec<u8> {
    let word = |at: usize| xxhash_rust::xxh3::xxh3_64(&(index * 100 + at).to_le_bytes());
    (0..50).flat_map(|at| word(at).to_le_bytes()).collect()
}

/// All records of the reply, and its bytes.
async fn sent(worker: &mut Worker, max_records: usize) -> (Vec<Record>, Bytes) {
    eventually!("records are acquired", {
        let mut request = worker.session.fetch(max_records as i32, &[]);
        (request.share_acquire_mode, request.max_wait_ms) = (RECORD_LIMIT, 1000);
        let bytes = worker.exchange(&request).await.pop()?.records?;
        let mut records = records_in(&PartitionData::default().with_records(Some(bytes.clone())));
        // The decoder counts on from the -1 of a batch without a producer.
        let anonymous = records.iter_mut().filter(|one| one.producer_id < 0);
        anonymous.for_each(|one| one.sequence = -1);
        (!records.is_empty()).then_some((records, bytes))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_part_of_any_batch_has_the_records_that_the_whole_has() {
    let broker = Broker::start_with(1, &[("queues.lock_duration", "1h")]).await;
    let mut wire = prepare(&broker, 1, &[]).await;
    let mut whole = Worker::new(&broker, 1, "whole").await;
    whole.session.group = "other".into();
    let request = set_group_configs("other", &[EARLIEST]);
    assert_eq!(wire.call(1, &request).await.responses[0].error_code, 0);
    let mut parts = Worker::new(&broker, 1, "parts").await;
    let mut producer = Producer::init(&broker, 3).await;
    assert_eq!(producer.add(&[0]).await, [0]);

    for (round, form) in ["plain", "lz4", "append time", "native"]
        .into_iter()
        .enumerate()
    {
        let one = |index: usize| Record {
            timestamp: 1000 + (index * 7 % 10) as i64,
            key: (!index.is_multiple_of(3)).then(|| index.to_string().into()),
            value: (index != 16).then(|| value(index).into()),
            ..producer.record((round * RECORDS) as i32, "")
        };
        let mut produced = batch(&Vec::from_iter((0..RECORDS).map(one)));
        if form != "plain" {
            produced = compressed(&produced, Compression::Lz4);
        }
        if form == "append time" {
            let set = [("message.timestamp.type", "LogAppendTime")];
            let mut request = set_group_configs("t", &set);
            request.resources[0].resource_type = 2;
            assert_eq!(wire.call(1, &request).await.responses[0].error_code, 0);
        }
        if form == "native" {
            let mut native = BatchBuilder::new(BatchLimits::default());
            for index in 0..RECORDS {
                let (payload, headers) = (&value(index), &[UserHeader::text("name", "text")]);
                let message = Message {
                    payload,
                    headers,
                    ..Message::default()
                };
                native.push(message).unwrap();
            }
            let native = native.build().unwrap();
            broker
                .client
                .send("t", 0, &native, Default::default())
                .await
                .unwrap();
        } else {
            assert_eq!(producer.wire.produce("t", 0, produced.clone()).await.0, 0);
        }

        let (expected, bytes) = sent(&mut whole, RECORDS).await;
        assert_eq!(expected.len(), RECORDS, "{form}");
        assert!(
            form != "lz4" || bytes[61..] == produced[61..],
            "it is sent as it was produced"
        );
        assert!(form != "append time" || expected[1].timestamp_type != TimestampType::Creation);
        let mut from = 0;
        for count in [1, 15, 1, 2, 13, 17, 14, 1] {
            let (records, _) = sent(&mut parts, count).await;
            assert_eq!(records, expected[from..from + count], "{form}, from {from}");
            from += count;
        }
    }
}
