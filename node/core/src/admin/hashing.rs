//! A replica's part in a verification: it hashes its segments and its history files, within the node's rate limit.

use super::{
    Admin,
    polled::{POLL_WAIT, Polled},
};
use crate::{
    health::LOST_HISTORY_REMEDY, local::read_limits::ReadLimit, routing::leader::read_failure,
};
use bytes::Bytes;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::backend::Replica;
use imprint_proto::{
    envelope,
    ids::{GroupId, NodeId},
    v1,
};
use imprint_raft::throttle::Throttle;
use parking_lot::Mutex;
use prost::Message;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until};

/// Replicas that a node hashes at a time. Each takes a disk thread; further ones wait.
pub(super) const MAX_HASHINGS: usize = 32;
/// The pause between checks that the replica has synced the offsets to compare.
const SYNC_LOOK: Duration = Duration::from_millis(5);
/// A replica that has not synced them by then waits for disk space, or has a disk that hangs.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// A replica that reads nothing for this long has a disk that hangs.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

envelope! {
    /// Asks a replica to hash its log below `upto`. It goes on for as long as the same query is repeated.
    #[derive(Debug, Clone, PartialEq)]
    pub struct HashQuery: version 0, compat 0 {
        /// Chosen at random by the sender.
        id: u64,
        partition_id: u64,
        upto: u64,
    }
}

envelope! {
    /// The reply to [`HashQuery`].
    #[derive(Debug, Clone, PartialEq)]
    pub struct HashProgress: version 0, compat 0 {
        bytes_read: u64,
        /// `imprint.v1.ReplicaDigest`, once all is read.
        digest: Option<Bytes>,
    }
}

/// By the fields of the query. The progress is the number of bytes read.
pub(super) type Hashings = Polled<[u64; 3], AtomicU64, v1::ReplicaDigest>;

impl Admin {
    /// Serves a [`HashQuery`], also this node's own.
    pub(crate) async fn poll_hashing(
        &self,
        query: &HashQuery,
        context: &CallContext,
    ) -> Result<HashProgress, Failure> {
        self.node.check_not_stopping()?;
        let replica = self.node.open_replica(GroupId(query.partition_id))?;
        let key = [query.id, query.partition_id, query.upto];
        let start = |bytes_read| self.hash(replica, query.upto, bytes_read);
        let mut job = self.hashings.join_or_start(&key, start)?;
        let digest = job.result_within(POLL_WAIT.min(context.left() / 2)).await;
        let digest = digest.inspect(|_| self.hashings.forget(&key)).transpose()?;
        Ok(HashProgress {
            bytes_read: job.progress.load(Relaxed),
            digest: digest.map(|digest| digest.encode_to_vec().into()),
        })
    }

    /// Dropping the future stops the reading.
    fn hash(
        &self,
        replica: Arc<dyn Replica>,
        upto: u64,
        bytes_read: Arc<AtomicU64>,
    ) -> impl Future<Output = Result<v1::ReplicaDigest, Failure>> + use<> {
        let node = self.node.node_id();
        let reading = StopOnDrop(Arc::new(Reading {
            limit: Arc::clone(&self.node.read_limits.verify),
            bytes_read,
            next_read_at: Mutex::new(Instant::now()),
            is_wanted: AtomicBool::new(true),
        }));
        async move {
            tokio::select! {
                biased;
                digest = digest_of(node, replica.as_ref(), upto, reading.throttle()) => digest,
                failure = reading.stalled() => Err(failure),
            }
        }
    }
}

/// What a hashing shares with its disk jobs.
struct Reading {
    limit: Arc<ReadLimit>,
    bytes_read: Arc<AtomicU64>,
    next_read_at: Mutex<Instant>,
    is_wanted: AtomicBool,
}

impl Throttle for Reading {
    fn charge(&self, bytes: u64) -> Duration {
        self.bytes_read.fetch_add(bytes, Relaxed);
        let pause = self.limit.charge(bytes).unwrap_or_default();
        *self.next_read_at.lock() = Instant::now() + pause;
        pause
    }

    fn is_wanted(&self) -> bool {
        self.is_wanted.load(Relaxed)
    }
}

struct StopOnDrop(Arc<Reading>);

impl StopOnDrop {
    fn throttle(&self) -> Arc<dyn Throttle> {
        self.0.clone()
    }

    async fn stalled(&self) -> Failure {
        let stalls_at = || *self.0.next_read_at.lock() + STALL_TIMEOUT;
        while Instant::now() < stalls_at() {
            sleep_until(stalls_at()).await;
        }
        let message = format!("it has read nothing for {STALL_TIMEOUT:?}; check its disk");
        Failure::new(Reason::NotReady, message)
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.is_wanted.store(false, Relaxed);
    }
}

async fn digest_of(
    node: NodeId,
    replica: &dyn Replica,
    upto: u64,
    throttle: Arc<dyn Throttle>,
) -> Result<v1::ReplicaDigest, Failure> {
    // What others have synced is committed here too, perhaps before this disk is done with it.
    let until = Instant::now() + SYNC_TIMEOUT;
    while replica.offsets().synced < upto && !replica.has_stopped() {
        if Instant::now() >= until {
            let message = format!("it has not synced the offsets below {upto}; check its disk");
            return Err(Failure::new(Reason::NotReady, message));
        }
        sleep(SYNC_LOOK).await;
    }
    let digest = replica.digest(upto, Arc::clone(&throttle)).await;
    let digest = digest.map_err(|error| read_failure(replica, error))?;
    check_history_files(replica, throttle).await?;
    let segments = digest.segments.iter().map(|segment| v1::SegmentDigest {
        base_offset: segment.base_offset,
        end_offset: segment.end_offset,
        bytes: segment.bytes,
        digest: format!("{:016x}", segment.digest),
        sealed: segment.sealed,
    });
    Ok(v1::ReplicaDigest {
        node_id: node.0,
        digest: format!("{:016x}", digest.digest),
        bytes: digest.bytes,
        start_offset: digest.start_offset,
        error: String::new(),
        segments: segments.collect(),
        history: None,
    })
}

/// Fails if a local history file is damaged or lost.
async fn check_history_files(
    replica: &dyn Replica,
    throttle: Arc<dyn Throttle>,
) -> Result<(), Failure> {
    let Some(history) = replica.history() else {
        return Ok(());
    };
    let bad = history.check_files(throttle).await;
    let bad = bad.map_err(|error| Failure::new(Reason::ReplicaNotOpen, error.to_string()))?;
    let Some(first) = bad.first() else {
        return Ok(());
    };
    let count = bad.len();
    let message = format!(
        "{count} history file(s) are damaged or lost; the first is {first}; if no replica has it, {LOST_HISTORY_REMEDY}"
    );
    Err(Failure::new(Reason::Corrupt, message))
}
