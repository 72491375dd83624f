//! Fetches batches from segments without a digest, when no verified copy has them.
//!
//! A segment gets no digest if it is damaged when it closes, so after damage on all replicas none may have one. Valid checksums
//! don't show that such a segment belongs to this log. Other replicas must confirm it, or the local batches beside the damage.

use imprint_proto::ids::NodeId;

use super::sources::{RepairReadMode, RepairSources};
use crate::journal::{Neighbour, Neighbours, RepairBatch};

/// The batches from `offset` on that a majority shares, or else those of a replica that agrees with the `neighbours`.
pub(super) async fn fetch_unverified(
    sources: &RepairSources,
    offset: u64,
    neighbours: Neighbours,
) -> Vec<RepairBatch> {
    let mut given = Vec::with_capacity(sources.nodes.len());
    for node in sources.nodes_live_first() {
        given.extend(read(sources, node, offset).await.map(|run| (node, run)));
    }
    let runs = Vec::from_iter(given.iter().map(|(_, run)| run.as_slice()));
    let shared = majority_prefix(&runs, sources.nodes.len() + 1);
    if !shared.is_empty() {
        return shared;
    }
    for (node, mut run) in given.into_iter().filter(|(_, run)| !run.is_empty()) {
        if let Some(after) = neighbours.after {
            run.retain(|one| one.batch.base_offset() < after.offset);
        }
        if agrees(sources, node, &run, neighbours).await {
            return run;
        }
    }
    Vec::new()
}

async fn read(sources: &RepairSources, node: NodeId, offset: u64) -> Option<Vec<RepairBatch>> {
    let answer = sources.read(node, offset, RepairReadMode::IncludeUnverified);
    Some(answer.await.ok()?.batches)
}

fn majority_prefix(runs: &[&[RepairBatch]], replicas: usize) -> Vec<RepairBatch> {
    let holders = |batch: &RepairBatch| runs.iter().filter(|run| run.contains(batch)).count();
    let shared = |run: &&[RepairBatch]| {
        let most = |batch: &&RepairBatch| holders(batch) > replicas / 2;
        Vec::from_iter(run.iter().take_while(most).cloned())
    };
    let longest = runs.iter().map(shared).max_by_key(Vec::len);
    longest.unwrap_or_default()
}

/// Whether `node` has each neighbour that it can serve with the same server time, and `run` fits between them. Its own damage may
/// hide a neighbour.
async fn agrees(
    sources: &RepairSources,
    node: NodeId,
    run: &[RepairBatch],
    Neighbours { before, after }: Neighbours,
) -> bool {
    let mut is_confirmed = false;
    for Neighbour { offset, stamp_us } in before.into_iter().chain(after) {
        let Some(theirs) = read(sources, node, offset).await else {
            return false;
        };
        match theirs.first().map(|one| one.batch.base_timestamp()) {
            Some(theirs) if theirs != stamp_us => return false,
            Some(_) => is_confirmed = true,
            None => {}
        }
    }
    // The repair itself refuses a batch that is older than the one before it.
    let precedes = |after: Neighbour| {
        let mut stamps = run.iter().map(|one| one.batch.base_timestamp());
        stamps.all(|stamp_us| stamp_us <= after.stamp_us)
    };
    after.map_or(is_confirmed, precedes)
}
