//! The meta store beside a journal on a simulated disk, and what a power cut leaves of its files.
//!
//! The store opens real files only, so its disk is simulated from outside. What it writes reaches its files while it is flushed,
//! and is synced when that returns. So its files are read before and after a flush, and a power cut in between leaves of each
//! sector the one or the other, of each file the old or the new length. Now and then the disk does worse: a bit is flipped, a
//! file is cut or gone, or all is as it was some time ago.
//!
//! What is kept there is derived from the log, as everything in a meta store is: for entries, the offset behind them. After a
//! crash each value that is found must be one that was put under its key, and true of the log if it was put since the last crash
//! and the log still holds that entry. Then all of it is made again from the log.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use imprint_raft::disk::sim::Loss;
use imprint_raft::journal::{Journal, LogPos};
use imprint_raft::meta::{MetaError, MetaStore, SledMeta};

use super::draw::Draw;
use super::read_all;

const SECTOR: usize = 512;
/// One of so many power cuts also does what no power cut should.
const WORSE_ONE_IN: u64 = 8;

type Files = BTreeMap<PathBuf, Vec<u8>>;
type Put = BTreeMap<u64, BTreeSet<[u8; 16]>>;

/// What became of the store's contents over the crashes.
#[derive(Debug, Default, Clone, Copy)]
pub struct Fates {
    /// Values that were there.
    pub kept: u64,
    /// Values known to be damaged.
    pub damaged: u64,
    /// Stores that did not open and were begun anew.
    pub begun_anew: u64,
}

pub struct Beside {
    dir: tempfile::TempDir,
    meta: Option<SledMeta>,
    /// What was put under each key since the last crash.
    put: Put,
    /// What ever was.
    ever: Put,
    /// The files as the last flush left them.
    synced: Files,
    /// As some earlier one did.
    earlier: Files,
    pub fates: Fates,
}

fn value(pos: LogPos, next_offset: u64) -> [u8; 16] {
    let mut value = [0; 16];
    value[..8].copy_from_slice(&pos.term.to_le_bytes());
    value[8..].copy_from_slice(&next_offset.to_le_bytes());
    value
}

impl Beside {
    pub fn new() -> Self {
        let dir = super::quick_dir();
        let meta = SledMeta::open(dir.path()).expect("an empty store");
        Self {
            synced: read_files(dir.path()),
            dir,
            meta: Some(meta),
            put: Put::new(),
            ever: Put::new(),
            earlier: Files::new(),
            fates: Fates::default(),
        }
    }

    fn meta(&self) -> &SledMeta {
        self.meta.as_ref().expect("open")
    }

    fn put(&mut self, pos: LogPos, next_offset: u64) {
        let value = value(pos, next_offset);
        for put in [&mut self.put, &mut self.ever] {
            put.entry(pos.index).or_default().insert(value);
        }
        let stored = self.meta().put(&pos.index.to_be_bytes(), &value);
        stored.expect("the store takes it");
    }

    /// Keeps where the log ends now.
    pub fn note(&mut self, journal: &Journal) {
        if let Some(last) = journal.last() {
            self.put(last, journal.next_offset());
        }
    }

    pub fn flush(&mut self) {
        self.meta().flush().expect("flushed");
        let now = read_files(self.dir.path());
        self.earlier = std::mem::replace(&mut self.synced, now);
    }

    /// The power goes while the store is flushed; it comes back and is held against the log.
    pub fn crash(&mut self, draw: &mut Draw, loss: Loss, journal: &Journal) {
        self.meta().flush().expect("flushed");
        let after = read_files(self.dir.path());
        self.meta = None;
        let mut left = remains(&self.synced, &after, loss, draw);
        if draw.below(WORSE_ONE_IN) == 0 {
            worsen(&mut left, &self.earlier, draw);
        }
        fs::remove_dir_all(self.dir.path()).expect("ours");
        for (name, bytes) in &left {
            let path = self.dir.path().join(name);
            fs::create_dir_all(path.parent().expect("below the directory")).expect("writable");
            fs::write(path, bytes).expect("writable");
        }
        fs::create_dir_all(self.dir.path()).expect("writable");
        let meta = SledMeta::open(self.dir.path()).expect("the meta store always opens");
        self.fates.begun_anew += u64::from(meta.rebuilt());
        self.meta = Some(meta);
        self.check(journal);
        self.make_again(journal);
        self.synced = read_files(self.dir.path());
    }

