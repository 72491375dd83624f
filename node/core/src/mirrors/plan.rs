//! What a new link would copy, how much disk that takes, and what would stop the move.

use super::{
    Mirrors,
    old_format::read_some,
    peak::{Growth, PEAK_WARNING, READERS_WARNING, fits},
    small_batches::BatchSizes,
    sources::SourceClient,
    sync::{HIDDEN_TOPICS, OffsetRanges, SkippedTopics, first_offsets, with_deadline},
    verdict::{left_out, unbegun_queues},
};
use futures_util::{FutureExt, StreamExt, stream};
use imprint_mirror::{
    Configs, Converted, GroupQuery, SourceGroup, SourceKind, SourcePartition, SourceTopic, Survey,
    Target, convert,
};
use imprint_node_base::{request::CallContext, support::btree};
use imprint_node_state::controller::{
    Command, ControllerState, CreateTopic, Verdict, mirrors::LinkRecord,
};
use imprint_proto::v1;
use std::collections::BTreeSet;
use tokio::time::{sleep_until, timeout};

const SAMPLES_AT_A_TIME: usize = 8;
const MAX_OBSTACLES: usize = 100;

struct TopicPlan<'a> {
    name: &'a String,
    source: &'a SourceTopic,
    /// The offsets to copy; empty where they are unknown.
    logs: OffsetRanges,
    notes: Vec<String>,
    growth: Growth,
    /// The samples: their offsets, their bytes at the source, and their batches here.
    sampled_offsets: u64,
    fetched_bytes: u64,
    stored: BatchSizes,
    obstacle: Option<String>,
}

fn scale(value: u64, times: u64, per: u64) -> Option<u64> {
    let scaled = (u128::from(value) * u128::from(times)).checked_div(per.into())?;
    Some(u64::try_from(scaled).unwrap_or(u64::MAX))
}

fn offsets_in<'a>(logs: impl IntoIterator<Item = &'a std::ops::Range<u64>>) -> u64 {
    let counts = logs
        .into_iter()
        .map(|log| log.end.saturating_sub(log.start));
    counts.fold(0, u64::saturating_add)
}

impl TopicPlan<'_> {
    /// `at_source` leaves out what Kafka has in its bucket, so a tiered topic's size comes from its offsets.
    fn bytes(&self, at_source: Option<u64>) -> Option<u64> {
        let is_tiered = matches!(&self.source.configs, Some(Configs::Kafka(configs))
            if configs.get("remote.storage.enable").is_some_and(|(value, _)| value == "true"));
        let offsets = offsets_in(&self.logs);
        let Some(bytes) = at_source.filter(|_| !is_tiered) else {
            return scale(offsets, self.stored.bytes, self.sampled_offsets);
        };
        let bytes = scale(
            bytes,
            offsets,
            offsets_in(self.source.logs.iter().flatten()),
        )
        .unwrap_or(0);
        // A reply may end with batches that were not converted.
        Some(bytes).max(scale(bytes, self.stored.bytes, self.fetched_bytes))
    }
}

