//! Each distinct way in which a call or a background duty searches or reads a log.

use crate::{
    Costs,
    MayGrow::{self, FirstRetention, Indexes, Listing, Nothing, ReadAhead, Start, WithSegment},
    cluster::{Cluster, NODES, until},
    logs::{self, BATCH_BYTES, LARGE, Log, PAUSE, SMALL, Shape, TOPICS, Written},
    meter::Place,
};
use futures_util::future::join_all;
use imprint_proto::v1::{self, position::At};
use imprint_raft::seams::Clock;
use kafka_protocol::messages::{
    DescribeLogDirsRequest, DescribeProducersRequest, FetchRequest, ListOffsetsRequest, TopicName,
    describe_producers_request::TopicRequest,
    fetch_request::{FetchPartition, FetchTopic},
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
};
use std::time::Duration;
use tokio::time::sleep;

const MAX_TIMESTAMP: i64 = -3;
/// Lets the duties finish that a change causes.
const SETTLE: Duration = Duration::from_millis(1200);
/// Counts towards each case.
const READ_AHEAD: Duration = Duration::from_millis(200);

/// A request of `v1`, whose other fields have their defaults.
macro_rules! request {
    ($name:ident { $($field:ident: $value:expr),* }) => {{
        #[allow(clippy::needless_update, reason = "some have no other fields")]
        let request = v1::$name { $($field: $value,)* ..Default::default() };
        request
    }};
}

