//! The locks that a worker holds, and the task that renews and releases them.
//!
//! The server knows a lock by worker and offset. A worker whose lock expired may get the same message again while its first job
//! still runs, so each delivery has a serial number here, and a job can act only on its own.

mod carried;

use super::calls::{AckError, Queues};
use crate::error::ClientError;
use crate::group::Received;
use crate::partition::TopicPartition;
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use imprint_proto::v1::{self, QueueAction};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

/// Renewals within one lock time, so that one may fail.
const RENEWALS_PER_LOCK: u32 = 3;
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_millis(10);
const SINGLE_CALLS_AT_ONCE: usize = 32;
/// Longer times are cut to this, so that adding them to an instant cannot overflow.
const FOREVER: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// What an acknowledgement asks for.
#[derive(Clone, Copy)]
struct Action {
    kind: QueueAction,
    retry_after_ms: Option<u32>,
}

impl From<QueueAction> for Action {
    fn from(kind: QueueAction) -> Self {
        Self {
            kind,
            retry_after_ms: None,
        }
    }
}

/// A partition, and the id of its topic.
type Source = (TopicPartition, u64);

/// One delivery of a message.
#[derive(Debug, Clone)]
pub(super) struct Claim {
    message: (Source, u64),
    serial: u64,
}

#[derive(Debug)]
struct Lock {
    serial: u64,
    lock_time: Duration,
    renew_at: Instant,
    release_at: Instant,
    /// Its job is gone, so `release_at` is final.
    is_abandoned: bool,
    expiry: watch::Sender<Instant>,
}

#[derive(Debug)]
pub(super) struct Locks {
    pub queues: Queues,
    pub worker: v1::QueueWorker,
    /// By partition and offset.
    held: Mutex<BTreeMap<(Source, u64), Lock>>,
    next_serial: AtomicU64,
    /// Something may be due earlier than [`Locks::maintain`] expects.
    changed: Notify,
    /// Releases that are yet to be sent, by their pause in milliseconds.
    pauses: Mutex<BTreeMap<u32, Vec<Claim>>>,
    /// Held while some of those are in flight.
    sending_pauses: tokio::sync::Mutex<()>,
    /// A job may be released on any thread.
    runtime: tokio::runtime::Handle,
    /// The highest count of trimmed offsets in a reply.
    pub trimmed: AtomicU64,
}

impl Locks {
    pub fn new(queues: Queues, worker: v1::QueueWorker) -> Self {
        Self {
            queues,
            worker,
            held: Mutex::default(),
            next_serial: AtomicU64::new(0),
            changed: Notify::new(),
            pauses: Mutex::default(),
            sending_pauses: tokio::sync::Mutex::default(),
            runtime: tokio::runtime::Handle::current(),
            trimmed: AtomicU64::new(0),
        }
    }

    /// Records a delivery. Also returns when its lock expires.
    pub fn insert(
        &self,
        message: &Received,
        topic_id: u64,
        lock_time: Duration,
        max_handling: Duration,
    ) -> (Claim, watch::Receiver<Instant>) {
        let now = Instant::now();
        let claim = Claim {
            message: ((message.partition.clone(), topic_id), message.offset),
            serial: self.next_serial.fetch_add(1, Ordering::Relaxed),
        };
        let (expiry, watched) = watch::channel(now + lock_time);
        let lock = Lock {
            serial: claim.serial,
            lock_time,
            renew_at: now + renewal_interval(lock_time),
            release_at: now + max_handling.min(FOREVER),
            is_abandoned: false,
            expiry,
        };
        self.held.lock().insert(claim.message.clone(), lock);
        self.changed.notify_one();
        (claim, watched)
    }

    /// Has the message released after `delay`. Only the first call counts.
    pub fn abandon(&self, claim: &Claim, delay: Duration) {
        self.update(claim, |lock| {
            if !std::mem::replace(&mut lock.is_abandoned, true) {
                lock.release_at = Instant::now() + delay.min(FOREVER);
            }
        });
    }

