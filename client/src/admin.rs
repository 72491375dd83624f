//! Administration: topics, the cluster's state, limits, comparison of replicas.
//!
//! Any node serves these calls. Creating and deleting a topic are not retried after a lost reply: the caller gets an unknown
//! outcome and can check.

use crate::client::{Client, Position};
use crate::error::ClientError;
use crate::unary::Policy;
use imprint_proto::{paging::all_pages, v1};
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// Added to the deadline of a call that follows a verification.
const POLL_WAIT: Duration = Duration::from_secs(5);
/// Added to the deadline of a review, which waits this long for partitions and coordinators that do not answer.
pub(crate) const REVIEW_WAIT: Duration = Duration::from_secs(6);
/// The time of a verification at a server that does it in one call, unless the caller gives one.
const VERIFY_WAIT: Duration = Duration::from_secs(600);

/// Administers topics, nodes and replica placement. Created by [`Client::admin`].
#[derive(Debug, Clone)]
pub struct Admin {
    pub(crate) client: Client,
}

/// A topic to create.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewTopic {
    /// The topic's name: 1 to 249 characters of `[a-zA-Z0-9._-]`.
    pub name: String,
    /// Number of partitions, at least 1.
    pub partitions: u32,
    /// The replication factor. 0 means three, or the number of nodes if that is lower.
    pub replication: u32,
    /// Topic settings by key, such as `max_batch_bytes` or `transactions`.
    pub settings: HashMap<String, String>,
}

/// The arguments of [`Admin::trim_topic`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrimTopic {
    /// The topic's name.
    pub topic: String,
    /// Partitions; empty: all.
    pub partitions: Vec<u32>,
    /// Messages before this position are deleted, in each of the partitions.
    pub before: Position,
    /// Report the result without changing anything.
    pub dry_run: bool,
}

impl Client {
    /// Returns a handle for administering topics and the cluster.
    pub fn admin(&self) -> Admin {
        Admin {
            client: self.clone(),
        }
    }
}

impl Admin {
    /// Creates a topic; it is usable when this returns. With more than 1,000 partitions, 30 s are added to the deadline.
    ///
    /// # Errors
    /// `TOPIC_EXISTS`, `NOT_ENOUGH_NODES`, or one of the [common errors](ClientError#common-errors). `NOT_USABLE_YET` means
    /// that the topic was created but is not ready. If the outcome is unknown, it may have been created: check with
    /// [`Admin::get_topic`].
    pub async fn create_topic(&self, new: NewTopic) -> Result<v1::Topic, ClientError> {
        let reply = self.create_topic_with_warnings(new).await?;
        Ok(reply.topic.unwrap_or_default())
    }

    /// As [`Admin::create_topic`], with what the node warns of.
    ///
    /// # Errors
    /// Those of [`Admin::create_topic`].
    pub async fn create_topic_with_warnings(
        &self,
        new: NewTopic,
    ) -> Result<v1::CreateTopicResponse, ClientError> {
        let request = v1::CreateTopicRequest {
            name: new.name,
            partitions: new.partitions,
            replication: new.replication,
            settings: new.settings,
        };
        let policy = Policy::once_for_partitions(new.partitions).large_replies(&self.client);
        self.client.ask_with(request, policy).await
    }

    /// What [`Admin::create_topic_with_warnings`] would return. Creates nothing.
    ///
    /// # Errors
    /// Those of [`Admin::create_topic`], or the code `Unimplemented` from a server that is too old.
    pub async fn preview_topic(
        &self,
        new: NewTopic,
    ) -> Result<v1::CreateTopicResponse, ClientError> {
        let request = v1::PreviewTopicRequest {
            name: new.name,
            partitions: new.partitions,
            replication: new.replication,
            settings: new.settings,
        };
        self.client.ask_with(request, self.policy()).await
    }

    /// A topic's id, settings, partitions and replicas.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, or one of the [common errors](ClientError#common-errors).
    pub async fn get_topic(&self, name: &str) -> Result<v1::Topic, ClientError> {
        self.get_topic_since(name, 0).await
    }

