//! What a certificate says. Verification is rustls's job.

use super::subject::distinguished_name;
use imprint_proto::ids::NodeId;
use std::net::IpAddr;
use x509_parser::extensions::GeneralName;

/// A subject alternative name with this prefix, followed by the id, makes a node certificate.
pub(super) const NODE_URI: &str = "imprint://node/";

/// Whom a certificate stands for. One with several node ids or common names stands for nobody.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Holder {
    Node(NodeId),
    /// The certificate that all nodes share.
    AnyNode,
    /// The common name and the distinguished name.
    Client(String, String),
    Nobody,
    /// The other side of a connection presented no certificate.
    Anonymous,
}

#[derive(Debug)]
pub(super) struct Certificate {
    holder: Holder,
    pub hosts: Vec<String>,
    /// Whether its extended key usage allows it to a server.
    serves: bool,
    /// Seconds since the Unix epoch.
    pub not_before: i64,
    pub not_after: i64,
    pub public_key: Vec<u8>,
}

impl Certificate {
    pub fn parse(der: &[u8]) -> Option<Certificate> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let (mut ids, mut hosts) = (Vec::new(), Vec::new());
        let alternative = parsed.subject_alternative_name().ok()?;
        for name in alternative
            .iter()
            .flat_map(|names| &names.value.general_names)
        {
            match name {
                GeneralName::URI(uri) => ids.extend(uri.strip_prefix(NODE_URI)),
                GeneralName::DNSName(host) => hosts.push((*host).to_owned()),
                GeneralName::IPAddress(bytes) => hosts.extend(ip(bytes).map(|ip| ip.to_string())),
                _ => {}
            }
        }
        let names: Vec<_> = parsed.subject().iter_common_name().collect();
        let holder = match (&ids[..], &names[..]) {
            ([id], _) => id.parse().ok().map(|id| Holder::Node(NodeId(id))),
            ([], [name]) => name
                .as_str()
                .ok()
                .map(|name| Holder::Client(name.to_owned(), distinguished_name(parsed.subject()))),
            _ => None,
        };
        let usage = parsed.extended_key_usage();
        Some(Certificate {
            serves: usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth)),
            holder: holder.unwrap_or(Holder::Nobody),
            hosts,
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            public_key: parsed.public_key().subject_public_key.data.to_vec(),
        })
    }

    /// `peer_name` is compared as text, so a wildcard in either matches only itself.
    pub fn holder_with(self, peer_name: Option<&str>) -> Holder {
        let is_listed = |name| {
            self.hosts
                .iter()
                .any(|host| host.eq_ignore_ascii_case(name))
        };
        let is_shared = self.serves && peer_name.is_some_and(is_listed);
        match self.holder {
            Holder::Client(..) | Holder::Nobody if is_shared => Holder::AnyNode,
            holder => holder,
        }
    }
}

impl Holder {
    /// The other side of a completed handshake.
    pub fn of(connection: &rustls::CommonState, peer_name: Option<&str>) -> Holder {
        let leaf = connection
            .peer_certificates()
            .and_then(|chain| chain.first());
        leaf.map_or(Holder::Anonymous, |leaf| {
            Certificate::parse(leaf).map_or(Holder::Nobody, |leaf| leaf.holder_with(peer_name))
        })
    }
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}
