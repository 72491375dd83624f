//! The commands that change a link as a whole.

use super::{LinkRecord, LinkSpec, SourceRecord, matches, matches_any, no_link, refused};
use crate::{
    access::users::Users,
    controller::{ControllerState, mutation::Mutation, settings, users},
    failure::Failure,
    version::{LINK_DEFAULTS, MIRRORING},
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::{collections::BTreeMap, sync::Arc};

const MAX_LINKS: usize = 100;
const MAX_PATTERNS: usize = 1000;
/// Leaves ids for local producers within Kafka's signed numbers.
const MAX_PRODUCER_ID: u64 = 1 << 62;

pub fn check_patterns(field: &str, patterns: &[String]) -> Result<(), Failure> {
    if patterns.len() > MAX_PATTERNS {
        return Err(Failure::invalid(
            field,
            format!("{} patterns; allowed: {MAX_PATTERNS}", patterns.len()),
        ));
    }
    patterns.iter().try_for_each(|pattern| {
        settings::check_name(&pattern.replace('*', "_")).map_err(|_| {
            let shown = &pattern[..pattern.floor_char_boundary(settings::MAX_TOPIC_NAME_BYTES)];
            Failure::invalid(
                field,
                format!("{shown:?} is not a topic name in which * stands for any text"),
            )
        })
    })
}

impl LinkSpec {
    pub fn check(&self) -> Result<(), Failure> {
        if self.topics.is_empty() {
            return Err(Failure::invalid(
                "topics",
                "needs a name or a pattern, such as '*'",
            ));
        }
        check_patterns("topics", &self.topics)?;
        check_patterns("follow_trims", &self.follow_trims)
    }
}

pub(super) fn link_mut<'a>(
    state: &'a mut ControllerState,
    name: &str,
) -> Result<&'a mut LinkRecord, Failure> {
    let links = &mut Arc::make_mut(&mut state.sections.mirrors).links;
    links.get_mut(name).ok_or_else(|| no_link(name))
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct CreateLink: version 0, compat 0 {
        name: String,
        spec: LinkSpec,
        /// A large random count, so that later producer ids do not collide with the source's.
        skipped_producer_ids: u64,
    }
}

impl Mutation for CreateLink {
    const KIND: u32 = 180;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        self.spec.check()?;
        state.sections.restore.check_finished()?;
        let links = &state.sections.mirrors.links;
        match links.get(&self.name) {
            Some(link) if link.spec == self.spec => return Ok(Bytes::new()),
            Some(_) => {
                return Err(refused(format!(
                    "link {:?} exists with other options; see `imprint mirror add` and `update`",
                    self.name
                )));
            }
            None if links.len() >= MAX_LINKS => {
                return Err(refused(format!(
                    "the limit of {MAX_LINKS} links is reached"
                )));
            }
            None => {}
        }
        let first_producer_id = state
            .producers
            .next_id()
            .saturating_add(self.skipped_producer_ids.max(1));
        if first_producer_id > MAX_PRODUCER_ID {
            return Err(refused("not enough producer ids are left for another link"));
        }
        state.producers.skip_to(first_producer_id);
        let mirrors = Arc::make_mut(&mut state.sections.mirrors);
        mirrors.first_producer_id = first_producer_id;
        mirrors.links.insert(
            self.name,
            LinkRecord {
                spec: self.spec,
                first_producer_id,
                ..LinkRecord::default()
            },
        );
        Ok(Bytes::new())
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct UpdateLink: version 0, compat 0 {
        name: String,
        add_topics: Vec<String>,
        source: Option<SourceRecord>,
        bytes_per_second: Option<u64>,
    }
}

