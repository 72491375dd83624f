//! Consumer group lag and membership, exported only by the group's coordinator.

use super::number;
use crate::Core;
use imprint_node_base::config::keys;
use imprint_node_base::metrics::scrape::{counters, gauges, single};
use prometheus_client::{encoding::DescriptorEncoder, metrics::counter::ConstCounter};
use std::fmt;

/// As of the coordinators' last look.
pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let logs = core.parts.shards.lags();
    // An unknown lag has no series.
    let lags = || {
        let all = logs.iter().flat_map(|lags| lags.iter());
        all.filter_map(|lag| Some((lag, lag.messages.if_exact()?)))
    };
    let help = "Consumer group lag in messages; where no offset is committed, counted from the log start offset, or absent for a Kafka group";
    let messages = lags().map(|(lag, messages)| (labels(lag), number(messages)));
    gauges(encoder, "group_lag_messages", help, messages)?;
    let help = "Age of the oldest message that a consumer group has not read; 0 if there is none, or no offset is committed";
    let seconds = lags().map(|(lag, _)| (labels(lag), lag.age_ms as f64 / 1000.0));
    gauges(encoder, "group_lag_seconds", help, seconds)?;
    let help = "1 for a consumer group's partition whose lag is unknown: it is unavailable, or a Kafka group has not committed there";
    let unknown = logs
        .iter()
        .flat_map(|lags| lags.iter())
        .filter(|lag| lag.messages.if_exact().is_none());
    gauges(
        encoder,
        "group_lag_unknown",
        help,
        unknown.map(|lag| (labels(lag), 1_i64)),
    )?;
    let help = "Abandoned consumer groups that this node deleted to make room for others";
    let evicted = ConstCounter::new(core.parts.shards.evicted());
    single(encoder, "groups_evicted", help, &evicted)?;
    encode_memberships(encoder, core)
}

fn encode_memberships(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let max = core.node.settings.get(keys::GROUPS_MAX_SERIES) as usize;
    let (groups, omitted) = core.parts.shards.memberships(max);
    let help = "Series of consumer groups that groups.max_series omits, by metric";
    let omitted = [
        ("lag", core.parts.shards.lags_omitted()),
        ("members", omitted),
    ];
    let omitted = omitted.map(|(kind, count)| ([("kind", kind)], number(count)));
    gauges(encoder, "group_series_omitted", help, omitted)?;
    let help = "Members of a consumer group";
    let members = groups
        .iter()
        .map(|(name, members, ..)| ([("group", name.as_str())], *members as i64));
    gauges(encoder, "group_members", help, members)?;
    let help = "Time since a consumer group last had a member or committed an offset";
    let now_us = core.parts.clock.now_micros();
    let idle = groups.iter().map(|(name, members, _, active_us)| {
        let idle_us = if *members > 0 {
            0
        } else {
            now_us.saturating_sub(*active_us)
        };
        ([("group", name.as_str())], number(idle_us / 1_000_000))
    });
    gauges(encoder, "group_idle_seconds", help, idle)?;
    let help = "Rebalances of a consumer group: its generation";
    let generations = groups
        .iter()
        .map(|(name, _, generation, _)| ([("group", name.as_str())], *generation));
    counters(encoder, "group_rebalances", help, generations)
}

fn labels(lag: &imprint_node_state::consumer_groups::Lag) -> [(&'static str, String); 3] {
    [
        ("group", lag.group.to_string()),
        ("topic", lag.topic.to_string()),
        ("partition", lag.partition.to_string()),
    ]
}
