//! Members of a consumer group that reads all topics (I13): the classic protocol, and what both protocols share.

mod consumer_protocol;
mod tenure;

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, GroupId, HeartbeatRequest,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, OffsetCommitRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};

use super::client::{Client, Key};
use super::consumer::Cursor;
use super::transfers::move_coordinators;
use super::{text, topic_name, unexpected};
use crate::check::Partition;
use crate::check::groups::CommitOutcome;
use crate::history::note;
use crate::workload::{Actor, sleep};
use crate::world::{Millis, now};
use tenure::Tenure;

const GROUP: &str = "classic";
const COORDINATOR: Key = Key::Group(GROUP);
pub const SESSION_TIMEOUT_MS: i32 = 1500;
const REBALANCE_TIMEOUT_MS: i32 = 1000;
/// Long enough to lose the membership.
const STALL: Millis = 3500;

/// What the members of the group speak.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Classic,
    Consumer,
    /// Either, chosen at each restart, so that the group is converted back and forth.
    Mixed,
}

struct Member<'a> {
    actor: &'a Actor,
    client: Client<'a>,
    /// It restarts, and it stalls, in one of this many turns.
    restart_odds: u64,
    stall_odds: u64,
    /// Empty after a restart.
    id: StrBytes,
    instance_id: Option<StrBytes>,
    /// In the consumer protocol, the member epoch.
    generation: i32,
    tenure: Tenure,
}

pub async fn member(actor: &Actor, protocol: Protocol) {
    // A restart moves fewer partitions in the consumer protocol.
    let (restart_odds, stall_odds) = match protocol {
        Protocol::Classic => (30, 12),
        Protocol::Consumer | Protocol::Mixed => (12, 25),
    };
    futures_util::join!(
        consume(actor, protocol, restart_odds, stall_odds),
        move_coordinators(actor, &[COORDINATOR])
    );
}

pub(crate) async fn lasting_member(actor: &Actor, protocol: Protocol, stalls: bool) {
    const NEVER: u64 = u64::MAX;
    consume(actor, protocol, NEVER, if stalls { 3 } else { NEVER }).await;
}

/// Joins, reads and commits. Now and then it stalls, leaves, or restarts without leaving.
async fn consume(actor: &Actor, protocol: Protocol, restart_odds: u64, stall_odds: u64) {
    actor.model().group.is_classic = protocol == Protocol::Classic;
    let client = Client::new(actor);
    let mut member = Member {
        actor,
        tenure: Tenure::begin(&client),
        client,
        restart_odds,
        stall_odds,
        id: StrBytes::default(),
        instance_id: actor.rng.one_in(3).then(|| actor.to_string().into()),
        generation: -1,
    };
    let mut is_classic = protocol == Protocol::Classic;
    loop {
        sleep(actor.rng.within(1..200)).await;
        if protocol == Protocol::Mixed && member.id.is_empty() {
            is_classic = actor.rng.one_in(2);
        }
        if member.id.is_empty() {
            member.tenure = Tenure::begin(&member.client);
        }
        let ended = match is_classic {
            true => member.session().await,
            false => member.consumer_session().await,
        };
        if let Err(error) = ended {
            member.check_retriable(error, protocol);
        }
        match ended {
            Err(RebalanceInProgress | IllegalGeneration | MemberIdRequired) if is_classic => {}
            // After its session has ended, the group may be gone or classic.
            Err(FencedMemberEpoch | UnknownMemberId | GroupIdNotFound) if !is_classic => {}
            Ok(()) | Err(UnknownMemberId | FencedInstanceId) => member.id = StrBytes::default(),
            // A crashed predecessor's session has not ended.
            Err(UnreleasedInstanceId) if member.instance_id.is_some() => {
                member.id = StrBytes::default();
            }
            Err(error) => unexpected(actor, "a request of a group member", error),
        }
    }
}

/// Version 0 of a message of the consumer protocol.
pub(super) fn encode(message: &impl Encodable) -> Bytes {
    let mut bytes = vec![0_u8, 0];
    message.encode(&mut bytes, 0).expect("fields of version 0");
    bytes.into()
}

/// A static member keeps its assignment under a new member id.
fn name(id: &StrBytes, instance_id: Option<&StrBytes>) -> String {
    instance_id.unwrap_or(id).to_string()
}

