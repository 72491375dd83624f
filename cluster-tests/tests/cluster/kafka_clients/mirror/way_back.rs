//! Runs `imprint-back-to-kafka`, as `docs/back-to-kafka.md` calls it, against Kafka and MirrorMaker.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;
use std::time::Duration;

use imprint_cluster_tests::apache_kafka::{ApacheKafka, jars};
use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_corpus::eventually;
use tempfile::TempDir;

use super::{brisk, dump, spawn_steps, steps};
use crate::kafka_clients::support::{Process, kcat, run};
use crate::mirror::{QUICK, ok, wait_state};
use crate::tour::{blocks, document};

const TOPICS: [&str; 5] = [
    "orders",
    "orders-transactions",
    "orders-empty",
    "orders-idle",
    "orders-new",
];
/// Kafka's scripts and their classes.
const TOOLS: [(&str, &str); 5] = [
    ("connect-mirror-maker", "connect.mirror.MirrorMaker"),
    ("kafka-cluster", "tools.ClusterTool"),
    ("kafka-topics", "tools.TopicCommand"),
    ("kafka-get-offsets", "tools.GetOffsetShell"),
    (
        "kafka-consumer-groups",
        "tools.consumer.group.ConsumerGroupCommand",
    ),
];

/// The page with the test's addresses, and a working directory with the tools that it calls.
struct Page {
    text: String,
    servers: String,
    dir: TempDir,
}

