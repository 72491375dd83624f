//! Takes a comparison's steps in order on a copy of the state, and judges each by the difference that it makes there.

use super::{Comparison, Draft, kind_of, step::request_of};
use crate::{ask_each, changes, difference::Difference};
use imprint_node_base::{
    change::Verdict,
    failure::{Failure, Subreason},
    finding::{Code, Finding, Severity},
    support::suggest::suggest,
};
use imprint_node_state::controller::ControllerState;
use imprint_proto::v1::{FileDifference, FileEffect, FileSection, file_step::Kind};

/// Their checks ask other nodes, and each needs its own copy of the state.
const STEPS_AT_A_TIME: usize = 16;

/// The state after the steps so far, and their differences.
pub(super) struct Rehearsal {
    pub state: ControllerState,
    pub differences: Vec<FileDifference>,
}

impl Comparison<'_> {
    /// Adds differences that do not depend on one another's risks. A step that cannot be taken becomes a problem.
    pub(super) async fn rehearse(&self, so_far: &mut Rehearsal, mut next: Vec<FileDifference>) {
        for window in next.chunks_mut(STEPS_AT_A_TIME) {
            let mut states = vec![so_far.state.clone()];
            for (at, one) in window.iter_mut().enumerate() {
                let after = self.after(&states[at], one);
                states.push(after);
            }
            let verdicts = states
                .windows(2)
                .map(|pair| changes::judge(self.core, (&pair[0], &pair[1]), self.context));
            let verdicts = ask_each(Vec::from_iter(verdicts)).await;
            let mut all_go_ahead = true;
            for ((one, verdict), pair) in window.iter_mut().zip(verdicts).zip(states.windows(2)) {
                if let Some(step) = &mut one.step {
                    step.premise = Difference::new(&pair[0], &pair[1]).premise();
                    step.risks = verdict.risks().map(|risk| risk.digest).collect();
                    *one = self.judged(Draft(std::mem::take(one)), verdict);
                    all_go_ahead &= one.step.is_some();
                }
            }
            match states.pop().filter(|_| all_go_ahead) {
                Some(last) => so_far.state = last,
                None => window
                    .iter_mut()
                    .for_each(|one| so_far.state = self.after(&so_far.state, one)),
            }
        }
        so_far.differences.append(&mut next);
    }

    fn after(&self, before: &ControllerState, difference: &mut FileDifference) -> ControllerState {
        let mut after = before.clone();
        let Some(Err(failure)) = kind_of(difference).map(|kind| self.try_on(&mut after, kind))
        else {
            return after;
        };
        // A topic's other failures were found by its own trial, which also knows the nodes.
        if difference.section() != FileSection::Topics
            || failure.subreason() == Some(Subreason::TenantLimit)
        {
            difference.warnings.clear();
            *difference = Draft(std::mem::take(difference)).refused(failure);
        }
        before.clone()
    }

    /// Checks the caller's rights, and whether the step fits the cluster's limits after those before it.
    fn try_on(&self, trial: &mut ControllerState, kind: &Kind) -> Result<(), Failure> {
        let request = request_of(kind);
        if let Some(caller) = self.context.principal() {
            self.check(&request.needs(caller))?;
        }
        self.check_access_step(trial, kind)?;
        request.resolve(self.core, trial)
    }

    fn judged(&self, mut draft: Draft, verdict: Verdict) -> FileDifference {
        let (name, kind) = (draft.0.name.clone(), kind_of(&draft.0));
        let mut named = match (draft.0.effect(), kind) {
            (FileEffect::Remove, _) | (_, None) => Vec::new(),
            (_, Some(kind)) => request_of(kind).accepts().unwrap_or_default(),
        };
        // Pruning deletes only a topic that is empty.
        named.push(Code::DeletesTopic);
        let deletes_stored = verdict
            .risks()
            .any(|risk| Code::DeletesMessages.is_of(risk));
        if !verdict.deletes.is_empty() && !deletes_stored {
            let what = verdict.deletes.join(", and ");
            draft
                .0
                .details
                .push(format!("the settings of {name} could delete {what}"));
        }
        let mut open = Vec::new();
        for one in verdict
            .findings
            .into_iter()
            .filter(|one| !self.is_settled_later(one))
        {
            if one.severity() == Severity::Risk && !named.iter().any(|code| code.is_of(&one)) {
                open.push(one);
            } else if !Code::DeletesTopic.is_of(&one) && !Code::LosesProtection.is_of(&one) {
                draft.0.warnings.push(one.text);
            }
        }
        let texts = |keep: fn(&Finding) -> bool| {
            Vec::from_iter(
                open.iter()
                    .filter(|one| keep(one))
                    .map(|one| one.text.as_str()),
            )
            .join(", and ")
        };
        let of_keys = texts(|one| Code::MovesKeys.is_of(one) || Code::SplitsKeys.is_of(one));
        if !of_keys.is_empty() {
            return draft.withheld(format!(
                "{of_keys}: list the topic as it is, or pass --move-keys"
            ));
        }
        if !open.is_empty()
            && (draft.0.section(), draft.0.effect()) == (FileSection::Topics, FileEffect::Remove)
        {
            let delete = suggest("topic delete").arg(&name);
            return draft.spared(format!("{}: list it, or run `{delete}`", texts(|_| true)));
        }
        draft
            .0
            .risks
            .extend(open.iter().map(|one| one.text.clone()));
        draft.0.findings = open;
        draft.0
    }

    /// A file creates its users after its settings.
    fn is_settled_later(&self, finding: &Finding) -> bool {
        let mut users = self.wanted.users.keys();
        Code::LimitsNobody.is_of(finding)
            && users.any(|name| finding.subject == format!("user {name}"))
    }
}
