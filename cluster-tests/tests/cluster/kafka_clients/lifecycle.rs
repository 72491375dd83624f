//! Each kind of reader meets each event in a topic's life. [`TABLE`] has what they must read.
//!
//! The readers first read the values 1 to 3. Then 4 and 5 are written, the event happens, 6 is written, and they read again.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use imprint_client::{
    Client, ClientOptions, GroupOptions, NewMessage, Security, TransactionOptions,
};
use imprint_cluster_tests::apache_kafka::ApacheKafka;
use imprint_cluster_tests::cluster::{Cluster, PATIENCE, binary, tls::tls_from};
use imprint_cluster_tests::fixture::tiered;
use imprint_corpus::eventually;

use super::compaction::compact;
use super::secured::{java_as_app, secured_with, start_secured};
use super::support::{java, run};
use crate::access::admin;

/// The event, what groups and copiers then read, and what queues read.
const TABLE: &[(&str, &str, &str)] = &[
    ("grown", "4 5 6", "4 5 6"),
    ("recreated", "6", "6"),
    ("trimmed", "5 6", "5 6"),
    ("compacted", "5 6", "5 6"),
    ("tiered", "4 5 6", "4 5 6"),
    // As in Kafka, committed offsets expire and a queue's position does not.
    ("idle", "1 2 3 4 5 6", "4 5 6"),
    // Once the right is back. Until then each is denied.
    ("revoked", "4 5 6", "4 5 6"),
    ("restored", "4 5 6", "4 5 6"),
];
const KAFKA_READERS: [&str; 4] = ["classic", "consumer", "share", "copier"];
const NATIVE_READERS: [&str; 5] = [
    "native-group",
    "native-queue",
    "backoff-queue",
    "delay-queue",
    "native-copier",
];
/// The job of `backoff-queue`.
const FAIL_ONCE: &str = r#"[ "$IMPRINT_DELIVERIES" -gt 1 ] && echo "$(cat)""#;
const RIGHTS: &str = "app admin,read,write --topic app.*";

