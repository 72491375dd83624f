//! A verdict: its order and size, who sees what, and what it means for a step.

use super::{Code, Step, Subject};
use crate::mirrors::link_view::{sentence, stop_of};
use imprint_node_base::finding::refusal_of;
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
};
use imprint_proto::v1;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// The verdicts of as many links as there can be fit into one response.
const MAX_BYTES: usize = 32 << 10;

/// Refusals come first, then waits, then problems.
#[derive(Default)]
pub(in crate::mirrors) struct Verdict {
    step: Option<Step>,
    all: v1::SwitchVerdict,
}

impl Verdict {
    pub(super) fn new(step: Option<Step>, mut all: v1::SwitchVerdict) -> Self {
        all.findings.sort_by_key(|one| {
            let stop = stop_of(one, step.unwrap_or(Step::Promote));
            (
                stop.is_none(),
                stop.is_some_and(|stop| stop.waits),
                !one.is_problem,
            )
        });
        Self { step, all }
    }

    pub fn findings(&self) -> &[v1::SwitchFinding] {
        &self.all.findings
    }

    /// Leaves out what the caller may not list. A finding that stops the step still does, without its names.
    pub(super) fn seen_by(mut self, may: impl Fn(Right, Resource<'_>) -> bool) -> Self {
        let (step, before) = (self.step, self.all.findings.len());
        self.all.findings.retain_mut(|one| {
            let subject = match one.subject() {
                Subject::Group | Subject::Queue => Resource::Group(&one.name),
                Subject::Right => Resource::Users,
                _ => Resource::Cluster,
            };
            let topics = one.topics.iter().map(|topic| Resource::Topic(topic));
            if topics
                .chain([subject])
                .all(|resource| may(Right::Describe, resource))
                && (one.code != Code::QueueSettings.name() || may(Right::DescribeConfigs, subject))
            {
                return true;
            }
            one.text = format!(
                "something that you may not list has the finding {:?}",
                one.code
            );
            (one.name, one.topics, one.way_on) = Default::default();
            step.is_some_and(|step| stop_of(one, step).is_some())
        });
        self.all.omitted += (before - self.all.findings.len()) as u32;
        self
    }

    /// Fails if the step is refused. Otherwise returns what it has to wait for.
    pub fn ruling(&self) -> Result<Option<String>, Failure> {
        let stops = self.all.findings.iter();
        let mut stops = stops.filter_map(|one| Some((one, stop_of(one, self.step?)?)));
        let Some((first, stop)) = stops.next() else {
            return Ok(None);
        };
        let text = sentence(first, self.step);
        let reason = refusal_of(first, stop.step());
        match stops.filter(|(_, stop)| !stop.waits).count() {
            _ if stop.waits => Ok(Some(text)),
            0 => Err(reason.failure(text)),
            more => Err(reason.failure(format!("{text} (and {more} more, which --dry-run lists)"))),
        }
    }

    /// A response can get lost, and a repeated call no longer finds what a switch has left behind.
    pub fn log(&self) {
        for finding in self.to_wire().findings {
            tracing::warn!(finding = ?sentence(&finding, None), "switched in spite of a finding");
        }
    }

    /// A failover is judged by what is kept of the last look, so a finding of each code that stops one comes before the others.
    pub fn to_wire(&self) -> v1::SwitchVerdict {
        let (mut bytes, mut codes) = (0, BTreeSet::new());
        let all = self.all.findings.iter().enumerate();
        let (firsts, others): (Vec<_>, Vec<_>) = all.partition(|&(_, one)| {
            stop_of(one, Step::Failover).is_some() && codes.insert(&one.code)
        });
        let fitting = firsts.into_iter().chain(others).take_while(|(_, one)| {
            bytes += one.encoded_len();
            bytes <= MAX_BYTES
        });
        let findings = Vec::from_iter(BTreeMap::from_iter(fitting).into_values().cloned());
        v1::SwitchVerdict {
            omitted: self.all.omitted + (self.all.findings.len() - findings.len()) as u32,
            findings,
            source_age_ms: self.all.source_age_ms,
            lag: self.all.lag,
            lag_age_ms: self.all.lag_age_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Effect, Finding};
    use super::*;

    fn about(topic: &str) -> Finding {
        Finding::new(
            Code::Halted,
            (Subject::Topic, topic),
            Effect::Loses,
            format!("{topic} {}", "é".repeat(5000)),
        )
    }

    fn of(findings: impl IntoIterator<Item = Finding>) -> Verdict {
        let findings = findings.into_iter().map(|one| one.0).collect();
        Verdict::new(
            Some(Step::Promote),
            v1::SwitchVerdict {
                findings,
                ..Default::default()
            },
        )
    }

    #[test]
    fn a_refusal_behind_many_warnings_and_waits_fits_into_the_limit() {
        let others =
            (0..1000).map(|at| about("t").when(at % 2 == 0, |one| one.delays(Step::Promote)));
        let verdict = of(others.chain([about("last").refuses(Step::Promote)]));
        assert!(verdict.ruling().unwrap_err().message.starts_with("last"));
        let wire = verdict.to_wire();
        assert!(wire.encoded_len() <= MAX_BYTES + 100);
        assert_eq!(
            (
                wire.findings[0].name.as_str(),
                wire.findings.len() + wire.omitted as usize
            ),
            ("last", 1001)
        );
    }

    #[test]
    fn many_findings_do_not_hide_another_cause_from_a_failover() {
        let stop = |code| {
            let text = "é".repeat(500);
            Finding::new(code, (Subject::Topic, "t"), Effect::Loses, text).refuses(Step::Failover)
        };
        let many = (0..1000).map(|_| stop(Code::NotCopied));
        let wire = of(many.chain([stop(Code::Schemas)])).to_wire();
        assert!(wire.omitted > 0);
        assert_eq!(wire.findings.last().unwrap().code, Code::Schemas.name());
    }

    #[test]
    fn what_the_caller_may_not_list_still_refuses_without_its_name() {
        let group = Finding::new(
            Code::Members,
            (Subject::Group, "g"),
            Effect::Loses,
            "g reads secret".to_owned(),
        );
        let verdict = of([
            about("secret").refuses(Step::Promote),
            group.in_topic("secret"),
            about("open"),
        ])
        .seen_by(|_, resource| resource != Resource::Topic("secret"));
        let (refusal, wire) = (verdict.ruling().unwrap_err(), verdict.to_wire());
        assert!(!format!("{refusal:?} {wire:?}").contains("secret"));
        assert_eq!((wire.findings.len(), wire.omitted), (2, 1));
    }
}
