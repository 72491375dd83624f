//! The consumer group RPCs, used both by operators and by group members.
//!
//! Any node serves them, and all but a shift are safe to retry.

use crate::client::{Client, Position};
use crate::error::{ClientError, Outcome};
use crate::options::ClientOptions;
use crate::partition::TopicPartition;
use crate::unary::Policy;
use imprint_proto::{paging::all_pages, v1};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const GROUP_NOT_FOUND: &str = "GROUP_NOT_FOUND";

/// Administers consumer groups and their committed offsets. To consume in a group, use
/// [`Client::group_consumer`](crate::Client::group_consumer).
#[derive(Debug, Clone)]
pub struct Groups {
    client: Client,
    /// Node id of the group's coordinator; 0 if unknown.
    coordinator: Arc<AtomicU64>,
}

/// A reset of a consumer group's offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeekGroup {
    /// The consumer group's name.
    pub group: String,
    /// The topic whose offsets are reset.
    pub topic: String,
    /// Partitions; empty: all of the topic's.
    pub partitions: Vec<u32>,
    /// The new position in each of the partitions.
    pub to: Position,
    /// Report the result without changing anything.
    pub dry_run: bool,
}

/// A move of a consumer group's offsets, or of a queue's start, relative to where they are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShiftGroup {
    /// The consumer group's or queue's name.
    pub group: String,
    /// The topic whose offsets move.
    pub topic: String,
    /// Partitions; empty: all of the topic's.
    pub partitions: Vec<u32>,
    /// The number of offsets to skip in each of the partitions, or to replay if negative.
    pub by: i64,
    /// Report the result without changing anything.
    pub dry_run: bool,
}

impl Client {
    /// Returns a handle for administering consumer groups.
    pub fn groups(&self) -> Groups {
        Groups {
            client: self.clone(),
            coordinator: Arc::default(),
        }
    }
}

