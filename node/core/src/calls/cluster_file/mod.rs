//! Exports a cluster as one file, and makes a cluster match such a file.
//!
//! A comparison checks the whole file, finds each difference in one state of the controller, and rehearses the changes in order. The result
//! is a list of steps, each a request with digests of what it replaces and of its risks. The client shows them and sends them back one by one. So no
//! node keeps a plan, and a forged step does nothing that its caller could not do anyway.
//!
//! The order of the steps works on an empty cluster, and wherever it stops, nobody has access that they have neither before
//! the first step nor after the last: see [`Comparison::in_order`].

mod access;
mod check;
mod config_value;
mod export;
mod queues;
mod rehearsal;
mod settings;
mod step;
mod tenants;
mod topic_settings;
mod topics;

pub use check::check_file;
pub(super) use export::to_export_file;
pub(super) use step::to_apply;

use crate::{Core, access::Need, difference::edits_between, guards::Guard};
use check::Wanted;
use futures_util::FutureExt;
use imprint_node_base::{
    access::{Resource, Right},
    config::keys,
    failure::Failure,
    finding::{Code, Finding},
    request::CallContext,
    support::btree,
};
use imprint_node_state::controller::{ControllerState, settings::Settings};
use imprint_proto::v1::{self, FileDifference, FileEffect, FileSection, file_step::Kind};
use rehearsal::Rehearsal;
use std::{collections::BTreeSet, sync::Arc};

pub(super) struct Files<'a>(pub &'a Core);

/// What it takes to see a section. Topics and queues are checked one by one.
fn to_see(section: FileSection) -> &'static [Need<'static>] {
    match section {
        FileSection::Unspecified | FileSection::Topics | FileSection::Queues => &[],
        // One of them is `auth.admins`.
        FileSection::Settings => &[
            (Right::DescribeConfigs, Resource::Cluster),
            (Right::Describe, Resource::Users),
        ],
        FileSection::Tenants => &[(Right::Describe, Resource::Cluster)],
        FileSection::Users | FileSection::Rights | FileSection::Bindings => {
            &[(Right::Describe, Resource::Users)]
        }
        FileSection::Quotas => &[(Right::DescribeConfigs, Resource::Users)],
    }
}

/// Every section, with the number of its entries.
fn sizes(file: &v1::ClusterFile) -> [(FileSection, usize); 8] {
    [
        (FileSection::Settings, file.settings.len()),
        (FileSection::Tenants, file.tenants.len()),
        (FileSection::Topics, file.topics.len()),
        (FileSection::Queues, file.queues.len()),
        (FileSection::Users, file.users.len()),
        (FileSection::Rights, file.rights.len()),
        (FileSection::Bindings, file.bindings.len()),
        (FileSection::Quotas, file.quotas.len()),
    ]
}

/// Such as `topics`.
pub fn section_name(section: FileSection) -> String {
    let name = section.as_str_name().trim_start_matches("FILE_SECTION_");
    name.to_ascii_lowercase()
}

pub(super) fn to_compare(request: &v1::CompareClusterRequest) -> Vec<Need<'static>> {
    let all = request.file.iter().flat_map(sizes);
    let listed = all.filter_map(|(section, size)| (size > 0).then_some(section));
    let sections = btree::set(listed.chain(request.prune()));
    sections.into_iter().flat_map(to_see).copied().collect()
}

/// A file, and the cluster that it is compared with.
struct Comparison<'a> {
    core: &'a Core,
    context: &'a CallContext,
    /// Without its file.
    request: v1::CompareClusterRequest,
    wanted: Wanted,
    state: Arc<ControllerState>,
}

/// The differences of a subject, for two places in the order of the steps.
#[derive(Default)]
struct Ordered {
    early: Vec<FileDifference>,
    late: Vec<FileDifference>,
}

impl Files<'_> {
    pub(super) async fn compare(
        &self,
        mut request: v1::CompareClusterRequest,
        context: &CallContext,
    ) -> Result<v1::CompareClusterResponse, Failure> {
        let core = self.0;
        core.node.check_not_stopping()?;
        let file = request.file.take();
        let file = file.ok_or_else(|| Failure::invalid("file", "is required"))?;
        let limits = core.get_limits();
        let max_batch_bytes = limits.max_topic_batch_bytes.max(limits.max_batch_bytes);
        let comparison = Comparison {
            core,
            context,
            request,
            wanted: Wanted::check(&file, max_batch_bytes)?,
            state: core.router.current_state(context).await?,
        };
        let differences = comparison.in_order().boxed().await;
        Ok(v1::CompareClusterResponse {
            differences,
            warnings: comparison.wanted.warnings,
        })
    }
}

/// What pruning would remove and does not. Each keeps what guards or limits it.
#[derive(Default)]
struct Spared {
    topics: BTreeSet<String>,
    queues: BTreeSet<String>,
    users: BTreeSet<String>,
    /// The file turns logins on, and its caller cannot.
    logins: bool,
}

