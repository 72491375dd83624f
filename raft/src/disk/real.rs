//! The machine's file system.
//!
//! `fadvise`, `fallocate`, `preadv2`, `sync_file_range` and `O_DIRECT` are used on Linux only. Elsewhere the defaults of [`DiskFile`] apply: checks may read from the page
//! cache, the state log preallocates nothing, and the reserve is written as zeros.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

#[cfg(not(target_os = "linux"))]
use fs::remove_file;

#[cfg(target_os = "linux")]
use super::shrink::remove_file;
use super::{BLOCK_BYTES, DirLock, Disk, DiskFile, FileId, OpenMode, Space};

/// The most attempts to remove a directory while files are being added to it.
const REMOVE_ATTEMPTS: usize = 16;

/// The operating system's file system, accessed with positioned reads and writes.
#[derive(Debug, Default, Clone, Copy)]
pub struct RealDisk;

#[derive(Debug)]
struct RealFile(File, OpenMode);

/// The locks are released when the files are closed, including when the process dies.
#[derive(Debug)]
struct RealLock(#[expect(dead_code, reason = "held for their locks alone")] Vec<File>);

impl DirLock for RealLock {}

#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", path.display())]
struct PathError {
    path: std::path::PathBuf,
    cause: io::Error,
}

fn with_path<T>(path: &Path, result: io::Result<T>) -> io::Result<T> {
    result.map_err(|cause| {
        let path = path.to_owned();
        io::Error::new(cause.kind(), PathError { path, cause })
    })
}

/// As [`io::Error::raw_os_error`], also for an error to which [`RealDisk`] has added the path.
pub(crate) fn os_error(error: &io::Error) -> Option<i32> {
    let wrapped = error
        .get_ref()
        .and_then(|it| it.downcast_ref::<PathError>());
    wrapped.map_or(error, |it| &it.cause).raw_os_error()
}

/// Rejects a pipe or other special file with `UnexpectedEof`, as if it were empty: it cannot be read by position.
fn reject_special_file(file: File) -> io::Result<File> {
    let kind = file.metadata()?.file_type();
    if kind.is_file() || kind.is_dir() {
        return Ok(file);
    }
    Err(io::Error::new(
        io::ErrorKind::UnexpectedEof,
        "not a file that holds data",
    ))
}

/// Locks a file and its directory, so that deleting the lock file does not let a second process in. Where directories cannot
/// be locked, locks only the file.
fn lock_exclusively(path: &Path, file: File) -> io::Result<Box<dyn DirLock>> {
    let taken = || {
        let what = format!("{}: another process holds it", path.display());
        io::Error::new(io::ErrorKind::WouldBlock, what)
    };
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => return Err(taken()),
        locked => with_path(path, locked.map_err(io::Error::from))?,
    }
    let dir = with_path(path, File::open(super::parent(path)?))?;
    match dir.try_lock() {
        Ok(()) => Ok(Box::new(RealLock(vec![file, dir]))),
        Err(TryLockError::WouldBlock) => Err(taken()),
        Err(TryLockError::Error(_)) => Ok(Box::new(RealLock(vec![file]))),
    }
}

