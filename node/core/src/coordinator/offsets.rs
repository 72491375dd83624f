//! Committed offsets: commit, fetch and seek.

use super::{
    Coordinator, Seek, Target,
    leader::{GroupCoordinator, refused},
    members::facts,
    no_group,
};
use crate::routing::{
    leader::confirm_leader,
    lookup::{Found, all_partitions, partition_in},
    query::{ask_each, questions},
};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    consumer_groups::{Command, CommitOffsets, GroupsState, NewOffset, TopicOffsets},
    controller::ControllerState,
    forward::calls::Op,
};
use imprint_proto::v1;
use std::collections::BTreeMap;

/// Offsets in one command: with the longest metadata it stays well below a batch's limit.
pub(crate) const OFFSETS_PER_COMMAND: usize = 250;

/// A partition whose offset is to be noted, with its place in the request.
struct Wanted {
    at: usize,
    found: Found,
    offset: NewOffset,
}

/// A partition as a request names it, and its lookup.
type Named = (String, u32, Result<Found, Failure>);

impl GroupCoordinator {
    /// A fetch of those partitions in which the group's members allow a seek.
    fn unowned(&self, name: &str, partitions: &[Named]) -> v1::FetchOffsetsRequest {
        let partitions = self.shard.read(|state| {
            let group = state.group(name);
            let unowned = (partitions.iter())
                .filter(|(topic, index, _)| group.is_none_or(|it| it.can_seek(topic, *index)));
            Vec::from_iter(unowned.map(|(topic, partition, _)| v1::TopicPartition {
                topic: topic.clone(),
                partition: *partition,
                topic_id: 0,
            }))
        });
        v1::FetchOffsetsRequest {
            group: name.to_owned(),
            partitions,
        }
    }
}

