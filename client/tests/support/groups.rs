//! A coordinator that gives each member what the test says, and writes down what it hears.

use super::{Service, refusal};
use imprint_client::v1;
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::{Code, Request, Response, Status};
use v1::group_service_server::GroupService;

/// What the coordinator of every group knows.
#[derive(Default)]
pub struct Coordinator {
    pub members: BTreeMap<String, Member>,
    /// Gets every partition of the share as soon as somebody joins.
    pub share_for_all: Vec<u32>,
    pub generation: u64,
    /// Next offset and metadata, by partition.
    pub committed: BTreeMap<u32, (u64, String)>,
    /// Every accepted commit in order: member, partition, next offset, metadata.
    pub commits: Vec<(String, u32, u64, String)>,
    pub joins: Vec<v1::JoinGroupRequest>,
    pub left: Vec<String>,
    /// Heartbeats of members that are not known meet this.
    pub fenced: bool,
}

#[derive(Default, Clone)]
pub struct Member {
    /// What it is to read.
    pub share: Vec<u32>,
    /// What it said last that it holds.
    pub owned: Vec<u32>,
    pub heartbeats: u32,
    pub session_timeout_ms: u32,
}

impl Coordinator {
    /// The only member.
    pub fn only(&self) -> &Member {
        assert_eq!(self.members.len(), 1);
        self.members.values().next().unwrap()
    }

    /// Gives the only member another share.
    pub fn give(&mut self, share: &[u32]) {
        self.generation += 1;
        self.share_for_all = share.to_vec();
        let member = self.members.values_mut().next().unwrap();
        member.share = share.to_vec();
    }

    fn assignment(&self, member_id: &str) -> Result<v1::GroupAssignment, Status> {
        let Some(member) = self.members.get(member_id) else {
            let reason = match self.fenced {
                true => "MEMBER_FENCED",
                false => "UNKNOWN_MEMBER",
            };
            return Err(refusal(Code::FailedPrecondition, reason));
        };
        let named = |partition: &u32| v1::TopicPartition {
            topic: "t".to_owned(),
            partition: *partition,
            ..v1::TopicPartition::default()
        };
        Ok(v1::GroupAssignment {
            generation: self.generation,
            partitions: member.share.iter().map(named).collect(),
            session_timeout_ms: member.session_timeout_ms,
            heartbeat_interval_ms: 0,
            more_to_come: false,
            coordinator: None,
        })
    }
}

#[tonic::async_trait]
impl GroupService for Service {
    async fn join(
        &self,
        request: Request<v1::JoinGroupRequest>,
    ) -> Result<Response<v1::GroupAssignment>, Status> {
        self.obstacle().await?;
        let request = request.into_inner();
        if request.topics.iter().any(|topic| topic == "missing") {
            return Err(refusal(Code::NotFound, "TOPIC_NOT_FOUND"));
        }
        let mut log = self.log();
        let groups = &mut log.groups;
        groups.generation += 1;
        let member = Member {
            share: groups.share_for_all.clone(),
            session_timeout_ms: request.session_timeout_ms,
            ..Member::default()
        };
        groups.members.insert(request.member_id.clone(), member);
        let assignment = groups.assignment(&request.member_id);
        groups.joins.push(request);
        assignment.map(Response::new)
    }

