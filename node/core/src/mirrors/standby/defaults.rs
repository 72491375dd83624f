//! What a link from Imprint follows unless it is told otherwise: the schemas and queue settings that its topics need.
//!
//! Following schemas makes the registry here read-only, so that begins only once the source has a schema that the topics may use. Until
//! then each sync compares the two registries, and a record whose schema cannot come waits.

use super::{
    registry::{PROBE, VersionKey, conflict, parts, probe, source_page},
    round::Round,
    subjects::Subjects,
};
use crate::mirrors::{Mirrors, node_context, sources::SourceClient};
use imprint_client::Client;
use imprint_node_base::{
    failure::{Failure, Subreason},
    request::CallContext,
    version::LINK_DEFAULTS,
};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::LinkSpec,
    standby::{FollowSpec, SetFollowing},
};
use imprint_proto::{paging::fold_pages, v1};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// A registry that does not answer must not hold up the link's checkpoints.
const COMPARE_WITHIN: Duration = Duration::from_secs(5);

/// The source's registry against the one here.
#[derive(Default)]
pub(super) struct Comparison {
    /// The source has a version that the link's topics may use.
    is_used: bool,
    /// Those of these versions whose id means nothing here, or another schema.
    lacking: BTreeSet<VersionKey>,
    /// Why the registry here cannot follow the source's, or should not unasked.
    obstacle: Option<String>,
}

/// A comparison, with the probes of both registries and the subjects that it was made for.
pub(super) type Compared = (([v1::ExportSchemasResponse; 2], Subjects), Arc<Comparison>);

/// What keeps a link from bringing the schemas that its topics may use.
enum Hindrance {
    /// Another link from the same source brings them.
    LeftTo(String),
    Obstacle(String),
}

impl Comparison {
    fn hindrance(&self, state: &ControllerState, link: &LinkSpec) -> Option<Hindrance> {
        let Some(other) = state.registry_link() else {
            return self.obstacle.clone().map(Hindrance::Obstacle);
        };
        let source = state.sections.mirrors.links.get(other);
        Some(
            match source.is_some_and(|one| one.spec.cluster_id == link.cluster_id) {
                true => Hindrance::LeftTo(other.to_owned()),
                false => Hindrance::Obstacle(format!(
                    "link {other:?} follows the schemas of another source, and only one registry may issue ids"
                )),
            },
        )
    }

    /// What a link gets by default, or why its records could not be decoded here.
    fn default_for(
        &self,
        state: &ControllerState,
        (name, link): (&str, &LinkSpec),
    ) -> Result<SetFollowing, String> {
        let schemas = match self.hindrance(state, link) {
            Some(Hindrance::Obstacle(why)) if !self.lacking.is_empty() => return Err(why),
            Some(_) => false,
            None => self.is_used,
        };
        Ok(SetFollowing {
            link: name.to_owned(),
            spec: FollowSpec::by_default(schemas),
        })
    }
}

impl Mirrors {
    /// Costs one small call while the source has no schema, and two while neither registry has changed.
    async fn compare_registries(
        &self,
        client: &Client,
        link: &LinkSpec,
        last: &mut Option<Compared>,
    ) -> Result<Arc<Comparison>, Failure> {
        let source = probe(client).await?;
        let subjects = Subjects::of(&self.node.controller(), link);
        if source.next_id <= 1 {
            let (_, none) = last.insert(((Default::default(), subjects), Arc::default()));
            return Ok(Arc::clone(none));
        }
        let own = Box::pin(self.schemas.export(PROBE, &node_context())).await?;
        let key = ([source, own], subjects);
        if let Some((_, known)) = last.as_ref().filter(|(known, _)| *known == key) {
            return Ok(Arc::clone(known));
        }
        let (here, subjects) = (&self.inventory().await?, &key.1);
        let own = BTreeSet::from_iter(here.versions.keys());
        let start = (Comparison::default(), own);
        let pages = fold_pages(start, |(mut found, mut own), page_token| async move {
            let page = source_page(client, link, page_token).await?;
            for (key, version, schema) in page.entries.iter().filter_map(parts) {
                own.remove(&key);
                if !subjects.contains(&version.subject) {
                    continue;
                }
                found.is_used = true;
                if found.obstacle.is_none() {
                    found.obstacle = conflict(here, &key, version, schema);
                }
                if here.guids.get(&version.id) != Some(&schema.guid) {
                    found.lacking.insert(key);
                }
            }
            Ok::<_, Failure>(((found, own), page.next_page_token))
        });
        let (mut found, own) = pages.await?;
        if found.obstacle.is_none() && !own.is_empty() && !here.is_read_only() {
            found.obstacle = Some(
                "the registry here has schemas of its own, and is read-only while it follows another"
                    .to_owned(),
            );
        }
        let (_, found) = last.insert((key, Arc::new(found)));
        Ok(Arc::clone(found))
    }

    /// As [`Self::compare_registries`], for a link that exists.
    async fn compare_for(
        &self,
        client: &Client,
        link_id: u64,
        link: &LinkSpec,
    ) -> Result<Arc<Comparison>, Failure> {
        let syncs = self.registry_syncs.of(&self.node.controller(), link_id);
        let mut last = syncs.compared.lock().await;
        Box::pin(self.compare_registries(client, link, &mut last)).await
    }

