//! Queues that a link copies from another cluster. They follow their source until their group is moved or used here.

use super::{Queues, backup::exported};
use crate::{
    controller::{QUEUES_TOPIC, mirrors::topics::MirrorName},
    core::{Found, mirrors::StoreMode, routing::lookup::partitions_of},
    failure::{Failure, Reason},
    queues::{DeleteQueue, Queue, QueueChange, QueueEdit},
    request::context::CallContext,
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
    pub(in crate::core) async fn replaceable(
        &self,
        mode: StoreMode,
        context: &CallContext,
    ) -> Result<Vec<v1::BackupGroup>, Failure> {
        let (state, mut groups) = (self.node.controller(), Vec::new());
        for place in partitions_of(&state, QUEUES_TOPIC) {
            for (name, known) in self.inspect(&place, None, context).await?.groups {
                let topics = exported(&state, deletable(known, mode));
                groups.push(v1::BackupGroup { name, topics });
            }
        }
        Ok(groups)
    }

    /// The group's coordinator and queues; `None` while it has members, which fails a move.
    async fn idle_group(
        &self,
        group: &str,
        mode: StoreMode,
        context: &CallContext,
    ) -> Result<Option<(Found, Known)>, Failure> {
        match self.groups.make_share_group(group, context).await {
            Err(failure) if failure.reason == Reason::GroupHasMembers && !mode.is_move => {
                return Ok(None);
            }
            made => made?,
        }
        let place = self.place_or_create(group, context).await?;
        let mut reply = self.inspect(&place, Some(group), context).await?;
        Ok(Some((
            place,
            reply.groups.remove(group).unwrap_or_default(),
        )))
    }

    /// Deletes the copies of queues that the source no longer has.
    pub(in crate::core) async fn delete_mirrored(
        &self,
        group: &str,
        is_gone: &(dyn Fn(&Queue) -> bool + Sync),
        mode: StoreMode,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let Some((place, known)) = self.idle_group(group, mode, context).await? else {
            return Ok(());
        };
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
    pub(in crate::core) async fn mirror(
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
        let Some((_, known)) = self.idle_group(group, mode, context).await? else {
            return Ok(());
        };
        let is_spared = mode.has_safeguards && !mode.is_move && known.values().any(Queue::is_local);
        let mut copies = Vec::new();
        for one in offsets {
            let own = known.get(&topic.partitions[one.partition as usize].partition_id);
            match own.filter(|_| !mode.overwrites) {
                Some(_) if is_spared => {}
                Some(own) if mode.has_safeguards && !own.is_local() => copies.push(one.clone()),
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
        let order = if mode.has_safeguards { mode.order } else { 0 };
        let edits = self.replacing(topic, &copies, order, |index| {
            ends.get(index as usize).copied()
        })?;
        self.put(group, &edits, context).await
    }
}
