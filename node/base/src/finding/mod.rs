//! What the product tells an operator: health's problems and warnings, and what a change or a switch would lose.
//!
//! Programs go by a finding's code. Its sentence is only for people.

mod switch;
mod table;

pub use imprint_proto::v1::{Finding, Party, Severity};
pub use switch::{Flag, refusal_of};
pub use table::Code;

use crate::support::{btree, figure};
use imprint_proto::v1::{Figure, NamedFigure, SwitchStep};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};
use xxhash_rust::xxh3::xxh3_64;

/// Subjects that a list names for one code. The last of them counts the rest.
const MAX_PER_CODE: usize = 20;

/// Where a code is reported.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Health(Severity, Party),
    /// A change is refused unless this is accepted.
    Risk {
        /// Kafka's calls cannot pass a flag. They go on only where Kafka does the same.
        kafka_goes_on: bool,
        /// What accepts it beside `--ignore`.
        accepted_by: &'static str,
    },
    /// A change goes on, and says so.
    Notice,
    /// Why a consumer group or a queue stands still.
    Standstill,
    /// With the steps that it can stop.
    Switch(&'static [(SwitchStep, Flag)]),
}

impl Code {
    /// `None` for a code of a later release.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }

    /// `text` names the subject too.
    pub fn about(self, subject: impl Display, text: impl Into<String>) -> Finding {
        let (severity, party) = match self.kind() {
            Kind::Health(severity, party) => (severity, party),
            Kind::Risk { .. } => (Severity::Risk, Party::Cluster),
            Kind::Notice => (Severity::Warning, Party::Cluster),
            Kind::Standstill => (Severity::Warning, Party::Client),
            Kind::Switch(_) => (Severity::Problem, Party::Cluster),
        };
        let found = Finding {
            code: self.name().to_owned(),
            subject: subject.to_string(),
            severity: severity.into(),
            party: party.into(),
            text: text.into(),
            remedy: self.remedy().to_owned(),
            ..Finding::default()
        };
        resting_on(found, "")
    }

    pub fn is_risk(self) -> bool {
        matches!(self.kind(), Kind::Risk { .. })
    }

    pub fn about_node(self, node: impl Display, text: impl Into<String>) -> Finding {
        self.about(format_args!("node {node}"), text)
    }

    pub fn about_topic(self, topic: &str, text: impl Into<String>) -> Finding {
        self.about(format_args!("topic {topic}"), text)
    }

    pub fn about_cluster(self, text: impl Into<String>) -> Finding {
        self.about("cluster", text)
    }

    pub fn is_of(self, finding: &Finding) -> bool {
        finding.code == self.name()
    }
}

/// Makes it another risk than one with the same code and subject. `basis` holds no amount, since those never stand still.
pub fn resting_on(mut finding: Finding, basis: &str) -> Finding {
    if finding.severity() == Severity::Risk {
        finding.digest =
            xxh3_64(format!("{:?}", [&finding.code, &finding.subject, basis]).as_bytes());
    }
    finding
}

pub fn with_figure(mut finding: Finding, name: &str, figure: Figure) -> Finding {
    finding.figures.push(NamedFigure {
        name: name.to_owned(),
        figure: Some(figure),
    });
    finding
}

/// Drops repeats, as from several nodes, and makes one finding of those with the same code and subject. Keeps the order.
pub fn grouped(all: impl IntoIterator<Item = Finding>) -> Vec<Finding> {
    let (mut groups, mut told) = (Vec::<Finding>::new(), BTreeSet::new());
    let mut places = BTreeMap::<(String, i32), Vec<usize>>::new();
    for one in all.into_iter().filter(|one| told.insert(one.text.clone())) {
        let of_code = places.entry((one.code.clone(), one.severity)).or_default();
        let equal = of_code
            .iter()
            .find(|at| groups[**at].subject == one.subject);
        match equal.or(of_code.get(MAX_PER_CODE - 1)) {
            Some(&at) => groups[at].more += 1 + one.more,
            None => {
                of_code.push(groups.len());
                groups.push(one);
            }
        }
    }
    groups
}

/// Its text, with the count of the others that it stands for.
pub fn sentence(finding: &Finding) -> String {
    match finding.more {
        0 => finding.text.clone(),
        more => format!("{} (and {more} more)", finding.text),
    }
}

pub fn sentences(all: &[Finding], severity: Severity) -> Vec<String> {
    let wanted = all.iter().filter(|one| one.severity() == severity);
    wanted.map(sentence).collect()
}

/// The findings of a reply, or else its sentences, which is all that a node before 0.1.10 sends.
pub fn or_sentences(
    findings: &[Finding],
    problems: &[String],
    warnings: &[String],
) -> Vec<Finding> {
    if !findings.is_empty() {
        return findings.to_vec();
    }
    let problems = problems.iter().map(|text| (Severity::Problem, text));
    let all = problems.chain(warnings.iter().map(|text| (Severity::Warning, text)));
    let all = all.map(|(severity, text)| Finding {
        severity: severity.into(),
        ..Code::NoCode.about(text, text)
    });
    all.collect()
}

/// Such as `problem`.
pub fn severity_name(severity: Severity) -> &'static str {
    match severity {
        Severity::Unspecified => "unknown",
        Severity::Problem => "problem",
        Severity::Warning => "warning",
        Severity::Risk => "risk",
    }
}

pub fn party_name(party: Party) -> &'static str {
    match party {
        Party::Unspecified | Party::Cluster => "cluster",
        Party::Client => "client",
    }
}

pub fn to_json(all: &[Finding]) -> Value {
    let value = |one: &Finding| {
        let figures = one.figures.iter();
        let figures = figures.map(|it| (&it.name, it.figure.map(figure::to_json)));
        json!({
            "code": one.code,
            "subject": one.subject,
            "severity": severity_name(one.severity()),
            "party": party_name(one.party()),
            "text": one.text,
            "remedy": one.remedy,
            "figures": btree::map(figures),
            "more": one.more,
        })
    };
    all.iter().map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_has_its_own_name() {
        let names = btree::set(Code::ALL.iter().map(|code| code.name()));
        assert_eq!(names.len(), Code::ALL.len());
    }

    #[test]
    fn equal_findings_are_one_line_and_no_code_hides_another() {
        let lagging =
            |node: usize, at| Code::ReplicaLagging.about_node(node, format!("{node}/{at}"));
        let equal = [lagging(1, 0), lagging(1, 1), lagging(1, 0), lagging(1, 2)];
        let many = (2..MAX_PER_CODE + 5).map(|node| lagging(node, 0));
        let last = Code::DiskLow.about_node(1, "low");
        let all = grouped(equal.into_iter().chain(many).chain([last]));
        let lines = sentences(&all, Severity::Problem);
        assert_eq!(lines[0], "1/0 (and 2 more)");
        assert_eq!(lines[MAX_PER_CODE - 1..], ["20/0 (and 4 more)", "low"]);
        assert_eq!(grouped([all.clone(), all.clone()].concat()), all);
    }
}
