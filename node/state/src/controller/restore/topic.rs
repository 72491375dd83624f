//! The commands that begin and finish the restore of one topic, in a cluster that may be in use.
//!
//! The topic gets new ids, like any new one. It is closed to clients in between, and nothing else is.

use super::{check_number, invalid};
use crate::{
    controller::{ControllerState, TopicRecord, mutation::Mutation, settings},
    failure::{Failure, Reason, Subreason},
    version::TOPIC_RESTORE,
};
use bytes::Bytes;
use imprint_proto::{envelope, v1};
use prost::Message;
use std::{collections::BTreeMap, sync::Arc};

const MAX_SOURCE_BYTES: usize = 512;

envelope! {
    /// Its reply is `imprint.v1.BeginTopicRestoreResponse`.
    #[derive(Debug, Clone, PartialEq)]
    pub struct BeginTopicRestore: version 0, compat 0 {
        source: String,
        name: String,
        replication: u32,
        settings: BTreeMap<String, String>,
        /// By index, the offsets at which the restored log begins and ends.
        partitions: Vec<(u64, u64)>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct FinishTopicRestore: version 0, compat 0 {
        name: String,
        topic_id: u64,
    }
}

/// Says what to do about a topic whose restore has not finished.
pub(super) fn unfinished(name: &str, source: &str) -> String {
    format!(
        "topic {name:?} is being restored with {source:?}; if `imprint restore` was interrupted, run it again with these flags and any --offsets, --group or --no-offsets that it had, or delete the topic"
    )
}

impl ControllerState {
    /// The topic that a topic restore created, whether or not that has finished.
    pub fn restored_topic(&self, name: &str, topic_id: u64) -> Result<Arc<TopicRecord>, Failure> {
        let ends = &self.sections.restore.ends;
        let is_restored = |topic: &&Arc<TopicRecord>| {
            let mut partitions = topic.partitions.iter();
            topic.topic_id == topic_id && partitions.any(|one| ends.contains_key(&one.partition_id))
        };
        let topic = self.topics.get(name).filter(is_restored).cloned();
        topic.ok_or_else(|| {
            Subreason::NotRestoring.failure(format!(
                "topic {name:?} was deleted, or is not from that restore"
            ))
        })
    }
}

impl BeginTopicRestore {
    fn validate(&self) -> Result<(), Failure> {
        let length = self.source.len();
        if !(1..=MAX_SOURCE_BYTES).contains(&length) {
            return Err(invalid(format!(
                "source: {length} bytes long; allowed: 1 to {MAX_SOURCE_BYTES}"
            )));
        }
        settings::check_name(&self.name).map_err(|refusal| invalid(refusal.problem))?;
        for &(first, end) in &self.partitions {
            if first > check_number("offset", end)? {
                return Err(invalid(format!(
                    "a partition begins at offset {first}, after its end {end}"
                )));
            }
        }
        Ok(())
    }
}

impl Mutation for BeginTopicRestore {
    const KIND: u32 = 122;
    const FEATURE: &'static str = TOPIC_RESTORE;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        self.validate()?;
        state.sections.restore.check_finished()?;
        let max_replication = u32::try_from(state.placeable_nodes().len()).unwrap_or(u32::MAX);
        let reply = |topic_id, resumed| {
            let reply = v1::BeginTopicRestoreResponse {
                resumed,
                topic_id,
                max_replication,
                ..Default::default()
            };
            Ok(reply.encode_to_vec().into())
        };
        let name = &self.name;
        if let Some(topic) = state.topics.get(name) {
            let message = match state.sections.restore.sources.get(&topic.topic_id) {
                Some(source) if *source == self.source => return reply(topic.topic_id, true),
                Some(source) => unfinished(name, source),
                None => format!(
                    "topic {name:?} already exists; nothing was changed. --as restores under another name, or delete the topic first"
                ),
            };
            return Err(
                Failure::new(Reason::TopicExists, message).with_fact("topic", name.as_str())
            );
        }
        let topic = state.create_for_restore(
            &self.name,
            self.partitions.len(),
            self.replication,
            self.settings,
        )?;
        let restore = Arc::make_mut(&mut state.sections.restore);
        restore.sources.insert(topic.topic_id, self.source);
        for (partition, (first, end)) in topic.partitions.iter().zip(self.partitions) {
            restore.begin_at(partition.partition_id, first);
            restore.ends.insert(partition.partition_id, end);
        }
        reply(topic.topic_id, false)
    }
}

impl Mutation for FinishTopicRestore {
    const KIND: u32 = 123;
    const FEATURE: &'static str = TOPIC_RESTORE;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.restored_topic(&self.name, self.topic_id)?;
        Arc::make_mut(&mut state.sections.restore)
            .sources
            .remove(&self.topic_id);
        Ok(Bytes::new())
    }
}
