//! A coordinator's background work: it ends locks and pauses, has dead letters written, brings retried messages back, and compares
//! its queues with their logs.

use super::{Coordinator, Queues, partition_of_queue};
use crate::{Found, ask_each, coordinator::place_in};
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use imprint_node_base::{
    failure::Failure, request::CallContext, support::btree, version::COUNTED_JOBS,
};
use imprint_node_state::{
    controller::QUEUES_TOPIC,
    progress::Progress,
    queues::{
        DeleteQueue, ExpireLocks, Outlook, QueueChange, QueueEdit, QueuesRecord, QueuesState,
        RetryKept, Span, TrimQueue,
    },
    replicated::StateMachine,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, sleep_until},
};

/// The deadline of one attempt, and the pause after a failed one.
pub(crate) const ATTEMPT: Duration = Duration::from_secs(5);
const BACKOFF: Duration = Duration::from_millis(500);
const SURVEY_EVERY: Duration = Duration::from_secs(5);
/// Queues whose dead letters are in memory at a time.
const DEAD_LETTER_WRITERS: usize = 4;

/// Runs until the node stops. Nothing happens before the cluster's first queue.
pub(crate) async fn run(queues: &Queues) {
    let driver = &Driver {
        queues,
        writers: Semaphore::new(DEAD_LETTER_WRITERS),
    };
    tokio::select! {
        biased;
        () = queues.host.drive(|coordinator| lead(driver, coordinator)) => {}
        never = queues.create_for_unbegun(SURVEY_EVERY) => match never {},
    }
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
    Retry(String, u64),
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
            if !queue.kept.retried.is_empty() && queue.next_portion(&queues.rules(group)).is_some()
            {
                due.push(Job::Retry(group.to_owned(), id));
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
        Job::Retry(group, id) => {
            let change = QueueChange::Retry(RetryKept { begins: false });
            queues.change_here(coordinator, group, *id, change).await
        }
        Job::Survey => survey(queues, coordinator).await,
    };
    if let Err(failure) = result {
        tracing::debug!(%failure, "a queue coordinator's work failed and is repeated");
        sleep(BACKOFF).await;
    }
    job
}

/// A group and a partition id.
type QueueKey = (String, u64);

/// Deletes the queues of deleted topics, renews the outlooks of the others, and counts what their logs have removed.
async fn survey(queues: &Queues, coordinator: &Coordinator) -> Result<(), Failure> {
    let (controller, shard) = (queues.node.controller(), &coordinator.shard);
    let (places, has_notes) = (
        controller.topics.get(QUEUES_TOPIC),
        controller.versions.is_on(COUNTED_JOBS),
    );
    let (mut changes, mut live, mut regiven) = (Vec::new(), Vec::new(), Vec::new());
    shard.read(|state| {
        for (group, id, queue) in state.queues() {
            let key = (group.to_owned(), id);
            match partition_of_queue(&controller, id, queue) {
                Some(found) => live.push((
                    key,
                    found,
                    Progress::Queue(queue).first_needed()..queue.end(),
                )),
                // A higher id is of a topic that this node has not heard of yet.
                None if id < controller.next_partition_id() => {
                    changes.push((key, QueueChange::Delete(DeleteQueue::ANY)))
                }
                None => {}
            }
        }
        let QueuesRecord {
            unbegun, deleted, ..
        } = state.record();
        // A restore or an earlier release may have brought these settings.
        let is_here = |group: &&String| {
            places.is_some_and(|all| place_in(Arc::clone(all), group).group() == coordinator.log.id)
        };
        let configured = controller
            .sections
            .configs
            .groups
            .keys()
            .filter(|_| has_notes)
            .filter(is_here);
        for group in btree::set(configured.chain(unbegun.keys()).chain(deleted)) {
            let (given, starts) = (
                queues.given_partitions(&controller, group),
                unbegun.get(group),
            );
            let ids = given.iter().flatten().map(|found| found.group().0);
            let wanted = btree::set(ids.filter(|id| state.queue(group, *id).is_none()));
            let is_outdated = match starts {
                Some(starts) => given.is_none() || !wanted.iter().eq(starts.keys()),
                None => given.is_some() != deleted.contains(group),
            };
            regiven.extend(is_outdated.then(|| group.clone()));
            live.extend(given.into_iter().flatten().filter_map(|found| {
                let (id, first) = starts?.get_key_value(&found.group().0)?;
                Some(((group.clone(), *id), found, *first..*first))
            }));
        }
        let mut errors = shard.dead_letter_errors.lock();
        errors.retain(|(group, id), _| state.queue(group, *id).is_some());
        let mut blockages = shard.blockages.lock();
        blockages.retain(|(group, id), _| state.queue(group, *id).is_some());
    });
    let outlooks = outlooks(queues, coordinator, live).await;
    let controller = queues.node.controller();
    let is_mirror = |name: &str| {
        let topic = controller.topics.get(name);
        topic.is_some_and(|topic| controller.sections.mirrors.unpromoted(topic).is_some())
    };
    shard.read(|state| {
        for (key, outlook) in &outlooks {
            let (queue, log_start) = (state.queue(&key.0, key.1), outlook.log.start);
            if queue.is_some_and(|queue| {
                !(queue.is_copy() && is_mirror(&queue.topic)) && queue.overtaken(log_start) > 0
            }) {
                changes.push((key.clone(), QueueChange::Trim(TrimQueue { log_start })));
            }
        }
    });
    *shard.outlooks.lock() = outlooks;
    let mut commits = Vec::new();
    for ((group, id), change) in &changes {
        commits.push(queues.change_here(coordinator, group, *id, change.clone()));
    }
    let mut results = ask_each(commits).await;
    queues.survey_standstills(coordinator).await;
    // Outdated settings would end the count of a topic that was just given.
    let context = &CallContext::node(ATTEMPT);
    if !regiven.is_empty() {
        queues.router.catch_up_with_controller(context).await?;
    }
    results.extend(
        ask_each(
            regiven
                .iter()
                .map(|group| Box::pin(queues.expect_workers(group, true, context))),
        )
        .await,
    );
    results.into_iter().collect()
}

/// `live` has each queue's partition and window. Leaves out the queues whose log is unavailable.
async fn outlooks(
    queues: &Queues,
    coordinator: &Coordinator,
    live: Vec<(QueueKey, Found, Range<u64>)>,
) -> BTreeMap<QueueKey, Outlook> {
    let (context, mut remote) = (&CallContext::node(ATTEMPT), BTreeMap::new());
    for ((_, id), found, _) in &live {
        if queues.node.replica(found.group()).is_none() {
            remote.insert(*id, found.clone());
        }
    }
    let logs = ask_each(
        remote
            .values()
            .map(|found| queues.log_at_leader(found, context)),
    )
    .await;
    let remote = btree::map(remote.into_keys().zip(logs));
    let (context, mut asks) = (&CallContext::node(ATTEMPT), Vec::new());
    for (key, found, window) in live {
        let Some(log) = queues.local_log(&found).or_else(|| *remote.get(&key.1)?) else {
            continue;
        };
        let earlier = coordinator.shard.outlooks.lock().get(&key).copied();
        let known = Outlook {
            log,
            ..earlier.unwrap_or_default()
        };
        asks.push(async move {
            let outlook = Box::pin(queues.outlook(&key.0, &found, window, known, context)).await;
            (key, outlook)
        });
    }
    btree::map(ask_each(asks).await)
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
