//! A worker's call: it acknowledges messages and acquires more.

use super::{
    Delivery, Queues,
    dispatcher::{Grant, Order, PendingAck, Waiter},
};
use crate::{
    Form, Found, coordinator::any_group, fetch::guarded::MAX_THROTTLE,
    routing::lookup::check_not_internal,
};
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::queues::{Ack, AckKind, AckRun, Acknowledge, QueueChange, holder_of};
use std::{sync::Arc, time::Duration};
use tokio::{sync::oneshot, time::timeout_at};

/// Ranges in one partition's acknowledgement: one for each message that can be in flight.
const MAX_ACK_RUNS: usize = 20_000;

/// The acknowledgements are applied first.
pub struct QueueRequest {
    pub group: String,
    pub member: String,
    /// Each entry succeeds or fails as a whole. Its ranges ascend and don't overlap.
    pub acks: Vec<(Found, Vec<Ack>)>,
    /// Replaces the backoff for the releases among them.
    pub pause_ms: Option<u32>,
    /// Its releases get the default backoff.
    pub is_native: bool,
    pub fetch: Option<QueueFetch>,
}

/// Returns as soon as anything is acquired.
pub struct QueueFetch {
    pub partitions: Vec<Found>,
    /// The limit for all partitions together.
    pub max_records: u32,
    /// Until `max_wait` has passed, nothing is acquired unless batches of this size are ready, or the read-ahead is full.
    pub min_bytes: usize,
    /// The first batch always fits.
    pub max_bytes: usize,
    /// Passes `max_records` to reach the end of a batch.
    pub whole_batches: bool,
    pub max_wait: Duration,
    /// Takes only what can be claimed along with the acknowledgements, so that it does not hold up their confirmation.
    pub looks_once: bool,
    /// The worker asks one leader at a time, so its wait ends when another node has messages for it.
    pub asks_in_turn: bool,
    /// Starts at the earliest offset and reads committed, unless the group's configs say otherwise.
    pub native_defaults: bool,
    /// The form of the returned batches; not `Filled`.
    pub form: Form,
}

pub struct QueueReply {
    /// One for each entry of the request. `Ok` is committed, and any failure but an unknown outcome has changed nothing.
    pub acks: Vec<Result<(), Failure>>,
    /// Only the partitions with messages or a failure.
    pub fetched: Vec<(Found, Result<Delivery, Failure>)>,
    pub lock: Duration,
    /// The total of trimmed, unfinished offsets in the fetch's partitions.
    pub trimmed: u64,
}

impl Queues {
    /// Needs the read right on the group, and on each topic. Safe to cancel: what was acquired is then given back uncounted.
    pub async fn exchange(
        self: &Arc<Self>,
        request: QueueRequest,
        context: &CallContext,
    ) -> Result<QueueReply, Failure> {
        let (group, holder) = (request.group.as_str(), holder_of(&request.member));
        any_group(group)?;
        self.authorize(context, Right::Read, Resource::Group(group))?;
        self.node.check_not_stopping()?;
        self.place_or_create(group, context).await?;
        let (mut order, mut outcomes, mut fetched) = (Order::default(), Vec::new(), Vec::new());
        let configs = self.node.share_configs(group);
        for (found, acks) in request.acks {
            let default_backoff_ms = match acks.iter().any(|ack| ack.kind == AckKind::Release) {
                true if request.is_native => configs.default_backoff_ms.to_vec(),
                _ => Vec::new(),
            };
            let (reply, outcome) = oneshot::channel();
            outcomes.push(outcome);
            match self
                .check_queue_topic(&found, context)
                .and_then(|()| runs_of(&acks))
            {
                Ok(runs) if !runs.is_empty() => order.acks.push(PendingAck {
                    partition_id: found.group().0,
                    change: QueueChange::Acknowledge(Acknowledge {
                        holder,
                        runs,
                        pause_ms: request.pause_ms,
                        default_backoff_ms,
                        keeps_rejected: request.is_native && configs.counts_jobs,
                    }),
                    reply: Some(reply),
                }),
                checked => drop(reply.send(checked.map(drop))),
            }
        }
        let (reply, granted) = oneshot::channel();
        let mut throttled_for = None;
        let may_be_long = request.fetch.as_ref().is_some_and(|it| !it.looks_once);
        if let Some(mut fetch) = request.fetch {
            fetch.partitions.retain(|found| {
                let checked = self.check_queue_topic(found, context);
                let refusal = checked.and_then(|()| configs.check_work(&found.topic));
                let refusal = refusal.err();
                let is_allowed = refusal.is_none();
                fetched.extend(refusal.map(|failure| (found.clone(), Err(failure))));
                is_allowed
            });
            self.limit_queue_fetch(&mut fetch, context);
            match self.fetch.allowance(context, Duration::ZERO).await {
                Some(0) => throttled_for = Some(fetch.max_wait.min(MAX_THROTTLE)),
                quota => {
                    fetch.max_bytes =
                        quota.unwrap_or(u64::MAX).min(fetch.max_bytes as u64) as usize;
                    if !fetched.is_empty() {
                        fetch.max_wait = Duration::ZERO;
                    }
                    order.waiter = Some(Waiter::new(holder, fetch, reply));
                }
            }
        }
        let waits = order.waiter.is_some();
        self.submit(group, order);
        let mut acks = Vec::new();
        for outcome in outcomes {
            let outcome = timeout_at(context.deadline, outcome).await;
            let unknown = || {
                Err(Failure::outcome_unknown(
                    "the acknowledgement was not confirmed in time",
                ))
            };
            acks.push(outcome.ok().and_then(Result::ok).unwrap_or_else(unknown));
        }
        if let Some(wait) = throttled_for {
            self.fetch.allowance(context, wait).await;
        }
        let mut trimmed = 0;
        if waits && let Ok(Ok(grant)) = timeout_at(context.deadline, granted).await {
            trimmed = grant.trimmed;
            for (_, claimed) in &grant.fetched {
                if let Ok(claimed) = claimed {
                    self.prepare_pieces(claimed, context).await;
                }
            }
            fetched.extend(self.hand_over(grant, group, context));
        }
        let lock = match may_be_long {
            true => self.node.share_configs(group).lock_duration,
            false => configs.lock_duration,
        };
        Ok(QueueReply {
            acks,
            fetched,
            lock,
            trimmed,
        })
    }