impl Mirrors {
    pub(super) async fn plan(
        &self,
        client: &SourceClient,
        link: &LinkRecord,
        survey: &Survey,
        skipped: SkippedTopics,
        context: &CallContext,
    ) -> v1::CreateLinkResponse {
        let wanted = |name: &str| survey.topics.contains_key(name);
        let sampled = async {
            let mut topics = Vec::new();
            for topic in &survey.topics {
                topics.push(self.plan_topic(client, link, topic, context).await);
            }
            let unsampled = self.sample(client, survey, &mut topics, context).await;
            (topics, unsampled)
        };
        let query = GroupQuery {
            only: None,
            topics: &wanted,
            expected: &BTreeSet::new(),
            is_final: false,
        };
        let ((topics, unsampled), sizes, groups) = tokio::join!(
            sampled,
            timeout(context.left(), client.source.sizes(&wanted)),
            with_deadline(context, client.source.groups(query))
        );
        let groups = match groups {
            Ok(groups) => Vec::from_iter(
                groups
                    .iter()
                    .chain(&unbegun_queues(survey, |name| {
                        groups.iter().find(|one| one.name == name)
                    }))
                    .filter_map(|group| group_obstacle(survey, &topics, group)),
            ),
            Err(failure) => vec![format!(
                "the groups could not be checked: {}",
                failure.message
            )],
        };
        let in_the_way = skipped
            .keys()
            .filter(|topic| *topic != HIDDEN_TOPICS && link.why_excluded(topic).is_none());
        let in_the_way = in_the_way.map(|topic| {
            format!(
                "topic {topic:?} would stay behind: `imprint mirror promote` needs --abandon-topic"
            )
        });
        let obstacles = topics.iter().filter_map(|topic| topic.obstacle.clone());
        let obstacles = obstacles
            .chain(self.tenant_obstacles(link, survey))
            .chain(in_the_way)
            .chain(groups)
            .take(MAX_OBSTACLES)
            .collect();
        let sizes = sizes.unwrap_or_default();
        let is_on_disk =
            |topic: &TopicPlan<'_>| !(link.spec.tiered && topic.growth.can_be_tiered());
        let on_disk = Vec::from_iter(topics.iter().map(is_on_disk));
        let mut topics = Vec::from_iter(topics.into_iter().map(|mut topic| {
            if topic.stored.are_small() && client.kind() == SourceKind::Kafka {
                topic.notes.push("its batches are small, so it gets compress_history=true and closed segments take less".to_owned());
            }
            if topic.growth.has_excess() {
                topic.notes.push(READERS_WARNING.to_owned());
            }
            let bytes = topic.bytes(sizes.get(topic.name).copied());
            let sample = (topic.stored.bytes, topic.fetched_bytes);
            v1::PlannedMirror {
                name: topic.name.clone(),
                partitions: topic.logs.len() as u32,
                offsets: offsets_in(&topic.logs),
                bytes,
                peak_bytes: bytes.map(|bytes| topic.growth.peak(bytes, sample)),
                notes: topic.notes,
            }
        }));
        let state = self.node.controller();
        let disks = state.nodes.keys().map(|node| self.disks.disk_status(*node));
        let free =
            Vec::from_iter(disks.map(|disk| disk.free_bytes.saturating_sub(disk.soft_floor_bytes)));
        let local = topics.iter_mut().zip(on_disk).filter(|(_, is_on)| *is_on);
        let local = Vec::from_iter(local.map(|(topic, _)| topic));
        let peaks = local.iter().filter_map(|topic| topic.peak_bytes);
        if !fits(
            &free,
            self.replication_of(&link.spec),
            peaks.fold(0, u64::saturating_add),
        ) {
            for topic in local {
                topic.notes.push(PEAK_WARNING.to_owned());
            }
        }
        let of_all_replicas = |bytes: fn(&v1::PlannedMirror) -> Option<u64>| {
            let sum = topics.iter().filter_map(bytes).fold(0, u64::saturating_add);
            sum.saturating_mul(self.replication_of(&link.spec))
        };
        let needed_bytes = of_all_replicas(|topic| topic.bytes);
        let peak_bytes = of_all_replicas(|topic| topic.peak_bytes);
        v1::CreateLinkResponse {
            source_cluster_id: survey.cluster_id.clone(),
            topics,
            skipped: skipped.into_iter().collect(),
            missing_rights: survey.missing_rights.clone(),
            needed_bytes,
            peak_bytes,
            free_bytes: free.into_iter().fold(0, u64::saturating_add),
            obstacles,
            unsampled_partitions: unsampled as u32,
            access_notes: Vec::new(),
        }
    }

    /// Why tenants would refuse the mirrors. They are created in a copy of the state, so that their partitions add up.
    fn tenant_obstacles(&self, link: &LinkRecord, survey: &Survey) -> Vec<String> {
        let (mut trial, mut obstacles) =
            (ControllerState::clone(&self.node.controller()), Vec::new());
        for (name, source) in &survey.topics {
            if trial.sections.tenants.of(name).is_some()
                && let Some(configs) = &source.configs
            {
                let answer = trial.apply(Command::CreateTopic(CreateTopic {
                    name: name.clone(),
                    partitions: source.logs.len() as u32,
                    replication: link.spec.replication,
                    settings: self.translate(configs).settings,
                    token: [0; 16],
                }));
                if answer.verdict == Verdict::TenantLimit {
                    obstacles.push(answer.reason);
                }
            }
        }
        obstacles
    }

