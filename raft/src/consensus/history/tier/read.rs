//! Serves a replica's `LogReader` the files that it lacks. Uploaded files come through the node's cache, from a peer
//! that still has them or else from the bucket.
//!
//! Ranges end between batches, so a read needs only one. A reader that goes from one range to the next has later ones loaded
//! ahead, across files, and more as it continues.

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

use super::cache::{ASK_EVERY, Key, Outcome, Slot, Wish};
use super::repair::Fault;
use super::store::{Object, Store};
use crate::consensus::Group;
use crate::consensus::history::History;
use crate::consensus::history::rpc::{Purpose, ReadFileError};
use crate::journal::history::index::FileIndex;
use crate::journal::history::{FileHash, RemoteBytes, RemoteFiles, Row};

/// The most ranges of batches that are loaded ahead of one reader.
const MAX_READ_AHEAD: usize = 32;
/// The reader of whatever is not read for a client's connection.
const ANY_READER: u64 = 0;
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
    /// `None` if a read at `offset` would not wait for an evicted file. Otherwise queues what it needs next, and returns a future that
    /// ends when it is worth asking again. Never blocks.
    pub fn remote_wait(&self, offset: u64, reader: u64) -> Option<BoxFuture<'static, ()>> {
        let manifest = self.journal.manifest();
        let is_remote =
            |row: &&Row| row.is_uploaded() && !self.state.directory.has(row.segment.hash);
        let row = manifest.row_at(offset).filter(is_remote)?;
        (offset >= manifest.log_start).then_some(())?;
        let reader = Reader::new(*self, reader);
        let index = match reader.index(row, 0) {
            Ok(index) => index,
            // The read itself will meet any error.
            Err(slot) => return wait_for(slot),
        };
        let block = index.last_block(row, |block| block.offset <= offset)?;
        let key = reader.key_from(row, &index, block.bytes.start);
        let slot = reader.want(row, key, 0);
        if let Some(slot) = &slot
            && let Some(run) = reader.arrive(row, slot.key)
        {
            reader.read_ahead(row, slot.key.end, run);
        }
        wait_for(slot)
    }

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
        wait_for(Reader::new(self.history(), ANY_READER).want(row, Key::new(file, at), 0))
    }

    async fn read(&self, row: &Row, file: FileHash, range: Range<u64>) -> io::Result<RemoteBytes> {
        let (reader, key) = (
            Reader::new(self.history(), ANY_READER),
            Key::new(file, range),
        );
        let (store, since) = (&reader.store, Instant::now());
        loop {
            let slot = reader.want(row, key, 0);
            if let Some((found, outcome)) = slot.as_ref().and_then(|s| Some((s.key, s.outcome()?)))
            {
                store.cache.note_read(found, key.end);
                let (loaded, peer) = outcome.map_err(io::Error::other)?;
                store.counts.lock().cache_hits += u64::from(found != key);
                let at = (key.start - found.start) as usize;
                let bytes = loaded[at..at + key.len() as usize].to_vec();
                return Ok(RemoteBytes { bytes, peer });
            }
            // A load has a timeout of its own, which names the object.
            if since.elapsed() >= store.timeout * 2 {
                let what = "the bucket has not answered the requests that came before";
                return Err(io::Error::other(what));
            }
            if let Some(wait) = wait_for(slot) {
                wait.await;
            }
        }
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
        let error = peer.is_none().then_some(text.as_str());
        if error.is_some() {
            history.note_read_failure(error);
        }
        history
            .tier_store()
            .cache
            .reject(Key::new(file, bytes), error);
        io::Error::other(text)
    }
}

/// `None` if the range is loaded, or has failed. Without a slot the queue was full.
fn wait_for(slot: Option<Slot>) -> Option<BoxFuture<'static, ()>> {
    match slot {
        Some(slot) => slot.outcome().is_none().then(|| slot.wait().boxed()),
        None => Some(tokio::time::sleep(ASK_EVERY).boxed()),
    }
}

/// One client's reads of one partition.
struct Reader<'a> {
    history: History<'a>,
    store: Arc<Store>,
    id: u64,
}

