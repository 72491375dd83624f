//! Keeps local topics from taking a name that a link would copy. The link would skip the source's topic of that name.

use crate::local::LocalNode;
use imprint_node_base::finding::{Code, Finding};
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Subreason},
    request::CallContext,
    support::suggest::suggest,
    version::LINK_DEFAULTS,
};

impl LocalNode {
    /// The link that would copy a topic of this name, if the caller may know it, and what the topic does to that link.
    fn name_conflict(&self, topic: &str, context: &CallContext) -> Option<(String, String)> {
        let state = self.controller();
        let link = state.links_wanting(topic).next()?;
        let (name, shown) = match self.access.may(context, Right::Describe, Resource::Cluster) {
            true => (link.clone(), format!("link {link:?}")),
            false => ("LINK".to_owned(), "a link".to_owned()),
        };
        let problem = format!(
            "{shown} would copy a topic named {topic:?} from its source, and cannot while one exists here"
        );
        Some((name, problem))
    }

    /// Refuses a new topic's name, whether or not a link's source has it yet.
    pub(crate) fn check_name_is_free(
        &self,
        topic: &str,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let state = self.controller();
        let is_checked = state.versions.is_on(LINK_DEFAULTS) && !state.topics.contains_key(topic);
        match self.name_conflict(topic, context).filter(|_| is_checked) {
            None => Ok(()),
            Some((link, problem)) => Err(Subreason::ConfirmationRequired.failure(format!(
                "{problem}; create it at the source, or make the name this cluster's own with `{}`",
                suggest("mirror update").arg(&link).flag("--exclude", topic)
            ))),
        }
    }

    /// For a topic that was created before logical version 9, when no link can exclude a name yet.
    pub(crate) fn taken_name_warning(&self, topic: &str, context: &CallContext) -> Option<String> {
        let (_, problem) = self.name_conflict(topic, context)?;
        Some(format!(
            "{problem}; delete this one if it is meant to be that copy"
        ))
    }

    /// For health: the links whose source has such a topic. Only the controller's leader knows. The caller's rights are not known
    /// here, so no topic is named.
    pub(crate) fn taken_name_warnings(&self) -> Vec<Finding> {
        let (state, notes) = (self.controller(), self.mirrors.notes.lock());
        let warnings = notes.iter().filter_map(|(link, notes)| {
            let taken = notes.skipped.keys().filter(|topic| {
                state.topics.contains_key(*topic)
                    && !state.sections.mirrors.topics.contains_key(*topic)
                    && state.links_wanting(topic).any(|wanting| wanting == link)
            });
            let count = taken.count();
            (count > 0).then(|| {
                let text = format!("link {link:?} does not copy {count} topic(s) of its source, since their names exist here; `imprint mirror status` lists them");
Code::NameTaken.about(format_args!("link {link}"), text)
            })
        });
        warnings.collect()
    }
}
