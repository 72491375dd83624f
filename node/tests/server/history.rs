//! History on three nodes: adopting segments changes no answer, in either protocol.

mod backlog;
mod checks;
mod compaction;
mod compression;
mod custody;
mod erasure;
mod retention;
mod tiering;
mod verification;

use super::kafka::{Wire, fetch_request, records_in, topic_name};
use super::transactions::{commit, read, start, store, write};
use imprint_client::*;
use imprint_corpus::eventually;
use imprint_node_base::config::{NodeConfig, Settings};
use imprint_node_server::{dev, node::RunningNode};
use imprint_proto::batch::{StampedBatch, batches_in};
use imprint_raft::journal::Journal;
use kafka_protocol::messages::{
    ListOffsetsRequest,
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tempfile::TempDir;

const NODES: [u64; 3] = [1, 2, 3];
/// Less than a segment, so that reads begin and end inside files and transactions.
const READ_BYTES: u32 = 40_000;

/// Nodes that can be stopped and started, and the topic `t` with one partition.
struct Cluster {
    configs: Vec<NodeConfig>,
    nodes: BTreeMap<u64, RunningNode>,
    client: Client,
    dir: TempDir,
    _ports: Vec<tokio::net::TcpSocket>,
}

impl Cluster {
    async fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let ports = dev::ports(3, true).unwrap();
        let servers = Vec::from_iter(ports.iter().map(|p| format!("127.0.0.1:{}", p.client)));
        let mut cluster = Self {
            configs: dev::configs(dir.path(), &ports),
            nodes: BTreeMap::new(),
            client: Client::connect(&servers, ClientOptions::default()).unwrap(),
            dir,
            _ports: super::nodes::hold(&ports),
        };
        cluster.start(&NODES).await;
        // The lag keeps compaction from changing what is adopted.
        let settings = [
            ("transactions", "true"),
            ("segment_bytes", "65536"),
            ("min_compaction_lag_ms", "86400000"),
        ];
        let topic = NewTopic {
            name: "t".into(),
            partitions: 1,
            settings: settings.map(|(k, v)| (k.into(), v.into())).into(),
            ..NewTopic::default()
        };
        cluster.client.admin().create_topic(topic).await.unwrap();
        cluster
    }

    async fn start(&mut self, ids: &[u64]) {
        let config = |id: &u64| {
            let settings = Settings::from_pairs(&[
                ("kafka.listeners", "127.0.0.1:0"),
                ("compaction.map_bytes", "512"),
                ("storage.retention_check", "200ms"),
                ("tier.sweep_interval", "200ms"),
            ]);
            (self.configs[*id as usize - 1].clone(), settings.unwrap())
        };
        let started = super::nodes::start_with(ids.iter().map(config).collect()).await;
        self.nodes.extend(ids.iter().copied().zip(started.nodes));
    }

    async fn stop(&mut self, ids: &[u64]) {
        let nodes = ids.iter().map(|id| self.nodes.remove(id).unwrap());
        futures_util::future::join_all(nodes.map(RunningNode::shutdown)).await;
    }

    async fn partition(&self) -> v1::PartitionDescription {
        eventually!("a leader describes the partition", {
            let described = self.client.admin().describe_partitions("t").await;
            let partition = described.ok()?.pop()?;
            let is_led = self.nodes.contains_key(&partition.leader_node);
            (is_led && partition.end_offset > 0).then_some(partition)
        })
        .await
    }

    async fn journal(&self, node: u64) -> Arc<Journal> {
        let group = self.partition().await.partition_id;
        let groups = self.nodes[&node].raft_groups();
        Arc::clone(groups.wait_open(group).await.journal())
    }

    async fn connect(&self, node: u64) -> Wire {
        Wire::connect(self.nodes[&node].kafka_addresses()[0].1.to_string()).await
    }

    /// Writes transactions that overlap each other and cross segments. Returns the committed messages.
    async fn write_transactions(&self, round: u32) -> Vec<String> {
        let client = &self.client;
        let plain = client.producer("t", ProducerOptions::default());
        let plain = plain.await.unwrap();
        let (mut one, mut two) = (start(client, "one").await, start(client, "two").await);
        let mut committed = Vec::new();
        for n in 0..2 {
            let text = |who: &str, i: u32| format!("{round}.{n}.{i} {who} {}", "x".repeat(9_000));
            for i in 0..3 {
                write(&mut one, "t", &text("aborted", i)).await;
                write(&mut two, "t", &text("committed", i)).await;
                store(&plain, &text("plain", i)).await;
                committed.extend([text("committed", i), text("plain", i)]);
            }
            one.abort().await.unwrap();
            two.commit().await.unwrap();
            // Each producer both aborts and commits.
            std::mem::swap(&mut one, &mut two);
        }
        write(&mut one, "t", "last").await;
        committed.push("last".into());
        commit(one).await;
        two.close().await.unwrap();
        eventually!("all markers are written", read(client, "t").await, |read| {
            read.ends_with(&committed)
        })
        .await;
        committed
    }

    /// Waits until `node` has deleted the segments below `offset`, because it has them as history.
    async fn wait_adopted(&self, node: u64, offset: u64) {
        let journal = self.journal(node).await;
        eventually!("the segments are adopted", {
            let mut segments = journal.segments().into_iter();
            let is_gone = segments.all(|segment| segment.end_offset > offset);
            is_gone && journal.manifest().end() >= offset
        })
        .await;
    }

    /// All replies of `node` up to `end`, each with its batches.
    async fn poll_all(
        &self,
        node: u64,
        isolation: Isolation,
        end: u64,
    ) -> Vec<(v1::PollResponse, Vec<StampedBatch>)> {
        let client = self.client.with_isolation(isolation);
        let (mut replies, mut position) = (Vec::new(), Position::First);
        loop {
            let reply = eventually!("the replica serves", {
                let options = PollOptions {
                    max_bytes: READ_BYTES,
                    at_node: Some(node),
                    ..PollOptions::default()
                };
                eventually::check(
                    client.poll("t", 0, position, options).await.unwrap(),
                    |reply| !reply.batches.is_empty(),
                )
            })
            .await;
            let next = reply.next_offset;
            let mut batches = batches_in(std::slice::from_ref(&reply.batches)).unwrap();
            batches.retain(|batch| batch.next_offset() <= end);
            replies.push((reply, batches));
            if next >= end {
                return replies;
            }
            position = Position::Offset(next);
        }
    }

    /// Each batch at `node`, with its leader epoch.
    async fn batches(&self, node: u64, end: u64) -> Vec<(StampedBatch, u64)> {
        let mut all = Vec::new();
        for (reply, batches) in self.poll_all(node, Isolation::Uncommitted, end).await {
            for batch in batches {
                let mut epochs = reply.epochs.iter();
                let epoch = epochs.rfind(|epoch| epoch.start_offset <= batch.base_offset());
                all.push((batch, epoch.unwrap().epoch));
            }
        }
        all
    }

    /// The committed messages at `node`, by each reply's own aborted transactions.
    async fn committed(&self, node: u64, end: u64) -> Vec<String> {
        let mut texts = Vec::new();
        for (reply, batches) in self.poll_all(node, Isolation::Committed, end).await {
            let is_aborted = |batch: &StampedBatch| {
                reply.aborted.iter().any(|one| {
                    batch.producer().map(|stamp| stamp.producer_id) == Some(one.producer_id)
                        && (one.first_offset..one.marker_offset).contains(&batch.base_offset())
                })
            };
            let data = batches.iter().filter(|batch| batch.marker().is_none());
            let records = data.filter(|batch| !is_aborted(batch)).flat_map(records_of);
            texts.extend(
                records.map(|record| String::from_utf8_lossy(record.payload()).into_owned()),
            );
        }
        texts
    }

    /// The committed messages at `node`, filtered as Kafka's consumer does.
    async fn committed_by_kafka(&self, node: u64, offsets: std::ops::Range<u64>) -> Vec<String> {
        let (mut wire, mut texts) = (self.connect(node).await, Vec::new());
        let mut offset = offsets.start as i64;
        while offset < offsets.end as i64 {
            let request = fetch_request("t", &[0], offset).with_isolation_level(1);
            let request = request.with_max_bytes(READ_BYTES as i32);
            let reply = eventually!(
                "the replica serves",
                wire.fetch(12, &request).await,
                |reply| reply.error_code == 0
            )
            .await;
            let mut later = reply.aborted_transactions.clone().unwrap_or_default();
            let mut aborting = BTreeSet::new();
            for record in records_in(&reply) {
                let begun = later.extract_if(.., |one| one.first_offset <= record.offset);
                aborting.extend(begun.map(|one| one.producer_id.0));
                if record.control {
                    aborting.remove(&record.producer_id);
                } else if !(record.transactional && aborting.contains(&record.producer_id)) {
                    texts.push(String::from_utf8_lossy(&record.value.unwrap()).into_owned());
                }
                offset = record.offset + 1;
            }
        }
        texts
    }

    /// For every third batch: the offsets found by its server time and its record time, and the end of its leader epoch.
    async fn lookups(&self, batches: &[(StampedBatch, u64)]) -> Vec<(u64, i64, u64)> {
        let last_epoch = batches.last().unwrap().1;
        let mut wire = self.connect(self.partition().await.leader_node).await;
        let mut found = Vec::new();
        for (batch, epoch) in batches.iter().step_by(3) {
            let by_stamp = self
                .client
                .offsets_for_time("t", &[0], batch.base_timestamp());
            let time_ms = imprint_proto::kafka::max_timestamp(batch).unwrap();
            let topic = ListOffsetsTopic::default()
                .with_name(topic_name("t"))
                .with_partitions(vec![
                    ListOffsetsPartition::default().with_timestamp(time_ms),
                ]);
            let request = ListOffsetsRequest::default().with_topics(vec![topic]);
            let by_time = eventually!("the leader searches", {
                let found = wire.call(7, &request).await.topics[0].partitions.remove(0);
                if found.error_code != 0 {
                    wire = self.connect(self.partition().await.leader_node).await;
                }
                (found.error_code == 0).then_some(found.offset)
            })
            .await;
            // The last epoch may go on.
            let epoch_end = match *epoch < last_epoch {
                true => {
                    self.client
                        .offset_for_epoch("t", 0, *epoch)
                        .await
                        .unwrap()
                        .end_offset
                }
                false => 0,
            };
            found.push((by_stamp.await.unwrap()[0].offset, by_time, epoch_end));
        }
        found
    }

    /// Every node serves these batches, and these committed messages in both protocols.
    async fn assert_serves(&self, batches: &[(StampedBatch, u64)], committed: &[String]) {
        let from = batches[0].0.base_offset();
        let end = batches.last().unwrap().0.next_offset();
        for node in self.nodes.keys().copied() {
            assert!(self.batches(node, end).await == batches, "node {node}");
            assert!(self.committed(node, end).await == committed, "node {node}");
            let fetched = self.committed_by_kafka(node, from..end).await;
            assert!(fetched == committed, "node {node}");
        }
        assert!(read(&self.client, "t").await == committed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn adopted_segments_read_as_before_after_an_outage_a_restart_and_a_trim() {
    let mut cluster = Cluster::new().await;
    let mut committed = cluster.write_transactions(0).await;
    let absent = cluster.partition().await.leader_node;
    cluster.stop(&[absent]).await;
    committed.extend(cluster.write_transactions(1).await);
    let before = cluster.partition().await;
    let batches = cluster.batches(before.leader_node, before.end_offset).await;
    let lookups = cluster.lookups(&batches).await;
    assert!(batches[0].1 < batches.last().unwrap().1, "several epochs");
    cluster.assert_serves(&batches, &committed).await;
    let journal = cluster.journal(before.leader_node).await;
    let sealed_end = journal.active_segment().unwrap();
    assert!(journal.segments().len() > 4 && !journal.has_history());
    drop(journal);

    cluster.alter(&[("cleanup_policy", "compact")]).await;
    for node in cluster.nodes.keys() {
        cluster.wait_adopted(*node, sealed_end).await;
    }
    let after = cluster.partition().await;
    assert_eq!(
        (after.start_offset, after.bytes, after.segments),
        (0, before.bytes, before.segments)
    );
    assert_eq!(after.oldest_timestamp_us, before.oldest_timestamp_us);
    cluster.assert_serves(&batches, &committed).await;
    assert_eq!(cluster.lookups(&batches).await, lookups);

    // The others no longer have the entries that this replica missed.
    cluster.start(&[absent]).await;
    cluster.assert_serves(&batches, &committed).await;
    cluster.wait_adopted(absent, sealed_end).await;
    let mut manifests = Vec::new();
    for node in NODES {
        let journal = cluster.journal(node).await;
        let rows = journal.manifest().rows.clone();
        for row in &rows {
            eventually!(
                "each replica has the files",
                journal.read_row(row).ok()?.all(|b| b.is_ok()).then_some(())
            )
            .await;
        }
        manifests.push(rows);
    }
    assert!(manifests.iter().all(|rows| *rows == manifests[0]));

    cluster.stop(&NODES).await;
    cluster.start(&NODES).await;
    cluster.assert_serves(&batches, &committed).await;
    assert_eq!(cluster.lookups(&batches).await, lookups);

    // Inside the second file, and inside transactions.
    let start = manifests[0][1].from + 1;
    let trim = TrimTopic {
        topic: "t".into(),
        partitions: vec![0],
        before: Position::Offset(start),
        dry_run: false,
    };
    let trimmed = cluster.client.admin().trim_topic(trim).await.unwrap();
    assert_eq!(trimmed[0].start_offset, start, "{trimmed:?}");
    for node in NODES {
        let journal = cluster.journal(node).await;
        let first = journal.history_dir().join(manifests[0][0].segment_name());
        eventually!(
            "the first file is deleted",
            journal.log_start() == start && !first.exists()
        )
        .await;
    }
    let (gone, kept) = batches.split_at(start as usize);
    let gone = gone.iter().flat_map(|(batch, _)| records_of(batch));
    let gone = BTreeSet::from_iter(gone.map(|record| record.payload()));
    committed.retain(|text| !gone.contains(text.as_bytes()));
    cluster.assert_serves(kept, &committed).await;
    let below = Position::Offset(start - 1);
    let below = cluster.client.poll("t", 0, below, PollOptions::default());
    let refusal = below.await.unwrap_err();
    assert_eq!(refusal.reason(), Some("OFFSET_OUT_OF_RANGE"));
    let found = cluster.client.offsets_for_time("t", &[0], 1).await.unwrap();
    assert_eq!(found[0].offset, start);
    cluster.stop(&NODES).await;
}
