//! What the storage tests share: a node's storage on a given disk, batches, and calls that wait.

#![allow(dead_code, reason = "each test file uses its part of it")]

pub mod beside;
pub mod draw;
pub mod history;
pub mod names;
pub mod packed;
pub mod recovery;
pub mod timeline;
pub mod volume;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use imprint_proto::batch::{AdmittedBatch, BatchBuilder, Message, ProducerStamp, split_batches};
use imprint_proto::limits::BatchLimits;
use imprint_raft::disk::{Disk, InlineOffload, Io, Offload, SimDisk};
use imprint_raft::journal::{
    AppendError, ControlKind, Journal, JournalConfig, LogPos, NewEntry, OpenError, SnapshotPoint,
    StateLog, StoredEntry,
};
use imprint_raft::seams::{Clock, Entropy};
use parking_lot::Mutex;

/// In memory where that is possible: a killed process loses nothing that it wrote, so syncs would only take time.
pub fn quick_dir() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    match memory.is_dir() {
        true => tempfile::tempdir_in(memory).expect("a writable directory"),
        false => tempfile::tempdir().expect("a writable directory"),
    }
}

/// A clock that a test moves; it starts at one second.
#[derive(Debug)]
pub struct TestClock(pub AtomicU64);

impl Default for TestClock {
    fn default() -> Self {
        Self(AtomicU64::new(1_000_000))
    }
}

impl Clock for TestClock {
    fn now_micros(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }

