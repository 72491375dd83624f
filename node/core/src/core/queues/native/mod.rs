//! `QueueService`: translates its calls for share group membership and the delivery state, which Kafka's share consumers use too.
//!
//! A native worker has no session on the node that it calls, and takes from all partitions. Every Receive joins, so no delivery
//! state is made for a group that does not exist.

mod admin;
mod settings;

use super::{Delivery, QueueFetch, QueueRequest, Queues};
use crate::{
    core::{Form, Found, coordinator::ShareWorker},
    failure::{Failure, Subreason},
    queues::{Ack, AckKind, QueueChange, UndoClaim, holder_of},
    request::context::CallContext,
    version::QUEUE_DELAYS,
};
use bytes::Bytes;
use imprint_client::KEY_HEADER;
use imprint_proto::limits::MAX_RETRY_PAUSE_MS;
use imprint_proto::{
    batch::{FrameView, PRODUCER_HEADER_KEY, StampedBatch},
    v1::{self, QueueAction},
};
use std::{sync::Arc, time::Duration};

/// In one Receive or Acknowledge: the most that a partition can have in flight.
const MAX_MESSAGES: u32 = 10_000;

impl Queues {
    pub(in crate::core) async fn join_queue(
        &self,
        request: v1::JoinQueueRequest,
        context: &CallContext,
    ) -> Result<v1::JoinQueueResponse, Failure> {
        let (interval, _) = self.join_as(&required(request.worker)?, context).await?;
        Ok(v1::JoinQueueResponse {
            heartbeat_interval_ms: as_ms(interval),
        })
    }

    pub(in crate::core) async fn receive(
        self: &Arc<Self>,
        request: v1::ReceiveRequest,
        context: &CallContext,
    ) -> Result<v1::ReceiveResponse, Failure> {
        let worker = required(request.worker)?;
        let (_, partitions) = self.join_as(&worker, context).await?;
        let max_bytes = match request.max_bytes {
            0 => self.node.limits().default_poll_bytes,
            given => given.into(),
        };
        let fetch = QueueFetch {
            partitions,
            max_records: request.max_messages.clamp(1, MAX_MESSAGES),
            max_bytes: max_bytes as usize,
            min_bytes: 0,
            whole_batches: false,
            max_wait: Duration::from_millis(request.max_wait_ms.into()),
            native_defaults: true,
            form: Form::Plain,
        };
        let configs = self.node.share_configs(&worker.group);
        let exchange = QueueRequest {
            group: worker.group,
            member: worker.member_id,
            acks: Vec::new(),
            pause_ms: None,
            fetch: Some(fetch),
        };
        let reply = self.exchange(exchange, context).await?;
        let mut response = v1::ReceiveResponse {
            lock_ms: as_ms(reply.lock),
            delivery_limit: configs.delivery_limit.into(),
            drops: configs.dead_letter_topic.is_none(),
            has_backoff: !configs.backoff_ms.is_empty() && self.has_delays(),
            trimmed: reply.trimmed,
            ..Default::default()
        };
        let mut first_failure = None;
        for (found, delivery) in reply.fetched {
            match delivery {
                Ok(delivery) => response
                    .messages
                    .extend(delivered_messages(&found, &delivery)),
                Err(failure) => first_failure = first_failure.or(Some(failure)),
            }
            if response.leader.is_none() && !response.messages.is_empty() {
                let leader = self.router.leader_guess(found.group(), &found.nodes(), 0);
                response.leader = leader.map(|node| self.node.node_ref(node, &context.listener));
            }
        }
        // Locked messages must reach their worker. A failure that lasts is reported once there are none.
        match first_failure {
            Some(failure) if response.messages.is_empty() => Err(failure),
            _ => Ok(response),
        }
    }

    pub(in crate::core) async fn acknowledge(
        self: &Arc<Self>,
        request: v1::AcknowledgeRequest,
        context: &CallContext,
    ) -> Result<v1::AcknowledgeResponse, Failure> {
        let action = request.action();
        if let Some(pause_ms) = request.retry_after_ms {
            check_pause(&request, pause_ms)?;
            self.control.need_feature(QUEUE_DELAYS, context).await?;
        }
        let acks = acks_of(action, request.offsets)?;
        let found = self
            .router
            .find(&request.topic, request.partition, context)
            .await?;
        if ![0, found.topic.topic_id].contains(&request.topic_id) {
            let message = format!(
                "topic {:?} was deleted after the message was delivered",
                request.topic
            );
            return Err(Subreason::NotHeld.failure(message));
        }
        if action == QueueAction::Release && request.undo_delivery > 0 {
            let deliveries = u16::try_from(request.undo_delivery).unwrap_or(u16::MAX);
            let undone = |ack: &Ack| ((ack.offsets.start, ack.offsets.end), deliveries);
            let undo = QueueChange::Undo(UndoClaim {
                holder: holder_of(&request.member_id),
                acquired: acks.iter().map(undone).collect(),
            });
            self.change_each(&request.group, Some(&[found]), undo, context)
                .await?;
            return Ok(v1::AcknowledgeResponse::default());
        }
        let exchange = QueueRequest {
            group: request.group,
            member: request.member_id,
            acks: vec![(found, acks)],
            pause_ms: request.retry_after_ms,
            fetch: None,
        };
        let reply = self.exchange(exchange, context).await?;
        reply.acks.into_iter().collect::<Result<(), Failure>>()?;
        Ok(v1::AcknowledgeResponse {
            lock_ms: as_ms(reply.lock),
        })
    }

