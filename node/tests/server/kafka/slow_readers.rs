//! Consumers that read a backlog slowly, or not at all.

use super::*;
use imprint_corpus::eventually;
use kafka_protocol::messages::FetchResponse;
use std::ops::Range;
use tokio::net::TcpSocket;

const PARTITIONS: Range<i32> = 0..16;
const BATCH_BYTES: usize = 250_000;

/// A node whose topic `t` has that many batches in each partition.
async fn with_backlog(batches: usize, configure: fn(&mut NodeConfig)) -> Broker {
    let broker = Broker::start_configured(1, &[], configure).await;
    broker.create_topic("t", PARTITIONS.len() as u32).await;
    let (mut wire, records) = (
        broker.connect().await,
        batch(&[record(0, &vec![7; BATCH_BYTES])]),
    );
    for partition in PARTITIONS {
        for _ in 0..batches {
            assert_eq!(wire.produce("t", partition, records.clone()).await.0, 0);
        }
    }
    broker
}

/// With a small receive buffer, so that the kernel does not take the response for the client.
async fn connect(broker: &Broker) -> Wire {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_recv_buffer_size(64 << 10).expect("a socket");
    let address = broker.addresses[0].parse().expect("an address");
    Wire {
        socket: socket.connect(address).await.expect("connected"),
        sent: 0,
        received: 0,
    }
}

/// Asks with Java's sizes: 1 MiB for a partition and 50 MiB in all. Returns the size of the response, which is left unread.
async fn begin_fetch(wire: &mut Wire, offsets: &[i64]) -> usize {
    let mut request = fetch_request("t", &Vec::from_iter(PARTITIONS), 0).with_max_bytes(50 << 20);
    for (wanted, offset) in request.topics[0].partitions.iter_mut().zip(offsets) {
        wanted.fetch_offset = *offset;
    }
    wire.send(11, &request).await;
    let size = timeout(PATIENCE, wire.socket.read_u32()).await;
    size.expect("in time").expect("still connected") as usize
}

/// Reads 100 kB after each pause.
async fn read_slowly(wire: &mut Wire, size: usize, pause: Duration) -> FetchResponse {
    let mut frame = vec![0; size];
    for chunk in frame.chunks_mut(100_000) {
        tokio::time::sleep(pause).await;
        wire.socket
            .read_exact(chunk)
            .await
            .expect("still connected");
    }
    FetchResponse::decode(&mut Bytes::from(frame).slice(4..), 11).expect("a response")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn long_eight_consumers_read_a_backlog_at_a_megabyte_a_second() {
    const BATCHES: usize = 12;
    let broker = with_backlog(BATCHES, |_| {}).await;
    let consumers = (0..8).map(|_| async {
        let (mut wire, mut offsets) = (connect(&broker).await, [0; 16]);
        while offsets != [BATCHES as i64; 16] {
            let size = begin_fetch(&mut wire, &offsets).await;
            let response = read_slowly(&mut wire, size, Duration::from_millis(100)).await;
            for (offset, partition) in offsets.iter_mut().zip(&response.responses[0].partitions) {
                *offset += records_in(partition).len() as i64;
            }
        }
    });
    futures_util::future::join_all(consumers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_shrink_while_others_hold_memory() {
    let broker = with_backlog(4, |_| {}).await;
    let (mut unread, mut sizes) = (Vec::new(), Vec::new());
    for _ in 0..8 {
        let mut wire = connect(&broker).await;
        sizes.push(begin_fetch(&mut wire, &[]).await);
        unread.push(wire);
    }
    assert!(sizes[0] > 64 * BATCH_BYTES, "{sizes:?}");
    assert!((BATCH_BYTES..sizes[0] / 2).contains(&sizes[7]), "{sizes:?}");
    assert!(broker.cluster.nodes[0].core().read_bytes_in_flight() < 64 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn when_memory_is_short_only_a_reader_that_makes_no_progress_is_dropped() {
    let broker = Broker::start_configured(1, &[], |config| {
        config.limits.slow_reader = Duration::from_secs(2);
        config.limits.read_bytes = 16 << 20;
    })
    .await;
    let set = [("max_batch_bytes".to_owned(), "16MiB".to_owned())].into();
    broker.create_topic("t", PARTITIONS.len() as u32).await;
    let raised = broker
        .client
        .admin()
        .update_topic("t", set, Vec::new())
        .await;
    raised.expect("raised");
    // One batch cannot be shrunk or freed in parts, so memory is short until it is sent.
    let records = batch(&[record(0, &vec![7; 15_000_000])]);
    assert_eq!(broker.connect().await.produce("t", 0, records).await.0, 0);
    let core = broker.cluster.nodes[0].core();

    let mut slow = connect(&broker).await;
    let size = begin_fetch(&mut slow, &[]).await;
    let response = read_slowly(&mut slow, size, Duration::from_millis(30)).await;
    assert_eq!(records_in(&response.responses[0].partitions[0]).len(), 1);

    let mut stalled = connect(&broker).await;
    let size = begin_fetch(&mut stalled, &[]).await;
    eventually!(
        "the stalled reader's memory is freed",
        core.read_bytes_in_flight(),
        |found| *found == 0
    )
    .await;
    assert!(stalled.socket.read_exact(&mut vec![0; size]).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_readers_never_hold_up_a_small_read_and_give_way_to_a_large_one() {
    const SLOW_READER: Duration = Duration::from_secs(30);
    let broker = Broker::start_configured(1, &[], |config| {
        config.limits.slow_reader = SLOW_READER;
        config.limits.read_bytes = 16 << 20;
    })
    .await;
    broker.create_topic("t", PARTITIONS.len() as u32).await;
    broker.create_topic("small", 1).await;
    let set = [("max_batch_bytes".to_owned(), "16MiB".to_owned())].into();
    let raised = broker
        .client
        .admin()
        .update_topic("t", set, Vec::new())
        .await;
    raised.expect("raised");
    let mut wire = broker.connect().await;
    for (topic, bytes) in [("t", 7_800_000), ("small", 100)] {
        let records = batch(&[record(0, &vec![7; bytes])]);
        assert_eq!(wire.produce(topic, 0, records).await.0, 0);
    }
    let mut stalled = [connect(&broker).await, connect(&broker).await];
    for wire in &mut stalled {
        begin_fetch(wire, &[]).await;
    }
    let core = broker.cluster.nodes[0].core();
    let mut read = async |topic| {
        let request = fetch_request(topic, &[0], 0);
        let response = timeout(SLOW_READER / 2, wire.call(11, &request)).await;
        records_in(&response.expect("in time").responses[0].partitions[0]).len()
    };
    assert_eq!(read("small").await, 1);
    assert!(
        core.read_bytes_in_flight() > 15_000_000,
        "nobody was dropped"
    );
    assert_eq!(read("t").await, 1);
}