impl Member<'_> {
    /// One generation. It ends with `Ok` if the consumer closes or crashes.
    async fn session(&mut self) -> Result<(), ResponseError> {
        let (actor, rng) = (self.actor, &self.actor.rng);
        let joined = self.join().await?;
        let mut cursors = Vec::new();
        for partition in self.sync(&joined).await? {
            cursors.push(self.resume(partition).await);
        }
        while self.stays() {
            self.work(&mut cursors).await?;
            if let Err(error) = self.heartbeat().await {
                if error == RebalanceInProgress {
                    self.commit(&cursors).await?;
                }
                return Err(error);
            }
        }
        if rng.one_in(2) {
            self.commit(&cursors).await?;
            self.leave().await?;
        }
        note!("{actor} ends its membership");
        Ok(())
    }

    /// A member that keeps its timeouts keeps its partitions (I38).
    fn check_retriable(&self, error: ResponseError, protocol: Protocol) {
        let is_loss = match error {
            UnknownMemberId => true,
            // A conversion of the group changes generations and epochs.
            IllegalGeneration | FencedMemberEpoch => protocol != Protocol::Mixed,
            // An unanswered join may replace a static member at any time.
            FencedInstanceId => self.client.connections.unanswered == 0,
            _ => false,
        };
        if is_loss && self.tenure.is_safe(&self.client) {
            self.actor.unexplained("a request of a group member", error);
        }
    }

    fn stays(&self) -> bool {
        self.actor.is_over() || !self.actor.rng.one_in(self.restart_odds)
    }

    /// What it does between two heartbeats.
    async fn work(&mut self, cursors: &mut [Cursor]) -> Result<(), ResponseError> {
        let (actor, rng) = (self.actor, &self.actor.rng);
        self.poll(cursors).await;
        let stalls = !actor.is_over() && rng.one_in(self.stall_odds);
        if stalls {
            note!("{actor} stalls");
            sleep(STALL).await;
        }
        if stalls || rng.one_in(3) {
            self.commit(cursors).await?;
        }
        Ok(())
    }

    async fn join(&mut self) -> Result<JoinGroupResponse, ResponseError> {
        let partitions = self.actor.partitions();
        let mut topics: Vec<_> = partitions.iter().map(|one| text(&one.topic)).collect();
        topics.dedup();
        let subscription = ConsumerProtocolSubscription::default().with_topics(topics);
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("random"))
            .with_metadata(encode(&subscription));
        let request = JoinGroupRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance_id.clone())
            .with_session_timeout_ms(SESSION_TIMEOUT_MS)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        let answer = self
            .client
            .ask_coordinator(COORDINATOR, &request, |response| response.error_code)
            .await;
        if matches!(answer.error, None | Some(MemberIdRequired)) {
            self.id = answer.response.member_id.clone();
        }
        answer.error.map_or(Ok(()), Err)?;
        self.generation = answer.response.generation_id;
        self.tenure.is_member = true;
        note!("{} joined generation {}", self.actor, self.generation);
        self.actor.model().group.joined(self.generation);
        Ok(answer.response)
    }

    /// The group leader gives each partition to a random member.
    fn assign(&self, joined: &JoinGroupResponse) -> Vec<SyncGroupRequestAssignment> {
        if joined.leader != self.id || joined.skip_assignment {
            return Vec::new();
        }
        let (partitions, mut model) = (self.actor.partitions(), self.actor.model());
        let mut assignments = vec![ConsumerProtocolAssignment::default(); joined.members.len()];
        for partition in partitions {
            let owner = &mut assignments[self.actor.rng.index(joined.members.len())];
            owner.assigned_partitions.push(
                TopicPartition::default()
                    .with_topic(topic_name(&partition.topic))
                    .with_partitions(vec![partition.index as i32]),
            );
        }
        let members = joined.members.iter().zip(&assignments);
        let assignments = members.map(|(member, assignment)| {
            let name = name(&member.member_id, member.group_instance_id.as_ref());
            let bytes = encode(assignment);
            model.group.assigned(self.generation, name, bytes.clone());
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id.clone())
                .with_assignment(bytes)
        });
        assignments.collect()
    }

    async fn sync(&mut self, joined: &JoinGroupResponse) -> Result<Vec<Partition>, ResponseError> {
        let request = SyncGroupRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance_id.clone())
            .with_generation_id(self.generation)
            .with_protocol_type(joined.protocol_type.clone())
            .with_protocol_name(joined.protocol_name.clone())
            .with_assignments(self.assign(joined));
        let answer = self
            .client
            .ask_coordinator(COORDINATOR, &request, |response| response.error_code)
            .await;
        answer.error.map_or(Ok(()), Err)?;
        let (actor, mut bytes) = (self.actor, answer.response.assignment);
        let name = name(&self.id, self.instance_id.as_ref());
        actor
            .model()
            .group
            .synced(self.generation, name, bytes.clone());
        let version = bytes.get_i16();
        let assignment =
            ConsumerProtocolAssignment::decode(&mut bytes, version).expect("an assignment");
        let topics = assignment.assigned_partitions.iter();
        let partitions = topics.flat_map(|one| self.partitions(&one.topic, &one.partitions));
        Ok(partitions.collect())
    }

    fn partitions(&self, topic: &str, indexes: &[i32]) -> Vec<Partition> {
        let mut model = self.actor.model();
        let named = |index: &i32| model.log_named(topic, *index as u32).partition.clone();
        indexes.iter().map(named).collect()
    }

    async fn resume(&mut self, partition: Partition) -> Cursor {
        self.actor.model().group.took(&partition, &self.id);
        let due = self.actor.model().group.last_commit(&partition);
        let committed = self.client.committed_offset(GROUP, &partition).await;
        let (offset, epoch) = committed.as_ref().map_or((0, -1), |found| {
            (found.committed_offset as u64, found.committed_leader_epoch)
        });
        note!("{} {partition} resumes at {offset}", self.actor);
        let commit = committed.and_then(|found| found.metadata?.parse().ok());
        let model = self.actor.model();
        model.group.fetched(&partition, due, commit, offset);
        Cursor::new(partition, offset, epoch)
    }

    async fn poll(&mut self, cursors: &mut [Cursor]) {
        sleep(if cursors.is_empty() { 300 } else { 50 }).await;
        for cursor in cursors {
            let offsets = cursor.poll(&mut self.client).await;
            self.actor.log(&cursor.partition).delivered.extend(offsets);
        }
    }

    async fn heartbeat(&mut self) -> Result<(), ResponseError> {
        let sent = now();
        let request = HeartbeatRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance_id.clone())
            .with_generation_id(self.generation);
        let answer = self
            .client
            .ask_coordinator(COORDINATOR, &request, |response| response.error_code);
        answer.await.error.map_or(Ok(()), Err)?;
        self.tenure.settle(sent);
        Ok(())
    }

    /// Each offset's metadata is the commit's number in the model.
    async fn commit(&mut self, cursors: &[Cursor]) -> Result<(), ResponseError> {
        if cursors.is_empty() {
            return Ok(());
        }
        let offsets = cursors.iter().map(|one| (one.partition.id, one.offset));
        let offsets: BTreeMap<_, _> = offsets.collect();
        let (actor, generation) = (self.actor, self.generation);
        note!("{actor} commits {offsets:?} in generation {generation}");
        let commit = actor
            .model()
            .group
            .begin_commit(&self.id, generation, offsets);
        let topics = cursors.iter().map(|cursor| {
            let offset = OffsetCommitRequestPartition::default()
                .with_partition_index(cursor.partition.index as i32)
                .with_committed_offset(cursor.offset as i64)
                .with_committed_leader_epoch(cursor.epoch)
                .with_committed_metadata(Some(commit.to_string().into()));
            OffsetCommitRequestTopic::default()
                .with_name(topic_name(&cursor.partition.topic))
                .with_partitions(vec![offset])
        });
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance_id.clone())
            .with_generation_id_or_member_epoch(generation)
            .with_topics(topics.collect());
        let answer = self
            .client
            .ask_coordinator(COORDINATOR, &request, |response| {
                let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
                let mut codes = partitions.map(|partition| partition.error_code);
                codes.find(|code| *code != 0).unwrap_or(0)
            })
            .await;
        let outcome = CommitOutcome {
            is_accepted: answer.error.is_none(),
            is_repeated: answer.is_repeated,
        };
        actor.model().group.end_commit(commit, outcome);
        answer.error.map_or(Ok(()), Err)
    }

    async fn leave(&mut self) -> Result<(), ResponseError> {
        self.tenure.is_member = false;
        let member = MemberIdentity::default()
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance_id.clone());
        let request = LeaveGroupRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_members(vec![member]);
        let answer = self
            .client
            .ask_coordinator(COORDINATOR, &request, |response| response.error_code);
        answer.await.error.map_or(Ok(()), Err)
    }
}
