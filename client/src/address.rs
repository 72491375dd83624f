//! Server addresses as users write them, normalized to `host:port`.

use imprint_proto::address::HostPort;
use std::net::Ipv6Addr;
use std::sync::Arc;
use thiserror::Error;

/// The port of an address that names none.
const DEFAULT_PORT: u16 = 7460;

/// Why a client could not be created.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConnectError {
    /// The list of servers was empty.
    #[error("no server given")]
    NoServers,
    /// An address has none of the accepted forms.
    #[error("server address {address:?} is not of the form host:port, host or http://host:port{}", bracket_hint(.address))]
    BadAddress {
        /// The rejected address.
        address: String,
    },
    /// Credentials would cross the network in the clear.
    #[error(
        "credentials are not sent to {address} without TLS; to accept that they can be read on the way, pass --allow-plaintext-login \
         (Security::allowing_plaintext in Rust)"
    )]
    PlaintextLogin {
        /// The server beyond loopback.
        address: String,
    },
}

fn bracket_hint(address: &str) -> &'static str {
    let authority = address.rsplit("//").next().unwrap_or(address);
    match authority.matches(':').count() > 1 && !authority.contains('[') {
        true => "; an IPv6 address needs brackets, as in [::1]:7460",
        false => "",
    }
}

/// Parses a list whose items may themselves be comma-separated lists. Empty items are skipped.
pub(crate) fn parse_list<S: AsRef<str>>(given: &[S]) -> Result<Vec<Arc<str>>, ConnectError> {
    parse_with(given, &["http", "grpc"])
}

/// Also accepts the schemes that promise encryption.
pub(crate) fn parse_tls_list<S: AsRef<str>>(given: &[S]) -> Result<Vec<Arc<str>>, ConnectError> {
    parse_with(given, &["http", "grpc", "https", "grpcs"])
}

fn parse_with<S: AsRef<str>>(given: &[S], schemes: &[&str]) -> Result<Vec<Arc<str>>, ConnectError> {
    let items = given.iter().flat_map(|list| list.as_ref().split(','));
    let mut servers = Vec::new();
    for item in items.filter(|item| !item.trim().is_empty()) {
        let address = item.to_owned();
        servers.push(parse(item.trim(), schemes).ok_or(ConnectError::BadAddress { address })?);
    }
    if servers.is_empty() {
        return Err(ConnectError::NoServers);
    }
    Ok(servers)
}

fn parse(given: &str, schemes: &[&str]) -> Option<Arc<str>> {
    let authority = match given.split_once("://") {
        None => given,
        Some((scheme, rest))
            if schemes
                .iter()
                .any(|known| known.eq_ignore_ascii_case(scheme)) =>
        {
            rest.strip_suffix('/').unwrap_or(rest)
        }
        Some(_) => return None,
    };
    // A bare number is a port without a host.
    let has_port =
        authority.contains(':') && !authority.ends_with(']') || authority.parse::<u64>().is_ok();
    let address = match has_port {
        true => authority.parse::<HostPort>(),
        false => format!("{authority}:{DEFAULT_PORT}").parse(),
    };
    let is_ipv6 = |host: &str| {
        host.split('%')
            .next()
            .is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok())
    };
    let is_valid =
        |it: &HostPort| it.port != 0 && (!authority.starts_with('[') || is_ipv6(&it.host));
    Some(address.ok().filter(is_valid)?.to_string().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_address_forms_are_normalized() {
        for (given, expected) in [
            ("localhost:7460", "localhost:7460"),
            (" 10.0.0.1:1 ", "10.0.0.1:1"),
            ("[::1]:7461", "[::1]:7461"),
            ("[::1]", "[::1]:7460"),
            ("localhost", "localhost:7460"),
            ("http://a:7461", "a:7461"),
            ("HTTP://a/", "a:7460"),
            ("grpc://a:1", "a:1"),
            ("a:1, b,", "a:1 b:7460"),
        ] {
            assert_eq!(parse_list(&[given, ""]).unwrap().join(" "), expected);
        }
    }

    #[test]
    fn a_bad_address_is_named() {
        assert_eq!(parse_list(&["", ","]), Err(ConnectError::NoServers));
        for bad in [
            ":7460",
            "7460",
            "a:",
            "a:0",
            "a:70000",
            "::1:7460",
            "[db]",
            "[not:ipv6]:1",
            "https://a:1",
            "http://",
            "http://a:1/metrics",
        ] {
            let address = bad.to_owned();
            assert_eq!(
                parse_list(&[bad]),
                Err(ConnectError::BadAddress { address })
            );
        }
    }
}
