//! A replica's history, as `topic describe` and `verify` show it.

use super::output::table;
use imprint_client::v1;
use serde_json::{Value, json};

/// A blank line and a table of the replicas, each given with its partition and node. Nothing if there are none.
pub(super) fn section<'a>(
    replicas: impl Iterator<Item = (String, u64, &'a v1::ReplicaHistory)>,
) -> String {
    let mut replicas = replicas.peekable();
    if replicas.peek().is_none() {
        return String::new();
    }
    let table = table! {
        for (partition, node, history) in replicas,
        "PARTITION" => partition,
        "NODE" => node,
        "HISTORY END" => history.end_offset,
        "COMPACTED TO" => history.clean_offset,
        "RECORDS" => history.records,
        "BYTES" => history.bytes,
        "MISSING FILES" => history.missing_files,
        "MANIFEST" => history.manifest_digest,
    };
    format!("\n{table}")
}

pub(super) fn value(history: &v1::ReplicaHistory) -> Value {
    json!({
        "term": history.term,
        "index": history.index,
        "manifest_digest": history.manifest_digest,
        "end_offset": history.end_offset,
        "clean_offset": history.clean_offset,
        "segments": history.segments,
        "bytes": history.bytes,
        "plain_bytes": history.plain_bytes,
        "records": history.records,
        "missing_files": history.missing_files,
        "remote_bytes": history.remote_bytes,
        "remote_end_offset": history.remote_end_offset,
        "local_start_offset": history.local_start_offset,
        "upload_lag_bytes": history.upload_lag_bytes,
        "upload_problem": (!history.upload_problem.is_empty()).then_some(&history.upload_problem),
        "problem": (!history.problem.is_empty()).then_some(&history.problem),
    })
}
