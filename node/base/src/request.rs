//! The context of a request, whatever protocol it arrived by.
//!
//! A listener describes its client once, as a [`Caller`]. Each unary request, and each step of a stream, then runs under a
//! [`CallContext`] made from it, which adds the deadline and travels with the request when it is forwarded.
//!
//! Neither type can be built without an [`Identity`].

pub mod change;

use self::change::Change;
use crate::{
    access::{Login, Principal},
    clients::Event,
    config::DEFAULT_LISTENER,
    failure::{Failure, Reason},
    permits::Budget,
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::Semaphore, time::Instant};

/// How often a call may be forwarded.
pub const MAX_HOPS: u8 = 2;

/// On whose behalf a request runs.
#[derive(Debug, Clone)]
pub enum Identity {
    /// A node itself. It has every right.
    Node,
    /// A client. Where authentication is required, it has the rights of its user, and none before it logs in.
    Client(Principal),
}

impl Identity {
    fn principal(&self) -> Option<&Principal> {
        match self {
            Self::Node => None,
            Self::Client(principal) => Some(principal),
        }
    }
}

/// Who sent a request or opened a stream.
#[derive(Debug, Clone)]
pub struct Caller {
    pub identity: Identity,
    /// Name of the listener that the client came in on.
    pub listener: Arc<str>,
    /// Bounds the bytes that the client's connection has in flight.
    pub connection: Option<Arc<Budget>>,
    /// When the client wants it to end; a stream has no deadline of its own.
    pub ends: Option<Instant>,
}

impl Caller {
    /// A caller on the default listener, without a byte budget or a deadline.
    pub fn new(identity: Identity) -> Self {
        Self {
            identity,
            listener: DEFAULT_LISTENER.into(),
            connection: None,
            ends: None,
        }
    }

    /// What is known about the client.
    pub fn principal(&self) -> Principal {
        self.identity.principal().cloned().unwrap_or_default()
    }

    pub fn log_in(&mut self, login: Login) {
        self.identity = Identity::Client(self.principal().with_login(login));
    }

    /// The context of a unary request, or of one step of a stream.
    pub fn context(&self, timeout: Duration) -> CallContext {
        let deadline = Instant::now() + timeout;
        CallContext {
            identity: self.identity.clone(),
            listener: Arc::clone(&self.listener),
            deadline: self.ends.map_or(deadline, |ends| ends.min(deadline)),
            patience: None,
            hops_left: MAX_HOPS,
            stream_reads: None,
            connection: self.connection.clone(),
            is_kafka: false,
            change: None,
        }
    }

    /// Waits until the client's own deadline.
    pub async fn ended(&self) -> Failure {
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
    pub identity: Identity,
    /// Name of the listener that the client came in on.
    pub listener: Arc<str>,
    pub deadline: Instant,
    /// When to stop looking for a leader or waiting for the read budget, if that is before the deadline.
    pub patience: Option<Instant>,
    /// How often it may still be forwarded.
    pub hops_left: u8,
    /// Bounds how many polls of a stream read at once, since its client may be slow to take their answers.
    pub stream_reads: Option<Arc<Semaphore>>,
    /// Bounds the bytes that the client's connection has in flight.
    pub connection: Option<Arc<Budget>>,
    /// It came by Kafka's protocol, which can neither pass a flag nor return a warning.
    pub is_kafka: bool,
    /// What it accepts, and what its change does. It is not forwarded.
    pub change: Option<Arc<Change>>,
}

impl CallContext {
    /// For the node's own work, which needs no rights.
    pub fn node(timeout: Duration) -> Self {
        Caller::new(Identity::Node).context(timeout)
    }

    /// The client that made the call; `None` for the node itself.
    pub fn principal(&self) -> Option<&Principal> {
        self.identity.principal()
    }

    /// Counts an event for the client, if it is connected to this node.
    pub fn note(&self, event: Event<'_>) {
        if let Some(client) = self.principal() {
            client.note(event);
        }
    }

    /// Readers take turns by this number.
    pub fn reader(&self) -> u64 {
        self.principal().map_or(0, Principal::connection_number)
    }

    /// The same context, with a deadline no later than `timeout` from now.
    pub fn within(&self, timeout: Duration) -> Self {
        Self {
            deadline: self.deadline.min(Instant::now() + timeout),
            ..self.clone()
        }
    }

    /// When to stop looking for a leader.
    pub fn looks_until(&self) -> Instant {
        self.patience
            .map_or(self.deadline, |patience| patience.min(self.deadline))
    }

    /// Time left until the deadline.
    pub fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}