impl Groups {
    /// Lists all consumer groups.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn list(&self) -> Result<Vec<v1::GroupSummary>, ClientError> {
        all_pages(|page_token| async move {
            let request = v1::ListGroupsRequest {
                page_size: 0,
                page_token,
            };
            let reply = self.client.ask_with(request, self.policy()).await?;
            Ok((reply.groups, reply.next_page_token))
        })
        .await
    }

    /// A consumer group's members, assignments, committed offsets and lag.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, or one of the [common errors](ClientError#common-errors).
    pub async fn describe(&self, group: &str) -> Result<v1::GroupDescription, ClientError> {
        let request = v1::DescribeGroupRequest {
            group: group.to_owned(),
        };
        self.client.ask_with(request, self.policy()).await
    }

    /// Resets committed offsets, forwards or backwards. Each partition succeeds or fails independently; one that a member
    /// owns is refused.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `GROUP_LIMIT`, `UNSTABLE_OFFSETS` (transient) while an open transaction has offsets in one of the
    /// partitions, or one of the [common errors](ClientError#common-errors). With [`Outcome::Unknown`]
    /// the offsets may have been reset. Also check each result's `reason`: a refused partition does not fail the call.
    pub async fn seek(&self, seek: SeekGroup) -> Result<Vec<v1::SeekResult>, ClientError> {
        self.seek_by(seek, false).await
    }

    /// As [`Groups::seek`], but a time is compared with the records' own timestamps, as by Kafka's tools.
    ///
    /// # Errors
    /// As [`Groups::seek`]. A server before 0.1.5 uses server time, and its results have no `record_time_offset`.
    pub async fn seek_by_record_time(
        &self,
        seek: SeekGroup,
    ) -> Result<Vec<v1::SeekResult>, ClientError> {
        self.seek_by(seek, true).await
    }

    async fn seek_by(
        &self,
        seek: SeekGroup,
        by_record_time: bool,
    ) -> Result<Vec<v1::SeekResult>, ClientError> {
        let request = v1::SeekGroupRequest {
            partitions: named(&seek.topic, &seek.partitions),
            group: seek.group,
            topic: seek.topic,
            to: Some(seek.to.into()),
            dry_run: seek.dry_run,
            by_record_time,
            shift: None,
        };
        let reply = self.client.ask_with(request, self.policy()).await?;
        Ok(reply.results)
    }

    /// As [`Groups::seek`], but counts from each committed offset. A partition without one is refused.
    ///
    /// # Errors
    /// As [`Groups::seek`]. After [`Outcome::Unknown`], read the offsets before you shift again. A server before 0.1.9 refuses
    /// with `INVALID_ARGUMENT`.
    pub async fn shift(&self, shift: ShiftGroup) -> Result<Vec<v1::SeekResult>, ClientError> {
        let request = v1::SeekGroupRequest {
            partitions: named(&shift.topic, &shift.partitions),
            group: shift.group,
            topic: shift.topic,
            shift: Some(shift.by),
            dry_run: shift.dry_run,
            ..v1::SeekGroupRequest::default()
        };
        let policy = Policy::once().large_replies(&self.client);
        Ok(self.client.ask_with(request, policy).await?.results)
    }

    /// Deletes a consumer group and its offsets. Refused while it has members.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, `GROUP_HAS_MEMBERS`, or one of the [common errors](ClientError#common-errors). With
    /// [`Outcome::Unknown`] the group may have been deleted.
    pub async fn delete(&self, group: &str) -> Result<(), ClientError> {
        self.delete_with_findings(group).await.map(drop)
    }

    /// The same as [`delete`](Self::delete), and returns what the deletion has dropped or left.
    ///
    /// # Errors
    /// Those of [`delete`](Self::delete).
    pub async fn delete_with_findings(&self, group: &str) -> Result<Vec<v1::Finding>, ClientError> {
        let request = v1::DeleteGroupRequest {
            group: group.to_owned(),
        };
        let deleted = self.client.ask_with(request, self.policy()).await;
        match deleted {
            // Assume that an earlier attempt, whose reply was lost, deleted the group.
            Err(error)
                if error.reason() == Some(GROUP_NOT_FOUND)
                    && error.outcome() == Outcome::Unknown =>
            {
                Ok(Vec::new())
            }
            deleted => deleted.map(|deleted| deleted.findings),
        }
    }

    /// A group's committed offsets, each the next offset to read. Partitions without one are left out. Empty `partitions`
    /// means all.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, `UNSTABLE_OFFSETS` (transient) while an open transaction may still change the offsets, or one of
    /// the [common errors](ClientError#common-errors).
    pub async fn committed(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<Vec<v1::CommittedOffset>, ClientError> {
        Ok(self.fetch(group, partitions).await?.offsets)
    }

    pub(super) async fn fetch(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<v1::FetchOffsetsResponse, ClientError> {
        let request = v1::FetchOffsetsRequest {
            group: group.to_owned(),
            partitions: partitions.iter().map(v1::TopicPartition::from).collect(),
        };
        self.client.ask_with(request, self.policy()).await
    }

    /// Commits offsets without joining the group, for programs that assign partitions themselves. Leave the request's
    /// `member_id` empty; partitions that a member owns are refused.
    ///
    /// # Errors
    /// `GROUP_LIMIT`, or one of the [common errors](ClientError#common-errors). With [`Outcome::Unknown`] the offsets may have
    /// been committed; repeating the call is safe. Also check each result's `reason`, such as `PARTITION_OWNED` or
    /// `COMMIT_BEHIND`: a refused partition does not fail the call.
    pub async fn commit(
        &self,
        request: v1::CommitOffsetsRequest,
    ) -> Result<Vec<v1::CommitResult>, ClientError> {
        let reply = self.client.ask_with(request, self.policy()).await?;
        Ok(reply.results)
    }

    pub(super) fn options(&self) -> &ClientOptions {
        self.client.options()
    }

    pub(super) async fn join(
        &self,
        request: v1::JoinGroupRequest,
    ) -> Result<v1::GroupAssignment, ClientError> {
        let answer = self.client.ask_with(request, self.policy()).await?;
        self.remember_coordinator(&answer);
        Ok(answer)
    }

    pub(super) async fn heartbeat(
        &self,
        request: v1::GroupHeartbeatRequest,
    ) -> Result<v1::GroupAssignment, ClientError> {
        let wait = Duration::from_millis(request.max_wait_ms.into());
        let policy = Policy {
            wait,
            ..self.policy()
        };
        let answer = self.client.ask_with(request, policy).await?;
        self.remember_coordinator(&answer);
        Ok(answer)
    }

    /// Routes later calls to the coordinator named in `answer`.
    fn remember_coordinator(&self, answer: &v1::GroupAssignment) {
        if let Some(node) = &answer.coordinator {
            self.client.learn_node(node.node_id, &node.address);
            self.coordinator.store(node.node_id, Ordering::Relaxed);
        }
    }

    pub(super) async fn leave(&self, group: &str, member_id: &str) -> Result<(), ClientError> {
        let request = v1::LeaveGroupRequest {
            group: group.to_owned(),
            member_id: member_id.to_owned(),
        };
        self.client.ask_with(request, self.policy()).await?;
        Ok(())
    }

    fn policy(&self) -> Policy {
        // Any node would do, but going straight to the coordinator saves a hop.
        Policy::idempotent_at(self.coordinator.load(Ordering::Relaxed)).large_replies(&self.client)
    }
}

fn named(topic: &str, partitions: &[u32]) -> Vec<v1::TopicPartition> {
    let named = |partition: &u32| v1::TopicPartition {
        topic: topic.to_owned(),
        partition: *partition,
        ..v1::TopicPartition::default()
    };
    partitions.iter().map(named).collect()
}
