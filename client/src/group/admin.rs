//! The group calls themselves: what operators ask, and what a member is made of.
//!
//! Any node answers them. All may be repeated: a second time changes nothing more.

use crate::client::{Client, Position};
use crate::error::{ClientError, Outcome};
use crate::options::ClientOptions;
use crate::partition::TopicPartition;
use crate::pool::Channel;
use crate::retry::Repeat;
use crate::routes::Want;
use imprint_proto::v1;
use imprint_proto::v1::group_service_client::GroupServiceClient;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tonic::{Request, Response, Status};

/// The reason with which a group is said not to exist.
const GROUP_NOT_FOUND: &str = "GROUP_NOT_FOUND";

/// The calls about consumer groups of a [`Client`]. To read in one, see
/// [`Client::group_consumer`](crate::Client::group_consumer).
#[derive(Debug, Clone)]
pub struct Groups {
    client: Client,
    /// The node that a member's group is coordinated by; 0: not known.
    coordinator: Arc<AtomicU64>,
}

/// A reset of a consumer group's offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeekGroup {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// Partitions; empty: all of the topic's.
    pub partitions: Vec<u32>,
    /// The next message to read, in each of the partitions.
    pub to: Position,
    /// Report the result without changing anything.
    pub dry_run: bool,
}

impl Client {
    /// The calls about consumer groups.
    pub fn groups(&self) -> Groups {
        Groups {
            client: self.clone(),
            coordinator: Arc::default(),
        }
    }
}

impl Groups {
    /// All groups, page after page.
    pub async fn list(&self) -> Result<Vec<v1::GroupSummary>, ClientError> {
        let (mut groups, mut page_token) = (Vec::new(), String::new());
        loop {
            let request = v1::ListGroupsRequest {
                page_size: 0,
                page_token,
            };
            let reply = self
                .ask(request, async |mut groups, request| {
                    groups.list(request).await
                })
                .await?;
            groups.extend(reply.groups);
            page_token = reply.next_page_token;
            if page_token.is_empty() {
                return Ok(groups);
            }
        }
    }

    /// Members, assignments, committed offsets and lag.
    pub async fn describe(&self, group: &str) -> Result<v1::GroupDescription, ClientError> {
        let request = v1::DescribeGroupRequest {
            group: group.to_owned(),
        };
        self.ask(request, async |mut groups, request| {
            groups.describe(request).await
        })
        .await
    }

    /// Resets committed offsets, forwards or backwards. Each partition succeeds or fails independently; one that a member
    /// owns is refused.
    pub async fn seek(&self, seek: SeekGroup) -> Result<Vec<v1::SeekResult>, ClientError> {
        let named = |partition: &u32| v1::TopicPartition {
            topic: seek.topic.clone(),
            partition: *partition,
            ..v1::TopicPartition::default()
        };
        let request = v1::SeekGroupRequest {
            partitions: seek.partitions.iter().map(named).collect(),
            group: seek.group,
            topic: seek.topic.clone(),
            to: Some(seek.to.into()),
            dry_run: seek.dry_run,
        };
        let reply = self
            .ask(request, async |mut groups, request| {
                groups.seek(request).await
            })
            .await?;
        Ok(reply.results)
    }

    /// Deletes a consumer group and its offsets. Refused while it has members.
    pub async fn delete(&self, group: &str) -> Result<(), ClientError> {
        let request = v1::DeleteGroupRequest {
            group: group.to_owned(),
        };
        let deleted = self
            .ask(request, async |mut groups, request| {
                groups.delete(request).await
            })
            .await;
        match deleted {
            // An attempt before, of which the answer was lost, has done it.
            Err(error)
                if error.reason() == Some(GROUP_NOT_FOUND)
                    && error.outcome() == Outcome::Unknown =>
            {
                Ok(())
            }
            deleted => deleted.map(drop),
        }
    }

    /// What a group has committed: the next offset to read, per partition. Partitions without one are
    /// left out; no partitions asked for: all that have one.
    pub async fn committed(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<Vec<v1::CommittedOffset>, ClientError> {
        let request = v1::FetchOffsetsRequest {
            group: group.to_owned(),
            partitions: partitions.iter().map(v1::TopicPartition::from).collect(),
        };
        let reply = self
            .ask(request, async |mut groups, request| {
                groups.fetch(request).await
            })
            .await?;
        Ok(reply.offsets)
    }

    /// Commits from outside of a group, for partitions that nobody owns: for programs that share their
    /// partitions by other means and only keep their offsets here. The request's member stays empty.
    pub async fn commit(
        &self,
        request: v1::CommitOffsetsRequest,
    ) -> Result<Vec<v1::CommitResult>, ClientError> {
        let reply = self
            .ask(request, async |mut groups, request| {
                groups.commit(request).await
            })
            .await?;
        Ok(reply.results)
    }

    pub(super) fn options(&self) -> &ClientOptions {
        self.client.options()
    }

    pub(super) async fn join(
        &self,
        request: v1::JoinGroupRequest,
    ) -> Result<v1::GroupAssignment, ClientError> {
        let answer = self
            .ask(request, async |mut groups, request| {
                groups.join(request).await
            })
            .await?;
        self.learn(&answer);
        Ok(answer)
    }

    pub(super) async fn heartbeat(
        &self,
        request: v1::GroupHeartbeatRequest,
    ) -> Result<v1::GroupAssignment, ClientError> {
        let wait = Duration::from_millis(request.max_wait_ms.into());
        let answer = self
            .call(
                Repeat::Harmless,
                wait,
                request,
                async |mut service, request| service.heartbeat(request).await,
            )
            .await?;
        self.learn(&answer);
        Ok(answer)
    }

    /// Where the group's calls go from now on.
    fn learn(&self, answer: &v1::GroupAssignment) {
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
        self.ask(request, async |mut groups, request| {
            groups.leave(request).await
        })
        .await?;
        Ok(())
    }

    /// A call that may be repeated, and is.
    async fn ask<Q, T, F, A>(&self, request: Q, method: F) -> Result<T, ClientError>
    where
        Q: Clone,
        F: Fn(GroupServiceClient<Channel>, Request<Q>) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let (repeat, wait) = (Repeat::Harmless, Duration::ZERO);
        self.call(repeat, wait, request, method).await
    }

    async fn call<Q, T, F, A>(
        &self,
        repeat: Repeat,
        wait: Duration,
        request: Q,
        method: F,
    ) -> Result<T, ClientError>
    where
        Q: Clone,
        F: Fn(GroupServiceClient<Channel>, Request<Q>) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let max = self.client.options().max_message_bytes;
        // Any node answers; the coordinator does without asking another one.
        let want = match self.coordinator.load(Ordering::Relaxed) {
            0 => Want::Any,
            node => Want::Node(node),
        };
        self.client
            .ask(want, repeat, wait, request, |channel, request| {
                let service = GroupServiceClient::new(channel).max_decoding_message_size(max);
                method(service, request)
            })
            .await
    }
}