#[rustfmt::skip]
pub async fn measure(cluster: Cluster, shape: Shape) -> Costs {
    let logs = logs::fill(&cluster, shape).await;
    let mut run = Run { cluster, logs, costs: Costs::new() };
    let (first, old, recent) = (shape.first(), shape.old(), shape.recent());

    // At one retention check the leader counts Kafka's bytes, and at the next its followers store the counts.
    sleep(Duration::from_secs(61)).await;
    run.append(1).await;
    run.begin().await;
    run.case("stop", Nothing, async |run| run.cluster.stop().await).await;
    run.case("start after a stop", Start, async |run| run.start().await).await;

    for (age, batch) in [("old", old), ("recent", recent)] {
        run.each(&format!("{age} record"), Nothing, async |cluster, log| {
            let Written { offset, .. } = log.batches[batch];
            assert!(poll(cluster, log, At::Offset(offset), v1::Isolation::Uncommitted).await.next_offset > offset);
        }).await;
        run.each(&format!("{age} record, read_committed"), Nothing, async |cluster, log| {
            let aborted = At::Offset(log.batches[batch - 2].offset);
            let reply = poll(cluster, log, aborted, v1::Isolation::Committed).await;
            assert!(!reply.aborted.is_empty() || matches!(log.topic, "plain" | "compacted"));
        }).await;
        run.restart().await;
        run.each(&format!("{age} server time"), Nothing, async |cluster, log| {
            let Written { offset, server_us, .. } = log.batches[batch];
            let search = request!(OffsetForTimeRequest { topic: log.topic.into(), partitions: vec![log.partition], timestamp_us: server_us });
            assert_eq!(cluster.call(search).await.offsets[0].offset, offset);
        }).await;
        run.each(&format!("{age} record time"), Indexes, async |cluster, log| {
            let Written { offset, record_us, .. } = log.batches[batch];
            assert_eq!(list_offset(cluster, log, record_us as i64 / 1000).await, offset as i64);
        }).await;
    }
    run.restart().await;
    run.each("max timestamp", Indexes, async |cluster, log| {
        assert!(list_offset(cluster, log, MAX_TIMESTAMP).await >= log.batches[recent].offset as i64);
    }).await;
    run.restart().await;
    run.case("replay in turns", Nothing, async |run| {
        for batch in first..first + 12 {
            for log in &run.logs {
                poll(&run.cluster, log, At::Offset(log.batches[batch].offset), v1::Isolation::Committed).await;
            }
        }
    }).await;
    run.restart().await;
    run.case("replay by Kafka's Fetch", Nothing, async |run| {
        for batch in first..first + 12 {
            fetch(run, batch).await;
        }
    }).await;
    run.each("leader epoch", Nothing, async |cluster, log| {
        let search = request!(OffsetForEpochRequest { topic: log.topic.into(), partition: log.partition, epoch: 1 });
        cluster.call(search).await;
    }).await;
    run.restart().await;
    run.each("DescribeProducers", Nothing, async |cluster, log| {
        let topic = TopicRequest::default().with_name(name(log)).with_partition_indexes(vec![log.partition as i32]);
        let reply = cluster.kafka(0, &DescribeProducersRequest::default().with_topics(vec![topic])).await;
        assert_eq!(reply.topics[0].partitions[0].active_producers.len(), 1);
    }).await;
    run.topics("describe a topic", Nothing, async |cluster, topic| {
        assert!(cluster.describe(topic).await[0].oldest_timestamp_us.is_some());
    }).await;
    run.topics("sample compression", Nothing, async |cluster, topic| {
        cluster.call(request!(DescribePartitionsRequest { topic: topic.into(), sample_compression: true })).await;
    }).await;

    run.restart().await;
    run.case("one more append", Nothing, async |run| run.append(1).await).await;
    run.case("start after a kill", Start, async |run| {
        run.append(2).await;
        run.cluster.kill(&NODES);
        run.cluster.meter.take();
        run.start().await;
    }).await;
    run.restart().await;
    // A node that led after the start has cached what its first retention check read, and it may lead again.
    for node in [2, 3] {
        run.cluster.kill(&[node]);
        run.cluster.start(&[node]).await;
        run.converge().await;
    }
    run.lead_on_node_1().await;
    run.case("failover", Listing, async |run| {
        run.begin().await;
        run.append(2).await;
        run.cluster.kill(&[1]);
        run.append(1).await;
        sleep(SETTLE).await;
    }).await;
    run.case("start and catch up", Start, async |run| {
        run.cluster.start(&[1]).await;
        run.cluster.kill(&[3]);
        run.append(8).await;
        run.cluster.stop().await;
        run.cluster.start(&[1, 2]).await;
        run.lead_on_node_1().await;
        run.begin().await;
        run.cluster.start(&[3]).await;
        run.converge().await;
    }).await;
    run.case("start and truncate", Start, async |run| {
        run.cluster.kill(&[2, 3]);
        let lost = run.logs.iter().map(|log| run.cluster.try_call(log.append(&run.cluster, SMALL)));
        assert!(join_all(lost).await.iter().all(Result::is_err));
        run.cluster.kill(&[1]);
        run.cluster.start(&[2, 3]).await;
        run.append(1).await;
        run.begin().await;
        run.cluster.start(&[1]).await;
        run.converge().await;
    }).await;

    run.restart().await;
    run.each("trim by time", Listing, async |cluster, log| {
        let Written { offset, server_us, .. } = log.batches[first];
        let before = Some(v1::Position { at: Some(At::TimestampUs(server_us)) });
        let trim = request!(TrimPartitionRequest { topic: log.topic.into(), partition: log.partition, before: before });
        assert_eq!(cluster.call(trim).await.start_offset, offset);
        sleep(SETTLE / 2).await;
    }).await;
    run.each("max timestamp after a trim", Indexes, async |cluster, log| {
        assert!(list_offset(cluster, log, MAX_TIMESTAMP).await >= log.batches[recent].offset as i64);
    }).await;

    // Their internal topics make each start slower, so they come last.
    run.add_readers(old).await;
    run.restart().await;
    run.case("health, DescribeLogDirs, a scrape", Nothing, async |Run { cluster, .. }| {
        cluster.call(v1::GetStatusRequest::default()).await;
        cluster.call(v1::GetReplicationStatusRequest::default()).await;
        cluster.call(request!(CanStopRequest { node_ids: vec![1] })).await;
        let dirs = cluster.kafka(2, &DescribeLogDirsRequest::default().with_topics(None)).await;
        assert!(dirs.results[0].topics.len() >= TOPICS.len());
        assert!(cluster.nodes().all(|node| node.core().metrics().encode().unwrap().contains("tiered")));
    }).await;
    run.case("group lag", Nothing, async |run| {
        let group = run.cluster.call(request!(DescribeGroupRequest { group: "readers".into() })).await;
        assert_eq!(group.partitions.iter().filter(|one| one.lag_messages > Some(0)).count(), run.logs.len());
    }).await;
    run.topics("describe a queue", Nothing, async |cluster, topic| {
        let queue = cluster.call(request!(DescribeQueueRequest { group: topic.into() })).await;
        assert!(queue.partitions[0].backlog > Some(0));
    }).await;
    run.topics("receive from a queue", ReadAhead, async |cluster, topic| {
        let worker = request!(QueueWorker { group: topic.into(), member_id: "worker".into(), topics: vec![topic.into()] });
        cluster.call(request!(JoinQueueRequest { worker: Some(worker.clone()) })).await;
        let receive = request!(ReceiveRequest { worker: Some(worker.clone()), max_messages: 1, max_bytes: BATCH_BYTES, max_wait_ms: 4000 });
        assert_eq!(cluster.call(receive).await.messages.len(), 1);
        cluster.call(request!(LeaveQueueRequest { worker: Some(worker) })).await;
    }).await;
    run.case("an idle minute, with retention", FirstRetention, async |_| sleep(Duration::from_secs(60)).await).await;
    // A node expires nothing in its first minute.
    run.each("retention expires a segment", Listing, async |cluster, log| {
        if log.partition == 0 {
            let age_us = cluster.outside.now_micros() - log.batches[shape.expiring()].server_us;
            retain(cluster, log.topic, &(age_us / 1000 - PAUSE.as_millis() as u64 / 2).to_string()).await;
            sleep(SETTLE).await;
            retain(cluster, log.topic, "7d").await;
            let start = cluster.describe(log.topic).await[0].start_offset;
            assert!((log.batches[first].offset + 1..log.batches[old].offset).contains(&start), "{} starts at {start}", log.topic);
        }
    }).await;
    run.case("fill and close a segment", WithSegment, async |run| {
        for log in &run.logs {
            for _ in 0..shape.segment_batches / 2 {
                run.cluster.call(log.append(&run.cluster, LARGE)).await;
            }
        }
        sleep(SETTLE).await;
    }).await;
    run.costs
}

