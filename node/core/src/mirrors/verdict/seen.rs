//! The findings from the last look of a link's task at the source. They live at the controller's leader, and reach the other nodes in
//! its report. Each node keeps a copy in memory, since the next leader may be unable to look.

use super::{
    Ask, Case, Code, Effect, Finding, Here, SOURCE_RULES, SourceFacts, Step, Subject, Verdict,
    source::without_mirror, unpromoted,
};
use crate::{
    CONTROLLER, forwarded,
    local::mirror_board::Seen,
    mirrors::{MirrorReport, Mirrors, groups::CopiedGroup, node_context, sync::SkippedTopics},
    routing::query::questions,
};
use imprint_mirror::{LogEnd, LogEnds, Survey};
use imprint_node_base::config::keys;
use imprint_node_state::{controller::ControllerState, retention::format};
use imprint_proto::v1;
use prost::Message;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// A broker that is down must not hold up the link's task.
const LOG_ENDS_TIMEOUT: Duration = Duration::from_secs(1);
const COPY_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Outlasts the timeouts with which a link's other work and a look find that the source is gone.
const MAY_TRAIL: Duration = Duration::from_secs(60);

/// A high watermark always trails a log that is written, and one answer can fail. So only what two rounds show counts.
pub(super) fn lasting(before: Option<&LogEnds>, now: &LogEnds) -> LogEnds {
    let topics = now.iter().filter_map(|(name, now)| {
        let before = before?.get(name)?;
        let least = |(index, now): (usize, &Option<LogEnd>)| match (before.get(index), now) {
            (Some(None), None) => None,
            (Some(Some(before)), Some(now)) => Some(LogEnd {
                offset: before.offset.min(now.offset),
                ..*now
            }),
            _ => Some(LogEnd::default()),
        };
        Some((name.clone(), now.iter().enumerate().map(least).collect()))
    });
    topics.collect()
}

pub(super) fn last_look(case: &Case<'_>) -> v1::SwitchVerdict {
    let notes = case.report.links.get(case.link);
    let seen = notes.and_then(|notes| v1::SwitchVerdict::decode(notes.seen.clone()).ok());
    seen.unwrap_or_default()
}

/// Whether periodic work that last succeeded at `done_us` has failed while the source still answered. What has changed since the source
/// was lost is part of the lag.
pub(super) fn has_stalled(case: &Case<'_>, here: &Here, done_us: u64) -> bool {
    let age = Duration::from_micros(here.now_us.saturating_sub(done_us));
    let seen = last_look(case).source_age_ms.map(Duration::from_millis);
    seen.is_some_and(|seen| age.saturating_sub(seen) > MAY_TRAIL.saturating_add(here.old_after))
}

/// Adds the findings of the last look. Returns how many it has omitted, and its age.
pub(super) fn recall(
    case: &Case<'_>,
    here: &Here,
    findings: &mut Vec<Finding>,
) -> (u32, Option<u64>) {
    let seen = last_look(case);
    let is_promoted = |topic: &String| {
        case.state
            .sections
            .mirrors
            .topics
            .get(topic)
            .is_some_and(|mirror| mirror.is_promoted())
    };
    let age = seen.source_age_ms.map(Duration::from_millis);
    let is_recent = age.is_some_and(|age| age <= here.old_after);
    let deleted = case
        .state
        .sections
        .mirrors
        .links
        .get(case.link)
        .map(|link| &link.deleted);
    // Only a recent look shows which of the mirrors that were deleted here the source still has.
    let holds = |one: &v1::SwitchFinding| {
        one.topics
            .iter()
            .all(|topic| case.names(topic) && !is_promoted(topic))
            && (one.code != Code::DeletedHere.name()
                || is_recent && deleted.is_some_and(|all| all.contains(&one.name)))
    };
    // A switch that has nothing left to do needs no flag.
    let is_due = |one: &v1::SwitchFinding| {
        !case.mirrors.is_empty() || case.ask.step().is_none() || one.stops.is_empty()
    };
    findings.extend(
        seen.findings
            .into_iter()
            .filter(holds)
            .filter(is_due)
            .map(Finding),
    );
    if is_recent || matches!(case.ask, Ask::Health) || case.mirrors.is_empty() {
        return (seen.omitted, seen.source_age_ms);
    }
    let deleted = deleted
        .into_iter()
        .flatten()
        .filter(|topic| case.names(topic));
    findings.extend(deleted.filter_map(|topic| without_mirror(case, topic)));
    let text = match age {
        None => "the controller's leader has not seen the source yet, so what only the source can tell is unknown".to_owned(),
        Some(age) => {
            let age = format::duration(age.as_secs().saturating_mul(1_000_000));
            format!("the source was last seen {age} ago, and what it has got since is unknown")
        }
    };
    let link = (Subject::Link, case.link);
    let unseen = Finding::new(Code::SourceUnseen, link, Effect::Unknown, text);
    findings.push(unseen.when(age.is_none(), |one| one.refuses(Step::Failover)));
    (seen.omitted, seen.source_age_ms)
}

