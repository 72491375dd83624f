//! The command line and the console on a partition with packed batches.

use super::{Broker, batch, codecs, fetch_request, record};
use crate::console;
use bytes::Bytes;
use imprint_corpus::eventually;
use serde_json::{Value, json};
use std::{
    path::Path,
    process::{Command, Output},
};
use tempfile::TempDir;

const TOPIC: &str = "a";
const RECORDS: usize = 20;
/// In a Kafka batch. The broker sets the offset and the leader epoch, which come before it.
const MAGIC_AT: usize = 16;
/// Of the topic's batches, which hold the same values.
const CODECS: [Option<&str>; 5] = [
    None,
    Some("gzip"),
    Some("snappy"),
    Some("lz4"),
    Some("zstd"),
];

fn run(broker: &Broker, dir: &Path, line: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_imprint"))
        .args(line.split(' '))
        .env_clear()
        .env("IMPRINT_SERVER", broker.cluster.servers())
        .env("IMPRINT_TIMEOUT", "60s")
        .env("XDG_CONFIG_HOME", dir)
        .current_dir(dir)
        .output()
        .unwrap()
}

pub(super) fn stdout(broker: &Broker, dir: &Path, line: &str) -> String {
    let output = run(broker, dir, line);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn value(offset: usize) -> String {
    format!("{:0100}", offset % RECORDS)
}

fn values(offsets: std::ops::Range<usize>) -> Vec<String> {
    offsets.map(value).collect()
}

/// The batch that holds an offset.
async fn fetch(broker: &Broker, offset: usize) -> Bytes {
    let request = fetch_request(TOPIC, &[0], offset as i64);
    eventually!("the batch is served", {
        let data = broker.connect().await.fetch(12, &request).await;
        codecs::take_batch(&mut data.records?)
    })
    .await
}

async fn produce(broker: &Broker, batch: &Bytes) {
    eventually!("the leader stores the batch", {
        let mut wire = broker.connect().await;
        eventually::check(wire.produce(TOPIC, 0, batch.clone()).await.0, |found| {
            *found == 0
        })
    })
    .await;
}

/// Creates and fills the topic, and returns the batches as they were produced.
async fn fill(broker: &Broker, dir: &Path) -> Vec<Bytes> {
    stdout(broker, dir, "topic create a --set compression=producer");
    let records = (0..RECORDS).map(|n| record(1000 + n as i64, value(n).as_bytes()));
    let plain = batch(&Vec::from_iter(records));
    let mut batches = vec![plain.clone()];
    batches.extend(codecs::CODECS.map(|codec| codecs::compressed(&plain, codec)));
    for batch in &batches {
        produce(broker, batch).await;
    }
    batches
}

pub(super) fn manifest_format(vault: &Path) -> Value {
    let manifests = std::fs::read_dir(vault.join("manifests")).unwrap();
    let newest = manifests.map(|entry| entry.unwrap().path()).max().unwrap();
    let manifest: Value = serde_json::from_slice(&std::fs::read(newest).unwrap()).unwrap();
    manifest["format"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_show_the_messages_inside_packed_batches() {
    let broker = Broker::start_with(1, &[("console.messages", "true")]).await;
    let dir = TempDir::new().unwrap();
    fill(&broker, dir.path()).await;
    let imprint = |line: &str| stdout(&broker, dir.path(), line);
    let end = CODECS.len() * RECORDS;
    let consume = |flags| {
        Vec::from_iter(
            imprint(&format!("consume a {flags}"))
                .lines()
                .map(String::from),
        )
    };
    assert_eq!(consume("-e"), values(0..end));
    assert_eq!(consume("-e --from -23"), values(end - 23..end));
    assert_eq!(consume("-e --from 15 --to 47"), values(15..47));
    assert_eq!(console::read(&broker, "0:37:43").await.1, values(37..43));
    imprint("verify a");

    let data = broker._dir.path().join("node-1");
    imprint(&format!("log check {} --while-running", data.display()));
    let topic = broker.client.admin().get_topic(TOPIC).await.unwrap();
    let group = data.join(format!("groups/{:020}", topic.partitions[0].partition_id));
    let mut files = std::fs::read_dir(group)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let segment = files.find(|path| path.extension().is_some_and(|ending| ending == "seg"));
    let inspect = format!("log inspect {}", segment.unwrap().display());
    let text = imprint(&inspect);
    assert!(
        text.contains("packed: kafka, zstd, 20 records, span 20, "),
        "{text}"
    );
    assert!(text.contains("5 batches, 100 messages"), "{text}");

    let lines = imprint(&format!("{inspect} --payload -o json"));
    let lines = Vec::from_iter(
        lines
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap()),
    );
    let of_type = |name: &'static str| lines.iter().filter(move |line| line["type"] == name);
    let codecs = of_type("batch").map(|batch| batch["packed"]["codec"].as_str());
    assert_eq!(Vec::from_iter(codecs), CODECS);
    for batch in of_type("batch") {
        assert!(batch["packed"]["plain_bytes"].as_u64() > batch["bytes"].as_u64());
    }
    let messages = of_type("message").map(|message| json!([message["offset"], message["payload"]]));
    let expected = (0..end).map(|offset| json!([offset, value(offset)]));
    assert_eq!(Vec::from_iter(messages), Vec::from_iter(expected));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_the_produced_bytes() {
    let (source, dir) = (Broker::start().await, TempDir::new().unwrap());
    let dir = dir.path();
    let produced = fill(&source, dir).await;
    let lines = values(0..RECORDS).join("\n") + "\n";
    std::fs::write(dir.join("lines"), &lines).unwrap();
    stdout(&source, dir, "topic create lz4 --set compression=lz4");
    stdout(&source, dir, "produce lz4 --file lines");
    // The log starts inside a packed batch.
    stdout(&source, dir, "topic trim a -p 0 --before 7 --yes");
    stdout(&source, dir, "backup vault");
    assert_eq!(manifest_format(&dir.join("vault")), 2);
    let again: Value = serde_json::from_str(&stdout(&source, dir, "backup vault -o json")).unwrap();
    assert_eq!(again["copied_bytes"], 0);

    let target = Broker::start().await;
    // The restored batches get other partition ids.
    target.create_topic("earlier", 1).await;
    stdout(&target, dir, "topic delete earlier --yes");
    stdout(&target, dir, "restore vault");
    for (number, batch) in produced.iter().enumerate() {
        let fetched = fetch(&target, number * RECORDS + 7).await;
        assert_eq!(fetched[MAGIC_AT..], batch[MAGIC_AT..]);
    }
    assert_eq!(stdout(&target, dir, "consume lz4 -e"), lines);
    let kept = stdout(&target, dir, "consume a -e");
    assert_eq!(
        Vec::from_iter(kept.lines()),
        values(7..CODECS.len() * RECORDS)
    );
}
