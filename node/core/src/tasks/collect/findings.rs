//! Counts this node's findings by code.

use super::number;
use crate::{CONTROLLER, Core};
use imprint_node_base::{
    finding::{party_name, severity_name},
    metrics::scrape::gauges,
};
use prometheus_client::encoding::DescriptorEncoder;
use std::{collections::BTreeMap, fmt};

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let (mut all, mut counts) = (core.health.findings(), BTreeMap::<_, u64>::new());
    if core.node.led_replica(CONTROLLER).is_some() {
        all.extend(core.controller().sections.tenants.findings());
    }
    for one in &all {
        let labels = [
            ("code", one.code.as_str()),
            ("severity", severity_name(one.severity())),
            ("party", party_name(one.party())),
        ];
        *counts.entry(labels).or_default() += 1 + one.more;
    }
    let help = "Problems and warnings that this node has found; a code without any has no series";
    let series = counts
        .into_iter()
        .map(|(labels, count)| (labels, number(count)));
    gauges(encoder, "findings", help, series)
}
