//! Reading a partition as Java's consumer does: fetches, checks for truncation after a leader change, and offset resets.

use std::collections::BTreeSet;

use imprint_cluster_tests::kafka_batches;
use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    BrokerId, FetchRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest,
};
use kafka_protocol::records::Record;

use super::client::{Client, Route};
use super::wire::Api;
use super::{topic_name, unexpected};
use crate::check::Invariant::{
    Atomicity, CommittedOnly, DenseOffsets, Integrity, RealTime, Sessions,
};
use crate::check::Partition;
use crate::history::{note, require, violated};
use crate::workload::Actor;
use crate::workload::tables::Progress;
use crate::world::Host;

/// The replica id in a consumer's requests.
const CONSUMER: BrokerId = BrokerId(-1);
/// The key of a control record: a version, and 0 for an abort.
const ABORT_MARKER: &[u8] = &[0, 0, 0, 0];

#[derive(Clone, Copy)]
pub enum Isolation {
    Uncommitted = 0,
    Committed = 1,
}

/// What ListOffsets is asked for.
#[derive(Clone, Copy)]
pub enum Bound {
    Earliest,
    Latest,
    /// The first record whose timestamp is at least this.
    Time(i64),
}

pub enum Fetched {
    /// They may begin before the requested offset.
    Records(Box<PartitionData>, Vec<Record>),
    OutOfRange,
}

