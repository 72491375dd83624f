//! A share consumer (KIP-932). It has one share session at a time, with one of its assigned partitions.

use std::collections::BTreeMap;

use imprint_cluster_tests::deliveries::{Action, Answer};
use imprint_cluster_tests::kafka_batches;
use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::share_acknowledge_request::{
    self, AcknowledgePartition, AcknowledgeTopic,
};
use kafka_protocol::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic,
};
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::share_group_heartbeat_response::TopicPartitions;
use kafka_protocol::messages::{
    GroupId, ShareAcknowledgeRequest, ShareFetchRequest, ShareGroupHeartbeatRequest,
};

use super::client::{Client, Key};
use super::{text, topic_name, unexpected};
use crate::check::Invariant::{Integrity, QueueDeliveries};
use crate::check::Partition;
use crate::check::queue::{GROUP, Pending};
use crate::history::{note, violated};
use crate::workload::{Actor, sleep};
use crate::world::{Host, Millis, now};

// Epochs with a meaning of their own, of a member and of a session.
const OPEN: i32 = 0;
const CLOSE: i32 = -1;
/// A `ShareAcquireMode`.
const RECORD_LIMIT: i8 = 1;

/// The acknowledgements of one request.
#[derive(Default)]
struct Acks {
    actions: BTreeMap<u64, Action>,
    pending: Vec<Pending>,
}

struct Member<'a> {
    client: Client<'a>,
    id: String,
    epoch: i32,
    assigned: Vec<TopicPartitions>,
    lock: Millis,
}

struct Session<'a, 'b> {
    member: &'b mut Member<'a>,
    leader: Host,
    topic: TopicPartitions,
    partition: Partition,
    epoch: i32,
}

pub async fn consume(actor: &Actor, lock: Millis) {
    let mut member = Member {
        client: Client::new(actor),
        id: format!("{actor}-kafka"),
        epoch: OPEN,
        assigned: Vec::new(),
        lock,
    };
    // Its locks end with its connection.
    actor.model().queue.may_leave(&member.id);
    loop {
        actor.next_turn(1..200).await;
        actor.await_reset().await;
        member.heartbeat().await;
        if let Some(session) = member.session().await {
            session.run().await;
        }
    }
}

impl<'a> Member<'a> {
    async fn heartbeat(&mut self) {
        let actor = self.client.actor;
        let topics = Vec::from_iter(actor.topics().iter().map(|name| topic_name(name)));
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(text(&self.id))
            .with_member_epoch(self.epoch)
            .with_subscribed_topic_names(Some(topics));
        let answer = self
            .client
            .ask_coordinator(Key::Group(GROUP), &request, |response| response.error_code)
            .await;
        match answer.error {
            None => self.epoch = answer.response.member_epoch,
            Some(FencedMemberEpoch | UnknownMemberId) => self.epoch = OPEN,
            Some(error) => unexpected(actor, "ShareGroupHeartbeat", error),
        }
        if let Some(assignment) = answer.response.assignment {
            self.assigned = assignment.topic_partitions;
        }
    }

    /// `None` if the partition that it picks is not its own.
    async fn session(&mut self) -> Option<Session<'a, '_>> {
        let partition = self.client.actor.any_partition();
        let route = self.client.route(&partition).await?;
        let topic = self.assigned.iter().find(|topic| {
            topic.topic_id.as_u128() == route.topic_id
                && topic.partitions.contains(&(partition.index as i32))
        })?;
        Some(Session {
            topic: topic.clone(),
            member: self,
            leader: route.leader,
            partition,
            epoch: OPEN,
        })
    }
}

fn batches(acks: &Acks) -> impl Iterator<Item = (i64, Vec<i8>)> {
    acks.actions.iter().map(|(offset, action)| {
        let code = match action {
            Action::Accept => 1,
            Action::Release => 2,
            Action::Reject => 3,
            Action::Renew => 4,
        };
        (*offset as i64, vec![code])
    })
}

impl Session<'_, '_> {
    /// After a failure, or in place of a close, the connection is dropped.
    async fn run(mut self) {
        if self.work().await.is_none() {
            let actor = self.member.client.actor;
            actor.model().queue.reply_lost(&self.partition);
            self.member.client.forget_route(&self.partition);
            self.member.client.connections.close_all();
        }
    }

    async fn work(&mut self) -> Option<()> {
        let (actor, mut acks) = (self.member.client.actor, Acks::default());
        while !actor.rng.one_in(8) {
            let offsets = self.fetch(acks).await?;
            if actor.misbehaves(20) {
                return None;
            }
            if actor.misbehaves(15) {
                sleep(self.member.lock / 2).await;
                let renewal = self.begin(vec![offsets.clone()], || Action::Renew);
                self.acknowledge(renewal).await?;
            }
            if actor.misbehaves(15) {
                sleep(self.member.lock + 200).await;
            }
            actor.rest().await;
            acks = self.begin(actor.deal(offsets), || actor.verdict());
            if actor.rng.one_in(2) && !acks.actions.is_empty() {
                self.acknowledge(std::mem::take(&mut acks)).await?;
            }
        }
        if self.epoch != OPEN {
            self.epoch = CLOSE;
            self.acknowledge(acks).await?;
        }
        Some(())
    }

