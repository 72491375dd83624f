//! Follows the settings of queues, which are among the configs of groups.

use super::{round::Round, scope::Scope, users::edits};
use crate::{carried, mirrors::node_context};
use bytes::Bytes;
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    support::btree,
};
use imprint_node_state::controller::{
    configs::{DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC},
    settings::Settings,
    standby::FollowQueues,
};
use imprint_proto::v1::AclResource;
use std::collections::{BTreeMap, BTreeSet};

/// A dead letter is written with a user's rights, and a link that has the default acts for no user.
pub(super) const NEEDS_OWNER: &str = "with logins, that takes `imprint mirror update --follow schemas,queues`, or else a move or a promotion";

fn dead_letter_topic(settings: &Settings) -> Option<&String> {
    settings
        .get(DEAD_LETTER_TOPIC.name)
        .filter(|topic| !topic.is_empty())
}

impl Round<'_> {
    /// The `withheld` groups keep the settings that they have here.
    pub async fn follow_queues(
        &self,
        exported: Bytes,
        withheld: Vec<String>,
        scope: &Scope,
        omissions: &mut Vec<String>,
    ) -> Result<(), Failure> {
        let (mut wanted, local_names) = (BTreeMap::new(), self.local_names());
        for (group, mut settings) in carried::decode(&exported)? {
            if let Some(why) = self.why_omitted(&group, scope) {
                omissions.push(format!("the settings of group {group:?}: {why}"));
                continue;
            }
            let unsupported = carried::remove_unsupported(self.state, &mut settings).into_iter();
            omissions.extend(unsupported.map(|one| format!("of group {group:?}, {}", one.what)));
            if let Some(why) = self.why_no_dead_letters(&settings, scope, &local_names) {
                omissions.push(format!("where queue {group:?} sends dead letters: {why}"));
                carried::remove_dead_letters(&mut settings);
            }
            self.name_directors(&mut settings);
            let refusal = self.dead_letter_refusal(&settings);
            omissions.extend(refusal.map(|why| {
                format!("the right to write the dead letters of queue {group:?}: {why}")
            }));
            wanted.extend((!settings.is_empty()).then_some((group, settings)));
        }
        let here = &self.state.sections.configs.groups;
        let mut groups = edits(self.following.queues.keys(), &wanted, |group, settings| {
            here.get(group) == Some(settings)
        });
        for group in withheld {
            if scope.contains(AclResource::Group, &group) {
                groups.remove(&group);
            }
            omissions.push(format!(
                "the settings of group {group:?}: an ACL denies them to the link's user"
            ));
        }
        if self.following.spec.is_default && !groups.is_empty() {
            let own = self.own_groups().await?;
            groups.retain(|group, _| !own.contains(group));
        }
        if groups.is_empty() {
            return Ok(());
        }
        let change = FollowQueues {
            link_id: self.link_id,
            spec: self.following.spec.clone(),
            groups: btree::map(
                groups
                    .into_iter()
                    .map(|(group, settings)| (group, settings.unwrap_or_default())),
            ),
        };
        let lines = change
            .groups
            .iter()
            .map(|(group, settings)| format!("follow group {group:?}: {settings:?}"));
        let (lines, context) = (lines.collect(), node_context());
        self.as_owner(lines, self.mirrors.control.mutate(change, &context))
            .await
            .map(drop)
    }

    /// The groups that work here: they were moved, or read a topic that is no mirror of the link.
    async fn own_groups(&self) -> Result<BTreeSet<String>, Failure> {
        let (mirrors, link) = (&self.state.sections.mirrors, &self.following.link);
        let noted = &mirrors.link(link)?.groups;
        let mut used = Box::pin(self.mirrors.unfollowed(&node_context())).await?;
        used.retain(|group, own| {
            noted
                .get(group)
                .is_some_and(|one| one.is_moved || one.was_moved)
                || !own.is_within(self.state, link)
        });
        Ok(used.into_keys().collect())
    }

    fn why_omitted(&self, group: &str, scope: &Scope) -> Option<&'static str> {
        if !scope.contains(AclResource::Group, group) {
            return Some("it is not among the link's resources");
        }
        let is_local = self.following.has_local_settings(self.state, group);
        is_local.then_some("it was configured here")
    }

    fn why_no_dead_letters(
        &self,
        settings: &Settings,
        scope: &Scope,
        local_names: &BTreeSet<&str>,
    ) -> Option<String> {
        let topic = dead_letter_topic(settings)?;
        if !scope.contains(AclResource::Topic, topic) {
            return Some(format!(
                "its dead-letter topic {topic:?} is no mirror of the link"
            ));
        }
        let node = &self.mirrors.node;
        if self.following.spec.is_default && node.access.is_required() {
            return Some(NEEDS_OWNER.to_owned());
        }
        [&DEAD_LETTER_TOPIC, &DEAD_LETTER_COPIES]
            .into_iter()
            .find_map(|config| {
                let director = node.director(settings, config)?;
                let name = director.user()?;
                let is_another = self.following.spec.users
                    && local_names.contains(name)
                    && self.state.sections.users.by_name.contains_key(name)
                    && !node.access.is_superuser(name);
                is_another.then(|| {
                    format!("its dead letters were set by {name:?}, who is another user here")
                })
            })
    }

    /// Where the source does not know who directed the dead letters, they need the owner's rights.
    fn name_directors(&self, settings: &mut Settings) {
        for config in [&DEAD_LETTER_TOPIC, &DEAD_LETTER_COPIES] {
            if settings.contains_key(config.name)
                && self.mirrors.node.director(settings, config).is_none()
                && let Some(owner) = &self.following.spec.owner
            {
                settings.insert(config.director_key(), owner.clone());
            }
        }
    }

    fn dead_letter_refusal(&self, settings: &Settings) -> Option<String> {
        let node = &self.mirrors.node;
        let need = (Right::Write, Resource::Topic(dead_letter_topic(settings)?));
        let director = node.director(settings, &DEAD_LETTER_TOPIC)?;
        Some(node.access.decide(&director, &[need]).err()?.message)
    }
}
