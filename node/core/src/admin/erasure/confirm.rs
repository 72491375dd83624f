//! One round of the controller's leader over the running erasures.

use super::{check_erasable, proof::TIMEOUT};
use crate::{
    admin::Admin,
    difference::dead_letter_topic,
    duties::erasures::Wait,
    queues::LETTERS_WRITTEN_WITHIN,
    routing::{
        lookup::{Found, all_partitions},
        query::ask_each,
    },
};
use imprint_node_base::{
    config::keys, failure::Failure, request::CallContext, support::btree, version::LASTING_ERASURE,
};
use imprint_node_state::{
    controller::{
        ControllerState, TopicRecord,
        erasures::{ErasedKey, ErasureRecord, FinishErasure, StartErasure},
    },
    tiering::may_have_objects,
};
use imprint_proto::ids::NodeId;
use imprint_raft::consensus::history::ErasurePass;
use std::{collections::BTreeMap, sync::Arc};

/// Why an erasure is not done.
enum Pending {
    Proceeds(String),
    HeldUp(String),
}

/// Takes the start of a sentence.
fn held_up(what: &str) -> impl Fn(Failure) -> Pending {
    move |failure| Pending::HeldUp(format!("{what}: {}", failure.message))
}

impl Admin {
    /// Finishes the erasures that are confirmed.
    pub(crate) async fn advance_erasures(&self) {
        let state = &*self.node.controller();
        let names = btree::set(state.running_erasures().map(|(_, erasure)| &erasure.topic));
        let topics = names.into_iter().filter_map(|name| state.topics.get(name));
        let rounds = topics.map(|topic| async move {
            let pending = Box::pin(self.advance_topic(state, topic)).await.err()?;
            let id = self.node.controller().erasures_in(topic.topic_id).next()?.0;
            let (detail, is_held_up) = match pending {
                Pending::Proceeds(why) => (why, false),
                Pending::HeldUp(why) => (why, true),
            };
            Some(Wait {
                topic: topic.name.clone(),
                topic_id: topic.topic_id,
                id,
                detail,
                is_held_up,
            })
        });
        let waits = ask_each(rounds).await;
        self.node.duties.erasures.set(waits.into_iter().flatten());
    }

    /// Fails with what the oldest of the topic's remaining erasures waits for.
    async fn advance_topic(
        &self,
        state: &ControllerState,
        topic: &Arc<TopicRecord>,
    ) -> Result<(), Pending> {
        if !state.versions.is_on(LASTING_ERASURE) {
            let why =
                "release 0.1.9 has begun it; raise the logical version, and erase the key again";
            return Err(Pending::HeldUp(why.to_owned()));
        }
        let running = Vec::from_iter(state.erasures_in(topic.topic_id));
        let nodes = Vec::from_iter(state.nodes.keys().copied());
        if let Some(node) = nodes.iter().find(|node| !self.node.reaches(**node)) {
            return Err(Pending::HeldUp(format!("node {node} is down")));
        }
        let passes = self
            .passes_of(topic, running.first().map_or(0, |(id, _)| *id))
            .await?;
        let quarantined = self.confirm_files(&nodes, &passes).await?;
        let through = passes
            .iter()
            .map(|(_, pass)| pass.through)
            .min()
            .unwrap_or(0);
        let (mut ready, mut first_wait) = (Vec::new(), Ok(()));
        for (id, erasure) in running {
            let result = match id <= through {
                true => self.await_copies(state, topic, id, erasure).await,
                false => Err(Pending::Proceeds(
                    "the partitions are being searched".to_owned(),
                )),
            };
            ready.extend(result.is_ok().then_some(id));
            first_wait = first_wait.and(result);
        }
        if ready.is_empty() {
            return first_wait;
        }
        // Only now, since no replica serves the messages or reads their objects any more.
        self.clear_queues(state, &nodes, topic).await?;
        if may_be_in_bucket(state, topic) {
            let sweeps = ask_each(passes.iter().map(|(found, _)| self.sweep_erased(found)));
            let swept: Result<(), Failure> = sweeps.await.into_iter().collect();
            swept.map_err(held_up("the bucket cannot confirm"))?;
        }
        for id in ready {
            let finish = FinishErasure {
                id,
                now_us: self.clock.now_micros(),
                replicas_revision: state.replicas_revision(),
                quarantined: quarantined.clone(),
                has_lost_tombstone: false,
            };
            let finished = self
                .control
                .mutate(finish, &CallContext::node(TIMEOUT))
                .await;
            finished.map_err(held_up("it is not recorded as done"))?;
            tracing::info!(topic = topic.name, id, "an erasure is done");
        }
        first_wait
    }

    /// Each partition's last pass, once all cover the erasure `id`.
    async fn passes_of(
        &self,
        topic: &Arc<TopicRecord>,
        id: u64,
    ) -> Result<Vec<(Found, ErasurePass)>, Pending> {
        let (partitions, mut passes, mut behind) = (all_partitions(topic), Vec::new(), 0);
        let reports = ask_each(partitions.iter().map(|found| self.ask_for_pass(found))).await;
        for (found, report) in partitions.into_iter().zip(reports) {
            let what = format!("partition {} is not rewritten", found.index);
            let report = report.map_err(held_up(&what))?;
            match report.obstacle {
                _ if report.pass.through >= id => passes.push((found, report.pass)),
                Some(why) => return Err(Pending::HeldUp(format!("{what}: {why}"))),
                None => behind += 1,
            }
        }
        match behind {
            0 => Ok(passes),
            _ => Err(Pending::Proceeds(format!(
                "{behind} partition(s) are being searched and rewritten"
            ))),
        }
    }

