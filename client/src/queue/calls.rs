//! The queue RPCs, used both by operators and by workers. Any node serves them.

use crate::client::Client;
use crate::error::{ClientError, Outcome};
use crate::group::{SeekGroup, ShiftGroup};
use crate::options::{ClientOptions, RetryUnknown};
use crate::retry::{self, Repeat};
use crate::unary::Policy;
use imprint_proto::v1;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout_at};

const MESSAGE_NOT_HELD: &str = "MESSAGE_NOT_HELD";

/// Why an acknowledgement was not confirmed. The worker can go on: at worst the message is delivered again.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum AckError {
    /// The worker does not hold the message, usually because its lock expired. Nothing changed.
    #[error("this worker does not hold the message")]
    NotHeld,
    /// A reply was lost, so the acknowledgement may have taken effect.
    #[error("the acknowledgement may or may not have taken effect")]
    Unknown(#[source] ClientError),
    /// The call failed, and nothing changed.
    #[error(transparent)]
    Failed(ClientError),
}

/// Administers work queues, and makes the single calls of a worker. To process messages, use [`Client::worker`].
/// [`Groups`](crate::Groups) lists and deletes queues.
#[derive(Debug, Clone)]
pub struct Queues {
    client: Client,
    /// The node that led the partition of the last received message; 0 if unknown.
    leader: Arc<AtomicU64>,
}

impl Client {
    /// Returns a handle for administering work queues.
    pub fn queues(&self) -> Queues {
        Queues {
            client: self.clone(),
            leader: Arc::default(),
        }
    }
}

impl Queues {
    /// A queue's workers, settings, backlog, messages in flight and redeliveries.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, also for a consumer group, or one of the [common errors](ClientError#common-errors).
    pub async fn describe(&self, group: &str) -> Result<v1::QueueDescription, ClientError> {
        let request = v1::DescribeQueueRequest {
            group: group.to_owned(),
        };
        self.client.ask_with(request, self.policy()).await
    }

    /// Changes the settings that are set, and returns all. The queue need not exist yet.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND` for the dead-letter topic, `GROUP_NOT_FOUND` if a consumer group has that name, or one of the [common
    /// errors](ClientError#common-errors).
    pub async fn configure(
        &self,
        group: &str,
        settings: v1::QueueSettings,
    ) -> Result<v1::QueueSettings, ClientError> {
        self.change_settings(v1::ConfigureQueueRequest {
            group: group.to_owned(),
            settings: Some(settings),
            replace: false,
        })
        .await
    }

    /// As [`Queues::configure`], but the settings that are not set return to their defaults.
    ///
    /// # Errors
    /// As [`Queues::configure`].
    pub async fn replace_settings(
        &self,
        group: &str,
        settings: v1::QueueSettings,
    ) -> Result<v1::QueueSettings, ClientError> {
        self.change_settings(v1::ConfigureQueueRequest {
            group: group.to_owned(),
            settings: Some(settings),
            replace: true,
        })
        .await
    }

    /// Restarts delivery at a position and forgets delivery counts. Creates the queue if needed.
    ///
    /// # Errors
    /// `GROUP_HAS_MEMBERS`, `TOPIC_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). Also check each result's
    /// `reason`: a refused partition does not fail the call.
    pub async fn reset(&self, seek: SeekGroup) -> Result<Vec<v1::SeekResult>, ClientError> {
        self.reset_by(seek, false).await
    }

    /// As [`Queues::reset`], but a time is compared with the records' own timestamps, as by Kafka's tools.
    ///
    /// # Errors
    /// As [`Queues::reset`]. A server before 0.1.5 uses server time, and its results have no `record_time_offset`.
    pub async fn reset_by_record_time(
        &self,
        seek: SeekGroup,
    ) -> Result<Vec<v1::SeekResult>, ClientError> {
        self.reset_by(seek, true).await
    }

    async fn reset_by(
        &self,
        seek: SeekGroup,
        by_record_time: bool,
    ) -> Result<Vec<v1::SeekResult>, ClientError> {
        let request = v1::ResetQueueRequest {
            group: seek.group,
            topic: seek.topic,
            partitions: seek.partitions,
            to: Some(seek.to.into()),
            dry_run: seek.dry_run,
            by_record_time,
            shift: None,
        };
        let reply = self.client.ask_with(request, self.policy()).await?;
        Ok(reply.results)
    }