struct Run {
    cluster: Cluster,
    logs: Vec<Log>,
    costs: Costs,
}

impl Run {
    /// Empties every cache. The cases between two restarts depend on different ones, except for the open file, which each visit replaces.
    async fn restart(&mut self) {
        self.cluster.stop().await;
        self.start().await;
        self.cluster.meter.take();
    }

    /// A case that visits each partition. One that may load indexes is repeated, and then may not.
    async fn each(&mut self, name: &str, may_grow: MayGrow, visit: impl AsyncFn(&Cluster, &Log)) {
        let action = async |run: &mut Self| {
            for log in &run.logs {
                visit(&run.cluster, log).await;
            }
        };
        self.case(name, may_grow, &action).await;
        if may_grow == Indexes {
            let name = format!("{name}, again");
            self.case(&name, Nothing, &action).await;
        }
    }

    async fn topics(&mut self, name: &str, may_grow: MayGrow, visit: impl AsyncFn(&Cluster, &str)) {
        self.each(name, may_grow, async |cluster, log| {
            if log.partition == 0 {
                visit(cluster, log.topic).await;
            }
        })
        .await;
    }

    async fn case(&mut self, name: &str, grows: MayGrow, action: impl AsyncFnOnce(&mut Self)) {
        Box::pin(action(self)).await;
        sleep(READ_AHEAD).await;
        let mut cost = crate::Cost::new();
        for ((place, kind, unit), amount) in self.cluster.meter.take() {
            let is_there = |log: &&Log| place == Place::RaftGroup(log.raft_group);
            let owner = match (self.logs.iter().find(is_there), place) {
                (Some(log), _) => log.topic,
                (_, Place::Bucket) => "tiered",
                (_, Place::RaftGroup(_)) => crate::INTERNAL,
                (_, Place::Node) => crate::NODE,
            };
            *cost.entry((owner, kind, unit)).or_default() += amount;
        }
        self.costs.push((name.to_owned(), grows, cost));
    }

    /// Forgets what the case has cost so far.
    async fn begin(&self) {
        sleep(SETTLE).await;
        self.cluster.meter.take();
    }

    async fn start(&mut self) {
        self.cluster.start(&NODES).await;
        self.lead_on_node_1().await;
        sleep(SETTLE).await;
    }

    /// So that all partitions compete for one node's caches.
    async fn lead_on_node_1(&self) {
        let groups = self.cluster.nodes().next().unwrap().raft_groups();
        let transfers = self.logs.iter().map(async |log| {
            let transfer = request!(TransferLeaderRequest {
                topic: log.topic.into(),
                partition: log.partition,
                to_node: 1
            });
            until("node 1 leads", async || match groups.get(log.raft_group) {
                Some(replica) if replica.is_leader() => Ok(()),
                _ => Err(self.cluster.try_call(transfer.clone()).await),
            })
            .await;
        });
        join_all(transfers).await;
    }

