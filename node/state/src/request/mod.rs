//! The context that a program passes to the public methods of `Core`.
//!
//! Without a `connection`, a request is the program's own and needs no rights. With one, it is an anonymous client's.

pub mod context;

use crate::{
    access::Principal,
    permits::Budget,
    request::context::{self as private, Identity},
};
pub use context::MAX_HOPS;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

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

fn identity(connection: Option<&Budget>) -> Identity {
    connection.map_or(Identity::Node, |_| Identity::Client(Principal::default()))
}

impl Caller {
    #[doc(hidden)]
    pub fn into_private(self) -> private::Caller {
        private::Caller {
            identity: identity(self.connection.as_deref()),
            listener: self.listener,
            connection: self.connection,
            ends: self.ends,
        }
    }
}

impl CallContext {
    #[doc(hidden)]
    pub fn to_private(&self) -> private::CallContext {
        private::CallContext {
            identity: identity(self.connection.as_deref()),
            listener: Arc::clone(&self.listener),
            deadline: self.deadline,
            patience: self.patience,
            hops_left: self.hops_left,
            stream_reads: None,
            connection: self.connection.clone(),
        }
    }

    /// This type cannot hold a user, so a user's request becomes an anonymous client's.
    pub(crate) fn from_private(context: private::CallContext) -> Self {
        Self {
            connection: context.principal().map(|_| Budget::new(u64::MAX)),
            listener: context.listener,
            deadline: context.deadline,
            patience: context.patience,
            hops_left: context.hops_left,
        }
    }
}
