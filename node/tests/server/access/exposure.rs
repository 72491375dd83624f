//! The warnings about a listener that other hosts can use without credentials.

use crate::kafka::Broker;
use imprint_node_server::listener::grpc::{ServerParts, serve};
use imprint_raft::seams::{BoxStream, Listener};
use std::{io, net::SocketAddr, sync::Arc};
use tokio::sync::Semaphore;
use tracing::instrument::WithSubscriber;

/// Claims an address without binding it.
#[derive(Debug)]
struct Unbound(SocketAddr);

#[async_trait::async_trait]
impl Listener for Unbound {
    async fn accept(&mut self) -> io::Result<(BoxStream, SocketAddr)> {
        std::future::pending().await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_warns_only_beyond_loopback_without_authentication() {
    for (required, address, warns) in [
        ("false", "0.0.0.0:1", true),
        ("false", "[::1]:1", false),
        ("true", "0.0.0.0:1", false),
    ] {
        let broker = Broker::start_with(1, &[("auth.required", required)]).await;
        let parts = ServerParts {
            core: Arc::clone(broker.cluster.nodes[0].core()),
            calls: Arc::new(Semaphore::new(1)),
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_writer(file.reopen().unwrap())
            .finish();
        let listener = Box::new(Unbound(address.parse().unwrap()));
        serve(parts, "test", listener, async {})
            .with_subscriber(subscriber)
            .await
            .unwrap();
        let log = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(
            log.contains("without authentication"),
            warns,
            "{address}: {log}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_requires_authentication_without_tls_warns() {
    // Registers the warning's call site. Another test that did so later would cache it as disabled.
    let _first = Broker::start_with(1, &[("auth.required", "true")]).await;
    for (required, warns) in [("true", true), ("false", false)] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::WARN)
            .with_writer(file.reopen().unwrap())
            .finish();
        let _broker = Broker::start_with(1, &[("auth.required", required)])
            .with_subscriber(subscriber)
            .await;
        let log = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(log.contains("the peer port has no TLS"), warns, "{log}");
    }
}
