//! The use of the limits in `core::health::capacity`.

use super::number;
use crate::Core;
use imprint_node_base::metrics::scrape::gauges;
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let capacities = core.health.capacities();
    let help = "Use of a limit; of the fullest partition or group where each has its own";
    let used = capacities
        .iter()
        .map(|one| ([("cap", one.name)], number(one.used)));
    gauges(encoder, "capacity_used", help, used)?;
    let help = "The limit that applies to imprint_capacity_used";
    let limits = capacities
        .iter()
        .map(|one| ([("cap", one.name)], number(one.limit)));
    gauges(encoder, "capacity_limit", help, limits)
}