impl Comparison<'_> {
    async fn in_order(&self) -> Vec<FileDifference> {
        let mut so_far = Rehearsal {
            state: ControllerState::clone(&self.state),
            differences: Vec::new(),
        };
        let so_far = &mut so_far;
        let (mut denials, mut spared) = (self.new_bindings(|one| one.deny), Spared::default());
        let (deletions, grants, arrivals) =
            (self.user_removals(), self.new_grants(), self.arrivals());
        let may_gain_rights =
            self.caller().is_some() && !(grants.is_empty() && arrivals.is_empty());
        let settings = self.of_settings(may_gain_rights).boxed().await;
        let has_new_minimum = topics::changes_minimum(&settings.early);
        if Guard::DenialsComeFirst.is_in() {
            self.rehearse(so_far, std::mem::take(&mut denials)).await;
        }
        // Defaults and limits, which new topics follow.
        self.rehearse(so_far, settings.early).await;
        self.rehearse(so_far, self.of_tenants().boxed().await).await;
        let topics = self.of_topics(has_new_minimum, &so_far.state).boxed().await;
        self.rehearse(so_far, topics).await;
        // After their dead-letter topics.
        self.rehearse(so_far, self.of_queues().boxed().await).await;
        // A user who goes must not get what is allowed to all.
        self.rehearse(so_far, deletions).await;
        self.rehearse(so_far, grants).await;
        // The caller may need a right that goes next.
        self.rehearse(so_far, self.topic_removals().boxed().await)
            .await;
        for one in so_far.differences.iter().filter(|one| one.spared) {
            match one.section() {
                FileSection::Topics => &mut spared.topics,
                FileSection::Queues => &mut spared.queues,
                FileSection::Users => &mut spared.users,
                _ => continue,
            }
            .insert(one.name.clone());
        }
        self.rehearse(so_far, self.tenant_removals(&spared)).await;
        let revocations = self.revocations(&so_far.state);
        self.rehearse(so_far, revocations).await;
        // Those who can log in for the first time must not get a right that goes.
        self.rehearse(so_far, arrivals).await;
        self.rehearse(so_far, denials).await;
        self.rehearse(so_far, self.changed_quotas()).await;
        // The settings of logins, once users can log in. Until they are on, a denial may be all that guards a topic.
        spared.logins = settings.late.iter().any(|one| one.spared)
            && !self.core.node.access.is_required()
            && self
                .wanted
                .settings
                .get(keys::AUTH_REQUIRED.path)
                .is_some_and(|it| it == "true");
        self.rehearse(so_far, settings.late).await;
        self.rehearse(so_far, self.denial_removals(&spared)).await;
        std::mem::take(&mut so_far.differences)
    }

    fn prunes(&self, section: FileSection) -> bool {
        self.request.prune.contains(&(section as i32))
    }

    fn may(&self, right: Right, resource: Resource<'_>) -> bool {
        self.core.may(self.context, right, resource)
    }

    fn check(&self, needs: &[Need<'_>]) -> Result<(), Failure> {
        self.core.node.access.check(self.context, needs)
    }

    fn caller(&self) -> Option<&str> {
        self.context.principal()?.user()
    }
}

/// A difference that has yet to get its step or its problem.
struct Draft(FileDifference);

impl Draft {
    fn new(section: FileSection, name: &str, effect: FileEffect, details: Vec<String>) -> Self {
        Self(FileDifference {
            section: section.into(),
            name: name.to_owned(),
            effect: effect.into(),
            details,
            ..Default::default()
        })
    }

    /// Pruning needs consent, also where the entry stays and only loses these settings.
    fn resets<'a>(&mut self, names: impl IntoIterator<Item = &'a String>) {
        let names = btree::set(names.into_iter().map(String::as_str));
        if !names.is_empty() {
            let names = Vec::from_iter(names).join(", ");
            let found = Code::ResetsSettings.about(&self.0.name, format!("pruning resets {names}"));
            self.risk(found);
        }
    }

    fn risk(&mut self, found: Finding) {
        self.0.risks.push(found.text.clone());
        self.0.findings.push(found);
    }

    fn step(mut self, kind: Kind) -> FileDifference {
        self.0.step = Some(v1::FileStep {
            kind: Some(kind),
            ..Default::default()
        });
        self.0
    }

    /// The step, if its trial has passed.
    fn tried(self, kind: Kind, trial: Result<(), Failure>) -> FileDifference {
        match trial {
            Ok(()) => self.step(kind),
            Err(failure) => self.refused(failure),
        }
    }

    /// The step, although its trial has failed, since earlier steps may remove the cause.
    fn deferred(mut self, kind: Kind, failure: &Failure) -> FileDifference {
        self.0.warnings.push(format!(
            "this fails unless the changes before it remove the cause: {}",
            failure.message
        ));
        self.step(kind)
    }

    fn refused(mut self, failure: Failure) -> FileDifference {
        self.0.reason = failure.reason_name().to_owned();
        self.withheld(failure.message)
    }

    fn withheld(mut self, problem: String) -> FileDifference {
        (self.0.problem, self.0.step) = (problem, None);
        self.0
    }

    fn spared(mut self, problem: impl Into<String>) -> FileDifference {
        self.0.spared = true;
        self.withheld(problem.into())
    }
}

/// An entry that is no difference.
fn note(section: FileSection, name: &str, unlisted: Settings) -> FileDifference {
    FileDifference {
        section: section.into(),
        name: name.to_owned(),
        unlisted: unlisted.into_iter().collect(),
        ..Default::default()
    }
}

fn kind_of(difference: &FileDifference) -> Option<&Kind> {
    difference.step.as_ref()?.kind.as_ref()
}

/// A line for each value that differs.
fn changed_values(before: &Settings, after: &Settings) -> Vec<String> {
    let lines = edits_between(before, after)
        .into_iter()
        .map(|one| match (one.before, one.after) {
            (Some(old), new) => format!(
                "{}: {old} → {}",
                one.name,
                new.as_deref().unwrap_or("not set")
            ),
            (None, new) => format!("{}: {}", one.name, new.unwrap_or_default()),
        });
    lines.collect()
}
