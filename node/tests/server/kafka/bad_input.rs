//! Malformed requests and the listener's limits.

use super::{log::offset_at, *};
use imprint_proto::kafka::requests;
use kafka_protocol::messages::ApiVersionsRequest;

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_get_an_error_or_a_closed_connection_and_store_nothing() {
    let broker = Broker::start().await;
    broker.create_topic("t", 1).await;
    let metadata = |body: &[u8]| [&[0, 3, 0, 1, 0, 0, 0, 1, 0, 0][..], body].concat();
    let too_many = [&100_001_u32.to_be_bytes()[..], &vec![0; 200_002]].concat();
    for frame in [
        vec![],
        vec![0, 3],
        vec![9; 10],
        vec![0; 30],
        metadata(&[0x7f, 0xff, 0xff, 0xff]),
        metadata(&too_many),
    ] {
        let mut wire = broker.connect().await;
        wire.send_frame(&frame).await;
        assert_eq!(wire.receive_frame().await, None);
    }
    let mut wire = broker.connect().await;
    wire.socket
        .write_u32((16 << 20) + 1)
        .await
        .expect("written");
    assert_eq!(wire.receive_frame().await, None);

    let mut wire = broker.connect().await;
    let good = batch(&[record(0, b"v")]);
    let mut flipped = good.to_vec();
    flipped[30] ^= 1;
    let control = batch(&[Record {
        control: true,
        ..record(0, b"v")
    }]);
    let expanding = codecs::compressed(&batch(&[record(0, &vec![0; 5 << 20])]), Compression::Lz4);
    for (bytes, code) in [
        (flipped.into(), 2),
        (good.slice(..65), 87),
        (good.repeat(2).into(), 87),
        (control, 87),
        (expanding, 10),
    ] {
        assert_eq!(wire.produce("t", 0, bytes).await, (code, -1));
    }
    wire.send(9, &produce_request("t", 0, good.clone()).with_acks(2))
        .await;
    assert_eq!(wire.acknowledgement(9).await, (21, -1));
    assert_eq!(offset_at(&mut wire, 7, -1).await.0, 0);
    wire.send(9, &produce_request("t", -1, good).with_acks(0))
        .await;
    assert_eq!(wire.receive_frame().await, None);
    assert_eq!(broker.cluster.nodes[0].core().append_bytes_in_flight(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_advertised_version_answers_a_meaningless_request() {
    let broker = Broker::start().await;
    let mut wire = broker.connect().await;
    wire.send_frame(&[0, 18, 0, 99, 0, 0, 0, 1]).await;
    let advertised = wire.receive::<ApiVersionsRequest>(0).await;
    assert_eq!(advertised.error_code, 35);
    let mut unanswered = Vec::new();
    for specimen in requests::specimens() {
        let checked = requests::check(&specimen).expect("well formed");
        if advertised
            .api_keys
            .iter()
            .any(|api| api.api_key == checked.key as i16)
        {
            let mut wire = broker.connect().await;
            wire.send_frame(&specimen).await;
            if wire.receive_frame().await.is_none() {
                unanswered.push((checked.key, checked.version));
            }
        }
    }
    assert!(unanswered.is_empty(), "{unanswered:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn producers_beyond_the_budgets_are_slowed_not_refused() {
    let broker =
        Broker::start_configured(1, &[], |config| config.limits.node_bytes = 1 << 20).await;
    broker.create_topic("t", 3).await;
    let mut silent = broker.connect().await;
    silent.socket.write_u32(16 << 20).await.expect("written");
    let mut request = produce_request("t", 0, batch(&[record(0, &vec![0; 600_000])]));
    let data = request.topic_data[0].partition_data[0].clone();
    request.topic_data[0].partition_data =
        (0..3).map(|index| data.clone().with_index(index)).collect();
    let producers = (0..6).map(|_| async {
        let response = broker.connect().await.call(9, &request).await;
        assert!(
            response.responses[0]
                .partition_responses
                .iter()
                .all(|partition| partition.error_code == 0)
        );
    });
    futures_util::future::join_all(producers).await;
    assert_eq!(offset_at(&mut broker.connect().await, 7, -1).await.0, 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_connection_is_closed_but_a_waiting_one_is_not() {
    let broker = Broker::start_with(1, &[("kafka.idle_timeout", "500ms")]).await;
    broker.create_topic("t", 1).await;
    offset_at(&mut broker.connect().await, 7, -1).await;
    let mut wire = broker.connect().await;
    let fetched = wire
        .fetch(12, &fetch_request("t", &[0], 0).with_max_wait_ms(1800))
        .await;
    assert_eq!(fetched.error_code, 0);
    assert_eq!(wire.receive_frame().await, None);
}

#[test]
fn bad_listeners_are_refused_with_the_reason() {
    for (value, reason) in [
        ("9092", "HOST:PORT"),
        ("0.0.0.0:9092", "wildcard"),
        ("a:1,b:2", "two listeners"),
        ("a b=c:1", "letters"),
    ] {
        let error = Settings::from_pairs(&[("kafka.listeners", value)])
            .expect_err(value)
            .to_string();
        assert!(error.contains(reason), "{error}");
    }
}
