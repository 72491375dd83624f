//! Takes jobs from a work queue, which Kafka calls a share group.
//!
//! Any number of [`Worker`]s take messages from the same partitions. Each message becomes a [`Job`], which is locked for its worker
//! until it is accepted, released or rejected. Delivery is *at least once*. It is in no order, unless the queue is configured
//! with [`QueueOrder::Key`](crate::v1::QueueOrder::Key).
//!
//! ```no_run
//! # async fn example(client: imprint_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let mut worker = client.worker("mailers", &["emails"], Default::default()).await?;
//! loop {
//!     let job = worker.next().await?;
//!     println!("sending {:?}", job.text());
//!     if let Err(error) = worker.accept_and_take_next(job).await {
//!         eprintln!("it may be sent again: {error}");
//!     }
//! }
//! # }
//! ```
//!
//! A worker does not read ahead: it holds only the jobs that were asked for, so an idle worker gets the next one. Background tasks
//! renew their locks and the worker's session. To process jobs concurrently, move each into a task of its own.

mod calls;
mod job;
mod locks;

pub use calls::{AckError, Queues};
pub use job::{Job, Verdict};

use crate::client::Client;
use crate::consumer::OnTrimmed;
use crate::error::ClientError;
use crate::group::{default_member_name, new_member_id};
use crate::retry;
use imprint_proto::v1;
use locks::Locks;
use std::collections::VecDeque;
use std::sync::{Arc, atomic::Ordering};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// The long poll of a worker that waits indefinitely.
const LONG_POLL: Duration = Duration::from_secs(5);
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// Settings of a [`Worker`]. Those of the queue itself are set with [`Queues::configure`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct WorkerOptions {
    /// The worker's label in `imprint group describe`. Default: the program's name and process id.
    pub name: Option<String>,
    /// A job that is held for this long is released, so that a stuck handler does not keep it. Default 5 min.
    pub max_handling: Duration,
    /// Bytes to receive at a time, though at least one message. Default 1 MiB.
    pub max_bytes: u32,
    /// What to do while [`Worker::trimmed`] is not 0. Default: fail. Either other choice takes the retained messages.
    pub on_trimmed: OnTrimmed,
}

impl Default for WorkerOptions {
    fn default() -> Self {
        WorkerOptions {
            name: None,
            max_handling: Duration::from_secs(300),
            max_bytes: 1 << 20,
            on_trimmed: OnTrimmed::Fail,
        }
    }
}

/// A member of a work queue.
///
/// End it with [`Worker::close`], which releases its jobs at once. After a drop or a crash, they wait until their locks expire.
#[derive(Debug)]
pub struct Worker {
    locks: Arc<Locks>,
    options: WorkerOptions,
    /// A task, so that messages are not lost if the caller stops waiting.
    receiving: Option<AbortOnDropHandle<Result<Vec<Job>, ClientError>>>,
    /// What came with an acknowledgement, or what a cancelled call received beyond the next call's limit.
    received: VecDeque<Job>,
    _tasks: [AbortOnDropHandle<()>; 2],
}

impl Client {
    /// Joins the queue `group`, creating it if necessary, to take messages of `topics`, which must exist.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `GROUP_LIMIT`, `GROUP_NOT_FOUND` if a consumer group has that name, or one of the [common
    /// errors](ClientError#common-errors).
    pub async fn worker(
        &self,
        group: &str,
        topics: &[&str],
        options: WorkerOptions,
    ) -> Result<Worker, ClientError> {
        let worker = v1::QueueWorker {
            group: group.to_owned(),
            member_id: new_member_id(self),
            topics: topics.iter().map(|&topic| topic.to_owned()).collect(),
            client: options.name.clone().unwrap_or_else(default_member_name),
        };
        let queues = self.queues();
        let joined = queues.join(worker.clone()).await?;
        let locks = Arc::new(Locks::new(queues, worker));
        let tasks = [
            tokio::spawn(keep_session(Arc::clone(&locks), joined)),
            tokio::spawn(Arc::clone(&locks).maintain()),
        ];
        Ok(Worker {
            locks,
            options,
            receiving: None,
            received: VecDeque::new(),
            _tasks: tasks.map(AbortOnDropHandle::new),
        })
    }
}

