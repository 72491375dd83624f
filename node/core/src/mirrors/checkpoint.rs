//! Stores the source's group offsets, once the mirrors have the records that those groups have read and written.

use super::{
    MirrorReport, Mirrors, StoreMode,
    groups::{CopiedGroup, GroupPositions},
    node_context,
};
use crate::{CONTROLLER, coordinator::OFFSETS_PER_COMMAND};
use imprint_mirror::GroupOffset;
use imprint_mirror::signed_offset;
use imprint_node_base::failure::Failure;
use imprint_node_state::{
    consumer_groups::{
        TopicFacts,
        classic::{ClassicOffset, ClassicOffsets},
        mirrored::MirrorOffsets,
    },
    controller::{ControllerState, mirrors::topics::MirrorName},
    queues::Queue,
};
use imprint_proto::v1;
use std::collections::BTreeMap;

/// The size limit of one command. A larger group takes several.
const MAX_COMMAND_BYTES: usize = 2 << 20;
/// An upper bound on an offset's size in a command, without its metadata.
const OFFSET_BYTES: usize = 64;

/// By topic name, a mirror and the offset that each of its partitions has to reach.
pub(super) type EndOffsets = BTreeMap<String, (MirrorName, Vec<u64>)>;

/// Describes the first partition that has not reached its offset in `ends`, with the reason if its leader knows one.
pub(super) fn first_behind(
    state: &ControllerState,
    ends: &EndOffsets,
    report: &MirrorReport,
) -> Option<String> {
    let (_, cause) = all_behind(state, ends, report).next()?;
    Some(cause)
}

/// The mirrors that have not reached `ends`, each described as by [`first_behind`].
pub(super) fn all_behind<'a>(
    state: &'a ControllerState,
    ends: &'a EndOffsets,
    report: &'a MirrorReport,
) -> impl Iterator<Item = (&'a MirrorName, String)> {
    ends.iter().filter_map(|(name, (mirror, ends))| {
        let mut partitions = state
            .topics
            .get(name)?
            .partitions
            .iter()
            .zip(ends)
            .enumerate();
        let cause = partitions.find_map(|(index, (partition, end))| {
            match report.partitions.get(&partition.partition_id) {
                None => Some(format!("{name}/{index} has no leader here")),
                Some(progress) if progress.end >= *end => None,
                Some(progress) if progress.problem.is_empty() => Some(format!(
                    "{name}/{index} is at offset {} of {end}",
                    progress.end
                )),
                Some(progress) => Some(format!(
                    "{name}/{index} is at offset {} of {end}: {}",
                    progress.end, progress.problem
                )),
            }
        })?;
        Some((mirror, cause))
    })
}

impl Mirrors {
    /// The mode for offsets that are read after this call. The controller's log is the clock, and a final read outranks a periodic one
    /// of the same time.
    pub(super) fn mode(&self, is_final: bool) -> StoreMode {
        let now = self
            .node
            .replica(CONTROLLER)
            .map_or(0, |replica| replica.offsets().commit);
        StoreMode {
            order: 2 * now + u64::from(is_final),
            is_move: false,
            overwrites: false,
            spares_group: true,
            keeps_key_order: false,
        }
    }

    /// Stores a group's offsets in the topics of `ends`, capped at those end offsets.
    pub(super) async fn store_group(
        &self,
        CopiedGroup { group, deleted }: &CopiedGroup,
        ends: &EndOffsets,
        mode: StoreMode,
    ) -> Result<(), Failure> {
        // A move protects the group, so its deletions come first.
        Box::pin(self.delete_copies(&group.name, deleted, ends, mode)).await?;
        let mut by_topic = BTreeMap::<&str, Vec<&GroupOffset>>::new();
        for offset in &group.offsets {
            if ends
                .get(&offset.topic)
                .is_some_and(|(_, ends)| (offset.partition as usize) < ends.len())
            {
                by_topic.entry(&offset.topic).or_default().push(offset);
            }
        }
        let mut chunks = Vec::new();
        for (name, offsets) in by_topic {
            let (mirror, ends) = &ends[name];
            let (queues, offsets): (Vec<_>, Vec<_>) =
                offsets.into_iter().partition(|one| !one.queue.is_empty());
            if !queues.is_empty() {
                let queue = |one: &GroupOffset| v1::BackupOffset {
                    partition: one.partition,
                    next_offset: one.next_offset,
                    queue: one.queue.clone(),
                    metadata: String::new(),
                };
                let queues = Vec::from_iter(queues.into_iter().map(queue));
                Box::pin(self.queues.mirror(
                    &group.name,
                    (mirror, ends),
                    &queues,
                    mode,
                    &node_context(),
                ))
                .await?;
            }
            let capped = |one: &GroupOffset| {
                let (offset, metadata) = signed_offset::decode(one.next_offset, &one.metadata);
                let end = i64::try_from(ends[one.partition as usize]).unwrap_or(i64::MAX);
                ClassicOffset::new(one.partition, offset.min(end), -1, metadata)
            };
            chunks.extend(chunks_of(
                (mirror, ends),
                &Vec::from_iter(offsets.into_iter().map(capped)),
            ));
        }
        // Such a group is followed in each partition in which it has no position of its own.
        let spares_group = mode.is_move || !self.runs_on_both_sides(&group.name, ends);
        self.commit_copies(
            &group.name,
            chunks,
            StoreMode {
                spares_group,
                ..mode
            },
        )
        .await?;
        match mode.is_move {
            true => Box::pin(self.note_move(group, ends)).await,
            false => Ok(()),
        }
    }