/// Requests about one partition. Each returns `None` after a temporary failure.
impl Client<'_> {
    async fn ask_replica<R: Api>(
        &mut self,
        partition: &Partition,
        node: Host,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Option<R::Response> {
        if let Some(response) = self.connections.call(node, request).await {
            match ResponseError::try_from_code(code(&response)) {
                None => return Some(response),
                Some(
                    error @ (NotLeaderOrFollower
                    | LeaderNotAvailable
                    | ReplicaNotAvailable
                    | KafkaStorageError
                    | FencedLeaderEpoch
                    | UnknownLeaderEpoch
                    | OffsetNotAvailable
                    | UnknownTopicOrPartition),
                ) => note!(
                    "{} {partition} {} to {node}: {error:?}",
                    self.actor,
                    R::NAME
                ),
                Some(error) => unexpected(self.actor, R::NAME, error),
            }
        }
        self.forget_route(partition);
        None
    }

    /// From the leader, or now and then from any replica.
    pub async fn fetch(
        &mut self,
        partition: &Partition,
        route: &Route,
        offset: u64,
        isolation: Isolation,
    ) -> Option<Fetched> {
        let rng = &self.actor.rng;
        let node = rng.pick(&[route.leader, route.leader, rng.pick(&route.replicas)]);
        let wanted = FetchPartition::default()
            .with_partition(partition.index as i32)
            .with_current_leader_epoch(route.epoch)
            .with_fetch_offset(offset as i64)
            .with_partition_max_bytes(rng.pick(&[1, 12_000, 1 << 20, 1 << 20]));
        let topic = FetchTopic::default()
            .with_topic(topic_name(&partition.topic))
            .with_partitions(vec![wanted]);
        let request = FetchRequest::default()
            .with_isolation_level(isolation as i8)
            .with_min_bytes(rng.pick(&[1, 1, 5000]))
            .with_max_wait_ms(150)
            .with_topics(vec![topic]);
        let out_of_range = OffsetOutOfRange.code();
        let mut response = self
            .ask_replica(partition, node, &request, |response| {
                match response.responses[0].partitions[0].error_code {
                    code if code == out_of_range => 0,
                    code => code,
                }
            })
            .await?;
        let data = response.responses[0].partitions.remove(0);
        if data.error_code == out_of_range {
            return Some(Fetched::OutOfRange);
        }
        let batches = kafka_batches::decode(data.records.clone().unwrap_or_default())
            .unwrap_or_else(|error| violated!(Integrity, "{partition} on {node}: {error}"));
        let records = batches.into_iter().flat_map(|(_, batch)| batch.records);
        Some(Fetched::Records(Box::new(data), records.collect()))
    }

    /// One fetch from a compacted partition. Like KafkaJS, it moves only past records, never past an empty batch.
    pub(in crate::workload) async fn read_committed(
        &mut self,
        partition: &Partition,
        from: u64,
    ) -> Option<Progress> {
        let route = self.route(partition).await?;
        let fetch = self.fetch(partition, &route, from, Isolation::Committed);
        let Fetched::Records(data, records) = fetch.await? else {
            return Some(Progress::Trimmed(
                self.reset(partition, &route, from).await?,
            ));
        };
        let mut log = self.actor.log(partition);
        let next = log.fetched_compacted(from, &data, &records);
        let (witness, mut shown) = (format!("a fetch of {from}..{next}"), Vec::new());
        if next > from {
            log.claim_stable(next, Atomicity, &witness);
        }
        for (record, is_shown) in visibility(&data, &records) {
            let offset = record.offset as u64;
            if offset >= from {
                log.records().require_visibility(offset, is_shown, &witness);
                shown.extend(is_shown.then_some(offset));
            }
        }
        let end = data.last_stable_offset as u64;
        Some(Progress::Read { shown, next, end })
    }

    /// The position after a fetch at `offset` was out of range.
    async fn reset(&mut self, partition: &Partition, route: &Route, offset: u64) -> Option<u64> {
        let actor = self.actor;
        require!(
            Sessions,
            offset < actor.log(partition).trim_requested,
            "{partition}: offset {offset} is out of range for {actor}, but was not trimmed"
        );
        let start = self.list_offset(partition, route, Bound::Earliest).await?;
        note!("{actor} {partition} is reset from {offset} to {start}");
        actor.log(partition).claim_start(start);
        Some(start.max(offset))
    }

    pub async fn list_offset(
        &mut self,
        partition: &Partition,
        route: &Route,
        bound: Bound,
    ) -> Option<u64> {
        let wanted = ListOffsetsPartition::default()
            .with_partition_index(partition.index as i32)
            .with_current_leader_epoch(route.epoch)
            .with_timestamp(match bound {
                Bound::Earliest => -2,
                Bound::Latest => -1,
                Bound::Time(ms) => ms,
            });
        let topic = ListOffsetsTopic::default()
            .with_name(topic_name(&partition.topic))
            .with_partitions(vec![wanted]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(CONSUMER)
            .with_topics(vec![topic]);
        let response = self
            .ask_replica(partition, route.leader, &request, |response| {
                response.topics[0].partitions[0].error_code
            })
            .await?;
        Some(response.topics[0].partitions[0].offset as u64)
    }

    /// Searches for the timestamp of the record at `offset`, which a client has seen.
    pub async fn seek_record_time(&mut self, partition: &Partition, offset: u64) -> Option<()> {
        let (actor, route) = (self.actor, self.route(partition).await?);
        let time_ms = actor.log(partition).record_times()[offset as usize];
        let found = self
            .list_offset(partition, &route, Bound::Time(time_ms))
            .await?;
        note!(
            "{actor} {partition} has {time_ms} ms at offset {}",
            found as i64
        );
        let mut log = actor.log(partition);
        // -1 says that there is none.
        let is_found = found != u64::MAX;
        if is_found {
            log.claim_committed(found + 1, CommittedOnly);
        }
        let reaches = |offset: u64| log.record_times()[offset as usize] >= time_ms;
        let mut passed = log.trim_requested..if is_found { found } else { offset + 1 };
        require!(
            DenseOffsets,
            (!is_found || reaches(found)) && !passed.any(reaches),
            "{partition}: {} lists offset {} for the time {time_ms} of offset {offset}",
            route.leader,
            found as i64
        );
        Some(())
    }

    async fn end_of_epoch(
        &mut self,
        partition: &Partition,
        route: &Route,
        epoch: i32,
    ) -> Option<i64> {
        let wanted = OffsetForLeaderPartition::default()
            .with_partition(partition.index as i32)
            .with_current_leader_epoch(route.epoch)
            .with_leader_epoch(epoch);
        let topic = OffsetForLeaderTopic::default()
            .with_topic(topic_name(&partition.topic))
            .with_partitions(vec![wanted]);
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(CONSUMER)
            .with_topics(vec![topic]);
        let response = self
            .ask_replica(partition, route.leader, &request, |response| {
                response.topics[0].partitions[0].error_code
            })
            .await?;
        Some(response.topics[0].partitions[0].end_offset)
    }
}

/// The data records, each with whether the consumer's algorithm shows it: a producer's transactional records are hidden from the
/// first offset of an aborted transaction up to its next abort marker.
pub fn visibility<'a>(data: &PartitionData, records: &'a [Record]) -> Vec<(&'a Record, bool)> {
    let aborted = data.aborted_transactions.iter().flatten();
    let mut aborted: BTreeSet<_> = aborted
        .map(|one| (one.first_offset, one.producer_id.0))
        .collect();
    let (mut hidden, mut found) = (BTreeSet::new(), Vec::new());
    for record in records {
        let begun = aborted.extract_if(.., |(first, _)| *first <= record.offset);
        hidden.extend(begun.map(|(_, producer)| producer));
        if !record.control {
            let is_hidden = record.transactional && hidden.contains(&record.producer_id);
            found.push((record, !is_hidden));
        } else if record.key.as_deref() == Some(ABORT_MARKER) {
            hidden.remove(&record.producer_id);
        }
    }
    found
}

/// The position of a `read_uncommitted` consumer in a partition.
pub struct Cursor {
    pub partition: Partition,
    pub offset: u64,
    /// The leader epoch of the record before `offset`, or -1.
    pub epoch: i32,
    /// The leader epoch in which the position was last checked for truncation.
    validated_in: i32,
}

