//! What a switch now would lose, repeat, expose or leave behind, and the way on.
//!
//! [`judge`] is the only place that decides this. Status, health, the dry runs, a move, a promotion and a failover differ in the facts
//! that they bring, as a [`Case`], and in what they do with the [`Verdict`]. A rule is a plain function from a case to findings.
//!
//! Status, health and a failover never ask the source. They get the findings from the last look of the link's task, in [`seen`].

mod excess;
mod finding;
mod groups;
mod link;
mod needs;
mod offsets;
mod queues;
mod rights;
mod ruling;
mod seen;
mod settings;
mod source;
#[cfg(test)]
mod tests;
mod topics;
mod used;

pub(super) use finding::{Code, Effect, Finding, Step, Subject};
pub(super) use groups::{left_out, not_reached, running_here, unbegun_left_out, unbegun_queues};
pub(super) use ruling::Verdict;
pub(super) use source::{Look, SourceFacts, unchecked};

use super::{MirrorReport, Mirrors, groups::LocalGroups};
use crate::mirrors::link_view;
use imprint_node_base::finding::Flag;
use imprint_node_base::{config::keys, failure::Failure, request::CallContext};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{MirrorRecord, matches_any, topics::MirrorName},
};
use imprint_proto::v1;
use std::{collections::BTreeMap, time::Duration};

/// A failover must not wait long for a coordinator.
const HERE_TIMEOUT: Duration = Duration::from_secs(2);
/// A look at the source is old after so many of the link's intervals.
const OLD_AFTER_ROUNDS: u32 = 3;

type Rule = fn(&Case<'_>, &Here) -> Vec<Finding>;

/// The rules that need no look at the source. A step reports the first refusal.
const RULES: &[Rule] = &[
    topics::offsets_ahead,
    topics::stopped,
    settings::pending,
    settings::unprotected,
    topics::suspect,
    topics::refused_trim,
    topics::lag,
    topics::behind,
    groups::further_here,
    groups::own_positions,
    used::findings,
    offsets::awaited,
    offsets::not_stored,
    needs::unmet,
    link::problems,
    excess::readers_without_group,
    rights::findings,
];

/// The rules that need [`Case::source`]. The link's task runs them too, for the cases without one.
const SOURCE_RULES: &[fn(&Case<'_>, &SourceFacts<'_>) -> Vec<Finding>] = &[
    groups::at_source,
    queues::settings,
    source::unmirrored,
    source::new_partitions,
    source::hidden_records,
];

/// Who wants the verdict.
#[derive(Clone, Copy)]
pub(super) enum Ask<'a> {
    /// Gets only the problems, from what this node knows. It is asked often.
    Health,
    /// Gets all that the dry run of a failover would, so that nobody decides by less.
    Status,
    /// Gets only the records that the source does not show.
    Verify,
    Move(&'a v1::MoveGroupRequest),
    Promote(&'a v1::PromoteMirrorsRequest),
    Failover(&'a v1::FailOverMirrorsRequest),
}

/// The facts about one link.
#[derive(Clone, Copy)]
pub(super) struct Case<'a> {
    pub ask: Ask<'a>,
    /// A dry run of a move or a promotion.
    pub is_preview: bool,
    /// From before the look at the source.
    pub state: &'a ControllerState,
    pub link: &'a str,
    /// The mirrors in question, sorted. None is promoted.
    pub mirrors: &'a [MirrorName],
    pub report: &'a MirrorReport,
    /// A look at the source that was taken for this case.
    pub source: Option<SourceFacts<'a>>,
    /// What the step has met in its own work.
    pub found: &'a [Finding],
}

/// The facts about this cluster that are not in the controller's state. Health has only the time.
#[derive(Default)]
pub(super) struct Here {
    pub now_us: u64,
    pub old_after: Duration,
    pub requires_login: bool,
    /// The caller may not list all that a problem of the link could name.
    pub hides_problems: bool,
    /// The groups and queues that were moved or used here, if a rule needs them.
    pub own: Option<Result<Vec<v1::BackupGroup>, Failure>>,
    /// The groups and queues that no link's copy replaces, if a rule needs them.
    pub unfollowed: Option<Result<LocalGroups, Failure>>,
    /// For a failover and the status, those of them that have members or that the caller may not change, with the reason.
    pub held: BTreeMap<String, String>,
}

impl<'a> Ask<'a> {
    pub fn step(self) -> Option<Step> {
        match self {
            Self::Health | Self::Status | Self::Verify => None,
            Self::Move(_) => Some(Step::MoveGroup),
            Self::Promote(_) => Some(Step::Promote),
            Self::Failover(_) => Some(Step::Failover),
        }
    }

    fn selection(self) -> Option<&'a v1::MirrorSelection> {
        match self {
            Self::Promote(request) => request.mirrors.as_ref(),
            Self::Failover(request) => request.mirrors.as_ref(),
            _ => None,
        }
    }

    fn ignored(self) -> &'a [String] {
        match self {
            Self::Move(request) => &request.ignore,
            Self::Promote(request) => &request.ignore,
            Self::Failover(request) => &request.ignore,
            _ => &[],
        }
    }

    /// Whether a group is to keep its own positions here. One that stays at the source needs no others.
    fn keeps(self, group: &str) -> bool {
        match self {
            Self::Promote(request) => {
                matches_any(&request.keep_groups, group)
                    || matches_any(&request.abandon_groups, group)
            }
            Self::Failover(request) => matches_any(&request.keep_groups, group),
            _ => false,
        }
    }

    pub fn check(self) -> Result<(), Failure> {
        let known = self.step().map(Code::ignorable).unwrap_or_default();
        match self
            .ignored()
            .iter()
            .find(|code| !known.contains(&code.as_str()))
        {
            None => Ok(()),
            Some(code) => Err(Failure::invalid(
                "ignore",
                format!(
                    "{:?} is none of {}",
                    &code[..code.floor_char_boundary(100)],
                    known.join(", ")
                ),
            )),
        }
    }

    /// Whether the request has the flag that lets its step pass this stop.
    fn overrides(self, finding: &v1::SwitchFinding, stop: &v1::SwitchStop) -> bool {
        let flag = Code::named(&finding.code)
            .filter(|_| self.step() == Some(stop.step()) && !stop.flag.is_empty())
            .and_then(|code| code.flag(stop.step()));
        match (flag.unwrap_or(Flag::None), self) {
            (Flag::Ignore, _) => self.ignored().contains(&finding.code),
            (Flag::KeepGroup, _) => self.keeps(&finding.name),
            (Flag::AbandonGroup, Self::Promote(request)) => {
                matches_any(&request.abandon_groups, &finding.name)
            }
            (Flag::AbandonTopic, Self::Promote(request)) => {
                matches_any(&request.abandon_topics, &finding.name)
            }
            (Flag::AcceptAborted, Self::Promote(request)) => request.accept_aborted,
            (Flag::Overwrite, Self::Move(request)) => request.overwrite,
            (Flag::Force, Self::Failover(request)) => request.force,
            _ => false,
        }
    }
}

