//! Keeps the formation record's members current.
//!
//! A node normally derives the record from the controller's state. One that was down may not know the controller's
//! leader, and a removed one no longer gets its log. So a node that misses a member, or is greeted by an unknown one,
//! asks for their records and adopts the newest. That is safe because a record reflects only committed state.

use super::{
    Formation, FormationError, FormationRecord, FoundingMember,
    answers::{Refusals, refused_by_most},
    hex,
    volumes::Standing,
};
use crate::controller::ControllerState;
use crate::support::btree;
use imprint_proto::ids::NodeId;
use imprint_raft::timers;
use std::{collections::BTreeSet, time::Duration};
use tokio::sync::watch;

const DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);
/// The storage id of a member that was added and has not registered.
const NO_VOLUME: [u8; 16] = [0; 16];

impl FormationRecord {
    /// The members without those that were added and have not started yet.
    pub fn joined(&self) -> impl Iterator<Item = &FoundingMember> {
        self.members
            .iter()
            .filter(|member| !member.awaits_volume || member.storage_id != NO_VOLUME)
    }

    fn with_members(mut self, state: &ControllerState) -> Self {
        let roster = &state.sections.roster;
        if !roster.changed {
            return self.with(&state.volumes);
        }
        let members = state
            .member_addresses()
            .into_iter()
            .filter_map(|(node_id, address)| {
                let registered = state.nodes.get(&NodeId(node_id));
                let replica_id = match roster.added.get(&node_id) {
                    Some(added) => added.replica_id,
                    None => self.member(node_id)?.replica_id,
                };
                Some(FoundingMember {
                    node_id,
                    storage_id: registered.map_or(NO_VOLUME, |node| node.storage_id),
                    address,
                    replica_id,
                    awaits_volume: registered.is_none(),
                    lost_below: 0,
                })
            });
        self.members = members.collect();
        self.with(&state.volumes)
    }
}

impl Formation {
    pub fn watch_record(&self) -> watch::Receiver<Option<FormationRecord>> {
        self.record.subscribe()
    }

    /// Logs and returns why a node can't become ready if it was first started with fewer seeds, usually with none.
    pub(super) fn check_seeds(&self, record: &FormationRecord) -> Option<String> {
        let (members, seeds) = (record.members.len(), self.parts.seeds.len());
        if record.revision > 0 || members >= seeds {
            return None;
        }
        let cause = format!(
            "this node has {seeds} seeds, but its data directory belongs to a cluster of {members}, which it formed when it was \
             first started without them; clusters never merge. To form one cluster, stop the nodes and empty their data \
             directories. To keep this one's data, restore its former seeds and add empty nodes with `imprint member add`"
        );
        tracing::error!(data_dir = %self.parts.data_dir.display(), "{cause}");
        Some(cause)
    }

    /// As [`Formation::follow`], for members as well as volumes.
    pub async fn follow_state(&self, state: &ControllerState) -> Result<(), FormationError> {
        match self.record() {
            Some(record) => self.adopt(record.with_members(state)).await,
            None => Ok(()),
        }
    }

    /// Persists a newer record, and closes the connections that it outdates.
    pub(super) async fn adopt(&self, next: FormationRecord) -> Result<(), FormationError> {
        let _one_at_a_time = self.adopting.lock().await;
        let is_older = |own: &FormationRecord| {
            own.cluster_id == next.cluster_id && own.revision < next.revision
        };
        let Some(before) = self.record().filter(is_older) else {
            return Ok(());
        };
        if let Some(error) = self.exclusion(&next) {
            self.excluded_by.send_replace(Some(next));
            return Err(error);
        }
        self.write_record(next.clone()).await?;
        let (peers, replaced) = (&self.parts.peers, next.changed_since(&before));
        for old in before.joined() {
            let node = NodeId(old.node_id);
            if next
                .member(node.0)
                .is_none_or(|new| new.replica_id != old.replica_id)
            {
                tracing::info!(%node, "the node has left the cluster");
                peers.remove(node);
            } else if replaced.contains(&node) {
                tracing::warn!(%node, "the node's volume was replaced");
                peers.reconnect(node);
            }
        }
        for new in next
            .joined()
            .filter(|new| before.joined().all(|old| old.replica_id != new.replica_id))
        {
            tracing::info!(node = new.node_id, "the node has joined the cluster");
            peers.add(NodeId(new.node_id), new.address.clone());
            self.remember(new.node_id, &new.address);
        }
        self.settle();
        Ok(())
    }

    /// Why `record` has no place for this node.
    fn exclusion(&self, record: &FormationRecord) -> Option<FormationError> {
        let (node, volume) = (
            self.parts.identity.node_id.0,
            self.parts.identity.storage_id.0,
        );
        match record.standing(node, volume) {
            Standing::Named => None,
            Standing::Stranger => Some(FormationError::NotAMember {
                node,
                cluster: hex(&record.cluster_id),
            }),
            _ => Some(self.own_retirement()),
        }
    }

    /// Looks for members that have moved, joined or left. Returns when the cluster no longer accepts this node.
    pub async fn discover(&self) -> FormationError {
        let mut excluded_by = self.excluded_by.subscribe();
        let mut refusals = Refusals::default();
        loop {
            let record = excluded_by.borrow_and_update().clone();
            if let Some(error) = record.and_then(|record| self.exclusion(&record)) {
                return error;
            }
            let next = timers::next_run(tokio::time::Instant::now(), DISCOVERY_INTERVAL);
            if tokio::time::timeout_at(next, excluded_by.changed())
                .await
                .is_ok()
            {
                continue;
            }
            let refused = self.ask_around().await;
            if refusals.last_long(refused.is_some())
                && let Some(refused) = refused
            {
                return refused;
            }
        }
    }

    /// Returns the refusal of this node by most members, if there is one.
    async fn ask_around(&self) -> Option<FormationError> {
        let (peers, seeds) = (&self.parts.peers, &self.parts.seeds);
        let patience = peers.config().liveness_timeout;
        let is_missed = |node: NodeId| {
            !peers.is_alive(node)
                || peers
                    .in_contact(node)
                    .is_none_or(|at| at.elapsed() > patience)
        };
        let unknown = self.unknown_member.lock().take();
        if unknown.is_none() && !peers.nodes().into_iter().any(is_missed) {
            return None;
        }
        // Until the first change the seeds are the members. Later their addresses may belong to anybody.
        let mut members = BTreeSet::from([self.parts.address.clone()]);
        match self.record()?.revision {
            0 => members = seeds.iter().cloned().collect(),
            _ => members.extend(
                peers
                    .nodes()
                    .into_iter()
                    .filter_map(|node| Some(peers.get(node)?.address())),
            ),
        }
        let all = btree::set(members.iter().chain(seeds).cloned().chain(unknown));
        let mut answers = self.ask_all(Vec::from_iter(all)).await;
        let records = answers
            .values()
            .flatten()
            .filter_map(|reply| reply.record.clone());
        let newest = records.max_by_key(|record| record.revision);
        if let Some(newest) = newest
            && let Err(error) = self.adopt(newest).await
        {
            tracing::debug!(%error, "a newer formation record was not adopted");
        }
        answers.retain(|address, _| members.contains(address));
        self.note_newer_members(&answers);
        refused_by_most(&answers)
    }
}
