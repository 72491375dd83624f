//! `quarantine/` of a data directory: what a start set aside because it could not be used, for a person to look at.
//!
//! * Nothing is deleted in place: it is moved or copied here, under a name that begins with the date and says what it was.
//! * What may be the last copy of acknowledged messages [stays](Kept) until an operator removes it. Its name says so.
//! * Nothing else is deleted before [`KEEP_DAYS`] have passed since that date, however much it is: there is a loud warning
//!   instead. The date is in the name because moving a directory doesn't change the one that the file system keeps.
//! * A name without a date, left by an older version or a person, gets today's if it is to expire.
//! * Names are never used twice at a time, so nothing set aside is replaced.
//!
//! It knows the entries only by their names.

use std::io;
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use crate::disk::{self, Disk, Io};

/// Name of the directory.
pub const DIR_NAME: &str = "quarantine";
/// What is set aside stays at least this long.
pub const KEEP_DAYS: u64 = 7;
/// More than this here is worth a warning at every look. Bytes.
pub const WARN_BYTES: u64 = 1 << 30;
/// Removed at one look; the rest has to wait for the next.
const MAX_REMOVED: usize = 1_000;
/// Files counted at one look.
const MAX_COUNTED: usize = 100_000;

const LOST: &str = "-cut-by-leader-";
const TORN_TAIL: &str = "-torn-tail-";
const IN_DOUBT: &str = "-in-doubt-";
/// An entry with one of these in its name never expires.
const KEPT: [&str; 7] = [
    LOST,
    IN_DOUBT,
    "-given-up-",
    "-unknown-to-state-log",
    "-unknown-to-controller",
    "-of-earlier-replica",
    "-unknown-groups",
];

const SECOND_US: u64 = 1_000_000;
const DAY_SECONDS: u64 = 24 * 60 * 60;
/// Length of `20250131T235959Z`.
const STAMP_LEN: usize = 16;

/// A data directory's `quarantine/`, where unusable files are kept for inspection instead of being deleted.
#[derive(Debug)]
pub struct Quarantine<'a> {
    disk: &'a dyn Disk,
    dir: PathBuf,
    now_us: Option<u64>,
}

/// An entry that never expires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kept {
    pub name: String,
    pub bytes: u64,
    /// The Raft group that it is from.
    pub group: Option<u64>,
    /// It has committed entries that the Raft group has lost. Otherwise it may have some, or an operator gave them up.
    pub is_lost: bool,
}

/// Whether an entry of this name stays until an operator removes it.
pub fn is_kept(name: &str) -> bool {
    KEPT.iter().any(|part| name.contains(part))
}

fn group_of(name: &str) -> Option<u64> {
    name.split_once("-group-")?.1.get(..20)?.parse().ok()
}

/// What a look found and did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Swept {
    /// Entries removed.
    pub removed: usize,
    /// Entries left.
    pub kept: usize,
    /// Bytes of those.
    pub kept_bytes: u64,
}

impl<'a> Quarantine<'a> {
    /// The one of a data directory, at a time in microseconds since the Unix epoch.
    pub fn new(disk: &'a dyn Disk, data: &Path, now_us: u64) -> Self {
        Self {
            disk,
            dir: data.join(DIR_NAME),
            now_us: Some(now_us),
        }
    }

    /// The one of a data directory, for a caller without a clock: the next look gives what it sets aside a date.
    pub fn undated(disk: &'a dyn Disk, data: &Path) -> Self {
        Self {
            disk,
            dir: data.join(DIR_NAME),
            now_us: None,
        }
    }

    /// A path for something to be set aside; nothing has it. Makes the directory if need be.
    pub fn place(&self, what: &str) -> io::Result<PathBuf> {
        self.disk.create_dir_all(&self.dir)?;
        let date = self.now_us.map(|now_us| stamp(now_us / SECOND_US));
        let name = format!("{}-{what}", date.as_deref().unwrap_or("new"));
        let mut path = self.dir.join(&name);
        let mut count = 1_u64;
        while self.disk.exists(&path)? {
            count += 1;
            path = self.dir.join(format!("{name}-{count}"));
        }
        Ok(path)
    }

    /// Moves a file or directory here, durably.
    pub fn set_aside(&self, path: &Path, what: &str) -> io::Result<PathBuf> {
        let aside = self.place(what)?;
        self.disk.rename(path, &aside)?;
        self.disk.sync_dir(&self.dir)?;
        self.disk.sync_dir(disk::parent(path)?)?;
        Ok(aside)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        match self.disk.exists(&self.dir)? {
            true => self.disk.list(&self.dir),
            false => Ok(Vec::new()),
        }
    }

    /// The entries that never expire.
    pub fn kept(&self) -> io::Result<Vec<Kept>> {
        let mut left = MAX_COUNTED;
        let names = self.names()?.into_iter().filter(|name| is_kept(name));
        let describe = |name: String| {
            Ok(Kept {
                bytes: bytes_below(self.disk, &self.dir.join(&name), &mut left)?,
                group: group_of(&name),
                is_lost: name.contains(LOST),
                name,
            })
        };
        names.map(describe).collect()
    }

