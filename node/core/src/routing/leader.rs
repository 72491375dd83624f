//! Runs a request at the leader, local or remote, with retries until the deadline.
//!
//! An attempt that failed without effect is retried at the hinted leader, or at the next replica after a backoff. Any
//! other failure is returned. `Reason::is_safe_to_retry` tells them apart.

use super::{FORWARDS_PER_NODE, Router, lookup::Found, query::questions};
use crate::forwarded::Call;
use bytes::Bytes;
use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    request::{CallContext, MAX_HOPS},
};
use imprint_node_state::{
    backend::{LinearizeError, PeerError, ProducerRefusal, ProposeError, ReadError, Replica},
    forward::{ForwardReply, calls::Op, wire},
};
use imprint_proto::ids::{GroupId, NodeId};
use imprint_raft::journal::TransactionRefusal;
use std::{borrow::Cow, sync::Arc, time::Duration};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

/// The pause between tries is an eighth of the time waited so far, within these bounds, so it adds little to a failover.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// How long a node looks for a leader if the majority works without it, or may do so. Its client then tries another node.
const SIDELINED_TIMEOUT: Duration = Duration::from_millis(200);
pub(crate) const LEFT_OUT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a read looks for the leader before it takes any replica.
const FIND_LEADER_TIMEOUT: Duration = Duration::from_millis(300);
/// Pause before a request with an unknown outcome is repeated.
const REPEAT_AFTER: Duration = Duration::from_millis(50);

/// Added to a forwarded call's timeout, so that the other node's own `DEADLINE_EXCEEDED` still arrives.
const ANSWER_GRACE: Duration = Duration::from_millis(20);

/// Whether a forwarded call changes state, which decides the failure for a missing reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Reads,
    Writes,
    /// An idempotent write.
    Repeats,
}

/// The attempts of one call to reach a Raft group's leader.
pub(crate) struct LeaderRoute<'a> {
    router: &'a Router,
    group: GroupId,
    /// The nodes with a replica, the preferred leader first.
    nodes: Cow<'a, [NodeId]>,
    context: &'a CallContext,
    effect: Effect,
    /// The node of the current attempt.
    target: Option<NodeId>,
    tries: usize,
}

enum Attempt {
    Local(Arc<dyn Replica>),
    Replied(NodeId, Bytes),
}

