//! Mutual TLS between nodes.

use super::{
    Mode, Port, Shared,
    certificate::{Holder, NODE_URI},
    listener::handshake_failed,
    revocation::Watch,
    stream::Connection,
};
use async_trait::async_trait;
use imprint_client::tls::{self, READ_BUFFER_BYTES};
use imprint_proto::ids::NodeId;
use imprint_raft::seams::{BoxStream, Listener, Net, Wrap};
use std::{io, net::SocketAddr, sync::Arc};
use tokio::io::BufReader;
use tokio_rustls::TlsConnector;

#[derive(Debug, Clone)]
pub(super) struct PeerNet {
    pub net: Arc<dyn Net>,
    pub tls: Arc<Shared>,
}

#[async_trait]
impl Net for PeerNet {
    fn wrap(&self) -> Option<Arc<dyn Wrap>> {
        Some(Arc::new(self.clone()))
    }

    async fn dial(&self, addr: &str) -> io::Result<BoxStream> {
        self.net.dial(addr).await
    }

    async fn listen(&self, addr: &str) -> io::Result<Box<dyn Listener>> {
        self.net.listen(addr).await
    }
}

#[async_trait]
impl Wrap for PeerNet {
    async fn outgoing(&self, addr: &str, stream: BoxStream) -> io::Result<BoxStream> {
        Ok(self.outgoing_node(addr, stream).await?.0)
    }

    async fn incoming(&self, from: SocketAddr, stream: BoxStream) -> io::Result<BoxStream> {
        Ok(self.incoming_node(from, stream).await?.0)
    }

    async fn outgoing_node(
        &self,
        addr: &str,
        stream: BoxStream,
    ) -> io::Result<(BoxStream, Option<NodeId>)> {
        let watch = Watch::begin(&self.tls, Port::Peer);
        let connector = TlsConnector::from(Arc::clone(&self.tls.material().peer_client));
        let stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        match connector.connect(tls::server_name(addr)?, stream).await {
            Ok(stream) => {
                let node = self.node_id(Holder::of(stream.get_ref().1, self.peer_name()))?;
                Ok((Box::new(Connection::encrypted(stream.into(), watch)), node))
            }
            // Never a reason to fall back: it would hide a bad certificate until TLS is required.
            Err(error) if tls::cause(&error).is_some() => Err(handshake_failed(&error)),
            // A node without TLS hangs up on a handshake.
            Err(_) if self.tls.port(Port::Peer).mode == Mode::Optional => {
                Ok((self.net.dial(addr).await?, None))
            }
            Err(error) => Err(io::Error::other(format!(
                "the other side closed the connection during the TLS handshake, as a node without TLS does: {error}"
            ))),
        }
    }

    async fn incoming_node(
        &self,
        _from: SocketAddr,
        stream: BoxStream,
    ) -> io::Result<(BoxStream, Option<NodeId>)> {
        let (connection, holder) = self.tls.accept(Port::Peer, stream).await?;
        let node = holder
            .map_or(Ok(None), |holder| self.node_id(holder))
            .inspect_err(|_| {
                self.tls.port(Port::Peer).failures.inc();
            })?;
        Ok((Box::new(connection), node))
    }
}

impl PeerNet {
    fn peer_name(&self) -> Option<&str> {
        self.tls.source.peer_name.as_deref()
    }

    /// Refuses all but a node. `None` may claim any id.
    fn node_id(&self, holder: Holder) -> io::Result<Option<NodeId>> {
        let presented = match holder {
            Holder::Node(node) => return Ok(Some(node)),
            Holder::AnyNode => return Ok(None),
            Holder::Client(name, _) => format!("the client certificate of {name:?}"),
            Holder::Anonymous => "no certificate".to_owned(),
            Holder::Nobody => "a certificate without a node id".to_owned(),
        };
        let shared = self
            .peer_name()
            .map(|name| format!(", or the DNS name {name:?} and the usage serverAuth"));
        Err(io::Error::other(format!(
            "the other side presented {presented}; the peer port needs a node certificate, with the URI name {NODE_URI}ID{}",
            shared.unwrap_or_default()
        )))
    }
}
