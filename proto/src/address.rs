//! Network addresses as people write them: `host:port`, with an IPv6 host in brackets.

use std::{fmt, str::FromStr};

/// A text is no [`HostPort`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not an address: expected host:port with a port from 0 to 65535, IPv6 hosts in brackets")]
pub struct AddressError;

/// `host:port` as written; the host is a name or an IP address and is resolved at each dial.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    /// Name or address, IPv6 without its brackets.
    pub host: String,
    /// 0 lets the system choose one to listen on.
    pub port: u16,
}

impl HostPort {
    /// Checks nothing.
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Self {
            host: host.into(),
            port,
        }
    }

    /// Splits at the last colon. Unlike [`FromStr`], it takes any host, also an IPv6 address without brackets, as Kafka does.
    pub fn split(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        let is_valid = !bare.unwrap_or(host).is_empty() && !port.starts_with('+');
        is_valid.then_some(Self::new(bare.unwrap_or(host), port.parse().ok()?))
    }

    /// Stands for every interface and so means nothing to somebody else.
    pub fn is_wildcard(&self) -> bool {
        self.host
            .parse::<std::net::IpAddr>()
            .is_ok_and(|ip| ip.is_unspecified())
    }

    /// Whether the host is this machine, judged without a lookup.
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost"
            || self
                .host
                .parse::<std::net::IpAddr>()
                .is_ok_and(|ip| ip.is_loopback())
    }

    /// Where a node listens if it is told only to advertise this address.
    pub fn default_listen(&self, port: u16) -> Self {
        let host = match (self.is_loopback(), self.host.contains(':')) {
            (true, false) => "127.0.0.1",
            (true, true) => "::1",
            (false, false) => "0.0.0.0",
            (false, true) => "::",
        };
        Self::new(host, port)
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl FromStr for HostPort {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let is_bad = |c: char| {
            c.is_whitespace() || "/@=,[]".contains(c) || c == ':' && !text.starts_with('[')
        };
        Self::split(text)
            .filter(|it| !it.host.contains(is_bad))
            .ok_or(AddressError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_keep_their_host() {
        let v6: HostPort = "[::]:7460".parse().expect("address");
        assert!(v6.is_wildcard());
        assert_eq!(v6.to_string(), "[::]:7460");
        let name: HostPort = "Imprint-1.local:0".parse().expect("address");
        assert_eq!(name, HostPort::new("Imprint-1.local", 0));
        for text in [
            "host",
            ":1",
            "host:",
            "host:70000",
            "::1:7460",
            "a b:1",
            "h:+1",
        ] {
            assert_eq!(text.parse::<HostPort>(), Err(AddressError), "{text}");
        }
    }
}
