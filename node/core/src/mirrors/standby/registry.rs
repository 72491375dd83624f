//! Follows the schema registry, ahead of the records.
//!
//! A schema is registered before a record can name it. So a sync that began after a record was fetched brings that record's schema.
//! The copiers of a node share their syncs, and a sync costs one small call to each registry unless either has changed.

use super::{
    defaults::Compared,
    imprint_client,
    round::{Round, ask_source, check_cluster},
    subjects::{Picker, Subjects},
};
use crate::{
    access::rules::import_audit_lines,
    mirrors::{Mirrors, node_context, sources::unavailable},
};
use imprint_client::Client;
use imprint_node_base::{
    access::rights::{is_named_after_topic, topic_of},
    config::keys,
    failure::Failure,
    request::CallContext,
    support::btree,
};
use imprint_node_state::{
    controller::{
        ControllerState,
        mirrors::{LinkSpec, MirrorRecord, refused},
        standby::outdated,
    },
    schemas::{READONLY, check_subject},
};
use imprint_proto::{paging::fold_pages, v1};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::Mutex, time::Instant};

/// Asks a registry only for its revision and next id.
pub(super) const PROBE: v1::ExportSchemasRequest = v1::ExportSchemasRequest {
    page_token: u64::MAX,
    skip_denied: true,
};
/// With more refused versions than this, the sync fails as a whole.
const MAX_REFUSED: usize = 1000;

/// Begins the omission that a sync of the registry reports.
pub(super) const SUBJECTS_OMITTED: &str = "the schemas of ";
/// Ends that omission if records were copied that may need those schemas.
pub(super) const UNDECODABLE: &str = "that any topic may use, whose records can't be decoded here";

/// A subject and a version number.
pub(super) type VersionKey = (String, u32);
/// Why each of these versions of the source cannot be imported.
type Refused = BTreeMap<VersionKey, String>;

/// What the registry here lacks after a sync.
#[derive(Default)]
struct Lacking {
    refused: Refused,
    /// As in [`v1::ExportSchemasResponse`]. No record waits for these: a denial of one subject would stop every topic.
    withheld_topic_subjects: u32,
    withheld_other_subjects: u32,
}

/// By link id.
#[derive(Default)]
pub(in crate::mirrors) struct RegistrySyncs(parking_lot::Mutex<BTreeMap<u64, Arc<LinkSyncs>>>);

impl RegistrySyncs {
    /// Also forgets the links that are gone.
    pub(super) fn of(&self, state: &ControllerState, link_id: u64) -> Arc<LinkSyncs> {
        let (mut all, links) = (self.0.lock(), &state.sections.mirrors.links);
        if !all.contains_key(&link_id) {
            all.retain(|id, _| links.values().any(|link| link.first_producer_id == *id));
        }
        Arc::clone(all.entry(link_id).or_default())
    }
}

#[derive(Default)]
pub(super) struct LinkSyncs {
    /// The number of the latest sync that has begun.
    begun: AtomicU64,
    last: Mutex<LastSync>,
    /// For a link that does not follow the registry.
    pub compared: Mutex<Option<Compared>>,
}

#[derive(Default)]
struct LastSync {
    number: u64,
    failure: Option<Failure>,
    lacking: Arc<Lacking>,
    /// The probes of the source and of this cluster before the last full comparison, and its time.
    compared: Option<([v1::ExportSchemasResponse; 2], Instant)>,
    /// What that was limited to.
    subjects: Option<Subjects>,
    /// The source's next id, as this node has last told it to the registry here.
    next_id: u32,
}

/// The registry here, without the schemas' texts.
#[derive(Default)]
pub(super) struct Inventory {
    pub versions: BTreeMap<VersionKey, v1::SchemaVersion>,
    pub guids: BTreeMap<u32, String>,
    configs: Vec<v1::SchemaConfig>,
}

impl Inventory {
    pub fn is_read_only(&self) -> bool {
        let mut configs = self.configs.iter();
        configs.any(|one| one.subject.is_empty() && one.mode() == READONLY)
    }
}

