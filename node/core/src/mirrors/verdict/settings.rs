//! The source's changes of settings that wait to be accepted. A switch ends that wait, and the topic keeps the settings it has.

use super::{Case, Code, Effect, Finding, Here, Step, Subject};
use imprint_node_base::support::suggest::suggest;
use imprint_node_state::controller::{
    protection::is_protected,
    settings::{PROTECTED, Settings, spelled},
};

pub(super) fn pending(case: &Case<'_>, _: &Here) -> Vec<Finding> {
    let findings = case.records().filter_map(|(name, _)| {
        let pending = case.report.waiting_settings(case.state, name);
        let changes = Vec::from_iter(pending.iter().map(|(key, value)| match value.as_str() {
            "" => format!("{key} to the default"),
            value => format!("{key} to {value:?}"),
        }));
        let changes = Some(changes.join(", ")).filter(|changes| !changes.is_empty())?;
        let about = |code, text| Finding::new(code, (Subject::Setting, name), Effect::LeavesBehind, text).in_health();
        let changed = format!("the source of mirror {name:?} has changed {changes}, which could delete records");
        Some(match (case.state.awaits_cleanup_policy(&case.state.topics[name]), case.ask.step()) {
            (true, None | Some(Step::Promote | Step::Failover)) => {
                about(Code::PendingPolicy, format!("the source has changed the cleanup policy of topic {name:?}, with {changes}"))
                    .way_on("run `imprint mirror accept`, undo the change there, or delete the topic here and add it again")
                    .refuses(Step::Promote)
                    .refuses(Step::Failover)
            }
            (_, None) => about(Code::PendingSetting, changed).way_on("see `imprint mirror accept`"),
            (_, Some(_)) => about(Code::PendingSetting, format!("{changed}, and a switch does not apply that"))
                .way_on(format!("`{}` does", alter_command(name, &pending))),
        })
    });
    findings.collect()
}

/// The protection was cleared here, as for `mirror accept`, and not set again.
pub(super) fn unprotected(case: &Case<'_>, _: &Here) -> Vec<Finding> {
    let cleared = case.records().filter(|(name, mirror)| {
        mirror.has_protected_source() && !is_protected(&case.state.topics[*name].settings)
    });
    let finding = |(name, _): (&str, _)| {
        let text = format!("topic {name:?} is protected at the source, but not here");
        Finding::new(
            Code::Unprotected,
            (Subject::Setting, name),
            Effect::LeavesBehind,
            text,
        )
        .way_on(format!(
            "run `{}`",
            suggest("topic alter")
                .arg(name)
                .flag("--set", "protected=true")
        ))
    };
    cleared.map(finding).collect()
}

/// Works before and after a switch.
fn alter_command(topic: &str, pending: &Settings) -> String {
    let (alter, mut others) = (suggest("topic alter").arg(topic), pending.clone());
    if others.remove(PROTECTED.name).is_some() && !others.is_empty() {
        let unprotect = alter.flag("--unset", PROTECTED.name);
        return format!("{unprotect} && {}", alter_command(topic, &others));
    }
    let alter = pending
        .iter()
        .fold(alter, |alter, (key, value)| match value.as_str() {
            "" => alter.flag("--unset", key),
            value => alter.flag("--set", format!("{key}={}", spelled(key, value))),
        });
    alter.to_string()
}