impl<'a> Reader<'a> {
    fn new(history: History<'a>, id: u64) -> Self {
        let store = history.tier_store();
        Self { history, store, id }
    }

    fn wish(&self, distance: usize) -> Wish {
        Wish {
            reader: self.id,
            group: self.history.group,
            distance,
        }
    }

    fn want(&self, row: &Row, key: Key, distance: usize) -> Option<Slot> {
        self.store.cache.want(key, self.wish(distance), || {
            let object = Object::of_file(self.history.group, row, key.file);
            let replica = self.history.state.replica.clone();
            load(replica, Arc::downgrade(&self.store), object, key).boxed()
        })
    }

    /// The row's index, or else the slot of its load.
    fn index(&self, row: &Row, distance: usize) -> Result<Arc<FileIndex>, Option<Slot>> {
        let journal = self.history.journal;
        if let Some(index) = journal.cached_index(row) {
            return Ok(index);
        }
        let key = Key::new(row.index.hash, 0..row.index.bytes);
        let slot = self.want(row, key, distance);
        let loaded = slot.as_ref().and_then(|slot| slot.outcome()?.ok());
        let index = loaded.and_then(|(bytes, _)| FileIndex::decode(row, bytes).ok());
        let index = index.ok_or(slot)?;
        self.store.cache.note_read(key, key.end);
        Ok(journal.cache_index(row, index))
    }

    /// From the block at `start` to the end of its range.
    fn key_from(&self, row: &Row, index: &FileIndex, start: u64) -> Key {
        let end = index.range_end(row, start, self.store.cache.range_bytes);
        Key::new(row.segment.hash, start..end)
    }

    /// See [`super::cache::Cache::arrive`]. The previous range may be the last of the previous history file.
    fn arrive(&self, row: &Row, key: Key) -> Option<usize> {
        let before = |file, end: u64| Some(Key::new(file, end.checked_sub(1)?..end));
        let previous = before(key.file, key.start).or_else(|| {
            let manifest = self.history.journal.manifest();
            let file = manifest.row_at(row.from.checked_sub(1)?)?.segment;
            before(file.hash, file.bytes)
        });
        self.store.cache.arrive(key, self.wish(0), previous)
    }

    /// Queues the ranges after byte `at` of `row`, up to twice what may be in flight. `None` if the evicted files end first.
    fn read_ahead(&self, row: &Row, mut at: u64, run: usize) -> Option<()> {
        let (manifest, cache) = (self.history.journal.manifest(), &self.store.cache);
        let (mut row, mut left) = (row, 2 * cache.window_bytes());
        for distance in 1..=MAX_READ_AHEAD.min(2 * run) {
            if at == row.segment.bytes {
                let is_evicted = |row: &&Row| self.history.state.directory.is_evicted(row);
                (row, at) = (manifest.row_at(row.to).filter(is_evicted)?, 0);
            }
            let key = match self.index(row, distance) {
                Ok(index) => self.key_from(row, &index, at),
                Err(_) if row.segment.bytes <= cache.range_bytes => {
                    Key::new(row.segment.hash, 0..row.segment.bytes)
                }
                // The next call goes on, once the index has come.
                Err(_) => break,
            };
            self.want(row, key, distance);
            (at, left) = (key.end, left.checked_sub(key.len())?);
        }
        Some(())
    }
}

/// Does not hold the replica while it waits for the bucket.
async fn load(
    replica: Weak<Group>,
    store: Weak<Store>,
    object: Option<Object>,
    key: Key,
) -> Outcome {
    let object = object.ok_or("the file is not uploaded")?;
    let store = store.upgrade().ok_or("the bucket has changed")?;
    if let Some(held) = replica.upgrade()
        && let Some((bytes, peer)) = held.history().range_from_peers(key).await
    {
        return Ok((bytes, Some(peer)));
    }
    let result = store.get_in_parts(&object, key.start..key.end).await;
    let error = result.as_ref().err().map(ToString::to_string);
    if let Some(held) = replica.upgrade() {
        held.history().note_get(&object, result.as_ref().err());
        held.history().note_read_failure(error.as_deref());
    }
    let bytes = result.map_err(|_| error.unwrap_or_default())?;
    Ok((bytes, None))
}