impl LeaderRoute<'_> {
    /// Runs `local` if this node leads, and otherwise forwards `call`. Compiled once per caller, so the logic is in the other methods.
    pub async fn call<T, F: Future<Output = Result<T, Failure>>>(
        mut self,
        call: Call<'_, impl Sync, T>,
        local: impl Fn(Arc<dyn Replica>) -> F,
    ) -> Result<T, Failure> {
        let (begun, mut previous) = (Instant::now(), None);
        loop {
            let result = match self.attempt(call.op, &|| call.body()).await {
                Ok(Attempt::Local(replica)) => local(replica).await,
                Ok(Attempt::Replied(node, body)) => call.reply(node, body),
                Err(failure) => Err(failure),
            };
            let Err(failure) = result else {
                if let Some(node) = self.target {
                    self.router.remember_leader(self.group, node);
                }
                return result;
            };
            self.back_off(failure, &mut previous, begun).await?;
        }
    }

    async fn attempt(
        &mut self,
        op: Op,
        body: &(dyn Fn() -> Bytes + Sync),
    ) -> Result<Attempt, Failure> {
        let (router, group, own) = (self.router, self.group, self.router.node.node_id());
        self.target = router.leader_guess(group, &self.nodes, self.tries);
        match self.target {
            None => Err(Failure::no_leader(router.node.label(group))),
            Some(node) if node == own => router.node.open_replica(group).map(Attempt::Local),
            Some(node) if self.context.hops_left == 0 => {
                let message = format!("node {own} does not lead Raft group {group}");
                Err(Failure::new(Reason::NotLeader, message).with_leader(Some(node)))
            }
            Some(node) => {
                let reply = router.forward_bytes(node, op, self.context, self.effect, body());
                Ok(Attempt::Replied(node, reply.await?))
            }
        }
    }

    /// Waits until the next attempt is due, or returns the call's final failure.
    async fn back_off(
        &mut self,
        failure: Failure,
        previous: &mut Option<Failure>,
        begun: Instant,
    ) -> Result<(), Failure> {
        // A forwarded call is tried once: the node that received the client's call retries.
        if !worth_another_try(&failure) || self.context.hops_left < MAX_HOPS {
            let failure = match failure.reason {
                // The previous failure says why the time ran out.
                Reason::DeadlineExceeded => previous.take().unwrap_or(failure),
                _ => failure,
            };
            return Err(self.router.finish(failure, self.group, &self.nodes));
        }
        let has_new_hint = self.router.note_failure(self.group, self.target, &failure);
        self.tries += 1;
        if has_new_hint && self.tries < self.nodes.len() * 2 {
            return Ok(());
        }
        let pause = (begun.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX);
        let (node, waited) = (&self.router.node, begun.elapsed());
        let others_know_better = waited >= SIDELINED_TIMEOUT && node.is_sidelined()
            || waited >= LEFT_OUT_TIMEOUT && node.is_in_minority();
        if others_know_better || Instant::now() + pause >= self.context.looks_until() {
            return Err(self.router.finish(failure, self.group, &self.nodes));
        }
        *previous = Some(failure);
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

impl Router {
    pub(crate) fn leader<'a>(
        &'a self,
        partition: &Found,
        effect: Effect,
        context: &'a CallContext,
    ) -> LeaderRoute<'a> {
        self.leader_among(partition.group(), partition.nodes().into(), effect, context)
    }

    pub(crate) fn leader_among<'a>(
        &'a self,
        group: GroupId,
        nodes: Cow<'a, [NodeId]>,
        effect: Effect,
        context: &'a CallContext,
    ) -> LeaderRoute<'a> {
        LeaderRoute {
            router: self,
            group,
            nodes,
            context,
            effect,
            target: None,
            tries: 0,
        }
    }

    /// The node to try: the local replica's leader, the last one heard of, or each replica in turn.
    pub(crate) fn leader_guess(
        &self,
        group: GroupId,
        nodes: &[NodeId],
        tries: usize,
    ) -> Option<NodeId> {
        let local = self.node.replica(group).and_then(|replica| {
            let leads = replica.is_leader().then(|| self.node.node_id());
            leads.or_else(|| replica.leader().filter(|node| *node != self.node.node_id()))
        });
        local
            .or_else(|| self.hints.lock().get(&group).copied())
            .or_else(|| {
                let alive = |node: &&NodeId| self.node.reaches(**node);
                let alive: Vec<NodeId> = nodes.iter().filter(alive).copied().collect();
                alive.get(tries % alive.len().max(1)).copied()
            })
    }

    /// Stores a failure's leader hint. True if the hint names a node other than `target`.
    fn note_failure(&self, group: GroupId, target: Option<NodeId>, failure: &Failure) -> bool {
        let mut hints = self.hints.lock();
        match failure.leader {
            Some(leader) if Some(leader) != target => {
                hints.insert(group, leader);
                true
            }
            _ => {
                hints.remove(&group);
                false
            }
        }
    }

    pub(super) fn remember_leader(&self, group: GroupId, leader: NodeId) {
        self.hints.lock().insert(group, leader);
    }

    /// Forwards a call to one node, without retries.
    pub(crate) async fn forward<T>(
        &self,
        node: NodeId,
        call: Call<'_, impl Sync, T>,
        effect: Effect,
        context: &CallContext,
    ) -> Result<T, Failure> {
        let reply = self.forward_bytes(node, call.op, context, effect, call.body());
        call.reply(node, reply.await?)
    }

    async fn forward_bytes(
        &self,
        node: NodeId,
        op: Op,
        context: &CallContext,
        effect: Effect,
        body: Bytes,
    ) -> Result<Bytes, Failure> {
        let left = context.left();
        if left.is_zero() {
            let message = "the deadline passed before the request was forwarded";
            return Err(Failure::new(Reason::DeadlineExceeded, message));
        }
        let _permit = self.forward_permit(node, context).await?;
        let request = wire::encode(op, context, body);
        self.node.metrics().forwarded(op.label());
        let answer = self.peers.forward(node, request, left + ANSWER_GRACE).await;
        match answer.map(ForwardReply::decode) {
            Ok(Ok(ForwardReply(result))) => result,
            Ok(Err(error)) => Err(match effect {
                Effect::Reads | Effect::Repeats => {
                    Failure::internal(format!("node {node}: {error}"))
                }
                Effect::Writes => Failure::outcome_unknown(format!("node {node}: {error}")),
            }),
            Err(error @ PeerError::NotSent { .. }) => {
                Err(Failure::new(Reason::PeerUnreachable, error.to_string()))
            }
            Err(error @ PeerError::NoAnswer { .. }) => Err(match effect {
                Effect::Reads | Effect::Repeats => {
                    Failure::new(Reason::PeerUnreachable, error.to_string())
                }
                Effect::Writes => unknown_outcome(error.to_string(), context.left().is_zero()),
            }),
        }
    }

    /// Waits until fewer than [`FORWARDS_PER_NODE`] calls to `node` are in flight.
    async fn forward_permit(
        &self,
        node: NodeId,
        context: &CallContext,
    ) -> Result<OwnedSemaphorePermit, Failure> {
        let permits = {
            let mut forwards = self.forwards.lock();
            let fresh = || Arc::new(Semaphore::new(FORWARDS_PER_NODE));
            Arc::clone(forwards.entry(node).or_insert_with(fresh))
        };
        match timeout_at(context.deadline, permits.acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(Failure::new(
                Reason::OverloadedCalls,
                format!("too many forwarded requests are in flight to node {node}"),
            )),
        }
    }

    /// As [`Router::read_target`]. While a link is cut, any replica that knows no leader may be stale, so the leader is looked up.
    pub(crate) async fn find_read_target(
        &self,
        found: &Found,
        tries: usize,
        context: &CallContext,
    ) -> Option<NodeId> {
        let local_leader = || self.node.replica(found.group())?.leader();
        if self.node.knows_cut_link() && local_leader().is_none() {
            let context = questions(context).within(FIND_LEADER_TIMEOUT.min(context.left() / 2));
            if let Ok(leader) = Box::pin(self.find_leader(found, &context)).await {
                return Some(leader);
            }
        }
        self.read_target(found, tries)
    }

    /// Where to read a partition from: here if hosted, else its leader as far as known, else any
    /// replica that is fit.
    pub(crate) fn read_target(&self, found: &Found, tries: usize) -> Option<NodeId> {
        // The partition may have moved since it was found, and a replica that is being added lacks the newest messages.
        let state = self.node.controller();
        let partition = found.current(&state).unwrap_or(found.partition());
        let nodes = Vec::from_iter(state.origin_nodes(partition).into_iter().map(NodeId));
        if tries == 0
            && nodes.contains(&self.node.node_id())
            && let Some(replica) = self.node.replica(found.group())
        {
            let ahead = self.node.node_ahead_of(replica.as_ref(), &nodes);
            return ahead.or(Some(self.node.node_id()));
        }
        if tries > 0 {
            self.forget(found.group());
        }
        let guess = self.leader_guess(found.group(), &nodes, tries)?;
        // A sick node answers a poll that names it, however far behind it is.
        let mut fit = nodes.iter().copied().filter(|node| self.node.is_fit(*node));
        match self.node.is_fit(guess) {
            true => Some(guess),
            false => fit.nth(tries % fit.clone().count().max(1)).or(Some(guess)),
        }
    }

    /// `NOT_LEADER` and `PEER_UNREACHABLE` are for other nodes; a client gets `NO_LEADER`. Full disks are named.
    fn finish(&self, failure: Failure, group: GroupId, nodes: &[NodeId]) -> Failure {
        let explain = |failure| self.room.explain(self.node.node_id(), nodes, failure);
        let message = match failure.reason {
            Reason::NotLeader => format!("{} has no leader", self.node.label(group)),
            Reason::PeerUnreachable => format!(
                "{} has no reachable leader: {}",
                self.node.label(group),
                failure.message
            ),
            _ => return explain(failure),
        };
        explain(Failure {
            reason: Reason::NoLeader,
            message,
            ..failure
        })
    }
}

