//! Value types of the configuration: addresses (`host:port`, an IPv6 host in brackets), sizes and durations.

pub use crate::support::units::{
    UnitError, format_duration, format_size, parse_duration, parse_size,
};
use std::{fmt, str::FromStr};

/// `host:port` as written; the host is a name or an IP address and is resolved at each dial.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    /// Name or address, IPv6 without its brackets.
    pub host: String,
    pub port: u16,
}

impl HostPort {
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Self {
            host: host.into(),
            port,
        }
    }

    /// Stands for every interface and so means nothing to somebody else.
    pub fn is_wildcard(&self) -> bool {
        self.host
            .parse::<std::net::IpAddr>()
            .is_ok_and(|ip| ip.is_unspecified())
    }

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
    type Err = UnitError;

    fn from_str(text: &str) -> Result<Self, UnitError> {
        let (host, port) = text.rsplit_once(':').ok_or(UnitError::Address)?;
        let host = match host.strip_prefix('[') {
            Some(rest) => rest.strip_suffix(']').ok_or(UnitError::Address)?,
            None if host.contains(':') => return Err(UnitError::Address),
            None => host,
        };
        let bad = |c: char| c.is_whitespace() || "/@=,[]".contains(c);
        if host.is_empty() || host.contains(bad) || !port.bytes().all(|b| b.is_ascii_digit()) {
            return Err(UnitError::Address);
        }
        let port = port.parse().map_err(|_| UnitError::Address)?;
        Ok(Self::new(host, port))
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
            assert_eq!(text.parse::<HostPort>(), Err(UnitError::Address), "{text}");
        }
    }
}
