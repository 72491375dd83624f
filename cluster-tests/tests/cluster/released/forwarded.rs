//! Has one node forward every kind of call to another.

use std::io::{Read, Write};
use std::net::TcpStream;

use imprint_client::{Client, ClientOptions, PollOptions, Position, SendOptions, v1};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_cluster_tests::fixture::{tiered, transactions};
use imprint_cluster_tests::load::{batch_of, payloads_in};
use imprint_cluster_tests::tamper::noise;
use imprint_corpus::eventually;

use crate::mirror::{ok, wait_state};

/// All that 0.1.4 knows but `join`, which only a new volume sends.
const OPERATIONS: &str = "send poll control describe read_index hash trim group place contents offset_for_epoch \
    offset_for_time report transfer_leader activity describe_node move_progress transaction verify_transaction abort_producer \
    restore_batches pause_compaction compact history give_up_history probe_bucket purge_objects verify_objects queue";
/// What 0.1.5 added, apart from [`BETWEEN_LEADERS`].
const OF_VERSION_5: &str = "sample_compression mirror_report verify_mirrors promote_mirrors list_subjects get_schema find_schema \
    register_schema check_schema delete_schema configure_schemas export_schemas import_schemas";
/// The controller's leader or a coordinator sends these to a partition's leader.
const BETWEEN_LEADERS: &str = "record_time sealed_end verify_copy";

struct Route<'a> {
    cluster: &'a Cluster,
    /// Begins the names of topics, groups and transactional ids.
    name: &'a str,
    via: u64,
    leader: u64,
}

/// Makes `leader` lead everything, and sends the calls to `via`. Needs the contents of a fixture, and a new `name`.
pub async fn exercise(cluster: &Cluster, name: &str, via: u64, leader: u64) {
    eprintln!("{name}: node {via} forwards to node {leader}");
    let route = Route {
        cluster,
        name,
        via,
        leader,
    };
    route.drain_others();
    let before = route.counts(via, OPERATIONS);
    route.messages().await;
    route.history().await;
    route.status().await;
    route.undrain_others();
    route.transactions().await;
    route.assert_forwarded(via, OPERATIONS, before);
}

/// As [`exercise`], for the calls of logical version 5. Needs schemas, [`tiered::TOPIC`], and a link for all topics of `source`.
pub async fn exercise_version_5(
    cluster: &Cluster,
    source: &Cluster,
    name: &str,
    via: u64,
    leader: u64,
) {
    eprintln!("{name}: node {via} forwards to node {leader}");
    let route = Route {
        cluster,
        name,
        via,
        leader,
    };
    ok(source, &format!("topic create {name}"));
    let (client, batch) = (source.client(), batch_of(b"copied"));
    client
        .send(name, 0, &batch, SendOptions::default())
        .await
        .unwrap();
    wait_state(cluster, &[name], "mirroring").await;

    route.drain_others();
    let at_via = route.counts(via, OF_VERSION_5);
    let at_leader = route.counts(leader, BETWEEN_LEADERS);
    route.schemas().await;
    route.run(&format!("topic describe {name}"));
    route.undrain_others();
    for topic in [name, tiered::TOPIC] {
        route.run(&format!("leader transfer {topic} --to {via}"));
    }
    assert!(route.run("mirror status").contains(name));
    route.run(&format!("mirror verify {name}"));
    route.run(&format!("mirror promote {name}"));
    assert_eq!(route.run(&format!("consume {name} -e")), "copied\n");
    // By its own timestamp, the record is from 1970.
    route.run(&format!(
        "group seek {name} {name} --to=-1h --time record --yes"
    ));
    assert_eq!(route.run(&format!("consume {name} -g {name} -e")), "");
    tiered::fail_to_move(cluster);
    route.assert_forwarded(via, OF_VERSION_5, at_via);
    route.assert_forwarded(leader, BETWEEN_LEADERS, at_leader);
}