    /// What a new link is to follow if its request does not say.
    pub(in crate::mirrors) async fn plan_default(
        &self,
        client: &SourceClient,
        (name, link): (&str, &LinkSpec),
        context: &CallContext,
    ) -> Result<Option<SetFollowing>, Failure> {
        if self
            .node
            .controller()
            .sections
            .mirrors
            .links
            .contains_key(name)
        {
            return Ok(None);
        }
        let Some(client) = client.source.imprint() else {
            return self.check_no_own_schemas().await.map(|()| None);
        };
        if !self.control.is_or_becomes_active(LINK_DEFAULTS) {
            return Ok(None);
        }
        Box::pin(self.control.need_feature(LINK_DEFAULTS, context)).await?;
        let found = self.compare_registries(client, link, &mut None).await?;
        let planned = found.default_for(&self.node.controller(), (name, link));
        planned.map(Some).map_err(|why| {
            Subreason::ConfirmationRequired.failure(format!(
                "the topics may use schemas of the source that the link cannot bring: {why}. Their records would decode wrongly here, or not at all; \
                 --follow queues copies them anyway, and --follow schemas,queues follows the registry if nothing conflicts"
            ))
        })
    }

    /// Kafka does not tell which schema ids its records have.
    async fn check_no_own_schemas(&self) -> Result<(), Failure> {
        match self.inventory().await?.versions.is_empty() {
            true => Ok(()),
            false => Err(Subreason::ConfirmationRequired.failure(
                "the registry here has schemas, and records of the source that have one of their ids would decode wrongly. Pass \
                 --follow none if the records have no schemas, or once `imprint schema import` has succeeded: it fails if an id is taken",
            )),
        }
    }

    /// Gives the default to a link that follows nothing unasked, unless that would hold up its records or lock a registry in use.
    pub(in crate::mirrors) async fn adopt_default(
        &self,
        client: &SourceClient,
        name: &str,
    ) -> Result<(), Failure> {
        let state = self.node.controller();
        let (mirrors, context) = (&state.sections.mirrors, node_context());
        let link = mirrors.link(name)?;
        // Before the first checkpoint, the link's creation may yet store what it is to follow.
        let is_due = state.versions.is_on(LINK_DEFAULTS)
            && state.follows_nothing_unasked(name)
            && link.checkpoint_us > 0
            && !mirrors.of_link(name).any(|(_, one)| one.is_promoted());
        let Some(client) = client.source.imprint().filter(|_| is_due) else {
            return Ok(());
        };
        let compare = self.compare_for(client, link.first_producer_id, &link.spec);
        let Ok(found) = tokio::time::timeout(COMPARE_WITHIN, compare).await else {
            return Ok(());
        };
        let planned = found?.default_for(&state, (name, &link.spec)).ok();
        self.set_following(planned, &context).await
    }

    /// For a link whose records do not wait for their schemas: what the registry here lacks. While a registry does not answer, the
    /// last comparison holds.
    pub(in crate::mirrors) async fn lacking_schemas(&self, name: &str) -> Option<String> {
        let state = self.node.controller();
        let link = state.sections.mirrors.links.get(name)?;
        let (id, spec) = (link.first_producer_id, &link.spec);
        if state
            .following(id)
            .is_some_and(|one| one.spec.guards_schemas())
        {
            return None;
        }
        let client = self.client_of(name, &spec.source).await.ok()?;
        let compare = self.compare_for(client.source.imprint()?, id, spec);
        _ = tokio::time::timeout(COMPARE_WITHIN, compare).await;
        let syncs = self.registry_syncs.of(&state, id);
        let last = syncs.compared.lock().await;
        let Some((_, found)) = last.as_ref() else {
            return Some("its source's schemas could not be compared with those here".to_owned());
        };
        let why = match found.hindrance(&state, spec) {
            Some(Hindrance::Obstacle(_)) => ", which cannot follow the source's as it is",
            _ => "",
        };
        (!found.lacking.is_empty()).then(|| {
            format!(
                "its topics may use {} schema version(s) of the source that are missing in the registry here{why}",
                found.lacking.len()
            )
        })
    }
}

impl Round<'_> {
    /// For a link that has the default and has needed no schema so far. `None` once it follows the registry, and otherwise the versions
    /// that records have to wait for, with the reason.
    pub(super) async fn watch_registry(
        &self,
        client: &Client,
    ) -> Result<Option<Vec<(VersionKey, String)>>, Failure> {
        let (mirrors, name) = (self.mirrors, self.following.link.as_str());
        if mirrors.node.controller().registry_link() == Some(name) {
            return Ok(None);
        }
        let found = mirrors.compare_for(client, self.link_id, self.link).await?;
        let state = mirrors.node.controller();
        let why = match found.hindrance(&state, self.link) {
            None if found.is_used => {
                let planned = found.default_for(&state, (name, self.link)).ok();
                Box::pin(mirrors.set_following(planned, &node_context())).await?;
                return Ok(None);
            }
            None => String::new(),
            Some(Hindrance::LeftTo(other)) => format!("link {other:?} has yet to bring them"),
            Some(Hindrance::Obstacle(why)) => format!(
                "{why}; `imprint mirror update --follow queues` copies the records without their schemas"
            ),
        };
        let lacking = found.lacking.iter().map(|key| (key.clone(), why.clone()));
        Ok(Some(lacking.collect()))
    }
}
