//! The commands that begin and finish the restore of a whole backup. [`topic`] has those for one topic.
//!
//! Batches carry their partition id, so a restore keeps the backup's ids where it can. One command creates all topics: their ids
//! interleave, and an id that is below the counter and in no topic counts as deleted for ever.

pub mod topic;

use super::{
    ControllerState, CreateTopic, DEFAULT_REPLICATION, TRANSACTIONS_TOPIC, TopicRecord, Verdict,
    default_replication::FactorOrigin, mutation::Mutation, settings,
};
use crate::{
    access::users::Users,
    failure::{Failure, Reason, Subreason},
    version::RESTORE,
};
use bytes::Bytes;
use imprint_node_base::finding::{Code, Finding};
use imprint_proto::{envelope, v1};
use prost::Message;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Of restored ids and offsets, so that the counters can go on within Kafka's signed numbers.
const MAX_NUMBER: u64 = 1 << 62;
const MAX_BACKUP_ID_BYTES: usize = 128;

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct RestoreRecord: version 1, compat 0 {
        /// Of the latest restore.
        backup_id: String,
        /// The ids of the topics that are being filled.
        filling: BTreeSet<u64>,
        /// By partition id, the offset at which every replica's Raft log begins, unless it is 0.
        first_offsets: BTreeMap<u64, u64>,
        /// Lower ids may belong to other producers in the restored logs, and are fenced.
        first_producer_id: u64,
        /// By id, the topics that are being filled on their own, each with its source. None before the feature `topic-restore`.
        #[since(1)]
        sources: BTreeMap<u64, String> = BTreeMap::new(),
        /// By partition id, the offset up to which a topic restore fills the log, or has filled it.
        #[since(1)]
        ends: BTreeMap<u64, u64> = BTreeMap::new(),
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct RestoredTopic: version 0, compat 0 {
        name: String,
        /// In the cluster that was backed up.
        topic_id: u64,
        replication: u32,
        settings: BTreeMap<String, String>,
        /// Partition id and first offset, by index.
        partitions: Vec<(u64, u64)>,
    }
}