impl Route<'_> {
    fn drain_others(&self) {
        for id in (1..=3).filter(|id| *id != self.leader) {
            self.run(&format!("member drain {id} --force --wait"));
        }
    }

    fn undrain_others(&self) {
        for id in (1..=3).filter(|id| *id != self.leader) {
            self.run(&format!("member undrain {id}"));
        }
    }

    /// Registers a new schema, and deletes its subject.
    async fn schemas(&self) {
        let (subject, file) = (self.name, self.cluster.dir().join("forwarded.avsc"));
        let name = subject.replace('-', "_");
        let text = format!(r#"{{"type":"fixed","name":"{name}","size":1}}"#);
        std::fs::write(&file, &text).unwrap();
        for command in ["register", "check"] {
            self.run(&format!("schema {command} {subject} {}", file.display()));
        }
        self.run(&format!("schema configure {subject} --compatibility full"));
        assert!(self.run("schema list").contains(subject));
        assert!(self.run(&format!("schema show {subject}")).contains(&name));
        let find = v1::FindSchemaRequest {
            subject: subject.into(),
            schema: Some(v1::Schema {
                text,
                ..Default::default()
            }),
            ..Default::default()
        };
        let found = self.client().schemas().find(find).await.unwrap();
        assert_eq!(found.version.unwrap().version, 1);
        let exported = self.client().schemas().export(Default::default()).await;
        assert!(!exported.unwrap().entries.is_empty());
        let imported = self.client().schemas().import(Default::default()).await;
        assert_eq!(imported.unwrap().changed, 0);
        self.run(&format!("schema delete {subject} --yes"));
    }

    /// A topic with one replica, so that reads are forwarded too.
    async fn messages(&self) {
        let (topic, leader) = (self.name, self.leader);
        self.run(&format!("topic create {topic} -r 1"));
        self.run(&format!("topic move {topic} --to {leader} --wait"));
        for (offset, payload) in (0..).zip([b"a", b"b", b"c"]) {
            assert_eq!(self.send(payload).await, offset);
        }
        self.run(&format!("topic trim {topic} --before 1 --yes"));
        let (client, options) = (self.client(), PollOptions::default());
        let reply = client.poll(topic, 0, Position::First, options).await;
        assert_eq!(payloads_in(reply.unwrap().batches), [b"b", b"c"]);
        let log = self.client().offsets(topic, &[], None).await.unwrap();
        assert_eq!((log[0].start_offset, log[0].end_offset), (1, 3));
        let epoch = self.client().offset_for_epoch(topic, 0, 1000).await;
        assert_eq!(epoch.unwrap().end_offset, 3);
        for (time, offset) in [(1, 1), (u64::MAX / 2, 3)] {
            let found = self.client().offsets_for_time(topic, &[], time).await;
            assert_eq!(found.unwrap()[0].offset, offset);
        }
        for (kind, seek) in [("group", "seek"), ("queue", "reset")] {
            let group = format!("{topic}-{kind}");
            let consume = format!("consume {topic} --{kind} {group} -e");
            assert_eq!(self.run(&consume), "b\nc\n");
            self.run(&format!("group {seek} {group} {topic} --to 2 --yes"));
            assert_eq!(self.run(&consume), "c\n");
            assert!(self.run(&format!("group describe {group}")).contains(topic));
            assert!(self.run("group list").contains(&group));
        }

        // Only the leader knows that a move is copying. The throttle applies to what has left the tail cache of 4 MiB.
        for _ in 0..24 {
            self.send(&noise(256 << 10)).await;
        }
        self.run("cluster moves throttle 64KiB");
        self.run(&format!("topic set-replication {topic} 3"));
        eventually!(
            "the move reports its progress",
            self.client().admin().list_moves().await.unwrap(),
            |status| status.moves.iter().any(|one| one.total_bytes > 0)
        )
        .await;
        self.run("cluster moves throttle 0");
        self.run("cluster moves --wait");
    }

    /// Compaction, backups and the bucket.
    async fn history(&self) {
        let (topic, dir) = (format!("{}-compacted", self.name), self.cluster.dir());
        let (lines, vault) = (dir.join("lines"), dir.join("vault"));
        let (lines, vault) = (lines.display(), vault.display());
        std::fs::write(lines.to_string(), "a=0\nb=1\na=2\n").unwrap();
        self.run(&format!(
            "topic create {topic} --set cleanup_policy=compact"
        ));
        self.run(&format!("produce {topic} -K = --file {lines}"));
        self.run(&format!("topic compact {topic} --wait"));
        let give_up = v1::GiveUpHistoryRequest {
            topic: topic.clone(),
            dry_run: true,
            ..Default::default()
        };
        let refused = self.client().admin().give_up_history(give_up).await;
        assert_eq!(refused.unwrap_err().reason(), Some("HISTORY_NOT_LOST"));
        self.run(&format!("backup {vault}"));
        self.run(&format!(
            "restore {vault} --allow-open --topic {topic} --as {topic}-copy"
        ));
        assert_eq!(self.run(&format!("consume {topic}-copy -e")), "1\n2\n");

        self.run(&format!("cluster tiering {}", tiered::URL));
        self.run(&format!("verify {} --remote", tiered::TOPIC));
        let purged = self.client().admin().purge_tiering(true).await.unwrap();
        assert_eq!((purged.objects, purged.kept_objects), (0, 2));
    }

    /// The calls that ask every node.
    async fn status(&self) {
        for line in ["verify", "cluster status", "topic describe events"] {
            self.run(line);
        }
        let admin = self.client().admin();
        let status = admin.replication_status().await.unwrap();
        assert_eq!(status.leaderless_partitions, 0);
        let request = v1::DescribeNodeRequest {
            node_id: self.leader,
            ..Default::default()
        };
        let described = admin.describe_node(request).await.unwrap();
        assert_eq!(described.node_id, self.leader);
        eventually!("the console has every node's activity", {
            let mut stream = TcpStream::connect(&self.cluster.node(self.via).http).unwrap();
            let request = "GET /console/api/cluster HTTP/1.1\r\nHost: localhost\r\nImprint-Console: 1\r\nConnection: close\r\n\r\n";
            stream.write_all(request.as_bytes()).unwrap();
            let mut page = String::new();
            stream.read_to_string(&mut page).unwrap();
page.contains(r#""reporting":["1","2","3"]"#)
})
        .await;
    }

    /// The partition's leader asks the coordinator, so here `via` leads the partition.
    async fn transactions(&self) {
        let (id, via) = (&format!("{}-atomic", self.name), self.via);
        self.run(&format!("topic create {id} --set transactions=true"));
        for node in [self.leader, via] {
            self.run(&format!("leader transfer {id} --to {node}"));
        }
        let mut producer = transactions::start(self.cluster, id).await;
        transactions::store(&mut producer, id, "committed").await;
        producer.commit().await.unwrap();
        transactions::store(&mut producer, id, "aborted").await;
        self.run(&format!("transaction describe {id}"));
        assert!(self.run("transaction list --open").contains(id));
        transactions::abort_in_partition(self.cluster, id, id).await;
        assert_eq!(self.run(&format!("consume {id} -e")), "committed\n");
    }

    /// A new client, which has not learned who leads.
    fn client(&self) -> Client {
        let options = ClientOptions {
            deadline: PATIENCE,
            ..ClientOptions::default()
        };
        Client::connect(&[&self.cluster.node(self.via).client], options).unwrap()
    }

    async fn send(&self, payload: &[u8]) -> u64 {
        let (client, batch) = (self.client(), batch_of(payload));
        let sent = client.send(self.name, 0, &batch, SendOptions::default());
        sent.await.unwrap().base_offset
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        let args = Vec::from_iter(line.split(' ').chain(["--timeout", "60s"]));
        let output = self.cluster.imprint_at(self.via, &args);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn assert_forwarded(&self, node: u64, operations: &str, before: Vec<String>) {
        let counts = operations
            .split(' ')
            .zip(self.counts(node, operations))
            .zip(before);
        let unused =
            counts.filter_map(|((operation, now), then)| (now == then).then_some(operation));
        assert_eq!(Vec::from_iter(unused), [""; 0], "not forwarded");
    }

    /// The node's lines of the metric for each operation, whose alternatives `|` separates.
    fn counts(&self, node: u64, operations: &str) -> Vec<String> {
        let page = self.cluster.metrics(node);
        let line = |operation| {
            let series = format!("imprint_forwarded_calls_total{{operation=\"{operation}\"}}");
            page.lines().find(|line| line.starts_with(&series))
        };
        let alternatives = operations.split(' ').map(|operation| operation.split('|'));
        Vec::from_iter(alternatives.map(|names| names.filter_map(line).collect()))
    }
}