    /// Whether a group was moved here from the source of `ends`, and has read on there.
    fn runs_on_both_sides(&self, group: &str, ends: &EndOffsets) -> bool {
        let state = self.node.controller();
        let record = ends.values().next().and_then(|(name, _)| {
            let link = &name.find(&state).ok()?.link;
            state.sections.mirrors.links.get(link)?.groups.get(group)
        });
        record.is_some_and(|one| one.was_moved)
    }

    async fn delete_copies(
        &self,
        group: &str,
        deleted: &GroupPositions,
        ends: &EndOffsets,
        mode: StoreMode,
    ) -> Result<(), Failure> {
        if !deleted.queues.is_empty() {
            let is_gone = |queue: &Queue| {
                let gone = deleted
                    .queues
                    .get(&queue.topic)
                    .filter(|_| ends.contains_key(&queue.topic));
                gone.is_some_and(|partitions| partitions.contains_key(&queue.partition))
            };
            self.queues
                .delete_mirrored(group, &is_gone, mode, &node_context())
                .await?;
        }
        let mut chunks = Vec::new();
        for (topic, partitions) in &deleted.offsets {
            let none = |partition: &u32| ClassicOffset {
                next_offset: None,
                ..ClassicOffset::new(*partition, 0, -1, "")
            };
            if let Some((mirror, ends)) = ends.get(topic) {
                chunks.extend(chunks_of(
                    (mirror, ends),
                    &Vec::from_iter(partitions.keys().map(none)),
                ));
            }
        }
        self.commit_copies(group, chunks, mode).await
    }

    async fn commit_copies(
        &self,
        group: &str,
        chunks: Vec<ClassicOffsets>,
        mode: StoreMode,
    ) -> Result<(), Failure> {
        let state = self.node.controller();
        for topics in pack_commands(chunks) {
            let new = topics
                .iter()
                .filter(|one| state.sections.mirrors.awaits_offsets(&one.topic.name));
            let command = MirrorOffsets {
                group: group.to_owned(),
                order: mode.order,
                is_move: mode.is_move,
                overwrites: mode.overwrites,
                new_topics: new.map(|one| one.topic.topic_id).collect(),
                topics,
                spares_group: mode.spares_group,
            };
            Box::pin(self.coordinator.mirror_offsets(&command, &node_context())).await?;
        }
        Ok(())
    }
}

fn chunks_of(
    (mirror, ends): (&MirrorName, &[u64]),
    offsets: &[ClassicOffset],
) -> Vec<ClassicOffsets> {
    let chunk = |offsets: &[ClassicOffset]| ClassicOffsets {
        topic: TopicFacts {
            name: mirror.name.clone(),
            topic_id: mirror.topic_id,
            partitions: ends.len() as u32,
        },
        offsets: offsets.to_vec(),
    };
    offsets.chunks(OFFSETS_PER_COMMAND).map(chunk).collect()
}

/// Groups the chunks, in order, into commands of at most [`MAX_COMMAND_BYTES`]. A larger chunk gets a command of its own.
fn pack_commands(chunks: Vec<ClassicOffsets>) -> Vec<Vec<ClassicOffsets>> {
    let (mut commands, mut bytes) = (Vec::<Vec<_>>::new(), 0);
    for chunk in chunks {
        let metadata: usize = chunk.offsets.iter().map(|one| one.metadata.len()).sum();
        let size = chunk.topic.name.len() + chunk.offsets.len() * OFFSET_BYTES + metadata;
        bytes += size;
        match commands.last_mut() {
            Some(last) if bytes <= MAX_COMMAND_BYTES => last.push(chunk),
            _ => {
                commands.push(vec![chunk]);
                bytes = size;
            }
        }
    }
    commands
}
