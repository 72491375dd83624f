//! Lets a listener on 0.0.0.0, the usual default, serve a network that has only IPv6.
//!
//! Such a listener takes `[::]`, and so both protocols, if the machine or the host that it advertises has only IPv6 addresses.
//! Otherwise it stays on IPv4, since a firewall may have no rules for IPv6.

use crate::config::{self, HostPort, Listener, NodeConfig, Settings, keys};
use async_trait::async_trait;
use futures_util::future::join_all;
use imprint_raft::seams::{self, BoxStream, Net, TcpNet};
use std::{collections::BTreeMap, io, net::SocketAddr, time::Duration};

/// The longest that a silent name server delays a start.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The machine's network, for one node.
#[derive(Debug)]
pub(crate) struct DualStack {
    /// Listen addresses, and what stands in for each.
    widened: BTreeMap<String, String>,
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
        pairs.retain(|(listen, _)| listen.host == "0.0.0.0");
        let widened = join_all(pairs.iter().map(|(listen, advertise)| async move {
            let both = HostPort::new("::", listen.port);
            (machine_has_only_ipv6() || has_only_ipv6(advertise).await)
                .then(|| (listen.to_string(), both.to_string()))
        }));
        Self {
            widened: widened.await.into_iter().flatten().collect(),
        }
    }
}

#[async_trait]
impl Net for DualStack {
    async fn dial(&self, addr: &str) -> io::Result<BoxStream> {
        TcpNet.dial(addr).await
    }

    async fn listen(&self, addr: &str) -> io::Result<Box<dyn seams::Listener>> {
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

async fn has_only_ipv6(address: &HostPort) -> bool {
    let lookup = tokio::net::lookup_host((address.host.as_str(), address.port));
    let Ok(Ok(found)) = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await else {
        return false;
    };
    let found = Vec::from_iter(found);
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
