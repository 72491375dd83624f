//! A member in the consumer protocol (KIP-848), which gets its partitions in the responses to its heartbeats.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::consumer_group_heartbeat_response::Assignment;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, GroupId};

use super::{COORDINATOR, Cursor, GROUP, Member, REBALANCE_TIMEOUT_MS, text, topic_name};
use crate::check::Invariant::ConsumerGroups;
use crate::history::{note, require, violated};
use crate::world::now;

// Member epochs with a meaning of their own.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;
const STATIC_LEAVE: i32 = -2;

impl Member<'_> {
    /// From a join until the member is fenced. It ends with `Ok` if the consumer closes or crashes.
    pub(super) async fn consumer_session(&mut self) -> Result<(), ResponseError> {
        let (actor, rng) = (self.actor, &self.actor.rng);
        let topics = self.topic_ids().await;
        if self.id.is_empty() {
            self.id = format!("{:08x}-{actor}", rng.within(0..1 << 32)).into();
        }
        (self.generation, self.tenure.is_member) = (JOIN, false);
        let mut full = self.join_request(&topics);
        let mut pending = self.consumer_heartbeat(&full, &full).await?;
        self.tenure.is_member = true;
        let mut cursors = Vec::new();
        while self.stays() {
            let mut brief = self.brief_request();
            // A slow member reads on, and sends heartbeats, before it revokes.
            match pending.take_if(|_| !rng.one_in(3)) {
                Some(assignment) => {
                    self.reconcile(&mut cursors, &assignment, &topics).await?;
                    let owned = assignment.topic_partitions.into_iter().map(|topic| {
                        TopicPartitions::default()
                            .with_topic_id(topic.topic_id)
                            .with_partitions(topic.partitions)
                    });
                    full.topic_partitions = Some(owned.collect());
                    brief.topic_partitions.clone_from(&full.topic_partitions);
                }
                None => ignore_stale_epoch(self.work(&mut cursors).await)?,
            }
            full.member_epoch = self.generation;
            let sent = now();
            pending = self.consumer_heartbeat(&brief, &full).await?.or(pending);
            if pending.is_none() {
                self.tenure.settle(sent);
            }
        }
        if rng.one_in(2) {
            ignore_stale_epoch(self.commit(&cursors).await)?;
            self.generation = match self.instance_id {
                Some(_) => rng.pick(&[STATIC_LEAVE, STATIC_LEAVE, LEAVE]),
                None => LEAVE,
            };
            self.tenure.is_member = false;
            let leave = self.brief_request();
            self.consumer_heartbeat(&leave, &leave).await?;
        }
        note!("{actor} ends its membership");
        Ok(())
    }

    /// The names of all topics, by id.
    async fn topic_ids(&mut self) -> BTreeMap<u128, String> {
        let (partitions, mut topics) = (self.actor.partitions(), BTreeMap::new());
        for partition in partitions {
            let route = loop {
                match self.client.route(&partition).await {
                    Some(route) => break route,
                    None => self.client.back_off().await,
                }
            };
            topics.insert(route.topic_id, partition.topic);
        }
        topics
    }

    /// A heartbeat without the fields that are sent only when they change.
    fn brief_request(&self) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(self.id.clone())
            .with_instance_id(self.instance_id.clone())
            .with_member_epoch(self.generation)
    }

    fn join_request(&self, topics: &BTreeMap<u128, String>) -> ConsumerGroupHeartbeatRequest {
        let rng = &self.actor.rng;
        let request = self
            .brief_request()
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
            .with_server_assignor(rng.pick(&[None, Some("uniform"), Some("range")]).map(text))
            .with_topic_partitions(Some(Vec::new()));
        let names = topics.values().map(String::as_str);
        match rng.one_in(3) {
            true => {
                request.with_subscribed_topic_regex(Some(Vec::from_iter(names).join("|").into()))
            }
            false => request.with_subscribed_topic_names(Some(names.map(topic_name).collect())),
        }
    }

    /// Sends `full` if `first` fails. Returns the assignment, if the response has one.
    async fn consumer_heartbeat(
        &mut self,
        first: &ConsumerGroupHeartbeatRequest,
        full: &ConsumerGroupHeartbeatRequest,
    ) -> Result<Option<Assignment>, ResponseError> {
        let answer = self
            .client
            .ask_coordinator_then(COORDINATOR, first, full, |response| response.error_code)
            .await;
        answer.error.map_or(Ok(()), Err)?;
        let (actor, epoch) = (self.actor, answer.response.member_epoch);
        require!(
            ConsumerGroups,
            epoch >= self.generation,
            "the epoch of {actor} falls from {} to {epoch}",
            self.generation
        );
        if std::mem::replace(&mut self.generation, epoch) != epoch {
            note!("{actor} has epoch {epoch} as {}", self.id);
        }
        Ok(answer.response.assignment)
    }

    /// Commits and gives up what is no longer assigned, then resumes what is new.
    async fn reconcile(
        &mut self,
        cursors: &mut Vec<Cursor>,
        assignment: &Assignment,
        topics: &BTreeMap<u128, String>,
    ) -> Result<(), ResponseError> {
        let (actor, mut assigned) = (self.actor, BTreeMap::new());
        for topic in &assignment.topic_partitions {
            let Some(name) = topics.get(&topic.topic_id.as_u128()) else {
                violated!(ConsumerGroups, "{actor} is assigned the unknown {topic:?}");
            };
            let partitions = self.partitions(name, &topic.partitions);
            assigned.extend(partitions.into_iter().map(|one| (one.id, one)));
        }
        note!("{actor} is assigned {:?}", assigned.keys());
        let is_kept = |cursor: &Cursor| assigned.contains_key(&cursor.partition.id);
        if !cursors.iter().all(is_kept) {
            ignore_stale_epoch(self.commit(cursors).await)?;
        }
        cursors.retain(|cursor| assigned.remove(&cursor.partition.id).is_some());
        for partition in assigned.into_values() {
            cursors.push(self.resume(partition).await);
        }
        Ok(())
    }
}

/// The next heartbeat brings the epoch, or fences the member.
fn ignore_stale_epoch(committed: Result<(), ResponseError>) -> Result<(), ResponseError> {
    match committed {
        Err(StaleMemberEpoch) => Ok(()),
        other => other,
    }
}
