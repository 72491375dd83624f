//! The context of a request, whatever protocol it arrived by.
//!
//! A listener describes its client once, as a [`Caller`]. Each unary request, and each step of a stream, then runs under a
//! [`CallContext`] made from it, which adds the deadline and travels with the request when it is forwarded.
//!
//! The client's identity is the owner of `connection`. A request without a connection is the node's own, and needs no rights.

use crate::{
    access::Principal,
    failure::{Failure, Reason},
    permits::Budget,
};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// How often a call may be passed on.
pub const MAX_HOPS: u8 = 2;

/// Who sent a request or opened a stream.
#[derive(Debug, Clone)]
pub struct Caller {
    /// Name of the listener that the client came in on.
    pub listener: Arc<str>,
    /// What the client's connection may have in flight.
    pub connection: Option<Arc<Budget>>,
    /// When the client wants it to end; a stream has no deadline of its own.
    pub ends: Option<Instant>,
}

impl Caller {
    /// The context of a unary request, or of one step of a stream.
    pub(crate) fn context(&self, timeout: Duration) -> CallContext {
        let mut context = CallContext::new(Arc::clone(&self.listener), timeout);
        context.connection.clone_from(&self.connection);
        context.deadline = self
            .ends
            .map_or(context.deadline, |ends| ends.min(context.deadline));
        context
    }

    /// Waits until the client's own deadline.
    pub(crate) async fn ended(&self) -> Failure {
        match self.ends {
            Some(ends) => tokio::time::sleep_until(ends).await,
            None => std::future::pending().await,
        }
        let message = "the stream's deadline has passed";
        Failure::new(Reason::DeadlineExceeded, message)
    }
}

/// What a handler knows about the call beside its request.
#[derive(Debug, Clone)]
pub struct CallContext {
    /// Name of the listener that the client came in on.
    pub listener: Arc<str>,
    pub deadline: Instant,
    /// Until when a leader is looked for, if there is none at first; never behind the deadline.
    pub patience: Option<Instant>,
    /// How often it may still be passed on.
    pub hops_left: u8,
    /// What the client's connection may have in flight; unlimited or none for a forwarded call.
    pub connection: Option<Arc<Budget>>,
}

impl CallContext {
    pub fn new(listener: impl Into<Arc<str>>, timeout: Duration) -> Self {
        Self {
            listener: listener.into(),
            deadline: Instant::now() + timeout,
            patience: None,
            hops_left: MAX_HOPS,
            connection: None,
        }
    }

    /// The client behind the call; `None` for the node itself.
    pub(crate) fn principal(&self) -> Option<&Principal> {
        self.connection.as_deref().map(Budget::owner)
    }

    /// When nobody looks for a leader any more.
    pub fn looks_until(&self) -> Instant {
        self.patience
            .map_or(self.deadline, |patience| patience.min(self.deadline))
    }

    /// Time left until the deadline.
    pub fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}
