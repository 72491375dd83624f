//! The rules about group offsets that the link does not copy.

use super::{Ask, Case, Code, Effect, Finding, Here, Step, Subject, seen};
use crate::mirrors::link_task::GROUP_NOT_COPIED;
use imprint_node_state::controller::mirrors::MirrorRecord;

/// The mirrors that hold up the link's group offsets, whether or not they are in question. Health has that among the link's problems.
pub(super) fn awaited(case: &Case<'_>, _: &Here) -> Vec<Finding> {
    let mirrors = &case.state.sections.mirrors;
    let is_shown = matches!(case.ask, Ask::Status | Ask::Failover(_)) && !case.mirrors.is_empty();
    let Some(link) = mirrors.links.get(case.link).filter(|_| is_shown) else {
        return Vec::new();
    };
    let awaited = mirrors
        .of_link(case.link)
        .filter(|(_, mirror)| mirror.follows() && link.awaited.contains(&mirror.topic_id));
    let finding = |(topic, _): (&String, _)| {
        let text = format!(
            "group offsets wait for topic {topic:?}, which may hold their output. Meanwhile retention keeps what groups would read again"
        );
        Finding::new(
            Code::OffsetsWait,
            (Subject::Topic, topic),
            Effect::Repeats,
            text,
        )
        .way_on("end its trouble, or delete its mirror")
        .refuses(Step::Failover)
    };
    awaited.map(finding).collect()
}

/// Group offsets that are older than the lag explains. The link's own problems have the groups and the cause.
pub(super) fn not_stored(case: &Case<'_>, here: &Here) -> Vec<Finding> {
    let is_asked = matches!(case.ask, Ask::Status | Ask::Failover(_)) && !case.mirrors.is_empty();
    let link = case.state.sections.mirrors.links.get(case.link);
    let Some(link) = link.filter(|_| is_asked) else {
        return Vec::new();
    };
    let notes = case.report.links.get(case.link).into_iter();
    let mut problems = notes.flat_map(|notes| &notes.problems);
    let gets_offsets = |(_, mirror): (_, &MirrorRecord)| mirror.follows() && !mirror.is_copying;
    let text = if problems.any(|one| one.starts_with(GROUP_NOT_COPIED)) {
        "some group's offsets are not copied, so it would repeat more than the others"
    } else if link.awaited.is_empty()
        && case.records().any(gets_offsets)
        && seen::has_stalled(case, here, link.checkpoint_us)
    {
        "group offsets were not copied while the source still answered, so groups would repeat more than the lag"
    } else {
        return Vec::new();
    };
    let link = (Subject::Link, case.link);
    let finding = Finding::new(Code::OffsetsUnknown, link, Effect::Repeats, text.to_owned());
    vec![finding.refuses(Step::Failover)]
}