envelope! {
    /// Its reply is `imprint.v1.BeginRestoreResponse`.
    #[derive(Debug, Clone, PartialEq)]
    pub struct BeginRestore: version 0, compat 0 {
        backup_id: String,
        topics: Vec<RestoredTopic>,
        users: Users,
        first_producer_id: u64,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct FinishRestore: version 0, compat 0 {
        backup_id: String,
    }
}

impl RestoreRecord {
    pub fn is_filling(&self, topic: &TopicRecord) -> bool {
        self.filling.contains(&topic.topic_id) || self.sources.contains_key(&topic.topic_id)
    }

    /// Fails while the topic is being filled.
    pub fn check_filled(&self, topic: &TopicRecord) -> Result<(), Failure> {
        match self.sources.get(&topic.topic_id) {
            Some(source) => {
                Err(Subreason::RestoreInProgress.failure(topic::unfinished(&topic.name, source)))
            }
            None if self.is_filling(topic) => self.check_finished(),
            None => Ok(()),
        }
    }

    /// The offset up to which a topic restore fills a partition, or has filled it.
    pub fn end_of(&self, topic: &TopicRecord, index: u32) -> Option<u64> {
        let partition = topic.partitions.get(index as usize)?;
        self.ends.get(&partition.partition_id).copied()
    }

    pub(super) fn begin_at(&mut self, partition_id: u64, first_offset: u64) {
        if first_offset > 0 {
            self.first_offsets.insert(partition_id, first_offset);
        }
    }

    /// Fails while the restore of a whole backup is in progress.
    pub fn check_finished(&self) -> Result<(), Failure> {
        if self.filling.is_empty() {
            return Ok(());
        }
        Err(Subreason::RestoreInProgress.failure(format!(
            "backup {:?} is being restored; if `imprint restore` was interrupted, run it again",
            self.backup_id
        )))
    }

    fn check_backup(&self, backup_id: &str) -> Result<(), Failure> {
        match self.backup_id == backup_id {
            true => Ok(()),
            false => Err(Subreason::NotRestoring.failure("that backup is not being restored")),
        }
    }
}

impl ControllerState {
    /// One for each restore that is in progress.
    pub fn unfinished_restores(&self) -> Vec<Finding> {
        let (restore, code) = (&self.sections.restore, Code::RestoreUnfinished);
        let topics = self.topics.values().filter_map(|topic| {
            let source = restore.sources.get(&topic.topic_id)?;
            Some(code.about_topic(&topic.name, topic::unfinished(&topic.name, source)))
        });
        let whole = restore.check_finished().err();
        let whole = whole.map(|failure| code.about_cluster(failure.message));
        whole.into_iter().chain(topics).collect()
    }

    /// A topic that is being filled: by the topic restore that gave it `topic_id`, or if that is 0, by the restore of this backup.
    pub fn filling_topic(
        &self,
        (backup_id, topic_id): (&str, u64),
        name: &str,
        partition: u32,
    ) -> Result<Arc<TopicRecord>, Failure> {
        let restore = &self.sections.restore;
        if topic_id == 0 {
            restore.check_backup(backup_id)?;
        }
        let is_filling = |topic: &&Arc<TopicRecord>| match topic_id {
            0 => restore.filling.contains(&topic.topic_id),
            id => id == topic.topic_id && restore.sources.contains_key(&id),
        };
        let Some(topic) = self.topics.get(name).filter(is_filling) else {
            return Err(Subreason::NotRestoring.failure(format!(
                "topic {name:?} is not being restored: it was deleted, or the restore has finished"
            )));
        };
        let partitions = topic.partitions.len();
        match (partition as usize) < partitions {
            true => Ok(Arc::clone(topic)),
            false => Err(Failure::partition_not_found(name, partition, partitions)),
        }
    }

    /// For a deleted topic. Deleting all topics of a restore abandons it.
    pub(super) fn forget_restored(&mut self, topic: &TopicRecord) {
        let restore = Arc::make_mut(&mut self.sections.restore);
        restore.filling.remove(&topic.topic_id);
        restore.sources.remove(&topic.topic_id);
        for partition in &topic.partitions {
            restore.ends.remove(&partition.partition_id);
            restore.first_offsets.remove(&partition.partition_id);
        }
    }

    /// For the partitions that get an empty log in a forced recovery. Those of an unfinished restore are filled again.
    pub(super) fn restart_restored(&mut self, restarts: impl Fn(u64) -> bool) {
        let restore = Arc::make_mut(&mut self.sections.restore);
        let finished = self
            .topics
            .values()
            .filter(|topic| !restore.sources.contains_key(&topic.topic_id));
        for partition in finished
            .flat_map(|topic| &topic.partitions)
            .filter(|one| restarts(one.partition_id))
        {
            restore.ends.remove(&partition.partition_id);
        }
    }

    fn check_empty(&self, backup_id: &str) -> Result<(), Failure> {
        let restore = &self.sections.restore;
        let found = match self.topics.values().find(|topic| !topic.is_internal()) {
            Some(_) if !restore.filling.is_empty() => format!(
                "the restore of backup {:?} is unfinished; continue it with --backup, or delete its topics",
                restore.backup_id
            ),
            Some(_) if restore.backup_id == backup_id => "this backup was already restored".into(),
            Some(topic) => format!("topic {:?} exists", topic.name),
            // They would keep producer ids that the restore fences.
            None if self.topics.contains_key(TRANSACTIONS_TOPIC) => {
                "transactional producers have used it".into()
            }
            None => return Ok(()),
        };
        Err(not_empty(&found))
    }

    /// A topic that gets fewer replicas than it had, for lack of nodes, follows the default from there.
    fn create_for_restore(
        &mut self,
        name: &str,
        partitions: usize,
        replication: u32,
        settings: BTreeMap<String, String>,
    ) -> Result<TopicRecord, Failure> {
        let nodes = u32::try_from(self.placeable_nodes().len()).unwrap_or(u32::MAX);
        let answer = self.create_named(CreateTopic {
            name: name.to_owned(),
            partitions: u32::try_from(partitions).unwrap_or(u32::MAX),
            replication: replication.min(nodes),
            settings,
            token: [0; 16],
        });
        if answer.verdict == Verdict::TenantLimit {
            return Err(Subreason::TenantLimit.failure(answer.reason));
        }
        let (field, problem) = (answer.field, answer.reason);
        let refused = || invalid(format!("topic {name:?}: {field}: {problem}"));
        let topic = answer.topic.ok_or_else(refused)?;
        let origin = match replication as usize {
            1..DEFAULT_REPLICATION => FactorOrigin::Unknown,
            _ => FactorOrigin::Default,
        };
        self.set_factor_origin(topic.topic_id, origin);
        Ok(topic)
    }

    fn create_restored(&mut self, restored: RestoredTopic, shift: u64) -> Result<(), Failure> {
        let (name, count) = (&restored.name, restored.partitions.len());
        let mut topic =
            self.create_for_restore(name, count, restored.replication, restored.settings)?;
        let restore = Arc::make_mut(&mut self.sections.restore);
        restore.filling.insert(topic.topic_id);
        for (partition, (id, first_offset)) in topic.partitions.iter_mut().zip(restored.partitions)
        {
            partition.partition_id = id + shift;
            restore.begin_at(id + shift, first_offset);
        }
        self.topics.insert(restored.name, Arc::new(topic));
        Ok(())
    }
}

pub fn not_empty(found: &str) -> Failure {
    Subreason::ClusterNotEmpty.failure(format!("the cluster is not empty: {found}"))
}

fn invalid(problem: String) -> Failure {
    Failure::new(Reason::InvalidArgument, problem)
}

fn check_number(what: &str, number: u64) -> Result<u64, Failure> {
    match number <= MAX_NUMBER {
        true => Ok(number),
        false => Err(invalid(format!(
            "{what} {number}, the limit is {MAX_NUMBER}"
        ))),
    }
}

impl BeginRestore {
    /// Returns the partition ids.
    fn validate(&self) -> Result<BTreeSet<u64>, Failure> {
        let length = self.backup_id.len();
        if !(1..=MAX_BACKUP_ID_BYTES).contains(&length) {
            return Err(invalid(format!(
                "backup_id: {length} bytes long; allowed: 1 to {MAX_BACKUP_ID_BYTES}"
            )));
        }
        check_number("producer id", self.first_producer_id)?;
        let (mut names, mut ids) = (BTreeSet::new(), BTreeSet::new());
        for topic in &self.topics {
            settings::check_name(&topic.name).map_err(|refusal| invalid(refusal.problem))?;
            check_number("topic id", topic.topic_id)?;
            if !names.insert(&topic.name) {
                return Err(invalid(format!("topic {:?} is listed twice", topic.name)));
            }
            for (id, first_offset) in &topic.partitions {
                check_number("offset", *first_offset)?;
                if !ids.insert(*id) {
                    return Err(invalid(format!("partition id {id} is listed twice")));
                }
            }
        }
        Ok(ids)
    }
}

impl Mutation for BeginRestore {
    const KIND: u32 = 120;
    const FEATURE: &'static str = RESTORE;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let ids = self.validate()?;
        let restore = &state.sections.restore;
        let mut reply = v1::BeginRestoreResponse {
            resumed: restore.backup_id == self.backup_id && !restore.filling.is_empty(),
            max_replication: u32::try_from(state.placeable_nodes().len()).unwrap_or(u32::MAX),
            ..v1::BeginRestoreResponse::default()
        };
        if reply.resumed {
            return Ok(reply.encode_to_vec().into());
        }
        state.check_empty(&self.backup_id)?;
        if let Some((first, last)) = ids.first().zip(ids.last()) {
            let shift = state.next_partition_id.saturating_sub(*first);
            let last = check_number("partition id", last.saturating_add(shift))?;
            for topic in self.topics {
                // A new topic id tells a client of the old cluster that its positions are void.
                state.next_topic_id = state.next_topic_id.max(topic.topic_id + 1);
                state.create_restored(topic, shift)?;
            }
            state.next_partition_id = last + 1;
            reply.partition_id_shift = shift;
        }
        reply.existing_users = super::users::merge(state, self.users)?;
        let restore = Arc::make_mut(&mut state.sections.restore);
        restore.first_producer_id = state.producers.restart_at(self.first_producer_id);
        restore.backup_id = self.backup_id;
        Ok(reply.encode_to_vec().into())
    }
}

impl Mutation for FinishRestore {
    const KIND: u32 = 121;
    const FEATURE: &'static str = RESTORE;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        state.sections.restore.check_backup(&self.backup_id)?;
        Arc::make_mut(&mut state.sections.restore).filling.clear();
        Ok(Bytes::new())
    }
}
