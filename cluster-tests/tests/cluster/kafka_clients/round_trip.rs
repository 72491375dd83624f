//! Each client library produces, and consumes in a group, beside the native client. `kafka/README.md` has the line format.

use std::ops::Range;
use std::process::Command;

use imprint_client::{BatchBuilder, BatchLimits, KEY_HEADER, Message, SendOptions, UserHeader};
use imprint_cluster_tests::cluster::Cluster;

use super::codecs::{self, Tap};
use super::compaction::read_past_gaps;
use super::support::{
    ROOT, committed, create_partitioned, installed, java, kcat, read_natively, run,
};

const TOPIC: &str = "orders";
const GROUP: &str = "billing";

fn time_ms(number: u32) -> u64 {
    1_700_000_000_000 + u64::from(number) * 1001
}

fn records(numbers: Range<u32>) -> Vec<String> {
    let line = |n| {
        format!(
            "key-{n:03}\t{}\ttrace=abc,région=é\tvalue {n} 日本",
            time_ms(n)
        )
    };
    numbers.map(line).collect()
}

async fn produce_natively(cluster: &Cluster, numbers: Range<u32>) {
    let client = cluster.client();
    for number in numbers {
        let (key, value) = (format!("key-{number:03}"), format!("value {number} 日本"));
        let headers = [
            UserHeader::text(KEY_HEADER, &key),
            UserHeader::text("trace", "abc"),
            UserHeader::text("région", "é"),
        ];
        let message = Message {
            id: 0,
            origin_timestamp_us: time_ms(number) * 1000,
            payload: value.as_bytes(),
            headers: &headers,
        };
        let mut builder = BatchBuilder::new(BatchLimits::default());
        builder.push(message).expect("a small message");
        let batch = builder.build().expect("one message");
        let sent = client
            .send(TOPIC, number % 3, &batch, SendOptions::default())
            .await;
        sent.expect("an acknowledgement");
    }
}

fn consume_natively(cluster: &Cluster, options: &[&str]) -> Vec<String> {
    let text = |value: &serde_json::Value| value.as_str().expect("text").to_owned();
    let lines = read_natively(cluster, TOPIC, options)
        .into_iter()
        .map(|message| {
            let headers = message["headers"].as_array().expect("headers").iter();
            let headers = headers.map(|header| (text(&header["key"]), &header["value"]));
            let headers =
                headers.filter(|(name, _)| name != KEY_HEADER && name != "imprint.producer");
            let headers: Vec<_> = headers
                .map(|(name, value)| format!("{name}={}", text(value)))
                .collect();
            let time = message["origin_timestamp_us"].as_u64().expect("a time") / 1000;
            [
                text(&message["key"]),
                time.to_string(),
                headers.join(","),
                text(&message["payload"]),
            ]
            .join("\t")
        });
    sorted(lines.collect())
}

fn sorted(mut lines: Vec<String>) -> Vec<String> {
    lines.sort();
    lines
}

/// With records 0 to 29 `stored`, the Kafka consumer and a native one take turns in one group.
async fn consume_in_turns(
    cluster: &Cluster,
    stored: Vec<String>,
    consumer: &dyn Fn(&str) -> Command,
) {
    let consume = async |count: &str| {
        sorted(
            run(&mut consumer(count), "")
                .await
                .lines()
                .map(String::from)
                .collect(),
        )
    };
    produce_natively(cluster, 30..42).await;
    assert_eq!(consume("42").await, [stored, records(30..42)].concat());
    assert_eq!(committed(cluster, GROUP).await, 42);

    produce_natively(cluster, 42..48).await;
    assert_eq!(
        consume_natively(cluster, &["--group", GROUP]),
        records(42..48)
    );
    produce_natively(cluster, 48..54).await;
    assert_eq!(consume("6").await, records(48..54));
    assert_eq!(committed(cluster, GROUP).await, 54);
}

