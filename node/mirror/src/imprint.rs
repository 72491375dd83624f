//! Another Imprint cluster as a source, read with the right `backup`.
//!
//! A denial of a topic or group withholds only that, and is reported as a Kafka source's is.

use crate::{
    fetched::Fetched,
    seams::CountingDial,
    signed_offset,
    source::{
        Access, Configs, GroupOffset, GroupQuery, OpenTransaction, Pace, ReadError, Reader, Source,
        SourceError, SourceGroup, SourcePartition, SourceTopic, Survey, Wanted,
    },
};
use async_trait::async_trait;
use futures_util::{StreamExt, stream};
use imprint_client::{Client, ClientError, Isolation, PollOptions, Position, TopicPartition};
use imprint_proto::{batch::BatchHeader, v1};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Semaphore, time::Instant};

const BACKLOG_BYTES: u32 = 2 << 20;
/// The size limit of a long poll. Every partition can have one in flight.
const TAIL_BYTES: u32 = 64 << 10;
const BACKLOG_POLLS: usize = 16;
const LOOKUPS_AT_A_TIME: usize = 16;
const TAIL_WAIT: Duration = Duration::from_secs(1);
/// A replica that lags by more than this is not trusted for the source's high watermark.
const MAX_STALENESS: Duration = Duration::from_secs(10);
/// An assumed bound on Raft terms. A Kafka leader epoch is the topic's epoch base plus the term.
const MAX_TERM: u32 = 100_000;

#[derive(Clone)]
pub(crate) struct ImprintSource {
    client: Client,
    dial: Arc<CountingDial>,
    backlog_polls: Arc<Semaphore>,
}

impl From<ClientError> for SourceError {
    fn from(error: ClientError) -> Self {
        Self(error.to_string())
    }
}

fn is_denied(error: &ClientError) -> bool {
    error.reason() == Some("PERMISSION_DENIED")
}

/// The source's checkpoint, without what the link's user is denied.
///
/// # Errors
/// If the source does not answer, or refuses it all.
pub async fn permitted_checkpoint(client: &Client) -> Result<v1::Checkpoint, SourceError> {
    let checkpoint = client.backups().permitted_checkpoint().await;
    checkpoint.map_err(|error| match is_denied(&error) {
        true => SourceError(format!(
            "{error}; a link needs `backup` and no denial on the cluster, and from a source of 0.1.6 or older no denial at all"
        )),
        false => error.into(),
    })
}

impl ImprintSource {
    pub fn new(client: Client, dial: Arc<CountingDial>) -> Self {
        Self {
            client: client
                .backups()
                .reader()
                .with_isolation(Isolation::Committed),
            dial,
            backlog_polls: Arc::new(Semaphore::new(BACKLOG_POLLS)),
        }
    }

    /// Reads a group's members, and its offsets again once no transaction can change them.
    async fn read_final_state(&self, group: &mut SourceGroup) -> Result<(), ClientError> {
        let described = self.client.groups().describe(&group.name).await?;
        group.has_members = !described.members.is_empty();
        let owned = described
            .members
            .into_iter()
            .flat_map(|member| member.partitions);
        group.assigned = owned.map(|partition| partition.topic).collect();
        if group.has_members && group.assigned.is_empty() {
            group.assigned = group.offsets.iter().map(|one| one.topic.clone()).collect();
        }
        if described.queue || group.offsets.is_empty() {
            return Ok(());
        }
        let partitions = Vec::from_iter(
            group
                .offsets
                .iter()
                .map(|one| TopicPartition::new(&one.topic, one.partition)),
        );
        let committed = self
            .client
            .groups()
            .committed(&group.name, &partitions)
            .await?;
        // That call leaves out negative offsets.
        let read = BTreeSet::from_iter(
            committed
                .iter()
                .map(|one| (one.topic.as_str(), one.partition)),
        );
        group.offsets.retain(|one| {
            signed_offset::is_encoded(one.next_offset, &one.metadata)
                && !read.contains(&(one.topic.as_str(), one.partition))
        });
        for one in &committed {
            let offset = i64::try_from(one.next_offset).unwrap_or(i64::MAX);
            let (next_offset, metadata) = signed_offset::encode(offset, &one.metadata);
            group.offsets.push(GroupOffset {
                topic: one.topic.clone(),
                partition: one.partition,
                next_offset,
                metadata,
                queue: Default::default(),
            });
        }
        Ok(())
    }
}

