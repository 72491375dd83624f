//! Do stored messages, or the records of idle clients, go now or sooner than before?

use super::Case;
use imprint_node_base::{
    change::Verdict,
    config::keys,
    finding::{Code, Finding, resting_on, with_figure},
};
use imprint_node_state::controller::{
    TopicRecord,
    cluster_settings::height,
    settings::{RETENTION_BYTES, RETENTION_MS, TopicSettings},
};

pub(super) async fn check(case: &Case<'_>) -> Verdict {
    let (core, context) = (case.core, case.context);
    let mut verdict = Verdict::of(case.difference.deleted_topics().map(|topic| {
        let text = format!(
            "this deletes topic {} with its messages and offsets",
            topic.name
        );
        Code::DeletesTopic.about_topic(&topic.name, text)
    }));
    for (old, new) in case.difference.changed_topics() {
        if old.settings == new.settings {
            continue;
        }
        for one in core.admin.deletions(old, &new.settings, context).await {
            if one.messages.if_exact() != Some(0) {
                let text = format!("in topic {}, this deletes {}", old.name, one.what);
                let found = resting_on(
                    Code::DeletesMessages.about_topic(&old.name, text),
                    &one.limit,
                );
                verdict
                    .findings
                    .push(with_figure(found, "max_messages", one.messages));
            }
            verdict.deletes.push(one.what);
        }
        let short = core.node.retention_warnings(new, context).into_iter();
        verdict
            .findings
            .extend(short.map(|text| Code::QueueExpires.about_topic(&old.name, text)));
        verdict.findings.extend(ignored_limit(old, new));
    }
    verdict.findings.extend(lowered_settings(case));
    verdict
}

fn ignored_limit(old: &TopicRecord, new: &TopicRecord) -> Option<Finding> {
    let (before, after) = (
        TopicSettings::of(&old.settings),
        TopicSettings::of(&new.settings),
    );
    let limits = [
        (RETENTION_MS.name, before.retention_ms, after.retention_ms),
        (
            RETENTION_BYTES.name,
            before.retention_bytes,
            after.retention_bytes,
        ),
    ];
    let (name, ..) = limits
        .into_iter()
        .find(|(_, before, after)| after.is_some() && before != after)?;
    let text = format!(
        "{name} has no effect in topic {}, since its cleanup_policy lacks delete",
        new.name
    );
    (!after.cleanup_policy.deletes()).then(|| Code::NoEffect.about_topic(&new.name, text))
}

fn lowered_settings(case: &Case<'_>) -> Vec<Finding> {
    let states = [case.difference.before, case.difference.after];
    let lowered = keys::shared().filter_map(|(key, shared)| {
        let loss = shared.loss?;
        let [old, new] = states.map(|state| {
            case.core
                .node
                .shared_value(&state.sections.cluster_settings, key)
                .0
        });
        let found = || Code::ForgetsSooner.about(key.path, format!("{}={new} {loss}", key.path));
        (height(key, &new) < height(key, &old)).then(found)
    });
    lowered.collect()
}
