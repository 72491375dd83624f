//! Decides which of the machine's addresses a wildcard stands for.
//!
//! One that nobody chose stands for loopback and the advertised host's addresses. If the machine has none of those, as behind NAT, it
//! stays a wildcard.
//!
//! A listener on 0.0.0.0 takes `[::]`, and so both protocols, if the machine or the host that it advertises has only IPv6 addresses.
//! Otherwise it stays on IPv4, since a firewall may have no rules for IPv6.

use crate::config::{self, HostPort, Listener, NodeConfig, Settings, keys};
use async_trait::async_trait;
use futures_util::future::{join_all, select_all};
use imprint_raft::seams::{self, BoxStream, Net, TcpNet};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

/// The longest that a silent name server delays a start.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The machine's network, for one node.
#[derive(Debug)]
pub(crate) struct DualStack {
    /// Listen addresses, and what stands in for each.
    widened: BTreeMap<String, String>,
    /// Listen addresses, and the advertised host's addresses beyond loopback.
    narrowed: BTreeMap<String, BTreeSet<IpAddr>>,
}

impl DualStack {
    pub(crate) async fn for_node(config: &NodeConfig, settings: &Settings) -> Self {
        let kafka = settings.get(keys::KAFKA_LISTENERS).unwrap_or_default();
        let kafka = config::kafka_listeners(&kafka).unwrap_or_default();
        let listeners = config.listeners.iter().chain([&config.peer]).chain(&kafka);
        let pair = |one: &Listener| (one.listen.clone(), one.advertise.clone());
        let mut pairs = Vec::from_iter(listeners.map(pair));
        // These advertise nothing, and are reached where the first listener for clients is.
        let pages = [config.http.clone()].into_iter();
        for listen in pages.chain(settings.get(keys::LISTEN_REGISTRY)) {
            let first = config.listeners.first();
            pairs.extend(first.map(|first| (listen, first.advertise.clone())));
        }
        let defaulted = pairs
            .iter()
            .filter(|(listen, _)| listen.is_wildcard() && config.defaulted.contains(listen));
        let narrowed = join_all(defaulted.map(|(listen, advertise)| async move {
            let found = resolve(advertise).await.into_iter().map(|it| it.ip());
            (
                listen.to_string(),
                found.filter(|ip| !ip.is_loopback()).collect(),
            )
        }));
        let narrowed = narrowed.await.into_iter().collect();
        pairs.retain(|(listen, _)| listen.host == "0.0.0.0");
        let widened = join_all(pairs.iter().map(|(listen, advertise)| async move {
            let both = HostPort::new("::", listen.port);
            (machine_has_only_ipv6() || has_only_ipv6(advertise).await)
                .then(|| (listen.to_string(), both.to_string()))
        }));
        Self {
            widened: widened.await.into_iter().flatten().collect(),
            narrowed,
        }
    }
}

#[async_trait]
impl Net for DualStack {
    async fn dial(&self, addr: &str) -> io::Result<BoxStream> {
        TcpNet.dial(addr).await
    }

    async fn listen(&self, addr: &str) -> io::Result<Box<dyn seams::Listener>> {
        if let Some((hosts, wildcard)) =
            self.narrowed.get(addr).zip(addr.parse::<SocketAddr>().ok())
        {
            if let Some(sockets) = Sockets::bind(hosts, wildcard.port()).await? {
                return Ok(Box::new(sockets));
            }
            tracing::info!(address = %addr, "the advertised host is none of this machine's addresses, so listening on all");
        }
        if let Some(both) = self.widened.get(addr) {
            match TcpNet.listen(both).await {
                // A kernel without IPv6, perhaps behind a proxy that has it.
                Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                    tracing::warn!(address = %addr, %error, "listening on IPv4 only");
                }
                listening => return listening,
            }
        }
        TcpNet.listen(addr).await
    }
}

/// One port on several addresses. Never empty.
#[derive(Debug)]
struct Sockets(Vec<Box<dyn seams::Listener>>);

impl Sockets {
    /// Binds those of `hosts` that are this machine's, and loopback. `None` if none is.
    async fn bind(hosts: &BTreeSet<IpAddr>, mut port: u16) -> io::Result<Option<Self>> {
        let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let mut sockets = Vec::new();
        for host in hosts.iter().chain(&loopback) {
            if host.is_loopback() && sockets.is_empty() {
                return Ok(None);
            }
            match TcpNet
                .listen(&SocketAddr::new(*host, port).to_string())
                .await
            {
                Ok(socket) => {
                    port = socket.local_addr()?.port();
                    sockets.push(socket);
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
                // Another machine's address, or a kernel without that protocol.
                Err(_) => {}
            }
        }
        Ok(Some(Self(sockets)))
    }
}

#[async_trait]
impl seams::Listener for Sockets {
    async fn accept(&mut self) -> io::Result<(BoxStream, SocketAddr)> {
        // So that a busy socket does not starve the others.
        self.0.rotate_left(1);
        select_all(self.0.iter_mut().map(|socket| socket.accept()))
            .await
            .0
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        let all: Vec<_> = self
            .0
            .iter()
            .map(|socket| socket.local_addr())
            .collect::<Result<_, _>>()?;
        Ok(*all
            .iter()
            .find(|it| !it.ip().is_loopback())
            .unwrap_or(&all[0]))
    }
}

/// Empty if the host has no address in time.
async fn resolve(address: &HostPort) -> Vec<SocketAddr> {
    let lookup = tokio::net::lookup_host((address.host.as_str(), address.port));
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await;
    found.into_iter().flatten().flatten().collect()
}

async fn has_only_ipv6(address: &HostPort) -> bool {
    let found = resolve(address).await;
    !found.is_empty() && found.iter().all(SocketAddr::is_ipv6)
}

/// False outside Linux.
fn machine_has_only_ipv6() -> bool {
    let tables = ["/proc/net/route", "/proc/net/if_inet6"].map(std::fs::read_to_string);
    matches!(tables, [Ok(routes), Ok(addresses)] if is_only_ipv6(&routes, &addresses))
}

/// Whether there is no IPv4 route below the heading, and an IPv6 address whose scope is global.
fn is_only_ipv6(ipv4_routes: &str, ipv6_addresses: &str) -> bool {
    let is_global = |line: &str| line.split_whitespace().nth(3) == Some("00");
    ipv4_routes.lines().count() <= 1 && ipv6_addresses.lines().any(is_global)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_has_only_ipv6_with_a_global_address_and_no_ipv4_route() {
        let none = "Iface\tDestination\tGateway\n";
        let routed = format!("{none}eth0\t0000000A\t00000000\n");
        let local = "00000000000000000000000000000001 01 80 10 80       lo\n\
                     fe800000000000000000000000000001 04 40 20 80     eth0\n";
        let global = format!("{local}fd000000000000000000000000000002 04 40 00 82     eth0\n");
        assert!(is_only_ipv6(none, &global));
        assert!(!is_only_ipv6(&routed, &global));
        assert!(!is_only_ipv6(none, local));
    }
}
