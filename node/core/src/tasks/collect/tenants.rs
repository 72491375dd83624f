//! The use and the limits of tenants, which only the controller's leader exports.

use super::number;
use crate::Core;
use imprint_node_base::metrics::scrape::gauges;
use imprint_proto::v1::TenantState;
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

const METRICS: [(&str, &str); 5] = [
    (
        "tenant_bytes",
        "Bytes of the tenant's topics, on all replicas and in the bucket",
    ),
    ("tenant_max_bytes", "The tenant's limit on its bytes"),
    ("tenant_partitions", "Partitions of the tenant's topics"),
    (
        "tenant_max_partitions",
        "The tenant's limit on its partitions",
    ),
    ("tenant_full", "1 while the tenant's writes are refused"),
];

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let (state, measured) = (core.controller(), core.admin.tenant_bytes.lock().clone());
    let mut rows = Vec::new();
    for (prefix, tenant) in &state.sections.tenants.by_prefix {
        let Some(bytes) = measured.get(prefix) else {
            continue;
        };
        let values: [Option<u64>; METRICS.len()] = [
            bytes.value,
            tenant.spec.max_bytes,
            Some(state.partitions_under(prefix)),
            tenant.spec.max_partitions.map(u64::from),
            Some(u64::from(tenant.state() == TenantState::Full)),
        ];
        rows.push(([("tenant", prefix.as_str())], values));
    }
    for (at, (name, help)) in METRICS.into_iter().enumerate() {
        let series = rows
            .iter()
            .filter_map(|(labels, values)| Some((*labels, number(values[at]?))));
        gauges(encoder, name, help, series)?;
    }
    Ok(())
}
