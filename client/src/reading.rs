//! Calls of the log service about what is in the log, beside `poll`: subscriptions and lookups.

use crate::client::{BatchForm, Client, Plan, PollOptions, Position, is_cut_off, timed};
use crate::error::ClientError;
use crate::partition::TopicPartition;
use crate::retry::Repeat;
use crate::routes::Want;
use imprint_proto::v1;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::{Response, Status, Streaming};

/// Round trips of which the shortest counts.
const ROUND_TRIPS: u32 = 3;
/// Longest time for all of them, with the connection.
const ROUND_TRIPS_WITHIN: Duration = Duration::from_secs(1);

/// Replies of one partition that come by themselves, one after the other.
#[derive(Debug)]
pub(crate) struct Subscription {
    first: Option<v1::PollResponse>,
    rest: Streaming<v1::PollResponse>,
    client: Client,
    partition: TopicPartition,
    /// The address that was called, which may forward to another node.
    server: Arc<str>,
    /// After so long without a reply the server counts as gone.
    silence: Duration,
}

impl Subscription {
    /// The next reply; `None` when the server ended in good order.
    pub async fn next(&mut self) -> Result<Option<v1::PollResponse>, ClientError> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        let (client, partition, server) = (&self.client, &self.partition, &self.server);
        let reply = client
            .reply_from(server, self.silence, self.rest.message())
            .await;
        match &reply {
            Ok(Some(reply)) if is_cut_off(reply) => {
                client.learn_reader(partition, None, server, reply)
            }
            // The next subscription must not go to the same server.
            Err(error) if error.is_transient() => {
                client.learn_from(&Plan::idempotent(Want::Replica(partition.clone())), error)
            }
            _ => {}
        }
        reply
    }
}

impl Client {
    /// For each partition, the first offset whose server timestamp is at or after `timestamp_us` (microseconds since the Unix
    /// epoch). Empty `partitions` means all. If there is no such message, the result has the high watermark and `found` is
    /// false.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or one of the [common errors](ClientError#common-errors).
    pub async fn offsets_for_time(
        &self,
        topic: &str,
        partitions: &[u32],
        timestamp_us: u64,
    ) -> Result<Vec<v1::TimeOffset>, ClientError> {
        let request = v1::OffsetForTimeRequest {
            topic: topic.to_owned(),
            partitions: partitions.to_vec(),
            timestamp_us,
        };
        let reply = self
            .call(Plan::idempotent(Want::Any), |channel, budget| {
                let (mut log, request) = (self.log(channel), timed(request.clone(), budget));
                async move { log.offset_for_time(request).await }
            })
            .await?;
        Ok(reply.offsets)
    }

    /// Finds where a leader epoch ended. Returns the latest epoch at or below `epoch`, and its end offset: the first offset of
    /// a later epoch, or else the end of the log.
    ///
    /// If an epoch ended below an offset that was read in it, the log was truncated. A [`Consumer`](crate::Consumer) checks
    /// this itself.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or one of the [common errors](ClientError#common-errors).
    pub async fn offset_for_epoch(
        &self,
        topic: &str,
        partition: u32,
        epoch: u64,
    ) -> Result<v1::OffsetForEpochResponse, ClientError> {
        let request = v1::OffsetForEpochRequest {
            topic: topic.to_owned(),
            partition,
            epoch,
        };
        let want = Want::Leader(TopicPartition::new(topic, partition));
        self.call(Plan::idempotent(want), |channel, budget| {
            let (mut log, request) = (self.log(channel), timed(request.clone(), budget));
            async move { log.offset_for_epoch(request).await }
        })
        .await
    }

    /// Reads a partition from a position on. When this returns, the first reply is there; at the end of
    /// the log that takes `idle`, as does every further one without anything new.
    pub(crate) async fn subscribe(
        &self,
        form: BatchForm,
        (partition, topic_id): (&TopicPartition, u64),
        position: Position,
        options: PollOptions,
        idle: Duration,
    ) -> Result<Subscription, ClientError> {
        let request = v1::SubscribeRequest {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            position: Some(position.into()),
            max_bytes: options.max_bytes,
            at_node: options.at_node,
            isolation: self.isolation.into(),
            packed: form == BatchForm::Stored,
            gaps: false,
            topic_id,
            idle_ms: u32::try_from(idle.as_millis()).unwrap_or(u32::MAX).max(1),
        };
        let plan = Plan {
            want: match options.at_node {
                Some(node) => Want::Node(node),
                None => Want::Replica(partition.clone()),
            },
            repeat: Repeat::Harmless,
            wait: idle,
        };
        let ((first, rest), server) = self
            .call_at(plan, |channel, _budget| {
                // No deadline goes with the call: it is to last. The first reply is waited for here, so
                // that a server that can't serve it is left for another one like with any call.
                let (mut log, request) = (self.log(channel), request.clone());
                async move {
                    let mut replies = log.subscribe(request).await?.into_inner();
                    let first = replies.message().await?;
                    let first = first.ok_or_else(|| Status::unavailable("ended before a reply"))?;
                    Ok(Response::new((first, replies)))
                }
            })
            .await?;
        self.learn_reader(partition, options.at_node, &server, &first);
        Ok(Subscription {
            first: Some(first),
            rest,
            client: self.clone(),
            partition: partition.clone(),
            server,
            silence: idle + self.options().attempt_timeout,
        })
    }

    /// The shortest round trip to the server at `address`; `None` if it does not answer.
    pub(crate) async fn round_trip(&self, address: &str) -> Option<Duration> {
        let mut server = self.admin_service(self.channel_to(address)?);
        let trips = async {
            // The first one makes the connection and is not counted.
            server.get_limits(v1::GetLimitsRequest {}).await.ok()?;
            let mut shortest = None;
            for _ in 0..ROUND_TRIPS {
                let begun = Instant::now();
                server.get_limits(v1::GetLimitsRequest {}).await.ok()?;
                let trip = begun.elapsed();
                shortest = Some(shortest.map_or(trip, |best: Duration| best.min(trip)));
            }
            shortest
        };
        timeout(ROUND_TRIPS_WITHIN, trips).await.ok()?
    }
}
