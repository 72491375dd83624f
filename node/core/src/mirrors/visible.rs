//! Leaves out of a link's description what its caller may not list. The verdict does that for its findings.

use super::{MirrorReport, Mirrors, sync::HIDDEN_TOPICS};
use imprint_node_base::{
    access::{Resource, Right},
    request::CallContext,
};
use imprint_node_state::controller::ControllerState;
use imprint_proto::v1;

/// Stands for a problem of a link, whose text may name any of its topics and groups.
pub(super) const HIDDEN_PROBLEM: &str =
    "the details of a problem need the describe right on all topics and groups";

impl Mirrors {
    /// Whether the caller has a right to describe any topic and group, and no denial of one that the link knows.
    pub(super) fn sees_all_of(
        &self,
        link: &str,
        (state, report): (&ControllerState, &MirrorReport),
        caller: &CallContext,
    ) -> bool {
        let mirrors = &state.sections.mirrors;
        let skipped = report
            .links
            .get(link)
            .into_iter()
            .flat_map(|notes| notes.skipped.keys());
        let topics = mirrors.of_link(link).map(|(name, _)| name).chain(skipped);
        let groups = mirrors
            .links
            .get(link)
            .into_iter()
            .flat_map(|link| link.groups.keys());
        // Only a right on every name covers the empty one.
        [Resource::Topic(""), Resource::Group("")]
            .into_iter()
            .chain(topics.map(|name| Resource::Topic(name)))
            .chain(groups.map(|name| Resource::Group(name)))
            .all(|resource| self.node.access.may(caller, Right::Describe, resource))
    }

    pub(super) fn hide_from(
        &self,
        caller: &CallContext,
        link: &mut v1::Link,
        known: (&ControllerState, &MirrorReport),
    ) {
        let may = |right, resource: Resource<'_>| self.node.access.may(caller, right, resource);
        let is_listed = |topic: &str| may(Right::Describe, Resource::Topic(topic));
        let count = link.mirrors.len();
        link.mirrors.retain(|mirror| is_listed(&mirror.topic));
        link.hidden_mirrors = (count - link.mirrors.len()) as u32;
        for mirror in &mut link.mirrors {
            if !may(Right::DescribeConfigs, Resource::Topic(&mirror.topic)) {
                mirror.pending_settings.clear();
            }
        }
        link.skipped
            .retain(|topic, _| topic == HIDDEN_TOPICS || is_listed(topic));
        for patterns in [
            &mut link.topics,
            &mut link.excluded_topics,
            &mut link.follow_trims,
        ] {
            patterns.retain(|pattern| pattern.contains('*') || is_listed(pattern));
        }
        // What is not followed names the source's users and rights.
        if !may(Right::Describe, Resource::Users) {
            link.not_followed.clear();
        }
        if !self.sees_all_of(&link.name, known, caller) {
            link.problems.truncate(1);
            link.problems.fill(HIDDEN_PROBLEM.to_owned());
            if let Some(following) = &mut link.following {
                following.names.clear();
            }
        }
    }
}
