//! ListOffsets by time in a log with sealed segments.

use super::{capacity::metric, codecs::compressed, log::offset_at, *};
use imprint_corpus::eventually;
use kafka_protocol::messages::{
    ListOffsetsRequest,
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
};

/// Asks a partition of `t` for the offset of a time.
fn search(partition: i32, timestamp: i64) -> ListOffsetsRequest {
    let wanted = ListOffsetsPartition::default()
        .with_partition_index(partition)
        .with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default()
        .with_name(topic_name("t"))
        .with_partitions(vec![wanted]);
    ListOffsetsRequest::default().with_topics(vec![topic])
}

/// Waits until the node serves partition 0. Asks for its end, which reads nothing.
async fn connect_to_leader(broker: &Broker) -> Wire {
    let mut wire = broker.connect().await;
    eventually!(
        "the leader serves",
        wire.call(7, &search(0, -1)).await,
        |response| response.topics[0].partitions[0].error_code == 0
    )
    .await;
    wire
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_that_inflate_take_turns_with_the_read_budget() {
    const PARTITIONS: i32 = 24;
    const BUDGET: u64 = 32 << 20;
    let broker = Broker::start_configured(1, &[], |config| config.limits.read_bytes = BUDGET).await;
    broker.create_topic("t", PARTITIONS as u32).await;
    let records: Vec<_> = (0..20).map(|time| record(time, &[7; 100_000])).collect();
    let sent = compressed(&batch(&records), Compression::Zstd);
    let mut wires = Vec::new();
    for partition in 0..PARTITIONS {
        let mut wire = broker.connect().await;
        assert_eq!(wire.produce("t", partition, sent.clone()).await, (0, 0));
        wires.push(wire);
    }
    let searches = (0..).zip(&mut wires).map(async |(partition, wire)| {
        let response = wire.call(7, &search(partition, 19)).await;
        assert_eq!(response.topics[0].partitions[0].offset, 19);
    });
    let (core, mut peak) = (broker.cluster.nodes[0].core(), 0);
    let watch = async {
        loop {
            peak = core.read_bytes_in_flight().max(peak);
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        _ = futures_util::future::join_all(searches) => {}
        _ = watch => {}
    }
    // The responses are counted without waiting.
    assert!(peak <= BUDGET + (64 << 10), "{peak} bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_after_a_restart_reads_one_block_and_is_right_after_a_trim() {
    let settings = [("storage.scrub_bytes_per_second", "0")];
    let broker = Broker::start_with(1, &settings).await;
    let topic = NewTopic {
        name: "t".into(),
        partitions: 1,
        settings: [("segment_bytes".into(), "1048576".into())].into(),
        ..NewTopic::default()
    };
    broker
        .client
        .admin()
        .create_topic(topic)
        .await
        .expect("created");
    let mut wire = connect_to_leader(&broker).await;
    // Rising with jitter, and the highest of all in a batch that the trim cuts.
    let mut times: Vec<i64> = (0..6_000).map(|n| n * 2 + n * 7_919 % 500).collect();
    let value = vec![0; 2_000];
    times[4_500] = 90_000;
    for chunk in times.chunks(20) {
        let records: Vec<_> = chunk.iter().map(|time| record(*time, &value)).collect();
        assert_eq!(wire.produce("t", 0, batch(&records)).await.0, 0);
    }
    let groups = broker._dir.path().join("node-1/groups");
    let list = |dir| {
        std::fs::read_dir(dir)
            .expect("a directory")
            .flatten()
            .map(|entry| entry.path())
    };
    eventually!("each segment has its index", {
        let files = list(groups.clone()).flat_map(list);
        let indexes = files.filter(|path| path.extension().is_some_and(|end| end == "idx"));
        eventually::check(indexes.count(), |count| *count == 12)
    })
    .await;
    drop(wire);
    let broker = broker.restart().await;
    let mut wire = connect_to_leader(&broker).await;
    let expected = |start: usize, target: i64| {
        let mut kept = (0..).zip(times.iter().copied()).skip(start);
        kept.find(|(_, time)| *time >= target).unwrap_or((-1, -1))
    };

    let read_bytes = async || {
        metric(&broker, "imprint_disk_read_bytes_total")
            .await
            .expect("a counter")
    };
    let before = read_bytes().await;
    assert_eq!(offset_at(&mut wire, 7, 7_000).await, expected(0, 7_000));
    let read = read_bytes().await - before;
    // A block of two batches, the second of which may be read twice, and a few KiB of each earlier segment's index.
    assert!((64_000..170_000).contains(&read), "{read} bytes");
    assert_eq!(offset_at(&mut wire, 7, -3).await, (4_500, 90_000));

    broker.trim("t", 0, 4_501).await;
    for target in (8_000..13_000).step_by(170) {
        assert_eq!(
            offset_at(&mut wire, 7, target).await,
            expected(4_501, target),
            "{target}"
        );
    }
    let highest = *times[4_501..].iter().max().expect("records");
    assert_eq!(offset_at(&mut wire, 7, -3).await, expected(4_501, highest));
}
