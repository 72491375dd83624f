//! Reads that another node may have to serve: this one has no replica, or a damaged one.

use super::{Fetch, poll::PolledBatches};
use crate::{forwarded, routing::lookup::Found};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_proto::{
    batch::{StampedBatch, batches_in},
    ids::NodeId,
    v1,
};
use std::time::Duration;
use tokio::time::Instant;

/// The pause before another replica is tried when one did not answer.
const PAUSE: Duration = Duration::from_millis(20);
/// The pause between forwarded polls that may not wait on the other node.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// How long to wait for unreachable replicas when all others are damaged.
const DAMAGED_PATIENCE: Duration = Duration::from_secs(3);

/// Which replicas have damage at the place that is read.
#[derive(Default)]
struct Damage {
    at: Vec<NodeId>,
    found: Option<Failure>,
}

impl Damage {
    fn note(&mut self, node: Option<NodeId>, failure: Failure) {
        self.at.extend(node);
        self.found = Some(failure);
    }

    /// The others in turn: a hole here is no hole elsewhere.
    fn next(&self, found: &Found, tries: usize) -> Option<NodeId> {
        let mut others = found.nodes();
        others.retain(|node| !self.at.contains(node));
        others.get(tries % others.len().max(1)).copied()
    }

    /// The caller's failure, which reports damage if every reachable replica is damaged.
    fn answer(self, last: Option<Failure>) -> Failure {
        match (self.found, last) {
            (Some(damage), Some(last)) if is_silence(&last) => Failure {
                message: format!("{}; {}", damage.message, last.message),
                ..damage
            },
            (_, Some(last)) => last,
            (Some(damage), None) => damage,
            (None, None) => Failure::internal("no replica was asked"),
        }
    }
}

/// Whether a replica could not be asked.
fn is_silence(failure: &Failure) -> bool {
    matches!(
        failure.reason,
        Reason::PeerUnreachable
            | Reason::ReplicaNotOpen
            | Reason::NoLeader
            | Reason::DeadlineExceeded
    )
}

fn is_below(request: &v1::PollRequest, start: u64) -> bool {
    let at = request.position.and_then(|position| position.at);
    matches!(at, Some(v1::position::At::Offset(offset)) if offset < start)
}

pub(crate) fn at_offset(offset: u64) -> v1::Position {
    v1::Position {
        at: Some(v1::position::At::Offset(offset)),
    }
}

impl Fetch {
    /// Reads from the local replica if there is one, else from another. A damaged range is read from the next replica.
    pub(super) async fn read_anywhere<T, F>(
        &self,
        found: &Found,
        position: Option<v1::Position>,
        context: &CallContext,
        read: impl Fn(NodeId) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        // A poll that waits at the end must not begin again, since the end moves.
        let is_repeatable = !matches!(
            position.and_then(|position| position.at),
            Some(v1::position::At::Last(_))
        );
        let mut tries = 0;
        let mut damage = Damage::default();
        let mut until = context.deadline;
        let mut target = self.router.find_read_target(found, tries, context).await;
        loop {
            let result = match target {
                Some(node) => tokio::select! {
                    biased;
                    result = read(node) => result,
                    failure = self.node.disk_given_up(node, found), if is_repeatable && damage.found.is_none() => Err(failure),
                },
                None => Err(Failure::no_leader(self.node.label(found.group()))),
            };
            let failure = match result {
                Ok(answer) => return Ok(answer),
                // The caller did not choose that node, and the partition is moving.
                Err(failure) if failure.reason == Reason::NotAReplica => {
                    Failure::new(Reason::ReplicaNotOpen, failure.message)
                }
                Err(failure) => failure,
            };
            tries += 1;
            if failure.reason == Reason::Corrupt {
                if damage.found.is_none() {
                    until = until.min(Instant::now() + DAMAGED_PATIENCE);
                }
                damage.note(target, failure);
                target = damage.next(found, 0);
                if target.is_none() {
                    return Err(damage.answer(None));
                }
                continue;
            }
            let elsewhere = matches!(
                failure.reason,
                Reason::PeerUnreachable | Reason::ReplicaNotOpen | Reason::NoLeader
            );
            let is_gone = || found.current(&self.node.controller()).is_none();
            if !elsewhere || is_gone() || Instant::now() + PAUSE >= until {
                return Err(damage.answer(Some(failure)));
            }
            tokio::time::sleep(PAUSE).await;
            target = match damage.found {
                Some(_) => damage.next(found, tries),
                None => self.router.find_read_target(found, tries, context).await,
            };
        }
    }