    async fn append(&self, batches: usize) {
        for log in self.logs.iter().cycle().take(batches * self.logs.len()) {
            self.cluster.call(log.append(&self.cluster, SMALL)).await;
        }
    }

    async fn converge(&self) {
        for log in &self.logs {
            until("the replicas catch up", async || {
                let replicas = self.cluster.nodes().map(|node| node.raft_groups());
                let replicas = replicas.map(|groups| groups.get(log.raft_group));
                let ends = Vec::from_iter(replicas.map(|one| Some(one?.commit_offset())));
                let are_equal = ends.iter().all(|end| *end == ends[0]);
                are_equal.then_some(()).ok_or(ends)
            })
            .await;
        }
    }

    /// A consumer group, and a delayed queue on each topic, which all stand at `batch`.
    #[rustfmt::skip]
    async fn add_readers(&self, batch: usize) {
        for log in self.logs.iter().filter(|log| log.partition == 0) {
            let (topic, to) = (log.topic, Some(v1::Position { at: Some(At::Offset(log.batches[batch].offset)) }));
            self.cluster.call(request!(SeekGroupRequest { group: "readers".into(), topic: topic.into(), to: to })).await;
            let settings = Some(request!(QueueSettings { delay_ms: Some(1000) }));
            self.cluster.call(request!(ConfigureQueueRequest { group: topic.into(), settings: settings })).await;
            self.cluster.call(request!(ResetQueueRequest { group: topic.into(), topic: topic.into(), to: to })).await;
        }
    }
}

fn name(log: &Log) -> TopicName {
    TopicName(log.topic.into())
}

async fn poll(cluster: &Cluster, log: &Log, at: At, isolation: v1::Isolation) -> v1::PollResponse {
    let poll = v1::PollRequest {
        topic: log.topic.into(),
        partition: log.partition,
        position: Some(v1::Position { at: Some(at) }),
        max_bytes: BATCH_BYTES,
        isolation: isolation.into(),
        gaps: true,
        ..Default::default()
    };
    let reply = cluster.call(poll).await;
    assert!(!reply.batches.is_empty(), "{} at {at:?}", log.topic);
    reply
}

/// One request for all partitions, and again for those that it did not serve.
async fn fetch(run: &Run, batch: usize) {
    let mut left = Vec::from_iter(&run.logs);
    for _ in 0..=run.logs.len() {
        let topics = left.chunk_by(|a, b| a.topic == b.topic).map(|logs| {
            let wanted = logs.iter().map(|log| {
                FetchPartition::default()
                    .with_partition(log.partition as i32)
                    .with_fetch_offset(log.batches[batch].offset as i64)
                    .with_partition_max_bytes(2 * BATCH_BYTES as i32)
            });
            let topic = FetchTopic::default().with_topic(name(logs[0]));
            topic.with_partitions(wanted.collect())
        });
        let request = FetchRequest::default().with_topics(topics.collect());
        let request = request.with_isolation_level(1).with_min_bytes(1);
        let reply = run.cluster.kafka(12, &request.with_max_wait_ms(1000)).await;
        let mut replies = reply.responses.iter().flat_map(|topic| &topic.partitions);
        left.retain(|_| replies.next().unwrap().records.as_deref() == Some(&[]));
        if left.is_empty() {
            return;
        }
    }
    panic!("no records from {}", left[0].topic);
}

async fn list_offset(cluster: &Cluster, log: &Log, timestamp: i64) -> i64 {
    let wanted = ListOffsetsPartition::default().with_partition_index(log.partition as i32);
    let topic = ListOffsetsTopic::default().with_name(name(log));
    let topic = topic.with_partitions(vec![wanted.with_timestamp(timestamp)]);
    let request = ListOffsetsRequest::default().with_topics(vec![topic]);
    cluster.kafka(7, &request).await.topics[0].partitions[0].offset
}

async fn retain(cluster: &Cluster, topic: &str, time: &str) {
    let update = v1::UpdateTopicRequest {
        name: topic.into(),
        set: logs::settings(&[("retention_ms", time)]),
        accept_deletion: true,
        ..Default::default()
    };
    cluster.call(update).await;
}
