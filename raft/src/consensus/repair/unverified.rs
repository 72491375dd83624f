//! Fetches batches from segments without a digest, when no verified copy has them.
//!
//! A segment gets no digest if it is damaged when it closes, so after damage on all replicas none may have one. Valid checksums
//! don't show that such a segment belongs to this log. Other replicas must confirm it, or it must have this replica's intact batches too.

use imprint_proto::ids::NodeId;

use super::sources::{RepairReadMode, RepairRequestError, RepairSources};
use crate::journal::{IntactBatch, RepairBatch};
use crate::rpc::RpcError;

/// The batches from `offset` on that a majority shares, or else those of a replica that has the local `intact` ones too.
pub(super) async fn fetch_unverified(
    sources: &RepairSources,
    offset: u64,
    intact: Vec<IntactBatch>,
) -> Vec<RepairBatch> {
    let (mut given, mut have_all_answered) = (Vec::new(), true);
    for node in sources.nodes_live_first() {
        let read = sources.read(node, offset, RepairReadMode::IncludeUnverified);
        match read.await {
            Ok(answer) => given.push((node, answer.batches)),
            Err(RepairRequestError::Rpc(RpcError::Remote { .. })) => {}
            Err(_) => have_all_answered = false,
        }
    }
    let runs = Vec::from_iter(given.iter().map(|(_, run)| run.as_slice()));
    let shared = majority_prefix(&runs, sources.nodes.len() + 1);
    if !shared.is_empty() {
        return shared;
    }
    for (node, mut run) in given.into_iter().filter(|(_, run)| !run.is_empty()) {
        match last_shared(sources, node, &intact).await {
            // Two logs that share a batch share all before it.
            Some(last) if last > offset => run.retain(|one| one.batch.base_offset() <= last),
            // A copy from before a truncation would pass too, so a replica that may have a better one is waited for.
            Some(_) if have_all_answered => {}
            _ => continue,
        }
        return run;
    }
    Vec::new()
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

/// The offset of the last of the `intact` batches that `node` has too; its own damage may hide some. `None` if it has none of them,
/// has another batch at one of their offsets, or does not answer.
async fn last_shared(sources: &RepairSources, node: NodeId, intact: &[IntactBatch]) -> Option<u64> {
    let mut last = None;
    for IntactBatch { offset, stamp_us } in intact {
        let answer = sources.read(node, *offset, RepairReadMode::Sample).await;
        match answer.ok()?.batches.first() {
            Some(theirs) if theirs.batch.base_timestamp() != *stamp_us => return None,
            Some(_) => last = Some(*offset),
            None => {}
        }
    }
    last
}
