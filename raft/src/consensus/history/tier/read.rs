//! Serves a replica's `LogReader` the files that it lacks. Uploaded files come through the node's cache, from a peer
//! that still has them or else from the bucket.
//!
//! A reader that goes from one range to the next has later ranges loaded ahead, across files, and more as it continues.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use imprint_proto::ids::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::cache::{KEPT_FROM_READERS, Key, Need, Outcome, Slot};
use super::repair::Fault;
use super::store::{Object, Store};
use crate::consensus::Group;
use crate::consensus::history::History;
use crate::consensus::history::rpc::{Purpose, ReadFileError};
use crate::journal::history::{FileHash, FileRef, RemoteBytes, RemoteFiles, Row};

/// The most ranges of batches that are loaded ahead of one reader.
const MAX_READ_AHEAD: usize = 8;
/// How often a reader looks for free memory in a full cache.
const FULL_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a peer is not asked for a file that it lacked or sent wrong bytes of.
const PEER_SKIPPED_FOR: Duration = Duration::from_secs(30);
const MAX_SKIPPED_PEERS: usize = 128;

/// The peers that are not worth asking for a file, oldest finding first.
#[derive(Default)]
pub(super) struct SkippedPeers(Mutex<VecDeque<(FileHash, NodeId, Instant)>>);

impl SkippedPeers {
    fn add(&self, file: FileHash, peer: NodeId) {
        let mut all = self.0.lock();
        if all.len() == MAX_SKIPPED_PEERS {
            all.pop_front();
        }
        all.push_back((file, peer, Instant::now()));
    }

    fn contains(&self, file: FileHash, peer: NodeId) -> bool {
        let all = self.0.lock();
        all.iter()
            .any(|(of, on, since)| (*of, *on) == (file, peer) && since.elapsed() < PEER_SKIPPED_FOR)
    }
}

impl History<'_> {
    async fn range_from_peers(&self, key: Key) -> Option<(Bytes, NodeId)> {
        let skipped = &self.state.tier.skipped_peers;
        for peer in self.raft.other_nodes() {
            if skipped.contains(key.file, peer) {
                continue;
            }
            match self
                .read_range(peer, key.file, key.start..key.end, Purpose::Client)
                .await
            {
                Ok(bytes) => return Some((bytes, peer)),
                Err(ReadFileError::Absent | ReadFileError::Damaged) => skipped.add(key.file, peer),
                Err(ReadFileError::Busy | ReadFileError::Other(_)) => {}
            }
        }
        None
    }
}

#[async_trait]
impl RemoteFiles for Arc<Group> {
    fn is_local(&self, file: FileHash) -> bool {
        self.history().state.directory.has(file)
    }

    fn range_bytes(&self) -> u64 {
        self.history().tier_store().cache.range_bytes
    }

    fn start(&self, row: &Row, file: FileHash, at: Range<u64>) -> Option<BoxFuture<'static, ()>> {
        let (reader, mut wait) = (Reader::new(self.history(), row), None);
        // More might never be in the cache at once.
        let most = reader.store.cache.capacity / reader.store.cache.range_bytes / 2;
        for key in reader.keys(file, at).take(most as usize) {
            match reader.need(key, Need::Reader) {
                Some(Slot::Done(Ok(_))) => {}
                Some(Slot::Done(Err(_))) => break,
                Some(loading) => wait = Some(loading.outcome().map(drop).boxed()),
                None => {
                    return wait.or_else(|| Some(tokio::time::sleep(FULL_POLL_INTERVAL).boxed()));
                }
            }
        }
        wait
    }

    async fn read(&self, row: &Row, file: FileHash, range: Range<u64>) -> io::Result<RemoteBytes> {
        let reader = Reader::new(self.history(), row);
        let (mut bytes, mut peer) = (Vec::new(), None);
        for key in reader.keys(file, range.clone()) {
            let slot = reader.wait_for_slot(key).await?;
            reader.store.counts.lock().cache_hits += u64::from(matches!(slot, Slot::Done(Ok(_))));
            let outcome = slot.outcome().await;
            reader.store.cache.note_read(key, range.end);
            let (loaded, from) = outcome.map_err(io::Error::other)?;
            let (start, end) = (range.start.max(key.start), range.end.min(key.end));
            bytes.extend_from_slice(
                &loaded[(start - key.start) as usize..(end - key.start) as usize],
            );
            peer = peer.or(from);
        }
        Ok(RemoteBytes { bytes, peer })
    }

    fn reject(
        &self,
        row: &Row,
        file: FileHash,
        bytes: Range<u64>,
        peer: Option<NodeId>,
        found: &io::Error,
    ) -> io::Error {
        let history = self.history();
        let text = match (peer, Object::of_file(history.group, row, file)) {
            (Some(peer), _) => {
                history.state.tier.skipped_peers.add(file, peer);
                format!("history file {file} on node {peer}: {found}")
            }
            (None, Some(object)) => {
                history.set_fault(&object, Some(Fault::Suspect));
                format!("{}: {found}", object.altered())
            }
            (None, None) => found.to_string(),
        };
        let reader = Reader::new(history, row);
        for key in reader.keys(file, bytes) {
            reader
                .store
                .cache
                .reject(key, peer.is_none().then_some(text.as_str()));
        }
        io::Error::other(text)
    }
}