    /// Returns the entries in quarantine, by node. Nodes without a replica are asked too, since one that has moved away may still
    /// have its files.
    async fn confirm_files(
        &self,
        nodes: &[NodeId],
        passes: &[(Found, ErasurePass)],
    ) -> Result<BTreeMap<u64, u64>, Pending> {
        let replies = ask_each(nodes.iter().map(|node| self.ask_to_confirm(*node, passes))).await;
        let mut quarantined = BTreeMap::new();
        for (node, reply) in nodes.iter().zip(replies) {
            let reply = reply.map_err(held_up(&format!("node {node} cannot confirm")))?;
            if let Some(why) = reply.waiting {
                return Err(Pending::HeldUp(why));
            }
            quarantined.extend((reply.quarantined > 0).then_some((node.0, reply.quarantined)));
        }
        Ok(quarantined)
    }

    /// For an erasure whose files are confirmed. The nodes have stopped copying those, but a request that one has sent may still
    /// take effect: a dead letter, or an upload.
    async fn await_copies(
        &self,
        state: &ControllerState,
        topic: &Arc<TopicRecord>,
        id: u64,
        erasure: &ErasureRecord,
    ) -> Result<(), Pending> {
        let age = self.node.duties.erasures.confirmed_for(topic.topic_id, id);
        let mut running = state.running_erasures();
        let mut letters = running
            .find(|(id, _)| erasure.letters.values().any(|own| own == id))
            .map(|(_, it)| &it.topic);
        let due = Box::pin(self.due_letter_topics(state, topic, erasure)).await;
        for target in due.map_err(held_up("its queues are unknown"))? {
            if age >= LETTERS_WRITTEN_WITHIN {
                let begun = Box::pin(self.erase_letters((id, erasure), target)).await;
                begun.map_err(held_up(&format!("topic {} has dead letters", target.name)))?;
            }
            letters = Some(&target.name);
        }
        if let Some(name) = letters {
            return Err(Pending::Proceeds(format!(
                "its dead letters in topic {name} are being erased"
            )));
        }
        match may_be_in_bucket(state, topic) && age < self.node.settings.get(keys::TIER_TIMEOUT) {
            true => Err(Pending::Proceeds(
                "late uploads could still reach the bucket, for tier.timeout".to_owned(),
            )),
            false => Ok(()),
        }
    }

    /// The dead-letter topics that had the key, or whose queue reads the topic, and where no erasure has begun for this one.
    async fn due_letter_topics<'a>(
        &self,
        state: &'a ControllerState,
        topic: &TopicRecord,
        erasure: &ErasureRecord,
    ) -> Result<Vec<&'a Arc<TopicRecord>>, Failure> {
        if erasure.letter_topics.len() == erasure.letters.len() {
            return Ok(Vec::new());
        }
        let readers = self
            .queues
            .readers_of(topic, &CallContext::node(TIMEOUT))
            .await?;
        let fed = btree::set(
            readers
                .iter()
                .filter_map(|one| dead_letter_topic(state, &one.group)),
        );
        let due = erasure
            .letter_topics
            .iter()
            .filter(|(name, _)| !erasure.letters.contains_key(*name))
            .filter(|(name, had_key)| **had_key || fed.contains(name.as_str()));
        Ok(due.filter_map(|(name, _)| state.topics.get(name)).collect())
    }

    async fn erase_letters(
        &self,
        (parent, of): (u64, &ErasureRecord),
        target: &Arc<TopicRecord>,
    ) -> Result<(), Failure> {
        check_erasable(&self.node.controller(), target)?;
        let context = CallContext::node(TIMEOUT);
        let (ends, until_us) = self.ends_of(target, &context).await?;
        let all = of.of_letters(&target.name);
        let erasure = ErasureRecord {
            topic_id: target.topic_id,
            token: self.entropy.next_u64(),
            begun_us: self.clock.now_micros(),
            ends,
            key: all.key.map(|key| ErasedKey { until_us, ..key }),
            ..all
        };
        self.control
            .mutate(StartErasure { erasure, parent }, &context)
            .await
            .map(drop)
    }

    /// Makes sure that no queue has an erased message in memory, and that none keeps one or waits for it.
    async fn clear_queues(
        &self,
        state: &ControllerState,
        nodes: &[NodeId],
        topic: &Arc<TopicRecord>,
    ) -> Result<(), Pending> {
        let forgotten = ask_each(nodes.iter().map(|node| self.ask_to_forget(*node))).await;
        let forgotten: Result<(), Failure> = forgotten.into_iter().collect();
        forgotten.map_err(held_up("a node's queues cannot confirm"))?;
        // Nobody can read it yet. The restore does this once it has opened the topic.
        if state.sections.restore.is_filling(topic) {
            return Ok(());
        }
        let held = Box::pin(self.queues.pass_erased(topic, &CallContext::node(TIMEOUT))).await;
        match held.map_err(held_up("its queues cannot confirm"))? {
            true => Err(Pending::HeldUp(
                "a queue's worker has one of the messages, and has not finished it".to_owned(),
            )),
            false => Ok(()),
        }
    }
}

pub(super) fn may_be_in_bucket(state: &ControllerState, topic: &TopicRecord) -> bool {
    state.sections.tiering.is_fixed() && may_have_objects(&topic.settings)
}
