//! The rules about the source's topics.

use super::{Case, Code, Effect, Finding, Step, Subject};
use crate::mirrors::{
    Mirrors,
    checkpoint::EndOffsets,
    contains_topic,
    groups::CopiedGroup,
    switch::{ends_of, first_difference},
    sync::{HIDDEN_TOPICS, Surveyed, digest_of, not_mirrored_yet, source_of, why_skipped},
};
use imprint_mirror::{LogEnd, LogEnds, Survey};
use imprint_node_base::{failure::Failure, request::CallContext, support::suggest::suggest};
use imprint_node_state::controller::mirrors::topics::MirrorName;
use imprint_raft::planted::Bug;
use std::{cmp::Ordering, time::Duration};

/// A survey waits for leaders, so a log's end that was unknown before it may be told after it.
const MAX_LOOKS: u32 = 3;

/// What the source has told.
#[derive(Clone, Copy)]
pub(in crate::mirrors) struct SourceFacts<'a> {
    pub survey: &'a Survey,
    /// The topics that the link's patterns name, and that are neither in question nor promoted.
    pub others: &'a [String],
    /// From before the survey, so that a high watermark that follows its log's end has reached these.
    pub log_ends: &'a LogEnds,
    pub groups: &'a [CopiedGroup],
}

/// A step's own look at the source's topics.
pub(in crate::mirrors) struct Look {
    pub surveyed: Surveyed,
    log_ends: LogEnds,
}

impl Look {
    /// For a move, which leaves no records behind.
    pub fn without_log_ends(surveyed: Surveyed) -> Self {
        Self {
            surveyed,
            log_ends: LogEnds::new(),
        }
    }

    pub fn facts<'a>(&'a self, groups: &'a [CopiedGroup]) -> Option<SourceFacts<'a>> {
        Some(SourceFacts {
            survey: &self.surveyed.survey,
            others: &self.surveyed.others,
            log_ends: &self.log_ends,
            groups,
        })
    }
}

/// A look at the source has failed.
pub(in crate::mirrors) fn unchecked(link: &str, failure: &Failure) -> Finding {
    let text = format!("the source could not be checked: {}", failure.message);
    Finding::new(
        Code::SourceUnseen,
        (Subject::Link, link),
        Effect::Unknown,
        text,
    )
}

/// A link that has a mirror for each of its names wants no other topic.
pub(super) fn wants_more(case: &Case<'_>) -> bool {
    let mirrors = &case.state.sections.mirrors;
    let link = mirrors.links.get(case.link);
    let mut patterns = link.into_iter().flat_map(|link| &link.spec.topics);
    patterns.any(|one| !mirrors.topics.contains_key(one))
}

/// The topics that the request names at the source, and that have no mirror.
pub(super) fn unmirrored(case: &Case<'_>, source: &SourceFacts<'_>) -> Vec<Finding> {
    let named = source.others.iter().filter(|topic| {
        *topic != HIDDEN_TOPICS && case.names(topic) && !contains_topic(case.mirrors, topic)
    });
    let hidden = (wants_more(case) && source.survey.hidden_count > Some(source.survey.hidden.len())).then(|| {
        let text = "an ACL at the source hides topics from the link's user, and those that match stay behind";
        Finding::new(Code::HiddenTopics, (Subject::Link, case.link), Effect::Unknown, text.to_owned())
            .when(!case.mirrors.is_empty(), |one| one.refuses(Step::Promote).refuses(Step::Failover))
    });
    named
        .filter_map(|topic| without_mirror(case, topic))
        .chain(hidden)
        .collect()
}

/// The source's partitions that a mirror lacks, as when its tenant refuses them. A promotion's own survey fails on these.
pub(super) fn new_partitions(case: &Case<'_>, source: &SourceFacts<'_>) -> Vec<Finding> {
    let findings = case.mirrors.iter().filter_map(|one| {
        let (name, mirror) = (&one.name, one.find(case.state).ok()?);
        let link = case.state.sections.mirrors.links.get(case.link)?;
        let topic = source_of(source.survey, &link.spec, (name, mirror)).ok()?;
        let (first, last) = (mirror.partitions.len(), topic.logs.len().checked_sub(1)?);
        let which = match first.cmp(&last) {
            Ordering::Less => format!("partitions {name}/{first} to {name}/{last}"),
            Ordering::Equal => format!("partition {name}/{first}"),
            Ordering::Greater => return None,
        };
        let text = format!("the mirror lacks the source's {which}, which would stay behind; see `imprint mirror status`");
        let finding = Finding::new(Code::NoMirrorYet, (Subject::Topic, name), Effect::LeavesBehind, text);
        Some(finding.refuses(Step::Failover))
    });
    findings.collect()
}