async fn round_trip(program: &Command, codecs: &[&str]) {
    let (cluster, tap) = Tap::start().await;
    create_partitioned(&cluster, TOPIC).await;
    let client = |action: &str, topic: &str, rest: &[&str]| {
        let mut command = Command::new(program.get_program());
        command
            .args(program.get_args())
            .args([action, &cluster.kafka_bootstrap(), topic])
            .args(rest);
        command
    };
    run(
        &mut client("produce", TOPIC, &[]),
        &records(0..30).join("\n"),
    )
    .await;
    assert_eq!(consume_natively(&cluster, &[]), records(0..30));
    consume_in_turns(&cluster, records(0..30), &|count| {
        client("consume", TOPIC, &[GROUP, count])
    })
    .await;
    let producer = |topic: &str, codec: &str| {
        let mut producer = client("produce", topic, &[]);
        producer.env("COMPRESSION", codec);
        producer
    };
    tap.check(&cluster, codecs, producer).await;
    let consumer = |topic: &str, count: &str| client("consume", topic, &["gaps", count]);
    read_past_gaps(&cluster, codecs, consumer).await;
}

pub fn python(script: &str) -> Command {
    let dir = installed("python");
    let mut python = Command::new(dir.join("bin/python"));
    python.arg(format!(
        "-Xpycache_prefix={}",
        dir.join("bytecode").display()
    ));
    python.arg(format!("{ROOT}/kafka/python/{script}"));
    python
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn java_shares_records_and_offsets_with_native_clients() {
    round_trip(java().arg("Client"), codecs::ALL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python"]
async fn confluent_kafka_shares_records_and_offsets_with_native_clients() {
    round_trip(&python("with_confluent_kafka.py"), codecs::ALL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python"]
async fn kafka_python_shares_records_and_offsets_with_native_clients() {
    round_trip(&python("with_kafka_python.py"), codecs::ALL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Go"]
async fn franz_go_shares_records_and_offsets_with_native_clients() {
    round_trip(&Command::new(installed("go").join("client")), codecs::ALL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Node.js"]
async fn kafkajs_shares_records_and_offsets_with_native_clients() {
    round_trip(
        Command::new("node").arg(installed("node").join("client.js")),
        &["none", "gzip"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Node.js"]
async fn kafkajs_resets_a_group_to_the_earliest_offsets() {
    let (cluster, _tap) = Tap::start().await;
    create_partitioned(&cluster, TOPIC).await;
    produce_natively(&cluster, 0..6).await;
    let consume = || consume_natively(&cluster, &["--group", GROUP]);
    assert_eq!(consume(), records(0..6));
    let mut rewind = Command::new("node");
    rewind.arg(installed("node").join("client.js"));
    rewind.args(["rewind", &cluster.kafka_bootstrap(), TOPIC, GROUP]);
    assert_eq!(run(&mut rewind, "").await.trim(), "-2 -2 -2\n0 0 0");
    assert_eq!(consume(), records(0..6));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs kcat"]
async fn kcat_shares_records_and_offsets_with_native_clients() {
    let (cluster, tap) = Tap::start().await;
    create_partitioned(&cluster, TOPIC).await;
    let bootstrap = cluster.kafka_bootstrap();
    let input: Vec<_> = (0..30)
        .map(|n| format!("key-{n:03}:value {n} 日本\n"))
        .collect();
    let produce = ["-P", "-t", TOPIC, "-K:", "-Htrace=abc", "-Hrégion=é"];
    run(kcat(&bootstrap).args(produce), &input.concat()).await;

    // kcat chooses the timestamps itself.
    let stored = consume_natively(&cluster, &[]);
    let retimed = stored.iter().zip(0..).map(|(line, number)| {
        let time = line.split('\t').nth(1).expect("four fields");
        line.replace(time, &time_ms(number).to_string())
    });
    assert_eq!(retimed.collect::<Vec<_>>(), records(0..30));

    let consumer = |count: &str| {
        let mut kcat = kcat(&bootstrap);
        kcat.args([
            "-G",
            GROUP,
            "-Xauto.offset.reset=earliest",
            "-c",
            count,
            "-f",
            "%k\t%T\t%h\t%s\n",
            TOPIC,
        ]);
        kcat
    };
    consume_in_turns(&cluster, stored, &consumer).await;
    let producer = |topic: &str, codec: &str| {
        let mut kcat = kcat(&bootstrap);
        kcat.args(["-P", "-t", topic, &format!("-Xcompression.codec={codec}")]);
        kcat
    };
    tap.check(&cluster, codecs::ALL, producer).await;
    let consumer = |topic: &str, count: &str| {
        let mut kcat = kcat(&bootstrap);
        kcat.args(["-C", "-t", topic, "-c", count, "-f", "%k\t%T\t%h\t%s\n"]);
        kcat
    };
    read_past_gaps(&cluster, codecs::ALL, consumer).await;
}
