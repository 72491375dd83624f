//! Tenants: limits and defaults for the topics whose names begin with a prefix.
//!
//! The commands that create, grow or change a topic call the checks here when they are applied, so the limits hold for every
//! protocol, for restores and links, and in dry runs. The limit in bytes is checked by the writers, and when replicas are
//! added, against the sizes that [`usage`] records.
//!
//! Invariants:
//! * No prefix begins with another, so a topic has at most one tenant.
//! * Setting or deleting a tenant changes no topic. A topic that breaks a newer rule may stay as it is, or come closer to it.

mod allowed;
mod spec;
pub mod usage;

pub use spec::{TenantSpec, check_prefix};

use super::{ControllerState, TopicRecord, mutation::Mutation, settings::Settings};
use crate::{
    failure::{Failure, Reason, Subreason},
    support::suggest::suggest,
    version::TENANTS,
};
use bytes::Bytes;
use imprint_node_base::finding::{Code, Finding};
use imprint_proto::{envelope, v1::TenantState};
use std::{collections::BTreeMap, ops::Bound, sync::Arc};

const MAX_TENANTS: usize = 1000;

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Tenants: version 0, compat 0 {
        by_prefix: BTreeMap<String, TenantRecord>,
        /// One count for all, so that a tenant that is deleted and set again repeats no revision.
        last_revision: u64,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct TenantRecord: version 0, compat 0 {
        spec: TenantSpec,
        revision: u64,
        /// By partition id, the bytes that were last recorded. Empty without `max_bytes`.
        sizes: BTreeMap<u64, u64>,
        /// Their sum, which each write needs.
        bytes: u64,
    }
}

envelope! {
    /// Creates a tenant, or replaces its definition. The proposer has checked the definition by itself.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SetTenant: version 0, compat 0 {
        spec: TenantSpec,
        /// Measured just before, so that a new limit meets no old sizes.
        sizes: BTreeMap<u64, u64>,
        /// The revision that was edited, or 0 if there was no tenant.
        expected_revision: Option<u64>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct DeleteTenant: version 0, compat 0 { prefix: String, }
}

impl Mutation for SetTenant {
    const KIND: u32 = 260;
    const FEATURE: &'static str = TENANTS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let prefix = self.spec.prefix.clone();
        let tenants = Arc::make_mut(&mut state.sections.tenants);
        let (revision, all) = (tenants.revision_of(&prefix), &mut tenants.by_prefix);
        // A retry finds its own definition.
        if self.expected_revision.is_some_and(|it| it != revision)
            && all.get(&prefix).is_none_or(|it| it.spec != self.spec)
        {
            let message = format!("tenant {prefix:?} was changed meanwhile; try again");
            return Err(Failure::new(Reason::Stale, message));
        }
        let overlaps = |other: &&String| {
            **other != prefix && (other.starts_with(&prefix) || prefix.starts_with(other.as_str()))
        };
        if let Some(other) = all.keys().find(overlaps) {
            let problem = format!(
                "{prefix:?} overlaps tenant {other:?}, and a topic can have only one tenant"
            );
            return Err(Failure::invalid("prefix", problem));
        }
        if all.len() >= MAX_TENANTS && !all.contains_key(&prefix) {
            let problem = format!("the cluster has {MAX_TENANTS} tenants, which is the limit");
            return Err(Failure::invalid("prefix", problem));
        }
        tenants.last_revision += 1;
        let tenant = TenantRecord::new(self.spec, tenants.last_revision, self.sizes);
        all.insert(prefix, tenant);
        Ok(Bytes::new())
    }
}

impl Mutation for DeleteTenant {
    const KIND: u32 = 261;
    const FEATURE: &'static str = TENANTS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let tenants = Arc::make_mut(&mut state.sections.tenants);
        tenants.by_prefix.remove(&self.prefix);
        Ok(Bytes::new())
    }
}

impl TenantRecord {
    fn new(spec: TenantSpec, revision: u64, mut sizes: BTreeMap<u64, u64>) -> Self {
        if spec.max_bytes.is_none() {
            sizes.clear();
        }
        let bytes = sizes.values().copied().fold(0, u64::saturating_add);
        Self {
            spec,
            revision,
            sizes,
            bytes,
        }
    }

    /// By the recorded sizes, which are those that writers go by.
    pub fn state(&self) -> TenantState {
        self.spec.state_at(self.bytes)
    }

    /// For a write while the tenant is full. The message has no figures, since a writer may not be allowed to see them.
    pub fn refusal(&self, topic: &str) -> Failure {
        let prefix = &self.spec.prefix;
        Subreason::TenantFull.failure(format!(
            "topic {topic:?} takes no writes, since tenant {prefix:?} has reached its max_bytes: trim or delete its topics, or \
             have the limit raised; `{}` shows their sizes",
            suggest("tenant describe").arg(prefix)
        ))
    }
}