    /// Releases the message in the background, and has the server keep its pause.
    pub fn pause(self: &Arc<Self>, claim: &Claim, pause: Duration) {
        if pause.as_millis() > imprint_proto::limits::MAX_RETRY_PAUSE_MS.into() {
            return self.abandon(claim, pause);
        }
        if !self.remove(claim) {
            return;
        }
        let mut pauses = self.pauses.lock();
        if pauses.is_empty() {
            let locks = Arc::clone(self);
            self.runtime.spawn(async move { locks.send_pauses().await });
        }
        pauses
            .entry(pause.as_millis() as u32)
            .or_default()
            .push(claim.clone());
    }

    /// Returns once the releases of all earlier calls of [`Locks::pause`] are answered. If one fails, its lock expires.
    pub async fn send_pauses(&self) {
        let _sending = self.sending_pauses.lock().await;
        let pauses = std::mem::take(&mut *self.pauses.lock());
        let mut calls = FuturesUnordered::new();
        for (pause_ms, claims) in pauses {
            if calls.len() == SINGLE_CALLS_AT_ONCE {
                calls.next().await;
            }
            let action = Action {
                kind: QueueAction::Release,
                retry_after_ms: Some(pause_ms),
            };
            calls.push(self.send(claims, action));
        }
        while calls.next().await.is_some() {}
    }

    pub fn forget_all(&self) {
        self.held.lock().clear();
    }

    /// Accepts, releases or rejects. The results are in the order of `claims`.
    pub async fn finish(
        &self,
        claims: Vec<Claim>,
        action: QueueAction,
    ) -> Vec<Result<(), AckError>> {
        let sent = self.send(self.remove_all(&claims), action.into()).await;
        in_order(&claims, sent)
    }

    /// Renews and releases locks when they are due. A slow call delays no other.
    pub async fn maintain(self: Arc<Self>) {
        let (mut renewals, mut releases) = (FuturesUnordered::new(), FuturesUnordered::new());
        loop {
            let (renew, release, next) = self.take_due(Instant::now());
            if !renew.is_empty() {
                renewals.push(self.renew(renew));
            }
            if !release.is_empty() {
                // If this fails, the locks expire.
                releases.push(self.send(release, QueueAction::Release.into()));
            }
            tokio::select! {
                biased;
                Some(()) = renewals.next() => {}
                Some(_) = releases.next() => {}
                () = self.changed.notified() => {}
                () = sleep_until(next) => {}
            }
        }
    }

    /// The locks to renew, those to release, and when the next is due.
    fn take_due(&self, now: Instant) -> (Vec<Claim>, Vec<Claim>, Instant) {
        let (mut renew, mut release, mut next) = (Vec::new(), Vec::new(), now + FOREVER);
        self.held.lock().retain(|message, lock| {
            let serial = lock.serial;
            let claim = || Claim {
                message: message.clone(),
                serial,
            };
            if lock.release_at <= now {
                release.push(claim());
                return false;
            }
            // A little early, so that messages that came together are renewed together.
            let interval = renewal_interval(lock.lock_time);
            if lock.renew_at <= now + interval / 4 {
                lock.renew_at = now + interval;
                renew.push(claim());
            }
            next = next.min(lock.renew_at).min(lock.release_at);
            true
        });
        (renew, release, next)
    }

    async fn renew(&self, claims: Vec<Claim>) {
        let sent = Instant::now();
        let partitions = by_partition(&claims).into_iter();
        let renewals = partitions.map(|claims| async move {
            for (claim, result) in self.send_together(claims, QueueAction::Renew.into()).await {
                match result {
                    Ok(lock_time) => self.update(&claim, |lock| {
                        lock.lock_time = lock_time;
                        lock.renew_at = lock.renew_at.min(sent + renewal_interval(lock_time));
                        lock.expiry.send_replace(sent + lock_time);
                    }),
                    Err(AckError::NotHeld) => _ = self.remove(&claim),
                    Err(error) => tracing::debug!(%error, "a lock was not renewed"),
                }
            }
        });
        join_all(renewals).await;
    }

    /// One call for each partition.
    async fn send(
        &self,
        mut claims: Vec<Claim>,
        action: Action,
    ) -> Vec<(Claim, Result<Duration, AckError>)> {
        claims.sort_by(|a, b| a.message.cmp(&b.message));
        let partitions = by_partition(&claims).into_iter();
        let calls = partitions.map(|claims| self.send_together(claims, action));
        join_all(calls).await.concat()
    }

