//! Surveys a link's source, and creates and updates its mirrors.

use super::{
    Mirrors, contains_topic, node_context,
    sources::{SourceClient, unavailable},
    translate::{LocalLimits, Translated, translate},
};
use imprint_mirror::{
    Configs, RECREATED, SourceError, SourcePartition, SourceTopic, Survey, Wanted,
};
use imprint_node_base::{failure::Failure, file_limit, request::CallContext};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{
        Halt, LinkRecord, LinkSpec, MirrorRecord, matches_any, refused,
        topics::{MirrorName, SyncMirror},
    },
    settings::Settings,
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::Range, time::Duration};
use tokio::time::timeout_at;
use xxhash_rust::xxh3::xxh3_64;

const MAX_SKIPPED: usize = 1000;
/// Gives the source time to elect a leader.
const SURVEY_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// Stands among the skipped topics for those whose names the link's user may not learn.
pub(super) const HIDDEN_TOPICS: &str = "*";
const GONE: &str = "the topic was deleted at the source, or the link's user may not describe it";

pub(super) type SkippedTopics = BTreeMap<String, String>;
/// By partition, from the source's log start offset to its high watermark.
pub(super) type OffsetRanges = Vec<Range<u64>>;

#[derive(Default)]
pub(super) struct Synced {
    /// By topic, why it could not be created or updated.
    pub problems: BTreeMap<String, String>,
    /// By topic id, the changes of settings that were left out because they could delete records.
    pub withheld: BTreeMap<u64, Settings>,
}

/// A survey that has the offset ranges of some mirrors.
pub(super) struct Surveyed {
    pub survey: Survey,
    /// In the order of the mirrors.
    pub logs: Vec<OffsetRanges>,
    /// The source's other topics that the link's patterns name, unless they are promoted.
    pub others: Vec<String>,
}

impl Surveyed {
    /// The topics that a selection's patterns name besides the mirrors that it has found.
    pub fn unselected<'a>(&'a self, patterns: &'a [String]) -> impl Iterator<Item = &'a String> {
        self.others
            .iter()
            .filter(|topic| patterns.is_empty() || matches_any(patterns, topic))
    }
}

pub(super) fn not_mirrored_yet(topic: &str) -> String {
    format!("topic {topic:?} of the source has no mirror yet; see `imprint mirror status`")
}

/// By partition, where a new mirror of a link with a start time begins. A compacted topic is copied whole, or it would lose keys.
/// So is a topic that comes after the link's first checkpoint, whose new records may have old timestamps.
pub(super) async fn first_offsets(
    client: &SourceClient,
    LinkRecord {
        spec,
        checkpoint_us,
        ..
    }: &LinkRecord,
    (name, translated): (&str, &Translated),
    logs: &[Range<u64>],
    context: &CallContext,
) -> Result<Vec<u64>, Failure> {
    let found = match spec.from_ms > 0 && *checkpoint_us == 0 && translated.tombstone_ms.is_none() {
        true => with_deadline(context, client.source.offsets_at(name, spec.from_ms)).await?,
        false => Vec::new(),
    };
    let found = found.into_iter().chain(std::iter::repeat(0));
    Ok(Vec::from_iter(
        logs.iter()
            .zip(found)
            .map(|(log, first)| first.min(log.end).max(log.start)),
    ))
}

pub(super) fn digest_of(settings: &Settings) -> u64 {
    xxh3_64(format!("{settings:?}").as_bytes())
}

/// Ends a call to a source at the context's deadline.
pub(super) async fn with_deadline<T>(
    context: &CallContext,
    call: impl Future<Output = Result<T, SourceError>>,
) -> Result<T, Failure> {
    Ok(timeout_at(context.deadline, call)
        .await
        .map_err(|_| unavailable("it has not answered in time"))??)
}

/// Surveys the wanted topics. One of `mirrors` that the source hides is not gone, so it is added without offsets.
async fn survey_with_hidden(
    client: &SourceClient,
    wanted: Wanted<'_>,
    mirrors: Vec<(&String, &MirrorRecord)>,
) -> Result<Survey, SourceError> {
    let mut survey = client.source.survey(wanted).await?;
    let mut missing = mirrors;
    missing.retain(|(name, _)| !survey.topics.contains_key(*name));
    if !missing.is_empty() && survey.hidden_count != Some(0) {
        let names = Vec::from_iter(missing.iter().map(|(name, _)| name.as_str()));
        let hidden = client.source.hidden(&names).await?;
        for (name, mirror) in missing
            .into_iter()
            .filter(|(name, _)| hidden.contains(*name))
        {
            survey.add_hidden(name, mirror.partitions.len());
        }
    }
    Ok(survey)
}

