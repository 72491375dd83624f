//! The meta store on sled.
//!
//! What sled makes of damaged files is not in our hands: it may refuse, panic, read something else than what was written,
//! or search without end. So a store only counts as open when it has opened and all that is in it was walked through, in a
//! thread of its own and within a time limit. If it isn't, its directory is set aside in `quarantine/` and an empty store
//! takes its place: everything in it can be rebuilt. sled also panics later on damage that it finds late: that becomes an
//! error of the call.
//!
//! A process that was killed holds sled's lock until the system has cleared it away, which may be after that of the data
//! directory. A store that is locked is waited for, and never set aside.
//!
//! A crash can leave a half-written snapshot file that keeps sled from opening, so those go first.
//!
//! # Why may the directory have a number?
//!
//! A thread that hangs in sled can't be stopped, and goes by the directory's path. Should it ever go on, it must not write
//! into its successor's files. So the store that takes the place of a hanging one lives in `meta-2`, the next in `meta-3`;
//! the highest number counts.
//!
//! It works on real files, past the disk seam.

use std::fs;
use std::io;
use std::ops::Bound;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;

use super::{MetaError, MetaStore, Pair, scan_start, unwrap_value, wrap};
use crate::datadir::quarantine::Quarantine;
use crate::datadir::{META, meta_number};
use crate::disk::RealDisk;
use crate::panics;
use crate::seams::{Clock, SystemClock};

const CACHE_BYTES: u64 = 16 << 20;

/// The name of a half-written snapshot ends so.
const HALF_WRITTEN: &str = ".generating";

/// Opening and walking through takes milliseconds for what is kept here; this is patience with a slow disk.
const OPEN_LIMIT: Duration = Duration::from_secs(20);

/// The file that sled locks.
const LOCKED: &str = "db";
/// How often that lock is tried, and the pause between.
const LOCK_TRIES: u32 = 100;
const LOCK_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// A [`MetaStore`] on sled. A store that is damaged at opening is quarantined and replaced with an empty one.
#[derive(Debug)]
pub struct SledMeta {
    /// `None` once it is closed.
    db: RwLock<Option<sled::Db>>,
    rebuilt: bool,
}

/// How an attempt to open ended other than well.
enum Unusable {
    Failed(String),
    Hangs,
}

/// What opens the database in a directory and looks whether it is sound.
type Opener = fn(&Path) -> sled::Result<sled::Db>;

impl SledMeta {
    /// Opens the store in a data directory. Blocks, for twice the time limit at most.
    pub fn open(data: &Path) -> Result<Self, MetaError> {
        Self::open_with(data, open_sound, OPEN_LIMIT)
    }

    fn open_with(data: &Path, opener: Opener, limit: Duration) -> Result<Self, MetaError> {
        let number = current_number(data).map_err(sled::Error::Io)?;
        let dir = numbered(data, number);
        wait_until_free(&dir.join(LOCKED))?;
        let (reason, next) = match open_within(&dir, opener, limit) {
            Ok(db) => return Ok(Self::of(db, false)),
            Err(Unusable::Failed(reason)) => (reason, number),
            Err(Unusable::Hangs) => (format!("not open after {limit:?}"), number + 1),
        };
        let aside = move_aside(data, &dir).map_err(sled::Error::Io)?;
        tracing::warn!(
            %reason, aside = %aside.display(),
            "the meta store did not open: rebuilding it"
        );
        match open_within(&numbered(data, next), open_sound, OPEN_LIMIT) {
            Ok(db) => Ok(Self::of(db, true)),
            Err(Unusable::Failed(reason)) => Err(MetaError::Unusable(reason)),
            Err(Unusable::Hangs) => Err(MetaError::Unusable(format!(
                "an empty store is not open after {OPEN_LIMIT:?}"
            ))),
        }
    }

    fn of(db: sled::Db, rebuilt: bool) -> Self {
        let db = RwLock::new(Some(db));
        Self { db, rebuilt }
    }

    /// Calls sled; a panic of its is an error.
    fn call<T>(
        &self,
        call: impl FnOnce(&sled::Db) -> Result<T, MetaError>,
    ) -> Result<T, MetaError> {
        let db = self.db.read();
        let closed = || MetaError::Unusable("the store is closed".to_owned());
        let db = db.as_ref().ok_or_else(closed)?;
        panics::catch(AssertUnwindSafe(|| call(db)))
            .unwrap_or_else(|_| Err(MetaError::Unusable("panicked during a call".to_owned())))
    }

    /// Whether the store that was there did not open: everything in it has to be rebuilt.
    pub fn rebuilt(&self) -> bool {
        self.rebuilt
    }
}

