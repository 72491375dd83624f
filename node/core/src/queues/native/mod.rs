//! `QueueService`: translates its calls for share group membership and the delivery state, which Kafka's share consumers use too.
//!
//! A native worker has no session on the node that it calls, and takes from all partitions. Receive joins too, so no delivery
//! state is made for a group that does not exist.

mod admin;
mod joins;
mod receive;
mod settings;

pub(super) use joins::Joins;

use super::{QueueRequest, Queues};
use crate::Found;
use imprint_node_base::{
    failure::{Failure, Subreason},
    request::CallContext,
};
use imprint_node_state::queues::{Ack, AckKind, QueueChange, UndoClaim, holder_of};
use imprint_proto::{
    limits::MAX_RETRY_PAUSE_MS,
    v1::{self, QueueAction},
};
use std::{sync::Arc, time::Duration};

/// In one Receive or Acknowledge: the most that a partition can have in flight.
const MAX_MESSAGES: u32 = 10_000;

impl Queues {
    pub(crate) async fn join_queue(
        &self,
        request: v1::JoinQueueRequest,
        context: &CallContext,
    ) -> Result<v1::JoinQueueResponse, Failure> {
        let worker = required(request.worker)?;
        let configs = self.node.share_configs(&worker.group);
        self.partitions_for(&worker, &configs, context).await?;
        let interval = self.join_as(&worker, context).await?;
        Ok(v1::JoinQueueResponse {
            heartbeat_interval_ms: as_ms(interval),
        })
    }

    pub(crate) async fn acknowledge(
        self: &Arc<Self>,
        request: v1::AcknowledgeRequest,
        context: &CallContext,
    ) -> Result<v1::AcknowledgeResponse, Failure> {
        let action = request.action();
        if let Some(pause_ms) = request.retry_after_ms {
            check_pause(&request, pause_ms)?;
        }
        let acks = acks_of(action, request.offsets)?;
        let found = self
            .find_delivered(&request.topic, request.topic_id, request.partition, context)
            .await?;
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
            is_native: true,
            fetch: None,
        };
        let reply = self.exchange(exchange, context).await?;
        reply.acks.into_iter().collect::<Result<(), Failure>>()?;
        Ok(v1::AcknowledgeResponse {
            lock_ms: as_ms(reply.lock),
        })
    }

    pub(crate) async fn leave_queue(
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
        // Until then, a node may take the worker for a member.
        tokio::time::sleep(joins::TRUSTED).await;
        Ok(v1::LeaveQueueResponse {})
    }

    /// The partition of a delivered message. A `topic_id` of 0 is not checked.
    async fn find_delivered(
        &self,
        topic: &str,
        topic_id: u64,
        partition: u32,
        context: &CallContext,
    ) -> Result<Found, Failure> {
        let found = self.router.find(topic, partition, context).await?;
        if ![0, found.topic.topic_id].contains(&topic_id) {
            let message = format!("topic {topic:?} was deleted after the message was delivered");
            return Err(Subreason::NotHeld.failure(message));
        }
        Ok(found)
    }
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