#[async_trait]
impl Source for ImprintSource {
    async fn survey(&self, wanted: Wanted<'_>) -> Result<Survey, SourceError> {
        let checkpoint = permitted_checkpoint(&self.client).await?;
        let log = |one: &v1::BackupPartition| {
            one.failure
                .is_empty()
                .then_some(one.start_offset..one.commit_offset)
        };
        let withheld = checkpoint.withheld.unwrap_or_default();
        let [no_records, no_settings] =
            [withheld.records, withheld.settings].map(BTreeSet::from_iter);
        let mut survey = Survey {
            cluster_id: checkpoint.cluster_id,
            hidden_count: Some(withheld.hidden_topics as usize),
            group_configs: checkpoint.group_configs,
            withheld_group_configs: BTreeSet::from_iter(withheld.group_configs),
            ..Survey::default()
        };
        for topic in checkpoint
            .topics
            .into_iter()
            .filter(|topic| wanted(&topic.name))
        {
            let has_settings = !no_settings.contains(&topic.name);
            if no_records.contains(&topic.name) {
                survey.lacks("Read", &topic.name);
            }
            if !has_settings {
                survey.lacks("DescribeConfigs", &topic.name);
            }
            let surveyed = SourceTopic {
                id: topic.topic_id.to_string(),
                logs: topic.partitions.iter().map(log).collect(),
                epoch: topic.epoch_base.saturating_add(MAX_TERM),
                configs: has_settings
                    .then(|| Configs::Imprint(topic.settings.into_iter().collect())),
            };
            survey.topics.insert(topic.name, surveyed);
        }
        Ok(survey)
    }

    async fn hidden(&self, topics: &[&str]) -> Result<BTreeSet<String>, SourceError> {
        let (admin, mut hidden) = (&self.client.admin(), BTreeSet::new());
        let listed =
            BTreeSet::from_iter(admin.list_topics().await?.into_iter().map(|one| one.name));
        let lookups = Vec::from_iter(
            topics
                .iter()
                .filter(|name| !listed.contains(**name))
                .map(|&name| async move { (name, admin.get_topic(name).await) }),
        );
        let mut lookups = stream::iter(lookups).buffered(LOOKUPS_AT_A_TIME);
        while let Some((name, found)) = lookups.next().await {
            match found {
                Err(error) if is_denied(&error) => _ = hidden.insert(name.to_owned()),
                Err(error) if error.reason() != Some("TOPIC_NOT_FOUND") => return Err(error.into()),
                _ => {}
            }
        }
        Ok(hidden)
    }

    fn reader(&self, partition: SourcePartition) -> Box<dyn Reader> {
        Box::new(ImprintReader {
            source: self.clone(),
            partition,
            identified: None,
            epoch: 0,
            session: 0,
        })
    }

    async fn groups(&self, query: GroupQuery<'_>) -> Result<Vec<SourceGroup>, SourceError> {
        let (backups, mut groups) = (
            self.client.backups(),
            BTreeMap::<String, SourceGroup>::new(),
        );
        if query.is_final {
            let listed = self
                .client
                .groups()
                .list()
                .await?
                .into_iter()
                .filter(|one| one.members > 0 || query.only.is_some());
            groups.extend(listed.map(|one| {
                (
                    one.group,
                    SourceGroup {
                        has_members: one.members > 0,
                        ..SourceGroup::default()
                    },
                )
            }));
        }
        let (exported, withheld) = backups.permitted_groups().await?;
        for name in withheld {
            groups.entry(name).or_default().problem =
                Some("an ACL denies the link's user Describe on it".to_owned());
        }
        for exported in exported {
            let group = groups.entry(exported.name).or_default();
            for topic in exported
                .topics
                .into_iter()
                .filter(|topic| (query.topics)(&topic.topic))
            {
                group
                    .offsets
                    .extend(topic.offsets.into_iter().map(|one| GroupOffset {
                        topic: topic.topic.clone(),
                        partition: one.partition,
                        next_offset: one.next_offset,
                        metadata: one.metadata,
                        queue: one.queue,
                    }));
            }
        }
        groups.retain(|name, group| match query.only {
            Some(only) => only == name,
            None => group.has_members || !group.offsets.is_empty() || group.problem.is_some(),
        });
        // An export has or names every group, or fails.
        for name in query.expected {
            groups.entry(name.clone()).or_default();
        }
        let mut groups = Vec::from_iter(
            groups
                .into_iter()
                .map(|(name, group)| SourceGroup { name, ..group }),
        );
        for group in groups
            .iter_mut()
            .filter(|group| query.is_final && group.problem.is_none())
        {
            let finished = self.read_final_state(group).await;
            group.problem = finished
                .err()
                .filter(|error| error.reason() != Some("GROUP_NOT_FOUND"))
                .map(|error| error.to_string());
        }
        Ok(groups)
    }

    async fn offsets_at(&self, topic: &str, time_ms: u64) -> Result<Vec<u64>, SourceError> {
        let time_us = time_ms.saturating_mul(1000);
        let mut found = self.client.offsets_for_time(topic, &[], time_us).await?;
        found.sort_by_key(|one| one.partition);
        Ok(found.iter().map(|one| one.offset).collect())
    }

    async fn name_transactions(&self, open: &mut Vec<OpenTransaction>) {
        let listed = self.client.transactions().list().await.unwrap_or_default();
        for one in open {
            let is_it =
                |at: &v1::PartitionRef| at.topic == one.topic && at.partition == one.partition;
            let there = listed
                .iter()
                .filter(|known| known.partitions.iter().any(is_it));
            if let Some(oldest) = there.min_by_key(|known| known.opened_at_us) {
                one.name = format!("{:?}", oldest.transactional_id);
            }
        }
    }

