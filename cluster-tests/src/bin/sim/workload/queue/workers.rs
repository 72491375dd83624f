//! Native workers: the library's, and one that makes single calls and acknowledges what it does not hold.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use imprint_client::{AckError, Job, Queues, Verdict, Worker, WorkerOptions, v1};
use imprint_cluster_tests::deliveries::{Action, Answer};

use crate::check::Partition;
use crate::check::queue::{GROUP, Pending};
use crate::history::note;
use crate::workload::{Actor, sleep};
use crate::world::{Millis, now};

/// A member that never receives.
const STRANGER: &str = "stranger";
/// No partition gets this far.
const UNWRITTEN_OFFSET: u64 = 1 << 40;

fn answer(result: &Result<(), AckError>) -> Answer {
    match result {
        Ok(()) => Answer::Confirmed,
        Err(AckError::NotHeld) => Answer::NotHeld,
        Err(AckError::Failed(_)) => Answer::Failed,
        Err(_) => Answer::Unknown,
    }
}

fn partition_named(actor: &Actor, topic: &str, index: u32) -> Partition {
    actor.model().log_named(topic, index).partition.clone()
}

/// The offsets that a worker holds, by partition id.
pub(super) type Held = BTreeMap<u64, (Partition, Vec<u64>)>;

pub(super) fn new_worker(actor: &Actor, life: u64) -> v1::QueueWorker {
    v1::QueueWorker {
        group: GROUP.into(),
        member_id: format!("{actor}-{life}"),
        topics: actor.topics(),
        client: actor.to_string(),
    }
}

pub(super) fn receive_request(actor: &Actor, worker: &v1::QueueWorker) -> v1::ReceiveRequest {
    v1::ReceiveRequest {
        worker: Some(worker.clone()),
        max_messages: actor.messages_to_take(),
        max_bytes: actor.rng.pick(&[0, 1, 20_000]),
        max_wait_ms: actor.max_wait() as u32,
        acknowledgements: Vec::new(),
    }
}

/// Checks the messages of a reply.
pub(super) fn take(actor: &Actor, asked: (&str, Millis), messages: &[v1::QueueMessage]) -> Held {
    if messages.is_empty() {
        actor.model().queue_was_empty(asked.0, asked.1);
    }
    let mut held = Held::new();
    for message in messages {
        let partition = partition_named(actor, &message.topic, message.partition);
        let key = Some(&message.key[..]).filter(|key| !key.is_empty());
        let (place, content) = ((&partition, message.offset), (key, &message.payload[..]));
        if actor.received(asked, place, content, message.deliveries) {
            let (_, offsets) = held.entry(partition.id).or_insert((partition, Vec::new()));
            offsets.push(message.offset);
        }
    }
    held
}

pub(super) fn queue_action(action: Action) -> v1::QueueAction {
    match action {
        Action::Accept => v1::QueueAction::Accept,
        Action::Release => v1::QueueAction::Release,
        Action::Reject => v1::QueueAction::Reject,
        Action::Renew => v1::QueueAction::Renew,
    }
}

/// Runs one worker after another. Each is closed or dropped while it holds jobs.
pub async fn use_library(actor: &Actor, lock: Millis) {
    let topics = actor.topics();
    let topics = Vec::from_iter(topics.iter().map(String::as_str));
    let mut options = WorkerOptions::default();
    options.name = Some(actor.to_string());
    options.on_trimmed = imprint_client::OnTrimmed::Start;
    options.max_handling = Duration::from_millis(lock * 3 / 2);
    loop {
        actor.next_turn(1..300).await;
        actor.await_reset().await;
        options.max_bytes = actor.rng.pick(&[1, 20_000, 1 << 20]);
        match actor.client.worker(GROUP, &topics, options.clone()).await {
            Ok(worker) => {
                Library {
                    actor,
                    worker,
                    lock,
                }
                .run()
                .await
            }
            Err(error) => note!("{actor} gets no worker: {error}"),
        }
    }
}

