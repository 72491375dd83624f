//! Consumer group lag and membership, exported only by the group's coordinator.

use crate::config::keys;
use crate::core::Core;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use std::fmt;

/// As of the coordinators' last look.
pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let logs = core.parts.shards.lags();
    let lags = || logs.iter().flat_map(|lags| lags.iter());
    let kind = ConstGauge::new(0i64).metric_type();
    let help = "Consumer group lag in messages; counted from the log start offset where no offset is committed";
    let mut metric = encoder.encode_descriptor("group_lag_messages", help, None, kind)?;
    for lag in lags() {
        let messages = i64::try_from(lag.messages).unwrap_or(i64::MAX);
        ConstGauge::new(messages).encode(metric.encode_family(&labels(lag))?)?;
    }
    let kind = ConstGauge::new(0f64).metric_type();
    let help = "Age of the oldest message that a consumer group has not read; 0 if there is none";
    let mut metric = encoder.encode_descriptor("group_lag_seconds", help, None, kind)?;
    for lag in lags() {
        let seconds = lag.age_ms as f64 / 1000.0;
        ConstGauge::new(seconds).encode(metric.encode_family(&labels(lag))?)?;
    }
    encode_memberships(encoder, core)
}

fn encode_memberships(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let max = core.node.settings.get(keys::GROUPS_MAX_SERIES) as usize;
    let (groups, omitted) = core.parts.shards.memberships(max);
    let help = "Series of consumer groups that groups.max_series omits, by metric";
    let mut metric =
        encoder.encode_descriptor("group_series_omitted", help, None, MetricType::Gauge)?;
    for (kind, count) in [
        ("lag", core.parts.shards.lags_omitted()),
        ("members", omitted),
    ] {
        ConstGauge::new(super::number(count)).encode(metric.encode_family(&[("kind", kind)])?)?;
    }
    let help = "Members of a consumer group";
    let mut metric = encoder.encode_descriptor("group_members", help, None, MetricType::Gauge)?;
    for (name, members, _) in &groups {
        ConstGauge::new(*members as i64)
            .encode(metric.encode_family(&[("group", name.clone())])?)?;
    }
    let help = "Rebalances of a consumer group: its generation";
    let mut metric =
        encoder.encode_descriptor("group_rebalances", help, None, MetricType::Counter)?;
    for (name, _, generation) in &groups {
        ConstCounter::new(*generation).encode(metric.encode_family(&[("group", name.clone())])?)?;
    }
    Ok(())
}

fn labels(lag: &crate::consumer_groups::Lag) -> [(&'static str, String); 3] {
    [
        ("group", lag.group.to_string()),
        ("topic", lag.topic.to_string()),
        ("partition", lag.partition.to_string()),
    ]
}