/// What became of the source's topic when its mirror halted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HaltKind {
    Gone,
    Recreated,
    /// The topic is still there.
    Other,
}

impl HaltKind {
    /// Every release stores only the reason, so its words are a format.
    pub fn of(halt: &Halt) -> Self {
        match &*halt.reason {
            GONE => Self::Gone,
            reason if reason.contains(RECREATED) => Self::Recreated,
            _ => Self::Other,
        }
    }
}

/// Why a link does not copy a topic that its patterns match.
pub(super) fn why_skipped(
    state: &ControllerState,
    (name, link): (&str, &LinkRecord),
    topic: &str,
) -> Option<String> {
    state.why_not_mirrored(name, link, topic).or_else(|| {
        may_expose(state, (name, link), topic).then(|| {
            "the link has switched and follows no rights, so the topic's denials may be missing here; `imprint mirror add` copies it anyway".to_owned()
        })
    })
}

/// A link from an Imprint with logins may have followed its rights. The switch ends that, so a later topic waits for
/// [`Mirrors::copy_added`]. A name among the link's patterns is no consent, since it may be from before the switch.
fn may_expose(state: &ControllerState, (name, link): (&str, &LinkRecord), topic: &str) -> bool {
    let (source, mirrors) = (&link.spec.source, &state.sections.mirrors);
    let is_named = |topic: &str| link.spec.topics.iter().any(|one| one == topic);
    // Only Imprint's topic ids are numbers.
    let is_from_imprint = |mirror: &MirrorRecord| mirror.source_id.parse::<u64>().is_ok();
    !source.file.is_empty()
        && !source.allow_open
        && !mirrors.topics.contains_key(topic)
        && state
            .following(link.first_producer_id)
            .is_none_or(|one| one.spec.is_default)
        && mirrors
            .of_link(name)
            .all(|(other, one)| one.is_promoted() || is_named(other.as_str()))
        && mirrors
            .of_link(name)
            .any(|(_, one)| one.is_promoted() && is_from_imprint(one))
}

/// The topics that a link copies or would copy, and the others that its patterns match.
pub(super) async fn survey_link(
    client: &SourceClient,
    state: &ControllerState,
    (name, link): (&str, &LinkRecord),
    context: &CallContext,
) -> Result<(Survey, SkippedTopics), Failure> {
    let skipped = Mutex::new(SkippedTopics::new());
    let wanted = |topic: &str| {
        let Some(why) = link
            .spec
            .matches(topic)
            .then(|| why_skipped(state, (name, link), topic))
        else {
            return false;
        };
        let (is_wanted, mut skipped) = (why.is_none(), skipped.lock());
        let shown = topic[..topic.floor_char_boundary(256)].to_owned();
        let why = why.filter(|_| skipped.len() < MAX_SKIPPED);
        skipped.extend(why.map(|why| (shown, why)));
        is_wanted
    };
    let following = Vec::from_iter(
        state
            .sections
            .mirrors
            .of_link(name)
            .filter(|(_, mirror)| mirror.follows()),
    );
    let survey = with_deadline(context, survey_with_hidden(client, &wanted, following)).await?;
    let mut skipped = skipped.into_inner();
    if survey.hidden_count > Some(survey.hidden.len()) {
        let why = "an ACL hides topics from the link's user, and those that match are not copied";
        skipped.insert(HIDDEN_TOPICS.to_owned(), why.to_owned());
    }
    Ok((survey, skipped))
}

/// A mirror's topic in a survey. Fails if the topic is gone, or its id or the cluster's has changed.
pub(super) fn source_of<'a>(
    survey: &'a Survey,
    spec: &LinkSpec,
    (name, mirror): (&String, &MirrorRecord),
) -> Result<&'a SourceTopic, SourceError> {
    let topic = survey.topics.get(name);
    let known = SourcePartition {
        cluster_id: spec.cluster_id.clone(),
        topic: name.clone(),
        topic_id: mirror.source_id.clone(),
        index: 0,
    };
    known.check_ids(&survey.cluster_id, topic.map_or("", |topic| &topic.id))?;
    topic.ok_or_else(|| SourceError(GONE.to_owned()))
}

