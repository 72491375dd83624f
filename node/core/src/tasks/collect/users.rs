//! What each user's clients have done on this node.

use super::number;
use crate::Core;
use imprint_node_base::metrics::scrape::{counters, gauges};
use imprint_proto::v1::ClientUsage;
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    type Read = fn(&ClientUsage) -> u64;
    let metrics: [(&str, &str, Read); 5] = [
        (
            "user_in_bytes",
            "Bytes received from a user's clients",
            |usage| usage.bytes_in,
        ),
        (
            "user_out_bytes",
            "Bytes sent to a user's clients",
            |usage| usage.bytes_out,
        ),
        (
            "user_requests",
            "Requests of a user's clients, with each message that they send on a gRPC stream",
            |usage| usage.requests,
        ),
        (
            "user_errors",
            "Responses with an error to a user's clients, and their refused connections",
            |usage| usage.errors,
        ),
        (
            "user_throttled",
            "Times that a quota held back a user's client",
            |usage| usage.throttled,
        ),
    ];
    let users = core.node.access.clients.by_user();
    for (name, help, read) in metrics {
        let series = users
            .iter()
            .map(|(user, usage)| ([("user", user.as_str())], read(usage)));
        counters(encoder, name, help, series)?;
    }
    let series = users
        .iter()
        .map(|(user, usage)| ([("user", user.as_str())], number(usage.connections)));
    let help = "Open connections of a user's clients";
    gauges(encoder, "user_connections", help, series)
}