impl<'a> Case<'a> {
    pub fn new(
        ask: Ask<'a>,
        state: &'a ControllerState,
        (link, mirrors): (&'a str, &'a [MirrorName]),
        report: &'a MirrorReport,
    ) -> Self {
        Self {
            ask,
            is_preview: false,
            state,
            link,
            mirrors,
            report,
            source: None,
            found: &[],
        }
    }

    /// The mirrors in question with their records.
    pub fn records(&self) -> impl Iterator<Item = (&'a str, &'a MirrorRecord)> + use<'a> {
        let state = self.state;
        self.mirrors
            .iter()
            .filter_map(move |one| Some((one.name.as_str(), one.find(state).ok()?)))
    }

    /// Whether the request's patterns name a topic, which need not have a mirror.
    pub fn names(&self, topic: &str) -> bool {
        self.ask
            .selection()
            .is_none_or(|given| given.topics.is_empty() || matches_any(&given.topics, topic))
    }

    /// A move or a promotion that is carried out. It waits for the mirrors, and reads the source itself.
    pub fn is_under_way(&self) -> bool {
        matches!(self.ask, Ask::Move(_) | Ask::Promote(_)) && !self.is_preview
    }

    fn concerns(&self, finding: &v1::SwitchFinding) -> bool {
        let is_moved = || {
            let mut groups = self.source.iter().flat_map(|source| source.groups);
            matches!(finding.subject(), Subject::Group | Subject::Queue)
                && groups.any(|one| one.group.name == finding.name)
        };
        match self.ask {
            Ask::Health => finding.is_problem,
            Ask::Verify => {
                finding.code == Code::HiddenRecords.name()
                    || finding.effect() == Effect::Unknown && self.source.is_none()
            }
            Ask::Move(_) => {
                finding
                    .stops
                    .iter()
                    .any(|stop| stop.step() == Step::MoveGroup)
                    || is_moved()
                    || self.is_preview
                        && finding.effect() == Effect::Unknown
                        && finding.subject() == Subject::Link
            }
            // Topics that are named in full have their mirrors.
            ask if finding.code == Code::HiddenTopics.name() => {
                ask.selection().is_none_or(|given| {
                    given.topics.is_empty() || given.topics.iter().any(|one| one.contains('*'))
                })
            }
            _ => true,
        }
    }
}

