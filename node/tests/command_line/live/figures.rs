//! A figure is true, or marked as incomplete.

use super::*;
use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    messages::{
        ProduceRequest, RequestHeader, TopicName,
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    protocol::{Encodable, StrBytes},
    records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType},
};
use std::{
    io::{Read, Write},
    net::{TcpListener, TcpStream},
};
use tempfile::NamedTempFile;

const PASSWORD: &str = "correct horse";

/// A node with the topic `t` and the user `app`, where commands log in as `admin`.
pub(super) fn secured() -> (Live, NamedTempFile) {
    let password = NamedTempFile::new().unwrap();
    std::fs::write(&password, PASSWORD).unwrap();
    let path = password.path().to_str().unwrap();
    let settings = [
        ("auth.required", "true"),
        ("auth.admin_password_file", path),
    ];
    let mut live = Live::start_at(&dev::ports(1, true).unwrap(), &settings);
    live.login = Some(("admin", PASSWORD));
    live.ok("topic create t -p 1");
    live.ok(&format!("user create app --new-password-file {path}"));
    (live, password)
}

#[test]
fn a_topics_clients_are_ranked_by_their_bytes_in_it() {
    let (mut live, _password) = secured();
    live.ok("topic create clicks -p 1");
    live.ok("acl grant app write --topic t");
    live.pipe("produce clicks", &"x".repeat(400_000));
    live.pipe("produce t", &"x".repeat(2_000));
    live.login = Some(("app", PASSWORD));
    live.pipe("produce t", &"x".repeat(80_000));
    live.login = Some(("admin", PASSWORD));
    let listed = live.json("client list --topic t --by user --ended");
    let rows = listed["rows"].as_array().unwrap().iter();
    let rows = Vec::from_iter(rows.map(|row| {
        (
            row["user"].as_str().unwrap(),
            row["bytes_in"].as_u64().unwrap() / 1000,
        )
    }));
    assert_eq!(rows, [("app", 80), ("admin", 2)]);
}

#[test]
fn a_user_is_listed_with_the_default_quota() {
    let (live, _password) = secured();
    live.pipe(
        "apply - --yes",
        "quotas:\n  - user: <default>\n    write: 1MiB\n",
    );
    let users = live.ok("user list");
    assert!(users.contains("1MiB/s (default)"), "{users}");
}

fn kafka_record(
    offset: i64,
    timestamp: i64,
    headers: &[(&'static str, Option<&'static str>)],
) -> Record {
    let headers = headers
        .iter()
        .map(|(name, value)| (StrBytes::from_static_str(name), value.map(Bytes::from)));
    Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset,
        sequence: offset as i32 - 1,
        timestamp,
        key: None,
        value: Some("v".into()),
        headers: headers.collect(),
    }
}

/// Writes one batch to `t/0`.
fn kafka_produce(address: &str, records: &[Record]) {
    let (mut batch, mut frame) = (BytesMut::new(), BytesMut::new());
    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    RecordBatchEncoder::encode(&mut batch, records, &options).unwrap();
    let partition = PartitionProduceData::default().with_records(Some(batch.freeze()));
    let topic = TopicProduceData::default()
        .with_name(TopicName("t".into()))
        .with_partition_data(vec![partition]);
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![topic]);
    RequestHeader::default()
        .with_request_api_version(7)
        .encode(&mut frame, 1)
        .unwrap();
    request.encode(&mut frame, 7).unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .write_all(&[&(frame.len() as u32).to_be_bytes()[..], &frame].concat())
        .unwrap();
    stream.read_exact(&mut [0; 4]).unwrap();
}

#[test]
fn kafka_records_show_their_own_times_and_their_null_and_empty_headers() {
    let address = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .to_string();
    let live = Live::start_at(
        &dev::ports(1, true).unwrap(),
        &[("kafka.listeners", &address)],
    );
    live.ok("topic create t copy -p 1");
    let times = [0, 1, 2, 3].map(|hour| 1_700_000_000_000 + hour * 3_600_000);
    let headers = [
        ("a", Some("1")),
        ("null", None),
        ("empty", Some("")),
        ("z", Some("2")),
    ];
    kafka_produce(
        &address,
        &Vec::from_iter(
            (0..)
                .zip(times)
                .map(|(offset, time)| kafka_record(offset, time, &headers)),
        ),
    );

    let expected =
        String::from_iter(times.map(|time| format!("{time};a=1,null=NULL,empty=,z=2\n")));
    assert_eq!(live.ok(r"consume t -e -f %P;%h\n"), expected);
    assert_eq!(live.ok(r"consume t --queue q -e -f %P;%h\n"), expected);
    let lines = live.ok("consume t -e -o json");
    let first: Value = serde_json::from_str(lines.lines().next().unwrap()).unwrap();
    assert_eq!(
        first["headers"][1],
        json!({ "key": "null", "value": null, "value_kind": "raw" })
    );
    live.pipe("produce copy --input json --keep-timestamps", &lines);
    assert_eq!(live.ok(r"consume copy -e -f %P;%h\n"), expected);
}
