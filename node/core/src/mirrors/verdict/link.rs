//! The rules about a link as a whole.

use super::{Ask, Case, Code, Effect, Finding, Here, Step, Subject};
use crate::mirrors::visible::HIDDEN_PROBLEM;
use imprint_node_base::failure::source::UNAVAILABLE;

/// What holds up the link's task or its standby's rounds. A step that is under way does their work itself.
pub(super) fn problems(case: &Case<'_>, here: &Here) -> Vec<Finding> {
    if case.is_under_way() {
        return Vec::new();
    }
    let notes = case.report.links.get(case.link).into_iter();
    let followings = case
        .state
        .active_followings()
        .filter(|(_, one)| one.link == case.link);
    let of_task = notes
        .flat_map(|notes| &notes.problems)
        .map(|text| (Code::Link, text));
    let of_standby = followings
        .flat_map(|(_, one)| {
            // The link's task reports a source that stays away.
            let is_left_out = one.spec.is_default && matches!(case.ask, Ask::Health);
            let problems = one.problems.iter();
            problems.filter(move |text| !(is_left_out && text.contains(UNAVAILABLE)))
        })
        .map(|text| (Code::Following, text));
    let finding = |(code, text): (Code, &String)| {
        let text = match here.hides_problems {
            true => HIDDEN_PROBLEM,
            false => text.as_str(),
        };
        let text = format!("link {:?}: {text}", case.link);
        Finding::new(code, (Subject::Link, case.link), Effect::LeavesBehind, text).in_health()
    };
    let of_standby = of_standby
        .map(finding)
        .map(|one| one.refuses(Step::Promote));
    of_task.map(finding).chain(of_standby).collect()
}
