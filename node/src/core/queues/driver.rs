//! A coordinator's background work: it times out locks, has dead letters written, and drops the queues of deleted topics and
//! expired groups.

use super::{Coordinator, Queues, partition_of_queue};
use crate::{
    core::ask_each,
    failure::{Failure, Reason},
    queues::{DeleteQueue, ExpireLocks, GroupQueues, QueueChange, QueueEdit, QueuesState, Span},
    replicated::StateMachine,
    request_context::CallContext,
};
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, sleep_until},
};

/// The deadline of one attempt, and the pause after a failed one.
pub(super) const ATTEMPT: Duration = Duration::from_secs(5);
const BACKOFF: Duration = Duration::from_millis(500);
const SURVEY_EVERY: Duration = Duration::from_secs(5);
const FORGET_EVERY: Duration = Duration::from_secs(3600);
/// Queues whose dead letters are in memory at a time.
const DEAD_LETTER_WRITERS: usize = 4;

/// Runs until the node stops. Nothing happens before the cluster's first queue.
pub(in crate::core) async fn run(queues: &Queues, forget_after: Duration) {
    let driver = &Driver {
        queues,
        forget_after,
        writers: Semaphore::new(DEAD_LETTER_WRITERS),
    };
    queues
        .host
        .drive(|coordinator| lead(driver, coordinator))
        .await;
}

struct Driver<'a> {
    queues: &'a Queues,
    /// The setting `groups.forget_after`.
    forget_after: Duration,
    writers: Semaphore,
}

/// With a queue's group and partition id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Expire(String, u64),
    DeadLetters(String, u64),
    Survey,
    Forget,
}

/// Returns when this node no longer leads.
async fn lead(driver: &Driver<'_>, coordinator: Coordinator) {
    let queues = driver.queues;
    let (mut jobs, mut running) = (FuturesUnordered::new(), BTreeSet::new());
    while let Some(current) = queues.host.renew(&coordinator) {
        for job in due(queues, &current) {
            if running.insert(job.clone()) {
                jobs.push(work(driver, &coordinator, job).boxed());
            }
        }
        let tick = Instant::now() + QueuesState::TICK;
        loop {
            tokio::select! {
                biased;
                () = sleep_until(tick) => break,
                Some(done) = jobs.next() => { running.remove(&done); }
            }
        }
    }
}

fn due(queues: &Queues, coordinator: &Coordinator) -> Vec<Job> {
    let (now_us, mut due) = (queues.now_us(coordinator), vec![Job::Survey, Job::Forget]);
    coordinator.shard.read(|state| {
        for (group, id, queue) in state.active() {
            if queue.spans.iter().any(|span| span.has_expired(now_us)) {
                due.push(Job::Expire(group.to_owned(), id));
            }
            if queue.spans.iter().any(Span::is_dead_letter) {
                due.push(Job::DeadLetters(group.to_owned(), id));
            }
        }
    });
    due
}

async fn work(driver: &Driver<'_>, coordinator: &Coordinator, job: Job) -> Job {
    let queues = driver.queues;
    match job {
        Job::Survey => sleep(SURVEY_EVERY).await,
        Job::Forget => sleep((driver.forget_after / 4).clamp(SURVEY_EVERY, FORGET_EVERY)).await,
        Job::Expire(..) | Job::DeadLetters(..) => {}
    }
    let Some(coordinator) = &queues.host.renew(coordinator) else {
        return job;
    };
    let result = match &job {
        Job::Expire(group, id) => {
            queues
                .change_here(coordinator, group, *id, QueueChange::Expire(ExpireLocks {}))
                .await
        }
        Job::DeadLetters(group, id) => {
            let _writer = driver.writers.acquire().await;
            queues.write_dead_letters(coordinator, group, *id).await
        }
        Job::Survey => survey(queues, coordinator).await,
        Job::Forget => forget(driver, coordinator).await,
    };
    if let Err(failure) = result {
        tracing::debug!(%failure, "a queue coordinator's work failed and is repeated");
        sleep(BACKOFF).await;
    }
    job
}

/// Deletes the queues of deleted topics, and learns the offsets of logs on other nodes for the metrics.
async fn survey(queues: &Queues, coordinator: &Coordinator) -> Result<(), Failure> {
    let (controller, shard) = (queues.node.controller(), &coordinator.shard);
    let (mut gone, mut remote) = (Vec::new(), BTreeMap::new());
    shard.read(|state| {
        for (group, id, queue) in state.queues() {
            match partition_of_queue(&controller, id, queue) {
                Some(found) => drop(remote.insert(id, found)),
                // A higher id is of a topic that this node has not heard of yet.
                None if id < controller.next_partition_id() => gone.push((group.to_owned(), id)),
                None => {}
            }
        }
        let mut errors = shard.dead_letter_errors.lock();
        errors.retain(|(group, id), _| state.queue(group, *id).is_some());
    });
    remote.retain(|_, found| queues.node.replica(found.group()).is_none());
    let context = &CallContext::node(ATTEMPT);
    let logs = ask_each(
        remote
            .values()
            .map(|found| queues.log_bounds(found, context)),
    )
    .await;
    let logs = remote
        .into_keys()
        .zip(logs)
        .filter_map(|(id, log)| Some((id, log?)));
    *shard.remote_logs.lock() = logs.collect();
    let delete = || QueueChange::Delete(DeleteQueue::ANY);
    let deletions = gone
        .iter()
        .map(|(group, id)| queues.change_here(coordinator, group, *id, delete()));
    ask_each(deletions).await.into_iter().collect()
}

/// Deletes the long unchanged queues of groups that the group coordinator does not know, having expired them.
async fn forget(driver: &Driver<'_>, coordinator: &Coordinator) -> Result<(), Failure> {
    let (queues, groups) = (driver.queues, &driver.queues.groups);
    let unchanged_since_us = queues
        .now_us(coordinator)
        .saturating_sub(driver.forget_after.as_micros() as u64);
    let is_idle = |group: &GroupQueues| {
        group
            .queues
            .values()
            .all(|queue| queue.changed_us <= unchanged_since_us)
    };
    let idle = coordinator.shard.read(|state| {
        let idle = state
            .record()
            .groups
            .iter()
            .filter(|(_, group)| is_idle(group));
        Vec::from_iter(idle.map(|(name, _)| name.clone()))
    });
    for group in idle {
        let context = &CallContext::node(ATTEMPT);
        let known = Box::pin(groups.check_idle_share_group(&group, context)).await;
        if known.is_err_and(|failure| failure.reason == Reason::GroupNotFound) {
            let edit = QueueEdit {
                partition_id: None,
                change: QueueChange::Delete(DeleteQueue { unchanged_since_us }),
            };
            queues
                .commit_here(coordinator, queues.command(&group, vec![edit]), context)
                .await?;
        }
    }
    Ok(())
}

impl Queues {
    pub(super) async fn change_here(
        &self,
        coordinator: &Coordinator,
        group: &str,
        partition_id: u64,
        change: QueueChange,
    ) -> Result<(), Failure> {
        let command = self.command(group, vec![QueueEdit::of(partition_id, change)]);
        self.commit_here(coordinator, command, &CallContext::node(ATTEMPT))
            .await
            .map(drop)
    }
}
