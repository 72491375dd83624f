//! Keeps erased messages out of restores. Backups carry the record of erased keys, and a restored topic opens only after the
//! erasures that its backup lacks were repeated there.

use super::Backups;
use imprint_node_base::{
    access::{Part, Right},
    change::Verdict,
    failure::{Failure, Subreason},
    finding::Code,
    request::CallContext,
    support::btree,
    version::LASTING_ERASURE,
};
use imprint_node_state::controller::{
    ControllerState, TopicRecord,
    erasures::{ErasurePhase, ErasureRecord, ImportErasures, StartErasure, in_pages},
};
use imprint_proto::{envelope, v1};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::timeout;

impl Backups<'_> {
    pub async fn export_erasures(
        &self,
        request: v1::ExportErasuresRequest,
        context: &CallContext,
    ) -> Result<v1::ExportErasuresResponse, Failure> {
        self.node.check_formed()?;
        let (state, filter) = (
            self.router.current_state(context).await?,
            self.filter(true, context),
        );
        let known = &state.sections.erasures;
        let mut response = v1::ExportErasuresResponse {
            // The caller's rights decide what it gets.
            revision: known.revision.wrapping_add(state.sections.users.revision),
            forgotten_us: known.forgotten_us,
            ..Default::default()
        };
        if request.known_revision != Some(response.revision)
            && state.versions.is_on(LASTING_ERASURE)
        {
            let records = known.all_after(request.after_id);
            let records = records.filter(|(_, it)| it.repeats.is_empty() && it.original.is_empty());
            let mut pages = in_pages(records, |(_, record)| record).peekable();
            let page = pages.next().unwrap_or_default();
            response.next_id = page
                .last()
                .filter(|_| pages.peek().is_some())
                .map_or(0, |(id, _)| *id);
            let may_read = |name: &str| filter.allows(Right::Read, Part::Topic(name));
            for (_, mut record) in page {
                // A mirror follows only those with a topic id. A recovery may have given their offsets to other messages.
                if record.recoveries != state.sections.recoveries.count
                    || matches!(state.erasure_phase(&record), ErasurePhase::Stopped(_))
                {
                    record.topic_id = 0;
                }
                record.letter_topics.retain(|name, _| may_read(name));
                record.letters.retain(|name, _| may_read(name));
                let allowed = match may_read(&record.topic) {
                    true => vec![record],
                    false => Vec::from_iter(
                        record
                            .letter_topics
                            .keys()
                            .map(|name| record.of_letters(name)),
                    ),
                };
                response
                    .records
                    .extend(allowed.iter().map(envelope::encode_checked));
            }
        }
        filter.finish(response)
    }

    pub async fn import_erasures(
        &self,
        request: v1::ImportErasuresRequest,
        context: &CallContext,
    ) -> Result<v1::ImportErasuresResponse, Failure> {
        let records = request.records.into_iter().map(envelope::decode_checked);
        let records: Result<Vec<ErasureRecord>, _> = records.collect();
        let records = records.map_err(|error| Failure::invalid("records", error.to_string()))?;
        // One topic's restore says nothing about the others.
        let forgotten_us = request.forgotten_us * u64::from(request.topic.is_empty());
        self.import(records, &request.topic, forgotten_us, context)
            .await?;
        Ok(v1::ImportErasuresResponse {})
    }

    /// With a `name`, the records become that topic's.
    async fn import(
        &self,
        mut records: Vec<ErasureRecord>,
        name: &str,
        forgotten_us: u64,
        context: &CallContext,
    ) -> Result<(), Failure> {
        for record in &mut records {
            (record.topic_id, record.quarantined, record.letters) = Default::default();
            if !name.is_empty() && name != record.topic {
                record.letter_topics.clear();
                record.original = std::mem::replace(&mut record.topic, name.to_owned());
            }
        }
        let mut pages = Vec::from_iter(in_pages(records, |record| record));
        pages.extend((pages.is_empty() && forgotten_us > 0).then(Vec::new));
        for records in pages {
            self.control
                .mutate(
                    ImportErasures {
                        records,
                        forgotten_us,
                    },
                    context,
                )
                .await?;
        }
        Ok(())
    }

    /// Gives a topic that is restored under another name the erasures of its original.
    pub(super) async fn copy_erasures(
        &self,
        (original, name): (&str, &str),
        context: &CallContext,
    ) -> Result<(), Failure> {
        let state = self.node.controller();
        let all = state
            .sections
            .erasures
            .all_after(0)
            .filter_map(|(_, record)| record.in_topic(original));
        let records = Vec::from_iter(
            all.filter(|it| original != name && it.key.is_some() && it.original.is_empty()),
        );
        self.import(records, name, 0, context).await
    }

    /// Refuses a backup from before an erasure that cannot be repeated in one of these topics, unless the caller accepts that.
    pub(super) fn check_erasures_known(
        &self,
        names: &BTreeSet<&str>,
        (backup_us, forgotten_us): (u64, u64),
        context: &CallContext,
    ) -> Result<(), Failure> {
        let state = self.node.controller();
        let known = &state.sections.erasures;
        let keyless = known
            .all_after(0)
            .map(|(_, it)| it)
            .filter(|it| it.is_keyless() && names.contains(it.topic.as_str()));
        let keyless = keyless.filter(|it| it.ended_us() > backup_us).map(|it| {
            let text = format!(
                "the backup is older than an erasure in topic {} that kept no record of its key",
                it.topic
            );
            (
                it.topic.clone(),
                Code::BringsBack.about_topic(&it.topic, text),
            )
        });
        let forgotten = (known.forgotten_us.max(forgotten_us) > backup_us).then(|| {
            Code::BringsBack
                .about_cluster("the backup is older than an erasure that is no longer on record")
        });
        context.settle(Verdict::of(
            btree::map(keyless).into_values().chain(forgotten),
        ))
    }

    /// Returns once the topics that `is_restored` have none of the erased messages. `done` has the tokens of the erasures that the
    /// backup reflects.
    pub(super) async fn repeat_erasures(
        &self,
        is_restored: impl Fn(&ControllerState, &TopicRecord) -> bool,
        is_due: impl Fn(&ErasureRecord) -> bool,
        done: &[u64],
        context: &CallContext,
    ) -> Result<(), Failure> {
        let done = btree::set(done.iter().copied());
        let (state, mut letters) = (self.router.current_state(context).await?, Vec::new());
        for (_, record) in state
            .sections
            .erasures
            .all_after(0)
            .filter(|(_, it)| !done.contains(&it.token))
        {
            let topics = record
                .letter_topics
                .keys()
                .filter_map(|name| state.topics.get(name));
            letters.extend(
                topics
                    .filter(|topic| is_restored(&state, topic))
                    .map(|topic| record.of_letters(&topic.name))
                    .filter(&is_due),
            );
        }
        self.import(letters, "", 0, context).await?;
        let state = self.router.current_state(context).await?;
        let (mut due, mut covered) = (
            BTreeMap::<u64, (&TopicRecord, BTreeSet<u64>)>::new(),
            BTreeSet::new(),
        );
        for (id, record) in state.sections.erasures.all_after(0) {
            let Some(topic) = state
                .topics
                .get(&record.topic)
                .filter(|topic| is_restored(&state, topic))
            else {
                continue;
            };
            if record.key.is_some() && is_due(&record) && !done.contains(&record.token) {
                due.entry(topic.topic_id)
                    .or_insert((topic, BTreeSet::new()))
                    .1
                    .insert(id);
            } else if record.topic_id == topic.topic_id
                && !matches!(state.erasure_phase(&record), ErasurePhase::Stopped(_))
            {
                covered.extend(record.repeats);
            }
        }
        for (topic, ids) in due.values().filter(|(_, ids)| !ids.is_subset(&covered)) {
            let erasure = state.repetition(topic, ids.clone(), self.clock.now_micros());
            self.control
                .mutate(StartErasure { erasure, parent: 0 }, context)
                .await?;
        }
        // The last command may not be applied here yet.
        self.router.catch_up_with_controller(context).await?;
        let (mut states, ids) = (
            self.node.controller.clone(),
            Vec::from_iter(due.into_keys()),
        );
        let runs =
            |state: &ControllerState| ids.iter().any(|id| state.erasures_in(*id).next().is_some());
        _ = timeout(context.left() / 2, states.wait_for(|state| !runs(state)))
            .await
            .is_ok();
        let state = self.node.controller();
        let mut running = state
            .running_erasures()
            .filter(|(_, it)| ids.contains(&it.topic_id));
        match running.next() {
            None => Ok(()),
            Some((_, erasure)) => Err(Subreason::ErasureRunning.failure(format!(
                "erased keys are being removed again; `{}` says what that waits for",
                imprint_node_base::support::suggest::suggest("topic erasures").arg(&erasure.topic)
            ))),
        }
    }

    /// Lets the restored queues drop the jobs that a repeated erasure has removed. They can read a topic only once it is open.
    pub(super) async fn pass_erased_jobs(
        &self,
        is_wanted: impl Fn(&TopicRecord) -> bool,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let state = self.router.current_state(context).await?;
        let repetitions = state
            .sections
            .erasures
            .all_after(0)
            .filter(|(_, it)| !it.repeats.is_empty());
        let ids = btree::set(repetitions.map(|(_, it)| it.topic_id));
        let erased = state
            .topics
            .values()
            .filter(|it| ids.contains(&it.topic_id) && is_wanted(it));
        for topic in Vec::from_iter(erased) {
            let passed = self
                .queues
                .pass_erased(topic, &CallContext::node(context.left() / 2))
                .await;
            passed.map_err(|failure| {
                let message = format!(
                    "topic {} is restored, but its queues keep erased jobs until `imprint group retry`: {}",
                    topic.name, failure.message
                );
                match failure.is_safe_to_retry() {
                    true => Subreason::ErasureRunning.failure(message),
                    false => failure.with_message(message),
                }
            })?;
        }
        Ok(())
    }
}
