//! A link as the command line and the console show it.

use imprint_node_base::support::figure;
use imprint_node_state::retention::format;
use imprint_proto::v1::{self, link_source::Kind};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// How a finding stops a step, unless the request overrides that.
pub fn stop_of(finding: &v1::SwitchFinding, step: v1::SwitchStep) -> Option<&v1::SwitchStop> {
    let mut stops = finding.stops.iter();
    stops.find(|stop| stop.step() == step && !stop.is_overridden)
}

/// A finding with its way on, and with the flag that lets `step` go on.
pub fn sentence(finding: &v1::SwitchFinding, step: Option<v1::SwitchStep>) -> String {
    let v1::SwitchFinding { text, way_on, .. } = finding;
    let sentence = match way_on.as_str() {
        "" => text.clone(),
        _ if text.contains(": ") => format!("{text}; {way_on}"),
        _ => format!("{text}: {way_on}"),
    };
    let stop = step.and_then(|step| stop_of(finding, step));
    match stop.filter(|stop| !way_on.contains(&stop.flag)) {
        None => sentence,
        Some(stop) if stop.step() == v1::SwitchStep::Failover => {
            format!("{sentence}; {} fails over anyway", stop.flag)
        }
        Some(stop) => format!("{sentence}; {} ignores that", stop.flag),
    }
}

/// The records that a failover loses, as the object of a sentence.
pub fn lost(records: v1::Figure, age_ms: Option<u64>) -> String {
    let age = age_ms.map_or(String::new(), |ms| {
        format!(" as of {} ago", format::duration(ms.saturating_mul(1000)))
    });
    match (records.value, records.missing().words()) {
        (Some(count), None) => format!("{count} record(s){age}"),
        (Some(count), Some(why)) => format!("at least {count} record(s){age} (the rest is {why})"),
        (None, _) => format!("a number of records that is {records}"),
    }
}

/// `SWITCH_STEP_MOVE_GROUP` becomes `move-group`.
fn word(name: &str) -> String {
    let word = name.splitn(3, '_').last().unwrap_or_default();
    word.to_ascii_lowercase().replace('_', "-")
}

pub fn step_name(step: v1::SwitchStep) -> String {
    word(step.as_str_name())
}

/// Null from a node that gives none.
pub fn verdict_value(verdict: Option<&v1::SwitchVerdict>) -> Value {
    let finding = |one: &v1::SwitchFinding| {
        let stops = one.stops.iter().map(|stop| {
            json!({ "step": step_name(stop.step()), "waits": stop.waits, "flag": stop.flag, "overridden": stop.is_overridden })
        });
        json!({
            "code": one.code,
            "subject": word(one.subject().as_str_name()),
            "name": one.name,
            "topics": one.topics,
            "effect": word(one.effect().as_str_name()),
            "text": one.text,
            "way_on": one.way_on,
            "stops": Vec::from_iter(stops),
            "problem": one.is_problem,
        })
    };
    verdict.map_or(Value::Null, |verdict| {
        json!({
            "findings": Vec::from_iter(verdict.findings.iter().map(finding)),
            "omitted": verdict.omitted,
            "source_age_ms": verdict.source_age_ms,
            "lag": verdict.lag.map(figure::to_json),
            "lag_age_ms": verdict.lag_age_ms,
        })
    })
}

pub fn state_name(state: v1::MirrorState) -> String {
    state
        .as_str_name()
        .trim_start_matches("MIRROR_STATE_")
        .to_ascii_lowercase()
}

pub fn source(link: &v1::Link) -> String {
    match link.source.as_ref().and_then(|source| source.kind.as_ref()) {
        Some(Kind::Kafka(servers)) => format!("Kafka at {servers}"),
        Some(Kind::Imprint(servers)) => format!("Imprint at {servers}"),
        Some(Kind::File(name)) => format!("source {name}"),
        None => "an unknown source".to_owned(),
    }
}

/// The values of `--follow`.
pub fn followed_parts(following: &v1::LinkFollowing) -> Vec<&'static str> {
    let parts = [
        following.schemas.then_some("schemas"),
        following.users.then_some("users"),
        following.queues.then_some("queues"),
    ];
    parts.into_iter().flatten().collect()
}

pub fn value(link: &v1::Link) -> Value {
    let mirrors = link.mirrors.iter().map(|mirror| {
        json!({
            "topic": mirror.topic,
            "state": state_name(mirror.state()),
            "partitions": mirror.partitions,
            "lag": mirror.lag.map(figure::to_json),
            "lag_records": mirror.lag_records,
            "lag_ms": mirror.lag_ms,
            "problem": mirror.problem,
            "suspect": mirror.suspect,
            "skipped_records": mirror.skipped_records,
            "pending_settings": BTreeMap::from_iter(&mirror.pending_settings),
            "promoted_offsets": mirror.promoted_offsets,
        })
    });
    let following = link.following.as_ref().map(|following| {
        json!({
            "parts": followed_parts(following),
            "all_resources": following.all_resources,
            "names": following.names,
            "age_ms": link.following_age_ms,
        })
    });
    json!({
        "name": link.name,
        "source": source(link),
        "source_cluster_id": link.source_cluster_id,
        "topics": link.topics,
        "excluded_topics": link.excluded_topics,
        "follow_trims": link.follow_trims,
        "bytes_per_second": link.bytes_per_second,
        "checkpoint_age_ms": link.checkpoint_age_ms,
        "mirrors": Vec::from_iter(mirrors),
        "hidden_mirrors": link.hidden_mirrors,
        "skipped": BTreeMap::from_iter(&link.skipped),
        "problems": link.problems,
        "following": following,
        "not_followed": link.not_followed,
        "verdict": verdict_value(link.verdict.as_ref()),
    })
}
