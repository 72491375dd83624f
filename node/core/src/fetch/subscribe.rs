//! A subscription to one partition: consecutive long polls, each from where the last ended.
//!
//! Like a poll, it is served by the local replica, or by another if the local one is missing or damaged. It ends with its
//! topic, since its position means nothing in a later one of that name.

use super::{Fetch, poll::Polled};
use crate::{
    access::rules::to_poll,
    streams::{Answers, Items},
};
use imprint_node_base::{failure::Failure, metrics::StreamKind, request::Caller};
use imprint_proto::v1::{self, position::At};
use std::{sync::Arc, time::Duration};

/// Between two answers without batches, when the client doesn't say.
const DEFAULT_IDLE: Duration = Duration::from_secs(5);
/// The least that a client may ask for.
const MIN_IDLE: Duration = Duration::from_millis(10);

impl Fetch {
    /// Reads from a position on until the client has enough, or to the first failure, which is the last item.
    pub fn subscribe(
        self: &Arc<Self>,
        request: v1::SubscribeRequest,
        caller: Caller,
    ) -> Result<Items<Polled>, Failure> {
        let fetch = Arc::clone(self);
        self.streams
            .serve_reader(StreamKind::Subscribe, |answers| async move {
                tokio::select! {
                    biased;
                    failure = caller.ended() => Err(failure),
                    ended = fetch.read_on(request, &caller, &answers) => ended,
                }
            })
    }

    async fn read_on(
        &self,
        request: v1::SubscribeRequest,
        caller: &Caller,
        answers: &Answers<Polled>,
    ) -> Result<(), Failure> {
        let idle = match request.idle_ms {
            0 => DEFAULT_IDLE,
            given => Duration::from_millis(u64::from(given)).max(MIN_IDLE),
        };
        let idle = idle.min(self.node.limits().max_wait);
        let context = caller.context(self.node.limits().default_deadline);
        self.node
            .access
            .check(&context, &to_poll(&request.topic, false))?;
        let topic = (request.topic.as_str(), request.topic_id);
        let found = self.find(topic, request.partition, &context).await?;
        let mut poll = v1::PollRequest {
            topic: request.topic,
            partition: request.partition,
            position: request.position,
            max_bytes: request.max_bytes,
            min_bytes: 0,
            max_wait_ms: u32::try_from(idle.as_millis()).unwrap_or(u32::MAX),
            linearizable: false,
            at_node: request.at_node,
            isolation: request.isolation,
            packed: request.packed,
            gaps: request.gaps,
            backup: false,
            topic_id: found.topic.topic_id,
        };
        loop {
            let slot = answers.slot().await?;
            let context = caller.context(idle + self.node.limits().default_deadline);
            let polled = tokio::select! {
                biased;
                () = self.router.deleted(&found) => return Err(Failure::topic_not_found(&poll.topic)),
                polled = self.poll_for_client(poll.clone(), &context) => polled?,
            };
            let next = At::Offset(polled.head.next_offset);
            poll.position = Some(v1::Position { at: Some(next) });
            slot.give(polled);
            self.node.check_not_stopping()?;
        }
    }
}
