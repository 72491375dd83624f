//! The rule about what a promoted topic may delete on a low disk.

use super::{Ask, Case, Code, Effect, Finding, Here, Subject};
use crate::mirrors::peak::READERS_WARNING;
use imprint_node_state::retention::Retention;

pub(super) fn readers_without_group(case: &Case<'_>, _: &Here) -> Vec<Finding> {
    let has_excess = || {
        case.records().any(|(name, mirror)| {
            let limits = Retention::of(&case.state.topics[name].settings);
            limits.bytes.is_some() || limits.age_us.is_some() && mirror.is_from_kafka()
        })
    };
    let warns =
        matches!(case.ask, Ask::Status | Ask::Promote(_) | Ask::Failover(_)) && has_excess();
    Vec::from_iter(warns.then(|| {
        let (link, text) = ((Subject::Link, case.link), READERS_WARNING.to_owned());
        Finding::new(Code::Excess, link, Effect::Loses, text)
            .way_on("have such readers commit their offsets in a group")
    }))
}
