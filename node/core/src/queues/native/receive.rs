//! Receive: applies a worker's acknowledgements, and locks its next messages in the same commit.

use super::{MAX_MESSAGES, acks_of, as_ms, joins::TRUSTED, required};
use crate::{
    Form, Found,
    queues::{Delivery, QueueFetch, QueueRequest, Queues},
};
use bytes::Bytes;
use imprint_client::KEY_HEADER;
use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    request::CallContext,
};
use imprint_proto::{
    batch::{FrameView, PRODUCER_HEADER_KEY, StampedBatch},
    kafka::producer_time_us,
    v1::{self, QueueOutcome},
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

const MAX_ACKNOWLEDGEMENTS: usize = 1_000;
/// Acknowledgements wait no longer for the group's coordinator, which they do not need.
const JOIN_WITHIN: Duration = Duration::from_millis(100);

impl Queues {
    pub(crate) async fn receive(
        self: &Arc<Self>,
        request: v1::ReceiveRequest,
        context: &CallContext,
    ) -> Result<v1::ReceiveResponse, Failure> {
        let worker = required(request.worker)?;
        let has_acks = !request.acknowledgements.is_empty();
        check_acknowledgements(&request.acknowledgements, &worker)?;
        let (mut acks, mut refusals) = (Vec::new(), Vec::new());
        for one in request.acknowledgements {
            let runs = acks_of(one.action(), one.offsets)?;
            let found = self.find_delivered(&one.topic, one.topic_id, one.partition, context);
            refusals.push(found.await.map(|found| acks.push((found, runs))).err());
        }

        let configs = self.node.share_configs(&worker.group);
        let joined_since = self.joins.age(&worker, &configs);
        let joined_since = joined_since.filter(|age| has_acks || *age < TRUSTED);
        let join = async {
            let partitions = self.partitions_for(&worker, &configs, context).await?;
            if joined_since.is_none() {
                self.join_as(&worker, context).await?;
            }
            Ok::<_, Failure>(partitions)
        };
        let partitions = match has_acks {
            true => timeout(JOIN_WITHIN, join).await.ok().and_then(Result::ok),
            false => Some(join.await?),
        };
        let max_bytes = match request.max_bytes {
            0 => self.node.limits().default_poll_bytes,
            given => given.into(),
        };
        let max_wait_ms = if has_acks { 0 } else { request.max_wait_ms };
        let fetch = partitions.map(|partitions| QueueFetch {
            partitions,
            max_records: request.max_messages.clamp(1, MAX_MESSAGES),
            max_bytes: max_bytes as usize,
            min_bytes: 0,
            whole_batches: false,
            max_wait: Duration::from_millis(max_wait_ms.into()),
            looks_once: has_acks,
            asks_in_turn: false,
            native_defaults: true,
            form: Form::Plain,
        });
        let exchange = QueueRequest {
            group: worker.group.clone(),
            member: worker.member_id.clone(),
            acks,
            pause_ms: None,
            is_native: true,
            fetch,
        };
        let reply = self.exchange(exchange, context).await?;
        if joined_since.is_some_and(|age| age >= TRUSTED) && !reply.acks.iter().any(Result::is_ok) {
            // The worker may have left. If this fails, its next call without acknowledgements does too.
            let _ = timeout(JOIN_WITHIN, self.join_as(&worker, context)).await;
        }

        let mut applied = reply.acks.into_iter();
        let results =
            (refusals.into_iter()).filter_map(|it| it.map(Err).or_else(|| applied.next()));
        let mut response = v1::ReceiveResponse {
            lock_ms: as_ms(reply.lock),
            delivery_limit: configs.delivery_limit.into(),
            drops: configs.dead_letter_topic.is_none(),
            keeps_exhausted: configs.keeps_exhausted,
            keeps_rejected: configs.keeps_exhausted && configs.counts_jobs,
            has_backoff: !configs.backoff_ms.is_empty() || !configs.default_backoff_ms.is_empty(),
            trimmed: reply.trimmed,
            outcomes: results.map(|result| outcome_of(result).into()).collect(),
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
        // Locked messages and outcomes must reach their worker. A failure that lasts is reported once there are none.
        match first_failure {
            Some(failure) if response.messages.is_empty() && !has_acks => Err(failure),
            _ => Ok(response),
        }
    }
}

fn check_acknowledgements(
    all: &[v1::QueueAcknowledgement],
    worker: &v1::QueueWorker,
) -> Result<(), Failure> {
    let (count, offsets) = (
        all.len(),
        all.iter().map(|one| one.offsets.len()).sum::<usize>(),
    );
    let problem = if count > MAX_ACKNOWLEDGEMENTS || offsets > MAX_MESSAGES as usize {
        format!(
            "{count} entries with {offsets} offsets; allowed: {MAX_ACKNOWLEDGEMENTS}, with {MAX_MESSAGES} in all"
        )
    } else if let Some(one) = all.iter().find(|one| !worker.topics.contains(&one.topic)) {
        format!("topic {:?} is not among worker.topics", one.topic)
    } else {
        return Ok(());
    };
    Err(Failure::invalid("acknowledgements", problem))
}

fn outcome_of(result: Result<(), Failure>) -> QueueOutcome {
    match result {
        Ok(()) => QueueOutcome::Committed,
        Err(failure) if failure.subreason() == Some(Subreason::NotHeld) => QueueOutcome::NotHeld,
        Err(failure) if failure.reason == Reason::OutcomeUnknown => QueueOutcome::Unknown,
        Err(_) => QueueOutcome::Failed,
    }
}

fn delivered_messages(found: &Found, delivery: &Delivery) -> Vec<v1::QueueMessage> {
    let acquired = &delivery.acquired;
    let mut messages = Vec::new();
    for part in &delivery.parts {
        let batch = part.batch();
        for frame in part.frames() {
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
        origin_timestamp_us: producer_time_us(frame, batch.header().origin_timestamp),
        id: Bytes::copy_from_slice(&frame.id.to_le_bytes()),
    }
}