/// Describes a version of the source whose id or number means something else here.
pub(super) fn conflict(
    here: &Inventory,
    key: &VersionKey,
    version: &v1::SchemaVersion,
    schema: &v1::Schema,
) -> Option<String> {
    let guid = here.guids.get(&version.id);
    let conflicts = guid.is_some_and(|guid| *guid != schema.guid)
        || here
            .versions
            .get(key)
            .is_some_and(|own| own.id != version.id);
    conflicts.then(|| {
        format!(
            "version {} of subject {:?} has id {} at the source, which conflicts with the schemas here",
            version.version, version.subject, version.id
        )
    })
}

/// A source of a release without a registry has no schemas.
pub(super) async fn probe(client: &Client) -> Result<v1::ExportSchemasResponse, Failure> {
    ask_source(async {
        match client.schemas().export(PROBE).await {
            Err(error) if error.code() == tonic::Code::Unimplemented => Ok(Default::default()),
            answer => answer,
        }
    })
    .await
}

pub(super) fn parts(
    entry: &v1::SchemaEntry,
) -> Option<(VersionKey, &v1::SchemaVersion, &v1::Schema)> {
    let version = entry.version.as_ref()?;
    Some((
        (version.subject.clone(), version.version),
        version,
        entry.schema.as_ref()?,
    ))
}

/// A subject that is not named after a topic can be used in any.
fn may_be_used_in(subject: &str, topic: &str) -> bool {
    !is_named_after_topic(subject) || topic_of(subject) == topic
}

pub(super) async fn source_page(
    client: &Client,
    link: &LinkSpec,
    page_token: u64,
) -> Result<v1::ExportSchemasResponse, Failure> {
    let page = ask_source(client.schemas().export(v1::ExportSchemasRequest {
        page_token,
        ..PROBE
    }))
    .await?;
    check_cluster(link, &ask_source(client.admin().status()).await?.cluster_id)?;
    match (1..=page_token).contains(&page.next_page_token) {
        true => Err(unavailable("the pages of its schemas do not advance")),
        false => Ok(page),
    }
}

impl Mirrors {
    /// Returns once the registry has the schemas of all records that were fetched before the call, if the link follows schemas.
    pub(in crate::mirrors) async fn await_schemas(
        &self,
        mirror: &MirrorRecord,
        topic: &str,
    ) -> Result<(), Failure> {
        let (state, link_id) = (self.node.controller(), mirror.first_producer_id);
        if !state
            .following(link_id)
            .is_some_and(|one| one.spec.guards_schemas())
        {
            return Ok(());
        }
        let waits = |why: &str| refused(format!("its records wait for their schemas: {why}"));
        let synced = Box::pin(Round::new(self, &state, link_id)?.sync_registry()).await;
        let lacking = synced.map_err(|failure| waits(&failure.message))?;
        let needed = lacking
            .refused
            .iter()
            .find(|((subject, _), _)| may_be_used_in(subject, topic));
        needed.map_or(Ok(()), |(_, why)| Err(waits(why)))
    }

    pub(super) async fn inventory(&self) -> Result<Inventory, Failure> {
        fold_pages(Inventory::default(), |mut here, page_token| async move {
            let request = v1::ExportSchemasRequest {
                page_token,
                skip_denied: false,
            };
            let page = Box::pin(self.schemas.export(request, &node_context())).await?;
            for (key, version, schema) in page.entries.iter().filter_map(parts) {
                here.versions.insert(key, version.clone());
                here.guids.insert(version.id, schema.guid.clone());
            }
            here.configs = page.configs;
            Ok((here, page.next_page_token))
        })
        .await
    }

    /// Refuses a source for which an id or a version of the registry here means something else.
    pub(super) async fn check_registry_fits(
        &self,
        client: &Client,
        link: &LinkSpec,
    ) -> Result<(), Failure> {
        let here = &self.inventory().await?;
        fold_pages((), |(), page_token| async move {
            let page = source_page(client, link, page_token).await?;
            for (key, version, schema) in page.entries.iter().filter_map(parts) {
                if let Some(why) = conflict(here, &key, version, schema) {
                    return Err(refused(why));
                }
            }
            match here.versions.is_empty() {
                true => Ok(((), 0)),
                false => Ok(((), page.next_page_token)),
            }
        })
        .await
    }

    /// Makes the registry read-only, unless a switch has just made it writable.
    pub(super) async fn lock_registry(&self, context: &CallContext) -> Result<(), Failure> {
        match self.fresh_state(context).await?.registry_link() {
            Some(_) => self.set_registry_mode(READONLY, context).await,
            None => Ok(()),
        }
    }

