//! Where the nodes of `imprint dev` listen for clients, and what they advertise. Their peer ports stay on loopback.

use crate::{
    config::{HostPort, NodeConfig, Settings, kafka_listeners, keys},
    serve::say,
};
use std::{
    io::ErrorKind,
    net::{IpAddr, TcpListener},
    num::NonZero,
    sync::LazyLock,
};

/// That of IPv4, unless the machine lacks it.
pub(super) static LOOPBACK: LazyLock<&str> =
    LazyLock::new(|| match TcpListener::bind(("127.0.0.1", 0)) {
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => "::1",
        _ => "127.0.0.1",
    });
/// The first node's Kafka port; each further node has the next one.
const FIRST_KAFKA_PORT: u16 = 9092;
/// The same for the schema registry.
const FIRST_REGISTRY_PORT: u16 = 8081;

#[derive(Debug, Default, clap::Args)]
pub(super) struct NetworkArgs {
    /// Kafka port of each node, and after @ the port that clients use if it is mapped to another
    #[arg(long, value_name = "PORT[@PORT],...", value_delimiter = ',', value_parser = kafka_port)]
    kafka_ports: Vec<KafkaPort>,
    /// Host at which clients reach the nodes [default: 127.0.0.1]
    #[arg(long, value_name = "HOST", value_parser = host)]
    advertise_host: Option<String>,
    /// Address to listen on for clients [default: 127.0.0.1, and the addresses of --advertise-host; all if this machine has none of those]
    #[arg(long, value_name = "IP")]
    listen_host: Option<IpAddr>,
}

#[derive(Debug, Clone, Copy)]
struct KafkaPort {
    listen: u16,
    advertise: u16,
}

fn kafka_port(text: &str) -> Result<KafkaPort, String> {
    let (listen, advertise) = text.split_once('@').unwrap_or((text, text));
    let port = |text: &str| {
        let port = text.trim().parse().map(NonZero::<u16>::get);
        port.map_err(|_| format!("{text:?} is not a port from 1 to 65535"))
    };
    Ok(KafkaPort {
        listen: port(listen)?,
        advertise: port(advertise)?,
    })
}

fn host(text: &str) -> Result<String, String> {
    let in_name = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => {
            Err("clients can't connect to a wildcard; see --listen-host".into())
        }
        Ok(ip) => Ok(ip.to_string()),
        Err(_) if text.is_empty() || !text.chars().all(in_name) => {
            Err("expected a host name or IP address, without a port".into())
        }
        Err(_) => Ok(text.to_owned()),
    }
}

impl NetworkArgs {
    pub fn check(&self, nodes: u16) -> Result<(), String> {
        match self.kafka_ports.len() {
            ports if ports == 0 || ports == usize::from(nodes) => Ok(()),
            ports => Err(format!(
                "--kafka-ports has {ports} port(s) for {nodes} node(s); give one for each, or change --nodes"
            )),
        }
    }

    pub fn apply(&self, config: &mut NodeConfig) {
        for listener in &mut config.listeners {
            listener.listen = self.listening(listener.listen.port);
            listener.advertise = self.advertised(listener.advertise.port);
        }
        config.http = self.listening(config.http.port);
    }

    /// As [`NodeConfig::defaulted`]. `set` has the values of `--set`.
    pub fn defaulted(
        &self,
        config: &NodeConfig,
        settings: &Settings,
        set: &[String],
    ) -> Vec<HostPort> {
        let is_own = |path: &str| !set.iter().any(|pair| pair.starts_with(&format!("{path}=")));
        let kafka = settings
            .get(keys::KAFKA_LISTENERS)
            .filter(|_| is_own(keys::KAFKA_LISTENERS.path));
        let kafka = kafka_listeners(&kafka.unwrap_or_default()).unwrap_or_default();
        let registry = settings
            .get(keys::LISTEN_REGISTRY)
            .filter(|_| is_own(keys::LISTEN_REGISTRY.path));
        let listeners = config
            .listeners
            .iter()
            .chain(&kafka)
            .map(|it| it.listen.clone());
        let all = listeners.chain([config.http.clone()]).chain(registry);
        all.filter(|_| self.listen_host.is_none()).collect()
    }

    /// The value of `kafka.listeners` for the node at `index`.
    pub fn kafka_listener(&self, index: u16, args: &super::DevArgs) -> String {
        let chosen = self.kafka_ports.get(usize::from(index)).copied();
        let KafkaPort { listen, advertise } = chosen.unwrap_or_else(|| {
            let port = match args.ephemeral {
                true => 0,
                false => or_any_port(&self.listening(FIRST_KAFKA_PORT + index), "Kafka clients"),
            };
            KafkaPort {
                listen: port,
                advertise: port,
            }
        });
        format!("{}@{}", self.listening(listen), self.advertised(advertise))
    }

    /// The value of `listen.registry` for the node at `index`.
    pub fn registry_listener(&self, index: u16, args: &super::DevArgs) -> String {
        let port = match args.ephemeral {
            true => 0,
            false => or_any_port(
                &self.listening(FIRST_REGISTRY_PORT + index),
                "the schema registry",
            ),
        };
        self.listening(port).to_string()
    }

    /// The host that clients are told.
    pub fn host(&self) -> String {
        match (&self.advertise_host, self.listen_host) {
            (Some(host), _) => host.clone(),
            (None, Some(ip)) if !ip.is_unspecified() => ip.to_string(),
            (None, _) => LOOPBACK.to_string(),
        }
    }

    fn advertised(&self, port: u16) -> HostPort {
        HostPort::new(self.host(), port)
    }

    fn listening(&self, port: u16) -> HostPort {
        match self.listen_host {
            Some(ip) => HostPort::new(ip.to_string(), port),
            None => self.advertised(port).default_listen(port),
        }
    }
}

/// The port of `wanted`, or 0 for any free port: a developer's machine may run a Kafka broker or a registry too.
fn or_any_port(wanted: &HostPort, purpose: &str) -> u16 {
    let port = wanted.port;
    match TcpListener::bind(wanted.to_string()) {
        Ok(_) => port,
        Err(error) => {
            say(format_args!(
                "warning: can't listen on port {port} for {purpose}, using a free port instead: {error}"
            ));
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_kafka_port_gives_way_to_a_free_one() {
        let taken = TcpListener::bind((*LOOPBACK, 0)).expect("a free port");
        let port = taken.local_addr().expect("bound").port();
        assert_eq!(or_any_port(&HostPort::new(*LOOPBACK, port), "a test"), 0);
    }

    #[test]
    fn only_a_remote_host_opens_the_ports() {
        for (host, listening) in [
            ("localhost", "127.0.0.1:1"),
            ("broker", "0.0.0.0:1"),
            ("::1", "[::1]:1"),
            ("fd00::1", "[::]:1"),
        ] {
            let network = NetworkArgs {
                advertise_host: Some(host.to_owned()),
                ..NetworkArgs::default()
            };
            assert_eq!(network.listening(1).to_string(), listening);
        }
    }
}