impl Page {
    fn new(kafka: &ApacheKafka, cluster: &Cluster) -> Self {
        let (dir, jars) = (TempDir::new().unwrap(), jars("mirror-maker/pom.xml"));
        for (name, class) in TOOLS {
            let path = dir.path().join(format!("{name}.sh"));
            let options = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dorg.slf4j.simpleLogger.defaultLogLevel=warn";
            let script = format!(
                "#!/bin/sh\nexec java {options} -cp '{jars}/*' org.apache.kafka.{class} \"$@\"\n"
            );
            fs::write(&path, script).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        symlink(binary(), dir.path().join("imprint")).unwrap();
        let script = "imprint-back-to-kafka";
        let shipped = format!("{}/../node/deploy/{script}", env!("CARGO_MANIFEST_DIR"));
        symlink(shipped, dir.path().join(script)).unwrap();
        let text = document("docs/back-to-kafka.md")
            .replace("kafka1:9092", &kafka.bootstrap())
            .replace("imprint1:9092", &cluster.kafka_bootstrap())
            .replace("--replicas 3", "--replicas 1");
        Self {
            text,
            servers: cluster.servers().join(","),
            dir,
        }
    }

    fn block(&self, name: &str) -> String {
        let script = blocks(&self.text, &format!("```sh {name}"));
        assert!(!script.is_empty(), "the page has no block {name}");
        script
    }

    fn shell(&self, script: &str) -> Command {
        let script = format!("PATH=$PWD:$PATH\n{script}");
        let mut bash = Command::new("bash");
        bash.args(["-euo", "pipefail", "-c", &script]);
        bash.current_dir(&self.dir)
            .env("IMPRINT_SERVER", &self.servers);
        bash
    }

    async fn run(&self, block: &str) -> String {
        run(&mut self.shell(&self.block(block)), "").await
    }

    /// What a command that must fail prints.
    async fn refusal(&self, command: &str) -> String {
        let script = format!("! {} 2>&1", command.trim());
        run(&mut self.shell(&script), "").await
    }

    fn start_mirror_maker(&self) -> Process {
        Process::spawn(&mut self.shell(&format!("exec {}", self.block("copy"))), "")
    }
}

/// Each partition's records in order, without their offsets.
async fn contents(bootstrap: &str) -> BTreeMap<(String, u32), Vec<String>> {
    let mut partitions = BTreeMap::<_, Vec<_>>::new();
    for ((topic, partition, _), record) in dump(bootstrap, &TOPICS).await {
        partitions
            .entry((topic, partition))
            .or_default()
            .push(record);
    }
    partitions
}

/// The records that a group has yet to read, sorted.
async fn unread(bootstrap: &str, group: &str) -> Vec<String> {
    let mut member = kcat(bootstrap);
    member.args(["-G", group, "-e", "-X", "auto.offset.reset=earliest"]);
    let read = run(member.args(["-f", "%t %p %T %k %s\n"]).args(TOPICS), "").await;
    let mut lines = Vec::from_iter(read.lines().map(str::to_owned));
    lines.sort();
    lines
}

/// Waits until `orders` has more records, committed or not.
async fn wait_for_writes(bootstrap: &str) {
    let mut next = kcat(bootstrap);
    run(
        next.args("-C -t orders -o end -c 200 -X isolation.level=read_uncommitted".split(' ')),
        "",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java, kcat and jq"]
async fn long_records_and_groups_go_back_to_kafka_exactly_once_as_the_page_says() {
    let kafka = ApacheKafka::start_with(brisk(1));
    let cluster = Cluster::start_kafka(&[QUICK]).await;
    let (there, here) = (kafka.bootstrap(), cluster.kafka_bootstrap());
    let page = Page::new(&kafka, &cluster);
    let moved = &TOPICS[..4];
    let create = Vec::from_iter(moved.iter().map(|topic| format!("create {topic} 2 1"))).join("; ");
    let history = "write orders 100; write orders-transactions 100; write orders-idle 10; commit audit orders 5";
    let others = "create rates 1 1; write rates 10; create table 1 1; write table 10";
    steps(&there, &format!("{create}; {history}; {others}")).await;
    ok(
        &cluster,
        &format!("mirror create old --kafka {there} --topics orders*,rates,table"),
    );
    wait_state(&cluster, moved, "mirroring").await;
    wait_state(&cluster, &["rates", "table"], "mirroring").await;
    ok(&cluster, "mirror promote orders* table");
    ok(
        &cluster,
        "mirror update old --exclude orders-new,orders-late",
    );
    steps(
        &here,
        "write table 5; commit audit rates 7; commit audit table 12",
    )
    .await;

    // The group `audit` stays in the history, `billing` stops among the new records, and `shipping` reads them all.
    steps(
        &here,
        "grow orders 3; write orders-empty 10; create orders-new 1 1; write orders-new 10; commit audit orders 20",
    )
    .await;
    let mut load = spawn_steps(&here, "load orders orders-transactions");
    let said = page.refusal(&page.block("prepare")).await;
    assert!(
        said.contains("Kafka lacks orders/2") && said.contains("Kafka lacks orders-new/0"),
        "{said}"
    );
    steps(&there, "grow orders 3; create orders-new 1 1").await;
    // The files for logins reach each tool.
    for name in [
        "kafka.properties",
        "imprint.properties",
        "kafka.kcat",
        "imprint.kcat",
    ] {
        fs::write(
            page.dir.path().join("back").join(name),
            "# login\nclient.id=back\n",
        )
        .unwrap();
    }
    let onto_itself = page.block("prepare").replace(&there, &here);
    assert!(
        page.refusal(&onto_itself)
            .await
            .contains("the same cluster")
    );
    ok(
        &cluster,
        "topic alter table --set cleanup_policy=compact --set delete_retention_ms=0ms --yes",
    );
    let table = page.block("prepare").replace("orders.*", "table");
    let said = page.refusal(&table).await;
    assert!(said.contains("--accept-stale-keys"), "{said}");
    page.run("prepare").await;
    let said = page.refusal(&page.block("prepare")).await;
    assert!(said.contains("prepared already"), "{said}");
    let killed = page.start_mirror_maker();
    wait_for_writes(&there).await;
    drop(killed);
    ok(&cluster, "consume orders orders-transactions -g billing -e");
    // kcat finds no end while the topics are written.
    wait_for_writes(&here).await;
    load.stop().await;
    assert!(
        page.refusal(&page.block("compare"))
            .await
            .contains("differs")
    );
    let said = page.refusal(&page.block("group")).await;
    assert!(said.contains("until it succeeds"), "{said}");
    load = spawn_steps(&here, "load orders orders-transactions");
    let mut mirror_maker = page.start_mirror_maker();
    wait_for_writes(&there).await;
    load.stop().await;
    ok(
        &cluster,
        &format!("consume {} -g shipping -e", TOPICS.join(" ")),
    );
    eventually!(
        within = 2 * imprint_cluster_tests::cluster::PATIENCE,
        "Kafka has all records",
        {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let compare = format!("{} || true", page.block("compare").trim());
            let said = run(&mut page.shell(&compare), "").await;
            eventually::check(said, |said| said.contains("has all new records"))
        }
    )
    .await;
    let log = mirror_maker.stderr();
    assert!(
        log.contains("off on purpose") && !log.contains("Unable to create topic"),
        "{log}"
    );
    mirror_maker.stop().await;

    assert!(contents(&there).await == contents(&here).await);
    let again = page
        .block("prepare")
        .replace("prepare back", "prepare again");
    assert!(
        page.refusal(&again)
            .await
            .contains("the logs have diverged")
    );
    let groups = page.block("group").replace("billing", "audit billing");
    run(&mut page.shell(&groups), "").await;
    let positions = steps(&there, "positions audit").await;
    for position in ["audit rates 0 7", "audit table 0 10"] {
        assert!(positions.contains(position), "{positions}");
    }
    for group in ["audit", "billing", "shipping"] {
        let (actual, expected) = (unread(&there, group).await, unread(&here, group).await);
        assert_eq!(expected.is_empty(), group == "shipping");
        assert!(
            actual == expected,
            "{group}: {} records, not {}",
            actual.len(),
            expected.len()
        );
    }
    steps(&here, "write orders 1; create orders-late 1 1").await;
    assert!(page.refusal(&groups).await.contains("since compare"));
    let said = page.refusal(&page.block("compare")).await;
    assert!(said.contains("orders-late/0 is newer"), "{said}");
}
