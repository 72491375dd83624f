//! The clients of the mirrors while they copy.

use std::collections::BTreeMap;

use bytes::Buf;
use imprint_client::{
    BatchBuilder, BatchLimits, Message, PollOptions, Position, SeekGroup, SendOptions,
    TopicPartition, v1,
};
use imprint_cluster_tests::kafka_batches::decode;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, TopicName};

use super::log::Record;
use super::{APP, FRAGILE, INPUT, OUTPUT, Run, TOPICS, TRIAL};
use crate::check::Invariant::{
    MirrorGroups, MirrorHistory, MirrorKeeps, MirrorReadOnly, MirrorRecords,
};
use crate::history::{note, require, violated};
use crate::workload::kafka::Client;
use crate::workload::sleep;

pub type Records = BTreeMap<u64, Record>;

/// What a client tries to write to a mirror. The network may hold such a write until after the promotion.
pub const PROBE: &str = "probe";

impl Run {
    /// The start and the high watermark of each partition, from their leaders.
    pub async fn bounds(&self, topic: &str) -> Option<Vec<(u64, u64)>> {
        let (client, mut bounds) = (&self.actor.client, Vec::new());
        for one in client.offsets(topic, &[], None).await.ok()? {
            // A deposed leader may have answered.
            let options = PollOptions {
                linearizable: true,
                max_bytes: 1,
                ..PollOptions::default()
            };
            let polled = client
                .poll(topic, one.partition, Position::Last(0), options)
                .await
                .ok()?;
            bounds.push((polled.start_offset, polled.commit_offset));
        }
        Some(bounds)
    }

    /// One Kafka fetch from any replica: its records, and the next offset.
    pub async fn fetch(
        &self,
        client: &mut Client<'_>,
        (topic, index): (&str, usize),
        offset: u64,
    ) -> Option<(Records, u64)> {
        let partition = FetchPartition::default()
            .with_partition(index as i32)
            .with_fetch_offset(offset as i64)
            .with_partition_max_bytes(30_000);
        let wanted = FetchTopic::default()
            .with_topic(TopicName(topic.to_owned().into()))
            .with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_isolation_level(1)
            .with_topics(vec![wanted]);
        let data = client
            .ask_any(&request)
            .await?
            .responses
            .pop()?
            .partitions
            .pop()
            .filter(|data| data.error_code == 0)?;
        let batches = decode(data.records.unwrap_or_default()).unwrap_or_else(|error| {
            violated!(MirrorRecords, "{topic}/{index} at {offset}: {error}")
        });
        let (mut records, mut next) = (Records::new(), offset);
        for (bytes, set) in batches {
            next = (&bytes[..]).get_u64() + u64::from((&bytes[23..]).get_u32()) + 1;
            let append_time = (bytes[22] & 8 != 0).then(|| (&bytes[35..]).get_i64());
            let text = |bytes: Option<bytes::Bytes>| {
                bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            };
            for record in set
                .records
                .into_iter()
                .filter(|record| !record.control && record.offset as u64 >= offset)
            {
                let (key, value) = (text(record.key).unwrap_or_default(), text(record.value));
                records.insert(
                    record.offset as u64,
                    Record {
                        key,
                        value,
                        time_ms: append_time.unwrap_or(record.timestamp),
                    },
                );
            }
        }
        Some((records, next))
    }

    /// Each record was committed at the source, and none follows one that the source has lost. Returns whether one is lost.
    pub fn check_copied(
        &self,
        (topic, index): (&str, usize),
        records: &Records,
        mut has_lost: bool,
    ) -> bool {
        let source = self.source.borrow();
        let log = &source.topics[topic].logs[index];
        for (offset, record) in records {
            let is_lost = log.lost.contains(&(*offset, record.clone()));
            let theirs = log.committed.get(offset);
            require!(
                MirrorRecords,
                is_lost || theirs == Some(record),
                "{topic}/{index} has {record:?} at {offset}, the source {theirs:?}"
            );
            require!(
                MirrorHistory,
                is_lost || !has_lost,
                "{topic}/{index} goes on with another history at {offset}"
            );
            has_lost |= is_lost;
        }
        has_lost
    }

