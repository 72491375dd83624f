//! A native worker that stays with one node, and whose Receive carries the acknowledgements of the one before.

use imprint_client::{Queues, v1};
use imprint_cluster_tests::deliveries::Answer;

use super::workers::{Held, new_worker, queue_action, receive_request, take};
use crate::check::queue::Pending;
use crate::history::note;
use crate::workload::{Actor, connect, sleep};
use crate::world::{Millis, now};

/// Takes another node and a new member id whenever it dies or a call fails.
pub async fn work(actor: &Actor, lock: Millis) {
    for life in 0..u64::MAX {
        let (node, worker) = (actor.rng.pick(&actor.nodes), new_worker(actor, life));
        note!("{} calls {node}", worker.member_id);
        let options = actor.client.options().clone();
        let client = connect(&[node], &actor.network, options, &actor.rng);
        let mut held = Held::new();
        loop {
            actor.rest().await;
            // A new handle does not know the leader.
            match exchange(actor, client.queues(), &worker, held).await {
                Some(next) if !actor.misbehaves(15) => held = next,
                _ => break,
            }
            if !held.is_empty() && actor.misbehaves(4) {
                // The lock expires about when its acknowledgement arrives.
                sleep(lock - 250 + actor.rng.within(0..300)).await;
            }
        }
    }
}

/// `None` if the call has failed.
async fn exchange(
    actor: &Actor,
    queues: Queues,
    worker: &v1::QueueWorker,
    mut held: Held,
) -> Option<Held> {
    if actor.await_reset().await {
        // An acknowledgement would bring the node the new queue before it plans a claim.
        held.clear();
    }
    let (member, asked_at) = (&*worker.member_id, now());
    let mut request = receive_request(actor, worker);
    let pending = carry(actor, member, held, &mut request);
    let reply = queues.receive(request).await;
    let reply = reply.inspect_err(|error| note!("{member} receives nothing: {error}"));
    let reply = reply.ok()?;
    for (ack, outcome) in pending.into_iter().zip(reply.outcomes()) {
        let answer = match outcome {
            v1::QueueOutcome::Committed => Answer::Confirmed,
            v1::QueueOutcome::NotHeld => Answer::NotHeld,
            v1::QueueOutcome::Failed => Answer::Failed,
            _ => Answer::Unknown,
        };
        actor.model().queue.answered(ack, answer);
    }
    Some(take(actor, (member, asked_at), &reply.messages))
}

/// Adds a verdict on each held message to the request.
fn carry(
    actor: &Actor,
    member: &str,
    held: Held,
    request: &mut v1::ReceiveRequest,
) -> Vec<Pending> {
    let mut pending = Vec::new();
    for (partition, offsets) in held.into_values() {
        for offsets in actor.deal(offsets) {
            let (action, queue) = (actor.verdict(), &mut actor.model().queue);
            pending.push(queue.acknowledging(member, &partition, &offsets, action));
            request.max_wait_ms = 0;
            request.acknowledgements.push(v1::QueueAcknowledgement {
                topic: partition.topic.clone(),
                topic_id: 0,
                partition: partition.index,
                offsets,
                action: queue_action(action).into(),
            });
        }
    }
    pending
}