pub(super) fn without_mirror(case: &Case<'_>, topic: &str) -> Option<Finding> {
    let link = case.state.sections.mirrors.links.get(case.link)?;
    let about =
        |code, text| Finding::new(code, (Subject::Topic, topic), Effect::LeavesBehind, text);
    if link.deleted.contains(topic) {
        let text = format!(
            "topic {topic:?} stays behind at the source, since its mirror was deleted here"
        );
        return Some(about(Code::DeletedHere, text).way_on(format!(
            "`{}` copies it again",
            suggest("mirror add").arg(case.link).arg(topic)
        )));
    }
    match why_skipped(case.state, (case.link, link), topic) {
        _ if link.why_excluded(topic).is_some() => None,
        Some(why) => Some(
            about(
                Code::NotCopied,
                format!("topic {topic:?} of the source is not copied: {why}"),
            )
            .refuses(Step::Promote)
            .refuses(Step::Failover),
        ),
        None => Some(
            about(Code::NoMirrorYet, not_mirrored_yet(topic))
                .delays(Step::Promote)
                .refuses(Step::Failover),
        ),
    }
}

/// Kafka acknowledges a write with `acks=1` at once, but shows it only when enough replicas have it. Names the first such partition of
/// each topic.
pub(super) fn hidden_records(case: &Case<'_>, source: &SourceFacts<'_>) -> Vec<Finding> {
    let topics = source.log_ends.iter();
    let topics = topics.filter(|(name, _)| {
        contains_topic(case.mirrors, name) && !Bug::MirrorTrustsHighWatermark.is_planted()
    });
    let findings = topics.filter_map(|(name, ends)| {
        let about = |effect, text| Finding::new(Code::HiddenRecords, (Subject::Topic, name), effect, text);
        let mut logs = source.survey.topics.get(name)?.logs.iter().enumerate();
        logs.find_map(|(index, log)| {
            let shown = log.as_ref()?.end;
            let Some(LogEnd { offset, replicas, in_sync }) = ends.get(index).copied().flatten() else {
                let text = format!("the source has not told where its log of {name}/{index} ends, so it may hold records that it does not show");
                return Some(about(Effect::Unknown, text).way_on("try again").refuses(Step::Promote));
            };
            let count = offset.checked_sub(shown).filter(|count| *count > 0)?;
            let text = format!(
                "the source holds {count} record(s) of {name}/{index} from offset {shown} that it does not show yet, with {in_sync} of {replicas} replicas in sync"
            );
            let finding = about(Effect::Loses, text).way_on("bring its replicas back, or lower min.insync.replicas there");
            Some(finding.delays(Step::Promote).refuses(Step::Failover).in_health())
        })
    });
    findings.collect()
}

impl Mirrors {
    /// A partition whose end is not told in time is unknown.
    pub(super) async fn log_ends(
        &self,
        link: &str,
        mirrors: &[MirrorName],
        within: Duration,
    ) -> Result<LogEnds, Failure> {
        let state = self.node.controller();
        let client = self
            .client_of(link, &state.sections.mirrors.link(link)?.spec.source)
            .await?;
        let topics = Vec::from_iter(mirrors.iter().map(|one| one.name.as_str()));
        Ok(client.source.log_ends(&topics, within).await)
    }

    pub(in crate::mirrors) async fn look(
        &self,
        link: &str,
        mirrors: &[MirrorName],
        context: &CallContext,
    ) -> Result<Look, Failure> {
        let mut looks = 1;
        loop {
            let log_ends = self.log_ends(link, mirrors, context.left() / 4).await?;
            let surveyed = self.survey_mirrors(link, mirrors, context).await?;
            let is_told = |(name, ends): (&String, &Vec<Option<LogEnd>>)| {
                ends.iter().flatten().count() >= surveyed.survey.topics[name].logs.len()
            };
            if looks == MAX_LOOKS || log_ends.iter().all(is_told) {
                return Ok(Look { surveyed, log_ends });
            }
            looks += 1;
        }
    }

    /// How the source differs from mirrors that have these digests of its settings, and that were verified up to `ends`.
    pub(in crate::mirrors) fn source_changes(
        &self,
        (mirrors, digests): (&[MirrorName], &[u64]),
        ends: Option<&EndOffsets>,
        Look { surveyed, .. }: &Look,
    ) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (MirrorName { name, .. }, digest) in mirrors.iter().zip(digests) {
            let (effect, text) = match &surveyed.survey.topics[name].configs {
                None => (
                    Effect::Unknown,
                    format!(
                        "the source has not told the configs of {name}, which needs DescribeConfigs"
                    ),
                ),
                Some(configs) if digest_of(&self.translate(configs).settings) == *digest => {
                    continue;
                }
                Some(_) => (
                    Effect::LeavesBehind,
                    format!("the source's latest configs of {name} are not copied yet"),
                ),
            };
            findings.push(Finding::new(
                Code::Configs,
                (Subject::Setting, name),
                effect,
                text,
            ));
        }
        let grown = ends.and_then(|ends| first_difference(ends, &ends_of(mirrors, &surveyed.logs)));
        if let Some((topic, index)) = grown.filter(|_| !Bug::MirrorPromotedEarly.is_planted()) {
            let text = format!("{topic}/{index} is still written at the source");
            findings.push(
                Finding::new(
                    Code::StillWritten,
                    (Subject::Topic, &topic),
                    Effect::Loses,
                    text,
                )
                .way_on("stop its producers"),
            );
        }
        findings
            .into_iter()
            .map(|one| one.delays(Step::Promote))
            .collect()
    }
}
