//! ListOffsets by time in a log with sealed segments.

use super::{capacity::metric, log::offset_at, *};
use imprint_client::{Position, TrimTopic};

#[tokio::test(flavor = "multi_thread")]
async fn a_first_search_reads_little_and_is_right_after_a_trim() {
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
    let mut wire = broker.connect().await;
    let request = fetch_request("t", &[0], 0).with_max_wait_ms(0);
    eventually("the leader serves", async || {
        (wire.fetch(12, &request).await.error_code == 0).then_some(())
    })
    .await;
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
    eventually("each sealed segment has its index", async || {
        let files = list(groups.clone()).flat_map(list);
        let indexes = files.filter(|path| path.extension().is_some_and(|end| end == "idx"));
        (indexes.count() == 11).then_some(())
    })
    .await;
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
    assert!((64_000..128_000).contains(&read), "{read} bytes");
    assert_eq!(offset_at(&mut wire, 7, -3).await, (4_500, 90_000));

    let trim = TrimTopic {
        topic: "t".into(),
        partitions: vec![0],
        before: Position::Offset(4_501),
        dry_run: false,
    };
    broker
        .client
        .admin()
        .trim_topic(trim)
        .await
        .expect("trimmed");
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