    /// The number of entries that may hold batches of a Raft group for which `is_wanted`.
    pub fn count_of(&self, is_wanted: impl Fn(u64) -> bool) -> io::Result<usize> {
        let may_hold = |name: &&String| match group_of(name) {
            Some(group) => is_wanted(group),
            None => name.contains(".wal") || name.contains("-unknown-groups"),
        };
        Ok(self.names()?.iter().filter(may_hold).count())
    }

    /// Removes the entries that have one of these names, durably.
    pub fn remove(&self, names: &[String]) -> io::Result<()> {
        for name in self.names()?.iter().filter(|name| names.contains(name)) {
            remove(self.disk, &self.dir.join(name))?;
            self.disk.sync_dir(&self.dir)?;
        }
        Ok(())
    }

    /// Renames the torn tails of these Raft groups and the damaged files of the write-ahead log, so that they never expire.
    pub(crate) fn keep_in_doubt(&self, groups: &[u64]) -> io::Result<()> {
        for name in self.names()? {
            let kept = match group_of(&name) {
                Some(group) if groups.contains(&group) => name.replace(TORN_TAIL, IN_DOUBT),
                None if name.contains(".wal") => name.replace("-state-", IN_DOUBT),
                _ => continue,
            };
            if kept != name {
                self.disk
                    .rename(&self.dir.join(name), &self.dir.join(kept))?;
                self.disk.sync_dir(&self.dir)?;
            }
        }
        Ok(())
    }

    /// Removes what has expired by `expiry_us`, and counts the rest.
    pub fn sweep(&self, expiry_us: u64) -> io::Result<Swept> {
        let mut swept = Swept::default();
        if !self.disk.exists(&self.dir)? {
            return Ok(swept);
        }
        let now = expiry_us / SECOND_US;
        let cutoff = stamp(now.saturating_sub(KEEP_DAYS * DAY_SECONDS));
        let mut left = MAX_COUNTED;
        for name in self.disk.list(&self.dir)? {
            let path = self.dir.join(&name);
            let date = date_of(&name);
            let is_old = date.is_some_and(|date| date < cutoff.as_str());
            let expires = !is_kept(&name);
            if expires && is_old && swept.removed < MAX_REMOVED {
                remove(self.disk, &path)?;
                swept.removed += 1;
                continue;
            }
            swept.kept += 1;
            swept.kept_bytes += bytes_below(self.disk, &path, &mut left)?;
            if expires && date.is_none() && self.now_us.is_some() {
                let dated = self.place(&name)?;
                self.disk.rename(&path, &dated)?;
            }
        }
        self.disk.sync_dir(&self.dir)?;
        Ok(swept)
    }
}

/// A look at a data directory's quarantine, with what there is to say about it in the log. Blocks.
pub fn look_after(io: &Io, data: &Path, expiry_us: u64) {
    let quarantine = Quarantine::new(io.disk.as_ref(), data, io.clock.now_micros());
    let dir = quarantine.dir.display();
    match quarantine.sweep(expiry_us) {
        Ok(swept) => {
            if swept.removed > 0 {
                tracing::info!(%dir, removed = swept.removed, "removed from quarantine after {KEEP_DAYS} days");
            }
            if swept.kept_bytes > WARN_BYTES {
                tracing::warn!(
                    %dir, entries = swept.kept, bytes = swept.kept_bytes, warn_above = WARN_BYTES,
                    "the quarantine is large; entries are kept for at least {KEEP_DAYS} days: inspect them and free disk space"
                );
            }
        }
        Err(error) => tracing::warn!(%dir, %error, "could not scan the quarantine"),
    }
}

fn remove(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.list(path) {
        Ok(_) => disk.remove_dir_all(path),
        Err(_) => disk.remove_file(path),
    }
}

fn bytes_below(disk: &dyn Disk, path: &Path, left: &mut usize) -> io::Result<u64> {
    if *left == 0 {
        return Ok(0);
    }
    *left -= 1;
    // Only a directory can be listed.
    let Ok(names) = disk.list(path) else {
        return disk.file_len(path);
    };
    let each = names
        .iter()
        .map(|name| bytes_below(disk, &path.join(name), left));
    each.sum()
}

/// The date at the front of a name, in a form that sorts by time.
fn date_of(name: &str) -> Option<&str> {
    let date = name.get(..STAMP_LEN)?;
    let digits = date.bytes().enumerate().all(|(at, byte)| match at {
        8 => byte == b'T',
        15 => byte == b'Z',
        _ => byte.is_ascii_digit(),
    });
    digits.then_some(date)
}