fn id_of(found: &fs::Metadata) -> FileId {
    FileId {
        device: found.dev(),
        inode: found.ino(),
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(mode != OpenMode::Read);
        match mode {
            OpenMode::Read | OpenMode::Write | OpenMode::Direct => {}
            OpenMode::CreateNew => drop(options.create_new(true)),
            OpenMode::Truncate => drop(options.create(true).truncate(true)),
        }
        // Opening must not block if a pipe or a socket has taken the file's place.
        options.custom_flags(rustix::fs::OFlags::NONBLOCK.bits().cast_signed());
        let file = with_path(path, options.open(path).and_then(reject_special_file))?;
        if mode == OpenMode::Direct {
            set_direct(&file, true);
        }
        Ok(Arc::new(RealFile(file, mode)))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut missing: Vec<&Path> = Vec::new();
        let mut at = Some(path);
        while let Some(dir) = at.filter(|d| !d.as_os_str().is_empty() && !d.exists()) {
            missing.push(dir);
            at = dir.parent();
        }
        with_path(path, fs::create_dir_all(path))?;
        for made in missing.iter().rev() {
            let above = made
                .parent()
                .filter(|p| !p.as_os_str().is_empty())
                .unwrap_or(Path::new("."));
            self.sync_dir(above)?;
        }
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        match fs::create_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            made => with_path(path, made).and_then(|()| self.sync_dir(super::parent(path)?)),
        }
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in with_path(path, fs::read_dir(path))? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        with_path(from, fs::rename(from, to))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        use io::ErrorKind::{CrossesDevices, PermissionDenied, Unsupported};
        match fs::hard_link(from, to) {
            // A file system without hard links answers with one of these.
            Err(e) if matches!(e.kind(), Unsupported | PermissionDenied | CrossesDevices) => {
                super::copy_file(self, from, to)
            }
            linked => with_path(from, linked),
        }
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        with_path(path, remove_file(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut tries = 0;
        loop {
            tries += 1;
            match fs::remove_dir_all(path) {
                // A concurrent job created a file in the directory. Try again.
                Err(error)
                    if error.kind() == io::ErrorKind::DirectoryNotEmpty
                        && tries < REMOVE_ATTEMPTS => {}
                removed => return with_path(path, removed),
            }
        }
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        with_path(path, File::open(path).and_then(|dir| dir.sync_all()))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        with_path(path, path.try_exists())
    }

    fn is_file(&self, path: &Path) -> io::Result<bool> {
        match fs::metadata(path) {
            Ok(found) => Ok(found.is_file()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(e) => with_path(path, Err(e)),
        }
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        match fs::metadata(path) {
            Ok(found) => Ok(Some(id_of(&found))),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => with_path(path, Err(e)),
        }
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        Ok(with_path(path, fs::metadata(path))?.len())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let file = with_path(
            path,
            OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(path),
        )?;
        let lock = lock_exclusively(path, file.try_clone()?)?;
        // The process id is only for diagnostics, so errors are ignored.
        let _ = file
            .set_len(0)
            .and_then(|()| file.write_all_at(std::process::id().to_string().as_bytes(), 0));
        Ok(lock)
    }

    fn lock_to_read(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let mut options = OpenOptions::new();
        // Opening must not block if a pipe has taken the file's place.
        options.custom_flags(rustix::fs::OFlags::NONBLOCK.bits().cast_signed());
        lock_exclusively(path, with_path(path, options.read(true).open(path))?)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let found = with_path(path, rustix::fs::statvfs(path).map_err(io::Error::from))?;
        Ok(Space {
            free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
            total_bytes: found.f_blocks.saturating_mul(found.f_frsize),
        })
    }

    fn free_inodes(&self, path: &Path) -> io::Result<Option<u64>> {
        let found = with_path(path, rustix::fs::statvfs(path).map_err(io::Error::from))?;
        Ok((found.f_files > 0).then_some(found.f_favail))
    }
}

/// The most buffers passed to one `pwritev` call.
const MAX_BUFFERS_PER_WRITE: usize = 512;

/// Writes `parts` with as few calls as the system allows; returns the position after them.
fn write_vectored_all(file: &File, parts: &[&[u8]], pos: u64) -> io::Result<u64> {
    if let [single] = parts {
        file.write_all_at(single, pos)?;
        return Ok(pos + single.len() as u64);
    }
    let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut rest: &mut [IoSlice<'_>] = &mut slices;
    let mut pos = pos;
    IoSlice::advance_slices(&mut rest, 0);
    while !rest.is_empty() {
        match rustix::io::pwritev(file, rest, pos) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => {
                pos += n as u64;
                IoSlice::advance_slices(&mut rest, n);
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
    }
    Ok(pos)
}

/// Best effort: a file system that refuses direct writes gets buffered ones.
fn set_direct(file: &File, is_direct: bool) {
    cfg_select! {
        target_os = "linux" => {
            let mut flags = rustix::fs::OFlags::empty();
            flags.set(rustix::fs::OFlags::DIRECT, is_direct);
            let _ = rustix::fs::fcntl_setfl(file, flags);
        }
        _ => { let _ = (file, is_direct); }
    }
}

/// Writes `parts` from one aligned buffer.
fn write_blocks(file: &File, parts: &[&[u8]], pos: u64) -> io::Result<()> {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    let mut buffer = Vec::<u8>::with_capacity(len + BLOCK_BYTES);
    let start = buffer.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
    buffer.resize(start, 0);
    parts.iter().for_each(|part| buffer.extend_from_slice(part));
    match file.write_all_at(&buffer[start..], pos) {
        // The file system has larger blocks.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            set_direct(file, false);
            file.write_all_at(&buffer[start..], pos)
        }
        written => written,
    }
}

impl DiskFile for RealFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let mut got = 0;
        while got < buf.len() {
            match self.0.read_at(&mut buf[got..], pos + got as u64) {
                Ok(0) => break,
                Ok(n) => got += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(got)
    }

    /// Does not zero the buffer first.
    fn read_to_vec(&self, len: usize, pos: u64) -> io::Result<Vec<u8>> {
        let mut buf = Vec::with_capacity(len);
        while buf.len() < len {
            let at = pos + buf.len() as u64;
            match rustix::io::pread(&self.0, rustix::buffer::spare_capacity(&mut buf), at) {
                Ok(0) => break,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(e) => return Err(e.into()),
            }
        }
        buf.truncate(len);
        Ok(buf)
    }

    #[cfg(target_os = "linux")]
    fn read_cached(&self, len: usize, pos: u64) -> Option<Vec<u8>> {
        let (mut buf, file) = (
            Vec::<u8>::with_capacity(len),
            std::os::fd::AsRawFd::as_raw_fd(&self.0),
        );
        let spare = libc::iovec {
            iov_base: buf.as_mut_ptr().cast(),
            iov_len: len,
        };
        #[allow(
            unsafe_code,
            reason = "the safe wrapper takes only a zeroed buffer, and zeroing is a tenth of a fetch"
        )]
        // SAFETY: `spare` is memory that `buf` owns. The call returns how many of its bytes it has written, or a negative number.
        unsafe {
            let got = libc::preadv2(
                file,
                &raw const spare,
                1,
                pos.try_into().ok()?,
                libc::RWF_NOWAIT,
            );
            buf.set_len(usize::try_from(got).ok()?.min(len));
        }
        Some(buf)
    }

    fn write_all_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()> {
        if self.1 == OpenMode::Direct {
            return write_blocks(&self.0, parts, pos);
        }
        let mut pos = pos;
        for some in parts.chunks(MAX_BUFFERS_PER_WRITE) {
            pos = write_vectored_all(&self.0, some, pos)?;
        }
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn start_writeback(&self) {
        let file = std::os::fd::AsRawFd::as_raw_fd(&self.0);
        #[allow(unsafe_code, reason = "sync_file_range has no safe wrapper")]
        // SAFETY: it takes only integers. Since it does not wait, an error is left for the next sync to report.
        unsafe {
            libc::sync_file_range(file, 0, 0, libc::SYNC_FILE_RANGE_WRITE);
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    #[cfg(target_os = "linux")]
    fn drop_cached(&self) -> io::Result<()> {
        let whole = rustix::fs::fadvise(&self.0, 0, None, rustix::fs::Advice::DontNeed);
        whole.map_err(io::Error::from)
    }

    fn id(&self) -> io::Result<FileId> {
        Ok(id_of(&self.0.metadata()?))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    #[cfg(target_os = "linux")]
    fn keep_room(&self, pos: u64, bytes: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        match fallocate(&self.0, FallocateFlags::KEEP_SIZE, pos, bytes) {
            Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
            kept => Ok(kept?),
        }
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, len: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        match fallocate(&self.0, FallocateFlags::empty(), 0, len) {
            Err(rustix::io::Errno::OPNOTSUPP) => super::extend_with_zeros(self, len),
            allocated => Ok(allocated?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_error_stays_one_when_it_gets_its_path() {
        let failed = with_path::<()>(Path::new("a.seg"), Err(io::Error::from_raw_os_error(5)));
        let error = failed.unwrap_err();
        assert!(crate::disk::is_media_error(&error) && error.to_string().starts_with("a.seg: "));
    }

    /// A real file without the Linux-only methods, as other systems compile it.
    #[derive(Debug)]
    struct Portable(RealFile);

    impl DiskFile for Portable {
        fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
            self.0.read_at(buf, pos)
        }
        fn write_all_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()> {
            self.0.write_all_at(parts, pos)
        }
        fn sync_data(&self) -> io::Result<()> {
            self.0.sync_data()
        }
        fn sync_all(&self) -> io::Result<()> {
            self.0.sync_all()
        }
        fn set_len(&self, len: u64) -> io::Result<()> {
            self.0.set_len(len)
        }
        fn id(&self) -> io::Result<FileId> {
            self.0.id()
        }
        fn len(&self) -> io::Result<u64> {
            self.0.len()
        }
    }

    #[test]
    fn the_portable_fallback_leaves_the_same_file_as_the_linux_calls() {
        let new = || RealFile(tempfile::tempfile().unwrap(), OpenMode::Write);
        let mut expected = b"kept".to_vec();
        expected.resize(200_001, 0);
        for file in [&new() as &dyn DiskFile, &Portable(new())] {
            file.write_all_at(&[b"kept"], 0).unwrap();
            file.allocate(200_001).unwrap();
            file.allocate(10).unwrap();
            file.keep_room(200_001, 4_096).unwrap();
            file.drop_cached().unwrap();
            let mut found = vec![1; 300_000];
            let len = file.read_at(&mut found, 0).unwrap();
            assert!(found[..len] == expected, "{file:?}: {len} bytes");
        }
    }

    /// The odd write is refused as on a file system with larger blocks.
    #[test]
    fn direct_writes_that_the_file_system_refuses_are_buffered() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let direct = RealDisk.open(file.path(), OpenMode::Direct).unwrap();
        direct.write_all_at(&[&[1; 96], &[2; 4000]], 0).unwrap();
        direct.write_all_at(&[&[3; 5]], 4096).unwrap();
        direct.sync_data().unwrap();
        let expected = [&[1; 96][..], &[2; 4000], &[3; 5]].concat();
        assert!(std::fs::read(file.path()).unwrap() == expected);
    }

    #[test]
    fn a_pipe_in_a_files_place_is_refused_at_once() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("pipe");
        let made = std::process::Command::new("mkfifo").arg(&path).status();
        assert!(made.expect("mkfifo").success());
        for mode in [OpenMode::Read, OpenMode::Write] {
            let refused = RealDisk.open(&path, mode).expect_err("no file");
            assert_eq!(refused.kind(), io::ErrorKind::UnexpectedEof);
            assert!(
                refused.to_string().contains("pipe: not a file"),
                "{refused}"
            );
        }
        // A lock waits for nobody either, whatever comes of it.
        drop(RealDisk.lock_to_read(&path));
        assert!(super::super::remove_if_there(&RealDisk, &path).expect("removed"));
    }

    #[test]
    fn a_directory_in_a_small_files_place_is_moved_away_with_what_is_in_it() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("producers");
        for round in 1..=2 {
            drop(std::fs::remove_file(&path));
            std::fs::create_dir(&path).expect("made");
            std::fs::write(path.join("theirs"), [round]).expect("written");
            crate::disk::replace_file(&RealDisk, &path, &[b"ours"]).expect("replaced");
            assert_eq!(std::fs::read(&path).expect("a file"), b"ours");
            let theirs = dir.path().join(format!("producers.no-file-{round}/theirs"));
            assert_eq!(std::fs::read(theirs).expect("it is kept"), [round]);
        }
    }

    #[test]
    fn a_directory_goes_though_files_are_added_meanwhile() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for round in 0..50 {
            let path = dir.path().join(format!("{round}"));
            RealDisk.create_dir_all(&path).expect("made");
            std::thread::scope(|scope| {
                let add = || {
                    // Fewer than the attempts, and none once the directory is gone.
                    for n in 0..REMOVE_ATTEMPTS - 1 {
                        drop(File::create(path.join(format!("{n}"))));
                    }
                };
                scope.spawn(add);
                RealDisk.remove_dir_all(&path).expect("removed");
            });
            assert!(!path.exists());
        }
    }
}