impl Worker {
    /// Waits for the next job, also through an outage of the cluster.
    ///
    /// Cancellation safe: a job that arrives afterwards is held for the next call.
    ///
    /// # Errors
    /// Only permanent ones, such as `TOPIC_NOT_FOUND` and `PERMISSION_DENIED`. The next call tries again. `OFFSET_OUT_OF_RANGE`
    /// (see [`WorkerOptions::on_trimmed`]) lasts until the queue is reset, which takes a new worker.
    pub async fn next(&mut self) -> Result<Job, ClientError> {
        loop {
            if let Some(job) = self.next_batch(1).await?.pop() {
                return Ok(job);
            }
        }
    }

    /// As [`Worker::next`], for at least one job and up to `most`.
    ///
    /// # Errors
    /// As [`Worker::next`].
    pub async fn next_batch(&mut self, most: usize) -> Result<Vec<Job>, ClientError> {
        let mut failures = 0;
        loop {
            match self.next_batch_within(most, LONG_POLL).await {
                Ok(jobs) if jobs.is_empty() => failures = 0,
                Err(error) if error.is_transient() => {
                    tracing::warn!(group = %self.locks.worker.group, %error, "the queue can't be reached");
                    let options = self.locks.queues.options();
                    sleep(retry::pause(options, failures, error.retry_after())).await;
                    failures += 1;
                }
                result => return result,
            }
        }
    }

    /// As [`Worker::next_batch`], but returns no job if none comes within `wait`, or the server's longest wait.
    ///
    /// # Errors
    /// As [`Worker::next`], and [transient](ClientError::is_transient) ones that outlast the client's deadline.
    pub async fn next_batch_within(
        &mut self,
        most: usize,
        wait: Duration,
    ) -> Result<Vec<Job>, ClientError> {
        let most = most.max(1);
        self.received.retain(Job::is_held);
        if self.received.is_empty() {
            let jobs = self.receive(most, wait).await?;
            self.received.extend(jobs);
        }
        self.check_trimmed().await?;
        let count = most.min(self.received.len());
        Ok(self.received.drain(..count).collect())
    }

    /// Applies `on_trimmed`. A worker that fails gives back what it has received.
    async fn check_trimmed(&mut self) -> Result<(), ClientError> {
        let count = self.trimmed();
        if count == 0 || self.options.on_trimmed != OnTrimmed::Fail {
            return Ok(());
        }
        Job::give_back_all(&Vec::from(std::mem::take(&mut self.received))).await;
        let queue = &self.locks.worker.group;
        let message =
            format!("retention or a trim removed {count} unfinished message(s) of queue {queue}");
        Err(ClientError::removed(count, message))
    }

    /// Acknowledges several jobs, with one call for each partition. The results are in the order of `jobs`.
    pub async fn acknowledge(&self, jobs: Vec<Job>, verdict: Verdict) -> Vec<Result<(), AckError>> {
        Job::finish_all(&jobs, verdict).await
    }

    /// As [`Job::accept`], and takes the next job in the same call and commit, if one is ready. [`Worker::next`] then returns it
    /// at once. The acknowledgement never waits for a job.
    ///
    /// The worker holds that job meanwhile, so call `next` soon, or [`Worker::close`], which gives it back.
    ///
    /// # Errors
    /// As [`Job::accept`].
    pub async fn accept_and_take_next(&mut self, job: Job) -> Result<(), AckError> {
        let results = self.acknowledge_and_take_next(vec![job], Verdict::Accept, 1);
        results.await.into_iter().collect()
    }