/// Seconds since the Unix epoch as a date and time in UTC. Sorts by time, and saturates in the year 9999.
fn stamp(seconds: u64) -> String {
    let time = Timestamp::from_second(i64::try_from(seconds).unwrap_or(i64::MAX));
    time.unwrap_or(Timestamp::MAX)
        .strftime("%Y%m%dT%H%M%SZ")
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{OpenMode, SimDisk};

    const DAY_US: u64 = DAY_SECONDS * SECOND_US;
    const START_US: u64 = 1_700_000_000 * SECOND_US;

    fn data() -> &'static Path {
        Path::new("/data")
    }

    fn at(disk: &SimDisk, days: u64) -> Quarantine<'_> {
        Quarantine::new(disk, data(), START_US + days * DAY_US)
    }

    fn sweep(disk: &SimDisk, days: u64) -> Swept {
        at(disk, days).sweep(START_US + days * DAY_US).unwrap()
    }

    fn file(disk: &SimDisk, path: &Path) {
        disk.create_dir_all(path.parent().unwrap()).unwrap();
        let file = disk.open(path, OpenMode::Truncate).unwrap();
        file.write_all_at(&[&[7; 100]], 0).unwrap();
    }

    #[test]
    fn dates_are_those_of_the_calendar() {
        for (seconds, text) in [
            (0, "19700101T000000Z"),
            (u64::MAX, "99991230T220000Z"),
            (951_782_399, "20000228T235959Z"),
            (951_782_400, "20000229T000000Z"),
            (1_700_000_000, "20231114T221320Z"),
            (4_107_542_399, "21000228T235959Z"),
            (4_107_542_400, "21000301T000000Z"),
        ] {
            assert_eq!(stamp(seconds), text);
        }
    }

    #[test]
    fn nothing_goes_before_its_time_and_everything_after_it() {
        let disk = SimDisk::new();
        file(&disk, &data().join("meta/db"));
        let aside = at(&disk, 0)
            .set_aside(&data().join("meta"), "meta")
            .unwrap();
        assert!(aside.ends_with("20231114T221320Z-meta"), "{aside:?}");
        for days in [0, 1, 6, 7] {
            let kept = Swept {
                removed: 0,
                kept: 1,
                kept_bytes: 100,
            };
            assert_eq!(sweep(&disk, days), kept, "after {days} days");
        }
        assert_eq!(sweep(&disk, 8).removed, 1);
        assert!(disk.list(&data().join(DIR_NAME)).unwrap().is_empty());
    }

    #[test]
    fn a_name_without_a_date_gets_one_and_then_waits_like_the_others() {
        let disk = SimDisk::new();
        file(&disk, &data().join("quarantine/000000-meta"));
        assert_eq!(sweep(&disk, 100).kept, 1);
        assert_eq!(sweep(&disk, 107).removed, 0);
        assert_eq!(sweep(&disk, 108).removed, 1);
    }

    #[test]
    fn what_may_have_been_acknowledged_stays_until_it_is_removed() {
        let disk = SimDisk::new();
        let name = |group: u64, why| format!("group-{group:020}-{why}-a.seg-at-0");
        let reasons = ["cut-by-leader", "given-up", "torn-tail", "torn-tail"];
        for (group, why) in (1..).zip(reasons) {
            file(&disk, &at(&disk, 0).place(&name(group, why)).unwrap());
        }
        file(&disk, &at(&disk, 0).place("state-a.wal").unwrap());
        at(&disk, 0).keep_in_doubt(&[3]).unwrap();
        assert_eq!(sweep(&disk, 4000).removed, 1);
        let kept = at(&disk, 4000).kept().unwrap();
        let found = Vec::from_iter(kept.iter().map(|it| (it.group, it.bytes, it.is_lost)));
        let expected = [
            (Some(1), true),
            (Some(2), false),
            (Some(3), false),
            (None, false),
        ];
        assert_eq!(found, expected.map(|(id, lost)| (id, 100, lost)));

        file(&disk, &data().join("identity"));
        let names = [kept[0].name.clone(), "../identity".to_owned()];
        at(&disk, 4000).remove(&names).unwrap();
        assert_eq!(at(&disk, 4000).kept().unwrap(), kept[1..]);
        assert!(disk.exists(&data().join("identity")).unwrap());
    }

    #[test]
    fn a_raft_groups_batches_may_be_in_its_own_entries_and_in_a_write_ahead_log() {
        let disk = SimDisk::new();
        let count = || at(&disk, 0).count_of(|group| group == 7).unwrap();
        assert_eq!(count(), 0);
        let of = |group: u64| format!("group-{group:020}-damaged-a.seg-at-0");
        for name in [of(7), of(8), "state-a.wal".into(), "state-a.log".into()] {
            file(&disk, &at(&disk, 0).place(&name).unwrap());
        }
        assert_eq!(count(), 2);
    }

    #[test]
    fn two_things_of_one_second_have_two_names() {
        let disk = SimDisk::new();
        for _ in 0..3 {
            file(&disk, &at(&disk, 0).place("a.log").unwrap());
        }
        assert_eq!(sweep(&disk, 0).kept, 3);
    }
}
