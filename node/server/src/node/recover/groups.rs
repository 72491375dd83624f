//! Moves the consumer groups that are ahead of a surviving partition back to its end.
//!
//! The commands are appended before the node starts, so no group ever sees its old offset. They follow the markers of
//! [`super::transactions`], which may commit further offsets.

use super::{Recovery, Remains};
use crate::{
    consumer_groups::{
        GroupsState,
        rewind::{self, Rewind},
    },
    controller::{GROUPS_TOPIC, batch_of},
    replicated::{Shard, ShardMachine, StateMachine},
};
use bytes::Bytes;
use std::{collections::BTreeMap, io, sync::Arc};

impl Recovery {
    /// What would be moved, and the commands for that, by index into [`Recovery::partitions`].
    pub(super) async fn plan_rewinds(
        &self,
    ) -> io::Result<(Vec<Rewind>, BTreeMap<usize, Vec<Bytes>>)> {
        let end_of = |kept: &Remains| {
            let partition = (kept.topic.topic_id, kept.index as u32);
            (partition, kept.offsets.as_ref().map_or(0, |kept| kept.end))
        };
        // An only replica has lost nothing.
        let cuts = BTreeMap::from_iter(
            self.partitions
                .iter()
                .filter(|kept| !kept.is_complete)
                .map(end_of),
        );
        let (mut all, mut commands) = (Vec::new(), BTreeMap::new());
        for (at, kept) in self.partitions.iter().enumerate() {
            if kept.topic.name != GROUPS_TOPIC || kept.offsets.is_none() {
                continue;
            }
            let (log, shard) = (
                self.open(&kept.topic, kept.index)?,
                Arc::<Shard<GroupsState>>::default(),
            );
            let replayed = log
                .replay(Box::new(ShardMachine::new(Arc::clone(&shard))))
                .await;
            log.close().await?;
            // The search for transactions has reported that.
            if replayed.is_err() {
                continue;
            }
            let state = GroupsState::restore(shard.read(StateMachine::snapshot));
            let mut state = state.map_err(io::Error::other)?;
            for marker in self.transactions.offset_markers(at) {
                state.apply_command(marker, 0).map_err(io::Error::other)?;
            }
            let ahead = Vec::from_iter(rewind::positions(&state).into_iter().filter_map(
                |position| {
                    let cut = *cuts.get(&(position.topic.topic_id, position.partition))?;
                    (cut < position.next_offset).then_some((position, cut))
                },
            ));
            commands.insert(at, rewind::commands(&state, &ahead));
            all.extend(ahead);
        }
        Ok((all, commands))
    }

    /// Call it after the transactions are settled.
    pub(super) async fn rewind_groups(&self) -> io::Result<()> {
        for (at, commands) in self.rewind_commands.iter().filter(|(_, it)| !it.is_empty()) {
            let kept = &self.partitions[*at];
            let log = self.open(&kept.topic, kept.index)?;
            for command in commands.chunks(1) {
                let batch = batch_of(kept.group(), command, self.io.clock.now_micros());
                log.append(batch.map_err(io::Error::other)?).await?;
            }
            log.close().await?;
        }
        self.log.flush_lazy();
        Ok(())
    }
}
