//! A message that a worker holds.

use super::calls::AckError;
use super::locks::{Claim, Locks};
use crate::group::Received;
use futures_util::future::join_all;
use imprint_proto::v1;
use std::ops::Deref;
use std::sync::{Arc, atomic::Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// What became of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// As [`Job::accept`].
    Accept,
    /// As [`Job::release`].
    Release,
    /// As [`Job::reject`].
    Reject,
}

impl From<Verdict> for v1::QueueAction {
    fn from(verdict: Verdict) -> Self {
        match verdict {
            Verdict::Accept => Self::Accept,
            Verdict::Release => Self::Release,
            Verdict::Reject => Self::Reject,
        }
    }
}

/// A message that is locked for this worker. It dereferences to the [`Received`] message.
///
/// The lock is renewed in the background, up to [`max_handling`](crate::WorkerOptions::max_handling). A job that is dropped, for
/// example by `?` or a panic, is released.
#[derive(Debug)]
#[must_use = "a job that is dropped is released, and counts as a failed delivery"]
pub struct Job {
    message: Received,
    claim: Claim,
    /// When the lock expires. Closed once it is gone.
    expiry: watch::Receiver<Instant>,
    locks: Arc<Locks>,
    /// The delivery limit, if the queue has no dead-letter topic.
    drops_at: Option<u32>,
    keeps_exhausted: bool,
    keeps_rejected: bool,
    has_backoff: bool,
}

impl Job {
    /// Takes the messages out of `reply`.
    pub(super) fn all_of(
        locks: &Arc<Locks>,
        reply: &mut v1::ReceiveResponse,
        max_handling: Duration,
    ) -> Vec<Job> {
        // A reply that only has outcomes may know no count.
        match reply.messages.is_empty() && !reply.outcomes.is_empty() {
            true => _ = locks.trimmed.fetch_max(reply.trimmed, Ordering::Relaxed),
            false => locks.trimmed.store(reply.trimmed, Ordering::Relaxed),
        }
        let messages = std::mem::take(&mut reply.messages).into_iter();
        let job = |message| Job::new(locks, message, reply, max_handling);
        messages.map(job).collect()
    }

    fn new(
        locks: &Arc<Locks>,
        message: v1::QueueMessage,
        reply: &v1::ReceiveResponse,
        max_handling: Duration,
    ) -> Job {
        let (topic_id, lock_time) = (
            message.topic_id,
            Duration::from_millis(reply.lock_ms.into()),
        );
        let message = Received::from_queue(message);
        let (claim, expiry) = locks.insert(&message, topic_id, lock_time, max_handling);
        Job {
            message,
            claim,
            expiry,
            locks: Arc::clone(locks),
            drops_at: reply.drops.then_some(reply.delivery_limit),
            keeps_exhausted: reply.keeps_exhausted,
            keeps_rejected: reply.keeps_rejected,
            has_backoff: reply.has_backoff,
        }
    }

    /// The message is processed. After `Ok`, it is never delivered again.
    ///
    /// # Errors
    /// See [`AckError`]. The message may be delivered again.
    pub async fn accept(self) -> Result<(), AckError> {
        self.finish(Verdict::Accept).await
    }

    /// Returns the message to the queue for another attempt, after the queue's backoff. At the delivery limit it is dead-lettered or
    /// kept instead.
    ///
    /// # Errors
    /// See [`AckError`]. The message returns anyway when its lock expires.
    pub async fn release(self) -> Result<(), AckError> {
        self.finish(Verdict::Release).await
    }

    /// Returns a message that the worker could not begin to process. Unlike a release, this uses up none of its deliveries.
    ///
    /// # Errors
    /// As [`Job::release`].
    pub async fn give_back(self) -> Result<(), AckError> {
        let claims = std::slice::from_ref(&self.claim);
        self.locks.undo(claims, self.deliveries).await
    }

