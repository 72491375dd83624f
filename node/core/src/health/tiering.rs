//! What is wrong with tiered storage, compression and compaction, as far as this node knows.

use super::Health;
use crate::{CONTROLLER, duties::Work, local::LocalNode};
use imprint_node_base::finding::{Code, Finding};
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
    /// An outage affects every partition, so the node is the subject.
    pub(super) fn tiering_problems(&self) -> Vec<Finding> {
        let state = self.node.controller();
        let moving = state
            .sections
            .custody
            .moving
            .as_ref()
            .map(|_| MOVING.to_owned());
        if let Some(why) = why_paused(&state, &self.node.tiering)
            .map(|why| why.to_string())
            .or(moving)
        {
            return vec![Code::TieringPaused.about_cluster(format!("tiered storage: {why}"))];
        }
        let tiered = state
            .partitions()
            .filter(|(topic, _)| may_have_objects(&topic.settings));
        let of_replicas = tiered.filter_map(|(topic, partition)| {
            let group = GroupId(partition.partition_id);
            let status = self.node.replica(group)?.tier_status();
            let problem = upload_problem(&self.node, topic, group, &status)?;
            Some(format!("{} {problem}", self.named(group)))
        });
        let of_sweep = self.node.duties.tiering_failure(CONTROLLER);
        let all = of_replicas.chain(of_sweep.map(|why| format!("tiered storage {why}")));
        Vec::from_iter(all.map(|text| Code::TieringFailing.about_node(self.node.node_id(), text)))
    }

    pub(super) fn compression_problem(&self) -> Option<Finding> {
        let (group, why) = self.node.duties.first_failure(Work::Compress)?;
        let text = format!("{} cannot be compressed: {why}", self.named(group));
        Some(Finding {
            more: self.node.duties.failing(Work::Compress).saturating_sub(1) as u64,
            ..Code::CompressionFailing.about_node(self.node.node_id(), text)
        })
    }

    pub(super) fn compaction_problems(&self) -> impl Iterator<Item = Finding> {
        self.compaction
            .all()
            .into_iter()
            .filter_map(|(group, status)| {
                let blocked = status.is_blocked.then(|| IN_BUCKET.to_owned());
                let why = self.node.duties.failure(Work::Compact, group).or(blocked)?;
                let text = format!("{} cannot be compacted: {why}", self.named(group));
                Some(Code::CompactionFailing.about_node(self.node.node_id(), text))
            })
    }
}
