//! TLS for every port of a node, as decorators of the network seam.
//!
//! A node's certificate names the node's hosts, which whoever dials checks, and its id, as the URI
//! `imprint://node/ID`. Between nodes both sides present one, and the internal RPC compares that id with the hello. No list of
//! members is involved, so a node that joins later only needs a certificate. With `tls.peer_name` the nodes may share one
//! instead, and the hello is then taken at its word. The peer port may have files of its own.
//!
//! The files are polled. Each handshake uses the last set that was valid as a whole; open connections end only if a
//! revocation list names their certificate.
//! Sessions are never resumed, so every connection is verified against the current CAs.

pub mod authority;
mod certificate;
mod expiry;
mod files;
mod listener;
mod material;
mod metrics;
mod peer;
mod rekeyed;
mod revocation;
mod stream;
mod subject;

use crate::config::{NodeConfig, Settings, keys};
pub use expiry::{expired_certificate, unusable_files};
pub use files::{FileSetting, LoadError};
use imprint_proto::ids::NodeId;
use imprint_raft::timers;
use imprint_raft::{
    disk::Io,
    rpc::Notices,
    seams::{Listener, Net},
};
use material::{Material, Source};
use parking_lot::Mutex;
use prometheus_client::{
    collector::Collector,
    metrics::{counter::Counter, gauge::Gauge},
};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

const RELOAD_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    Client,
    Kafka,
    Http,
    Peer,
}

impl Port {
    /// In the order of their discriminants, which index per-port arrays.
    const ALL: [Port; 4] = [Port::Client, Port::Kafka, Port::Http, Port::Peer];

    fn name(self) -> &'static str {
        match self {
            Port::Client => "client",
            Port::Kafka => "kafka",
            Port::Http => "http",
            Port::Peer => "peer",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Off,
    /// TLS and plaintext on the same port.
    Optional,
    Required,
}

impl Mode {
    fn of(port: Port, settings: &Settings) -> Mode {
        let text = settings.get(match port {
            Port::Client => keys::TLS_CLIENT,
            Port::Kafka => keys::TLS_KAFKA,
            Port::Http => keys::TLS_HTTP,
            Port::Peer => keys::TLS_PEER,
        });
        match text.or(settings.get(keys::TLS_MODE)).as_deref() {
            Some("off") => Mode::Off,
            Some("optional") => Mode::Optional,
            _ => Mode::Required,
        }
    }
}

struct PortState {
    mode: Mode,
    /// Open inbound connections without TLS.
    plaintext: Gauge,
    failures: Counter,
}

struct Shared {
    node: NodeId,
    source: Source,
    current: Mutex<Arc<Material>>,
    /// Raised after each change of `current`.
    reloads: AtomicU64,
    ports: [PortState; 4],
    reload_failed: Gauge,
    refusals: Mutex<Notices>,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

impl Shared {
    fn port(&self, port: Port) -> &PortState {
        &self.ports[port as usize]
    }

    fn material(&self) -> Arc<Material> {
        Arc::clone(&self.current.lock())
    }

    async fn reload(&self) -> Result<(), LoadError> {
        let files = self.source.read().await?;
        if files != self.material().files {
            let material = self.source.check(files)?;
            *self.current.lock() = Arc::new(material);
            self.reloads.fetch_add(1, Ordering::Release);
            tracing::info!("reloaded the TLS certificates");
        }
        Ok(())
    }
}

/// A node's TLS. Without a certificate it passes everything through.
#[derive(Debug, Clone)]
pub struct NodeTls(Option<Arc<Shared>>);

impl NodeTls {
    pub async fn load(
        config: &NodeConfig,
        settings: &Settings,
        io: &Io,
    ) -> Result<Self, LoadError> {
        let ports = Port::ALL.map(|port| PortState {
            mode: Mode::of(port, settings),
            plaintext: Gauge::default(),
            failures: Counter::default(),
        });
        let plaintext_peers =
            settings.get(keys::TLS_CERT).is_none() || Mode::of(Port::Peer, settings) == Mode::Off;
        if settings.get(keys::AUTH_REQUIRED) && plaintext_peers {
            tracing::warn!(
                "the peer port has no TLS: anyone who reaches it can bypass auth.required"
            );
        }
        let in_use = ports.iter().any(|port| port.mode != Mode::Off);
        let Some(source) = Source::of(config, settings, io).filter(|_| in_use) else {
            return Ok(Self(None));
        };
        let material = source.check(source.read().await?)?;
        for (port, state) in Port::ALL.iter().zip(&ports) {
            if state.mode == Mode::Optional {
                tracing::warn!(
                    port = port.name(),
                    "TLS is optional: plaintext is accepted too"
                );
            }
        }
        Ok(Self(Some(Arc::new(Shared {
            node: config.node_id,
            source,
            current: Mutex::new(Arc::new(material)),
            reloads: AtomicU64::new(0),
            ports,
            reload_failed: Gauge::default(),
            refusals: Mutex::new(Notices::new(1)),
        }))))
    }

    fn on(&self, port: Port) -> Option<Arc<Shared>> {
        self.0
            .clone()
            .filter(|tls| tls.port(port).mode != Mode::Off)
    }

    /// Adds mutual TLS to the connections between nodes.
    pub fn peer_net(&self, net: Arc<dyn Net>) -> Arc<dyn Net> {
        match self.on(Port::Peer) {
            Some(tls) => Arc::new(peer::PeerNet { net, tls }),
            None => net,
        }
    }

    /// Adds TLS to a client-facing listener. Handshakes in progress end when `close` turns true.
    pub fn listener(
        &self,
        port: Port,
        inner: Box<dyn Listener>,
        close: &watch::Sender<bool>,
    ) -> Box<dyn Listener> {
        match self.on(port) {
            Some(tls) => Box::new(listener::TlsListener {
                inner,
                port,
                tls,
                closed: close.subscribe(),
            }),
            None => inner,
        }
    }

    pub fn collector(&self) -> Box<dyn Collector> {
        Box::new(self.clone())
    }

    /// Picks up changed files for as long as the node runs.
    pub async fn follow_files(self) {
        let Some(tls) = &self.0 else { return };
        let (mut failed_before, mut notices) = (false, Notices::new(1));
        let mut logged = Vec::new();
        loop {
            timers::pause(RELOAD_EVERY).await;
            let error = tls.reload().await.err();
            // A single failure may be a look between the writes of the certificate and the key.
            let lasting = error.as_ref().filter(|_| failed_before);
            if let Some(error) = lasting
                && notices.due(&error.to_string()).is_some()
            {
                tracing::warn!(%error, "can't reload the TLS certificates; keeping the previous ones");
            }
            tls.reload_failed.set(i64::from(lasting.is_some()));
            failed_before = error.is_some();
            let mut current = Vec::from_iter(self.warnings().into_iter().map(|one| one.text));
            current.extend(self.has_expired().then(|| expired_certificate(tls.node)));
            for new in current.iter().filter(|text| !logged.contains(*text)) {
                tracing::warn!("{new}");
            }
            logged = current;
        }
    }
}
