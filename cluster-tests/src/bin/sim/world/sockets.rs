//! The network seams of node and client over [`Network`].

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use imprint_client::{ClientOptions, Dial};
use imprint_raft::seams::{BoxStream, Listener, Net};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{sleep, timeout};

use super::Host;
use super::net::{Network, Socket};

const SYN_RETRANSMIT: Duration = Duration::from_secs(1);

/// One host's access to the network.
#[derive(Debug, Clone)]
pub struct Interface {
    pub host: Host,
    pub network: Arc<Mutex<Network>>,
}

/// Addresses are `n<node id>:<port>`.
fn resolve(address: &str) -> io::Result<(Host, u16)> {
    let parse = || {
        let (node, port) = address.strip_prefix('n')?.split_once(':')?;
        Some((Host(node.parse().ok()?), port.parse().ok()?))
    };
    parse().ok_or_else(|| io::Error::other(format!("no simulated host has the address {address}")))
}

fn socket_address(host: Host, port: u16) -> SocketAddr {
    ([192, 0, 2, host.0 as u8], port).into()
}

impl Interface {
    async fn connect(&self, address: &str) -> io::Result<Stream> {
        let (to, port) = resolve(address)?;
        let delay = |from, to| self.network.lock().link(from, to).delay;
        let round_trip = 1 + delay(self.host, to) + delay(to, self.host);
        let began = super::now();
        sleep(Duration::from_millis(round_trip)).await;
        loop {
            let answer = self.network.lock().connect(self.host, to, port, began);
            match answer {
                Some(socket) => return Ok(self.stream(socket?)),
                None => sleep(SYN_RETRANSMIT).await,
            }
        }
    }

    fn stream(&self, socket: Socket) -> Stream {
        let network = Arc::clone(&self.network);
        Stream { socket, network }
    }
}

#[async_trait]
impl Net for Interface {
    async fn dial(&self, address: &str) -> io::Result<BoxStream> {
        Ok(Box::new(self.connect(address).await?))
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        let (address, interface) = (resolve(address)?, self.clone());
        self.network.lock().listen(address);
        Ok(Box::new(Acceptor { address, interface }))
    }
}

impl Dial for Interface {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<imprint_client::BoxStream>> {
        let (interface, address) = (self.clone(), address.to_owned());
        let limit = ClientOptions::default().connect_timeout;
        Box::pin(async move {
            let stream = timeout(limit, interface.connect(&address)).await??;
            Ok(Box::new(stream) as imprint_client::BoxStream)
        })
    }
}

#[derive(Debug)]
struct Acceptor {
    address: (Host, u16),
    interface: Interface,
}

#[async_trait]
impl Listener for Acceptor {
    async fn accept(&mut self) -> io::Result<(BoxStream, SocketAddr)> {
        let network = &self.interface.network;
        let accept = std::future::poll_fn(|cx| network.lock().accept(self.address, cx.waker()));
        let (socket, from) = accept.await;
        Ok((
            Box::new(self.interface.stream(socket)),
            socket_address(from, 0),
        ))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(socket_address(self.address.0, self.address.1))
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.interface.network.lock().stop_listening(self.address);
    }
}

struct Stream {
    socket: Socket,
    network: Arc<Mutex<Network>>,
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.network.lock().read(self.socket, buf, cx.waker())
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.network.lock().write(self.socket, parts, cx.waker())
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.network.lock().shut_down(self.socket);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.network.lock().close(self.socket);
    }
}
