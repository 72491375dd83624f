//! The TLS metrics. A node without TLS has none.

use super::{Mode, NodeTls, Port};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use std::fmt;

impl Collector for NodeTls {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(tls) = &self.0 else { return Ok(()) };
        let material = tls.material();
        let ports = Port::ALL.map(|port| ([("port", port.name())], tls.port(port)));
        let ports = || ports.iter().filter(|(_, port)| port.mode != Mode::Off);

        let help =
            "Unix time of the first expiry in the node's certificate chain, and among its CAs";
        let mut metric = encoder.encode_descriptor(
            "tls_expiry_timestamp_seconds",
            help,
            None,
            MetricType::Gauge,
        )?;
        for (name, at) in [
            ("node", material.expires.at),
            ("ca", material.ca_expires.at),
        ] {
            ConstGauge::new(at).encode(metric.encode_family(&[("certificate", name)])?)?;
        }
        let help = "1 while the TLS files are unusable and the node keeps their previous contents";
        let metric =
            encoder.encode_descriptor("tls_reload_failed", help, None, MetricType::Gauge)?;
        tls.reload_failed.encode(metric)?;
        let help = "Open inbound plaintext connections on ports where TLS is optional";
        let mut metric = encoder.encode_descriptor(
            "tls_plaintext_connections",
            help,
            None,
            MetricType::Gauge,
        )?;
        for (labels, port) in ports() {
            port.plaintext.encode(metric.encode_family(labels)?)?;
        }
        let help = "Inbound TLS handshakes that either side refused";
        let mut metric =
            encoder.encode_descriptor("tls_handshake_failures", help, None, MetricType::Counter)?;
        for (labels, port) in ports() {
            port.failures.encode(metric.encode_family(labels)?)?;
        }
        Ok(())
    }
}
