//! Binds a node's listening sockets, and starts its gRPC and HTTP servers.

use super::{Addresses, NodeError};
use crate::{
    config::{HostPort, NodeConfig, Settings, keys},
    listener::{grpc, http, kafka},
    tls::{NodeTls, Port},
};
use imprint_node_core::Core;
use imprint_raft::seams::{Listener, Net};
use std::sync::Arc;
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
};

/// Listening sockets, with the addresses that others are told.
pub(super) struct Bound {
    pub addresses: Addresses,
    pub clients: Vec<(String, Box<dyn Listener>)>,
    pub peer: Box<dyn Listener>,
    pub http: Box<dyn Listener>,
}

impl Bound {
    pub(super) async fn listen(config: &NodeConfig, net: &dyn Net) -> Result<Self, NodeError> {
        let peer = bind(net, &config.peer.listen, "other nodes").await?;
        let http = bind(net, &config.http, "metrics and health").await?;
        let mut clients = Vec::new();
        let mut advertised = Vec::new();
        for listener in &config.listeners {
            let purpose = format!("clients ({})", listener.name);
            let bound = bind(net, &listener.listen, &purpose).await?;
            let address = with_port(&listener.advertise, bound.as_ref());
            advertised.push((listener.name.clone(), address));
            clients.push((listener.name.clone(), bound));
        }
        let addresses = Addresses {
            clients: advertised,
            peer: with_port(&config.peer.advertise, peer.as_ref()),
            http: with_port(&config.http, http.as_ref()),
        };
        Ok(Self {
            addresses,
            clients,
            peer,
            http,
        })
    }
}

pub(super) async fn bind_kafka(
    settings: &Settings,
    net: &dyn Net,
) -> Result<Vec<kafka::Endpoint>, NodeError> {
    let text = settings.get(keys::KAFKA_LISTENERS).unwrap_or_default();
    let mut endpoints = Vec::new();
    // `Settings` are validated.
    for listener in crate::config::kafka_listeners(&text).unwrap_or_default() {
        let purpose = format!("Kafka clients ({})", listener.name);
        let socket = bind(net, &listener.listen, &purpose).await?;
        endpoints.push(kafka::Endpoint {
            advertised: with_port(&listener.advertise, socket.as_ref()),
            name: listener.name,
            socket,
        });
    }
    Ok(endpoints)
}

pub(super) async fn bind_registry(
    settings: &Settings,
    net: &dyn Net,
) -> Result<Option<(HostPort, Box<dyn Listener>)>, NodeError> {
    let Some(address) = settings.get(keys::LISTEN_REGISTRY) else {
        return Ok(None);
    };
    let socket = bind(net, &address, "the schema registry").await?;
    Ok(Some((with_port(&address, socket.as_ref()), socket)))
}

async fn bind(
    net: &dyn Net,
    address: &HostPort,
    purpose: &str,
) -> Result<Box<dyn Listener>, NodeError> {
    net.listen(&address.to_string())
        .await
        .map_err(|source| NodeError::Listen {
            address: address.clone(),
            purpose: purpose.to_string(),
            source,
        })
}

/// Port 0 stands for the one that listening chose.
fn with_port(address: &HostPort, listener: &dyn Listener) -> HostPort {
    let port = match address.port {
        0 => listener.local_addr().map_or(0, |bound| bound.port()),
        port => port,
    };
    HostPort::new(address.host.clone(), port)
}

pub(super) fn closed(close: &watch::Sender<bool>) -> impl Future<Output = ()> + use<> {
    let mut closed = close.subscribe();
    async move { drop(closed.wait_for(|closed| *closed).await) }
}

pub(super) fn serve_clients(
    config: &NodeConfig,
    core: &Arc<Core>,
    clients: Vec<(String, Box<dyn Listener>)>,
    pages: Box<dyn Listener>,
    tls: &NodeTls,
    close: &watch::Sender<bool>,
) -> JoinSet<()> {
    let mut servers = JoinSet::new();
    let calls = Arc::new(Semaphore::new(config.limits.max_calls));
    for (name, listener) in clients {
        let listener = tls.listener(Port::Client, listener, close);
        let parts = grpc::ServerParts {
            core: Arc::clone(core),
            calls: Arc::clone(&calls),
        };
        let stop = closed(close);
        servers.spawn(async move {
            if let Err(error) = grpc::serve(parts, &name, listener, stop).await {
                tracing::error!(listener = %name, %error, "the gRPC server stopped");
            }
        });
    }
    let pages = tls.listener(Port::Http, pages, close);
    servers.spawn(http::serve(Arc::clone(core), pages, closed(close)));
    servers
}
