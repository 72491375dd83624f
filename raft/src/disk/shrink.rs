//! Frees the space of large removed files a little at a time.
//!
//! Where a file system discards blocks as it frees them, removing a segment at once holds up every sync on the device for
//! hundreds of milliseconds. So the name goes at once, and a thread truncates the open file in steps. If the process ends, the
//! system frees the rest.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use tokio::time::Instant;

const STEP_BYTES: u64 = 2 << 20;
/// A file up to this size is freed at once.
const SMALL_BYTES: u64 = 4 * STEP_BYTES;
/// The pause after a step, as a multiple of the time that it took.
const PAUSE_FACTOR: u32 = 16;
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The files that wait are at most so many, so large, and this share of the free space. Any other is freed at once.
const MAX_FILES: usize = 64;
const MAX_BYTES: u64 = 4 << 30;
const FREE_SHARE: u64 = 8;

static WAITING_BYTES: AtomicU64 = AtomicU64::new(0);
static WAITING: LazyLock<SyncSender<Removed>> = LazyLock::new(|| {
    let (send, files) = sync_channel::<Removed>(MAX_FILES);
    let thread = std::thread::Builder::new().name("shrink".to_owned());
    // Without the thread, sending fails, which closes the file.
    drop(thread.spawn(move || files.into_iter().for_each(|it| drop(shrink(&it.file)))));
    send
});

/// An open file that counts in [`WAITING_BYTES`].
struct Removed {
    file: File,
    bytes: u64,
}

impl Drop for Removed {
    fn drop(&mut self) {
        WAITING_BYTES.fetch_sub(self.bytes, Relaxed);
    }
}

pub(super) fn remove_file(path: &Path) -> io::Result<()> {
    let held = hold(path);
    fs::remove_file(path)?;
    drop(held.map(|removed| WAITING.try_send(removed)));
    Ok(())
}

/// Opens the file if it is worth shrinking, and its space can wait.
fn hold(path: &Path) -> Option<Removed> {
    let found = fs::symlink_metadata(path).ok()?;
    let bytes = found.len();
    if !found.is_file() || found.nlink() > 1 || bytes <= SMALL_BYTES {
        return None;
    }
    let file = File::options().write(true).open(path).ok()?;
    let space = rustix::fs::fstatvfs(&file).ok()?;
    let limit = MAX_BYTES.min(space.f_bavail.saturating_mul(space.f_frsize) / FREE_SHARE);
    let waiting = WAITING_BYTES.fetch_add(bytes, Relaxed) + bytes;
    // Made in any case, since dropping it takes the bytes off again.
    (waiting <= limit).then_some(Removed { file, bytes })
}

/// Leaves the file whole if anything else can still reach it.
fn shrink(file: &File) -> io::Result<()> {
    // A read that found the name just before it went has opened the file after this, and has probably ended.
    std::thread::sleep(PAUSE_MAX);
    let found = file.metadata()?;
    if found.nlink() > 0 || !is_only_handle(file) {
        return Ok(());
    }
    for step in (0..found.len() / STEP_BYTES).rev() {
        let started = Instant::now();
        file.set_len(step * STEP_BYTES)?;
        std::thread::sleep(PAUSE_MAX.min(started.elapsed() * PAUSE_FACTOR));
    }
    Ok(())
}

/// The system grants a write lease only on a file that is open nowhere else, in any process.
fn is_only_handle(file: &File) -> bool {
    #[allow(unsafe_code, reason = "leases have no safe wrapper")]
    // SAFETY: this command takes an integer, and the descriptor is open.
    let lease = |kind: i32| unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, kind) == 0 };
    lease(libc::F_WRLCK) && lease(libc::F_UNLCK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_shrinks_only_without_a_name_and_a_reader() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = File::create(&path).unwrap();
        file.set_len(SMALL_BYTES + 1).unwrap();
        let shrunk_len = || {
            shrink(&file).unwrap();
            file.metadata().unwrap().len()
        };
        assert_eq!(shrunk_len(), SMALL_BYTES + 1);
        let reader = File::open(&path).unwrap();
        remove_file(&path).unwrap();
        assert!(!path.exists());
        assert_eq!(shrunk_len(), SMALL_BYTES + 1);
        drop(reader);
        // The thread has the file open too, until it has seen this test's handle.
        assert!((0..600).any(|_| shrunk_len() == 0));
    }
}