/// Waits until no other process holds the store. What else may be wrong with the file is for sled to say.
fn wait_until_free(path: &Path) -> Result<(), MetaError> {
    let is_held = |file: fs::File| matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock));
    for _ in 0..LOCK_TRIES {
        if !fs::File::open(path).is_ok_and(is_held) {
            return Ok(());
        }
        std::thread::sleep(LOCK_AGAIN_AFTER);
    }
    Err(MetaError::Unusable(format!(
        "another process holds {}",
        path.display()
    )))
}

/// Whether the store in a directory opens. It may write there, so it is asked of a copy.
pub fn opens(dir: &Path) -> Result<(), MetaError> {
    match open_within(dir, open_sound, OPEN_LIMIT) {
        Ok(_) => Ok(()),
        Err(Unusable::Failed(reason)) => Err(MetaError::Unusable(reason)),
        Err(Unusable::Hangs) => Err(MetaError::Unusable(format!(
            "not open after {OPEN_LIMIT:?}"
        ))),
    }
}

/// The highest number that a store's directory has.
fn current_number(data: &Path) -> io::Result<u64> {
    if !data.try_exists()? {
        return Ok(1);
    }
    let mut highest = 1;
    for entry in fs::read_dir(data)? {
        let name = entry?.file_name();
        highest = highest.max(name.to_str().and_then(meta_number).unwrap_or(1));
    }
    Ok(highest)
}

fn numbered(data: &Path, number: u64) -> PathBuf {
    match number {
        1 => data.join(META),
        _ => data.join(format!("{META}-{number}")),
    }
}

/// Opens in a thread of its own; one that hangs is left behind.
fn open_within(dir: &Path, opener: Opener, limit: Duration) -> Result<sled::Db, Unusable> {
    let (tell, told) = mpsc::sync_channel(1);
    let path = dir.to_owned();
    let work = move || {
        let opened = panics::catch(|| {
            remove_half_written(&path)?;
            opener(&path)
        });
        // A store that opens when nobody waits any more is closed right here.
        drop(tell.send(opened));
    };
    let thread = std::thread::Builder::new().name("meta-open".to_owned());
    thread
        .spawn(work)
        .map_err(|error| Unusable::Failed(error.to_string()))?;
    match told.recv_timeout(limit) {
        Ok(Ok(Ok(db))) => Ok(db),
        Ok(Ok(Err(error))) => Err(Unusable::Failed(error.to_string())),
        Ok(Err(_)) | Err(RecvTimeoutError::Disconnected) => {
            Err(Unusable::Failed("panicked while opening".to_owned()))
        }
        Err(RecvTimeoutError::Timeout) => Err(Unusable::Hangs),
    }
}

fn open_sound(dir: &Path) -> sled::Result<sled::Db> {
    let config = sled::Config::default().path(dir);
    let db = config.cache_capacity(CACHE_BYTES).open()?;
    for item in db.iter() {
        item?;
    }
    Ok(db)
}

