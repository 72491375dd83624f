//! What a tenant stores.
//!
//! A partition counts as its leader's bytes on disk, times its replicas, plus its bytes in the bucket. So a follower that is down or
//! lags changes nothing, and neither does a move.
//!
//! The controller's leader asks the nodes for these sizes, and records them in the controller's state when a tenant's state changes
//! or they have drifted. Writers go by the record. It outlives restarts, and stands in for a partition without a leader. A node
//! that cannot reach the controller also counts by itself.

use super::TenantRecord;
use crate::{
    controller::{ControllerState, moves::Targets, mutation::Mutation},
    failure::{Failure, Subreason},
    support::btree,
    version::TENANTS,
};
use bytes::Bytes;
use imprint_proto::{
    envelope,
    v1::{Figure, Missing},
};
use std::{collections::BTreeMap, sync::Arc};

/// Sizes are recorded again once they have changed by this fraction of `max_bytes`.
const DRIFTS_PER_LIMIT: u64 = 20;

envelope! {
    /// Asks a node about its replicas of these partitions.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct SizeQuery: version 0, compat 0 { partitions: Vec<u64>, }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct SizeReport: version 0, compat 0 {
        /// By partition id, those that are open.
        replicas: BTreeMap<u64, ReplicaSize>,
    }
}

envelope! {
    /// The greatest of a partition's is the one that counts.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub struct ReplicaSize: version 0, compat 0 {
        is_leader: bool,
        disk_bytes: u64,
        bucket_bytes: u64,
    }
}

envelope! {
    /// Tenants that were deleted are skipped.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct RecordUsage: version 0, compat 0 {
        /// By prefix and partition id.
        sizes: BTreeMap<String, BTreeMap<u64, u64>>,
    }
}

impl Mutation for RecordUsage {
    const KIND: u32 = 262;
    const FEATURE: &'static str = TENANTS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let all = &mut Arc::make_mut(&mut state.sections.tenants).by_prefix;
        for (prefix, sizes) in self.sizes {
            if let Some(tenant) = all.get_mut(&prefix) {
                *tenant = TenantRecord::new(tenant.spec.clone(), tenant.revision, sizes);
            }
        }
        Ok(Bytes::new())
    }
}

impl ControllerState {
    /// By partition id, a refusal for each raise of the replication factor in a tenant that these raises together would take beyond
    /// its `max_bytes`. The record does not tell disks from the bucket, so a tiered partition's growth is overestimated.
    pub fn raises_beyond_max_bytes(&self, targets: &Targets) -> BTreeMap<u64, Failure> {
        let mut refusals = BTreeMap::new();
        for (prefix, tenant) in &self.sections.tenants.by_prefix {
            let Some(most) = tenant.spec.max_bytes else {
                continue;
            };
            let (mut after, mut raised) = (tenant.bytes, Vec::new());
            for topic in self.topics_under(prefix) {
                let former = self.former_replication(topic).unwrap_or(0);
                let needed = (former as usize).max(tenant.spec.min_replication as usize);
                for partition in &topic.partitions {
                    let id = partition.partition_id;
                    let Some((nodes, bytes)) = targets.get(&id).zip(tenant.sizes.get(&id)) else {
                        continue;
                    };
                    let has = self.target_nodes(partition).len().max(1);
                    // A return to the origin cancels a move.
                    if nodes.len() > has.max(needed).max(self.origin_nodes(partition).len()) {
                        let added = bytes.saturating_mul((nodes.len() - has) as u64) / has as u64;
                        after = after.saturating_add(added);
                        raised.push(id);
                    }
                }
            }
            if after > most {
                let refusal = Subreason::TenantLimit.failure(format!(
                    "more replicas would take tenant {prefix:?} from {} to about {after} bytes, beyond its max_bytes of {most}: \
                     trim or delete its topics, or raise the limit",
                    tenant.bytes
                ));
                refusals.extend(raised.into_iter().map(|id| (id, refusal.clone())));
            }
        }
        refusals
    }
}

/// The measured bytes of each partition of a tenant, by partition id.
#[derive(Debug, Default)]
pub struct Usage(pub BTreeMap<u64, Figure>);

impl Usage {
    /// Of the topics with this prefix, which need not be a tenant's yet.
    pub fn of(state: &ControllerState, prefix: &str, reports: &[SizeReport]) -> Self {
        let tenant = state.sections.tenants.by_prefix.get(prefix);
        let topics = state.topics_under(prefix);
        let sizes = topics.flat_map(|topic| &topic.partitions).map(|partition| {
            let id = partition.partition_id;
            let replicas = state.target_nodes(partition).len() as u64;
            let reported = reports.iter().filter_map(|it| it.replicas.get(&id)).max();
            let bytes = reported.map(|size| {
                let on_disks = size.disk_bytes.saturating_mul(replicas);
                on_disks.saturating_add(size.bucket_bytes)
            });
            let recorded = tenant.and_then(|tenant| tenant.sizes.get(&id)).copied();
            let figure = match reported.is_some_and(|size| size.is_leader) {
                true => Figure::or_unknown(bytes, Missing::Unavailable),
                // A follower may lack most of the log.
                false => Figure {
                    value: bytes.max(recorded),
                    missing: Missing::Unavailable.into(),
                },
            };
            (id, figure)
        });
        Self(btree::map(sizes))
    }

    pub fn total(&self) -> Figure {
        self.0.values().copied().sum()
    }

    /// The sizes to record: those that are known, and not 0.
    pub fn sizes(&self) -> BTreeMap<u64, u64> {
        let all = self.0.iter();
        btree::map(all.filter_map(|(id, size)| Some((*id, size.value.filter(|it| *it > 0)?))))
    }

    /// Whether the tenant's record is too far from this.
    pub fn outdates(&self, tenant: &TenantRecord) -> bool {
        let Some(most) = tenant.spec.max_bytes else {
            return false;
        };
        let now = self.sizes();
        let of = |sizes: &BTreeMap<u64, u64>, id: &u64| sizes.get(id).copied().unwrap_or(0);
        let ids = btree::set(now.keys().chain(tenant.sizes.keys()));
        let changes = ids
            .into_iter()
            .map(|id| of(&now, id).abs_diff(of(&tenant.sizes, id)));
        changes.fold(0, u64::saturating_add) > most / DRIFTS_PER_LIMIT
            || tenant.spec.state_at(self.total().value.unwrap_or(0)) != tenant.state()
    }
}