    /// As [`Queues::reset`], but counts from each partition's oldest unfinished message. A partition that the queue has not read is
    /// refused, and so is one with kept messages.
    ///
    /// # Errors
    /// As [`Queues::reset`]. After [`Outcome::Unknown`], describe the queue before you shift again. A server before 0.1.9 refuses
    /// with `INVALID_ARGUMENT`.
    pub async fn shift(&self, shift: ShiftGroup) -> Result<Vec<v1::SeekResult>, ClientError> {
        let request = v1::ResetQueueRequest {
            group: shift.group,
            topic: shift.topic,
            partitions: shift.partitions,
            shift: Some(shift.by),
            dry_run: shift.dry_run,
            ..v1::ResetQueueRequest::default()
        };
        let policy = Policy::once().large_replies(&self.client);
        Ok(self.client.ask_with(request, policy).await?.results)
    }

    /// Makes the messages that wait for a retry due now and delivers the kept ones again, also while workers run, and returns
    /// their number. It covers all topics that the caller may describe, or one topic's `partitions`, where none means all.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, `TOPIC_NOT_FOUND`, `FEATURE_INACTIVE` before logical version 7, or one of the [common
    /// errors](ClientError#common-errors).
    pub async fn retry(
        &self,
        group: &str,
        topic: Option<&str>,
        partitions: &[u32],
    ) -> Result<u64, ClientError> {
        let request = v1::RetryQueueRequest {
            group: group.to_owned(),
            topic: topic.unwrap_or_default().to_owned(),
            partitions: partitions.to_vec(),
        };
        Ok(self.client.ask(request).await?.messages)
    }

    /// Gives up the unfinished messages that retention or a trim has removed, so that workers go on, and returns the number of
    /// their offsets. It changes nothing else, and covers the same partitions as [`Queues::retry`].
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, `TOPIC_NOT_FOUND`, `FEATURE_INACTIVE` before logical version 10, or one of the [common
    /// errors](ClientError#common-errors).
    pub async fn accept_loss(
        &self,
        group: &str,
        topic: Option<&str>,
        partitions: &[u32],
    ) -> Result<u64, ClientError> {
        let request = v1::AcceptLossRequest {
            group: group.to_owned(),
            topic: topic.unwrap_or_default().to_owned(),
            partitions: partitions.to_vec(),
        };
        Ok(self.client.ask(request).await?.offsets)
    }

    /// Adds a worker, or keeps its session alive.
    ///
    /// # Errors
    /// As [`Client::worker`].
    pub async fn join(
        &self,
        worker: v1::QueueWorker,
    ) -> Result<v1::JoinQueueResponse, ClientError> {
        let request = v1::JoinQueueRequest {
            worker: Some(worker),
        };
        self.client.ask(request).await
    }

    /// Joins, then locks and returns messages. Nothing renews their locks.
    ///
    /// With `acknowledgements`, the call is not repeated. The caller acknowledges what the reply's `outcomes` do not settle.
    ///
    /// # Errors
    /// As [`Client::worker`]. The messages of a lost reply are delivered again when their locks expire.
    pub async fn receive(
        &self,
        request: v1::ReceiveRequest,
    ) -> Result<v1::ReceiveResponse, ClientError> {
        let policy = Policy {
            wait: Duration::from_millis(request.max_wait_ms.into()),
            repeat: match request.acknowledgements.is_empty() {
                true => Repeat::Harmless,
                // An older server refuses it for reasons that would not stop an Acknowledge.
                false => Repeat::Never,
            },
            ..self.policy()
        };
        let reply = self.client.ask_with(request, policy).await?;
        if let Some(leader) = &reply.leader {
            self.leader.store(leader.node_id, Ordering::Relaxed);
            self.client.learn_node(leader.node_id, &leader.address);
        }
        Ok(reply)
    }

    /// Accepts, releases, rejects or renews messages of one partition: all of them, or none.
    ///
    /// # Errors
    /// See [`AckError`].
    pub async fn acknowledge(&self, request: v1::AcknowledgeRequest) -> Result<(), AckError> {
        self.send_acknowledgement(request, None).await.map(drop)
    }

    /// Releases a worker's messages and ends its session.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn leave(&self, worker: v1::QueueWorker) -> Result<(), ClientError> {
        let request = v1::LeaveQueueRequest {
            worker: Some(worker),
        };
        self.client.ask(request).await.map(drop)
    }

