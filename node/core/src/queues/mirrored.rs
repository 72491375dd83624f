//! Queues that a link copies from another cluster. They follow their source until their group is moved or used here.

use super::{Queues, backup::exported};
use crate::{Found, ask_each, coordinator::StoreMode, routing::lookup::partitions_of};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    consumer_groups::mirrored::{STALE, reads_own_topic},
    controller::{QUEUES_TOPIC, mirrors::topics::MirrorName},
    queues::{DeleteQueue, PutQueue, Queue, QueueChange, QueueEdit},
};
use imprint_proto::v1;
use std::collections::BTreeMap;

/// A group's queues, by partition id.
type Known = BTreeMap<u64, Queue>;

/// Those of a group's queues that a copy in this mode may delete.
fn deletable(mut known: Known, mode: StoreMode) -> Known {
    let is_local = known.values().any(Queue::is_local);
    known.retain(|_, own| {
        mode.overwrites || !is_local && (1..=mode.order).contains(&own.copy_order)
    });
    known
}

impl Queues {
    /// The queues that a copy in this mode may delete.
    pub(crate) async fn replaceable(
        &self,
        mode: StoreMode,
        context: &CallContext,
    ) -> Result<Vec<v1::BackupGroup>, Failure> {
        self.export_all(|known| Some(deletable(known, mode)), context)
            .await
    }

    /// The groups with a queue that was used here.
    pub(crate) async fn unfollowed(
        &self,
        context: &CallContext,
    ) -> Result<Vec<v1::BackupGroup>, Failure> {
        let is_used = |own: &Queue| own.is_local() || own.copy_order == STALE;
        let select = |known: Known| known.values().any(is_used).then_some(known);
        self.export_all(select, context).await
    }

    async fn export_all(
        &self,
        select: impl Fn(Known) -> Option<Known>,
        context: &CallContext,
    ) -> Result<Vec<v1::BackupGroup>, Failure> {
        let (state, mut groups) = (self.node.controller(), Vec::new());
        let places = partitions_of(&state, QUEUES_TOPIC);
        let replies = places.iter().map(|at| self.inspect(at, None, context));
        for reply in ask_each(replies).await {
            for (name, known) in reply?.groups {
                let topics = select(known).map(|known| exported(&state, known));
                groups.extend(topics.map(|topics| v1::BackupGroup { name, topics }));
            }
        }
        Ok(groups)
    }

    /// Turns a group's queues in mirrors into stale copies. Fails if it has members. A queue that is used meanwhile stays as it is.
    pub(crate) async fn follow(
        &self,
        group: &str,
        is_mirror: &(dyn Fn(&str) -> bool + Sync),
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.groups.make_share_group(group, context).await?;
        let mut edits = Vec::new();
        for (id, own) in self.known(group, context).await?.1 {
            if is_mirror(&own.topic) {
                let unchanged_since_us = own.changed_us;
                let mut queue = Queue {
                    copy_order: STALE,
                    ..own.detached(u64::MAX)
                };
                queue.resume_pauses(0);
                let put = PutQueue {
                    queue,
                    replaces: false,
                    first_partition_id: None,
                    reaches_back: false,
                };
                let delete = QueueChange::Delete(DeleteQueue { unchanged_since_us });
                edits.extend([delete, QueueChange::Put(put)].map(|one| QueueEdit::of(id, one)));
            } else if own.is_local() {
                return Err(Failure::new(
                    Reason::CommitBehind,
                    reads_own_topic(group, &own.topic),
                ));
            }
        }
        self.put(group, &edits, context).await
    }

    /// Makes the group a share group if it is none yet. Members fail a move.
    async fn has_members(
        &self,
        group: &str,
        mode: StoreMode,
        context: &CallContext,
    ) -> Result<bool, Failure> {
        match self.groups.make_share_group(group, context).await {
            Err(failure) if failure.reason == Reason::GroupHasMembers && !mode.is_move => Ok(true),
            made => made.map(|()| false),
        }
    }

    /// The group's partition of `@queues`, and its queues.
    async fn known(&self, group: &str, context: &CallContext) -> Result<(Found, Known), Failure> {
        let place = self.place_or_create(group, context).await?;
        let mut reply = self.inspect(&place, Some(group), context).await?;
        Ok((place, reply.groups.remove(group).unwrap_or_default()))
    }

    /// Deletes the copies of queues that the source no longer has.
    pub(crate) async fn delete_mirrored(
        &self,
        group: &str,
        is_gone: &(dyn Fn(&Queue) -> bool + Sync),
        mode: StoreMode,
        context: &CallContext,
    ) -> Result<(), Failure> {
        if self.has_members(group, mode, context).await? {
            return Ok(());
        }
        let (place, known) = self.known(group, context).await?;
        let gone = deletable(known, mode)
            .into_iter()
            .filter(|(_, own)| is_gone(own));
        let edits = Vec::from_iter(gone.map(|(id, own)| {
            let unchanged_since_us = own.changed_us;
            QueueEdit::of(id, QueueChange::Delete(DeleteQueue { unchanged_since_us }))
        }));
        self.edit(&place, group, &edits, context).await.map(drop)
    }

    /// Stores queues that a link has read. A move fails for one that has come further here, unless it overwrites.
    pub(crate) async fn mirror(
        &self,
        group: &str,
        (mirror, ends): (&MirrorName, &[u64]),
        offsets: &[v1::BackupOffset],
        mode: StoreMode,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let state = self.node.controller();
        mirror.find(&state)?;
        let topic = &state.topics[&mirror.name];
        let has_members = self.has_members(group, mode, context).await?;
        let (_, known) = self.known(group, context).await?;
        let is_spared = has_members || !mode.is_move && known.values().any(Queue::is_local);
        let mut copies = Vec::new();
        for one in offsets {
            let own = known.get(&topic.partitions[one.partition as usize].partition_id);
            match own.filter(|_| !mode.overwrites) {
                Some(_) if is_spared => {}
                Some(own) if !own.is_local() => copies.push(one.clone()),
                Some(own) if own.start > one.next_offset && mode.is_move => {
                    let (start, name, index) = (own.start, &topic.name, one.partition);
                    return Err(Failure::new(
                        Reason::CommitBehind,
                        format!(
                            "queue {group:?} is done up to offset {start} in {name}/{index} here; --overwrite replaces that"
                        ),
                    ));
                }
                Some(own) if (own.start, own.epoch) > (one.next_offset, 0) => {}
                _ => copies.push(one.clone()),
            }
        }
        let mut edits = self.replacing((group, topic), &copies, mode.order, |index| {
            ends.get(index as usize).copied()
        })?;
        if mode.keeps_key_order && known.values().any(|own| own.is_ordered) {
            for edit in &mut edits {
                if let QueueChange::Put(put) = &mut edit.change {
                    put.queue.is_ordered = true;
                }
            }
        }
        self.put(group, &edits, context).await
    }
}
