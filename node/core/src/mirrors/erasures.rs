//! Repeats in the mirrors the erasures that are done at an Imprint source.
//!
//! Each is first recorded, and begins once the mirror has its offsets or is switched to: until then a fetch from before it could
//! still be appended.

use super::{
    MirrorReport, Mirrors, SOURCE_TIMEOUT, link_task::progress_of, node_context,
    sources::SourceClient, sync::with_deadline,
};
use imprint_client::Code;
use imprint_mirror::SourceError;
use imprint_node_base::{
    failure::Failure, request::CallContext, support::btree, version::LASTING_ERASURE,
};
use imprint_node_state::controller::{
    ControllerState,
    erasures::{ErasureRecord, ImportErasures, StartErasure, in_pages},
    mirrors::topics::MirrorName,
    protection::is_protected,
};
use imprint_proto::envelope;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

type Records = Arc<Vec<ErasureRecord>>;

/// A source's erasures, with their revision.
#[derive(Default)]
pub(super) struct Cache(Mutex<(Option<u64>, Records)>);

/// What needs no further look: the source's records, and the revision of those here.
#[derive(Default)]
pub(super) struct Followed {
    there: Records,
    here: Option<u64>,
}

impl SourceClient {
    /// As of now. `None` if the link's user may not see them.
    pub async fn erasures(&self) -> Result<Option<Records>, Failure> {
        let (revision, known) = self.erasures.0.lock().clone();
        let Some(source) = self.source.imprint() else {
            return Ok(Some(known));
        };
        let export = async {
            match source.backups().export_erasures(revision).await {
                Err(error) if error.code() == Code::Unimplemented => Ok(Some(Default::default())),
                Err(error) if error.code() == Code::PermissionDenied => Ok(None),
                result => result.map(Some).map_err(SourceError::from),
            }
        };
        let exported = with_deadline(&CallContext::node(SOURCE_TIMEOUT), Box::pin(export)).await?;
        let Some(exported) = exported else {
            return Ok(None);
        };
        if revision == Some(exported.revision) {
            return Ok(Some(known));
        }
        let records = exported.records.into_iter().map(envelope::decode_checked);
        let records = Arc::new(
            records
                .collect::<Result<Vec<_>, _>>()
                .map_err(Failure::internal)?,
        );
        *self.erasures.0.lock() = (Some(exported.revision), Arc::clone(&records));
        Ok(Some(records))
    }
}

/// The recorded erasures that are not done, by the name of their mirror.
fn unrepeated(state: &ControllerState) -> BTreeMap<String, Vec<(u64, ErasureRecord)>> {
    let (known, mut due) = (&state.sections.erasures, BTreeMap::<_, Vec<_>>::new());
    for (id, record) in known.all_after(0) {
        let topic = state.topics.get(&record.topic);
        if record.done_us.is_none()
            && record.key.is_some()
            && known.ended.contains_key(&id)
            && topic.is_some_and(|it| {
                it.topic_id == record.topic_id && state.sections.mirrors.of(it).is_some()
            })
        {
            due.entry(record.topic.clone())
                .or_default()
                .push((id, record));
        }
    }
    due
}

impl Mirrors {
    /// Returns the problems.
    pub(super) async fn follow_erasures(
        &self,
        link: &str,
        source: &SourceClient,
        report: &MirrorReport,
        followed: &mut Followed,
    ) -> Vec<String> {
        let mut problems = Vec::new();
        let follow = async {
            match source.erasures().await? {
                None => problems.push(
                    "erasures are not followed: its user lacks the right to back up".to_owned(),
                ),
                Some(all) if Arc::ptr_eq(&all, &followed.there) => {}
                Some(all) => {
                    self.record_erasures(link, &all).await?;
                    followed.there = all;
                }
            }
            let state = self.node.controller();
            let revision = Some(state.sections.erasures.revision);
            if followed.here == revision {
                return Ok(());
            }
            let mirrors = BTreeMap::from_iter(state.sections.mirrors.of_link(link));
            let mut waiting = unrepeated(&state);
            waiting.retain(|name, _| mirrors.contains_key(name));
            followed.here = revision.filter(|_| waiting.is_empty());
            let protected = waiting
                .keys()
                .filter(|name| is_protected(&state.topics[*name].settings));
            problems.extend(protected.map(|name| format!("topic {name:?} has protected=true, so it keeps messages that its source has erased")));
            self.repeat_erasures(|name, ends| {
                let copied =
                    progress_of(&state, report, name).map(|one| one.map_or(0, |it| it.end));
                let has_all = ends.iter().zip(copied).all(|(end, copied)| *end <= copied);
                let mirror = mirrors.get(&name.to_owned());
                mirror.is_some_and(|mirror| has_all || !mirror.follows())
            })
            .await
        };
        let failure: Option<Failure> = follow.await.err();
        problems.extend(
            failure.map(|failure| format!("erasures are not followed: {}", failure.message)),
        );
        problems
    }