fn remove_half_written(dir: &Path) -> io::Result<()> {
    if !dir.try_exists()? {
        return Ok(());
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().ends_with(HALF_WRITTEN) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn move_aside(data: &Path, dir: &Path) -> io::Result<PathBuf> {
    let quarantine = Quarantine::new(&RealDisk, data, SystemClock.now_micros());
    quarantine.set_aside(dir, META)
}

impl MetaStore for SledMeta {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MetaError> {
        self.call(|db| {
            let stored = db.get(key)?;
            stored.map(|stored| unwrap_value(key, &stored)).transpose()
        })
    }

    fn put(&self, key: &[u8], value: &[u8]) -> Result<(), MetaError> {
        self.call(|db| {
            db.insert(key, wrap(value).as_ref())?;
            Ok(())
        })
    }

    fn delete(&self, key: &[u8]) -> Result<(), MetaError> {
        self.call(|db| {
            db.remove(key)?;
            Ok(())
        })
    }

    fn scan_prefix(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Pair>, MetaError> {
        self.call(|db| {
            let mut pairs = Vec::new();
            let start = scan_start(prefix, after);
            let range = db.range::<&[u8], _>((start, Bound::Unbounded));
            for item in range.take(limit) {
                let (key, stored) = item?;
                if !key.starts_with(prefix) {
                    break;
                }
                pairs.push((Bytes::copy_from_slice(&key), unwrap_value(&key, &stored)?));
            }
            Ok(pairs)
        })
    }

    fn flush(&self) -> Result<(), MetaError> {
        self.call(|db| {
            db.flush()?;
            Ok(())
        })
    }

    fn close(&self) {
        drop(self.db.write().take());
    }
}

#[cfg(test)]
mod tests {
    use super::super::MemMeta;
    use super::*;

    fn fill(store: &dyn MetaStore) {
        for n in 0_u8..10 {
            store.put(&[1, n], &[n; 3]).unwrap();
        }
        store.put(&[2], b"other").unwrap();
        store.delete(&[1, 4]).unwrap();
        store.flush().unwrap();
    }

    fn check(store: &dyn MetaStore) {
        assert_eq!(store.get(&[1, 3]).unwrap().unwrap().as_ref(), [3; 3]);
        assert_eq!(store.get(&[1, 4]).unwrap(), None);
        let first = store.scan_prefix(&[1], None, 4).unwrap();
        let keys = |pairs: &[Pair]| pairs.iter().map(|(key, _)| key[1]).collect::<Vec<_>>();
        assert_eq!(keys(&first), [0, 1, 2, 3]);
        let rest = store.scan_prefix(&[1], Some(&first[3].0), 100).unwrap();
        assert_eq!(keys(&rest), [5, 6, 7, 8, 9]);
    }

    fn set_aside(data: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(data.join("quarantine")).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    #[test]
    fn both_stores_keep_and_page_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let (sled, mem) = (SledMeta::open(dir.path()).unwrap(), MemMeta::default());
        for store in [&sled as &dyn MetaStore, &mem] {
            fill(store);
            check(store);
        }
        drop(sled);
        let reopened = SledMeta::open(dir.path()).unwrap();
        assert!(!reopened.rebuilt());
        check(&reopened);
    }

    #[test]
    fn a_half_written_snapshot_does_not_keep_it_from_opening() {
        let dir = tempfile::tempdir().unwrap();
        fill(&SledMeta::open(dir.path()).unwrap());
        fs::write(
            dir.path().join("meta/snap.0000000000000001.generating"),
            b"half",
        )
        .unwrap();
        check(&SledMeta::open(dir.path()).unwrap());
    }

    #[test]
    fn a_closed_store_refuses_and_can_be_opened_again_while_somebody_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = SledMeta::open(dir.path()).unwrap();
        fill(&store);
        store.close();
        assert!(matches!(store.get(&[2]), Err(MetaError::Unusable(_))));
        let again = SledMeta::open(dir.path()).unwrap();
        assert!(!again.rebuilt());
        check(&again);
    }

    #[test]
    fn a_store_that_another_process_still_holds_is_waited_for_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        fill(&SledMeta::open(dir.path()).unwrap());
        let file = fs::File::open(dir.path().join("meta").join(LOCKED)).unwrap();
        file.try_lock().unwrap();
        let data = dir.path().to_owned();
        let opening = std::thread::spawn(move || SledMeta::open(&data));
        // Whether it has tried by now or not: it finds the store as it was.
        std::thread::sleep(2 * LOCK_AGAIN_AFTER);
        assert!(!opening.is_finished());
        drop(file);
        let store = opening.join().unwrap().unwrap();
        assert!(!store.rebuilt());
        check(&store);
    }

    #[test]
    fn a_store_that_does_not_open_is_kept_aside_and_begun_anew() {
        let dir = tempfile::tempdir().unwrap();
        fill(&SledMeta::open(dir.path()).unwrap());
        fs::remove_file(dir.path().join("meta/db")).unwrap();
        fs::create_dir(dir.path().join("meta/db")).unwrap();
        let store = SledMeta::open(dir.path()).unwrap();
        assert!(store.rebuilt());
        assert_eq!(store.get(&[1, 3]).unwrap(), None);
        let [aside] = set_aside(dir.path()).try_into().unwrap();
        assert!(aside.join("conf").exists());
    }

    #[test]
    fn deleting_the_directory_costs_nothing_but_its_contents() {
        let dir = tempfile::tempdir().unwrap();
        fill(&SledMeta::open(dir.path()).unwrap());
        fs::remove_dir_all(dir.path().join("meta")).unwrap();
        let store = SledMeta::open(dir.path()).unwrap();
        assert_eq!(store.get(&[1, 3]).unwrap(), None);
        fill(&store);
        check(&store);
    }

    #[test]
    fn a_damaged_value_is_not_a_missing_one() {
        let dir = tempfile::tempdir().unwrap();
        let store = SledMeta::open(dir.path()).unwrap();
        let mut bytes = wrap(b"value").to_vec();
        bytes[12] ^= 1;
        let insert = store.call(|db| Ok(db.insert(b"key", bytes)?));
        insert.unwrap();
        assert!(matches!(store.get(b"key"), Err(MetaError::Damaged { .. })));
    }

    #[test]
    fn a_store_that_hangs_while_it_opens_is_left_to_itself() {
        fn hang(_: &Path) -> sled::Result<sled::Db> {
            loop {
                std::thread::park();
            }
        }
        let dir = tempfile::tempdir().unwrap();
        fill(&SledMeta::open(dir.path()).unwrap());
        let store = SledMeta::open_with(dir.path(), hang, Duration::from_millis(5)).unwrap();
        assert_eq!(store.get(&[1, 3]).unwrap(), None);
        assert!(!dir.path().join("meta").exists());
        assert_eq!(set_aside(dir.path()).len(), 1);
        fill(&store);
        drop(store);
        check(&SledMeta::open(dir.path()).unwrap());
        assert!(dir.path().join("meta-2").exists());
    }
}
