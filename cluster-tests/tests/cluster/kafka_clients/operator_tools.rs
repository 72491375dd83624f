//! Kafka's tools for operators. Each test runs all its tools in one JVM.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};

use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;

use super::secured::{admin_properties, secured};
use super::support::{java, read_natively};
use crate::access::admin;
use crate::recovered::with_orphan;

const REASSIGN: &str = "reassign.ReassignPartitionsCommand";

/// The program `Tools`, and the options that tell a tool how to connect.
struct Tools {
    jvm: Child,
    connect: String,
}

impl Tools {
    fn start(cluster: &Cluster, options: &str) -> Self {
        let mut java = java();
        java.arg("Tools")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let secured = cluster.tls_dir();
        java.current_dir(if secured.exists() {
            &secured
        } else {
            cluster.dir()
        });
        Self {
            jvm: java.spawn().expect("Java is installed"),
            connect: format!("--bootstrap-server {} {options}", cluster.kafka_bootstrap()),
        }
    }

    /// Whether it succeeded, and its output with each run of white space as one space. The options replace `@`, or come first.
    fn attempt(&mut self, line: &str) -> (bool, String) {
        let line = match line.contains('@') {
            true => line.to_owned(),
            false => format!("{line} ").replacen(' ', " @ ", 1),
        };
        let input = self.jvm.stdin.as_mut().expect("piped");
        writeln!(input, "{}", line.replace('@', &self.connect)).expect("a running JVM");
        let mut words = Vec::new();
        for printed in BufReader::new(self.jvm.stdout.as_mut().expect("piped")).lines() {
            let printed = printed.expect("text");
            if let Some(code) = printed.strip_prefix("exit ") {
                return (code == "0", words.join(" "));
            }
            words.extend(printed.split_whitespace().map(String::from));
        }
        panic!("the JVM ended during {line}: {}", words.join(" "));
    }

    #[track_caller]
    fn expect(&mut self, line: &str, expected: &str) -> String {
        let (succeeded, output) = self.attempt(line);
        assert!(
            succeeded && output.contains(expected),
            "{line}: expected success and {expected:?}, got: {output}"
        );
        output
    }

    async fn until(&mut self, line: &str, expected: &str) {
        eventually!(format!("{line} prints {expected:?}"), {
            let (_, output) = self.attempt(line);
            println!("{output}");
            output.contains(expected)
        })
        .await;
    }
}

