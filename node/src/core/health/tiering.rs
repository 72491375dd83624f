//! What is wrong with tiered storage, as far as this node knows.

use super::Health;
use crate::{
    controller::TopicRecord,
    core::local::LocalNode,
    tiering::{PAUSED, may_have_objects, wants_uploads, writable_prefix},
};
use imprint_proto::ids::GroupId;
use imprint_raft::consensus::history::TierStatus;

/// The end of a sentence about a replica of `topic`.
pub(in crate::core) fn upload_problem(
    node: &LocalNode,
    topic: &TopicRecord,
    group: GroupId,
    status: &TierStatus,
) -> Option<String> {
    if let Some(first) = status.bad_objects.first() {
        let count = status.bad_objects.len();
        return Some(format!(
            "found {count} object(s) missing or altered; the first is {first}"
        ));
    }
    let failure = node.tiering.uploads(group).failure;
    let stopped = writable_prefix(&node.controller(), &node.tiering).err();
    let why = stopped.map(str::to_owned).or(failure);
    why.filter(|_| wants_uploads(topic))
        .map(|why| format!("cannot upload: {why}"))
}

impl Health {
    /// An outage affects every partition, so only the first is named.
    pub(super) fn tiering_problem(&self) -> Option<String> {
        let state = self.node.controller();
        if writable_prefix(&state, &self.node.tiering) == Err(PAUSED) {
            return Some(format!("tiered storage: {PAUSED}"));
        }
        let tiered = state
            .partitions()
            .filter(|(topic, _)| may_have_objects(&topic.settings));
        let mut problems = tiered.filter_map(|(topic, partition)| {
            let group = GroupId(partition.partition_id);
            let status = self.node.replica(group)?.tier_status();
            Some((group, upload_problem(&self.node, topic, group, &status)?))
        });
        let (group, problem) = problems.next()?;
        let others = match problems.count() {
            0 => String::new(),
            count => format!(" ({count} more replica(s) have trouble with the bucket)"),
        };
        Some(format!("{} {problem}{others}", self.named(group)))
    }
}