fn judge(case: &Case<'_>, here: &Here) -> Verdict {
    let mut findings = Vec::from_iter(RULES.iter().flat_map(|rule| rule(case, here)));
    let (mut omitted, mut source_age_ms) = (0, None);
    match &case.source {
        Some(source) => {
            findings.extend(SOURCE_RULES.iter().flat_map(|rule| rule(case, source)));
            source_age_ms = Some(0);
        }
        None if matches!(case.ask, Ask::Verify | Ask::Move(_) | Ask::Promote(_)) => {}
        None => (omitted, source_age_ms) = seen::recall(case, here, &mut findings),
    }
    findings.extend_from_slice(case.found);
    let findings = findings.into_iter().map(|one| one.0);
    let mut findings = Vec::from_iter(findings.filter(|one| case.concerns(one)));
    for finding in &mut findings {
        for at in 0..finding.stops.len() {
            finding.stops[at].is_overridden = case.ask.overrides(finding, &finding.stops[at]);
        }
    }
    let has_loss = matches!(case.ask, Ask::Status | Ask::Failover(_)) && !case.mirrors.is_empty();
    let (lag, lag_age_ms) = has_loss.then(|| topics::loss(case, here)).unzip();
    Verdict::new(
        case.ask.step(),
        v1::SwitchVerdict {
            findings,
            omitted,
            source_age_ms,
            lag,
            lag_age_ms: lag_age_ms.flatten(),
        },
    )
}

/// The mirrors of a link that are not promoted.
pub(super) fn unpromoted(state: &ControllerState, link: &str) -> Vec<MirrorName> {
    let mirrors = state.sections.mirrors.of_link(link);
    mirrors
        .filter(|(_, mirror)| !mirror.is_promoted())
        .map(MirrorName::of)
        .collect()
}

/// The problems of all links, each with its link as the subject.
pub(crate) fn problems(
    state: &ControllerState,
    report: &MirrorReport,
    now_us: u64,
) -> Vec<v1::Finding> {
    let (here, mut all) = (
        Here {
            now_us,
            ..Here::default()
        },
        Vec::new(),
    );
    for link in state.sections.mirrors.links.keys() {
        let mirrors = unpromoted(state, link);
        let verdict = judge(
            &Case::new(Ask::Health, state, (link, &mirrors), report),
            &here,
        );
        all.extend(verdict.findings().iter().filter_map(|one| {
            let (code, text) = (Code::named(&one.code)?, link_view::sentence(one, None));
            Some(v1::Finding {
                remedy: one.way_on.clone(),
                ..code.about(format_args!("link {link}"), text)
            })
        }));
    }
    all
}

impl Mirrors {
    /// The verdict, as the caller may see it.
    pub(super) async fn verdict(&self, case: Case<'_>, caller: &CallContext) -> Verdict {
        let context = CallContext::node(match case.is_preview {
            true => caller.left() / 2,
            false => HERE_TIMEOUT.min(caller.left() / 4),
        });
        let interval: Duration = self.node.settings.get(keys::MIRROR_INTERVAL);
        let unfollowed = match used::needs_unfollowed(&case) {
            true => Some(Box::pin(self.unfollowed(&context)).await),
            false => None,
        };
        let here = Here {
            held: match (case.ask, &unfollowed) {
                (Ask::Failover(_), Some(Ok(used))) => {
                    Box::pin(self.held(&case, used, caller)).await
                }
                // Whoever reads the status may not be the one who fails over.
                (Ask::Status, Some(Ok(used))) => Box::pin(self.held(&case, used, &context)).await,
                _ => BTreeMap::new(),
            },
            unfollowed,
            own: match groups::needs_own_positions(&case) {
                true => Some(Box::pin(self.own_positions(&context)).await),
                false => None,
            },
            now_us: self.clock.now_micros(),
            requires_login: self.node.access.is_required(),
            hides_problems: !self.sees_all_of(case.link, (case.state, case.report), caller),
            old_after: interval.saturating_mul(OLD_AFTER_ROUNDS),
        };
        judge(&case, &here).seen_by(|right, resource| self.node.access.may(caller, right, resource))
    }
}