fn worth_another_try(failure: &Failure) -> bool {
    let elsewhere = !matches!(
        failure.reason,
        Reason::OverloadedBytes
            | Reason::OverloadedCalls
            | Reason::DiskLow
            | Reason::DeadlineExceeded
            | Reason::NotReady
            // Only the caller can send the missing batches.
            | Reason::SequenceGap
    );
    failure.is_safe_to_retry() && elsewhere
}

/// Whether to repeat an idempotent request after `failure`: its outcome is unknown and the deadline allows. Pauses first if so.
pub(crate) async fn pause_to_repeat(failure: &Failure, context: &CallContext) -> bool {
    let is_unknown = matches!(
        failure.reason,
        Reason::OutcomeUnknown | Reason::OutcomeUnknownDeadline
    );
    let repeats = is_unknown && Instant::now() + REPEAT_AFTER < context.deadline;
    if repeats {
        tokio::time::sleep(REPEAT_AFTER).await;
    }
    repeats
}

pub(crate) fn unknown_outcome(detail: String, deadline: bool) -> Failure {
    let mut failure = Failure::outcome_unknown(detail);
    if deadline {
        failure.reason = Reason::OutcomeUnknownDeadline;
    }
    failure
}

/// The caller's failure for a failed proposal.
pub(crate) fn propose_failure(error: ProposeError) -> Failure {
    let message = error.to_string();
    match error {
        ProposeError::NotLeader { leader } => {
            Failure::new(Reason::NotLeader, message).with_leader(leader)
        }
        ProposeError::OffsetMismatch { expected, next } => {
            Failure::new(Reason::OffsetMismatch, message)
                .with_fact("expected-offset", expected)
                .with_fact("next-offset", next)
        }
        ProposeError::Producer(refusal) => producer_failure(refusal, message),
        ProposeError::Transaction(refusal) => transaction_failure(refusal),
        ProposeError::Refused(_) => Failure::new(Reason::AppendRefused, message),
        ProposeError::NoRoom => Failure::new(Reason::DiskLowHere, message),
        ProposeError::Unknown { detail, deadline } => unknown_outcome(detail, deadline),
    }
}

