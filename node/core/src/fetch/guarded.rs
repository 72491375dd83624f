//! A client's poll, under its user's rights and read quota.
//!
//! Over the quota a poll behaves as if nothing had arrived: it waits, and then answers without batches. Every client handles that.

use super::{Fetch, poll::Polled};
use crate::access::{Direction, rules::to_poll};
use imprint_node_base::{clients::Event, failure::Failure, request::CallContext};
use imprint_proto::v1;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A throttled poll waits at least this long, so that its client does not spin.
const MIN_THROTTLE: Duration = Duration::from_millis(50);
/// And at most this long, so that it does not hold up a shutdown.
pub(crate) const MAX_THROTTLE: Duration = Duration::from_secs(1);

impl Fetch {
    /// As [`Fetch::poll_in_pieces`]. It fails as soon as the caller may not read the topic.
    pub async fn poll_for_client(
        &self,
        request: v1::PollRequest,
        context: &CallContext,
    ) -> Result<Polled, Failure> {
        let access = &self.node.access;
        let topic = request.topic.clone();
        let needs = to_poll(&topic, request.backup);
        access.check(context, &needs)?;
        let polled = tokio::select! {
            biased;
            polled = Box::pin(self.poll_within_quota(request, context)) => polled?,
            failure = access.revoked(context, &needs) => return Err(failure),
        };
        access.check(context, &needs)?;
        if let Some(read) = self.node.controller().topics.get(&topic) {
            let (topic_id, bytes) = (read.topic_id, polled.bytes());
            context.note(Event::Consumed { topic_id, bytes });
        }
        Ok(polled)
    }

    async fn poll_within_quota(
        &self,
        mut request: v1::PollRequest,
        context: &CallContext,
    ) -> Result<Polled, Failure> {
        let started = Instant::now();
        let wait = Duration::from_millis(request.max_wait_ms.into());
        let patience = wait
            .clamp(MIN_THROTTLE, MAX_THROTTLE)
            .min(context.left() / 2);
        let allowed = self.allowance(context, patience).await;
        let throttled = allowed == Some(0);
        if let Some(quota) = allowed {
            let (most, wait) = match throttled {
                true => (1, Duration::ZERO),
                false => (quota, wait.saturating_sub(started.elapsed())),
            };
            let asked = match request.max_bytes {
                0 => self.node.limits().default_poll_bytes,
                given => given.into(),
            };
            request.max_bytes = u32::try_from(asked.min(most)).unwrap_or(u32::MAX);
            // What is dropped below need not be expanded.
            request.packed |= throttled;
            request.max_wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        }
        let mut polled = self.poll_in_pieces(request, context).await?;
        if throttled {
            polled.batches.clear();
            polled.head.epochs.clear();
            polled.head.next_offset = polled.head.position_offset;
            polled.held.settle(0);
        }
        let access = &self.node.access;
        access.charge(context, Direction::Read, polled.bytes());
        Ok(polled)
    }

    /// The bytes that a user with a read quota may read now: one second's worth, or 0 if it is still over the quota after `wait`.
    pub async fn allowance(&self, context: &CallContext, wait: Duration) -> Option<u64> {
        let access = &self.node.access;
        let quota = access.quota(context, Direction::Read)?;
        let within = timeout(wait, access.wait_for_quota(context, Direction::Read)).await;
        Some(within.map_or(0, |()| quota))
    }
}