    /// As [`Admin::get_topic`], from a server that knows of the topic with this id, or has caught up with the controller.
    pub(crate) async fn get_topic_since(
        &self,
        name: &str,
        min_topic_id: u64,
    ) -> Result<v1::Topic, ClientError> {
        let request = v1::GetTopicRequest {
            name: name.to_owned(),
            min_topic_id,
            ..Default::default()
        };
        let reply = self.client.ask_with(request, self.policy()).await?;
        Ok(reply.topic.unwrap_or_default())
    }

    /// As [`Admin::get_topic`], after the cluster has settled the partitioner of a topic with several partitions.
    pub(crate) async fn get_settled_topic(&self, name: &str) -> Result<v1::Topic, ClientError> {
        let request = v1::GetTopicRequest {
            name: name.to_owned(),
            settle_partitioner: true,
            ..Default::default()
        };
        let reply = self.client.ask_with(request, self.policy()).await?;
        Ok(reply.topic.unwrap_or_default())
    }

    /// The hash that put most of a topic's recent keys in their partitions: a name in [`Partitioner::NAMED`](crate::Partitioner::NAMED),
    /// or `other`. `None` if there is nothing to tell by.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, or one of the [common errors](ClientError#common-errors).
    pub async fn key_hash(&self, topic: &str) -> Result<Option<String>, ClientError> {
        Ok(self.key_hashes(topic).await?.into_iter().next())
    }

    /// As [`Admin::key_hash`], followed by another hash if that placed some of the keys.
    ///
    /// # Errors
    /// As [`Admin::key_hash`].
    pub async fn key_hashes(&self, topic: &str) -> Result<Vec<String>, ClientError> {
        let request = v1::GetTopicRequest {
            name: topic.to_owned(),
            detect_key_hash: true,
            ..Default::default()
        };
        let reply = self.client.ask_with(request, self.policy()).await?;
        let mut hashes = vec![reply.key_hash, reply.second_key_hash];
        hashes.retain(|hash| !hash.is_empty());
        Ok(hashes)
    }

