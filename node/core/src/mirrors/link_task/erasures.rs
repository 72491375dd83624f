//! Repeats in the mirrors the erasures that are done at an Imprint source.
//!
//! Each is first recorded, and begins once the mirror has its offsets: until then a fetch from before it could still be appended.

use super::{LinkTask, progress_of};
use crate::mirrors::{MirrorReport, SOURCE_TIMEOUT, node_context, sync::with_deadline};
use imprint_client::{Client, Code};
use imprint_mirror::SourceError;
use imprint_node_base::{failure::Failure, request::CallContext, version::LASTING_ERASURE};
use imprint_node_state::controller::{
    erasures::{ErasureRecord, ImportErasures, StartErasure, in_pages},
    protection::is_protected,
};
use imprint_proto::envelope;
use std::collections::{BTreeMap, BTreeSet};

/// The revisions of the records of erasures that need no further look.
#[derive(Default)]
pub(super) struct Followed {
    there: Option<u64>,
    here: Option<u64>,
}

impl LinkTask {
    /// Returns the problems.
    pub(super) async fn follow_erasures(
        &mut self,
        source: &Client,
        report: &MirrorReport,
    ) -> Vec<String> {
        let recorded = self.record_erasures(source).await;
        let mut problems = Vec::new();
        let repeated = self.repeat_erasures(report, &mut problems).await;
        let failure = recorded.and(repeated).err();
        problems.extend(
            failure.map(|failure| format!("erasures are not followed: {}", failure.message)),
        );
        problems
    }

    async fn record_erasures(&mut self, source: &Client) -> Result<(), Failure> {
        let (backups, known) = (source.backups(), self.erasures.there);
        let export = async {
            match backups.export_erasures(known).await {
                Err(error) if error.code() == Code::Unimplemented => Ok(Default::default()),
                result => result.map_err(SourceError::from),
            }
        };
        let exported = with_deadline(&CallContext::node(SOURCE_TIMEOUT), Box::pin(export)).await?;
        let (state, mut records) = (self.mirrors.node.controller(), Vec::new());
        let mirrors = BTreeMap::from_iter(state.sections.mirrors.of_link(&self.link));
        for record in exported.records {
            let mut record: ErasureRecord =
                envelope::decode_checked(record).map_err(Failure::internal)?;
            let mirror = mirrors
                .get(&record.topic)
                .filter(|it| !it.is_promoted() && it.source_id == record.topic_id.to_string());
            if let Some((mirror, key)) = mirror.zip(record.key.as_mut())
                && record.done_us.is_some()
                // It may be one that was forgotten here.
                && record.begun_us > state.sections.erasures.forgotten_us
            {
                // A mirror's server times can be later than its source's.
                key.until_us = key.until_us.max(self.mirrors.clock.now_micros());
                records.push(ErasureRecord {
                    topic_id: mirror.topic_id,
                    recoveries: state.sections.recoveries.count,
                    done_us: None,
                    quarantined: BTreeMap::new(),
                    letters: BTreeMap::new(),
                    ..record
                });
            }
        }
        if !records.is_empty() {
            let known = BTreeSet::from_iter(
                state
                    .sections
                    .erasures
                    .all_after(0)
                    .map(|(_, it)| (it.token, it.topic_id)),
            );
            records.retain(|it| !known.contains(&(it.token, it.topic_id)));
        }
        for records in Vec::from_iter(in_pages(records, |record| record)) {
            let import = ImportErasures {
                records,
                forgotten_us: 0,
            };
            self.mirrors.control.mutate(import, &node_context()).await?;
        }
        self.erasures.there = Some(exported.revision);
        Ok(())
    }

    async fn repeat_erasures(
        &mut self,
        report: &MirrorReport,
        problems: &mut Vec<String>,
    ) -> Result<(), Failure> {
        let state = self.mirrors.node.controller();
        let known = &state.sections.erasures;
        if self.erasures.here == Some(known.revision) || !state.versions.is_on(LASTING_ERASURE) {
            return Ok(());
        }
        let mut due = BTreeMap::<u64, Vec<(u64, Vec<u64>)>>::new();
        for (id, record) in known
            .all_after(0)
            .filter(|(_, it)| it.done_us.is_none() && it.key.is_some())
        {
            due.entry(record.topic_id)
                .or_default()
                .push((id, record.ends));
        }
        let mut is_settled = true;
        for (name, mirror) in state.sections.mirrors.of_link(&self.link) {
            let Some((topic, mut own)) = state.topics.get(name).zip(due.remove(&mirror.topic_id))
            else {
                continue;
            };
            is_settled = false;
            if is_protected(&topic.settings) {
                problems.push(format!("topic {name:?} has protected=true, so it keeps messages that its source has erased"));
                continue;
            }
            let copied = Vec::from_iter(
                progress_of(&state, report, name).map(|one| one.map_or(0, |it| it.end)),
            );
            own.retain(|(_, ends)| {
                !mirror.follows() || ends.iter().zip(&copied).all(|(end, copied)| end <= copied)
            });
            if !own.is_empty() && state.erasures_in(topic.topic_id).next().is_none() {
                let ids = own.into_iter().map(|(id, _)| id).collect();
                let erasure = state.repetition(topic, ids, self.mirrors.clock.now_micros());
                self.mirrors
                    .control
                    .mutate(StartErasure { erasure, parent: 0 }, &node_context())
                    .await?;
            }
        }
        self.erasures.here = is_settled.then_some(known.revision);
        Ok(())
    }
}