/// Gets the ranges of one uploaded history file.
struct Reader<'a> {
    history: History<'a>,
    store: Arc<Store>,
    row: &'a Row,
}

impl<'a> Reader<'a> {
    fn new(history: History<'a>, row: &'a Row) -> Self {
        let store = history.tier_store();
        Self {
            history,
            store,
            row,
        }
    }

    fn keys(&self, file: FileHash, bytes: Range<u64>) -> impl Iterator<Item = Key> + Send + use<> {
        let file = match file == self.row.segment.hash {
            true => self.row.segment,
            false => self.row.index,
        };
        self.store.cache.keys(file, bytes)
    }

    async fn wait_for_slot(&self, key: Key) -> io::Result<Slot> {
        let since = Instant::now();
        loop {
            let need = match since.elapsed() < KEPT_FROM_READERS {
                true => Need::Reader,
                false => Need::Overdue,
            };
            if let Some(slot) = self.need(key, need) {
                return Ok(slot);
            }
            if need == Need::Overdue && since.elapsed() >= self.store.timeout {
                let what = "the cache of remote reads is full of requests that the bucket has not answered";
                return Err(io::Error::other(what));
            }
            tokio::time::sleep(FULL_POLL_INTERVAL).await;
        }
    }

    /// The slot of a range that a reader needs; `None` if the cache is full.
    fn need(&self, key: Key, need: Need) -> Option<Slot> {
        let slot = self.get_or_load(self.row, key, need, 0)?;
        let is_batches = key.file == self.row.segment.hash;
        let previous = is_batches.then(|| self.previous(key)).flatten();
        if let Some(run) = self
            .store
            .cache
            .note_need(key, previous)
            .filter(|_| is_batches)
        {
            self.read_ahead(key, run);
        }
        Some(slot)
    }

    /// The range of batches before `key`, which may be the last of the previous history file.
    fn previous(&self, key: Key) -> Option<Key> {
        let before =
            |file: FileRef, end: u64| self.store.cache.keys(file, end.checked_sub(1)?..end).next();
        before(self.row.segment, key.start).or_else(|| {
            let manifest = self.history.journal.manifest();
            let file = manifest.row_at(self.row.from.checked_sub(1)?)?.segment;
            before(file, file.bytes)
        })
    }

    /// Starts loading the ranges after `key`, and the indexes of their files, until the cache is full. `None` if it stops early.
    fn read_ahead(&self, key: Key, run: usize) -> Option<()> {
        let (manifest, cache) = (self.history.journal.manifest(), &self.store.cache);
        let (mut row, mut at) = (self.row, key.end);
        let load = |row: &Row, key| {
            self.get_or_load(row, key, Need::ReadAhead, run + 1)
                .map(drop)
        };
        for _ in 0..MAX_READ_AHEAD.min(2 * run) {
            if at == row.segment.bytes {
                let is_evicted = |row: &&Row| self.history.state.directory.is_evicted(row);
                (row, at) = (manifest.row_at(row.to).filter(is_evicted)?, 0);
                cache
                    .keys(row.index, 0..row.index.bytes)
                    .try_for_each(|key| load(row, key))?;
            }
            let key = cache.keys(row.segment, at..at + 1).next()?;
            load(row, key)?;
            at = key.end;
        }
        Some(())
    }

    fn get_or_load(&self, row: &Row, key: Key, need: Need, run: usize) -> Option<Slot> {
        self.store.cache.get_or_load(key, need, run, || {
            let object = Object::of_file(self.history.group, row, key.file);
            let owner = self.history.state.owner.clone();
            load(owner, Arc::clone(&self.store), object, key).boxed()
        })
    }
}

/// Does not hold the replica while it waits for the bucket.
async fn load(owner: Weak<Group>, store: Arc<Store>, object: Option<Object>, key: Key) -> Outcome {
    let object = object.ok_or("the file is not uploaded")?;
    if let Some(held) = owner.upgrade()
        && let Some((bytes, peer)) = held.history().range_from_peers(key).await
    {
        return Ok((bytes, Some(peer)));
    }
    let result = store.get(&object, key.start..key.end).await;
    if let Some(held) = owner.upgrade() {
        held.history().note_get(&object, result.as_ref().err());
    }
    result
        .map(|bytes| (bytes, None))
        .map_err(|error| error.to_string())
}