    fn check(&mut self, journal: &Journal) {
        for (index, ever) in &self.ever {
            let found = match self.meta().get(&index.to_be_bytes()) {
                Ok(Some(found)) => found,
                Ok(None) => continue,
                Err(MetaError::Damaged { .. }) => {
                    self.fates.damaged += 1;
                    continue;
                }
                Err(error) => panic!("key {index}: {error:?}"),
            };
            self.fates.kept += 1;
            let found: [u8; 16] = found.as_ref().try_into().expect("sixteen bytes");
            assert!(ever.contains(&found), "never put under {index}: {found:?}");
            let (term, offset) = found.split_at(8);
            let term = u64::from_le_bytes(term.try_into().expect("eight"));
            let offset = u64::from_le_bytes(offset.try_into().expect("eight"));
            let purged = journal
                .purged()
                .is_some_and(|purged| purged.index >= *index);
            let recent = self.put.get(index).is_some_and(|put| put.contains(&found));
            if recent && !purged && journal.term_at(*index) == Some(term) {
                let behind = journal.offset_after(*index).expect("readable");
                assert_eq!(behind, Some(offset), "behind entry {index} of term {term}");
            }
        }
    }

    /// Everything from the log, nothing else.
    fn make_again(&mut self, journal: &Journal) {
        self.put.clear();
        for index in self.ever.keys() {
            let removed = self.meta().delete(&index.to_be_bytes());
            removed.expect("the store takes it");
        }
        let entries = read_all(journal);
        for entry in &entries {
            let pos = entry.pos();
            let behind = journal.offset_after(pos.index).expect("readable");
            self.put(pos, behind.expect("in the log"));
        }
        let pairs = self.meta().scan_prefix(&[], None, usize::MAX);
        let pairs = pairs.expect("readable").into_iter();
        let found: Vec<(u64, [u8; 16])> = pairs
            .map(|(key, value)| {
                let key = key.as_ref().try_into().expect("eight bytes");
                (
                    u64::from_be_bytes(key),
                    value.as_ref().try_into().expect("sixteen"),
                )
            })
            .collect();
        let wanted = self
            .put
            .iter()
            .map(|(index, put)| (*index, *put.first().expect("one")));
        assert_eq!(found, wanted.collect::<Vec<_>>());
    }
}

fn read_files(root: &Path) -> Files {
    let mut files = Files::new();
    let mut dirs = vec![root.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).expect("a directory") {
            let path = entry.expect("readable").path();
            if path.is_dir() {
                dirs.push(path);
            // One that is renamed or removed by the store right now is not there yet, or any more.
            } else if let Ok(bytes) = fs::read(&path) {
                let name = path.strip_prefix(root).expect("below it").to_owned();
                files.insert(name, bytes);
            }
        }
    }
    files
}

/// What a power cut leaves of files that were being changed.
fn remains(before: &Files, after: &Files, loss: Loss, draw: &mut Draw) -> Files {
    let names: BTreeSet<&PathBuf> = before.keys().chain(after.keys()).collect();
    let mut left = Files::new();
    for name in names {
        let (old, new) = (before.get(name), after.get(name));
        let keep_new = match loss {
            Loss::DropAll => false,
            Loss::KeepAll => true,
            Loss::KeepSome | Loss::Tear => draw.below(2) == 0,
        };
        let bytes = match (old, new, loss) {
            (Some(old), Some(new), Loss::Tear) => Some(torn(old, new, draw)),
            _ if keep_new => new.cloned(),
            _ => old.cloned(),
        };
        left.extend(bytes.map(|bytes| (name.clone(), bytes)));
    }
    left
}

fn torn(old: &[u8], new: &[u8], draw: &mut Draw) -> Vec<u8> {
    let len = if draw.below(2) == 0 {
        old.len()
    } else {
        new.len()
    };
    let mut bytes = vec![0; len];
    for at in (0..len).step_by(SECTOR) {
        let end = len.min(at + SECTOR);
        let from = if draw.below(2) == 0 { old } else { new };
        if let Some(there) = from.get(at..end.min(from.len())) {
            bytes[at..at + there.len()].copy_from_slice(there);
        }
    }
    bytes
}

fn worsen(files: &mut Files, earlier: &Files, draw: &mut Draw) {
    let Some(name) = files
        .keys()
        .nth(draw.small(8) as usize % files.len().max(1))
        .cloned()
    else {
        return;
    };
    let bytes = files.get_mut(&name).expect("there");
    let at = usize::try_from(draw.below(bytes.len().max(1) as u64)).expect("small");
    match draw.below(4) {
        0 => drop(files.remove(&name)),
        1 => bytes.truncate(at),
        2 => {
            if let Some(byte) = bytes.get_mut(at) {
                *byte ^= 1 << draw.below(8);
            }
        }
        _ => *files = earlier.clone(),
    }
}