impl Mutation for UpdateLink {
    const KIND: u32 = 181;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        check_patterns("add_topics", &self.add_topics)?;
        let LinkRecord {
            spec,
            deleted,
            excluded,
            ..
        } = link_mut(state, &self.name)?;
        for pattern in self.add_topics {
            deleted.remove(&pattern);
            excluded.retain(|one| *one != pattern);
            if let Some(wider) = excluded.iter().find(|one| matches(one, &pattern)) {
                return Err(refused(format!(
                    "the link excludes {wider:?}: add that pattern, and then exclude fewer names"
                )));
            }
            if !spec.topics.contains(&pattern) {
                spec.topics.push(pattern);
            }
        }
        if let Some(source) = self.source {
            spec.source = source;
        }
        spec.bytes_per_second = self.bytes_per_second.unwrap_or(spec.bytes_per_second);
        spec.check().map(|()| Bytes::new())
    }
}

envelope! {
    /// Leaves names to this cluster's own topics.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ExcludeTopics: version 0, compat 0 {
        link: String,
        patterns: Vec<String>,
    }
}

impl Mutation for ExcludeTopics {
    const KIND: u32 = 198;
    const FEATURE: &'static str = LINK_DEFAULTS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        check_patterns("exclude_topics", &self.patterns)?;
        let mirrors = state.sections.mirrors.of_link(&self.link);
        let mut copied = mirrors.filter(|(_, mirror)| !mirror.is_promoted());
        if let Some((topic, _)) = copied.find(|(topic, _)| matches_any(&self.patterns, topic)) {
            return Err(refused(format!(
                "topic {topic:?} is a mirror of link {:?}: promote or delete it first, or exclude fewer names",
                self.link
            )));
        }
        drop(copied);
        let excluded = &mut link_mut(state, &self.link)?.excluded;
        for pattern in self.patterns {
            if !excluded.contains(&pattern) {
                excluded.push(pattern);
            }
        }
        check_patterns("exclude_topics", excluded).map(|()| Bytes::new())
    }
}

envelope! {
    /// Does nothing if the link is gone.
    #[derive(Debug, Clone, PartialEq)]
    pub struct DeleteLink: version 0, compat 0 {
        name: String,
    }
}

impl Mutation for DeleteLink {
    const KIND: u32 = 182;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let mirrors = Arc::make_mut(&mut state.sections.mirrors);
        for (topic, mirror) in mirrors
            .topics
            .iter_mut()
            .filter(|(_, mirror)| mirror.link == self.name)
        {
            if !mirror.is_promoted() {
                return Err(refused(format!(
                    "topic {topic:?} is still a mirror of link {:?}: promote or delete it first",
                    self.name
                )));
            }
            mirror.link.clear();
        }
        mirrors.links.remove(&self.name);
        Ok(Bytes::new())
    }
}

envelope! {
    /// Completes a checkpoint, after its group offsets are stored.
    #[derive(Debug, Clone, PartialEq)]
    pub struct StoreCheckpoint: version 0, compat 0 {
        link: String,
        /// When the checkpoint was read from the source; 0 for a partial one.
        at_us: u64,
        /// The covered mirrors by topic id, each with the partitions whose log start offset has risen at the source, and that offset.
        topics: BTreeMap<u64, Vec<(u32, u64)>>,
    }
}

impl Mutation for StoreCheckpoint {
    const KIND: u32 = 183;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let link = link_mut(state, &self.link)?;
        link.checkpoint_us = link.checkpoint_us.max(self.at_us);
        if self.at_us > 0 {
            link.awaited.clear();
        }
        for mirror in Arc::make_mut(&mut state.sections.mirrors)
            .topics
            .values_mut()
        {
            mirror.is_left_out |= mirror.link == self.link && !mirror.follows();
            let Some(starts) = self
                .topics
                .get(&mirror.topic_id)
                .filter(|_| mirror.follows())
            else {
                continue;
            };
            (mirror.is_copying, mirror.is_left_out) = (false, false);
            mirror.current_us = mirror.current_us.max(self.at_us);
            mirror.raise_floors(starts);
        }
        Ok(Bytes::new())
    }
}

envelope! {
    /// Adds the users of another cluster, as a restore does.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ImportUsers: version 0, compat 0 {
        users: Users,
    }
}

impl Mutation for ImportUsers {
    const KIND: u32 = 184;
    const FEATURE: &'static str = MIRRORING;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        users::merge(state, self.users).map(|_| Bytes::new())
    }
}
