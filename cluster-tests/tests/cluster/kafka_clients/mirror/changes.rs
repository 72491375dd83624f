//! A Kafka source that changes while it is moved: retention, transactions, groups and old records.

use std::ops::Range;
use std::process::Stdio;

use bytes::BufMut;
use futures_util::future::join_all;
use imprint_cluster_tests::apache_kafka::{ApacheKafka, Setup};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::moves::{self, Positions, Records, Side, Sites};
use imprint_corpus::eventually;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::sync::Mutex;

use super::{BRISK, brisk, parse_dump};
use crate::kafka_clients::support::java;
use crate::mirror::{QUICK, mirrors, ok, says, wait_says, wait_state};

/// `MirrorSteps.java`, kept running so that its transactions stay open. Its users take turns.
pub(super) struct Session {
    java: Mutex<tokio::process::Child>,
    source: String,
    here: String,
}

impl Session {
    pub fn new(kafka: &ApacheKafka, cluster: &Cluster) -> Self {
        let (source, here) = (kafka.bootstrap(), cluster.kafka_bootstrap());
        let mut java = tokio::process::Command::from(java());
        java.args(["MirrorSteps", &source])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let java = java.kill_on_drop(true).spawn().unwrap().into();
        Self { java, source, here }
    }

    pub async fn run(&self, steps: &str) -> String {
        let mut java = self.java.lock().await;
        println!("{steps}");
        let input = steps.replace("; ", "\n") + "\nsay done\n";
        let stdin = java.stdin.as_mut().unwrap();
        stdin.write_all(input.as_bytes()).await.unwrap();
        let (mut lines, mut output) = (
            BufReader::new(java.stdout.as_mut().unwrap()).lines(),
            String::new(),
        );
        loop {
            match lines.next_line().await.unwrap().expect(steps) {
                line if line == "done" => return output,
                line => output += &(line + "\n"),
            }
        }
    }

    fn link(&self, name: &str, options: &str) -> String {
        format!(
            "mirror create {name} --kafka {} --topics {name}* {options}",
            self.source
        )
    }
}

impl Sites for Session {
    const SEGMENT_BYTES: u64 = 1 << 20;

    fn bootstrap(&self) -> String {
        self.source.clone()
    }

    async fn steps(&self, steps: &str) {
        self.run(steps).await;
    }

    async fn positions(&self, prefix: &str) -> Positions {
        let position = |line: &str| {
            let [group, topic, index, offset] = Vec::from_iter(line.split(' ')).try_into().unwrap();
            (
                (group.to_owned(), topic.to_owned(), index.parse().unwrap()),
                offset.parse().unwrap(),
            )
        };
        self.run(&format!("positions {prefix}"))
            .await
            .lines()
            .map(position)
            .collect()
    }

    async fn records(&self, side: Side, topics: &[&str]) -> Records {
        let bootstrap = match side {
            Side::Source => &self.source,
            Side::Here => &self.here,
        };
        parse_dump(
            &self
                .run(&format!("dump-at {bootstrap} {}", topics.join(" ")))
                .await,
        )
    }
}

pub(super) const BRISK_RETENTION: (&str, &str) = ("IMPRINT_STORAGE_RETENTION_CHECK", "300ms");

pub(super) fn start_brokers(brokers: u64) -> ApacheKafka {
    let properties = format!(
        "{BRISK}\nlog.retention.check.interval.ms=300\nlog.initial.task.delay.ms=0\n\
         transaction.abort.timed.out.transaction.cleanup.interval.ms=300\nshare.coordinator.state.topic.num.partitions=1\n\
         share.coordinator.state.topic.replication.factor={brokers}\nshare.coordinator.state.topic.min.isr=1"
    );
    ApacheKafka::start_with(Setup {
        properties: &properties,
        ..brisk(brokers)
    })
}

async fn start() -> (ApacheKafka, Cluster) {
    (
        start_brokers(1),
        Cluster::start_kafka(&[QUICK, BRISK_RETENTION]).await,
    )
}

