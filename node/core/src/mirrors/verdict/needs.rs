//! The rules about the schemas and queue settings that a link's data needs, and that the link does not bring.

use super::{Ask, Case, Code, Effect, Finding, Here, Step, Subject};
use crate::mirrors::{Mirrors, standby::is_needed};
use imprint_node_base::{support::suggest::suggest, version::LINK_DEFAULTS};
use imprint_node_state::controller::{ControllerState, mirrors::topics::MirrorName};

/// Whether health is to name what a link lacks: it has had its chance to get the default, and nobody has chosen otherwise.
pub(super) fn lacks_default(state: &ControllerState, link: &str) -> bool {
    state.versions.is_on(LINK_DEFAULTS) && state.follows_nothing_unasked(link)
}

/// What is known without a look at the source. A promotion finds out for itself.
pub(super) fn unmet(case: &Case<'_>, _: &Here) -> Vec<Finding> {
    let (state, name) = (case.state, case.link);
    let is_asked = matches!(case.ask, Ask::Health | Ask::Status | Ask::Failover(_));
    let link = state.sections.mirrors.links.get(name);
    let Some(link) = link.filter(|_| is_asked && !case.mirrors.is_empty()) else {
        return Vec::new();
    };
    let following = state.following(link.first_producer_id).into_iter();
    let mut omissions = following.flat_map(|one| &one.omissions);
    Vec::from_iter(omissions.any(|one| is_needed(one)).then(|| {
        let text = format!(
            "link {name:?} leaves out schemas or dead-letter topics that a failover would need"
        );
        Finding::new(
            Code::NotFollowed,
            (Subject::Link, name),
            Effect::LeavesBehind,
            text,
        )
        .refuses(Step::Failover)
        .way_on("`imprint mirror status` lists them as not followed")
        .in_health()
    }))
}

impl Mirrors {
    /// Asks the source, unless the link's records wait for their schemas.
    pub(in crate::mirrors) async fn schema_finding(
        &self,
        link: &str,
        mirrors: &[MirrorName],
    ) -> Option<Finding> {
        mirrors.first()?;
        let lacking = self.lacking_schemas(link).await?;
        let text = format!(
            "link {link:?} follows no schemas, and {lacking}. Such records would decode wrongly here, or not at all"
        );
        let update = suggest("mirror update").arg(link);
        let way_on = format!(
            "choose what it follows, as with `{}`",
            update.flag("--follow", "schemas,queues")
        );
        let is_unasked = lacks_default(&self.node.controller(), link);
        Some(
            Finding::new(
                Code::Schemas,
                (Subject::Link, link),
                Effect::LeavesBehind,
                text,
            )
            .way_on(way_on)
            .refuses(Step::Promote)
            .refuses(Step::Failover)
            .when(is_unasked, Finding::in_health),
        )
    }
}