/// The offset ranges of a mirror's source. Fails unless every partition's is known.
pub(super) fn logs_of(
    survey: &Survey,
    spec: &LinkSpec,
    (name, mirror): (&String, &MirrorRecord),
) -> Result<OffsetRanges, Failure> {
    let topic = source_of(survey, spec, (name, mirror))
        .map_err(|error| refused(format!("topic {name:?}: {error}")))?;
    if survey.hidden.contains(name) {
        return Err(refused(format!(
            "the link's user may not describe topic {name:?} at the source: allow that, or delete the mirror or fail it over"
        )));
    }
    let (there, here) = (topic.logs.len(), mirror.partitions.len());
    if there != here {
        return Err(unavailable(format!(
            "topic {name:?} has {there} partitions there, and {here} here so far"
        )));
    }
    let log = |(index, log): (usize, &Option<_>)| {
        log.clone()
            .ok_or_else(|| unavailable(format!("no leader of {name}/{index} has answered")))
    };
    topic.logs.iter().enumerate().map(log).collect()
}

impl Mirrors {
    /// Surveys these mirrors of one link. Retries for half of the call's remaining time.
    pub(super) async fn survey_mirrors(
        &self,
        link: &str,
        mirrors: &[MirrorName],
        context: &CallContext,
    ) -> Result<Surveyed, Failure> {
        let retry_window = context.within(context.left() / 2);
        loop {
            let state = self.node.controller();
            let record = state.sections.mirrors.link(link)?;
            let (spec, others) = (&record.spec, Mutex::new(Vec::new()));
            let client = self.client_of(link, &spec.source).await?;
            let wanted = |topic: &str| {
                let is_wanted = contains_topic(mirrors, topic);
                let known = state.sections.mirrors.topics.get(topic);
                let is_promoted = known.is_some_and(|one| one.link == link && one.is_promoted());
                if !is_wanted && !is_promoted && spec.matches(topic) {
                    others.lock().push(topic.to_owned());
                }
                is_wanted
            };
            let known = Vec::from_iter(
                mirrors
                    .iter()
                    .filter_map(|one| Some((&one.name, one.find(&state).ok()?))),
            );
            let survey = with_deadline(context, survey_with_hidden(&client, &wanted, known)).await;
            // Offsets that the caller has read by now lack those in a hidden topic, so a later survey must not pass.
            let may_retry = !survey.as_ref().is_ok_and(|one| !one.hidden.is_empty());
            let logs = survey.and_then(|survey| {
                let logs = mirrors
                    .iter()
                    .map(|one| logs_of(&survey, spec, (&one.name, one.find(&state)?)))
                    .collect::<Result<_, _>>()?;
                let others = std::mem::take(&mut *others.lock());
                Ok(Surveyed {
                    survey,
                    logs,
                    others,
                })
            });
            match logs {
                Err(_) if may_retry && retry_window.left() > SURVEY_AGAIN_AFTER => {
                    tokio::time::sleep(SURVEY_AGAIN_AFTER).await
                }
                logs => return logs,
            }
        }
    }

    /// Creates the mirrors of the topics that a user has just added by their full names, where the link would not by itself.
    pub(super) async fn copy_added(
        &self,
        link: &str,
        names: &[String],
        context: &CallContext,
    ) -> Result<(), Failure> {
        let state = self.fresh_state(context).await?;
        let record = state.sections.mirrors.link(link)?;
        let waits = |topic: &str| {
            names.iter().any(|name| name == topic)
                && state.why_not_mirrored(link, record, topic).is_none()
                && may_expose(&state, (link, record), topic)
        };
        if !names.iter().any(|name| waits(name)) {
            return Ok(());
        }
        let client = self.client_of(link, &record.spec.source).await?;
        let (at_us, context) = (self.clock.now_micros(), context.within(context.left() / 2));
        let survey = with_deadline(&context, client.source.survey(&waits)).await?;
        let synced = self.sync(link, &survey, at_us).await;
        let is_missing = |name: &&String| {
            !name.contains('*') && waits(name) && !survey.topics.contains_key(*name)
        };
        let missing = names.iter().filter(is_missing).map(|name| {
            format!("the source does not show topic {name:?}, and a link that has switched copies no topic by itself: add it again once it is there")
        });
        let mut problems = synced.problems.into_values().chain(missing);
        problems
            .next()
            .map_or(Ok(()), |problem| Err(refused(problem)))
    }

    pub(super) fn translate(&self, configs: &Configs) -> Translated {
        let state = self.node.controller();
        let (segment_bytes, max_batch_bytes) = (
            self.node.segment_bytes(),
            self.node.batch_sizes().ceiling.bytes,
        );
        translate(
            configs,
            &LocalLimits {
                segment_bytes,
                max_batch_bytes,
                is_on: &|feature| state.versions.is_on(feature),
            },
        )
    }

