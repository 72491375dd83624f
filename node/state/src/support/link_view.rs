//! A link as the command line and the console show it.

use imprint_proto::v1::{self, link_source::Kind};
use serde_json::{Value, json};
use std::collections::BTreeMap;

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
        "follow_trims": link.follow_trims,
        "bytes_per_second": link.bytes_per_second,
        "checkpoint_age_ms": link.checkpoint_age_ms,
        "mirrors": Vec::from_iter(mirrors),
        "skipped": BTreeMap::from_iter(&link.skipped),
        "problems": link.problems,
        "following": following,
        "not_followed": link.not_followed,
    })
}