    pub(super) fn check_queue_topic(
        &self,
        found: &Found,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let name = &found.topic.name;
        self.authorize(context, Right::Read, Resource::Topic(name))?;
        check_not_internal(name)?;
        let is_current = found.current(&self.node.controller()).is_some();
        is_current
            .then_some(())
            .ok_or_else(|| Failure::topic_not_found(name))
    }

    fn limit_queue_fetch(&self, fetch: &mut QueueFetch, context: &CallContext) {
        let limits = self.node.limits();
        fetch.max_wait = fetch
            .max_wait
            .min(limits.max_wait)
            .min(context.left() * 9 / 10);
        fetch.max_bytes = limits.max_poll_bytes.min(fetch.max_bytes as u64) as usize;
        fetch.min_bytes = fetch.min_bytes.min(fetch.max_bytes);
        fetch.partitions.sort_by_key(Found::group);
        fetch.partitions.dedup_by_key(|found| found.group());
    }

    /// A right may have been revoked during the wait.
    fn hand_over(
        &self,
        mut grant: Grant,
        group: &str,
        context: &CallContext,
    ) -> Vec<(Found, Result<Delivery, Failure>)> {
        let access = &self.node.access;
        let mut fetched = Vec::new();
        for (found, result) in std::mem::take(&mut grant.fetched) {
            let topic = Resource::Topic(&found.topic.name);
            match access.check(
                context,
                &[(Right::Read, Resource::Group(group)), (Right::Read, topic)],
            ) {
                Ok(()) => {
                    let result = result.map(|claimed| self.delivery(claimed));
                    let bytes = result.as_ref().map_or(0, |delivery| delivery.held.bytes());
                    access.charge_read(context, found.topic.topic_id, bytes);
                    fetched.push((found, result));
                }
                Err(failure) => {
                    fetched.push((found.clone(), Err(failure)));
                    grant.fetched.push((found, result));
                }
            }
        }
        fetched
    }
}

/// Checks the ranges, and joins neighbours of the same kind.
fn runs_of(acks: &[Ack]) -> Result<Vec<AckRun>, Failure> {
    let invalid = |problem| Failure::field(Reason::InvalidArgument, "offsets", problem);
    let mut runs: Vec<AckRun> = Vec::new();
    for Ack { offsets, kind } in acks {
        let (from, to, kind) = (offsets.start, offsets.end, *kind);
        if from >= to || runs.last().is_some_and(|last| last.to > from) {
            return Err(invalid(format!(
                "the range from offset {from} is empty, or does not follow the one before"
            )));
        }
        match runs
            .last_mut()
            .filter(|last| last.to == from && last.kind == kind)
        {
            Some(last) => last.to = to,
            None => runs.push(AckRun { from, to, kind }),
        }
    }
    match runs.len() {
        0..=MAX_ACK_RUNS => Ok(runs),
        count => Err(invalid(format!(
            "{count} ranges; allowed: at most {MAX_ACK_RUNS}"
        ))),
    }
}