    fn steady_micros(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Salts for a write-ahead log.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Entropy for Counter {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.copy_from_slice(&self.0.fetch_add(1, Ordering::Relaxed).to_le_bytes());
    }
}

pub const GROUP: u64 = 7;

/// A node's storage: a disk, a state log and the journal of one group.
#[derive(Debug)]
pub struct Storage {
    pub io: Io,
    pub state: Arc<StateLog>,
    pub journal: Arc<Journal>,
}

pub fn io_on(disk: Arc<dyn Disk>, offload: Arc<dyn Offload>) -> Io {
    let io = Io::new(disk, offload, Arc::new(TestClock::default()));
    io.index_record_times();
    io.save_recent_producers();
    io
}

pub fn sim_io(disk: &SimDisk) -> Io {
    io_on(Arc::new(disk.clone()), Arc::new(InlineOffload))
}

pub fn data() -> PathBuf {
    PathBuf::from("/data")
}

pub fn group_dir(data: &Path) -> PathBuf {
    data.join("groups").join(format!("{GROUP:020}"))
}

/// Opens state log and journal below `data`.
pub fn open_in(io: Io, data: &Path, cfg: JournalConfig) -> Result<Storage, OpenError> {
    let state = StateLog::open(io.clone(), &data.join("state")).expect("state log");
    let journal = Journal::open(io.clone(), group_dir(data), Arc::clone(&state), GROUP, cfg)?;
    Ok(Storage { io, state, journal })
}

pub fn open_sim(disk: &SimDisk, cfg: JournalConfig) -> Storage {
    open_in(sim_io(disk), &data(), cfg).expect("journal")
}

/// Settings that make a few batches fill a segment and leave the tail cache.
pub fn small() -> JournalConfig {
    JournalConfig {
        segment_bytes: 2_000,
        tail_cache_bytes: 1_500,
        ..JournalConfig::default()
    }
}

pub fn at(term: u64, index: u64) -> LogPos {
    LogPos { term, index }
}

/// A snapshot's cut without settings.
pub fn cut(
    upto: LogPos,
    next_offset: u64,
    last_stamp_us: u64,
    membership: Option<(LogPos, bytes::Bytes)>,
) -> SnapshotPoint {
    SnapshotPoint {
        upto,
        next_offset,
        last_stamp_us,
        membership,
        settings: None,
        producers: bytes::Bytes::new(),
    }
}

/// A batch of `count` messages of `len` bytes each, told apart by `tag`. Several messages with an odd tag are packed, into as
/// many bytes, so every test's log has both kinds.
pub fn batch(tag: u64, count: u32, len: usize) -> AdmittedBatch {
    batch_for(GROUP, tag, count, len)
}

/// As [`batch`], for another group.
pub fn batch_for(group: u64, tag: u64, count: u32, len: usize) -> AdmittedBatch {
    if count > 1 && tag % 2 == 1 {
        return packed::batch(group, tag, count, len);
    }
    let mut builder = BatchBuilder::new(BatchLimits::default());
    for n in 0..count {
        let payload = vec![tag as u8; len];
        let id = u128::from(tag) << 32 | u128::from(n);
        let message = Message {
            id,
            origin_timestamp_us: 5,
            payload: &payload,
            headers: &[],
        };
        builder.push(message).expect("a message that fits");
    }
    let bytes = builder.build().expect("a batch").into_bytes();
    AdmittedBatch::admit(bytes, group, &BatchLimits::default()).expect("admitted")
}

/// A batch of one message, with that sequence of producer 9.
pub fn sent(first_sequence: u32, tag: u8) -> AdmittedBatch {
    sent_with(first_sequence, &[tag; 40])
}

/// As [`sent`], with this payload.
pub fn sent_with(first_sequence: u32, payload: &[u8]) -> AdmittedBatch {
    let mut builder = BatchBuilder::for_producer(BatchLimits::default());
    let message = Message {
        payload,
        ..Message::default()
    };
    builder.push(message).expect("it fits");
    let stamp = ProducerStamp {
        producer_id: 9,
        epoch: 0,
        first_sequence,
    };
    let built = builder.build_stamped(stamp).expect("a batch");
    AdmittedBatch::admit(built.into_bytes(), GROUP, &BatchLimits::default()).expect("admitted")
}

pub fn blank(term: u64, index: u64) -> NewEntry {
    NewEntry::Control {
        pos: at(term, index),
        kind: ControlKind::Blank,
    }
}

pub fn membership(term: u64, index: u64, bytes: &'static [u8]) -> NewEntry {
    NewEntry::Control {
        pos: at(term, index),
        kind: ControlKind::Membership(bytes.into()),
    }
}

pub fn admit(term: u64, index: u64, tag: u64) -> NewEntry {
    admit_for(GROUP, term, index, tag)
}

pub fn admit_for(group: u64, term: u64, index: u64, tag: u64) -> NewEntry {
    NewEntry::Admit {
        pos: at(term, index),
        batch: batch_for(group, tag, 1 + (tag % 3) as u32, 100),
        expected_offset: None,
        turn: None,
    }
}

/// What `done` was told, once it was called.
pub type Outcome = Arc<Mutex<Option<io::Result<()>>>>;

pub fn append(journal: &Arc<Journal>, entries: Vec<NewEntry>) -> Result<Outcome, AppendError> {
    let outcome: Outcome = Arc::default();
    let told = Arc::clone(&outcome);
    journal.append(entries, Box::new(move |result| *told.lock() = Some(result)))?;
    Ok(outcome)
}

/// Appends with inline jobs: synced when this returns.
pub fn append_ok(journal: &Arc<Journal>, entries: Vec<NewEntry>) {
    let outcome = append(journal, entries).expect("taken");
    outcome.lock().take().expect("called back").expect("synced");
}

/// Runs a call that is complete at once when jobs run inline.
/// As a power cut may leave a batch that was being written: the sector that holds byte `at` is as before, which is zeros from the
/// batch's begin on.
pub fn lose_sector(disk: &SimDisk, path: &Path, batch: u64, at: u64) {
    let from = usize::try_from((at / 512 * 512).max(batch)).unwrap();
    let to = usize::try_from((at / 512 + 1) * 512).unwrap();
    disk.rewrite(path, |bytes| {
        let to = to.min(bytes.len());
        bytes[from..to].fill(0);
    })
    .unwrap();
}

pub fn now<T>(call: impl Future<Output = T>) -> T {
    let mut call = std::pin::pin!(call);
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    match call.as_mut().poll(&mut context) {
        std::task::Poll::Ready(value) => value,
        std::task::Poll::Pending => panic!("waits although jobs run inline"),
    }
}

pub fn read_all(journal: &Journal) -> Vec<StoredEntry> {
    let mut entries = Vec::new();
    let mut from = 0;
    loop {
        let more = journal.read(from, u64::MAX, 1_000).expect("readable");
        let Some(last) = more.last() else {
            return entries;
        };
        from = last.pos().index + 1;
        entries.extend(more);
    }
}

/// Keeps jobs until the test runs them: lets appends arrive "during a sync".
#[derive(Clone, Default)]
pub struct ManualOffload(Arc<Mutex<std::collections::VecDeque<Job>>>);

type Job = Box<dyn FnOnce() + Send>;

impl Offload for ManualOffload {
    fn run(&self, job: Job) {
        self.0.lock().push_back(job);
    }
}

impl ManualOffload {
    /// Runs what is queued, and what that queues.
    pub fn run_all(&self) {
        while let Some(job) = self.take_next() {
            job();
        }
    }

    pub fn take_next(&self) -> Option<Job> {
        self.0.lock().pop_front()
    }
}

pub fn one_segment() -> JournalConfig {
    JournalConfig {
        segment_bytes: 1 << 20,
        ..small()
    }
}

/// Twenty entries: a blank one, then two messages each.
pub fn fill(journal: &Arc<Journal>) {
    append_ok(journal, vec![blank(1, 0)]);
    for index in 1..20 {
        append_ok(journal, vec![admit(1, index, 2)]);
    }
}

/// The active file.
pub fn last(journal: &Journal) -> PathBuf {
    journal.segments().last().expect("a segment").path.clone()
}

/// Where the whole batches in a file begin.
pub fn positions(bytes: Vec<u8>) -> Vec<u64> {
    let mut pos = 0;
    let batches = split_batches(bytes.into()).map_while(Result::ok);
    batches
        .map(|batch| {
            pos += batch.len() as u64;
            pos - batch.len() as u64
        })
        .collect()
}