fn count(cluster: &Cluster, what: &str) -> usize {
    ok(cluster, &format!("consume {what} -e")).lines().count()
}

async fn assert_moves_lose_nothing(seeds: Range<u64>) {
    const AT_A_TIME: usize = 3;
    let (kafka, cluster) = start().await;
    let work = async |first| {
        let (session, mut broken) = (Session::new(&kafka, &cluster), Vec::new());
        for seed in seeds.clone().skip(first).step_by(AT_A_TIME) {
            match Box::pin(moves::run(seed, &session, &cluster.client())).await {
                Ok(()) => _ = ok(&cluster, &format!("mirror delete s{seed}- --abandon-lag")),
                Err(how) => broken.push(format!("seed {seed}: {how}")),
            }
        }
        broken
    };
    let broken = join_all((0..AT_A_TIME).map(work)).await.concat();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn long_three_seeded_moves_lose_nothing() {
    assert_moves_lose_nothing(1..4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn long_thirty_seeded_moves_lose_nothing() {
    assert_moves_lose_nothing(4..34).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn small_batches_are_sized_compressed_and_retained_by_their_bytes_in_kafka() {
    let (kafka, cluster) = start().await;
    let source = Session::new(&kafka, &cluster);
    source
        .run("create small 1 1 retention.bytes=400000 segment.bytes=1048576; batches small 0 5000")
        .await;
    let plan: Value =
        serde_json::from_str(&ok(&cluster, &source.link("small", "--dry-run -o json"))).unwrap();
    assert_eq!(
        plan["topics"][0]["bytes"],
        5000 * 337,
        "they take 80 bytes each in Kafka"
    );
    says(&cluster, &source.link("small", ""), 0, "compress_history");
    ok(&cluster, "mirror promote small");
    wait_says(&cluster, "topic describe small", "what its source would").await;
    let topic = cluster.client().admin().get_topic("small").await.unwrap();
    assert_eq!(
        (
            count(&cluster, "small"),
            topic.settings["compress_history"].as_str()
        ),
        (5000, "true")
    );

    // The limit then holds 1,000 batches, and a segment fewer than 200.
    ok(
        &cluster,
        "topic alter small --set retention_bytes=80000 --set segment_bytes=64KiB --yes",
    );
    super::steps(&source.here, "batches small 0 2500").await;
    eventually!(
        "retention goes on",
        cluster.client().offsets("small", &[], None).await.unwrap()[0].start_offset,
        |found| *found > 7500 - 1200
    )
    .await;
    assert!(count(&cluster, "small") >= 1000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn an_open_transaction_is_named_spares_new_topics_and_is_lost_only_with_consent() {
    let (kafka, cluster) = start().await;
    let source = Session::new(&kafka, &cluster);
    source
        .run("create t-saved 1 1; create t-lost 1 1; write t-saved 5; write t-lost 5")
        .await;
    ok(&cluster, &source.link("t", ""));
    wait_state(&cluster, &["t-saved", "t-lost"], "mirroring").await;
    source.run("begin t-saved 600000 sink-7").await;
    wait_says(
        &cluster,
        "mirror status",
        r#"transaction "sink-7" is open at the source from offset 5"#,
    )
    .await;
    source
        .run("create other 1 1; write other 10; commit app other 4")
        .await;
    ok(&cluster, "mirror add t other");
    wait_state(&cluster, &["other"], "mirroring").await;
    assert_eq!(count(&cluster, "other -g app"), 6);
    let said = says(
        &cluster,
        "mirror failover other --dry-run",
        1,
        "open transaction",
    );
    assert!(!said.contains("not followed"), "{said}");

    says(
        &cluster,
        "mirror promote t-saved --timeout 2s",
        4,
        r#""sink-7" with up to 3 record(s) in t-saved/0"#,
    );
    source.run("end sink-7 commit").await;
    ok(&cluster, "mirror promote t-saved");
    source.run("begin t-lost 8000").await;
    for _ in 0..2 {
        says(&cluster, "mirror promote t-lost", 1, "--accept-aborted");
    }
    ok(&cluster, "mirror promote t-lost --accept-aborted");
    assert_eq!(
        [count(&cluster, "t-saved"), count(&cluster, "t-lost")],
        [8, 5]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn long_overlapping_transactions_of_over_a_minute_allow_a_checkpoint() {
    let (kafka, cluster) = start().await;
    let source = Session::new(&kafka, &cluster);
    source
        .run("create t 1 1; write t 5; commit app t 2; begin t 600000 0")
        .await;
    ok(&cluster, &source.link("t", ""));
    for next in 1..4 {
        source.run(&format!("begin t 600000 {next}")).await;
        tokio::time::sleep(std::time::Duration::from_secs(62)).await;
        source.run(&format!("end {} commit", next - 1)).await;
    }
    source.run("begin t 600000 4; end 3 commit").await;
    wait_says(&cluster, "mirror status", "mirroring").await;
    assert_eq!(ok(&cluster, "consume t -g app -n 1 -f %o"), "2");
}

/// A segment of messages in format 1, from the year 2001.
fn old_segment(count: u64) -> Vec<u8> {
    let mut message = vec![1, 0];
    message.put_i64(1_000_000_000_000);
    message.put_i32(-1);
    message.put_i32(3);
    message.extend(b"old");
    let (mut crc, mut segment) = (flate2::Crc::new(), Vec::new());
    crc.update(&message);
    for offset in 0..count {
        segment.put_u64(offset);
        segment.put_u32(4 + message.len() as u32);
        segment.put_u32(crc.sum());
        segment.extend(&message);
    }
    segment
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn the_dry_run_finds_what_would_stop_a_move_and_each_has_a_way_on() {
    let (mut kafka, cluster) = start().await;
    let topics = ["skipped", "timed"];
    let create = topics.map(|topic| format!("create {topic} 1 1 retention.ms=-1; write {topic} 1"));
    super::steps(&kafka.bootstrap(), &create.join("; ")).await;
    kafka.kill(1);
    for topic in topics {
        let segment = kafka.log_dir(1, &format!("{topic}-0/00000000000000000000.log"));
        std::fs::write(segment, old_segment(37)).unwrap();
    }
    kafka.start_node(1);
    kafka.wait_ready();
    let source = Session::new(&kafka, &cluster);
    source.run("write skipped 10; write timed 10; commit team-b.app timed 30; commit connect timed 1; forget connect timed").await;

    says(
        &cluster,
        &source.link("skipped", "--dry-run"),
        1,
        "message format 1",
    );
    ok(&cluster, &source.link("skipped", ""));
    wait_state(&cluster, &["skipped"], "halted").await;
    ok(&cluster, "mirror resume --skip --yes");
    ok(&cluster, "mirror promote skipped");
    assert_eq!(mirrors(&cluster)["skipped"]["skipped_records"], 37);

    says(
        &cluster,
        &source.link("timed", "--from 2999-01-01"),
        2,
        "in the future",
    );
    let plan = says(
        &cluster,
        &source.link("timed", "--from -1h --dry-run"),
        1,
        "offsets 30 to 36",
    );
    assert!(!plan.contains("message format"), "{plan}");
    source.run("create timed-taken 1 1").await;
    ok(&cluster, "topic create timed-taken");
    says(
        &cluster,
        &source.link("timed", "--from -1h"),
        0,
        "--abandon-topic",
    );
    says(
        &cluster,
        "mirror move-group connect --link timed",
        0,
        "no offsets to copy",
    );
    says(
        &cluster,
        "mirror move-group team-b.app --link timed",
        1,
        "offsets 30 to 36",
    );
    says(&cluster, "mirror promote timed*", 1, "offsets 30 to 36");
    says(
        &cluster,
        "mirror promote timed* --abandon-group team-b.*",
        1,
        "exists here",
    );
    ok(
        &cluster,
        "mirror promote timed* --abandon-group team-b.* --abandon-topic *-taken",
    );
    assert_eq!(topics.map(|topic| count(&cluster, topic)), [10, 10]);
}
