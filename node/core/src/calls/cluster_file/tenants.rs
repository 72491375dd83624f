//! The differences of tenants, and whether the file's topics fit its tenants.

use super::{Comparison, Draft, changed_values, kind_of, topic_settings};
use crate::control::refusal;
use imprint_node_base::{
    config::format_size,
    failure::{Failure, Subreason},
    support::btree,
};
use imprint_node_state::controller::{
    Command, ControllerState, CreateTopic, UpdateTopic, Verdict,
    maintenance::AddPartitions,
    mutation::Mutation,
    settings::Settings,
    tenants::{DeleteTenant, SetTenant, TenantSpec},
};
use imprint_proto::v1::{self, FileDifference, FileEffect, FileSection, file_step::Kind};
use std::collections::BTreeMap;

pub(super) fn stored(state: &ControllerState, prefix: &str) -> Option<v1::Tenant> {
    let tenant = state.sections.tenants.by_prefix.get(prefix);
    tenant.map(|tenant| tenant.spec.to_wire())
}

/// The defaults of a new topic with this name.
pub(super) fn defaults_for(name: &str, state: &ControllerState, of_cluster: &Settings) -> Settings {
    let mut defaults = of_cluster.clone();
    if let Some(tenant) = state.sections.tenants.of(name) {
        defaults.extend(tenant.spec.defaults.clone());
    }
    defaults
}

/// Each field that is set, by its name in a file.
pub(super) fn fields(tenant: Option<&v1::Tenant>) -> Settings {
    let Some(tenant) = tenant else {
        return Settings::new();
    };
    let least = Some(tenant.min_replication).filter(|least| *least > 0);
    let limits = [
        ("max_bytes", tenant.max_bytes.map(format_size)),
        (
            "max_partitions",
            tenant.max_partitions.map(|it| it.to_string()),
        ),
        ("min_replication", least.map(|it| it.to_string())),
    ];
    let limits = limits.into_iter();
    let mut all = btree::map(limits.filter_map(|(name, value)| Some((name.to_owned(), value?))));
    for (field, values) in [
        ("default_settings", &tenant.default_settings),
        ("allowed_settings", &tenant.allowed_settings),
    ] {
        for (name, value) in values {
            all.insert(format!("{field}.{name}"), value.clone());
        }
    }
    all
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
    /// Also applies them to `trial`. Removals come first, since a new prefix may overlap theirs.
    pub(super) async fn of_tenants(&self, trial: &mut ControllerState) -> Vec<FileDifference> {
        let (prunes, mut all) = (self.prunes(FileSection::Tenants), Vec::new());
        for prefix in self.state.sections.tenants.by_prefix.keys() {
            if prunes && !self.wanted.tenants.contains_key(prefix) {
                all.push(self.tenant_removal(prefix, trial));
            }
        }
        for (prefix, listed) in &self.wanted.tenants {
            let before = stored(&self.state, prefix);
            let after = match &before {
                Some(before) if !prunes => with_unlisted(listed.clone(), before),
                _ => listed.clone(),
            };
            if before.as_ref() != Some(&after) {
                all.push(self.tenant_change(before, after, trial).await);
            }
        }
        all
    }

    fn tenant_removal(&self, prefix: &str, trial: &mut ControllerState) -> FileDifference {
        let before = fields(stored(&self.state, prefix).as_ref());
        let details = changed_values(&before, &Settings::new());
        let draft = Draft::new(FileSection::Tenants, prefix, FileEffect::Remove, details);
        let prefix = prefix.to_owned();
        let kind = Kind::DeleteTenant(v1::DeleteTenantRequest {
            prefix: prefix.clone(),
        });
        let allowed = self.check_step(&kind);
        let tried = allowed.and_then(|()| DeleteTenant { prefix }.apply(trial).map(drop));
        draft.tried(kind, tried)
    }

    async fn tenant_change(
        &self,
        before: Option<v1::Tenant>,
        after: v1::Tenant,
        trial: &mut ControllerState,
    ) -> FileDifference {
        let effect = match before {
            Some(_) => FileEffect::Change,
            None => FileEffect::Add,
        };
        let (old, new) = (fields(before.as_ref()), fields(Some(&after)));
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
        let tried = self.check_step(&kind).and_then(|()| {
            let (spec, sizes) = (TenantSpec::try_from(after)?, BTreeMap::new());
            SetTenant {
                spec,
                sizes,
                expected_revision: None,
            }
            .apply(trial)
            .map(drop)
        });
        if let Err(failure) = tried {
            return draft.refused(failure);
        }
        match Box::pin(self.core.admin.set_tenant(preview, self.context)).await {
            Ok(preview) => draft.0.warnings = preview.warnings,
            // The trial has accepted the prefix, so it overlaps only a tenant that is removed first.
            Err(failure) if failure.field.as_ref().is_some_and(|it| it.0 == "prefix") => {}
            Err(failure) => return draft.refused(failure),
        }
        draft.step(kind)
    }

    /// Refuses a step of a topic that its tenant would refuse after the steps before it, which `trial` has had.
    pub(super) fn fit_to_tenant(
        &self,
        mut difference: FileDifference,
        trial: &mut ControllerState,
        of_cluster: &Settings,
    ) -> FileDifference {
        match self.try_topic(&difference, trial, of_cluster) {
            Some(failure) if failure.subreason() == Some(Subreason::TenantLimit) => {
                difference.step = None;
                difference.warnings.clear();
                Draft(difference).refused(failure)
            }
            _ => difference,
        }
    }

    fn try_topic(
        &self,
        difference: &FileDifference,
        trial: &mut ControllerState,
        of_cluster: &Settings,
    ) -> Option<Failure> {
        let name = difference.name.clone();
        trial.sections.tenants.of(&name)?;
        let command = match kind_of(difference)? {
            Kind::CreateTopic(create) => {
                let listed = &self.wanted.topics.get(&name)?.settings;
                let defaults = defaults_for(&name, trial, of_cluster);
                Command::CreateTopic(CreateTopic {
                    partitions: create.partitions,
                    replication: match create.replication {
                        0 => trial.tenant_min_replication(&name),
                        given => given,
                    },
                    settings: topic_settings::of_new(listed, &defaults),
                    token: [0; 16],
                    name,
                })
            }
            Kind::UpdateTopic(update) => Command::UpdateTopic(UpdateTopic {
                name,
                set: btree::map(update.set.clone()),
                unset: update.unset.clone(),
            }),
            Kind::AddPartitions(add) => {
                let add = AddPartitions {
                    topic_id: trial.topics.get(&name)?.topic_id,
                    total: add.total,
                    topic: name,
                };
                return add.apply(trial).err();
            }
            _ => return None,
        };
        let answer = trial.apply(command);
        (answer.verdict != Verdict::Done).then(|| refusal(answer))
    }
}
