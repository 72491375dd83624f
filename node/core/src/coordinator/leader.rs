//! The coordinator's handle on one partition of `@groups`: confirms leadership and proposes commands.

use crate::{replicated::Leader, routing::leader::confirm_leader};
use bytes::Bytes;
use imprint_node_base::failure::{Failure, Reason};
use imprint_node_state::consumer_groups::{
    Answer, CONFIRM_EVERY, Command, GroupsState, Refusal, Sessions,
};
use imprint_raft::planted::Bug;
use tokio::time::Instant;

/// A command must fit in one batch.
const MAX_COMMAND_BYTES: usize = 4_000_000;
const _: () =
    assert!(MAX_COMMAND_BYTES as u64 + 1024 < imprint_proto::limits::DEFAULT_MAX_BATCH_BYTES);

/// One partition of `@groups` on this node.
pub(super) type GroupCoordinator = Leader<GroupsState>;

impl GroupCoordinator {
    /// Makes sure that this node leads, by a word of a majority that isn't older than [`CONFIRM_EVERY`]. With the first one of a
    /// term everything that was committed before is visible here, and every member's session begins anew.
    pub async fn take(&self, deadline: Instant) -> Result<(), Failure> {
        if self.is_taken(CONFIRM_EVERY) {
            return Ok(());
        }
        let _one_at_a_time = self.shard.confirming.lock().await;
        if self.is_taken(CONFIRM_EVERY) {
            return Ok(());
        }
        self.confirm(deadline).await
    }

    /// Whether this node leads, and has heard so within that time.
    fn is_taken(&self, within: std::time::Duration) -> bool {
        let replica = &self.log.replica;
        let sessions = self.shard.sessions.lock();
        sessions.as_ref().is_some_and(|sessions| {
            replica.is_leader()
                && sessions.epoch == replica.epoch()
                && sessions.confirmed.elapsed() < within
        })
    }

    /// Whether this node has coordinated in this term.
    pub fn is_warm(&self) -> bool {
        self.is_taken(std::time::Duration::MAX)
    }

    /// Asks a majority whether this node leads.
    pub async fn confirm(&self, deadline: Instant) -> Result<(), Failure> {
        let replica = &self.log.replica;
        if !replica.is_leader() {
            self.shard.resign();
            let message = format!(
                "node {} is not the coordinator of this consumer group",
                self.node
            );
            if Bug::DeposedCoordinatorDropsMembers.is_planted() {
                return Err(Failure::new(Reason::UnknownMember, message));
            }
            return Err(Failure::new(Reason::NotLeader, message).with_leader(replica.leader()));
        }
        let (asked, epoch) = (Instant::now(), replica.epoch());
        confirm_leader(replica.as_ref(), deadline).await?;
        if epoch != replica.epoch() {
            let message = "the leader changed during the leadership check";
            return Err(Failure::new(Reason::NotLeader, message).with_leader(replica.leader()));
        }
        let mut sessions = self.shard.sessions.lock();
        match sessions.as_mut().filter(|known| known.epoch == epoch) {
            Some(known) => known.confirmed = known.confirmed.max(asked),
            None => *sessions = Some(Sessions::new(epoch, asked)),
        }
        Ok(())
    }

    /// Checks a member's request against the state. A refusal costs the member its partitions, so it never comes from a deposed
    /// coordinator.
    pub async fn check<T>(
        &self,
        deadline: Instant,
        check: impl Fn(&GroupsState) -> Result<T, Refusal>,
    ) -> Result<T, Failure> {
        if let Ok(checked) = self.shard.read(&check) {
            return Ok(checked);
        }
        self.confirm(deadline).await?;
        self.shard.read(check).map_err(refused)
    }

    /// Notes a sign of life.
    pub fn hear(&self, group: &str, member: &str, now_ms: u64) {
        self.with_sessions(|sessions| sessions.hear(group, member, now_ms));
    }

    /// `None` unless this node is the coordinator.
    pub fn with_sessions<T>(&self, change: impl FnOnce(&mut Sessions) -> T) -> Option<T> {
        self.shard.sessions.lock().as_mut().map(change)
    }

    /// Has a command committed; a refusal of the whole is a failure.
    pub async fn propose(&self, command: &Command, deadline: Instant) -> Result<Answer, Failure> {
        self.propose_encoded(command.encode(), deadline).await
    }

    /// As [`GroupCoordinator::propose`], for a command of any kind.
    pub async fn propose_encoded(
        &self,
        command: Bytes,
        deadline: Instant,
    ) -> Result<Answer, Failure> {
        if command.len() > MAX_COMMAND_BYTES {
            let message = format!(
                "the consumer group update has {} bytes; allowed: {MAX_COMMAND_BYTES}",
                command.len()
            );
            return Err(Failure::new(Reason::GroupLimit, message));
        }
        let answer = self.propose_batched(command, deadline).await?;
        match answer.done.clone() {
            Ok(()) => Ok(answer),
            Err(refusal) => Err(refused(refusal)),
        }
    }
}

pub(super) fn refused(refusal: Refusal) -> Failure {
    Failure::new(refusal.reason, refusal.text)
}
