//! Warns of local topics that have a name which a link would copy. The link skips the source's topic of that name.

use crate::{
    access::{Resource, Right},
    controller::ControllerState,
    core::local::LocalNode,
    request::context::CallContext,
};

/// The links that have yet to switch, and whose patterns take in this name.
fn links_wanting<'a>(
    state: &'a ControllerState,
    topic: &'a str,
) -> impl Iterator<Item = &'a String> {
    let links = state.sections.mirrors.links.iter();
    links
        .filter(move |(name, link)| {
            link.spec.matches(topic)
                && link.why_excluded(topic).is_none()
                && !state.has_switched(name)
        })
        .map(|(name, _)| name)
}

impl LocalNode {
    /// For a caller who creates a topic, whether or not the source has that name yet.
    pub(in crate::core) fn taken_name_warning(
        &self,
        topic: &str,
        context: &CallContext,
    ) -> Option<String> {
        let state = self.controller();
        let link = links_wanting(&state, topic).next()?;
        let link = match self.access.may(context, Right::Describe, Resource::Cluster) {
            true => format!("link {link:?}"),
            false => "a link".to_owned(),
        };
        Some(format!(
            "{link} would copy a topic named {topic:?} from its source, and cannot while this one exists; delete this one if it is meant to be that copy"
        ))
    }

    /// For health: the links whose source has such a topic. Only the controller's leader knows. The caller's rights are not known
    /// here, so no topic is named.
    pub(in crate::core) fn taken_name_warnings(&self) -> Vec<String> {
        let (state, notes) = (self.controller(), self.mirrors.notes.lock());
        let warnings = notes.iter().filter_map(|(link, notes)| {
            let taken = notes.skipped.keys().filter(|topic| {
                state.topics.contains_key(*topic)
                    && !state.sections.mirrors.topics.contains_key(*topic)
                    && links_wanting(&state, topic).any(|wanting| wanting == link)
            });
            let count = taken.count();
            (count > 0).then(|| {
                format!("link {link:?} does not copy {count} topic(s) of its source, since their names exist here; `imprint mirror status` lists them")
            })
        });
        warnings.collect()
    }
}
