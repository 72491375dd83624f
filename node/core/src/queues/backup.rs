//! Exports queues to a backup, and sets them from one. They travel as a group's offsets do, each with its encoded state.

use super::{Queues, partition_of_queue};
use crate::{all_partitions, coordinator::check_restored};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    controller::{ControllerState, TopicRecord},
    queues::{PutQueue, Queue, QueueChange, QueueEdit, QueuesState},
};
use imprint_proto::limits::MAX_RETRY_PAUSE_MS;
use imprint_proto::{envelope, v1};
use std::collections::BTreeMap;

impl Queues {
    /// The queues in one partition of `@queues`.
    pub(crate) async fn export(
        &self,
        partition: u32,
        context: &CallContext,
    ) -> Result<v1::ExportOffsetsResponse, Failure> {
        let topic = self.host.topic::<QueuesState>(context).await?;
        let places = topic.as_ref().map_or(Vec::new(), all_partitions);
        let mut response = v1::ExportOffsetsResponse {
            partitions: places.len() as u32,
            queues: true,
            ..Default::default()
        };
        if let Some(place) = places.get(partition as usize) {
            let reply = self.inspect(place, None, context).await?;
            // The locks' clock stays ahead for good after a coordinator with a fast clock.
            let ahead_us =
                reply.now_us.saturating_sub(self.clock.now_micros()) / 1_000_000 * 1_000_000;
            let mut groups = reply.groups;
            self.router.catch_up_with_controller(context).await?;
            for (group, queues) in &mut groups {
                // A dispatcher would order such a partition before its next delivery.
                let wants_order = self.wants_order(group);
                for queue in queues.values_mut() {
                    queue.shorten_pauses(ahead_us);
                    queue.is_ordered |= wants_order;
                }
            }
            let state = self.node.controller();
            response
                .groups
                .extend(groups.into_iter().map(|(name, queues)| v1::BackupGroup {
                    name,
                    topics: exported(&state, queues),
                }));
        }
        Ok(response)
    }

    /// The changes that restore a group's queues in one topic. Locks are released, and offsets beyond the restored
    /// end forgotten.
    pub(crate) async fn restored(
        &self,
        request: &v1::RestoreOffsetsRequest,
        context: &CallContext,
    ) -> Result<Vec<QueueEdit>, Failure> {
        let v1::BackupOffsets { topic, offsets, .. } = request.topic.clone().unwrap_or_default();
        check_restored(&request.group, &offsets)?;
        let last = offsets.iter().map(|one| one.partition).max().unwrap_or(0);
        let restore = (request.backup_id.as_str(), request.topic_id);
        let look = |state: &ControllerState| state.filling_topic(restore, &topic, last);
        let topic = self.router.look_up(context, look).await?;
        let state = self.node.controller();
        self.replacing((&request.group, &topic), &offsets, 0, |index| {
            state.sections.restore.end_of(&topic, index)
        })
    }

    pub(super) fn replacing(
        &self,
        (group, topic): (&str, &TopicRecord),
        offsets: &[v1::BackupOffset],
        copy_order: u64,
        end_of: impl Fn(u32) -> Option<u64>,
    ) -> Result<Vec<QueueEdit>, Failure> {
        let mut edits = Vec::new();
        for one in offsets {
            let invalid = |problem| {
                Failure::invalid("queue", format!("partition {}: {problem}", one.partition))
            };
            let queue: Queue = envelope::decode_checked(one.queue.clone())
                .map_err(|error| invalid(error.to_string()))?;
            if !queue.is_ascending() {
                return Err(invalid("its offsets do not ascend".to_owned()));
            }
            if !queue.kept.is_empty() && !self.has_kept_jobs() {
                let message = format!(
                    "queue {group:?} keeps exhausted messages, which needs logical version 9: finish the upgrade of this cluster first"
                );
                return Err(Failure::new(Reason::FeatureInactive, message));
            }
            let end = end_of(one.partition);
            let mut queue = Queue {
                topic: topic.name.clone(),
                partition: one.partition,
                copy_order,
                ..queue.detached(end.unwrap_or(u64::MAX))
            };
            // The other cluster's clock may have been far ahead.
            queue.resume_pauses(self.clock.now_micros() + u64::from(MAX_RETRY_PAUSE_MS) * 1000);
            let id = topic.partitions[one.partition as usize].partition_id;
            edits.push(QueueEdit::of(
                id,
                QueueChange::Put(PutQueue {
                    queue,
                    replaces: true,
                    first_partition_id: None,
                    reaches_back: false,
                }),
            ));
        }
        Ok(edits)
    }
}

pub(super) fn exported(
    state: &ControllerState,
    queues: BTreeMap<u64, Queue>,
) -> Vec<v1::BackupOffsets> {
    let mut topics = BTreeMap::new();
    for (id, queue) in queues {
        let Some(found) = partition_of_queue(state, id, &queue) else {
            continue;
        };
        let topic_id = found.topic.topic_id;
        let topic = topics.entry(topic_id).or_insert_with(|| v1::BackupOffsets {
            topic: queue.topic.clone(),
            topic_id,
            offsets: Vec::new(),
        });
        topic.offsets.push(v1::BackupOffset {
            partition: queue.partition,
            next_offset: queue.start,
            metadata: String::new(),
            queue: queue.export(),
        });
    }
    topics.into_values().collect()
}
