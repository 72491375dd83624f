//! Each user's bytes per second, counted on the node that the client is connected to.

use super::{Access, RECHECK_EVERY};
use imprint_node_base::{
    access::{
        rate::{Bucket, Rate},
        users::MAX_USERS,
    },
    clients::Event,
    failure::{Failure, Subreason},
    request::CallContext,
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
pub enum Direction {
    Write,
    Read,
}

/// The quota and its bucket for each direction.
type Buckets = [(u64, Bucket); 2];

/// By user.
#[derive(Default)]
pub(super) struct Quotas(Mutex<BTreeMap<Arc<str>, Buckets>>);

impl Access {
    /// The caller's quota in bytes per second, if there is one.
    pub fn quota(&self, context: &CallContext, direction: Direction) -> Option<u64> {
        let (who, users) = (self.client(context)?.requester(), self.users());
        let (write, read) = users.quota_in_force(who.user, who.subject);
        let quota = match direction {
            Direction::Write => write,
            Direction::Read => read,
        };
        (quota > 0).then_some(quota)
    }

    /// How long the caller stays over the quota; `None` if it is within it.
    pub fn quota_delay(&self, context: &CallContext, direction: Direction) -> Option<Duration> {
        self.with_bucket(context, direction, |bucket, rate, now| {
            bucket.delay(rate, now)
        })?
    }

    pub fn charge(&self, context: &CallContext, direction: Direction, bytes: u64) {
        self.with_bucket(context, direction, |bucket, rate, now| {
            bucket.charge(bytes, rate, now)
        });
    }

    /// Charges the read quota, and counts the caller among the topic's readers.
    pub(crate) fn charge_read(&self, context: &CallContext, topic_id: u64, bytes: u64) {
        self.charge(context, Direction::Read, bytes);
        context.note(Event::Consumed { topic_id, bytes });
    }

    /// Waits until the caller is within the quota, which may change meanwhile. Safe to cancel.
    pub async fn wait_for_quota(&self, context: &CallContext, direction: Direction) {
        if self.quota_delay(context, direction).is_some() {
            self.count_throttled(context);
        }
        while let Some(delay) = self.quota_delay(context, direction) {
            tokio::time::sleep(delay.min(RECHECK_EVERY)).await;
        }
    }

    /// Charges a unary write, or refuses it: while waiting it would hold memory and a call slot that other users need.
    pub(super) fn take_write_quota(
        &self,
        context: &CallContext,
        bytes: u64,
    ) -> Result<(), Failure> {
        if bytes == 0 {
            return Ok(());
        }
        let Some(delay) = self.quota_delay(context, Direction::Write) else {
            self.charge(context, Direction::Write, bytes);
            return Ok(());
        };
        self.count_throttled(context);
        let quota = self.quota(context, Direction::Write).unwrap_or_default();
        let message = format!("the user's write quota of {quota} bytes per second is used up");
        Err(Failure {
            retry_after: Some(delay),
            ..Subreason::QuotaExceeded.failure(message)
        })
    }

    fn count_throttled(&self, context: &CallContext) {
        self.audit.metrics.refused("quota");
        context.note(Event::Throttled);
    }

    fn with_bucket<T>(
        &self,
        context: &CallContext,
        direction: Direction,
        apply: impl FnOnce(&mut Bucket, Rate, Instant) -> T,
    ) -> Option<T> {
        let per_second = self.quota(context, direction)?;
        let user = &self.client(context)?.login.as_ref()?.user;
        let mut buckets = self.quotas.0.lock();
        // The default quota also applies to certificates without a user record, whose buckets then start anew.
        if buckets.len() > 4 * MAX_USERS {
            let users = self.users();
            buckets.retain(|name, _| users.by_name.contains_key(&**name));
        }
        let (quota, bucket) = &mut buckets.entry(Arc::clone(user)).or_default()[direction as usize];
        // A debt from a high quota would take very long to repay at a low one.
        if *quota != per_second {
            (*quota, *bucket) = (per_second, Bucket::default());
        }
        let rate = Rate {
            per_second,
            burst: per_second,
        };
        Some(apply(bucket, rate, Instant::now()))
    }
}