    async fn heartbeat(
        &self,
        request: Request<v1::GroupHeartbeatRequest>,
    ) -> Result<Response<v1::GroupAssignment>, Status> {
        let request = request.into_inner();
        if let Some(member) = self.log().groups.members.get_mut(&request.member_id) {
            member.owned = request.owned.iter().map(|one| one.partition).collect();
            member.heartbeats += 1;
        }
        self.log().news.notify_waiters();
        let until = tokio::time::Instant::now() + Duration::from_millis(request.max_wait_ms.into());
        loop {
            let assignment = self.log().groups.assignment(&request.member_id)?;
            let is_news = assignment.generation != request.generation;
            if is_news || tokio::time::Instant::now() >= until {
                return Ok(Response::new(assignment));
            }
            // Short, since tests change the state behind the server's back.
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    async fn leave(
        &self,
        request: Request<v1::LeaveGroupRequest>,
    ) -> Result<Response<v1::LeaveGroupResponse>, Status> {
        let member_id = request.into_inner().member_id;
        let mut log = self.log();
        let groups = &mut log.groups;
        groups.members.remove(&member_id);
        groups.left.push(member_id);
        Ok(Response::new(v1::LeaveGroupResponse {}))
    }

    async fn commit(
        &self,
        request: Request<v1::CommitOffsetsRequest>,
    ) -> Result<Response<v1::CommitOffsetsResponse>, Status> {
        let request = request.into_inner();
        let mut log = self.log();
        let groups = &mut log.groups;
        let mut results = Vec::new();
        for offset in request.offsets {
            let known = request.member_id.is_empty() || {
                let member = groups.members.get(&request.member_id);
                member.is_some_and(|member| {
                    member.share.contains(&offset.partition)
                        || member.owned.contains(&offset.partition)
                })
            };
            let reason = if known { "" } else { "NOT_OWNER" };
            if known {
                let (partition, next) = (offset.partition, offset.next_offset);
                let metadata = offset.metadata;
                groups.committed.insert(partition, (next, metadata.clone()));
                let member = request.member_id.clone();
                groups.commits.push((member, partition, next, metadata));
            }
            results.push(v1::CommitResult {
                topic: offset.topic,
                partition: offset.partition,
                reason: reason.to_owned(),
                error: reason.to_lowercase(),
                ..v1::CommitResult::default()
            });
        }
        Ok(Response::new(v1::CommitOffsetsResponse { results }))
    }

    async fn fetch(
        &self,
        request: Request<v1::FetchOffsetsRequest>,
    ) -> Result<Response<v1::FetchOffsetsResponse>, Status> {
        self.obstacle().await?;
        let asked = request.into_inner().partitions;
        let log = self.log();
        let committed = &log.groups.committed;
        let wanted = |partition: &u32| {
            asked.is_empty() || asked.iter().any(|one| one.partition == *partition)
        };
        let offsets = committed.iter().filter(|(partition, _)| wanted(partition));
        let offsets = offsets.map(|(partition, (next, metadata))| v1::CommittedOffset {
            topic: "t".to_owned(),
            partition: *partition,
            next_offset: *next,
            metadata: metadata.clone(),
            committed_at_us: 1,
        });
        let offsets = offsets.collect();
        Ok(Response::new(v1::FetchOffsetsResponse {
            offsets,
            added: Vec::new(),
        }))
    }

    async fn list(
        &self,
        _: Request<v1::ListGroupsRequest>,
    ) -> Result<Response<v1::ListGroupsResponse>, Status> {
        self.obstacle().await?;
        let log = self.log();
        let groups = &log.groups;
        let summary = v1::GroupSummary {
            group: "g".to_owned(),
            members: groups.members.len() as u32,
            partitions: groups.committed.len() as u32,
            generation: groups.generation,
            queue: false,
        };
        Ok(Response::new(v1::ListGroupsResponse {
            groups: vec![summary],
            next_page_token: String::new(),
        }))
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeGroupRequest>,
    ) -> Result<Response<v1::GroupDescription>, Status> {
        self.obstacle().await?;
        let group = known(request.into_inner().group)?;
        let log = self.log();
        let partition =
            |(partition, (next, metadata)): (&u32, &(u64, String))| v1::GroupPartition {
                topic: "t".to_owned(),
                partition: *partition,
                next_offset: Some(*next),
                metadata: metadata.clone(),
                end_offset: log.next_offset,
                lag_messages: Some(log.next_offset - next),
                lag_ms: Some(61_000),
                ..v1::GroupPartition::default()
            };
        Ok(Response::new(v1::GroupDescription {
            group,
            generation: log.groups.generation,
            coordinator_node: 1,
            members: Vec::new(),
            partitions: log.groups.committed.iter().map(partition).collect(),
            ..v1::GroupDescription::default()
        }))
    }

    async fn seek(
        &self,
        request: Request<v1::SeekGroupRequest>,
    ) -> Result<Response<v1::SeekGroupResponse>, Status> {
        self.obstacle().await?;
        let request = request.into_inner();
        known(request.group)?;
        let Some(v1::position::At::Offset(next)) = request.to.and_then(|to| to.at) else {
            return Err(refusal(Code::InvalidArgument, "INVALID_ARGUMENT"));
        };
        let mut log = self.log();
        let groups = &mut log.groups;
        let asked = request.partitions.iter().map(|one| one.partition);
        let asked: Vec<u32> = asked.collect();
        let mut results = Vec::new();
        for partition in if asked.is_empty() { vec![0] } else { asked } {
            // The one that somebody reads.
            let owned = partition == 9;
            let previous = groups.committed.get(&partition).map(|(next, _)| *next);
            if !owned && !request.dry_run {
                groups.committed.insert(partition, (next, String::new()));
            }
            results.push(v1::SeekResult {
                topic: request.topic.clone(),
                partition,
                previous_offset: previous,
                next_offset: next,
                reason: if owned { "PARTITION_OWNED" } else { "" }.to_owned(),
                error: if owned { "a member reads it" } else { "" }.to_owned(),
                ..v1::SeekResult::default()
            });
        }
        Ok(Response::new(v1::SeekGroupResponse { results }))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteGroupRequest>,
    ) -> Result<Response<v1::DeleteGroupResponse>, Status> {
        self.obstacle().await?;
        known(request.into_inner().group)?;
        Ok(Response::new(v1::DeleteGroupResponse::default()))
    }
}

fn known(group: String) -> Result<String, Status> {
    match group == "missing" {
        true => Err(refusal(Code::NotFound, "GROUP_NOT_FOUND")),
        false => Ok(group),
    }
}
