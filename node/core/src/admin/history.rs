//! The state of each replica's history, for `describe`, `verify` and `give-up`.

use super::Admin;
use crate::{
    forwarded,
    health::{history_problem, upload_problem},
    routing::{lookup::Found, query::replica_query},
};
use imprint_node_base::{failure::Failure, request::CallContext, support::btree};
use imprint_node_state::{
    backend::Replica,
    controller::settings,
    tiering::{may_have_objects, wants_uploads},
};
use imprint_proto::{
    ids::{GroupId, NodeId},
    v1,
};
use imprint_raft::journal::history::Row;
use xxhash_rust::xxh3::xxh3_64;

const MAX_MISSING_NAMES: usize = 16;
const MAX_LOST_FILES: usize = 64;

/// Whether the partition's replicas may have history. If so, all nodes know [`forwarded::history`].
pub(super) fn may_have_history(found: &Found) -> bool {
    settings::may_have_history(&found.topic.settings)
}

impl Admin {
    /// `None` if the replica on `node` has no history.
    pub(super) async fn history_at(
        &self,
        found: &Found,
        node: NodeId,
        context: &CallContext,
    ) -> Result<Option<v1::ReplicaHistory>, Failure> {
        let history = if node == self.node.node_id() {
            self.history_here(
                found.group(),
                self.node.open_replica(found.group())?.as_ref(),
            )
        } else {
            let query = replica_query(found.group(), 0, false);
            let call = forwarded::history(&query);
            self.router.query(node, call, context).await?
        };
        Ok(Some(history).filter(|history| !history.manifest_digest.is_empty()))
    }

    /// The reply to [`forwarded::history`]; empty without history. Reads no file.
    pub(crate) fn history_here(&self, group: GroupId, replica: &dyn Replica) -> v1::ReplicaHistory {
        let state = replica.history().map(|at| (at.catalog(), at.status()));
        let (manifest, status) = state.unwrap_or_default();
        let (controller, tier) = (self.node.controller(), replica.tier_status());
        let topic = self.node.partition_index.find(&controller, group);
        let tiered = topic.map(|(topic, _)| topic);
        let tiered = tiered.filter(|topic| may_have_objects(&topic.settings));
        let uploads = tiered.is_some_and(wants_uploads);
        // A tiered partition may lag before it has a manifest.
        if manifest.last.is_none() && !uploads {
            return v1::ReplicaHistory::default();
        }
        let (term, index) = manifest.last.map_or((0, 0), |last| (last.term, last.index));
        let (rows, missing) = (&manifest.rows, btree::set(&status.missing));
        let files = rows.iter().flat_map(Row::files);
        let names = files.filter_map(|(name, file)| missing.contains(&file.hash).then_some(name));
        v1::ReplicaHistory {
            term,
            index,
            manifest_digest: format!("{:016x}", xxh3_64(&manifest.comparable_bytes())),
            end_offset: manifest.end(),
            clean_offset: manifest.clean_end(),
            segments: rows.len() as u64,
            bytes: rows.iter().map(|row| row.segment.bytes).sum(),
            plain_bytes: rows.iter().map(|row| manifest.plain_bytes(row)).sum(),
            records: rows.iter().map(|row| row.records).sum(),
            missing_files: missing.len() as u64,
            missing_names: names.take(missing.len().min(MAX_MISSING_NAMES)).collect(),
            problem: history_problem(&status).unwrap_or_default(),
            lost: status
                .lost
                .iter()
                .take(MAX_LOST_FILES)
                .map(lost_file)
                .collect(),
            remote_bytes: tier.remote_bytes,
            evictable_bytes: tier.evictable_bytes,
            remote_end_offset: tier.remote_end,
            local_start_offset: replica.local_start(),
            upload_lag_bytes: if uploads { tier.lag_bytes } else { 0 },
            upload_problem: tiered
                .and_then(|topic| upload_problem(&self.node, topic, group, &tier))
                .unwrap_or_default(),
        }
    }
}

pub(super) fn lost_file(row: &Row) -> v1::LostFile {
    v1::LostFile {
        from_offset: row.from,
        to_offset: row.to,
        records: row.records,
    }
}
