//! Tenants: set, list and delete.

use super::Admin;
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
    support::suggest::suggest,
};
use imprint_node_state::controller::{
    ControllerState, settings,
    tenants::{DeleteTenant, SetTenant, TenantRecord, TenantSpec, usage::Usage},
};
use imprint_proto::v1::{self, TenantState};

impl Admin {
    pub async fn set_tenant(
        &self,
        request: v1::SetTenantRequest,
        context: &CallContext,
    ) -> Result<v1::SetTenantResponse, Failure> {
        self.node.check_not_stopping()?;
        let spec = TenantSpec::try_from(request.tenant.unwrap_or_default())?;
        let state = self.router.current_state(context).await?;
        // A default that fails these would refuse each of the tenant's new topics.
        let (field, defaults) = ("default_settings", &spec.defaults);
        self.check_batch_bytes(field, defaults)?;
        self.need_bucket(field, defaults, context).await?;
        self.need_features(defaults, &[], context).await?;
        let prefixes = [spec.prefix.as_str()];
        let reports = self.size_reports(&state, &prefixes, context).await;
        let usage = Usage::of(&state, &spec.prefix, &reports);
        let response = v1::SetTenantResponse {
            tenant: Some(spec.to_wire()),
            warnings: self.tenant_warnings(&state, &spec, &usage),
        };
        let set = SetTenant {
            spec,
            sizes: usage.sizes(),
            expected_revision: request.expected_revision,
        };
        self.control
            .mutate_or_preview(set, request.dry_run, context)
            .await?;
        Ok(response)
    }

    pub async fn list_tenants(
        &self,
        request: v1::ListTenantsRequest,
        context: &CallContext,
    ) -> Result<v1::ListTenantsResponse, Failure> {
        let state = self.router.current_state(context).await?;
        let all = &state.sections.tenants;
        let mut chosen = Vec::from_iter(all.by_prefix.values());
        if let Some(prefix) = &request.prefix {
            if !self.may_see_tenant(prefix, context) {
                let needs = [(Right::Describe, Resource::Cluster)];
                self.node.access.check(context, &needs)?;
            }
            chosen = vec![all.find(prefix)?];
        }
        let count = chosen.len();
        chosen.retain(|tenant| self.may_see_tenant(&tenant.spec.prefix, context));
        let prefixes = Vec::from_iter(chosen.iter().map(|tenant| tenant.spec.prefix.as_str()));
        let reports = self.size_reports(&state, &prefixes, context).await;
        let tenants = chosen.iter().map(|tenant| {
            let usage = Usage::of(&state, &tenant.spec.prefix, &reports);
            let mut summary = summary_of(&state, tenant, &usage);
            if request.prefix.is_some() {
                summary.topic_usage = self.tenant_topics(&state, &tenant.spec, &usage, context);
            }
            summary
        });
        Ok(v1::ListTenantsResponse {
            tenants: tenants.collect(),
            some_hidden: chosen.len() < count,
        })
    }

    pub async fn delete_tenant(
        &self,
        request: v1::DeleteTenantRequest,
        context: &CallContext,
    ) -> Result<v1::DeleteTenantResponse, Failure> {
        self.node.check_not_stopping()?;
        let (state, prefix) = (self.router.current_state(context).await?, request.prefix);
        state.sections.tenants.find(&prefix)?;
        self.control
            .mutate(DeleteTenant { prefix }, context)
            .await?;
        Ok(v1::DeleteTenantResponse {})
    }

    /// A tenant's figures are sums over all its topics, so a right on some of them is not enough.
    fn may_see_tenant(&self, prefix: &str, context: &CallContext) -> bool {
        // No topic has this name, so only a right on the whole prefix covers it.
        let (access, any) = (&self.node.access, format!("{prefix}\0"));
        access.may(context, Right::Describe, Resource::Cluster)
            || access.may(context, Right::Describe, Resource::Topic(&any))
    }

    fn tenant_topics(
        &self,
        state: &ControllerState,
        spec: &TenantSpec,
        usage: &Usage,
        context: &CallContext,
    ) -> Vec<v1::TenantTopic> {
        let mut topics = Vec::new();
        for topic in state.topics_under(&spec.prefix) {
            let (access, resource) = (&self.node.access, Resource::Topic(&topic.name));
            if !access.may(context, Right::Describe, resource) {
                continue;
            }
            let partitions = topic.partitions.iter();
            let sizes = partitions.filter_map(|partition| usage.0.get(&partition.partition_id));
            topics.push(v1::TenantTopic {
                name: topic.name.clone(),
                partitions: topic.partitions.len() as u32,
                replication: topic.replication,
                bytes: Some(sizes.copied().sum()),
                violations: match access.may(context, Right::DescribeConfigs, resource) {
                    true => spec.violations(topic),
                    false => Vec::new(),
                },
            });
        }
        topics
    }

    /// What the definition refuses from the start, and what already breaks it.
    fn tenant_warnings(
        &self,
        state: &ControllerState,
        spec: &TenantSpec,
        usage: &Usage,
    ) -> Vec<String> {
        let prefix = &spec.prefix;
        let mut warnings = Vec::from_iter(spec.space_warning(usage.total().value.unwrap_or(0)));
        let partitions = state.partitions_under(prefix);
        if let Some(most) = spec.max_partitions
            && partitions > u64::from(most)
        {
            warnings.push(format!(
                "tenant {prefix:?} has {partitions} partitions, more than its max_partitions of {most}: they stay, and none can be added"
            ));
        }
        let (least, nodes) = (spec.min_replication as usize, state.placeable_nodes().len());
        if least > nodes {
            warnings.push(format!(
                "every new topic is refused, since min_replication is {least} and the cluster has {nodes} node(s)"
            ));
        }
        let mut new = spec.defaults.clone();
        Self::write_out_defaults(&self.node.settings, &mut new);
        settings::write_out_initial(&mut new, |feature| state.versions.is_on(feature));
        for rule in spec.forbidden(None, &new) {
            warnings.push(format!(
                "a new topic without settings is refused until the tenant has a default, since it would have {rule}"
            ));
        }
        let topics = state.topics_under(prefix);
        let breaking = topics.filter(|topic| !spec.violations(topic).is_empty());
        if let count @ 1.. = breaking.count() {
            warnings.push(format!(
                "{count} topic(s) break the tenant's rules, and stay as they are; `{}` names them",
                suggest("tenant describe").arg(prefix)
            ));
        }
        warnings
    }
}

fn summary_of(state: &ControllerState, tenant: &TenantRecord, usage: &Usage) -> v1::TenantUsage {
    let (spec, bytes) = (&tenant.spec, usage.total());
    let may_be_more = spec.max_bytes.is_some() && bytes.if_exact().is_none();
    let shown = match tenant.state() {
        TenantState::Ok if may_be_more => TenantState::Unspecified,
        known => known,
    };
    v1::TenantUsage {
        tenant: Some(spec.to_wire()),
        bytes: Some(bytes),
        partitions: state.partitions_under(&spec.prefix),
        topics: state.topics_under(&spec.prefix).count() as u64,
        state: shown.into(),
        topic_usage: Vec::new(),
        revision: tenant.revision,
    }
}
