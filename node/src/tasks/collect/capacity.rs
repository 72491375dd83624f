//! The use of the limits in `core::health::capacity`.

use super::number;
use crate::core::Core;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use std::fmt;

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let capacities = core.health.capacities();
    let help = "Use of a limit; of the fullest partition or group where each has its own";
    let mut metric = encoder.encode_descriptor("capacity_used", help, None, MetricType::Gauge)?;
    for one in &capacities {
        ConstGauge::new(number(one.used)).encode(metric.encode_family(&[("cap", one.name)])?)?;
    }
    let help = "The limit that applies to imprint_capacity_used";
    let mut metric = encoder.encode_descriptor("capacity_limit", help, None, MetricType::Gauge)?;
    for one in &capacities {
        ConstGauge::new(number(one.limit)).encode(metric.encode_family(&[("cap", one.name)])?)?;
    }
    Ok(())
}
