//! Catches up with the controller's leader, and proves that this node's settings are current.
//!
//! A node may be cut off, or may have restarted with an old state, so its view of the settings can be of any age. Whatever cannot
//! be undone takes three steps:
//!
//! 1. Decide by the local view. With nothing to delete, that is all, so an idle cluster sends nothing.
//! 2. Get a [`Confirmed`] from [`Router::confirm`].
//! 3. Act only if its state has the settings that the decision used.
//!
//! Those settings were then current at a moment when the data had already expired.

use super::Router;
use crate::CONTROLLER;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::{CallContext, MAX_HOPS},
};
use imprint_node_state::{controller::ControllerState, forward::calls::Op};
use imprint_proto::ids::GroupId;
use imprint_raft::planted::Bug;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};

/// The timeout of one catch-up.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between catch-ups while deletions wait for one.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Proof that this node has had every change which the controller had committed when it was asked.
#[derive(Clone)]
pub(crate) struct Confirmed {
    states: watch::Receiver<Arc<ControllerState>>,
    at: Instant,
}

impl Confirmed {
    /// The confirmed state, or a later one.
    pub fn state(&self) -> Arc<ControllerState> {
        Arc::clone(&self.states.borrow())
    }

    pub fn age(&self) -> Duration {
        self.at.elapsed()
    }
}

/// Lets concurrent callers share a round trip to the controller's leader.
#[derive(Default)]
pub(super) struct CatchUps {
    begun: AtomicU64,
    /// The number of the last one whose result holds for all callers, and its failure.
    last: tokio::sync::Mutex<(u64, Option<Failure>)>,
}

impl Router {
    /// Waits until this node has applied what the controller's leader had committed at some moment after this call.
    pub(crate) async fn catch_up_with_controller(
        &self,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let earlier = self.catch_ups.begun.load(Ordering::SeqCst);
        let last = timeout_at(context.deadline, self.catch_ups.last.lock()).await;
        let mut last = last.map_err(|_| self.not_caught_up())?;
        if last.0 > earlier {
            return last.1.clone().map_or(Ok(()), Err);
        }
        let number = self.catch_ups.begun.fetch_add(1, Ordering::SeqCst) + 1;
        // Otherwise a failure may be due to this caller's own limits.
        let is_full_attempt =
            context.hops_left == MAX_HOPS && context.looks_until() >= Instant::now() + TIMEOUT;
        let result = self.catch_up(&context.within(TIMEOUT)).await;
        if result.is_ok() || is_full_attempt {
            *last = (number, result.clone().err());
        }
        result
    }

    async fn catch_up(&self, context: &CallContext) -> Result<(), Failure> {
        let nodes = self.node.cluster.controller_nodes();
        let state = self
            .describe_at_leader(CONTROLLER, &nodes, context, Op::ReadIndex)
            .await?;
        let local = self.node.open_replica(CONTROLLER)?;
        let mut commit = local.watch_commit();
        let caught_up = commit.wait_for(|commit| *commit >= state.commit);
        let has_caught_up = tokio::select! {
            biased;
            seen = timeout_at(context.deadline, caught_up) => matches!(seen, Ok(Ok(_))),
            () = self.node.until_left_out() => false,
        };
        if !has_caught_up
            || timeout_at(context.deadline, self.node.confirm_settings())
                .await
                .is_err()
        {
            return Err(self.not_caught_up());
        }
        self.knows_topics.store(true, Ordering::Release);
        self.node.duties.unconfirmed.clear();
        Ok(())
    }

    fn not_caught_up(&self) -> Failure {
        let node = self.node.node_id();
        let message = format!("node {node} has not caught up with the controller yet");
        Failure::new(Reason::NotReady, message)
    }

    /// The controller's state after a catch-up, within the caller's deadline.
    pub(crate) async fn current_state(
        &self,
        context: &CallContext,
    ) -> Result<Arc<ControllerState>, Failure> {
        self.node.check_formed()?;
        Box::pin(self.catch_up_with_controller(context)).await?;
        Ok(self.node.controller())
    }

    /// The only source of a [`Confirmed`].
    pub(crate) async fn confirm(&self) -> Result<Confirmed, Failure> {
        if !Bug::UnconfirmedRetention.is_planted() {
            // Long enough to wait for a catch-up in flight, and then to make a full attempt.
            self.current_state(&CallContext::node(3 * TIMEOUT)).await?;
        }
        Ok(Confirmed {
            states: self.node.controller.clone(),
            at: Instant::now(),
        })
    }

    /// As [`Router::confirm`], for what a node deletes on its own. A failure shows in health as one of these Raft groups, and then
    /// all calls fail at once until a catch-up has succeeded.
    pub(crate) async fn confirm_deletion(
        &self,
        groups: impl IntoIterator<Item = GroupId>,
    ) -> Result<Confirmed, Failure> {
        let unconfirmed = &self.node.duties.unconfirmed;
        let result = match unconfirmed.failure() {
            Some(failure) => Err(failure),
            None => self.confirm().await,
        };
        result.inspect_err(|failure| unconfirmed.note(groups, failure))
    }

    /// Repeats catch-ups for as long as deletions wait for one. Never returns.
    pub(crate) async fn retry_confirmations(&self) {
        let unconfirmed = &self.node.duties.unconfirmed;
        loop {
            unconfirmed.until_waiting().await;
            sleep(RETRY_AFTER).await;
            // A success ends the wait.
            _ = self.confirm().await;
        }
    }
}