impl Coordinator {
    pub(super) async fn commit_here(
        &self,
        coordinator: &GroupCoordinator,
        request: v1::CommitOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::CommitOffsetsResponse, Failure> {
        let names = request
            .offsets
            .iter()
            .map(|offset| (offset.topic.as_str(), offset.partition));
        let found = self.find_all(names, context).await?;
        let asks = request
            .offsets
            .iter()
            .zip(found)
            .map(|(offset, found)| async move {
                let found = found?;
                self.check_committable(&found, offset.next_offset, context)
                    .await?;
                Ok(found)
            });
        let checked: Vec<Result<Found, Failure>> = ask_each(asks).await;
        let mut results = vec![Ok(()); checked.len()];
        let mut wanted = Vec::new();
        for (at, (found, offset)) in checked.into_iter().zip(&request.offsets).enumerate() {
            match found {
                Ok(found) => wanted.push(Wanted {
                    at,
                    found,
                    offset: NewOffset {
                        partition: offset.partition,
                        next_offset: offset.next_offset,
                        metadata: offset.metadata.clone(),
                    },
                }),
                Err(failure) => results[at] = Err(failure),
            }
        }
        let to = CommitOffsets {
            group: request.group.clone(),
            member_id: request.member_id.clone(),
            generation: request.generation,
            seek: false,
            topics: Vec::new(),
        };
        self.note_offsets(coordinator, &to, wanted, &mut results, context)
            .await?;
        if !request.member_id.is_empty() {
            let now = self.shards.clock.now_ms();
            coordinator.hear(&request.group, &request.member_id, now);
        }
        let results = request.offsets.into_iter().zip(results).enumerate();
        Ok(v1::CommitOffsetsResponse {
            results: results
                .map(|(at, (offset, result))| commit_result(at, offset, result))
                .collect(),
        })
    }

    /// Partitions by name, each with its own failure. The controller is asked once at most, however many are unknown here.
    pub(super) async fn find_all<'a>(
        &self,
        names: impl Iterator<Item = (&'a str, u32)>,
        context: &CallContext,
    ) -> Result<Vec<Result<Found, Failure>>, Failure> {
        let names: Vec<_> = names.collect();
        let find = |state: &ControllerState| -> Vec<_> {
            let found = names.iter().map(|(name, partition)| {
                let found = partition_in(state, name, *partition)?;
                match found.topic.is_internal() {
                    true => Err(Failure::topic_not_found(name)),
                    false => Ok(found),
                }
            });
            found.collect()
        };
        let found = find(&self.node.controller());
        if found.iter().all(Result::is_ok) {
            return Ok(found);
        }
        self.router
            .catch_up_with_controller(&questions(context))
            .await?;
        Ok(find(&self.node.controller()))
    }

    /// What is committed was read, so it is committed in the partition too. This node's replica may only be behind: then the
    /// leader is asked.
    pub(super) async fn check_committable(
        &self,
        found: &Found,
        next_offset: u64,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let local = self.node.replica(found.group());
        if local.is_some_and(|replica| replica.offsets().commit >= next_offset) {
            return Ok(());
        }
        let nodes = found.nodes();
        let context = questions(context);
        let leader = self
            .router
            .describe_at_leader(found.group(), &nodes, &context, Op::ReadIndex)
            .await?;
        if next_offset <= leader.commit {
            return Ok(());
        }
        let message = format!(
            "next_offset: {next_offset} is above {}, the first offset that isn't committed in {}/{}",
            leader.commit, found.topic.name, found.index
        );
        Err(Failure::new(Reason::CommitOutOfRange, message).with_range(leader.start, leader.commit))
    }

    /// Has offsets committed, and notes in `results` what came of each.
    async fn note_offsets(
        &self,
        coordinator: &GroupCoordinator,
        to: &CommitOffsets,
        wanted: Vec<Wanted>,
        results: &mut [Result<(), Failure>],
        context: &CallContext,
    ) -> Result<(), Failure> {
        // The first commit can come before the driver's first tick.
        if !coordinator.shard.read(GroupsState::notes_partitions)
            && let Some(limits) = self.changed_limits(coordinator)
        {
            Box::pin(coordinator.propose_encoded(limits, context.deadline)).await?;
        }
        let mut rest = wanted.into_iter().peekable();
        let mut commits = Vec::new();
        while rest.peek().is_some() {
            let chunk: Vec<Wanted> = rest.by_ref().take(OFFSETS_PER_COMMAND).collect();
            let mut topics: BTreeMap<u64, (TopicOffsets, Vec<usize>)> = BTreeMap::new();
            for Wanted { at, found, offset } in chunk {
                let topic = topics.entry(found.topic.topic_id).or_insert_with(|| {
                    let topic = TopicOffsets {
                        topic: facts(&found.topic),
                        offsets: Vec::new(),
                    };
                    (topic, Vec::new())
                });
                topic.0.offsets.push(offset);
                topic.1.push(at);
            }
            let (topics, places): (Vec<_>, Vec<_>) = topics.into_values().unzip();
            let command = Command::Commit(CommitOffsets {
                topics,
                ..to.clone()
            });
            commits.push(async move {
                let answer = coordinator.propose(&command, context.deadline).await?;
                Ok::<_, Failure>((places.concat(), answer.offsets))
            });
        }
        for committed in futures_util::future::join_all(commits).await {
            let (places, answers) = committed?;
            for (at, answer) in places.into_iter().zip(answers) {
                results[at] = answer.map_err(refused);
            }
        }
        Ok(())
    }

    pub(super) async fn fetch_here(
        &self,
        coordinator: &GroupCoordinator,
        request: &v1::FetchOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::FetchOffsetsResponse, Failure> {
        // Whatever was acknowledged before is in the answer, whoever acknowledged it.
        confirm_leader(coordinator.log.replica.as_ref(), context.deadline).await?;
        coordinator.wait_stable(request, context).await?;
        let controller = self.node.controller();
        let response = coordinator.shard.read(|state| {
            let group = state.group(&request.group)?;
            // The group learns only shortly afterwards that a topic was re-created.
            let is_current = |topic: &str| {
                let known = group.topics.get(topic);
                known.is_some_and(|known| !controller.was_recreated(topic, known.topic_id))
            };
            let committed = |(topic, partition): (&str, u32)| {
                let committed = group
                    .committed(topic, partition)
                    .filter(|_| is_current(topic))?;
                Some(v1::CommittedOffset {
                    topic: topic.to_owned(),
                    partition,
                    next_offset: committed.next_offset,
                    metadata: committed.metadata.clone(),
                    committed_at_us: committed.at_us,
                })
            };
            let asked = request.partitions.iter();
            let added = asked.clone().filter(|one| {
                group.was_added(&one.topic, one.partition)
                    && group.committed(&one.topic, one.partition).is_none()
                    && is_current(&one.topic)
            });
            let added = added.cloned().collect();
            let offsets = match request.partitions.is_empty() {
                true => group
                    .slots()
                    .filter_map(|(name, _, at, _)| committed((name, at)))
                    .collect(),
                false => asked
                    .filter_map(|asked| committed((&asked.topic, asked.partition)))
                    .collect(),
            };
            Some(v1::FetchOffsetsResponse { offsets, added })
        });
        response.ok_or_else(|| no_group(&request.group))
    }

    /// Creates the consumer group if needed. `coordinator` is `None` only for a dry run before the offsets topic exists.
    pub(super) async fn seek_here(
        &self,
        coordinator: Option<&GroupCoordinator>,
        request: v1::SeekGroupRequest,
        context: &CallContext,
    ) -> Result<v1::SeekGroupResponse, Failure> {
        let partitions = self.to_seek(&request, context).await?;
        let target = Target::of(request.to, request.shift)?;
        let seek = &Seek::new(target, request.by_record_time, request.dry_run, context);
        if let Some(coordinator) = coordinator {
            (coordinator.shard)
                .read(|state| state.check_not_share(&request.group, Reason::GroupNotFound))
                .map_err(refused)?;
            let unowned = coordinator.unowned(&request.group, &partitions);
            // A transaction that commits later would undo the seek.
            if !unowned.partitions.is_empty() {
                coordinator.wait_stable(&unowned, context).await?;
            }
        }
        let controller = self.node.controller();
        let current = |topic: &str, partition: u32| {
            coordinator?.shard.read(|state| {
                let group = state.group(&request.group)?;
                let known = group.topics.get(topic);
                let is_old = known.is_some_and(|one| controller.was_recreated(topic, one.topic_id));
                let committed = group.committed(topic, partition).filter(|_| !is_old);
                let offset = committed.map(|committed| committed.next_offset);
                Some((!group.can_seek(topic, partition), offset))
            })
        };
        let asks = partitions.into_iter().map(|(topic, partition, found)| {
            let (owned, previous) = current(&topic, partition).unwrap_or_default();
            async move {
                let place = match found {
                    Ok(found) => {
                        let place = self.seek_place(&found, previous, seek).await;
                        place.map(|place| (found, place))
                    }
                    Err(failure) => Err(failure),
                };
                (topic, partition, owned, previous, place)
            }
        });
        let places = ask_each(asks).await;
        let mut results = vec![Ok(()); places.len()];
        let mut answers = Vec::with_capacity(places.len());
        let mut wanted = Vec::new();
        for (at, (topic, partition, owned, previous_offset, place)) in
            places.into_iter().enumerate()
        {
            let mut answer = v1::SeekResult {
                topic: topic.clone(),
                partition,
                previous_offset,
                next_offset: previous_offset.unwrap_or_default(),
                ..v1::SeekResult::default()
            };
            match place {
                Ok((found, place)) => {
                    place.fill(&mut answer);
                    if owned {
                        let message = format!(
                            "a member owns {topic}/{partition}: stop the group's members first"
                        );
                        results[at] = Err(Failure::new(Reason::PartitionOwned, message));
                    } else {
                        wanted.push(Wanted {
                            at,
                            found,
                            offset: NewOffset {
                                partition,
                                next_offset: place.offset,
                                metadata: String::new(),
                            },
                        });
                    }
                }
                Err(failure) => results[at] = Err(failure),
            }
            answers.push(answer);
        }
        if let Some(coordinator) = coordinator
            && !request.dry_run
        {
            let to = CommitOffsets {
                group: request.group,
                member_id: String::new(),
                generation: 0,
                seek: true,
                topics: Vec::new(),
            };
            self.note_offsets(coordinator, &to, wanted, &mut results, context)
                .await?;
        }
        for (answer, result) in answers.iter_mut().zip(results) {
            if let Err(failure) = result {
                answer.reason = failure.reason_name().to_owned();
                answer.error = failure.message;
            }
        }
        Ok(v1::SeekGroupResponse { results: answers })
    }

    async fn to_seek(
        &self,
        request: &v1::SeekGroupRequest,
        context: &CallContext,
    ) -> Result<Vec<Named>, Failure> {
        if !request.partitions.is_empty() {
            let names = request.partitions.iter();
            let names = names.map(|wanted| (wanted.topic.as_str(), wanted.partition));
            let found = self.find_all(names, context).await?;
            let wanted = request.partitions.iter().zip(found);
            return Ok(wanted
                .map(|(wanted, found)| (wanted.topic.clone(), wanted.partition, found))
                .collect());
        }
        let topic = self
            .router
            .find_topic(&request.topic, &questions(context))
            .await?;
        let all = all_partitions(&topic).into_iter();
        Ok(all
            .map(|found| (topic.name.clone(), found.index, Ok(found)))
            .collect())
    }
}

fn commit_result(
    at: usize,
    offset: v1::OffsetCommit,
    result: Result<(), Failure>,
) -> v1::CommitResult {
    let mut answer = v1::CommitResult {
        topic: offset.topic,
        partition: offset.partition,
        ..v1::CommitResult::default()
    };
    if let Err(failure) = result {
        answer.reason = failure.reason_name().to_owned();
        answer.error = format!("offsets[{at}]: {}", failure.message);
        (answer.start_offset, answer.end_offset) = failure.range.unwrap_or_default();
    }
    answer
}
