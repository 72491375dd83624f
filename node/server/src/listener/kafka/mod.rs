//! The Kafka listener: Kafka's protocol on the same log.
//!
//! ```text
//! socket ─▶ inbox ─▶ request check ─▶ api: decode, handler, encode ─▶ responses, in order ─▶ socket
//! ```
//!
//! `connection` runs this loop. A handler takes a [`Call`] and a request and returns the response, with any error inside it; `errors`
//! has the codes. A request that can't be decoded closes the connection, since the protocol has no general error response.

mod acls;
mod admin;
mod api;
mod call;
mod cluster;
mod connection;
mod credentials;
mod cut_off;
mod errors;
mod fetch;
mod fetch_frame;
mod fetch_partitions;
mod fetch_sessions;
mod groups;
mod inbox;
mod leaders;
mod offsets;
mod partitions;
mod produce;
mod produce_transaction;
mod quotas;
mod sasl;
mod share;
mod throttle;
mod topic_ids;
mod transactions;

pub(crate) use call::{Call, Connection};

use super::accept;
use crate::config::HostPort;
use futures_util::StreamExt;
use imprint_node_core::Core;
use imprint_raft::{panics, seams::Listener};
use parking_lot::Mutex;
use prometheus_client::metrics::histogram::Histogram;
use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

const WARN_EVERY: Duration = Duration::from_secs(1);

/// The name under which a node registers a Kafka listener's address.
pub(crate) fn registered_name(listener: &str) -> String {
    format!("{}{listener}", crate::controller::listeners::KAFKA_PREFIX)
}

/// A listening socket.
pub(crate) struct Endpoint {
    pub name: String,
    pub advertised: HostPort,
    pub socket: Box<dyn Listener>,
}

/// What all Kafka listeners of a node share.
pub(crate) struct Server {
    core: Arc<Core>,
    /// A tenth of `limits.max_connections`, for connections that are opened long before their first request.
    waiting_places: Arc<Semaphore>,
    /// The absolute path of the data directory.
    log_dir: String,
    next_connection: AtomicU64,
    warned: Mutex<Option<Instant>>,
    in_minority_since: Mutex<Option<Instant>>,
    fetch_sessions: Arc<fetch_sessions::Sessions>,
    inbox: inbox::Inbox,
    /// By API key, the latencies of successful requests. A lookup by their labels would format and hash those.
    latencies: Mutex<BTreeMap<i16, Histogram>>,
    leaders: leaders::Leaders,
    share_sessions: share::Sessions,
    topic_ids: topic_ids::Index,
}

impl Server {
    pub fn new(core: &Arc<Core>, data_dir: &Path) -> Arc<Self> {
        let log_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        Arc::new(Self {
            core: Arc::clone(core),
            waiting_places: Arc::new(Semaphore::new(core.limits().max_connections / 10)),
            log_dir: log_dir.display().to_string(),
            next_connection: AtomicU64::new(1),
            warned: Mutex::default(),
            in_minority_since: Mutex::default(),
            fetch_sessions: fetch_sessions::Sessions::new(core),
            inbox: inbox::Inbox::new(core),
            latencies: Mutex::default(),
            leaders: Default::default(),
            share_sessions: share::Sessions::new(core),
            topic_ids: Default::default(),
        })
    }

    /// Limits how often clients can make the node log.
    fn may_warn(&self) -> bool {
        let mut warned = self.warned.lock();
        let is_due = warned.is_none_or(|at| at.elapsed() >= WARN_EVERY);
        if is_due {
            *warned = Some(Instant::now());
        }
        is_due
    }

    /// Serves until `closed` turns true and the connections have ended.
    pub async fn serve(self: Arc<Self>, endpoint: Endpoint, mut closed: watch::Receiver<bool>) {
        let Endpoint {
            name,
            advertised,
            socket,
        } = endpoint;
        tracing::info!(listener = %name, address = %advertised, "Kafka clients");
        self.core.node.access.warn_if_exposed(socket.as_ref());
        let stopping = CancellationToken::new();
        let mut accepted = Box::pin(accept::connections(
            socket,
            &name,
            crate::clients::KAFKA,
            self.core.limits().connection_bytes,
            Arc::clone(&self.core.node),
            stopping.clone(),
        ));
        let mut open = JoinSet::new();
        let mut cut = Box::pin(cut_off::next(&self));
        let mut sweeps = tokio::time::interval(fetch_sessions::SWEEP_EVERY);
        loop {
            tokio::select! {
                biased;
                _ = closed.wait_for(|closed| *closed) => break,
                Some(_) = open.join_next() => {}
                () = &mut cut => {
                    tracing::warn!(listener = %name, connections = open.len(), "this node reaches no majority: closing its Kafka connections");
                    open.abort_all();
                    cut.set(cut_off::next(&self));
                }
                _ = sweeps.tick() => self.fetch_sessions.sweep(),
                Some(Ok(mut stream)) = accepted.next() => {
                    stream.allow_silence(&self.waiting_places, &stopping);
                    let connection = Connection::new(&self, &stream, &advertised, &stopping);
                    open.spawn(panics::contain(connection::serve(connection, stream)));
                }
            }
        }
        drop(accepted);
        stopping.cancel();
        while open.join_next().await.is_some() {}
    }
}
