//! The TLS metrics. A node without TLS has none.

use super::{Mode, NodeTls, Port};
use crate::metrics::scrape::{counters, gauges, single};
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};
use std::fmt;

impl Collector for NodeTls {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(tls) = &self.0 else { return Ok(()) };
        let material = tls.material();
        let ports = Port::ALL.map(|port| ([("port", port.name())], tls.port(port)));
        let ports = || ports.iter().filter(|(_, port)| port.mode != Mode::Off);

        let help =
            "Unix time of the first expiry in each file of certificates, CAs or revocation lists";
        let files = material.expiring.iter();
        let expiries = files.map(|file| ([("certificate", file.label())], file.expiry.at));
        gauges(&mut encoder, "tls_expiry_timestamp_seconds", help, expiries)?;
        let help = "1 while the TLS files are unusable and the node keeps their previous contents";
        single(&mut encoder, "tls_reload_failed", help, &tls.reload_failed)?;
        let help = "Open inbound plaintext connections on ports where TLS is optional";
        let open = ports().map(|(labels, port)| (*labels, port.plaintext.get()));
        gauges(&mut encoder, "tls_plaintext_connections", help, open)?;
        let help = "Inbound TLS handshakes that either side refused";
        let failures = ports().map(|(labels, port)| (*labels, port.failures.get()));
        counters(&mut encoder, "tls_handshake_failures", help, failures)
    }
}