    /// Lists all topics.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn list_topics(&self) -> Result<Vec<v1::Topic>, ClientError> {
        self.list(&v1::ListTopicsRequest::default()).await
    }

    /// As [`Admin::list_topics`], with each topic's `bytes` where the server can tell.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn list_topics_with_sizes(&self) -> Result<Vec<v1::Topic>, ClientError> {
        let request = v1::ListTopicsRequest {
            include_sizes: true,
            ..Default::default()
        };
        self.list(&request).await
    }

    async fn list(&self, first: &v1::ListTopicsRequest) -> Result<Vec<v1::Topic>, ClientError> {
        all_pages(|page_token| async move {
            let request = v1::ListTopicsRequest {
                page_token,
                ..first.clone()
            };
            let reply = self.client.ask_with(request, self.policy()).await?;
            Ok((reply.topics, reply.next_page_token))
        })
        .await
    }

    /// Sets some settings of a topic and resets others to their defaults, atomically.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `INVALID_ARGUMENT` for a bad setting, `CONFIRMATION_REQUIRED` if the change would delete stored
    /// messages or move keys that something relies on, or another of the [common errors](ClientError#common-errors).
    /// If the outcome is unknown, the settings may have changed; repeating the call is safe.
    pub async fn update_topic(
        &self,
        name: &str,
        set: HashMap<String, String>,
        unset: Vec<String>,
    ) -> Result<v1::Topic, ClientError> {
        let reply = self.update_topic_with_warnings(name, set, unset).await?;
        Ok(reply.topic.unwrap_or_default())
    }

    /// As [`Admin::update_topic`], with what the node warns of.
    ///
    /// # Errors
    /// Those of [`Admin::update_topic`].
    pub async fn update_topic_with_warnings(
        &self,
        name: &str,
        set: HashMap<String, String>,
        unset: Vec<String>,
    ) -> Result<v1::UpdateTopicResponse, ClientError> {
        let request = v1::UpdateTopicRequest {
            name: name.to_owned(),
            set,
            unset,
            ..Default::default()
        };
        self.update_topic_with(request).await
    }

    /// As [`Admin::update_topic_with_warnings`], also if the change deletes stored messages.
    ///
    /// # Errors
    /// Those of [`Admin::update_topic`].
    pub async fn update_topic_accepting_deletion(
        &self,
        name: &str,
        set: HashMap<String, String>,
        unset: Vec<String>,
    ) -> Result<v1::UpdateTopicResponse, ClientError> {
        let request = v1::UpdateTopicRequest {
            name: name.to_owned(),
            set,
            unset,
            accept_deletion: true,
            move_keys: false,
        };
        self.update_topic_with(request).await
    }

    /// As [`Admin::update_topic_with_warnings`], with a request that says which losses it accepts.
    ///
    /// # Errors
    /// Those of [`Admin::update_topic`].
    pub async fn update_topic_with(
        &self,
        request: v1::UpdateTopicRequest,
    ) -> Result<v1::UpdateTopicResponse, ClientError> {
        self.client.ask_with(request, self.policy()).await
    }

    /// What [`Admin::update_topic_with`] would return if it accepted every loss. Changes nothing.
    ///
    /// # Errors
    /// Those of [`Admin::update_topic`], or the code `Unimplemented` from a server that is too old.
    pub async fn preview_topic_update(
        &self,
        name: &str,
        set: HashMap<String, String>,
        unset: Vec<String>,
    ) -> Result<v1::UpdateTopicResponse, ClientError> {
        let request = v1::PreviewTopicUpdateRequest {
            name: name.to_owned(),
            set,
            unset,
        };
        self.client.ask_with(request, self.policy()).await
    }

    /// Advances the start offset of a topic's partitions and permanently deletes earlier messages. Each partition succeeds
    /// or fails independently.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). If the outcome is
    /// unknown, messages may have been deleted. Also check each result's `reason`: a failed partition does not fail the call.
    pub async fn trim_topic(
        &self,
        trim: TrimTopic,
    ) -> Result<Vec<v1::TrimmedPartition>, ClientError> {
        let request = v1::TrimTopicRequest {
            topic: trim.topic,
            partitions: trim.partitions,
            before: Some(trim.before.into()),
            dry_run: trim.dry_run,
        };
        let reply = self.client.ask_with(request, self.policy()).await?;
        Ok(reply.partitions)
    }

    /// Asks for everything that is now in these partitions, or in all if there are none, to be compacted. Returns at once;
    /// follow it with [`Admin::compaction_progress`].
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, `INVALID_ARGUMENT` if the topic is not compacted, or another of the [common
    /// errors](ClientError#common-errors). Repeating the call is safe. Also check each result's `reason`.
    pub async fn compact_topic(
        &self,
        topic: &str,
        partitions: &[u32],
    ) -> Result<Vec<v1::CompactedPartition>, ClientError> {
        let request = v1::CompactTopicRequest {
            topic: topic.to_owned(),
            partitions: partitions.to_vec(),
            ..Default::default()
        };
        self.compact(request).await
    }

    /// The current state of `earlier` results of [`Admin::compact_topic`]. Also repeats the request to new leaders.
    ///
    /// # Errors
    /// As for [`Admin::compact_topic`].
    pub async fn compaction_progress(
        &self,
        topic: &str,
        earlier: &[v1::CompactedPartition],
    ) -> Result<Vec<v1::CompactedPartition>, ClientError> {
        if earlier.is_empty() {
            return Ok(Vec::new());
        }
        let request = v1::CompactTopicRequest {
            topic: topic.to_owned(),
            partitions: earlier.iter().map(|one| one.partition).collect(),
            target_offsets: earlier
                .iter()
                .map(|one| (one.partition, one.target_offset))
                .collect(),
        };
        self.compact(request).await
    }

    async fn compact(
        &self,
        request: v1::CompactTopicRequest,
    ) -> Result<Vec<v1::CompactedPartition>, ClientError> {
        let reply = self.client.ask_with(request, self.policy()).await?;
        Ok(reply.partitions)
    }

    /// Gives up the messages of history files that every replica has lost, so that consumers can read past them. Returns those
    /// files. A dry run without offsets lists the lost ones.
    ///
    /// # Errors
    /// `HISTORY_NOT_LOST`, `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or one of the [common errors](ClientError#common-errors).
    /// Files are given up one at a time, so after another error a dry run tells which are left.
    pub async fn give_up_history(
        &self,
        request: v1::GiveUpHistoryRequest,
    ) -> Result<Vec<v1::LostFile>, ClientError> {
        let reply = self.client.ask_with(request, Policy::once()).await?;
        Ok(reply.files)
    }

    /// The cluster's logical version, the versions that each node supports, and the state of each feature.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn features(&self) -> Result<v1::FeaturesStatus, ClientError> {
        let request = v1::GetFeaturesRequest {};
        self.client.ask_with(request, self.policy()).await
    }

    /// Switches a feature on or off.
    ///
    /// # Errors
    /// `FEATURE_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the feature
    /// may have been switched; repeating the call is safe.
    pub async fn set_feature(
        &self,
        name: &str,
        on: bool,
    ) -> Result<v1::FeaturesStatus, ClientError> {
        let request = v1::SetFeatureRequest {
            name: name.to_owned(),
            on,
        };
        self.client.ask_with(request, self.policy()).await
    }

    /// Permanently retires the lost volume of a node that is down, so that it can rejoin under its id with an empty data
    /// directory. `dry_run` only reports the result.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, `NODE_ALIVE`, `VOLUME_CHANGED`, or one of the [common errors](ClientError#common-errors). If the
    /// outcome is unknown, the volume may have been retired.
    pub async fn replace_volume(
        &self,
        node_id: u64,
        dry_run: bool,
    ) -> Result<v1::ReplaceVolumeResponse, ClientError> {
        let request = v1::ReplaceVolumeRequest { node_id, dry_run };
        self.client.ask_with(request, self.policy()).await
    }

    /// Deletes a topic and everything in it.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the topic may
    /// have been deleted: check with [`Admin::get_topic`].
    pub async fn delete_topic(&self, name: &str) -> Result<(), ClientError> {
        let request = v1::DeleteTopicRequest {
            name: name.to_owned(),
        };
        let policy = Policy::once().large_replies(&self.client);
        self.client.ask_with(request, policy).await?;
        Ok(())
    }

    /// The leader, replicas and replica offsets of each partition of a topic.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, or one of the [common errors](ClientError#common-errors).
    pub async fn describe_partitions(
        &self,
        topic: &str,
    ) -> Result<Vec<v1::PartitionDescription>, ClientError> {
        let request = v1::DescribePartitionsRequest {
            topic: topic.to_owned(),
            sample_compression: false,
        };
        let reply = self.client.ask_with(request, self.policy()).await?;
        Ok(reply.partitions)
    }

    /// As [`Admin::describe_partitions`], with a sample of how well the topic's batches compress.
    ///
    /// # Errors
    /// The same.
    pub async fn describe_partitions_with_sample(
        &self,
        topic: &str,
    ) -> Result<v1::DescribePartitionsResponse, ClientError> {
        let request = v1::DescribePartitionsRequest {
            topic: topic.to_owned(),
            sample_compression: true,
        };
        self.client.ask_with(request, self.policy()).await
    }

    /// The cluster's state as seen by the node that replies. Works without a controller leader.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn status(&self) -> Result<v1::GetStatusResponse, ClientError> {
        let request = v1::GetStatusRequest {};
        let reply = self.client.ask_with(request, self.policy()).await?;
        for node in &reply.nodes {
            self.client.learn_node(node.node_id, &node.client_address);
        }
        Ok(reply)
    }

    /// The limits that the cluster enforces.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn limits(&self) -> Result<v1::GetLimitsResponse, ClientError> {
        let request = v1::GetLimitsRequest {};
        self.client.ask_with(request, self.policy()).await
    }

    /// Compares the replicas of a topic's partitions, or of all topics if `topic` is empty. The servers read all the data that
    /// they compare, so `wait` is added to the call's deadline. For much data, use [`Admin::verify_with_progress`].
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). Replicas that differ are reported in the
    /// result, not as an error.
    pub async fn verify(
        &self,
        topic: &str,
        wait: Duration,
    ) -> Result<Vec<v1::PartitionVerification>, ClientError> {
        let request = v1::VerifyRequest {
            topic: topic.to_owned(),
        };
        let policy = Policy {
            wait,
            ..self.policy()
        };
        let reply = self.client.ask_with(request, policy).await?;
        Ok(reply.partitions)
    }

    /// As [`Admin::verify`], for any amount of data. About once a second, `report` gets the number of partitions that are compared
    /// and the server's progress. What is not compared within `timeout` is `incomplete`. Dropping the future ends the verification.
    ///
    /// # Errors
    /// As [`Admin::verify`].
    pub async fn verify_with_progress(
        &self,
        topic: &str,
        timeout: Option<Duration>,
        mut report: impl FnMut(u64, &v1::VerificationProgress),
    ) -> Result<Vec<v1::PartitionVerification>, ClientError> {
        let began = Instant::now();
        let mut verified: Vec<v1::PartitionVerification> = Vec::new();
        let (mut id, mut node_id) = (0, 0);
        loop {
            let left = timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
            let request = v1::PollVerificationRequest {
                topic: topic.to_owned(),
                id,
                node_id,
                after_topic: verified
                    .last()
                    .map(|last| last.topic.clone())
                    .unwrap_or_default(),
                after_partition: verified.last().map_or(0, |last| last.partition),
                timeout_ms: left.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX)),
            };
            let policy = Policy {
                wait: POLL_WAIT,
                ..self.policy()
            };
            let progress = match self.client.ask_with(request, policy).await {
                // A server of an earlier release.
                Err(error) if error.code() == tonic::Code::Unimplemented => {
                    return self.verify(topic, left.unwrap_or(VERIFY_WAIT)).await;
                }
                reply => reply?,
            };
            (id, node_id) = (progress.id, progress.node_id);
            if id != 0 {
                report(
                    (verified.len() + progress.partitions.len()) as u64,
                    &progress,
                );
            }
            verified.extend(progress.partitions);
            if progress.done {
                return Ok(verified);
            }
        }
    }

    /// The dry run of a change: what to show to a person, and the plan for [`Admin::confirm`].
    ///
    /// # Errors
    /// Those of the change's own call, also if only one partition would fail, or the code `Unimplemented` from a server before 0.1.9.
    pub async fn review(&self, change: v1::Change) -> Result<v1::ReviewResponse, ClientError> {
        let request = v1::ReviewRequest {
            change: Some(change),
        };
        let policy = Policy {
            wait: REVIEW_WAIT,
            ..self.policy()
        };
        self.client.ask_with(request, policy).await
    }

    /// Carries out a plan of [`Admin::review`]. It is not repeated after an unknown outcome.
    ///
    /// # Errors
    /// `STALE` if the plan no longer holds, or those of [`Admin::review`]. Also check the `reason` of each partition in the result.
    pub async fn confirm(&self, plan: v1::Plan) -> Result<v1::ConfirmResponse, ClientError> {
        let request = v1::ConfirmRequest { plan: Some(plan) };
        let policy = Policy::once().large_replies(&self.client);
        self.client.ask_with(request, policy).await
    }

    fn policy(&self) -> Policy {
        Policy::idempotent().large_replies(&self.client)
    }
}