impl Mirrors {
    /// Copies the last looks from the controller's leader, for as long as another node leads and there are links.
    pub(in crate::mirrors) async fn copy_last_looks(&self) {
        let mut states = self.node.controller.clone();
        let interval: Duration = self.node.settings.get(keys::MIRROR_INTERVAL);
        loop {
            let has_links = |state: &Arc<ControllerState>| !state.sections.mirrors.links.is_empty();
            let Ok(state) = states
                .wait_for(has_links)
                .await
                .map(|state| Arc::clone(&state))
            else {
                return;
            };
            let is_copied = Box::pin(self.copy_from_leader(&state)).await.is_some();
            sleep(if is_copied {
                interval
            } else {
                interval.min(COPY_AGAIN_AFTER)
            })
            .await;
        }
    }

    async fn copy_from_leader(&self, state: &ControllerState) -> Option<()> {
        let leader = self.node.replica(CONTROLLER)?.leader();
        let leader = leader.filter(|leader| *leader != self.node.node_id())?;
        let context = questions(&node_context());
        let report = self
            .router
            .query(leader, forwarded::mirror_report(&()), &context);
        let report = report.await.ok()?;
        for (name, notes) in report
            .links
            .into_iter()
            .filter(|(_, notes)| !notes.seen.is_empty())
        {
            let verdict = v1::SwitchVerdict::decode(notes.seen).ok();
            if let Some((link, verdict)) = state.sections.mirrors.links.get(&name).zip(verdict) {
                let copy = Seen {
                    link_id: link.first_producer_id,
                    at: Instant::now(),
                    verdict,
                    log_ends: LogEnds::new(),
                    source_ends: notes.source_ends,
                };
                self.node.mirrors.seen.lock().insert(name, copy);
            }
        }
        Some(())
    }

    /// Judges a survey of the link's task. A round that has not read the groups keeps the findings about them.
    pub(in crate::mirrors) async fn observe(
        &self,
        link: &str,
        (survey, skipped): (&Survey, &SkippedTopics),
        groups: Option<&[CopiedGroup]>,
    ) {
        let (at, state, report) = (
            Instant::now(),
            self.node.controller(),
            MirrorReport::default(),
        );
        let Some(record) = state.sections.mirrors.links.get(link) else {
            return;
        };
        let mirrors = unpromoted(&state, link);
        let log_ends = self
            .log_ends(link, &mirrors, LOG_ENDS_TIMEOUT)
            .await
            .unwrap_or_default();
        let schemas = Box::pin(self.schema_finding(link, &mirrors)).await;
        let new = survey
            .topics
            .keys()
            .filter(|topic| !state.sections.mirrors.topics.contains_key(*topic));
        let others = Vec::from_iter(skipped.keys().chain(new).cloned());
        let mut all = self.node.mirrors.seen.lock();
        let before = all.get(link);
        let source = SourceFacts {
            survey,
            others: &others,
            log_ends: &lasting(before.map(|seen| &seen.log_ends), &log_ends),
            groups: groups.unwrap_or_default(),
        };
        let case = Case::new(Ask::Status, &state, (link, &mirrors), &report);
        let findings = SOURCE_RULES.iter().flat_map(|rule| rule(&case, &source));
        let findings = findings.chain(schemas);
        let kept = before.into_iter().flat_map(|seen| &seen.verdict.findings);
        let kept = kept.filter(|one| {
            groups.is_none() && matches!(one.subject(), Subject::Group | Subject::Queue)
        });
        let findings = findings.map(|one| one.0).chain(kept.cloned()).collect();
        let verdict = Verdict::new(
            None,
            v1::SwitchVerdict {
                findings,
                ..Default::default()
            },
        )
        .to_wire();
        all.insert(
            link.to_owned(),
            Seen {
                link_id: record.first_producer_id,
                at,
                verdict,
                log_ends,
                source_ends: Default::default(),
            },
        );
    }
}