    pub(super) fn replication_of(&self, spec: &LinkSpec) -> u64 {
        match spec.replication {
            0 => self.node.controller().default_replication() as u64,
            given => given.into(),
        }
    }

    /// `at_us` is from before the survey.
    pub(super) async fn sync(&self, link: &str, survey: &Survey, at_us: u64) -> Synced {
        let mut synced = Synced::default();
        for (name, topic) in &survey.topics {
            let sync = self.sync_topic(link, survey, (name, topic), at_us, &mut synced.withheld);
            if let Err(failure) = sync.await {
                synced.problems.insert(
                    name.clone(),
                    format!(
                        "topic {name:?} can't follow the source: {}",
                        failure.message
                    ),
                );
                if failure.is_safe_to_retry() {
                    break;
                }
            }
        }
        synced
    }

    async fn sync_topic(
        &self,
        link: &str,
        survey: &Survey,
        (name, topic): (&String, &SourceTopic),
        at_us: u64,
        withheld: &mut BTreeMap<u64, Settings>,
    ) -> Result<(), Failure> {
        let state = self.node.controller();
        let (spec, mirror) = (
            &state.sections.mirrors.link(link)?.spec,
            state.sections.mirrors.topics.get(name),
        );
        if survey.cluster_id != spec.cluster_id
            || survey.hidden.contains(name)
            || mirror.is_some_and(|mirror| {
                !mirror.follows() || source_of(survey, spec, (name, mirror)).is_err()
            })
        {
            return Ok(());
        }
        let configs = topic
            .configs
            .as_ref()
            .ok_or_else(|| refused("the source has not told its configs"))?;
        let mut translated = self.translate(configs);
        let (known, settings_digest) = (
            mirror.map_or(0, |mirror| mirror.partitions.len()),
            digest_of(&translated.settings),
        );
        let mut is_current = false;
        if let Some(mirror) = mirror {
            let name = MirrorName::of((name, mirror));
            let changes = state.withhold_settings(&name, &mut translated.settings);
            is_current = mirror.settings_digest == settings_digest && !changes.is_due;
            if !changes.withheld.is_empty() {
                withheld.insert(mirror.topic_id, changes.withheld);
            }
        }
        let new = topic.logs.len().saturating_sub(known) as u64;
        if new == 0 && is_current {
            return Ok(());
        }
        let log = |(index, log): (usize, &Option<Range<u64>>)| match log {
            Some(log) => Ok(log.clone()),
            None if index < known => Ok(0..0),
            None => Err(refused(format!(
                "no leader of partition {index} has answered"
            ))),
        };
        let logs: OffsetRanges = topic
            .logs
            .iter()
            .enumerate()
            .map(log)
            .collect::<Result<_, _>>()?;
        let starts = match mirror {
            Some(_) => logs.iter().map(|log| log.start).collect(),
            None => {
                let client = self.client_of(link, &spec.source).await?;
                first_offsets(
                    &client,
                    state.sections.mirrors.link(link)?,
                    (name, &translated),
                    &logs,
                    &node_context(),
                )
                .await?
            }
        };
        let context = node_context();
        if new > 0 {
            self.control.wait_all_registered(&context).await?;
            // Nodes that run out of file descriptors would stop once the partitions are written to. This node's limit stands for all.
            let replicas_per_node =
                new * self.replication_of(spec) / state.placeable_nodes().len().max(1) as u64;
            file_limit::check_replicas(
                state.replica_count(self.node.node_id()) as u64 + replicas_per_node,
            )
            .map_err(|error| refused(error.to_string()))?;
        }
        let (link, name, source_id) = (link.to_owned(), name.clone(), topic.id.clone());
        let sync = SyncMirror {
            link,
            name,
            source_id,
            starts,
            epoch: topic.epoch,
            settings: translated.settings,
            settings_digest,
            tombstone_ms: translated.tombstone_ms,
            at_us,
        };
        self.control.mutate(sync, &context).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reasons_that_releases_have_stored_keep_their_kinds() {
        for (reason, kind) in [
            (
                "the topic was deleted at the source, or the link's user may not describe it",
                HaltKind::Gone,
            ),
            (
                "the topic was deleted and created again at the source: its id is 7, not 3",
                HaltKind::Recreated,
            ),
            ("the source's log has diverged", HaltKind::Other),
        ] {
            let halt = Halt {
                reason: reason.to_owned(),
                is_final: false,
            };
            assert_eq!(HaltKind::of(&halt), kind);
        }
    }
}