    pub(in crate::core) async fn leave_queue(
        &self,
        request: v1::LeaveQueueRequest,
        context: &CallContext,
    ) -> Result<v1::LeaveQueueResponse, Failure> {
        let v1::QueueWorker {
            group, member_id, ..
        } = required(request.worker)?;
        self.release_member(&group, &member_id, None, context)
            .await?;
        self.groups
            .leave_share_group(&group, &member_id, context)
            .await?;
        Ok(v1::LeaveQueueResponse {})
    }

    /// Returns the heartbeat interval, and the partitions of the worker's topics.
    async fn join_as(
        &self,
        worker: &v1::QueueWorker,
        context: &CallContext,
    ) -> Result<(Duration, Vec<Found>), Failure> {
        let configs = self.node.share_configs(&worker.group);
        (worker.topics.iter()).try_for_each(|topic| configs.check_topic(topic))?;
        let dead_letters = configs.dead_letter_topic;
        if let Some(topic) = dead_letters.filter(|topic| worker.topics.contains(topic)) {
            let problem =
                format!("{topic:?} is the queue's dead-letter topic, so dead letters would loop");
            return Err(Failure::invalid("worker.topics", problem));
        }
        let worker = ShareWorker {
            group: worker.group.clone(),
            member_id: worker.member_id.clone(),
            client: worker.client.clone(),
            topics: worker.topics.iter().cloned().collect(),
        };
        let mut partitions = Vec::new();
        for topic in &worker.topics {
            partitions.extend(self.router.chosen_partitions(topic, &[], context).await?);
        }
        let interval = self.groups.join_share_group(worker, context).await?;
        Ok((interval, partitions))
    }
}

fn delivered_messages(found: &Found, delivery: &Delivery) -> Vec<v1::QueueMessage> {
    let acquired = &delivery.acquired;
    let mut messages = Vec::new();
    for batch in &delivery.batches {
        for frame in batch.frames() {
            let offset = frame.offset(batch.base_offset());
            let Some(range) =
                acquired.get(acquired.partition_point(|range| range.offsets.end <= offset))
            else {
                break;
            };
            if range.offsets.contains(&offset) {
                messages.push(message(found, batch, &frame, range.deliveries));
            }
        }
    }
    messages
}

fn check_pause(request: &v1::AcknowledgeRequest, pause_ms: u32) -> Result<(), Failure> {
    let problem = if request.action() != QueueAction::Release || request.undo_delivery > 0 {
        "needs the action release, without undo_delivery".to_owned()
    } else if pause_ms > MAX_RETRY_PAUSE_MS {
        format!("{pause_ms} is invalid; allowed: 0 to {MAX_RETRY_PAUSE_MS} (12 hours)")
    } else {
        return Ok(());
    };
    Err(Failure::invalid("retry_after_ms", problem))
}

fn required(worker: Option<v1::QueueWorker>) -> Result<v1::QueueWorker, Failure> {
    worker.ok_or_else(|| Failure::invalid("worker", "is required"))
}

fn as_ms(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

/// One acknowledgement for each run of consecutive offsets.
fn acks_of(action: QueueAction, mut offsets: Vec<u64>) -> Result<Vec<Ack>, Failure> {
    let kind = match action {
        QueueAction::Accept => AckKind::Accept,
        QueueAction::Release => AckKind::Release,
        QueueAction::Reject => AckKind::Reject,
        QueueAction::Renew => AckKind::Renew,
        QueueAction::Unspecified => {
            return Err(Failure::invalid(
                "action",
                "must be accept, release, reject or renew",
            ));
        }
    };
    if !(1..=MAX_MESSAGES as usize).contains(&offsets.len()) {
        let problem = format!("{} entries; allowed: 1 to {MAX_MESSAGES}", offsets.len());
        return Err(Failure::invalid("offsets", problem));
    }
    offsets.sort_unstable();
    offsets.dedup();
    let runs = offsets.chunk_by(|a, b| a + 1 == *b);
    let ack = |run: &[u64]| Ack {
        offsets: run[0]..run[0].saturating_add(run.len() as u64),
        kind,
    };
    Ok(runs.map(ack).collect())
}

fn message(
    found: &Found,
    batch: &StampedBatch,
    frame: &FrameView<'_>,
    deliveries: u16,
) -> v1::QueueMessage {
    let headers = frame.headers().filter_map(Result::ok);
    let headers = headers.filter(|header| header.key != PRODUCER_HEADER_KEY.as_bytes());
    let headers = Vec::from_iter(headers.map(|header| v1::QueueMessageHeader {
        key: Bytes::copy_from_slice(header.key),
        value: Bytes::copy_from_slice(header.value),
        key_kind: header.key_kind.0.into(),
        value_kind: header.value_kind.0.into(),
    }));
    let key = headers.iter().find(|header| header.key == KEY_HEADER);
    v1::QueueMessage {
        topic: found.topic.name.clone(),
        topic_id: found.topic.topic_id,
        partition: found.index,
        offset: frame.offset(batch.base_offset()),
        deliveries: deliveries.into(),
        // A copy, so that the reply does not keep the whole batch in memory.
        payload: Bytes::copy_from_slice(frame.payload),
        key: key.map(|header| header.value.clone()).unwrap_or_default(),
        headers,
        timestamp_us: batch.base_timestamp(),
        origin_timestamp_us: frame.origin_timestamp(batch.header().origin_timestamp),
        id: Bytes::copy_from_slice(&frame.id.to_le_bytes()),
    }
}
