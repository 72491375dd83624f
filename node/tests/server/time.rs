//! Expiry and timestamps on whole nodes, some of which have a wrong clock.

use imprint_client::{
    BatchBuilder, BatchLimits, Client, ClientOptions, Code, Message, NewTopic, PollOptions,
    Position, SendOptions, v1,
};
use imprint_corpus::eventually;
use imprint_node_base::config::NodeConfig;
use imprint_node_server::{
    dev::{configs, ports},
    node::{Node, RunningNode},
};
use imprint_proto::batch::ProducerStamp;
use imprint_raft::seams::{Clock, SystemClock};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(40);
const TOPIC: &str = "timed";
const DAY_US: i64 = 86_400_000_000;
/// Of messages and of consumer groups.
const RETENTION: Duration = Duration::from_secs(2);

/// The machine's clock, so many days ahead.
#[derive(Debug)]
struct Skewed(AtomicI64);

impl Clock for Skewed {
    fn now_micros(&self) -> u64 {
        let skew = self.0.load(Ordering::Relaxed) * DAY_US;
        SystemClock.now_micros().saturating_add_signed(skew)
    }

    fn steady_micros(&self) -> u64 {
        SystemClock.steady_micros()
    }
}

/// Nodes by index, and a topic with one partition for each to lead.
struct Nodes {
    running: BTreeMap<usize, RunningNode>,
    configs: Vec<NodeConfig>,
    clocks: Vec<Arc<Skewed>>,
    client: Client,
    topic: v1::Topic,
    producer_id: u64,
    /// Messages in each partition.
    sent: u32,
    _data: tempfile::TempDir,
    _ports: Vec<tokio::net::TcpSocket>,
}

impl Nodes {
    async fn start(skews_in_days: &[i64]) -> Self {
        let data = tempfile::tempdir().expect("a directory");
        let count = u16::try_from(skews_in_days.len()).expect("a few");
        let ports = ports(count, true).expect("free ports");
        let mut configs = configs(data.path(), &ports);
        for config in &mut configs {
            config.storage.retention_check = Duration::from_millis(100);
            config.storage.disk_reserve = Some(0);
            config.forget_groups_after = Some(RETENTION);
        }
        let servers: Vec<_> = ports
            .iter()
            .map(|ports| format!("127.0.0.1:{}", ports.client))
            .collect();
        let clocks = skews_in_days.iter().map(|days| Skewed((*days).into()));
        let mut nodes = Self {
            running: BTreeMap::new(),
            configs,
            clocks: clocks.map(Arc::new).collect(),
            client: Client::connect(&servers, ClientOptions::default()).expect("addresses"),
            topic: v1::Topic::default(),
            producer_id: 0,
            sent: 0,
            _data: data,
            _ports: super::nodes::hold(&ports),
        };
        nodes.run(0..skews_in_days.len()).await;
        let topic = NewTopic {
            name: TOPIC.into(),
            partitions: count.into(),
            settings: [(
                "retention_ms".into(),
                format!("{}ms", RETENTION.as_millis()),
            )]
            .into(),
            ..NewTopic::default()
        };
        nodes.topic = nodes
            .client
            .admin()
            .create_topic(topic)
            .await
            .expect("created");
        let context = imprint_node_base::request::CallContext::node(Duration::from_secs(30));
        let producer = nodes.running[&0]
            .core()
            .call(v1::InitProducerRequest::default(), &context)
            .await;
        nodes.producer_id = producer.expect("an id").producer_id;
        nodes
    }

    async fn run(&mut self, indexes: impl IntoIterator<Item = usize>) {
        for index in indexes {
            let seams = super::nodes::seams(Arc::clone(&self.clocks[index]) as _);
            let node = Node::start(self.configs[index].clone(), seams).await;
            self.running.insert(index, node.expect("started"));
        }
        for node in self.running.values() {
            super::nodes::wait_ready(node).await;
        }
    }

    async fn stop(&mut self, indexes: impl IntoIterator<Item = usize>) {
        let nodes = indexes.into_iter().filter_map(|n| self.running.remove(&n));
        futures_util::future::join_all(nodes.map(RunningNode::shutdown)).await;
    }

    async fn send(&self, partition: u32, first_sequence: u32) -> v1::SendResponse {
        let mut builder = BatchBuilder::for_producer(BatchLimits::default());
        builder
            .push(Message {
                payload: b"x",
                ..Message::default()
            })
            .expect("fits");
        let stamp = ProducerStamp {
            producer_id: self.producer_id,
            epoch: 0,
            first_sequence,
        };
        let batch = builder.build_stamped(stamp).expect("a batch");
        let send = || {
            self.client
                .send(TOPIC, partition, &batch, SendOptions::default())
        };
        eventually!(within = TIMEOUT, "the batch is stored", send().await).await
    }

