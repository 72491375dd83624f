//! Share sessions: the node remembers a member's partitions, and releases its records when the session ends.
//!
//! A session ends with a request of epoch -1, or with the connection that opened it. It holds no rights, and no locks either: those
//! are replicated, and outlive a leader. Clients give up their records when the leader changes. So a session releases what the member
//! holds when it first serves a partition in a leader's term, and at its end only where that term still lasts.

use super::PartitionId;
use crate::{
    config::keys,
    listener::kafka::{Call, Connection, fetch_sessions::successor},
    permits::{Budget, Permit},
    request::CallContext,
};
use imprint_node_core::{Core, Found};
use imprint_proto::kafka::requests::MAX_ELEMENTS;
use kafka_protocol::ResponseError;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The epochs that open and close a session.
pub(super) const OPEN: i32 = 0;
pub(super) const CLOSE: i32 = -1;
/// Without the group's name.
const SESSION_BYTES: usize = 1024;
const PARTITION_BYTES: usize = 128;

/// Whose a session is.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Member {
    pub group: Arc<str>,
    pub id: Arc<str>,
    pub user: Option<Arc<str>>,
}

struct Session {
    /// Of the next request.
    epoch: i32,
    connection: u64,
    partitions: BTreeMap<PartitionId, Partition>,
    room: Permit,
}

#[derive(Default)]
struct Partition {
    /// A forgotten one is kept while the member may still hold records of it.
    is_wanted: bool,
    /// Whether a response has named it since the client added it, or since its last error.
    is_told: bool,
    /// With the term in which this node last served it as its leader.
    served: Option<(Found, u64)>,
}

pub(crate) struct Sessions {
    table: Mutex<Table>,
    budget: Arc<Budget>,
    /// 0: no limit.
    max_sessions: usize,
}

#[derive(Default)]
struct Table {
    sessions: BTreeMap<Member, Session>,
    by_connection: BTreeMap<u64, BTreeSet<Member>>,
}

impl Sessions {
    pub fn new(core: &Core) -> Self {
        Self {
            table: Mutex::default(),
            budget: Budget::new(core.node.settings.get(keys::KAFKA_SHARE_SESSION_BYTES)),
            max_sessions: core.node.settings.get(keys::KAFKA_MAX_SHARE_SESSIONS) as usize,
        }
    }

    /// Applies a ShareFetch to its session, and returns the partitions to fetch.
    pub(super) fn begin_fetch(
        &self,
        call: &Call,
        member: &Member,
        epoch: i32,
        named: &[PartitionId],
        forgotten: impl Iterator<Item = PartitionId>,
    ) -> Result<Vec<PartitionId>, ResponseError> {
        let mut table = self.table.lock();
        let is_new = epoch == OPEN && !table.sessions.contains_key(member);
        let is_surplus = is_new && (1..=table.sessions.len()).contains(&self.max_sessions);
        if epoch == OPEN {
            table.open(member, call.connection.id, &self.budget);
        }
        let session = table.advance(member, epoch)?;
        if epoch == CLOSE {
            return Ok(Vec::new());
        }
        let partitions = &mut session.partitions;
        for id in named {
            partitions.entry(*id).or_default().is_wanted = true;
        }
        for id in forgotten.filter(|_| epoch != OPEN) {
            partitions.entry(id).and_modify(Partition::forget);
        }
        partitions.retain(|_, one| one.is_wanted || one.is_still_served(&call.core));
        let bytes = SESSION_BYTES + member.group.len() + partitions.len() * PARTITION_BYTES;
        session.room.settle(bytes as u64);
        // The last quarter is for the growth of existing sessions.
        let limit = self.budget.limit() / 4 * if is_new { 3 } else { 4 };
        if !is_surplus && partitions.len() <= MAX_ELEMENTS && self.budget.used() <= limit {
            let wanted = partitions.iter().filter(|(_, one)| one.is_wanted);
            return Ok(wanted.map(|(id, _)| *id).collect());
        }
        table.remove(member);
        call.core.metrics().refused("share_sessions");
        if call.server().may_warn() {
            tracing::warn!(peer = %call.connection.peer, bytes, "no room for a share session: see kafka.share_session_bytes and kafka.max_share_sessions");
        }
        Err(ResponseError::ShareSessionLimitReached)
    }

    pub(super) fn begin_acknowledge(
        &self,
        member: &Member,
        epoch: i32,
    ) -> Result<(), ResponseError> {
        match epoch {
            OPEN => Err(ResponseError::InvalidShareSessionEpoch),
            _ => self.table.lock().advance(member, epoch).map(drop),
        }
    }