    /// Retries after a lost reply, since the first attempt may not have arrived. If it did, the worker no longer holds the
    /// messages, so that refusal leaves the outcome unknown. `lost_reply` is of an attempt that a Receive carried.
    pub(super) async fn send_acknowledgement(
        &self,
        request: v1::AcknowledgeRequest,
        mut lost_reply: Option<ClientError>,
    ) -> Result<v1::AcknowledgeResponse, AckError> {
        let deadline = Instant::now() + self.options().deadline;
        let mut round = 0;
        loop {
            let policy = Policy {
                repeat: match request.action() {
                    v1::QueueAction::Renew => Repeat::Harmless,
                    _ => Repeat::Writes(RetryUnknown::No),
                },
                ..self.policy()
            };
            let attempt = self.client.ask_with(request.clone(), policy);
            let result = match &lost_reply {
                None => attempt.await,
                // Each attempt would get a whole deadline of its own.
                Some(lost) => timeout_at(deadline, attempt)
                    .await
                    .map_err(|_| AckError::Unknown(ClientError::clone(lost)))?,
            };
            let error = match result {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            self.forget_leader();
            let is_not_held = error.reason() == Some(MESSAGE_NOT_HELD);
            if is_not_held || error.outcome() != Outcome::Unknown {
                return Err(match lost_reply {
                    Some(lost) => AckError::Unknown(lost),
                    None if is_not_held => AckError::NotHeld,
                    None => AckError::Failed(error),
                });
            }
            let pause = retry::pause(self.options(), round, None);
            if Instant::now() + pause >= deadline {
                return Err(AckError::Unknown(error));
            }
            (lost_reply, round) = (Some(error), round + 1);
            sleep(pause).await;
        }
    }

    /// After a failure, since that node may be sick.
    pub(super) fn forget_leader(&self) {
        self.leader.store(0, Ordering::Relaxed);
    }

    pub(super) fn options(&self) -> &ClientOptions {
        self.client.options()
    }

    async fn change_settings(
        &self,
        request: v1::ConfigureQueueRequest,
    ) -> Result<v1::QueueSettings, ClientError> {
        let waits = |settings: &v1::QueueSettings| {
            settings.delay_ms() > 0
                || settings
                    .backoff
                    .as_ref()
                    .is_some_and(|backoff| !backoff.pauses_ms.is_empty())
        };
        let is_to_wait = request.settings.as_ref().is_some_and(waits);
        let order = request.settings.as_ref().map(v1::QueueSettings::order);
        let is_to_keep =
            (request.settings.as_ref()).is_some_and(|it| it.drop_exhausted == Some(false));
        let settings: v1::QueueSettings = self.client.ask(request).await?;
        // An older server ignores the fields that it does not know.
        let ignored = if is_to_wait && settings.delay_ms.is_none() && settings.backoff.is_none() {
            "a backoff or a delay needs logical version 6"
        } else if order == Some(v1::QueueOrder::Key)
            && settings.order() == v1::QueueOrder::Unspecified
        {
            "key order needs logical version 7"
        } else if is_to_keep && settings.drop_exhausted != Some(false) {
            "keeping exhausted messages needs logical version 9"
        } else {
            return Ok(settings);
        };
        Err(ClientError::local(
            tonic::Code::FailedPrecondition,
            "FEATURE_INACTIVE",
            format!("{ignored}: upgrade every node; the other settings were applied"),
            Outcome::Refused,
            "",
        ))
    }

    fn policy(&self) -> Policy {
        Policy::idempotent_at(self.leader.load(Ordering::Relaxed)).large_replies(&self.client)
    }
}