fn transaction_failure(refusal: TransactionRefusal) -> Failure {
    let subreason = match refusal {
        TransactionRefusal::Unconfirmed => Subreason::ConcurrentTransaction,
        TransactionRefusal::TooManyOpen => Subreason::TransactionLimit,
        _ => Subreason::InvalidTransactionState,
    };
    subreason.failure(refusal.to_string())
}

fn producer_failure(refusal: ProducerRefusal, message: String) -> Failure {
    match refusal {
        ProducerRefusal::Fenced { epoch } => {
            Failure::new(Reason::ProducerFenced, message).with_fact("epoch", epoch)
        }
        ProducerRefusal::Gap { expected } => {
            Failure::new(Reason::SequenceGap, message).with_fact("expected-sequence", expected)
        }
        ProducerRefusal::Reused => Failure::new(Reason::SequenceReused, message),
        ProducerRefusal::Forgotten => Failure::new(Reason::DuplicateSequence, message),
    }
}

/// Confirms with a quorum that `replica` still leads, so that a read of it is linearizable.
pub(crate) async fn confirm_leader(
    replica: &dyn Replica,
    deadline: Instant,
) -> Result<(), Failure> {
    replica.linearize(deadline).await.map_err(linearize_failure)
}

/// Waits for the batches in flight, as the confirmed leader.
pub(crate) async fn await_commits(
    replica: &dyn Replica,
    context: &CallContext,
) -> Result<(), Failure> {
    confirm_leader(replica, context.deadline).await?;
    let (end, mut commit) = (replica.offsets().end, replica.watch_commit());
    let committed = timeout_at(context.deadline, commit.wait_for(|commit| *commit >= end));
    if matches!(committed.await, Ok(Ok(_))) {
        return Ok(());
    }
    let message = "the partition's earlier batches are not committed yet";
    Err(Failure::new(Reason::DeadlineExceeded, message))
}

pub(crate) fn linearize_failure(error: LinearizeError) -> Failure {
    let message = error.to_string();
    match error {
        LinearizeError::NotLeader { leader } => {
            Failure::new(Reason::NotLeader, message).with_leader(leader)
        }
        LinearizeError::NotConfirmed(_) => Failure::new(Reason::NotConfirmed, message),
    }
}

/// A damaged log is an error that says so, never an empty answer.
pub(crate) fn read_failure(replica: &dyn Replica, error: ReadError) -> Failure {
    let message = error.to_string();
    match error {
        ReadError::BelowStart { start, .. } => {
            Failure::new(Reason::OffsetOutOfRange, message).with_range(start, start)
        }
        ReadError::Corrupt(_) => Failure::new(Reason::Corrupt, message),
        // The replica was closed during the read.
        ReadError::Io(_) if replica.has_stopped() => Failure::new(Reason::ReplicaNotOpen, message),
        ReadError::Io(_) => Failure::internal(message),
    }
}

/// As [`read_failure`], for a read from offset `from` on: a history file that neither a replica nor the bucket can serve just
/// now calls for a retry.
pub(crate) fn read_failure_at(replica: &dyn Replica, from: u64, error: ReadError) -> Failure {
    match error {
        ReadError::Io(_) if from < replica.local_start() && !replica.has_stopped() => {
            imprint_node_base::failure::Subreason::BucketUnavailable.failure(error.to_string())
        }
        ReadError::Io(_) if replica.history_version().is_some() => {
            Failure::new(Reason::ReplicaNotOpen, error.to_string())
        }
        error => read_failure(replica, error),
    }
}