    /// A planned switch leaves no erasure behind. Returns what it must wait for.
    pub(super) async fn record_last_erasures(
        &self,
        link: &str,
        mirrors: &[MirrorName],
    ) -> Result<Option<String>, Failure> {
        let state = self.node.controller();
        let source = self
            .client_of(link, &state.sections.mirrors.link(link)?.spec.source)
            .await?;
        let all = source.erasures().await?.unwrap_or_default();
        self.record_erasures(link, &all).await?;

        let mut running = all
            .iter()
            .filter(|it| it.done_us.is_none() && it.topic_id != 0);
        let running = running.find(|it| {
            mirrors
                .iter()
                .any(|mirror| it.in_topic(&mirror.name).is_some())
        });
        Ok(running.map(|it| format!("the source is erasing a key in topic {:?}; `imprint topic erasures` there says what that waits for", it.topic)))
    }

    /// Takes over those of the source's records that are of the link's mirrors.
    async fn record_erasures(&self, link: &str, all: &[ErasureRecord]) -> Result<(), Failure> {
        let (state, mut records) = (self.node.controller(), Vec::new());
        let (own, mirrors) = (
            &state.sections.erasures,
            BTreeMap::from_iter(state.sections.mirrors.of_link(link)),
        );
        let known = btree::set(own.all_after(0).map(|(_, it)| (it.token, it.topic_id)));
        for record in all {
            let mirror = mirrors
                .get(&record.topic)
                .filter(|it| !it.is_promoted() && it.source_id == record.topic_id.to_string());
            if let Some((mirror, mut key)) = mirror.zip(record.key.clone())
                && record.done_us.is_some()
                && !known.contains(&(record.token, mirror.topic_id))
                // It may be one that was forgotten here.
                && record.begun_us > own.forgotten_us
            {
                // A mirror's server times can be later than its source's.
                key.until_us = key.until_us.max(self.clock.now_micros());
                records.push(ErasureRecord {
                    topic_id: mirror.topic_id,
                    recoveries: state.sections.recoveries.count,
                    done_us: None,
                    quarantined: BTreeMap::new(),
                    letters: BTreeMap::new(),
                    key: Some(key),
                    ..record.clone()
                });
            }
        }
        for records in Vec::from_iter(in_pages(records, |record| record)) {
            let import = ImportErasures {
                records,
                forgotten_us: 0,
            };
            self.control.mutate(import, &node_context()).await?;
        }
        Ok(())
    }

    /// Begins the recorded erasures for which `is_due` holds, given the mirror's name and their end offsets.
    pub(super) async fn repeat_erasures(
        &self,
        is_due: impl Fn(&str, &[u64]) -> bool,
    ) -> Result<(), Failure> {
        let state = self.node.controller();
        if !state.versions.is_on(LASTING_ERASURE) {
            return Ok(());
        }
        for (name, records) in unrepeated(&state) {
            let topic = &state.topics[&name];
            let running = btree::set(
                state
                    .erasures_in(topic.topic_id)
                    .flat_map(|(_, it)| &it.repeats),
            );
            let due = records
                .iter()
                .filter(|(id, it)| !running.contains(id) && is_due(&name, &it.ends));
            let ids = BTreeSet::from_iter(due.map(|(id, _)| *id));
            if !ids.is_empty() && !is_protected(&topic.settings) {
                let erasure = state.repetition(topic, ids, self.clock.now_micros());
                self.control
                    .mutate(StartErasure { erasure, parent: 0 }, &node_context())
                    .await?;
            }
        }
        Ok(())
    }
}