    async fn sizes(&self, wanted: Wanted<'_>) -> BTreeMap<String, u64> {
        let (admin, mut sizes) = (self.client.admin(), BTreeMap::new());
        let topics = admin.list_topics().await.unwrap_or_default();
        for topic in topics.into_iter().filter(|topic| wanted(&topic.name)) {
            let Ok(partitions) = admin.describe_partitions(&topic.name).await else {
                break;
            };
            let bytes = partitions.iter().map(|one| {
                one.bytes
                    .max(one.remote_bytes.saturating_add(one.upload_lag_bytes))
            });
            sizes.insert(topic.name, bytes.fold(0, u64::saturating_add));
        }
        sizes
    }

    fn imprint(&self) -> Option<&Client> {
        Some(&self.client)
    }

    async fn access(&self) -> Result<Access, SourceError> {
        Ok(Access::Users(
            permitted_checkpoint(&self.client).await?.users,
        ))
    }
}

/// A poll names its topic, and the reply has no ids but those in its batches.
struct ImprintReader {
    source: ImprintSource,
    partition: SourcePartition,
    /// The count of opened connections when the ids were last checked, and the partition's id.
    identified: Option<(u64, u64)>,
    epoch: u64,
    session: u64,
}

impl ImprintReader {
    /// Checks the cluster and topic ids, and returns the partition's id. Ids are never reused, so the check covers earlier polls.
    async fn identify(&mut self) -> Result<u64, SourceError> {
        let (admin, opened) = (self.source.client.admin(), self.source.dial.opened());
        let (status, topic) =
            tokio::try_join!(admin.status(), admin.get_topic(&self.partition.topic))?;
        self.partition
            .check_ids(&status.cluster_id, &topic.topic_id.to_string())?;
        let partition = topic.partitions.get(self.partition.index as usize);
        let id = partition.map_or(0, |partition| partition.partition_id);
        // The comparison that a new session begins may meet a trim, which must not begin another.
        if self.identified.replace((opened, id)) != Some((opened, id)) {
            self.session += 1;
        }
        Ok(id)
    }
}

#[async_trait]
impl Reader for ImprintReader {
    async fn read(&mut self, offset: u64, pace: Pace) -> Result<Fetched, ReadError> {
        let (max_bytes, max_wait, mut permit) = match pace {
            Pace::Tail => (TAIL_BYTES, TAIL_WAIT, None),
            Pace::Backlog => (
                BACKLOG_BYTES,
                Duration::ZERO,
                Arc::clone(&self.source.backlog_polls)
                    .acquire_owned()
                    .await
                    .ok(),
            ),
        };
        let (options, asked) = (
            PollOptions {
                max_bytes,
                max_wait,
                ..PollOptions::default()
            },
            Instant::now(),
        );
        let SourcePartition { topic, index, .. } = &self.partition;
        let reply = match self
            .source
            .client
            .poll_stored(topic, *index, Position::Offset(offset), options)
            .await
        {
            Ok(reply) => reply,
            Err(error) => {
                let (start, _) = error.offsets().ok_or(SourceError::from(error))?;
                self.identify().await?;
                return Err(if offset < start {
                    ReadError::Trimmed { start }
                } else {
                    ReadError::Shorter
                });
            }
        };
        // A reply has at least one batch, however large.
        if permit.is_none() && reply.batches.len() > TAIL_BYTES as usize {
            permit = Arc::clone(&self.source.backlog_polls)
                .try_acquire_owned()
                .ok();
            if permit.is_none() {
                drop(reply);
                return self.read(offset, Pace::Backlog).await;
            }
        }
        let staleness = Duration::from_millis(reply.staleness_ms);
        if staleness > MAX_STALENESS && reply.batches.is_empty() {
            return Err(SourceError(
                "the source's replica has lost touch with its leader".to_owned(),
            )
            .into());
        }
        let polled_id = BatchHeader::decode(&reply.batches)
            .ok()
            .map(|header| header.partition_id);
        let is_known = |(opened, id): (u64, u64)| {
            opened == self.source.dial.opened() && polled_id.is_none_or(|polled| polled == id)
        };
        if !self.identified.is_some_and(is_known) {
            let id = self.identify().await?;
            if polled_id.is_some_and(|polled| polled != id) {
                return Err(SourceError(
                    "the source has sent another partition's batches".to_owned(),
                )
                .into());
            }
        }
        // A forced recovery, which can truncate the log, begins a new epoch.
        if let Some(epoch) = reply
            .epochs
            .iter()
            .map(|range| range.epoch)
            .max()
            .filter(|epoch| *epoch > self.epoch)
        {
            (self.epoch, self.session) = (epoch, self.session + 1);
        }
        let as_of = asked
            .checked_sub(staleness.min(MAX_STALENESS))
            .unwrap_or(asked);
        Ok(Fetched {
            session: self.session,
            _permit: permit.map(Arc::new),
            ..Fetched::of_poll(reply, as_of)
        })
    }
}