fn verdict(action: Action) -> Verdict {
    match action {
        Action::Accept => Verdict::Accept,
        Action::Reject => Verdict::Reject,
        _ => Verdict::Release,
    }
}

fn answered(actor: &Actor, pending: Vec<Pending>, results: &[Result<(), AckError>]) {
    for (ack, result) in pending.into_iter().zip(results) {
        actor.model().queue.answered(ack, answer(result));
    }
}

/// When the library's worker began to ask for jobs, and for how many.
type Asked = (Millis, usize);

struct Library<'a> {
    actor: &'a Actor,
    worker: Worker,
    lock: Millis,
}

impl Library<'_> {
    async fn run(mut self) {
        let actor = self.actor;
        note!("{actor} is {}", self.worker.member_id());
        let mut carried = None;
        let held = loop {
            let jobs = self.receive(carried.take()).await;
            if actor.misbehaves(15) {
                break jobs;
            }
            if actor.has_ordered_queue() && !jobs.is_empty() && actor.rng.one_in(2) {
                carried = Some(self.carry(jobs).await);
                continue;
            }
            join_all(actor.deal(jobs).into_iter().map(|jobs| self.handle(jobs))).await;
            actor.rest().await;
        };
        if actor.rng.one_in(2) {
            actor.model().queue.may_leave(self.worker.member_id());
            let closed = self.worker.close().await;
            note!("{actor} closes its worker: {closed:?}");
        } else {
            drop(self.worker);
            note!("{actor} dies");
        }
        drop(held);
    }

    async fn ask(&self) -> Asked {
        self.actor.await_reset().await;
        (now(), self.actor.messages_to_take() as usize)
    }

    /// Acknowledges with a call that takes the next jobs.
    async fn carry(&mut self, jobs: Vec<Job>) -> Asked {
        let (asked, action) = (self.ask().await, self.actor.verdict());
        let pending = self.acknowledging(&jobs, action);
        let call = self
            .worker
            .acknowledge_and_take_next(jobs, verdict(action), asked.1);
        answered(self.actor, pending, &call.await);
        asked
    }

    async fn receive(&mut self, carried: Option<Asked>) -> Vec<Job> {
        let actor = self.actor;
        let (asked_at, most) = match carried {
            Some(asked) => asked,
            None => self.ask().await,
        };
        let wait = Duration::from_millis(actor.max_wait());
        let jobs = self.worker.next_batch_within(most, wait).await;
        let jobs = jobs.inspect_err(|error| note!("{actor} receives nothing: {error}"));
        let mut jobs = jobs.unwrap_or_default();
        jobs.retain(|job| {
            actor.received(
                (self.worker.member_id(), asked_at),
                (&self.partition_of(job), job.offset),
                (job.key(), &job.payload),
                job.deliveries,
            )
        });
        jobs
    }

    fn partition_of(&self, job: &Job) -> Partition {
        partition_named(self.actor, &job.partition.topic, job.partition.partition)
    }

    fn acknowledging(&self, jobs: &[Job], action: Action) -> Vec<Pending> {
        let begin = |job: &Job| {
            let (member, partition) = (self.worker.member_id(), self.partition_of(job));
            let queue = &mut self.actor.model().queue;
            queue.acknowledging(member, &partition, &[job.offset], action)
        };
        jobs.iter().map(begin).collect()
    }

    async fn handle(&self, jobs: Vec<Job>) {
        let actor = self.actor;
        if actor.misbehaves(12) {
            // The library releases jobs that are dropped or held for too long, and reports no outcome.
            self.acknowledging(&jobs, Action::Release);
            if !actor.rng.one_in(3) {
                return;
            }
            jobs[0].lost().await;
        } else if actor.misbehaves(20) {
            // Only the renewals keep them.
            sleep(self.lock * 5 / 4).await;
        }
        let action = actor.verdict();
        let pending = self.acknowledging(&jobs, action);
        let results = self.worker.acknowledge(jobs, verdict(action)).await;
        answered(actor, pending, &results);
    }
}

