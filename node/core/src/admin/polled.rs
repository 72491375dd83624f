//! Jobs that take longer than a call may. Each runs for as long as its caller keeps asking for the result.
//!
//! So no deadline limits a job's size, and a job ends soon after its caller has gone, however that happened. Jobs are only in
//! memory: a caller whose job is lost starts it again.

use imprint_node_base::failure::{Failure, Reason};
use imprint_raft::panics;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;

/// A job ends when nobody has asked for it for this long.
pub(super) const LEASE: Duration = Duration::from_secs(10);
/// How long a call waits for a job before it reports the progress, and how often a longer wait renews the lease.
pub(super) const POLL_WAIT: Duration = Duration::from_secs(1);

type Table<K, P, T> = Mutex<BTreeMap<K, (Job<P, T>, AbortOnDropHandle<()>)>>;

/// Jobs by key `K`. Each shares its progress `P` with those who ask, and ends with a `T`.
pub(super) struct Polled<K, P, T> {
    jobs: Arc<Table<K, P, T>>,
    max_jobs: usize,
    /// All jobs end when this turns true.
    stopping: watch::Receiver<bool>,
}

pub(super) struct Job<P, T> {
    pub progress: Arc<P>,
    result: watch::Receiver<Option<Result<T, Failure>>>,
    asked_at: Arc<Mutex<Instant>>,
}

impl<K, P, T> Polled<K, P, T>
where
    K: Ord + Clone + Send + 'static,
    P: Default + Send + Sync + 'static,
    T: Clone + Send + Sync + 'static,
{
    pub fn new(max_jobs: usize, stopping: watch::Receiver<bool>) -> Self {
        Self {
            jobs: Arc::default(),
            max_jobs,
            stopping,
        }
    }

    /// Renews the job's lease.
    pub fn join(&self, key: &K) -> Option<Job<P, T>> {
        Some(self.jobs.lock().get(key)?.0.renewed())
    }

    pub fn join_or_start<F: Future<Output = Result<T, Failure>> + Send + 'static>(
        &self,
        key: &K,
        work: impl FnOnce(Arc<P>) -> F,
    ) -> Result<Job<P, T>, Failure> {
        let mut jobs = self.jobs.lock();
        if let Some((job, _)) = jobs.get(key) {
            return Ok(job.renewed());
        }
        if jobs.len() >= self.max_jobs {
            let message = format!("{} other verifications are running", jobs.len());
            return Err(Failure::new(Reason::OverloadedCalls, message));
        }
        let (sender, result) = watch::channel(None);
        let job = Job {
            progress: Arc::default(),
            result,
            asked_at: Arc::new(Mutex::new(Instant::now())),
        };
        let work = panics::catch_async(work(Arc::clone(&job.progress)));
        let (table, own_key) = (Arc::downgrade(&self.jobs), key.clone());
        let (asked_at, mut stopping) = (Arc::clone(&job.asked_at), self.stopping.clone());
        let task = tokio::spawn(async move {
            let keep_result = async {
                let panicked = || Err(Failure::internal("the job panicked"));
                sender.send_replace(Some(work.await.unwrap_or_else(panicked)));
                std::future::pending::<()>().await
            };
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => {}
                () = lease_ended(&asked_at) => {}
                () = keep_result => {}
            }
            if let Some(table) = table.upgrade() {
                table.lock().remove(&own_key);
            }
        });
        jobs.insert(key.clone(), (job.renewed(), AbortOnDropHandle::new(task)));
        Ok(job)
    }

    /// Ends a job, so that the next one with this key starts anew.
    pub fn forget(&self, key: &K) {
        self.jobs.lock().remove(key);
    }
}

impl<P, T: Clone> Job<P, T> {
    fn renewed(&self) -> Self {
        *self.asked_at.lock() = Instant::now();
        Self {
            progress: Arc::clone(&self.progress),
            result: self.result.clone(),
            asked_at: Arc::clone(&self.asked_at),
        }
    }

    /// `None` if the job still runs after `wait`, or has been ended.
    pub async fn result_within(&mut self, wait: Duration) -> Option<Result<T, Failure>> {
        let until = Instant::now() + wait;
        loop {
            let renew_at = until.min(Instant::now() + POLL_WAIT);
            if let Ok(result) = timeout_at(renew_at, self.result.wait_for(Option::is_some)).await {
                return result.ok()?.clone();
            }
            *self.asked_at.lock() = Instant::now();
            if renew_at == until {
                return None;
            }
        }
    }
}

async fn lease_ended(asked_at: &Mutex<Instant>) {
    let ends_at = || *asked_at.lock() + LEASE;
    while Instant::now() < ends_at() {
        sleep_until(ends_at()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
    use tokio::time::sleep;

    type Counting = Polled<u8, AtomicU64, u64>;

    /// Takes a step each second.
    fn count_to(jobs: &Counting, key: u8, steps: u64) -> Result<Job<AtomicU64, u64>, Failure> {
        jobs.join_or_start(&key, |done| async move {
            while done.fetch_add(1, Relaxed) < steps {
                sleep(Duration::from_secs(1)).await;
            }
            Ok(steps)
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_runs_once_for_as_long_as_it_is_asked_for() {
        let (_stop, stopping) = watch::channel(false);
        let (jobs, began) = (Counting::new(1, stopping), Instant::now());
        let result = loop {
            let mut job = count_to(&jobs, 1, 3600).unwrap();
            match job.result_within(LEASE * 3).await {
                Some(result) => break result,
                None => sleep(LEASE / 2).await,
            }
        };
        assert_eq!(
            (result.unwrap(), began.elapsed().as_secs() / 60),
            (3600, 60)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_ends_with_its_caller_or_its_node_and_frees_its_place() {
        let (stop, stopping) = watch::channel(false);
        let jobs = Counting::new(1, stopping);
        let abandoned = count_to(&jobs, 1, 3600).unwrap().progress;
        let refused = count_to(&jobs, 2, 3600).err().unwrap();
        assert_eq!(refused.reason, Reason::OverloadedCalls);
        sleep(LEASE * 5).await;
        assert!(abandoned.load(Relaxed) <= LEASE.as_secs() + 1);
        assert!(jobs.join(&1).is_none());

        let mut job = count_to(&jobs, 2, 3600).unwrap();
        stop.send_replace(true);
        assert!(job.result_within(LEASE * 5).await.is_none());
        assert!(job.progress.load(Relaxed) <= 1 && jobs.join(&2).is_none());
    }
}
