//! A list of clients in the JSON of the command line and the console.

use super::account::fields;
use crate::support::figure;
use imprint_proto::v1;
use serde_json::{Value, json};

pub fn listing(listing: &v1::ListClientsResponse) -> Value {
    let (mut sums, mut total) = (listing.total.unwrap_or_default(), json!({}));
    for (name, sum) in fields(&mut sums) {
        total[name] = figure::to_json(v1::Figure::at_least(*sum, listing.missing()));
    }
    json!({
        "rows": Value::from_iter(listing.rows.iter().map(row)),
        "omitted_rows": listing.omitted_rows,
        "total": total,
        "window_ms": listing.window_ms,
        "unanswered": unanswered(&listing.unanswered),
    })
}

pub fn unanswered(nodes: &[v1::UnansweredNode]) -> Value {
    let nodes = nodes.iter();
    nodes
        .map(|one| json!({ "node": one.node_id, "reason": one.reason, "message": one.message }))
        .collect()
}

fn row(row: &v1::ClientRow) -> Value {
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let mut value = json!({
        "node": (row.node_id != 0).then_some(row.node_id),
        "protocol": text(&row.protocol),
        "user": row.user,
        "claimed_user": row.claimed_user,
        "address": text(&row.address),
        "client_id": text(&row.client_id),
        "software": text(&row.software),
        "topic": text(&row.topic),
        "ended": row.ended,
        "age_ms": row.age_ms,
        "idle_ms": row.idle_ms,
        "topics_written": row.topics_written,
        "topics_read": row.topics_read,
        "groups": row.groups,
        "has_more_names": row.has_more_names,
    });
    let mut usage = row.usage.unwrap_or_default();
    for (name, count) in fields(&mut usage) {
        value[name] = Value::from(*count);
    }
    value
}
