//! Takes a comparison's steps in order on a copy of the state, and judges each by the difference that it makes there.

use super::{
    Comparison, Draft, kind_of,
    step::{context_of, named_for, premise_of, request_of},
};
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
            let contexts = Vec::from_iter(window.iter().map(|one| {
                kind_of(one).map_or_else(
                    || self.context.clone(),
                    |kind| context_of(kind, self.context),
                )
            }));
            let verdicts = states.windows(2).zip(&contexts);
            let verdicts = verdicts
                .map(|(pair, context)| changes::judge(self.core, (&pair[0], &pair[1]), context));
            let verdicts = ask_each(Vec::from_iter(verdicts)).await;
            let mut all_go_ahead = true;
            for (at, (one, verdict)) in window.iter_mut().zip(verdicts).enumerate() {
                if let Some(step) = &mut one.step {
                    let difference = Difference::new(&states[at], &states[at + 1]);
                    step.premise = premise_of(&difference, &verdict, &contexts[at]);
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
        let mut named = kind.map(named_for).unwrap_or_default();
        let is_update = matches!(kind, Some(Kind::UpdateTopic(_)));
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
                    .filter(|one| keep(one) && !self.context.accepts_risk(one))
                    .map(|one| one.text.as_str()),
            )
            .join(", and ")
        };
        let of_keys = texts(|one| Code::MovesKeys.is_of(one) || Code::SplitsKeys.is_of(one));
        if !of_keys.is_empty() {
            let problem = format!("{of_keys}: list the topic as it is, or pass --move-keys");
            // The topic's later steps rely on its settings.
            return match is_update {
                true => draft.refused(Subreason::ConfirmationRequired.failure(problem)),
                false => draft.withheld(problem),
            };
        }
        let all = texts(|_| true);
        if !all.is_empty()
            && (draft.0.section(), draft.0.effect()) == (FileSection::Topics, FileEffect::Remove)
        {
            let delete = suggest("topic delete").arg(&name);
            return draft.spared(format!("{all}: list it, or run `{delete}`"));
        }
        open.into_iter().for_each(|one| draft.risk(one));
        draft.0
    }

    /// A file creates its users after its settings, and a tenant after those that it takes in have gone.
    fn is_settled_later(&self, finding: &Finding) -> bool {
        let (mut users, mut tenants) = (self.wanted.users.keys(), self.wanted.tenants.keys());
        Code::LimitsNobody.is_of(finding)
            && users.any(|name| finding.subject == format!("user {name}"))
            || Code::LosesLimit.is_of(finding)
                && tenants.any(|wider| finding.subject.starts_with(&format!("tenant {wider}")))
    }
}