    /// As [`Worker::acknowledge`], and takes up to `most` jobs as [`Worker::accept_and_take_next`] does.
    pub async fn acknowledge_and_take_next(
        &mut self,
        jobs: Vec<Job>,
        verdict: Verdict,
        most: usize,
    ) -> Vec<Result<(), AckError>> {
        let takes = most > 0 && self.receiving.is_none() && self.received.is_empty();
        let Some(claims) = Job::claims_of(&jobs, &self.locks).filter(|_| takes) else {
            return self.acknowledge(jobs, verdict).await;
        };
        let (locks, max_handling) = (Arc::clone(&self.locks), self.options.max_handling);
        let (request, count) = (self.request(most, Duration::ZERO), jobs.len());
        let (report, results) = oneshot::channel();
        self.receiving = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let call = locks.finish_and_receive((claims, verdict.into()), request, max_handling);
            let (results, next) = call.await;
            // Only now, since a job that is dropped while it is held is released.
            drop(jobs);
            let _ = report.send(results);
            Ok(next)
        })));
        let next = self.await_receiving().await;
        self.received.extend(next.into_iter().flatten());
        // The runtime is shutting down.
        let unsent = |_| vec![Err(AckError::Unknown(ClientError::timed_out(""))); count];
        results.await.unwrap_or_else(unsent)
    }

    /// The id under which `imprint group describe` lists this worker.
    pub fn member_id(&self) -> &str {
        &self.locks.worker.member_id
    }

    /// How many unfinished offsets of this worker's topics retention or a trim has removed since the queue was created or reset,
    /// or its loss was [accepted](Queues::accept_loss). Each request for jobs updates it.
    pub fn trimmed(&self) -> u64 {
        self.locks.trimmed.load(Ordering::Relaxed)
    }

    /// Releases every job that the worker still holds, and leaves the queue. Those that it has taken but not handed out use up no
    /// delivery.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors). The locks and the session then expire.
    pub async fn close(mut self) -> Result<(), ClientError> {
        if self
            .receiving
            .as_ref()
            .is_some_and(|task| task.is_finished())
        {
            let late = self.await_receiving().await;
            self.received.extend(late.into_iter().flatten());
        }
        Job::give_back_all(self.received.make_contiguous()).await;
        let locks = Arc::clone(&self.locks);
        drop(self);
        locks.forget_all();
        locks.send_pauses().await;
        locks.queues.leave(locks.worker.clone()).await
    }

    async fn receive(&mut self, most: usize, wait: Duration) -> Result<Vec<Job>, ClientError> {
        if self.receiving.is_some() {
            // A cancelled call began it, perhaps with a longer wait.
            let ended = timeout(wait, self.await_receiving()).await;
            return ended.unwrap_or(Ok(Vec::new()));
        }
        let (locks, max_handling) = (Arc::clone(&self.locks), self.options.max_handling);
        let request = self.request(most, wait);
        self.receiving = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let mut reply = locks.queues.receive(request).await?;
            Ok(Job::all_of(&locks, &mut reply, max_handling))
        })));
        self.await_receiving().await
    }

    /// Safe to cancel.
    async fn await_receiving(&mut self) -> Result<Vec<Job>, ClientError> {
        let Some(task) = &mut self.receiving else {
            return Ok(Vec::new());
        };
        let ended = task.await;
        self.receiving = None;
        match ended.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(jobs) => jobs,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(Err(_)) => Ok(Vec::new()),
        }
    }

    fn request(&self, most: usize, wait: Duration) -> v1::ReceiveRequest {
        v1::ReceiveRequest {
            worker: Some(self.locks.worker.clone()),
            max_messages: u32::try_from(most).unwrap_or(u32::MAX),
            max_bytes: self.options.max_bytes,
            max_wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
            acknowledgements: Vec::new(),
        }
    }
}

/// Keeps the worker listed while it is busy. A failure needs no handling, since Receive joins too.
async fn keep_session(locks: Arc<Locks>, mut joined: v1::JoinQueueResponse) {
    loop {
        let interval = Duration::from_millis(joined.heartbeat_interval_ms.into());
        sleep(interval.max(MIN_HEARTBEAT_INTERVAL)).await;
        if let Ok(reply) = locks.queues.join(locks.worker.clone()).await {
            joined = reply;
        }
    }
}