    /// Notes that this node serves a partition as the leader of `term`. True the first time.
    pub(super) fn serve(&self, member: &Member, id: PartitionId, found: &Found, term: u64) -> bool {
        self.change(member, id, |one| {
            let before = one.served.replace((found.clone(), term));
            before.is_none_or(|(_, before)| before != term)
        })
    }

    /// Notes a partition's result. True if the response must name it even without records.
    pub(super) fn tell(&self, member: &Member, id: PartitionId, has_failed: bool) -> bool {
        self.change(member, id, |one| {
            !std::mem::replace(&mut one.is_told, !has_failed)
        })
    }

    /// False if the session has ended meanwhile.
    fn change(
        &self,
        member: &Member,
        id: PartitionId,
        change: impl FnOnce(&mut Partition) -> bool,
    ) -> bool {
        let mut table = self.table.lock();
        let session = table.sessions.get_mut(member);
        let partition = session.and_then(|session| session.partitions.get_mut(&id));
        partition.is_some_and(change)
    }

    pub(super) async fn close(&self, core: &Core, member: &Member) {
        let session = self.table.lock().remove(member);
        if let Some(session) = session {
            session.end(core, member).await;
        }
    }
}

impl Table {
    /// A session that replaces another inherits what the member may hold.
    fn open(&mut self, member: &Member, connection: u64, budget: &Arc<Budget>) {
        let replaced = self.remove(member);
        let mut partitions = replaced.map(|old| old.partitions).unwrap_or_default();
        partitions.values_mut().for_each(Partition::forget);
        let session = Session {
            epoch: OPEN,
            connection,
            partitions,
            room: budget.take_anyway(0),
        };
        self.sessions.insert(member.clone(), session);
        let opened = self.by_connection.entry(connection).or_default();
        opened.insert(member.clone());
    }

    fn advance(&mut self, member: &Member, epoch: i32) -> Result<&mut Session, ResponseError> {
        let session = self.sessions.get_mut(member);
        let session = session.ok_or(ResponseError::ShareSessionNotFound)?;
        if epoch == session.epoch {
            session.epoch = successor(epoch);
        } else if epoch != CLOSE {
            return Err(ResponseError::InvalidShareSessionEpoch);
        }
        Ok(session)
    }

    fn remove(&mut self, member: &Member) -> Option<Session> {
        let session = self.sessions.remove(member)?;
        if let Some(opened) = self.by_connection.get_mut(&session.connection) {
            opened.remove(member);
        }
        Some(session)
    }
}

impl Session {
    async fn end(self, core: &Core, member: &Member) {
        let all = self.partitions.into_values();
        let served = all.filter(|one| one.is_still_served(core));
        let partitions: Vec<_> = served.filter_map(|one| Some(one.served?.0)).collect();
        release(core, member, &partitions).await;
    }
}

impl Partition {
    fn forget(&mut self) {
        (self.is_wanted, self.is_told) = (false, false);
    }

    fn is_still_served(&self, core: &Core) -> bool {
        let served = self.served.as_ref();
        served.is_some_and(|(found, term)| leader_term(core, found) == Some(*term))
    }
}

/// The term in which this node leads the partition, if it does.
pub(super) fn leader_term(core: &Core, found: &Found) -> Option<u64> {
    let replica = core.node.replica(found.group())?;
    replica.is_leader().then(|| replica.epoch())
}

/// Releases the member's records in partitions that it was allowed to read. If that fails, their locks expire.
pub(super) async fn release(core: &Core, member: &Member, partitions: &[Found]) {
    if partitions.is_empty() {
        return;
    }
    let context = CallContext::node(core.limits().default_deadline);
    let released =
        core.queues
            .release_member(&member.group, &member.id, Some(partitions), &context);
    let mut stopping = core.node.stopping();
    tokio::select! {
        biased;
        _ = stopping.wait_for(|stopping| *stopping) => {}
        released = released => if let Err(failure) = released {
            tracing::debug!(group = ?member.group, %failure, "a member's records stay locked");
        }
    }
}

/// Ends the sessions that the connection opened.
impl Drop for Connection {
    fn drop(&mut self) {
        let mut table = self.server.share_sessions.table.lock();
        for member in table.by_connection.remove(&self.id).unwrap_or_default() {
            let core = Arc::clone(&self.server.core);
            if let Some(session) = table.remove(&member)
                && let Ok(runtime) = tokio::runtime::Handle::try_current()
            {
                runtime.spawn(async move { session.end(&core, &member).await });
            }
        }
    }
}