enum System<'a> {
    Imprint(&'a Cluster),
    Kafka(&'a ApacheKafka),
}

impl System<'_> {
    /// Runs steps of `Lifecycle.java`.
    async fn steps(&self, steps: &[String]) -> String {
        let (mut java, bootstrap) = match self {
            Self::Imprint(cluster) => (java_as_app(cluster, "PLAIN"), cluster.kafka_bootstrap()),
            Self::Kafka(kafka) => (java(), kafka.bootstrap()),
        };
        run(java.args(["Lifecycle", &bootstrap]), &steps.join("\n")).await
    }

    /// Goes up to the second read, except for the events that Kafka's clients cannot cause.
    async fn prepare(&self, events: &[&str]) {
        let (mut before, mut after) = (vec!["create app.copies".to_owned()], Vec::new());
        for event in events {
            let (configs, start, steps, partition) = match *event {
                // This queue keeps the default start, which is the latest offset.
                "grown" => ("", "share-reset", "grow T", 1),
                "recreated" => ("", "share-earliest", "delete T\ncreate T", 0),
                "trimmed" => ("", "share-earliest", "trim T 4", 0),
                "compacted" => (
                    " cleanup.policy=compact segment.ms=100 min.cleanable.dirty.ratio=0.01",
                    "share-earliest",
                    "",
                    0,
                ),
                _ => ("", "share-earliest", "", 0),
            };
            let lines = |text: String| {
                Vec::from_iter(
                    text.lines()
                        .filter(|line| !line.is_empty())
                        .map(|line| line.replace(" T", &format!(" app.{event}"))),
                )
            };
            before.extend(lines(format!(
                "create T{configs}\nwrite T 0 a=1 b=2 c=3\n{start} T"
            )));
            after.extend(lines(format!(
                "write T 0 k=4 k=5\n{steps}\nwrite T {partition} z=6"
            )));
        }
        if let Self::Imprint(cluster) = self {
            admin(
                cluster,
                &format!("acl grant {RIGHTS} --group app.* --transactional-id app.*"),
            );
            for event in events {
                for flag in ["backoff", "delay"] {
                    admin(
                        cluster,
                        &format!("group configure app.{event}.{flag}-queue --{flag} 100ms"),
                    );
                }
            }
        }
        self.steps(&before).await;
        if let Self::Imprint(cluster) = self
            && events.contains(&"grown")
        {
            admin(cluster, "group configure app.grown.native-queue --from end");
            admin(
                cluster,
                "group reset app.grown.native-queue app.grown --to start -y",
            );
        }
        self.expect(events, |_, _| "1 2 3").await;
        self.steps(&after).await;
    }

    /// `expected` gets the event, and whether the reader is a queue.
    async fn expect(&self, events: &[&str], expected: impl Fn(&str, bool) -> &'static str) {
        // A queue reads no value that a group does not.
        let read = |event: &&str| format!("read app.{event} {}", expected(event, true));
        let output = self.steps(&Vec::from_iter(events.iter().map(read))).await;
        let mut seen = BTreeMap::new();
        for line in output.lines() {
            let mut words = line.split_whitespace().map(str::to_owned);
            seen.insert(
                words.next().zip(words.next()).unwrap(),
                Vec::from_iter(words),
            );
        }
        let mut readers = KAFKA_READERS.to_vec();
        if let Self::Imprint(cluster) = self {
            readers.extend(NATIVE_READERS);
            for (event, reader) in events
                .iter()
                .flat_map(|event| NATIVE_READERS.map(|one| (event, one)))
            {
                let topic = format!("app.{event}");
                let values = read_natively(cluster, &topic, reader, expected(event, true)).await;
                seen.insert((topic, reader.to_owned()), values);
            }
        }
        let mut wrong = Vec::new();
        for (event, reader) in events
            .iter()
            .flat_map(|event| readers.iter().map(move |one| (event, *one)))
        {
            let mut values = seen
                .remove(&(format!("app.{event}"), reader.to_owned()))
                .unwrap_or_default();
            values.sort();
            if values.join(" ") != expected(event, reader == "share" || reader.ends_with("-queue"))
            {
                wrong.push(format!("{event}: {reader} read {values:?}"));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    async fn expect_table(&self, events: &[&str]) {
        if events.contains(&"compacted") {
            self.steps(&["await-gap app.compacted 3".to_owned()]).await;
        }
        self.expect(events, |event, is_queue| {
            let (_, of_group, of_queue) = TABLE.iter().find(|row| row.0 == event).expect("a row");
            if is_queue { of_queue } else { of_group }
        })
        .await;
    }
}

/// The values, or `denied`.
async fn read_natively(cluster: &Cluster, topic: &str, reader: &str, awaited: &str) -> Vec<String> {
    let name = format!("{topic}.{reader}");
    let values = if reader == "native-copier" {
        let security = Security::default().with_tls(tls_from(&cluster.tls_dir(), Some("app")));
        let client = Client::connect_secure(&cluster.servers(), ClientOptions::default(), security);
        let client = client.unwrap();
        let copied = tokio::time::timeout(PATIENCE, copy(&client, topic, &name, awaited)).await;
        copied
            .unwrap_or_else(|_| panic!("{name} does not get {awaited}"))
            .map_err(|error| error.to_string())
    } else {
        let kind = if reader.ends_with("-queue") {
            "--queue"
        } else {
            "--group"
        };
        let output = Command::new(binary().canonicalize().unwrap())
            .args(["consume", topic, kind, &name, "-e", "--timeout", "60s"])
            .args(
                ["--exec", FAIL_ONCE]
                    .iter()
                    .filter(|_| reader == "backoff-queue"),
            )
            .args(["--server", &cluster.servers().join(",")])
            .args("--tls-ca ca.crt --tls-cert app.crt --tls-key app.key".split(' '))
            .current_dir(cluster.tls_dir())
            .output()
            .unwrap();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        match output.status.success() {
            true => Ok(stdout.lines().map(str::to_owned).collect()),
            false => Err(stdout + &stderr),
        }
    };
    values.unwrap_or_else(|error| {
        assert!(error.contains("lacks the"), "{name}: {error}");
        vec!["denied".to_owned()]
    })
}

async fn copy(
    client: &Client,
    topic: &str,
    name: &str,
    awaited: &str,
) -> Result<Vec<String>, Box<dyn std::error::Error>> {
    let mut producer = client
        .transactional_producer(name, TransactionOptions::default())
        .await?;
    let options = GroupOptions {
        commit_every: None,
        ..GroupOptions::default()
    };
    let mut consumer = client.group_consumer(name, &[topic], options).await?;
    let mut values = Vec::new();
    while !awaited
        .split(' ')
        .all(|value| values.iter().any(|one| one == value))
    {
        let messages = consumer.next_batch(100).await?;
        for message in &messages {
            let copy = NewMessage {
                payload: &message.payload,
                ..NewMessage::default()
            };
            producer.send("app.copies", copy).await?;
            values.extend(message.text().map(str::to_owned));
        }
        producer.send_offsets(&consumer, &messages).await?;
        producer.commit().await?;
    }
    consumer.close().await?;
    Ok(values)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_apache_kafka_reads_as_the_table_says() {
    let events = ["grown", "recreated", "trimmed", "compacted"];
    let kafka = ApacheKafka::start(false);
    System::Kafka(&kafka).prepare(&events).await;
    System::Kafka(&kafka).expect_table(&events).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn long_changes_to_a_topic_skip_and_repeat_nothing() {
    let events = ["grown", "recreated", "trimmed", "compacted", "tiered"];
    let (cluster, _) = secured_with(&[]).await;
    System::Imprint(&cluster).prepare(&events).await;
    compact(&cluster, "app.compacted").await;
    tiered::set_bucket(&cluster);
    admin(
        &cluster,
        "topic alter app.tiered --set tiered=true --set local_retention_ms=0",
    );
    tiered::wait_evicted(&cluster, "app.tiered", 6).await;
    System::Imprint(&cluster).expect_table(&events).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn long_an_idle_queue_keeps_its_position() {
    let (cluster, _) = secured_with(&[("IMPRINT_GROUPS_FORGET_AFTER", "1m")]).await;
    System::Imprint(&cluster).prepare(&["idle"]).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    eventually!(
        "only the queues are left",
        cluster.client().groups().list().await,
        |list| list.as_ref().is_ok_and(|groups| groups.len() == 4)
    )
    .await
    .unwrap();
    System::Imprint(&cluster).expect_table(&["idle"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn a_revoked_right_and_a_restore_keep_every_position() {
    let (cluster, _) = secured_with(&[]).await;
    let system = System::Imprint(&cluster);
    system.prepare(&["revoked", "restored"]).await;
    admin(&cluster, &format!("acl revoke {RIGHTS}"));
    system.expect(&["revoked"], |_, _| "denied").await;
    admin(&cluster, &format!("acl grant {RIGHTS}"));
    system.expect_table(&["revoked"]).await;

    let vault = tempfile::TempDir::new().unwrap();
    admin(&cluster, &format!("backup {}", vault.path().display()));
    drop(cluster);
    let cluster = start_secured(&[]).await;
    admin(&cluster, &format!("restore {}", vault.path().display()));
    cluster.issue(&["--client", "app"]);
    System::Imprint(&cluster).expect_table(&["restored"]).await;
}