    /// One message to each partition: it must get the next offset and the true time.
    async fn append(&mut self) {
        for partition in &self.topic.partitions {
            let reply = self.send(partition.index, self.sent).await;
            assert_eq!(reply.base_offset, u64::from(self.sent));
            let error_us = reply.base_timestamp_us.abs_diff(SystemClock.now_micros());
            assert!(error_us < 60_000_000, "{reply:?}");
        }
        self.sent += 1;
    }

    /// Messages that can be read, over all partitions.
    async fn kept(&self) -> Option<u64> {
        let offsets = self.client.offsets(TOPIC, &[], None).await.ok()?;
        Some(
            offsets
                .iter()
                .map(|log| u64::from(self.sent) - log.start_offset)
                .sum(),
        )
    }

    async fn wait_all_expired(&self) {
        eventually!(
            within = TIMEOUT,
            "all messages expire",
            self.kept().await,
            |kept| *kept == Some(0)
        )
        .await;
    }

    /// The names of the first partition's segment files, for each running node.
    fn files(&self) -> Vec<Vec<String>> {
        let dir = format!("groups/{:020}", self.topic.partitions[0].partition_id);
        let of_node = |index: &usize| {
            let files = std::fs::read_dir(self.configs[*index].data_dir.join(&dir));
            let files = files.into_iter().flatten().flatten();
            let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
            let mut names: Vec<_> = names.filter(|name| name.ends_with(".seg")).collect();
            names.sort();
            names
        };
        self.running.keys().map(of_node).collect()
    }

    async fn wait_same_files(&self, wanted: impl Fn(&[String]) -> bool) {
        eventually!(
            within = TIMEOUT,
            "all replicas have the expected files",
            self.files(),
            |files| files.iter().all(|own| *own == files[0] && wanted(own))
        )
        .await;
    }

    async fn keep_for_ever(&self) {
        let (admin, unset) = (self.client.admin(), vec!["retention_ms".to_owned()]);
        admin
            .update_topic(TOPIC, [].into(), unset)
            .await
            .expect("updated");
    }

    async fn wait_problem(&self, words: &str) {
        eventually!(
            within = TIMEOUT,
            words,
            self.client.admin().status().await.unwrap_or_default(),
            |status| {
                status
                    .problems
                    .iter()
                    .any(|problem| problem.contains(words))
            }
        )
        .await;
    }

    async fn commit(&self, group: String) {
        let offsets = vec![v1::OffsetCommit {
            topic: TOPIC.into(),
            next_offset: self.sent.into(),
            ..Default::default()
        }];
        let request = v1::CommitOffsetsRequest {
            group,
            offsets,
            ..Default::default()
        };
        let results = self
            .client
            .groups()
            .commit(request)
            .await
            .expect("committed");
        assert_eq!(results[0].reason, "");
    }

    /// Runs a command at the first node that runs. Returns its exit status and all that it wrote.
    fn imprint(&self, arguments: &str) -> (i32, String) {
        let node = self.running.values().next().expect("one runs");
        super::doubts::imprint(node, arguments)
    }

    /// Has messages stay for a week, writes one to each partition, and waits until every node has saved its time.
    async fn keep_for_a_week(&mut self) {
        let week = [("retention_ms".to_owned(), "7d".to_owned())];
        let admin = self.client.admin();
        let updated = admin.update_topic(TOPIC, week.into(), Vec::new()).await;
        updated.expect("updated");
        self.append().await;
        let has_saved = |config: &NodeConfig| config.data_dir.join("expiry-time").exists();
        eventually!("the time is saved", self.configs.iter().all(has_saved)).await;
    }

    fn doubted_days(&self) -> Vec<Option<i64>> {
        let doubted = |node: &RunningNode| {
            let now = node.core().parts.room.clock()?.steady.lock().last()?;
            Some((now.doubted_us.cast_signed() + DAY_US / 2) / DAY_US)
        };
        self.running.values().map(doubted).collect()
    }

    async fn wait_doubted(&self, days: i64) {
        eventually!("the doubt", self.doubted_days(), |all| {
            all.iter().all(|doubted| *doubted == Some(days))
        })
        .await;
    }

