//! A coordinator's background work: it times out locks, has dead letters written, and drops the queues of deleted topics.

use super::{Coordinator, Queues, partition_of_queue};
use crate::{
    core::ask_each,
    failure::Failure,
    queues::{DeleteQueue, ExpireLocks, QueueChange, QueueEdit, QueuesState, Span},
    replicated::StateMachine,
    request::context::CallContext,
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
/// Queues whose dead letters are in memory at a time.
const DEAD_LETTER_WRITERS: usize = 4;

/// Runs until the node stops. Nothing happens before the cluster's first queue.
pub(in crate::core) async fn run(queues: &Queues) {
    let driver = &Driver {
        queues,
        writers: Semaphore::new(DEAD_LETTER_WRITERS),
    };
    queues
        .host
        .drive(|coordinator| lead(driver, coordinator))
        .await;
}

struct Driver<'a> {
    queues: &'a Queues,
    writers: Semaphore,
}

/// With a queue's group and partition id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Expire(String, u64),
    DeadLetters(String, u64),
    Survey,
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
    let (now_us, mut due) = (queues.now_us(coordinator), vec![Job::Survey]);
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
    if job == Job::Survey {
        sleep(SURVEY_EVERY).await;
    }
    let Some(coordinator) = &queues.host.renew(coordinator) else {
        return job;
    };
    let result = match &job {
        Job::Expire(group, id) => {
            let change = QueueChange::Expire(ExpireLocks {});
            queues.change_here(coordinator, group, *id, change).await
        }
        Job::DeadLetters(group, id) => {
            let _writer = driver.writers.acquire().await;
            queues.write_dead_letters(coordinator, group, *id).await
        }
        Job::Survey => survey(queues, coordinator).await,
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