    /// Follows every partition, and notes how far each has come.
    pub async fn read(&self) {
        let mut client = Client::new(&self.actor);
        loop {
            sleep(self.actor.rng.within(20..120)).await;
            let topic = self.actor.rng.pick(&TOPICS);
            let Some(bounds) = self.bounds(topic).await else {
                continue;
            };
            let index = self.actor.rng.index(bounds.len());
            let (start, source_start) = (
                bounds[index].0,
                self.source.borrow().topics[topic].logs[index].start,
            );
            require!(
                MirrorKeeps,
                start <= source_start,
                "{topic}/{index} starts at {start}, the source at {source_start}"
            );
            let from = self
                .seen
                .borrow()
                .get(&(topic, index))
                .map_or(start, |seen| start.max(*seen));
            if let Some((records, next)) = self.fetch(&mut client, (topic, index), from).await {
                self.check_copied((topic, index), &records, false);
                self.seen.borrow_mut().insert((topic, index), next);
            }
        }
    }

    pub async fn committed(&self, group: &str) -> Option<u64> {
        let offsets = self
            .actor
            .client
            .groups()
            .committed(group, &[TopicPartition::new(INPUT, 0)])
            .await
            .ok()?;
        Some(offsets.first()?.next_offset)
    }

    /// The application could fail over at any time, and another group has had a trial run here.
    pub async fn watch_groups(&self) {
        let (mut covered_from, mut trial) = (None, None);
        loop {
            sleep(self.actor.rng.within(50..300)).await;
            let Some(from) = covered_from else {
                let mirrors = self.mirrors().await.unwrap_or_default();
                if [INPUT, OUTPUT, FRAGILE].iter().all(|topic| {
                    mirrors
                        .get(*topic)
                        .is_some_and(|one| one.state() == v1::MirrorState::Mirroring)
                }) {
                    note!("the checkpoints cover the application");
                    self.may_change.set(true);
                    covered_from = Some(self.source.borrow().offsets[&(APP, INPUT, 0)]);
                }
                continue;
            };
            let (Some(before), Some(offset)) =
                (self.bounds(INPUT).await, self.committed(APP).await)
            else {
                continue;
            };
            let (Some(input), Some(output)) = (self.bounds(INPUT).await, self.bounds(OUTPUT).await)
            else {
                continue;
            };
            require!(
                MirrorGroups,
                (before[0].0..=input[0].1).contains(&offset),
                "the group is at {offset}, and its input from {} to {}",
                before[0].0,
                input[0].1
            );
            let written = self
                .outputs
                .borrow()
                .get(&offset)
                .copied()
                .filter(|_| offset > from)
                .unwrap_or(0);
            require!(
                MirrorGroups,
                output[0].1 >= written,
                "the group at {offset} has written its output up to {written}, and the mirror has {}",
                output[0].1
            );
            match (trial, self.committed(TRIAL).await) {
                (Some(own), Some(now)) => require!(
                    MirrorGroups,
                    own == now,
                    "a copy has replaced the local commit {own} by {now}"
                ),
                (None, _) => {
                    let seek = SeekGroup {
                        group: TRIAL.into(),
                        topic: INPUT.into(),
                        partitions: vec![0],
                        to: Position::Offset(offset),
                        dry_run: false,
                    };
                    let results = self
                        .actor
                        .client
                        .groups()
                        .seek(seek)
                        .await
                        .unwrap_or_default();
                    trial = results
                        .first()
                        .filter(|result| result.reason.is_empty())
                        .map(|result| result.next_offset);
                    // An attempt that has failed may still be applied.
                    trial = trial.filter(|_| !self.has_unknown_seek.get());
                    self.has_unknown_seek.set(trial.is_none());
                }
                _ => {}
            }
        }
    }

    pub async fn try_to_write(&self) {
        loop {
            sleep(self.actor.rng.within(100..900)).await;
            let (mut batch, topic) = (
                BatchBuilder::new(BatchLimits::default()),
                self.actor.rng.pick(&TOPICS),
            );
            let message = Message {
                payload: PROBE.as_bytes(),
                ..Message::default()
            };
            batch.push(message).expect("within the limits");
            let sent = self
                .actor
                .client
                .send(
                    topic,
                    0,
                    &batch.build().expect("it has a message"),
                    SendOptions::default(),
                )
                .await;
            require!(
                MirrorReadOnly,
                sent.is_err(),
                "a client has written to {topic}"
            );
        }
    }
}
