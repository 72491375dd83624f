//! What a call accepts, and what its change was found to do.
//!
//! Each entry says in its [`CallContext`] what its caller has accepted. Whoever judges the change passes the verdict to
//! [`CallContext::settle`], which is the one place that refuses a risk.

use crate::{
    failure::{Failure, Reason, Subreason},
    finding::{Code, Finding, Kind, Severity},
    request::CallContext,
};
use parking_lot::Mutex;
use std::sync::Arc;

/// One value that a change alters. It holds no secret, key or message.
#[derive(Debug, Clone, PartialEq)]
pub struct Edit {
    pub name: String,
    /// `None` where there is no such value.
    pub before: Option<String>,
    pub after: Option<String>,
}

/// What a change does.
#[derive(Debug, Clone, Default)]
pub struct Verdict {
    pub findings: Vec<Finding>,
    pub edits: Vec<Edit>,
    /// What stricter settings delete, now or later. Each completes "this deletes".
    pub deletes: Vec<String>,
    /// It takes access away, which holds on a node only once that has applied it.
    pub closes: bool,
}

impl Verdict {
    pub fn of(findings: impl IntoIterator<Item = Finding>) -> Self {
        Self {
            findings: findings.into_iter().collect(),
            ..Self::default()
        }
    }

    pub fn risks(&self) -> impl Iterator<Item = &Finding> {
        self.findings
            .iter()
            .filter(|one| one.severity() == Severity::Risk)
    }

    pub fn texts(&self) -> Vec<String> {
        Vec::from_iter(self.findings.iter().map(|one| one.text.clone()))
    }
}

/// What has come of a call so far.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    pub verdict: Verdict,
    /// The codes of the risks that were not accepted.
    pub refused: Vec<String>,
    /// The nodes that may not have applied it.
    pub unconfirmed: Vec<u64>,
    /// A revocation has found no such right.
    pub has_found_nothing: bool,
}

/// The part of a call's context that is about its change.
#[derive(Debug, Default)]
pub struct Change {
    accepted: Vec<Code>,
    /// The findings that a review has shown.
    reviewed: Option<Vec<Finding>>,
    /// `None` unless the call is judged.
    outcome: Option<Mutex<Outcome>>,
}

impl CallContext {
    fn changed(&self, edit: impl FnOnce(&mut Change)) -> Self {
        let mut change = self
            .change
            .as_deref()
            .map_or_else(Change::default, |outer| Change {
                accepted: outer.accepted.clone(),
                reviewed: outer.reviewed.clone(),
                outcome: None,
            });
        edit(&mut change);
        Self {
            change: Some(Arc::new(change)),
            ..self.clone()
        }
    }

    /// The same context, which also accepts every risk with one of these codes.
    pub fn accepting(&self, codes: impl IntoIterator<Item = Code>) -> Self {
        self.changed(|change| change.accepted.extend(codes))
    }

    /// The same for the risks that a review has shown. They take the place of what a request accepts by itself.
    pub fn as_reviewed(&self, shown: Vec<Finding>) -> Self {
        self.changed(|change| change.reviewed = Some(shown))
    }

    /// The context in which a request is judged, which accepts `codes` by its name or by its flags.
    pub fn judged(&self, codes: Vec<Code>) -> Self {
        self.changed(|change| {
            if change.reviewed.is_none() {
                change.accepted.extend(codes);
            }
            change.outcome = Some(Mutex::default());
        })
    }

    pub fn is_judged(&self) -> bool {
        self.outcome(|_| true)
    }

    pub fn accepts(&self, code: Code) -> bool {
        (self.is_kafka
            && matches!(
                code.kind(),
                Kind::Risk {
                    kafka_goes_on: true,
                    ..
                }
            ))
            || self
                .change
                .as_ref()
                .is_some_and(|it| it.accepted.contains(&code))
    }

    /// Whether the caller has accepted some risk with this code, by the code or in a review.
    pub fn has_consented_to(&self, code: Code) -> bool {
        let mut shown = self
            .change
            .iter()
            .flat_map(|it| it.reviewed.iter().flatten());
        self.accepts(code) || shown.any(|one| code.is_of(one))
    }

    pub fn accepts_risk(&self, risk: &Finding) -> bool {
        Code::named(&risk.code).is_some_and(|code| self.accepts(code))
    }

    /// Reads or changes what has come of the call. The default if it is not judged.
    pub fn outcome<T: Default>(&self, look: impl FnOnce(&mut Outcome) -> T) -> T {
        let outcome = self.change.as_ref().and_then(|it| it.outcome.as_ref());
        outcome.map_or_else(T::default, |outcome| look(&mut outcome.lock()))
    }

    pub fn verdict(&self) -> Verdict {
        self.outcome(|outcome| outcome.verdict.clone())
    }

    /// Records what the call is about to do, and refuses it unless each risk is accepted.
    pub fn settle(&self, verdict: Verdict) -> Result<(), Failure> {
        let reviewed = self.change.as_ref().and_then(|it| it.reviewed.as_ref());
        let open = Vec::from_iter(verdict.risks().filter(|risk| {
            !reviewed.is_some_and(|shown| shown.iter().any(|one| one.digest == risk.digest))
                && !self.accepts_risk(risk)
        }));
        let what = Vec::from_iter(open.iter().map(|risk| risk.text.as_str())).join(", and ");
        let result = match (open.first(), reviewed) {
            (None, _) => Ok(()),
            (Some(_), Some(_)) => Err(stale(&format!("a risk has come up: {what}"))),
            (Some(_), None) => {
                let mut ways = Vec::from_iter(open.iter().map(|risk| match risk.remedy.as_str() {
                    "" => format!("pass --ignore {}", risk.code),
                    remedy => remedy.to_owned(),
                }));
                ways.dedup();
                let message = format!("{what}. To accept that, {}", ways.join(", and "));
                Err(Subreason::ConfirmationRequired.failure(message))
            }
        };
        let refused = Vec::from_iter(open.iter().map(|risk| risk.code.clone()));
        self.outcome(|outcome| {
            outcome.refused.extend(refused);
            outcome.verdict.findings.extend(verdict.findings);
            outcome.verdict.edits.extend(verdict.edits);
            outcome.verdict.deletes.extend(verdict.deletes);
            outcome.verdict.closes |= verdict.closes;
        });
        result
    }

    /// Fails if the call has taken access away, and a node may not know. Kafka's clients expect success while a broker is down.
    pub fn check_confirmed(&self) -> Result<(), Failure> {
        let nodes = self.outcome(|outcome| {
            let nodes = outcome
                .unconfirmed
                .iter()
                .filter(|_| outcome.verdict.closes);
            Vec::from_iter(nodes.map(u64::to_string)).join(", ")
        });
        let made = match self.outcome(|outcome| outcome.has_found_nothing) {
            true => "no such right is stored, so check its spelling. If it was just revoked,",
            false => "the change is made, but",
        };
        match nodes.is_empty() || self.is_kafka {
            true => Ok(()),
            false => Err(Subreason::NodeUnconfirmed.failure(format!(
                "{made} node {nodes} has not confirmed it. If that node is running, it allows the former access until it \
                 hears from the others: reconnect or stop it"
            ))),
        }
    }
}

pub fn stale(what: &str) -> Failure {
    let message = format!("since the review, {what}. Nothing was changed; review it again");
    Failure::new(Reason::Stale, message)
}