    async fn plan_topic<'a>(
        &self,
        client: &SourceClient,
        link: &LinkRecord,
        (name, source): (&'a String, &'a SourceTopic),
        context: &CallContext,
    ) -> TopicPlan<'a> {
        let translated = source
            .configs
            .as_ref()
            .map(|configs| self.translate(configs))
            .unwrap_or_default();
        let mut logs = Vec::from_iter(
            source
                .logs
                .iter()
                .map(|log| log.clone().unwrap_or_default()),
        );
        let firsts = first_offsets(client, link, (name, &translated), &logs, context).await;
        for (log, first) in logs.iter_mut().zip(firsts.unwrap_or_default()) {
            log.start = first;
        }
        let leaderless = source.logs.iter().position(Option::is_none);
        TopicPlan {
            name,
            source,
            growth: Growth::of(&translated, client.kind(), logs.len()),
            logs,
            notes: translated.notes,
            sampled_offsets: 0,
            fetched_bytes: 0,
            stored: BatchSizes::default(),
            obstacle: leaderless.map(|index| format!("no leader of {name}/{index} has answered: each node must reach every broker at its advertised address")),
        }
    }

    /// Converts the first batches of each partition, and then those in its middle, until the deadline. All topics get their turn
    /// before any gets its second. Returns how many partitions were left out.
    async fn sample(
        &self,
        client: &SourceClient,
        survey: &Survey,
        topics: &mut [TopicPlan<'_>],
        context: &CallContext,
    ) -> usize {
        let mut wanted = Vec::new();
        for (at, topic) in topics.iter().enumerate() {
            for (index, log) in (0..).zip(&topic.logs).filter(|(_, log)| !log.is_empty()) {
                wanted.push((0, index, at, log.start));
                wanted.push((1, index, at, log.start.midpoint(log.end)));
            }
        }
        wanted.sort_unstable();
        let mut unsampled = btree::set(wanted.iter().map(|(_, index, at, _)| (*at, *index)));
        let reads = Vec::from_iter(wanted.into_iter().map(|(_, index, at, offset)| {
            let partition = SourcePartition {
                cluster_id: survey.cluster_id.clone(),
                topic: topics[at].name.clone(),
                topic_id: topics[at].source.id.clone(),
                index,
            };
            async move {
                (
                    at,
                    index,
                    offset,
                    Box::pin(self.sample_at(client, partition, offset)).await,
                )
            }
            .boxed()
        }));
        let mut samples = stream::iter(reads)
            .buffer_unordered(SAMPLES_AT_A_TIME)
            .take_until(sleep_until(context.deadline))
            .boxed();
        while let Some((at, index, offset, sample)) = samples.next().await {
            let (topic, Some((bytes, converted))) = (&mut topics[at], sample) else {
                continue;
            };
            unsampled.remove(&(at, index));
            match converted.fault {
                Some(fault) => {
                    _ = topic
                        .obstacle
                        .get_or_insert(format!("{}/{index} would halt: {fault}", topic.name))
                }
                None => {
                    topic.sampled_offsets += converted.next - offset;
                    topic.fetched_bytes += bytes;
                    topic.stored.add(&converted.batches);
                }
            }
        }
        unsampled.len()
    }

    /// The size of one reply, and its batches as a mirror would store them.
    async fn sample_at(
        &self,
        client: &SourceClient,
        partition: SourcePartition,
        next: u64,
    ) -> Option<(u64, Converted)> {
        let fetched = read_some(client.source.reader(partition).as_mut(), next)
            .await
            .ok()?;
        let (bytes, limits) = (fetched.bytes(), self.fetched_limits());
        let target = Target {
            next,
            producer_id: 1,
            limits,
            now_us: self.clock.now_micros(),
        };
        self.node
            .compute_in_turn(imprint_node_base::turns::BACKGROUND, bytes, move || {
                (bytes, convert(&fetched, target))
            })
            .await
            .ok()
    }
}

fn group_obstacle(
    survey: &Survey,
    topics: &[TopicPlan<'_>],
    group: &SourceGroup,
) -> Option<String> {
    let why = match &group.problem {
        Some(problem) => format!(
            "the offsets of group {:?} can't be read: {problem}; allow Describe on it",
            group.name
        ),
        None => left_out(survey, group, |topic, index| {
            let at = topics.binary_search_by_key(&topic, |one| one.name).ok()?;
            Some(topics[at].logs.get(index)?.start)
        })?
        .sentence(),
    };
    Some(format!(
        "{why}, or give `imprint mirror promote` --abandon-group"
    ))
}