impl Cursor {
    pub fn new(partition: Partition, offset: u64, epoch: i32) -> Self {
        Self {
            partition,
            offset,
            epoch,
            validated_in: -1,
        }
    }

    /// Fetches once, and returns the offsets that it read.
    pub async fn poll(&mut self, client: &mut Client<'_>) -> Vec<u64> {
        let read = self.try_poll(client).await;
        if read.is_none() {
            client.back_off().await;
        }
        read.unwrap_or_default()
    }

    async fn try_poll(&mut self, client: &mut Client<'_>) -> Option<Vec<u64>> {
        let (actor, route) = (client.actor, client.route(&self.partition).await?);
        self.validate(client, &route).await?;
        let (partition, offset) = (&self.partition, self.offset);
        let fetch = client.fetch(partition, &route, offset, Isolation::Uncommitted);
        if let Fetched::Records(data, records) = fetch.await? {
            return Some(self.read(actor, &data, &records));
        }
        let start = client.reset(partition, &route, offset).await?;
        *self = Self::new(partition.clone(), start, -1);
        Some(Vec::new())
    }

    /// A consumer reads only committed records, so no leader may report that they were truncated.
    async fn validate(&mut self, client: &mut Client<'_>, route: &Route) -> Option<()> {
        let (partition, offset, epoch) = (&self.partition, self.offset, self.epoch);
        if route.epoch < epoch {
            client.forget_route(partition);
            return None;
        }
        if epoch >= 0 && self.validated_in != route.epoch {
            let end = client.end_of_epoch(partition, route, epoch).await?;
            require!(
                Sessions,
                end >= offset as i64,
                "{partition}: {} read up to {offset} in epoch {epoch}, which {} ends at {end}",
                client.actor,
                route.leader
            );
        }
        self.validated_in = route.epoch;
        Some(())
    }

    fn read(&mut self, actor: &Actor, data: &PartitionData, records: &[Record]) -> Vec<u64> {
        let (partition, from) = (&self.partition, self.offset);
        let (mut log, high_watermark) = (actor.log(partition), data.high_watermark as u64);
        log.claim_start(data.log_start_offset as u64);
        log.claim_committed(high_watermark, CommittedOnly);
        let is_compacted = log.is_compacted();
        if is_compacted {
            log.fetched_compacted(from, data, records);
        }
        for record in records.iter().skip_while(|one| (one.offset as u64) < from) {
            let (offset, epoch) = (record.offset as u64, record.partition_leader_epoch);
            require!(
                DenseOffsets,
                offset == self.offset || is_compacted,
                "{partition}: {actor} fetched {offset} in place of {}",
                self.offset
            );
            require!(
                CommittedOnly,
                offset < high_watermark,
                "{partition}: {actor} fetched {offset} above the high watermark {high_watermark}"
            );
            require!(
                Sessions,
                epoch >= self.epoch,
                "{partition}: the leader epoch falls from {} to {epoch} at offset {offset}",
                self.epoch
            );
            if !is_compacted {
                log.read_message(offset, record.value.as_deref().unwrap_or_default());
            }
            (self.offset, self.epoch) = (offset + 1, epoch);
        }
        if self.offset > from {
            note!("{actor} {partition} fetched {from}..{}", self.offset);
        }
        (from..self.offset).collect()
    }
}

/// Follows a partition for a while, from its start or its end, and then another.
pub async fn consume(actor: &Actor) {
    let mut client = Client::new(actor);
    while actor.next_turn(1..200).await {
        let partition = actor.any_partition();
        let Some(end) = latest(&mut client, &partition).await else {
            continue;
        };
        let offset = end.saturating_sub(actor.rng.pick(&[0, 2, 30]));
        let mut cursor = Cursor::new(partition, offset, -1);
        while !actor.rng.one_in(20) && actor.next_turn(1..100).await {
            cursor.poll(&mut client).await;
            match actor.rng.within(0..8) {
                0 | 1 => _ = latest(&mut client, &cursor.partition).await,
                // A seek with a leader epoch is checked for truncation too.
                2 => cursor = Cursor::new(cursor.partition, cursor.offset, cursor.epoch),
                _ => {}
            }
        }
    }
}

/// The end of the log is never below what a client has seen.
async fn latest(client: &mut Client<'_>, partition: &Partition) -> Option<u64> {
    let (actor, route) = (client.actor, client.route(partition).await?);
    let seen = actor.log(partition).seen;
    let end = client.list_offset(partition, &route, Bound::Latest).await?;
    actor.log(partition).claim_committed(end, CommittedOnly);
    require!(
        RealTime,
        end >= seen,
        "{partition}: {} lists the end {end}, which misses offsets below {seen}",
        route.leader
    );
    Some(end)
}