/// Takes a new member id whenever it dies or leaves.
pub async fn make_calls(actor: &Actor, lock: Millis) {
    for life in 0..u64::MAX {
        let (worker, queues) = (new_worker(actor, life), actor.client.queues());
        Manual {
            actor,
            queues,
            worker,
            lock,
        }
        .run()
        .await;
    }
}

struct Manual<'a> {
    actor: &'a Actor,
    queues: Queues,
    worker: v1::QueueWorker,
    lock: Millis,
}

impl Manual<'_> {
    async fn run(self) {
        let actor = self.actor;
        loop {
            actor.rest().await;
            let received = self.receive().await;
            if actor.misbehaves(15) {
                break;
            }
            let heaps = received.values().flat_map(|(partition, offsets)| {
                let heaps = actor.deal(offsets.iter().copied()).into_iter();
                heaps.map(|offsets| self.handle(partition, offsets))
            });
            join_all(heaps).await;
        }
        let member = &self.worker.member_id;
        if actor.rng.one_in(2) {
            return note!("{member} dies");
        }
        actor.model().queue.may_leave(member);
        let left = actor.call(self.queues.leave(self.worker.clone())).await;
        note!("{member} leaves: {left:?}");
    }

    async fn receive(&self) -> Held {
        self.actor.await_reset().await;
        let (actor, member, asked_at) = (self.actor, &self.worker.member_id, now());
        let request = receive_request(actor, &self.worker);
        // A new handle does not know the leader, so it asks any node.
        let queues = actor
            .rng
            .pick(&[self.queues.clone(), actor.client.queues()]);
        let reply = queues.receive(request).await;
        let reply = reply.inspect_err(|error| note!("{member} receives nothing: {error}"));
        reply.map_or_else(
            |_| Held::new(),
            |reply| take(actor, (member, asked_at), &reply.messages),
        )
    }

    async fn handle(&self, partition: &Partition, offsets: Vec<u64>) {
        let (actor, member) = (self.actor, &*self.worker.member_id);
        let send = |member, action| self.acknowledge(member, partition, &offsets, action, None);
        let pause_ms = actor.model().queue.park(partition, offsets[0]);
        if pause_ms.is_some() {
            // The other locks expire.
            return self
                .acknowledge(member, partition, &offsets[..1], Action::Release, pause_ms)
                .await;
        }
        if actor.misbehaves(8) {
            send(STRANGER, actor.verdict()).await;
        }
        if actor.misbehaves(8) {
            let too_many = [&offsets[..], &[UNWRITTEN_OFFSET]].concat();
            self.acknowledge(member, partition, &too_many, actor.verdict(), None)
                .await;
        }
        if actor.misbehaves(15) {
            for _ in 0..actor.rng.within(1..3) {
                sleep(self.lock / 2).await;
                send(member, Action::Renew).await;
            }
            sleep(self.lock * 3 / 5).await;
        } else if actor.misbehaves(12) {
            sleep(self.lock - 100 + actor.rng.within(0..700)).await;
        }
        send(member, actor.verdict()).await;
        if actor.misbehaves(8) {
            send(member, actor.verdict()).await;
        }
    }

    async fn acknowledge(
        &self,
        member: &str,
        partition: &Partition,
        offsets: &[u64],
        action: Action,
        retry_after_ms: Option<u32>,
    ) {
        let request = v1::AcknowledgeRequest {
            group: GROUP.into(),
            member_id: member.into(),
            topic: partition.topic.clone(),
            topic_id: 0,
            undo_delivery: 0,
            retry_after_ms,
            partition: partition.index,
            offsets: offsets.into(),
            action: queue_action(action).into(),
        };
        let actor = self.actor;
        let ack = actor
            .model()
            .queue
            .acknowledging(member, partition, offsets, action);
        let result = actor.call(self.queues.acknowledge(request)).await;
        actor.model().queue.answered(ack, answer(&result));
    }
}