    pub(super) async fn set_registry_mode(
        &self,
        mode: &str,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let config = Some(v1::SchemaConfig {
            mode: Some(mode.to_owned()),
            ..Default::default()
        });
        let (request, context) = (
            v1::ConfigureSchemasRequest { config },
            CallContext::node(context.left()),
        );
        Box::pin(self.schemas.configure(request, &context))
            .await
            .map(drop)
    }
}

impl Round<'_> {
    /// Replaces `omissions` if the source answers.
    pub async fn follow_schemas(&self, omissions: &mut Vec<String>) -> Result<(), Failure> {
        if !self.following.spec.guards_schemas() {
            return Ok(());
        }
        let lacking = self.sync_registry().await?;
        omissions.clear();
        if let count @ 1.. = lacking.withheld_topic_subjects {
            omissions.push(format!(
                "{SUBJECTS_OMITTED}{count} subject(s) of topics that the link's user may not read"
            ));
        }
        if let count @ 1.. = lacking.withheld_other_subjects {
            omissions.push(format!(
                "{SUBJECTS_OMITTED}{count} denied subject(s) {UNDECODABLE}"
            ));
        }
        match (
            lacking.refused.values().next(),
            lacking.withheld_other_subjects,
        ) {
            (Some(why), _) => Err(refused(why)),
            (None, 0) => Ok(()),
            (None, count) => Err(refused(format!(
                "an ACL denies the link's user {count} subject(s) {UNDECODABLE}; the others are followed"
            ))),
        }
    }

    /// The outcome of a sync that began after this call. A cancelled sync leaves none, so the next caller runs its own.
    async fn sync_registry(&self) -> Result<Arc<Lacking>, Failure> {
        let syncs = self.mirrors.registry_syncs.of(self.state, self.link_id);
        let too_early = syncs.begun.load(Ordering::SeqCst);
        let mut last = syncs.last.lock().await;
        if last.number <= too_early {
            let number = syncs.begun.fetch_add(1, Ordering::SeqCst) + 1;
            last.failure = self.sync_if_changed(&mut last).await.err();
            last.number = number;
        }
        last.failure
            .clone()
            .map_or(Ok(Arc::clone(&last.lacking)), Err)
    }

    async fn sync_if_changed(&self, last: &mut LastSync) -> Result<(), Failure> {
        let (client, context) = (self.client().await?, node_context());
        let client = imprint_client(&client)?;
        if !self.following.spec.schemas
            && let Some(lacking) = Box::pin(self.watch_registry(client)).await?
        {
            last.compared = None;
            last.lacking = Arc::new(Lacking {
                refused: lacking.into_iter().collect(),
                ..Lacking::default()
            });
            return Ok(());
        }
        let (source, here) = tokio::try_join!(
            probe(client),
            Box::pin(self.mirrors.schemas.export(PROBE, &context))
        )?;
        // The probe of an older release shows new ids, but not every change.
        let max_age: Duration = match source.revision {
            Some(_) => Duration::MAX,
            None => self.mirrors.node.settings.get(keys::MIRROR_INTERVAL),
        };
        let probes = [source, here];
        let is_limited = self.following.spec.is_default;
        let subjects = is_limited.then(|| Subjects::of(&self.mirrors.node.controller(), self.link));
        let compared = last.compared.as_ref().filter(|_| last.subjects == subjects);
        if compared.is_none_or(|(known, at)| *known != probes || at.elapsed() >= max_age) {
            let copy = self.copy_registry(client, subjects.as_ref(), &mut last.next_id);
            last.lacking = Arc::new(Box::pin(copy).await?);
            (last.compared, last.subjects) = (Some((probes, Instant::now())), subjects);
        }
        Ok(())
    }

    /// Without `subjects`, it copies all.
    async fn copy_registry(
        &self,
        client: &Client,
        subjects: Option<&Subjects>,
        next_id: &mut u32,
    ) -> Result<Lacking, Failure> {
        let here = &self.mirrors.inventory().await?;
        if !here.is_read_only() {
            let lines = vec![format!("set the registry's mode to {READONLY}")];
            self.as_owner(lines, self.mirrors.lock_registry(&node_context()))
                .await?;
        }
        // The subjects that both sides have. The empty name stands for the defaults.
        let shared = BTreeSet::from([String::new()]);
        let start = (
            Refused::new(),
            shared,
            Picker::default(),
            v1::ExportSchemasResponse::default(),
        );
        let pages = fold_pages(
            start,
            |(mut refused, mut shared, mut picker, _), page_token| async move {
                let mut page = source_page(client, self.link, page_token).await?;
                if let Some(subjects) = subjects {
                    page.entries = picker.pick(std::mem::take(&mut page.entries), subjects);
                    page.configs.retain(|one| subjects.contains(&one.subject));
                }
                for (key, version, schema) in page.entries.iter().filter_map(parts) {
                    let known = here.versions.get(&key);
                    shared.extend(known.map(|_| version.subject.clone()));
                    if known != Some(version) || here.guids.get(&version.id) != Some(&schema.guid) {
                        let problem = self.import_version(version, schema, &refused).await?;
                        refused.extend(problem.map(|problem| (key, problem)));
                    }
                }
                let next = page.next_page_token;
                Ok::<_, Failure>(((refused, shared, picker, page), next))
            },
        );
        let (refused, mut shared, _, last) = pages.await?;
        if last.withheld_topic_subjects > 0 || last.withheld_other_subjects > 0 {
            // The source lists the config of each permitted subject, and the others keep their level here.
            shared.retain(String::is_empty);
        }
        if last.next_id > *next_id {
            self.import(v1::ImportSchemasRequest {
                next_id: last.next_id,
                ..Default::default()
            })
            .await?;
            *next_id = last.next_id;
        }
        self.copy_levels(&last.configs, &here.configs, &shared)
            .await?;
        Ok(Lacking {
            refused,
            withheld_topic_subjects: last.withheld_topic_subjects,
            withheld_other_subjects: last.withheld_other_subjects,
        })
    }

    /// Returns why the version is refused. One that refers to a refused version is too, since that may be another schema here.
    async fn import_version(
        &self,
        version: &v1::SchemaVersion,
        schema: &v1::Schema,
        earlier: &Refused,
    ) -> Result<Option<String>, Failure> {
        check_subject(&version.subject)?;
        let mut references = schema.references.iter();
        let problem =
            match references.find_map(|one| earlier.get(&(one.subject.clone(), one.version))) {
                Some(problem) => Some(problem.clone()),
                None => {
                    let entries = vec![v1::SchemaEntry {
                        version: Some(version.clone()),
                        schema: Some(schema.clone()),
                    }];
                    self.import(v1::ImportSchemasRequest {
                        entries,
                        ..Default::default()
                    })
                    .await?
                }
            };
        match problem {
            Some(problem) if earlier.len() >= MAX_REFUSED => Err(refused(format!(
                "over {MAX_REFUSED} versions are refused, such as {problem}"
            ))),
            problem => Ok(problem),
        }
    }

    async fn copy_levels(
        &self,
        source: &[v1::SchemaConfig],
        here: &[v1::SchemaConfig],
        shared: &BTreeSet<String>,
    ) -> Result<(), Failure> {
        let mut wanted = btree::map(shared.iter().map(|subject| (subject, "")));
        wanted.extend(source.iter().map(|one| (&one.subject, one.compatibility())));
        let here = btree::map(here.iter().map(|one| (&one.subject, one.compatibility())));
        wanted.retain(|subject, level| here.get(subject).copied().unwrap_or_default() != *level);
        for (subject, level) in wanted {
            let configs = vec![v1::SchemaConfig {
                subject: subject.clone(),
                compatibility: Some(level.to_owned()),
                mode: None,
            }];
            if let Some(problem) = self
                .import(v1::ImportSchemasRequest {
                    configs,
                    ..Default::default()
                })
                .await?
            {
                return Err(refused(problem));
            }
        }
        Ok(())
    }

    /// Imports one item, and returns why the registry refused it.
    async fn import(&self, request: v1::ImportSchemasRequest) -> Result<Option<String>, Failure> {
        // A copier's sync can outlast the switch.
        if self.mirrors.node.controller().registry_link() != Some(&self.following.link) {
            return Err(outdated());
        }
        let (lines, context) = (import_audit_lines(&request), node_context());
        let import = Box::pin(self.mirrors.schemas.import(request, &context));
        Ok(self.as_owner(lines, import).await?.problems.pop())
    }
}