impl Drop for Tools {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.jvm.kill();
        let _ = self.jvm.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn kafkas_tools_place_replicas_elect_leaders_and_describe_the_cluster() {
    let (mut cluster, _) = secured().await;
    let options = format!("--command-config {}", admin_properties(&cluster));
    let mut tools = Tools::start(&cluster, &options);
    let dir = cluster.tls_dir();
    let write = |name: &str, json: &str| std::fs::write(dir.join(name), json).unwrap();
    let plan = |name: &str, replicas: &str| {
        let partition = format!(r#"{{"topic":"t","partition":0,"replicas":{replicas}}}"#);
        write(
            name,
            &format!(r#"{{"version":1,"partitions":[{partition}]}}"#),
        );
        format!("{REASSIGN} --reassignment-json-file {name}")
    };
    let describe = "TopicCommand --describe --topic t";

    tools.expect(
        "TopicCommand --create --topic t --replica-assignment 2",
        "Created",
    );
    let load =
        "ProducerPerformance --topic t --num-records 60 --record-size 200000 --throughput -1";
    tools.expect(load, "60 records sent");
    // After a restart, the move reads from disk.
    cluster.stop(2);
    cluster.start_node(2);
    tools.until(describe, "Leader: 2").await;
    tools.expect(
        "TopicCommand --alter --topic t --partitions 3 --replica-assignment 2,3,1",
        "",
    );
    let paged = format!("{describe} --partition-size-limit-per-response 2");
    tools
        .until(&paged, "Partition: 2 Leader: 1 Replicas: 1 ")
        .await;
    tools.expect(
        "LogDirsCommand --describe --broker-list 2",
        r#""partition":"t-0""#,
    );

    write("topics.json", r#"{"version":1,"topics":[{"topic":"t"}]}"#);
    let generate =
        format!("{REASSIGN} --generate --topics-to-move-json-file topics.json --broker-list 1,2,3");
    let generated = tools.expect(&generate, "Proposed partition reassignment");
    let current = generated.split(' ').find(|word| word.starts_with('{'));
    write("rollback.json", current.expect("the current assignment"));

    let grow = plan("grow.json", "[3,1,2]");
    tools.expect(
        &format!("{grow} --execute --throttle 70000"),
        "Successfully started",
    );
    assert!(admin(&cluster, "cluster moves -o json").contains("70000"));
    tools.expect(
        &format!("{REASSIGN} --list"),
        "t-0: replicas: 3,1,2. adding: 3,1.",
    );
    tools.expect(describe, "Adding Replicas: 3,1");
    tools.expect(&format!("{grow} --cancel"), "Successfully cancelled");
    tools
        .until(&format!("{REASSIGN} --list"), "No partition reassignments")
        .await;
    tools.expect(describe, "Partition: 0 Leader: 2 Replicas: 2 ");

    tools.expect(&format!("{grow} --execute"), "Successfully started");
    tools
        .until(&format!("{grow} --verify"), "t-0 is completed")
        .await;
    let elect = "LeaderElectionCommand @ --topic t --partition 0 --election-type";
    tools
        .until(
            &format!("{elect} preferred"),
            "Valid replica already elected",
        )
        .await;
    tools.expect(&format!("{elect} unclean"), "Valid replica already elected");
    tools
        .until(describe, "Partition: 0 Leader: 3 Replicas: 3,1,2 ")
        .await;

    let rollback = format!("{REASSIGN} --reassignment-json-file rollback.json");
    tools.expect(&format!("{rollback} --execute"), "Successfully started");
    tools
        .until(
            &format!("{rollback} --verify"),
            "Clearing broker-level throttles",
        )
        .await;
    tools.expect(describe, "Partition: 0 Leader: 2 Replicas: 2 ");

    let quorum = tools.expect("MetadataQuorumCommand describe --status", "CurrentVoters:");
    assert_eq!(quorum.matches("CONTROLLER://").count(), 3, "{quorum}");
    let replicas = tools.expect(
        "MetadataQuorumCommand describe --replication --human-readable",
        "ms ago Leader",
    );
    assert_eq!(replicas.matches("Follower").count(), 2, "{replicas}");
    let level =
        "group.version SupportedMinVersion: 0 SupportedMaxVersion: 1 FinalizedVersionLevel: 1";
    tools.expect("FeatureCommand describe", level);
    tools.expect(
        "FeatureCommand upgrade --feature group.version=1",
        "was upgraded to 1",
    );
    let (upgraded, output) =
        tools.attempt("FeatureCommand downgrade --feature transaction.version=1");
    assert!(!upgraded && output.contains("logical version"), "{output}");
    tools.expect("ClusterTool cluster-id @", "Cluster ID: ");
    tools.expect(
        "ClusterTool list-endpoints @ --include-fenced-brokers",
        "unfenced",
    );
    let (removed, output) = tools.attempt("ClusterTool unregister @ --id 2");
    assert!(!removed && output.contains("node 2 is up"), "{output}");
    tools.expect("BrokerApiVersionsCommand", "ElectLeaders(43): 0 to 2");

    let logs = [1, 2, 3].map(|node| cluster.log_of(node)).concat();
    for action in [
        "on nodes [[3], [1]]",
        "AlterPartitionReassignments t/0 to nodes [3, 1, 2]",
        "AlterPartitionReassignments t/0 cancel",
        "ElectLeaders preferred t/0",
        "UpdateFeatures",
    ] {
        let is_audited = |line: &str| line.contains("audit") && line.contains(action);
        assert!(
            logs.lines().any(is_audited),
            "{action} is not in the audit log"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn kafka_transactions_finds_and_aborts_a_transaction_that_no_coordinator_has_open() {
    let cluster = with_orphan(Cluster::start_kafka(&[]).await).await;
    let mut tools = Tools::start(&cluster, "");
    let find = "TransactionsCommand find-hanging --broker-id 3 --max-transaction-timeout 0";
    tools.until(find, "held 0").await;
    assert!(!tools.expect(find, "held 0").contains("waiting"));
    for topic in ["held", "waiting"] {
        let abort =
            format!("TransactionsCommand abort --topic {topic} --partition 0 --start-offset 0");
        tools.expect(&abort, "");
        let producer =
            format!("TransactionsCommand describe-producers --topic {topic} --partition 0");
        tools.expect(&producer, "None");
        let batch = imprint_cluster_tests::load::batch_of(b"later");
        let client = cluster.client();
        client
            .send(topic, 0, &batch, Default::default())
            .await
            .unwrap();
        let read = read_natively(&cluster, topic, &[]);
        assert_eq!(Vec::from_iter(read.iter().map(|one| &one["offset"])), [2]);
    }
    assert!(!tools.expect(find, "Topic").contains("held"));
    // The orphan's id is forgotten. The other transaction was its coordinator's to abort.
    tools
        .until("TransactionsCommand list", "CompleteAbort")
        .await;
    assert!(
        !tools
            .expect("TransactionsCommand list", "known-0")
            .contains("forgotten")
    );
}