    async fn groups(&self) -> Option<usize> {
        Some(self.client.groups().list().await.ok()?.len())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_partition_loses_its_messages_and_files_but_not_its_offsets_or_producers() {
    let mut nodes = Nodes::start(&[0, 0, 0]).await;
    nodes.append().await;
    eventually!(
        within = TIMEOUT,
        "the version is active",
        nodes.running[&0]
            .core()
            .controller()
            .versions
            .is_on("segment-expiry")
    )
    .await;
    nodes.stop([2]).await;
    nodes.append().await;
    nodes.wait_all_expired().await;
    nodes.wait_same_files(<[String]>::is_empty).await;
    let poll = nodes
        .client
        .poll(TOPIC, 0, Position::Offset(1), PollOptions::default())
        .await;
    assert_eq!(poll.expect_err("expired").code(), Code::OutOfRange);

    nodes.run([2]).await;
    nodes.wait_same_files(<[String]>::is_empty).await;
    nodes.keep_for_ever().await;
    nodes.stop(0..3).await;
    nodes.run(0..3).await;
    let repeated = nodes.send(0, 1).await;
    assert_eq!((repeated.duplicate, repeated.base_offset), (true, 1));
    nodes.append().await;
    nodes.wait_same_files(|files| files.len() == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trickle_expires_with_the_same_files_on_all_replicas() {
    let mut nodes = Nodes::start(&[0, 0, 0]).await;
    let first_is_gone = |files: &[String]| {
        files
            .first()
            .is_some_and(|name| !name.starts_with(&"0".repeat(20)))
    };
    eventually!(within = TIMEOUT, "the first file is deleted", {
        nodes.append().await;
        first_is_gone(&nodes.files()[0])
    })
    .await;
    nodes.keep_for_ever().await;
    nodes.append().await;
    nodes.wait_same_files(first_is_gone).await;
}

/// Node 1 has a wrong clock. Leadership moves to it or away from it right after the writes.
async fn all_expires_on_time(skew_in_days: i64, stopped: usize, problem: &str) {
    let mut nodes = Nodes::start(&[skew_in_days, 0, 0]).await;
    nodes.wait_problem(problem).await;
    // By then every node has watched its clock for long enough to delete.
    nodes.commit("first".into()).await;
    eventually!(
        within = TIMEOUT,
        "it expires",
        nodes.groups().await,
        |groups| *groups == Some(0)
    )
    .await;

    let written = Instant::now();
    nodes.append().await;
    futures_util::future::join_all((0..12).map(|n| nodes.commit(format!("g{n}")))).await;
    nodes.stop([stopped]).await;
    eventually!(within = TIMEOUT, "messages and consumer groups expire", {
        let Some(left) = nodes.kept().await.zip(nodes.groups().await) else {
            return false;
        };
        // Cluster time is exact only to the delay of a ping.
        assert!(
            left == (3, 12) || written.elapsed() > RETENTION / 2,
            "{left:?}"
        );

        left == (0, 0)
    })
    .await;
    nodes.append().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_is_ahead_expires_nothing_early() {
    all_expires_on_time(30, 1, "the clock of node 1 is 30d ahead of").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_is_behind_expires_nothing_early() {
    all_expires_on_time(-30, 0, "the clock of node 1 is 30d behind").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_clock_that_jumps_moves_no_timestamp_and_shows_in_the_metrics() {
    let mut nodes = Nodes::start(&[0, 0, 0]).await;
    nodes.append().await;
    nodes.clocks[0].0.store(3650, Ordering::Relaxed);
    nodes.append().await;
    let port = nodes.running[&1].addresses().http.port;
    eventually!(
        within = TIMEOUT,
        "another node's metrics name it",
        crate::cluster::page(port, "/metrics").await,
        |page| {
            page.contains("imprint_clock_offset_seconds{node=\"1\"} 3153")
                && page.contains("imprint_clock_agreed 1")
        }
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_restarts_with_a_wrong_clock_learns_the_time_from_the_only_other_one() {
    let mut nodes = Nodes::start(&[0, 0, 0]).await;
    nodes.stop([0, 2]).await;
    nodes.clocks[0].0.store(3650, Ordering::Relaxed);
    nodes.run([0]).await;
    nodes.append().await;
    nodes.wait_all_expired().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_that_disagree_take_writes_and_expire_nothing_until_the_third_is_back() {
    for skew_in_days in [30, -30] {
        let mut nodes = Nodes::start(&[skew_in_days, 0, 0]).await;
        nodes.stop(0..3).await;
        nodes.run([0, 1]).await;
        nodes.append().await;
        nodes.wait_problem("expiry is paused").await;
        sleep(RETENTION + Duration::from_millis(500)).await;
        assert_eq!(nodes.kept().await, Some(3));
        nodes.run([2]).await;
        nodes.wait_all_expired().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_follows_a_jump_of_its_clock_at_double_speed() {
    let mut nodes = Nodes::start(&[0]).await;
    nodes.append().await;
    nodes.wait_all_expired().await;
    let written = Instant::now();
    nodes.append().await;
    nodes.clocks[0].0.store(30, Ordering::Relaxed);
    nodes.wait_all_expired().await;
    assert!(written.elapsed() > RETENTION / 4);
    nodes.wait_same_files(<[String]>::is_empty).await;
}

/// A node expires nothing in its first minute, so this takes longer than that.
#[tokio::test(flavor = "multi_thread")]
async fn a_start_with_a_clock_a_year_ahead_deletes_nothing_until_an_operator_accepts_it() {
    let mut nodes = Nodes::start(&[0]).await;
    nodes.keep_for_a_week().await;
    nodes.clocks[0].0.store(365, Ordering::Relaxed);
    // The second start finds timestamps of the wrong clock in the controller's log.
    for _ in 0..2 {
        nodes.stop([0]).await;
        nodes.run([0]).await;
        nodes.wait_doubted(365).await;
    }
    sleep(Duration::from_secs(63)).await;
    assert_eq!(nodes.kept().await, Some(1));
    let (_, health) = nodes.imprint("cluster health");
    assert!(health.contains("node 1 doubts the last 364d"), "{health}");
    let (status, said) = nodes.imprint("cluster accept-time");
    assert!(status != 0 && said.contains("--yes"), "{said}");
    nodes.wait_doubted(365).await;

    assert_eq!(nodes.imprint("cluster accept-time --yes").0, 0);
    nodes.wait_all_expired().await;
    assert!(!nodes.imprint("cluster health").1.contains("doubts"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_doubted_time_needs_no_operator_while_nothing_expires() {
    let mut nodes = Nodes::start(&[0]).await;
    nodes.keep_for_a_week().await;
    assert_eq!(
        nodes
            .imprint(&format!("topic alter {TOPIC} --unset retention_ms"))
            .0,
        0
    );
    nodes.stop([0]).await;
    nodes.configs[0].forget_groups_after = None;
    nodes.clocks[0].0.store(3, Ordering::Relaxed);
    nodes.run([0]).await;
    nodes.wait_doubted(3).await;
    let (_, health) = nodes.imprint("cluster health");
    assert!(!health.contains("doubts"), "{health}");
    assert_eq!(
        nodes
            .imprint(&format!("topic alter {TOPIC} --set retention_ms=7d"))
            .0,
        0
    );
    eventually!(
        "health names it",
        nodes.imprint("cluster health").1,
        |health| health.contains("[time-doubted]")
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accepted_time_reaches_every_node_also_one_that_was_down() {
    let mut nodes = Nodes::start(&[0, 0, 0]).await;
    nodes.keep_for_a_week().await;
    nodes.stop(0..3).await;
    for clock in &nodes.clocks {
        clock.0.store(30, Ordering::Relaxed);
    }
    nodes.run([0, 1]).await;
    nodes.wait_doubted(30).await;
    assert_eq!(nodes.imprint("cluster accept-time --yes").0, 0);
    nodes.wait_doubted(0).await;
    nodes.run([2]).await;
    nodes.wait_doubted(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_long_stop_retention_catches_up_within_its_own_limit() {
    let mut nodes = Nodes::start(&[0]).await;
    nodes.append().await;
    nodes.stop([0]).await;
    nodes.clocks[0].0.store(365, Ordering::Relaxed);
    nodes.run([0]).await;
    nodes.send(0, 1).await;
    nodes.sent += 1;
    nodes.wait_all_expired().await;
    nodes.wait_doubted(365).await;
}

/// As at the first start after an upgrade.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_saved_time_a_start_doubts_a_clock_that_is_far_ahead_of_the_logs() {
    let mut nodes = Nodes::start(&[0]).await;
    nodes.keep_for_a_week().await;
    nodes.stop([0]).await;
    std::fs::remove_file(nodes.configs[0].data_dir.join("expiry-time")).unwrap();
    nodes.clocks[0].0.store(365, Ordering::Relaxed);
    nodes.run([0]).await;
    nodes.wait_doubted(365).await;
}
