//! The differences of tenants.

use super::{Comparison, Draft, Spared, changed_values};
use crate::access::rules::OPERATOR;
use crate::difference::{stored_tenant, tenant_fields};
use imprint_node_state::controller::{ControllerState, settings::Settings};
use imprint_proto::v1::{self, FileDifference, FileEffect, FileSection, file_step::Kind};

/// The defaults of a new topic with this name.
pub(super) fn defaults_for(name: &str, state: &ControllerState, of_cluster: &Settings) -> Settings {
    let mut defaults = of_cluster.clone();
    if let Some(tenant) = state.sections.tenants.of(name) {
        defaults.extend(tenant.spec.defaults.clone());
    }
    defaults
}

/// Both are canonical.
fn with_unlisted(listed: v1::Tenant, stored: &v1::Tenant) -> v1::Tenant {
    let mut merged = stored.clone();
    merged.max_bytes = listed.max_bytes.or(stored.max_bytes);
    merged.max_partitions = listed.max_partitions.or(stored.max_partitions);
    if listed.min_replication > 0 {
        merged.min_replication = listed.min_replication;
    }
    merged.default_settings.extend(listed.default_settings);
    merged.allowed_settings.extend(listed.allowed_settings);
    merged
}

impl Comparison<'_> {
    /// A tenant whose prefix overlaps a new one goes first, and the others after their topics.
    pub(super) async fn of_tenants(&self) -> Vec<FileDifference> {
        let prunes = self.prunes(FileSection::Tenants);
        let mut all = self.surplus_tenants(true, &Spared::default());
        for (prefix, listed) in &self.wanted.tenants {
            let before = stored_tenant(&self.state, prefix);
            let after = match &before {
                Some(before) if !prunes => with_unlisted(listed.clone(), before),
                _ => listed.clone(),
            };
            if before.as_ref() != Some(&after) {
                all.push(self.tenant_change(before, after).await);
            }
        }
        all
    }

    pub(super) fn tenant_removals(&self, spared: &Spared) -> Vec<FileDifference> {
        self.surplus_tenants(false, spared)
    }

    fn surplus_tenants(&self, overlap: bool, spared: &Spared) -> Vec<FileDifference> {
        let (wanted, stored) = (
            &self.wanted.tenants,
            self.state.sections.tenants.by_prefix.keys(),
        );
        let surplus = stored.filter(|prefix| {
            let mut listed = wanted.keys();
            self.prunes(FileSection::Tenants)
                && !wanted.contains_key(*prefix)
                && listed.any(|other| other.starts_with(*prefix) || prefix.starts_with(other))
                    == overlap
        });
        let removal = |prefix: &String| {
            let before = tenant_fields(stored_tenant(&self.state, prefix).as_ref());
            let details = changed_values(&before, &Settings::new());
            let draft = Draft::new(FileSection::Tenants, prefix, FileEffect::Remove, details);
            match spared.topics.iter().find(|topic| topic.starts_with(prefix)) {
                Some(topic) => draft.spared(format!("it limits topic {topic}, which is spared")),
                None => draft.step(Kind::DeleteTenant(v1::DeleteTenantRequest {
                    prefix: prefix.clone(),
                })),
            }
        };
        surplus.map(removal).collect()
    }

    async fn tenant_change(&self, before: Option<v1::Tenant>, after: v1::Tenant) -> FileDifference {
        let effect = match before {
            Some(_) => FileEffect::Change,
            None => FileEffect::Add,
        };
        let (old, new) = (tenant_fields(before.as_ref()), tenant_fields(Some(&after)));
        let details = changed_values(&old, &new);
        let mut draft = Draft::new(FileSection::Tenants, &after.prefix, effect, details);
        draft.resets(old.keys().filter(|name| !new.contains_key(*name)));
        let expected_revision = Some(self.state.sections.tenants.revision_of(&after.prefix));
        let request = |dry_run| v1::SetTenantRequest {
            tenant: Some(after.clone()),
            dry_run,
            expected_revision,
        };
        let (kind, preview) = (Kind::SetTenant(request(false)), request(true));
        if let Err(failure) = self.check(&OPERATOR) {
            return draft.refused(failure);
        }
        match Box::pin(self.core.admin.set_tenant(preview, self.context)).await {
            Ok(preview) => draft.0.warnings = preview.warnings,
            // It may overlap only a tenant that is removed first, which the rehearsal finds out.
            Err(failure) if failure.field.as_ref().is_some_and(|it| it.0 == "prefix") => {}
            Err(failure) => return draft.refused(failure),
        }
        draft.step(kind)
    }
}