    fn begin(&self, heaps: Vec<Vec<u64>>, action: impl Fn() -> Action) -> Acks {
        let (actor, mut acks) = (self.member.client.actor, Acks::default());
        for heap in heaps.into_iter().filter(|heap| !heap.is_empty()) {
            let (action, queue) = (action(), &mut actor.model().queue);
            acks.pending
                .push(queue.acknowledging(&self.member.id, &self.partition, &heap, action));
            acks.actions
                .extend(heap.into_iter().map(|offset| (offset, action)));
        }
        acks
    }

    /// `None` after an error from which a real client recovers.
    fn check(&self, request: &str, code: i16) -> Option<()> {
        let Some(error) = ResponseError::try_from_code(code) else {
            return Some(());
        };
        note!("{} {request} to {}: {error:?}", self.member.id, self.leader);
        if !error.is_retriable() {
            unexpected(self.member.client.actor, request, error);
        }
        None
    }

    fn answered(&self, acks: Acks, code: i16) {
        let answer = match code == InvalidRecordState.code() {
            true => Answer::NotHeld,
            false => self
                .check("an acknowledgement", code)
                .map_or(Answer::Unknown, |()| Answer::Confirmed),
        };
        for ack in acks.pending {
            self.member.client.actor.model().queue.answered(ack, answer);
        }
    }

    fn next_epoch(&mut self) -> i32 {
        self.epoch += 1;
        self.epoch - 1
    }

    /// Returns the acquired offsets.
    async fn fetch(&mut self, mut acks: Acks) -> Option<Vec<u64>> {
        if self.member.client.actor.await_reset().await {
            // They would bring the node the new queue before it plans a claim.
            acks = Acks::default();
        }
        let (actor, asked_at) = (self.member.client.actor, now());
        let batch = |(offset, types)| {
            AcknowledgementBatch::default()
                .with_first_offset(offset)
                .with_last_offset(offset)
                .with_acknowledge_types(types)
        };
        let partition = FetchPartition::default()
            .with_partition_index(self.partition.index as i32)
            .with_acknowledgement_batches(batches(&acks).map(batch).collect());
        let topic = FetchTopic::default()
            .with_topic_id(self.topic.topic_id)
            .with_partitions(vec![partition]);
        let records = actor.messages_to_take() as i32;
        let request = ShareFetchRequest::default()
            .with_group_id(Some(GroupId(text(GROUP))))
            .with_member_id(Some(text(&self.member.id)))
            .with_share_session_epoch(self.next_epoch())
            .with_max_wait_ms(actor.max_wait() as i32)
            .with_min_bytes(1)
            .with_max_bytes(actor.rng.pick(&[1, 20_000, 1 << 20]))
            .with_max_records(records)
            .with_batch_size(records)
            .with_share_acquire_mode(actor.rng.pick(&[0, RECORD_LIMIT]))
            .with_topics(vec![topic]);
        let connections = &mut self.member.client.connections;
        let response = connections.call(self.leader, &request).await?;
        self.check("ShareFetch", response.error_code)?;
        let mut answers = response.responses.iter().flat_map(|one| &one.partitions);
        let Some(data) = answers.next() else {
            return Some(Vec::new());
        };
        self.answered(acks, data.acknowledge_error_code);
        self.check("ShareFetch", data.error_code)?;
        Some(self.received(data, asked_at))
    }

    fn received(&self, data: &PartitionData, asked_at: Millis) -> Vec<u64> {
        let (member, partition) = (&*self.member.id, &self.partition);
        let batches = kafka_batches::decode(data.records.clone().unwrap_or_default())
            .unwrap_or_else(|error| violated!(Integrity, "{partition}: {error}"));
        let records = batches.into_iter().flat_map(|(_, batch)| batch.records);
        let records = BTreeMap::from_iter(records.map(|record| (record.offset, record)));
        let mut offsets = Vec::new();
        for acquired in &data.acquired_records {
            for offset in acquired.first_offset..=acquired.last_offset {
                let Some(record) = records.get(&offset) else {
                    violated!(
                        QueueDeliveries,
                        "{partition}: {member} acquires offset {offset} without its record"
                    );
                };
                let value = record.value.as_deref().unwrap_or_default();
                let is_known = self.member.client.actor.received(
                    (member, asked_at),
                    (partition, offset as u64),
                    (record.key.as_deref(), value),
                    acquired.delivery_count as u32,
                );
                offsets.extend(is_known.then_some(offset as u64));
            }
        }
        offsets
    }

    async fn acknowledge(&mut self, acks: Acks) -> Option<()> {
        let batch = |(offset, types)| {
            share_acknowledge_request::AcknowledgementBatch::default()
                .with_first_offset(offset)
                .with_last_offset(offset)
                .with_acknowledge_types(types)
        };
        let partition = AcknowledgePartition::default()
            .with_partition_index(self.partition.index as i32)
            .with_acknowledgement_batches(batches(&acks).map(batch).collect());
        let topic = AcknowledgeTopic::default()
            .with_topic_id(self.topic.topic_id)
            .with_partitions(vec![partition]);
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(GroupId(text(GROUP))))
            .with_member_id(Some(text(&self.member.id)))
            .with_share_session_epoch(self.next_epoch())
            .with_is_renew_ack(acks.actions.values().any(|one| *one == Action::Renew))
            .with_topics(vec![topic]);
        let connections = &mut self.member.client.connections;
        let response = connections.call(self.leader, &request).await?;
        self.check("ShareAcknowledge", response.error_code)?;
        let mut answers = response.responses.iter().flat_map(|one| &one.partitions);
        if let Some(data) = answers.next() {
            self.answered(acks, data.error_code);
        }
        Some(())
    }
}