    /// `claims` are of one partition. One lost lock fails the whole call, so each is then tried alone.
    async fn send_together(
        &self,
        claims: &[Claim],
        action: Action,
    ) -> Vec<(Claim, Result<Duration, AckError>)> {
        let together = self.call(claims, action, None).await;
        self.resolve(claims, action, together).await
    }

    /// The result of each claim, from that of their common call.
    async fn resolve(
        &self,
        claims: &[Claim],
        action: Action,
        together: Result<Duration, AckError>,
    ) -> Vec<(Claim, Result<Duration, AckError>)> {
        let mut results = Vec::new();
        for some in claims.chunks(SINGLE_CALLS_AT_ONCE) {
            let each = some.iter().map(|claim| async {
                let result = match &together {
                    Err(AckError::NotHeld) if claims.len() > 1 => {
                        self.call(std::slice::from_ref(claim), action, None).await
                    }
                    result => result.clone(),
                };
                (claim.clone(), result)
            });
            results.extend(join_all(each).await);
        }
        results
    }

    /// Returns the lock time.
    async fn call(
        &self,
        claims: &[Claim],
        action: Action,
        lost_reply: Option<ClientError>,
    ) -> Result<Duration, AckError> {
        let request = self.request(claims, action)?;
        let reply = self
            .queues
            .send_acknowledgement(request, lost_reply)
            .await?;
        Ok(Duration::from_millis(reply.lock_ms.into()))
    }

    /// Releases messages of one partition so that their delivery, which has this count, does not count.
    pub async fn undo(&self, claims: &[Claim], deliveries: u32) -> Result<(), AckError> {
        let mut request = self.request(&self.remove_all(claims), QueueAction::Release.into())?;
        request.undo_delivery = deliveries;
        self.queues.acknowledge(request).await
    }

    fn request(
        &self,
        claims: &[Claim],
        action: Action,
    ) -> Result<v1::AcknowledgeRequest, AckError> {
        let (partition, topic_id) = &claims.first().ok_or(AckError::NotHeld)?.message.0;
        Ok(v1::AcknowledgeRequest {
            group: self.worker.group.clone(),
            member_id: self.worker.member_id.clone(),
            topic: partition.topic.to_string(),
            topic_id: *topic_id,
            partition: partition.partition,
            offsets: claims.iter().map(|claim| claim.message.1).collect(),
            action: action.kind.into(),
            retry_after_ms: action.retry_after_ms,
            undo_delivery: 0,
        })
    }

    fn update(&self, claim: &Claim, change: impl FnOnce(&mut Lock)) {
        let mut held = self.held.lock();
        if let Some(lock) = held.get_mut(&claim.message)
            && lock.serial == claim.serial
        {
            change(lock);
            self.changed.notify_one();
        }
    }

    /// Returns those whose locks were still there.
    fn remove_all(&self, claims: &[Claim]) -> Vec<Claim> {
        Vec::from_iter(claims.iter().filter(|claim| self.remove(claim)).cloned())
    }

    /// Whether the lock was still there.
    fn remove(&self, claim: &Claim) -> bool {
        let mut held = self.held.lock();
        let is_own = held
            .get(&claim.message)
            .is_some_and(|lock| lock.serial == claim.serial);
        is_own && held.remove(&claim.message).is_some()
    }
}

/// A result for each of `claims`. One that was not sent was not held.
fn in_order(
    claims: &[Claim],
    sent: Vec<(Claim, Result<Duration, AckError>)>,
) -> Vec<Result<(), AckError>> {
    let sent = sent.into_iter();
    let mut results =
        BTreeMap::from_iter(sent.map(|(claim, result)| (claim.serial, result.map(drop))));
    let result_of = |claim: &Claim| {
        results
            .remove(&claim.serial)
            .unwrap_or(Err(AckError::NotHeld))
    };
    claims.iter().map(result_of).collect()
}

/// `claims` are sorted.
fn by_partition(claims: &[Claim]) -> Vec<&[Claim]> {
    claims.chunk_by(|a, b| a.message.0 == b.message.0).collect()
}

fn renewal_interval(lock_time: Duration) -> Duration {
    (lock_time / RENEWALS_PER_LOCK).max(MIN_RENEWAL_INTERVAL)
}