impl Tenants {
    /// The tenant of a topic, which need not exist.
    pub fn of(&self, topic: &str) -> Option<&TenantRecord> {
        let up_to_topic = (Bound::Unbounded, Bound::Included(topic));
        let (prefix, tenant) = self.by_prefix.range::<str, _>(up_to_topic).next_back()?;
        topic.starts_with(prefix.as_str()).then_some(tenant)
    }

    /// 0 if no tenant has this prefix.
    pub fn revision_of(&self, prefix: &str) -> u64 {
        self.by_prefix.get(prefix).map_or(0, |it| it.revision)
    }

    /// The tenant with exactly this prefix.
    pub fn find(&self, prefix: &str) -> Result<&TenantRecord, Failure> {
        check_prefix(prefix)?;
        self.by_prefix.get(prefix).ok_or_else(|| {
            Subreason::TenantNotFound.failure(format!("there is no tenant {prefix:?}"))
        })
    }

    /// One for each tenant that is full or nearly full.
    pub fn findings(&self) -> impl Iterator<Item = Finding> {
        self.by_prefix.iter().filter_map(|(prefix, one)| {
            let code = match one.state() {
                TenantState::Full => Code::TenantFull,
                _ => Code::TenantNearlyFull,
            };
            let text = one.spec.space_warning(one.bytes)?;
            Some(code.about(format_args!("tenant {prefix}"), text))
        })
    }
}

impl ControllerState {
    /// The topics whose names begin with `prefix`.
    pub fn topics_under<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a Arc<TopicRecord>> {
        let from_prefix = (Bound::Included(prefix), Bound::Unbounded);
        let topics = self.topics.range::<str, _>(from_prefix);
        topics
            .map(|(_, topic)| topic)
            .take_while(move |topic| topic.name.starts_with(prefix))
    }

    pub fn partitions_under(&self, prefix: &str) -> u64 {
        let topics = self.topics_under(prefix);
        topics.map(|topic| topic.partitions.len() as u64).sum()
    }

    /// The fewest replicas that a topic's tenant allows; 0 if any number will do.
    pub fn tenant_min_replication(&self, topic: &str) -> u32 {
        let tenant = self.sections.tenants.of(topic);
        tenant.map_or(0, |tenant| tenant.spec.min_replication)
    }

    /// Refuses `added` new partitions, each with so many replicas, in a topic that may be new too.
    pub(super) fn check_tenant_growth(
        &self,
        topic: &str,
        added: u32,
        replicas: usize,
    ) -> Result<(), Failure> {
        if added == 0 {
            return Ok(());
        }
        self.reserve_tenant_partitions(topic, added.into(), &mut BTreeMap::new())?;
        self.check_tenant_replicas(topic, replicas)
    }

    /// Refuses `added` new partitions, or adds them to `reserved`: by tenant, those that earlier dry runs of the request would add.
    pub fn reserve_tenant_partitions(
        &self,
        topic: &str,
        added: u64,
        reserved: &mut BTreeMap<String, u64>,
    ) -> Result<(), Failure> {
        let Some(tenant) = self.sections.tenants.of(topic) else {
            return Ok(());
        };
        let prefix = &tenant.spec.prefix;
        let earlier = reserved.entry(prefix.clone()).or_default();
        if let Some(most) = tenant.spec.max_partitions
            && self.partitions_under(prefix) + *earlier + added > u64::from(most)
        {
            return Err(Subreason::TenantLimit.failure(format!(
                "{added} new partition(s) in topic {topic:?} would take tenant {prefix:?} beyond its max_partitions of {most}"
            )));
        }
        *earlier += added;
        Ok(())
    }

    /// Refuses so few replicas for a new partition, or for one that has more.
    pub(super) fn check_tenant_replicas(
        &self,
        topic: &str,
        replicas: usize,
    ) -> Result<(), Failure> {
        let tenant = self.sections.tenants.of(topic);
        refuse(topic, tenant.and_then(|it| it.spec.lacking(replicas)))
    }

    /// Refuses the settings `after`. `before` is `None` for a new topic.
    pub(super) fn check_tenant_settings(
        &self,
        topic: &str,
        before: Option<&Settings>,
        after: &Settings,
    ) -> Result<(), Failure> {
        let tenant = self.sections.tenants.of(topic);
        let forbidden = tenant.map(|it| it.spec.forbidden(before, after));
        refuse(topic, forbidden.into_iter().flatten().next())
    }
}

fn refuse(topic: &str, broken_rule: Option<String>) -> Result<(), Failure> {
    broken_rule.map_or(Ok(()), |rule| {
        Err(Subreason::TenantLimit.failure(format!("topic {topic:?} would have {rule}")))
    })
}

#[cfg(test)]
mod tests;
