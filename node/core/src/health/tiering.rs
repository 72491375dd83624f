//! What is wrong with tiered storage, compression and compaction, as far as this node knows.

use super::Health;
use crate::{CONTROLLER, duties::Work, local::LocalNode};
use imprint_node_state::{
    compaction::IN_BUCKET,
    controller::TopicRecord,
    tiering::{MOVING, may_have_objects, wants_uploads, why_paused, writable_prefix},
};
use imprint_proto::ids::GroupId;
use imprint_raft::consensus::history::TierStatus;

/// The end of a sentence about a replica of `topic`.
pub(crate) fn upload_problem(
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
    let stopped = writable_prefix(&node.controller(), &node.tiering).err();
    let stopped = stopped.filter(|_| wants_uploads(topic));
    let unreadable = || {
        Some(format!(
            "cannot read from the bucket: {}",
            status.read_failure.as_ref()?
        ))
    };
    stopped
        .map(|why| format!("cannot upload: {why}"))
        .or_else(|| node.duties.tiering_failure(group))
        .or_else(unreadable)
}

impl Health {
    /// An outage affects every partition, so only the first is named.
    pub(super) fn tiering_problem(&self) -> Option<String> {
        let state = self.node.controller();
        if let Some(why) = why_paused(&state, &self.node.tiering) {
            return Some(format!("tiered storage: {why}"));
        }
        if state.sections.custody.moving.is_some() {
            return Some(format!("tiered storage: {MOVING}"));
        }
        let tiered = state
            .partitions()
            .filter(|(topic, _)| may_have_objects(&topic.settings));
        let mut problems = tiered.filter_map(|(topic, partition)| {
            let group = GroupId(partition.partition_id);
            let status = self.node.replica(group)?.tier_status();
            Some((group, upload_problem(&self.node, topic, group, &status)?))
        });
        let Some((group, problem)) = problems.next() else {
            return Some(format!(
                "tiered storage {}",
                self.node.duties.tiering_failure(CONTROLLER)?
            ));
        };
        let others = match problems.count() {
            0 => String::new(),
            count => format!(" ({count} more replica(s) have trouble with the bucket)"),
        };
        Some(format!("{} {problem}{others}", self.named(group)))
    }

    /// Names the first partition that this node cannot compress.
    pub(super) fn compression_problem(&self) -> Option<String> {
        let (group, why) = self.node.duties.first_failure(Work::Compress)?;
        let others = nor_can(self.node.duties.failing(Work::Compress).saturating_sub(1));
        Some(format!(
            "{} cannot be compressed{others}: {why}",
            self.named(group)
        ))
    }

    /// Names the first partition that this node cannot compact.
    pub(super) fn compaction_problem(&self) -> Option<String> {
        let mut problems = self
            .compaction
            .all()
            .into_iter()
            .filter_map(|(group, status)| {
                let blocked = status.is_blocked.then(|| IN_BUCKET.to_owned());
                let failure = self.node.duties.failure(Work::Compact, group);
                Some((group, failure.or(blocked)?))
            });
        let (group, why) = problems.next()?;
        let others = nor_can(problems.count());
        Some(format!(
            "{} cannot be compacted{others}: {why}",
            self.named(group)
        ))
    }
}

/// The clause that counts the other partitions with the same problem.
fn nor_can(others: usize) -> String {
    match others {
        0 => String::new(),
        count => format!(" (nor can {count} more)"),
    }
}