    /// Whether this verdict loses the message: the queue has no dead-letter topic, and drops the messages that are rejected or
    /// at the delivery limit.
    pub fn is_dropped_by(&self, verdict: Verdict) -> bool {
        self.drops_at.is_some_and(|limit| match verdict {
            Verdict::Accept => false,
            Verdict::Release => self.deliveries >= limit && !self.keeps_exhausted,
            Verdict::Reject => !self.keeps_rejected,
        })
    }

    /// Whether the queue keeps the message once its last delivery has failed, until [`Queues::retry`](crate::Queues::retry).
    /// Otherwise it is then dead-lettered or dropped.
    pub fn is_kept_when_exhausted(&self) -> bool {
        self.keeps_exhausted && self.drops_at.is_some()
    }

    /// Whether a release ends its deliveries, and the queue keeps it.
    pub fn is_kept_by_release(&self) -> bool {
        self.keeps_exhausted && self.drops_at.is_some_and(|limit| self.deliveries >= limit)
    }

    /// Whether the queue has a backoff, so that the server pauses a released message.
    pub fn has_backoff(&self) -> bool {
        self.has_backoff
    }

    /// Has the message delivered again after `delay`, and delays no other job.
    ///
    /// If the queue has a backoff, a `delay` of up to 12 hours takes its place and outlives the worker. Otherwise the worker holds
    /// the message meanwhile, and closing the worker releases it early.
    pub fn release_after(self, delay: Duration) {
        match self.has_backoff {
            true => self.locks.pause(&self.claim, delay),
            false => self.locks.abandon(&self.claim, delay),
        }
    }

    /// The message can never be processed. It goes to the queue's dead-letter topic, or is dropped if there is none.
    ///
    /// # Errors
    /// See [`AckError`]. The message may be delivered again.
    pub async fn reject(self) -> Result<(), AckError> {
        self.finish(Verdict::Reject).await
    }

    /// Completes when another worker may get the message: the lock was not renewed in time, `max_handling` has passed, or the
    /// worker was closed. Select on it to stop a long job.
    pub async fn lost(&self) {
        let mut expiry = self.expiry.clone();
        loop {
            let at = *expiry.borrow_and_update();
            if !matches!(timeout_at(at, expiry.changed()).await, Ok(Ok(()))) {
                return;
            }
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.expiry.has_changed().is_ok()
    }

    /// `None` if another worker holds one of the jobs.
    pub(super) fn claims_of(jobs: &[Job], locks: &Arc<Locks>) -> Option<Vec<Claim>> {
        let claim = |job: &Job| Arc::ptr_eq(&job.locks, locks).then(|| job.claim.clone());
        jobs.iter().map(claim).collect()
    }

    /// The jobs are of one reply. If a call fails, its messages return as after a release.
    pub(super) async fn give_back_all(jobs: &[Job]) {
        let mut calls = Vec::new();
        for jobs in jobs.chunk_by(|a, b| a.partition == b.partition && a.deliveries == b.deliveries)
        {
            let claims = Vec::from_iter(jobs.iter().map(|job| job.claim.clone()));
            calls.push(async move { jobs[0].locks.undo(&claims, jobs[0].deliveries).await });
        }
        join_all(calls).await;
    }

    /// The jobs may be of different workers.
    pub(super) async fn finish_all(jobs: &[Job], verdict: Verdict) -> Vec<Result<(), AckError>> {
        let mut results = Vec::new();
        for jobs in Vec::from_iter(jobs.chunk_by(|a, b| Arc::ptr_eq(&a.locks, &b.locks))) {
            let claims = jobs.iter().map(|job| job.claim.clone()).collect();
            results.extend(jobs[0].locks.finish(claims, verdict.into()).await);
        }
        results
    }

    async fn finish(self, verdict: Verdict) -> Result<(), AckError> {
        let results = Job::finish_all(&[self], verdict).await;
        results.into_iter().collect()
    }
}

impl Deref for Job {
    type Target = Received;

    fn deref(&self) -> &Received {
        &self.message
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.locks.abandon(&self.claim, Duration::ZERO);
    }
}