    /// A poll names its topic. A node that missed a deletion, or is ahead of this one, may answer from another topic of that name.
    pub(super) async fn poll_there(
        &self,
        found: &Found,
        node: NodeId,
        request: &v1::PollRequest,
        context: &CallContext,
    ) -> Result<PolledBatches, Failure> {
        let polled = self.forward_poll(node, request, context).await;
        let is_foreign = |batch: &StampedBatch| batch.partition_id() != found.group().0;
        let is_other_topic = match polled.as_ref().map_err(|failure| failure.range) {
            Ok(polled) => polled.batches.first().is_some_and(is_foreign),
            Err(Some((start, _))) if is_below(request, start) => {
                // This query names the Raft group, whose log start offset never falls.
                let state = Box::pin(self.router.state_at(found, node, context)).await?;
                state.start < start
            }
            Err(_) => false,
        };
        if is_other_topic {
            let message = format!("node {node} has another topic named {:?}", request.topic);
            return Err(Failure::new(Reason::ReplicaNotOpen, message));
        }
        polled
    }

    async fn forward_poll(
        &self,
        node: NodeId,
        request: &v1::PollRequest,
        context: &CallContext,
    ) -> Result<PolledBatches, Failure> {
        // A long poll cannot hold a share while it waits on the other node, but none starts while the budget is used up.
        let (budget, want) = (&self.read_budget, self.wanted(request, context));
        want.wait_for_budget(budget.wait_below_limit()).await?;
        let mut head = self.wait_there(node, request, context).await?;
        let bytes = head.batches.len() as u64;
        let mut held = match budget.take(bytes) {
            Some(held) => held,
            None if bytes == 0 => budget.take_anyway(0),
            // Other replies took the budget meanwhile. This one is dropped, and read again when it fits.
            None => {
                let again = v1::PollRequest {
                    position: Some(at_offset(head.position_offset)),
                    max_bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
                    max_wait_ms: 0,
                    ..request.clone()
                };
                drop(head);
                let held = want.wait_for_budget(budget.take_when_free(bytes)).await?;
                head = self.wait_there(node, &again, context).await?;
                held
            }
        };
        let batches = std::mem::take(&mut head.batches);
        held.settle(batches.len() as u64);
        Ok(PolledBatches {
            head,
            batches: batches_in(&[batches]).map_err(Failure::internal)?,
            held,
        })
    }

    async fn wait_there(
        &self,
        node: NodeId,
        request: &v1::PollRequest,
        context: &CallContext,
    ) -> Result<v1::PollResponse, Failure> {
        let mut request = v1::PollRequest {
            at_node: Some(node.0),
            // `poll_there` checks the answer, so that a stale node is passed over at once.
            topic_id: 0,
            ..request.clone()
        };
        if request.max_wait_ms == 0 {
            return self.ask_poll(node, &request, context).await;
        }
        if let Some(_waits_there) = self.router.remote_wait() {
            return self.ask_poll(node, &request, context).await;
        }
        let until = self.wanted(&request, context).until;
        request.max_wait_ms = 0;
        loop {
            let answer = self.ask_poll(node, &request, context).await?;
            let enough =
                !answer.batches.is_empty() && answer.batches.len() >= request.min_bytes as usize;
            if enough || Instant::now() + ASK_AGAIN_AFTER >= until || self.node.is_stopping() {
                return Ok(answer);
            }
            // From where the first answer pointed to: "the end" must not move while waiting.
            request.position = Some(at_offset(answer.position_offset));
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
        }
    }

    async fn ask_poll(
        &self,
        node: NodeId,
        request: &v1::PollRequest,
        context: &CallContext,
    ) -> Result<v1::PollResponse, Failure> {
        let mut call = forwarded::poll(request);
        call.unreadable = |node, error| Failure::internal(format!("node {node} answered {error}"));
        self.router.query(node, call, context).await
    }
}
