//! Checks the node's own files: identity, formation, state log, meta store, quarantine, and foreign files.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use imprint_proto::ids::NodeId;

use super::{
    Checker, FORMATION, Failed, Fix, GROUPS, Item, QUARANTINE, RENEWED, RESERVE, STATE, SUSPECT,
    Verdict, group_id,
};
use crate::consensus::types::decode_membership;
use crate::datadir::{identity, meta_number, version_mark};
use crate::disk::FileId;
use crate::journal::{SegmentName, group_dir, history};
use crate::offline::fields::{Fields, in_words};
use crate::offline::small;
use crate::statelog::open::{COPY_FILE_NAMES, ScannedCopies, scan_copies};
use crate::statelog::{ControlKind, NodeState, wal};

/// What a person is told to do about a file that nothing else has a copy of.
const RESTORE: &str = "restore it from a copy of this directory; without one, retire the volume with `imprint member \
                       replace` and start the node on an empty one";

const NO_DIRECTORY: &str = "mount its disk, or move away whatever has this name: a running node then fetches the data from other replicas";

const CATCH_UP: &str = "start the node: it is removed once these Raft groups (all, if it can't be read) have caught up; one without other voters may need `imprint cluster elect-without`";

const MAKE_READABLE: &str =
    "make a.wal and b.wal readable: the node does not start until it has replayed them";
const REPLAY_INTACT: &str = "start the node: it replays the intact frames, and fetches the rest from other replicas; a partition without any waits until you accept the loss, as `imprint cluster health` then says";
const OTHERS_FIRST: &str =
    "if the disk is in doubt, let the other nodes elect their leaders before you start this one";

const REPLACE_AGAIN: &str =
    "restore the file from a backup, or replace the volume again: `imprint member replace`";

const COPY_VERSION: &str =
    "restore the file from a backup, or copy it from another node of the cluster";

const ASK_A_SEED: &str = "nothing: the next start asks a seed for it";

impl Checker<'_> {
    /// A whole data directory.
    pub(super) fn everything(&mut self) -> Result<(), Failed> {
        let names = self.list(self.data)?;
        let has = |name: &str| names.iter().any(|there| there == name);
        let used = has(STATE) || has(GROUPS);
        self.lock_file();
        let (in_cluster, node) = self.identity(used)?;
        self.formation(in_cluster)?;
        let state = if has(STATE) || used || in_cluster {
            self.state_log()?
        } else {
            None
        };
        if has(GROUPS) {
            self.groups(state.as_ref())?;
        }
        if let Some(state) = &state {
            self.groups_without_directory(state)?;
            self.owner(state, node);
            self.write_ahead_log(state);
        }
        self.meta()?;
        if has(QUARANTINE) {
            self.quarantine()?;
        }
        self.marker(SUSPECT, small::suspect, [Verdict::Note; 2], CATCH_UP)?;
        let required = [Verdict::Ok, Verdict::Damaged];
        self.marker(RENEWED, small::renewed, required, REPLACE_AGAIN)?;
        self.marker(
            version_mark::FILE_NAME,
            small::version,
            required,
            COPY_VERSION,
        )?;
        self.strangers(&names);
        Ok(())
    }

    /// An optional small file, with the verdicts for when it can and can't be read.
    fn marker<E: ToString>(
        &mut self,
        name: &'static str,
        decode: fn(Bytes) -> Result<Fields, E>,
        [readable, unreadable]: [Verdict; 2],
        todo: &'static str,
    ) -> Result<(), Failed> {
        let path = self.data.join(name);
        if self.exists(&path)? {
            let (verdict, found) = match self.decode(&path, decode) {
                Ok(fields) => (readable, in_words(&fields)),
                Err(error) => (unreadable, format!("can't be read: {error}")),
            };
            let mut item = Item::new(name, None, &path, verdict, found);
            item.todo = (verdict != Verdict::Ok).then_some(todo);
            self.push(item);
        }
        Ok(())
    }

    /// Reads and decodes a small file.
    pub(super) fn decode<T, E: ToString>(
        &self,
        path: &Path,
        decode: impl Fn(Bytes) -> Result<T, E>,
    ) -> Result<T, String> {
        let bytes = small::read_small(self.disk, path).map_err(|error| error.to_string())?;
        decode(bytes).map_err(|error| error.to_string())
    }

    pub(super) fn list(&self, dir: &Path) -> Result<Vec<String>, Failed> {
        self.disk.list(dir).map_err(|e| (dir.to_owned(), e))
    }

    pub(super) fn exists(&self, path: &Path) -> Result<bool, Failed> {
        self.disk.exists(path).map_err(|e| (path.to_owned(), e))
    }

    pub(super) fn push(&mut self, item: Item) {
        self.items.push(item);
    }

    /// No start gets past a directory in the lock file's place.
    fn lock_file(&mut self) {
        let path = self.data.join(identity::LOCK_NAME);
        if self.disk.list(&path).is_ok() {
            let found = "is a directory, so the data directory can't be locked";
            let item = Item::new("lock", None, &path, Verdict::Damaged, found);
            self.push(item.todo("remove it: the next start creates the file"));
        }
    }

    /// A small file, or `None` if it is not there. One that can't be read is an item.
    fn small(&mut self, area: &'static str, name: &str) -> Result<Option<Bytes>, Failed> {
        let path = self.data.join(name);
        if !self.exists(&path)? {
            return Ok(None);
        }
        match small::read_small(self.disk, &path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) => {
                let found = format!("can't be read: {error}");
                self.push(to_restore(area, &path, found));
                Ok(None)
            }
        }
    }

    /// Says whether the node belongs to a cluster, and which one it is.
    fn identity(&mut self, used: bool) -> Result<(bool, Option<NodeId>), Failed> {
        let path = self.data.join(identity::FILE_NAME);
        let there = self.exists(&path)?;
        let Some(bytes) = self.small("identity", identity::FILE_NAME)? else {
            if used && !there {
                let found = "missing, but there is data";
                self.push(to_restore("identity", &path, found));
            }
            return Ok((used, None));
        };
        let decoded = imprint_proto::envelope::decode_checked::<identity::Identity>(bytes);
        match decoded {
            Ok(id) => {
                let found = format!("node {}, start {}", id.node_id.0, id.incarnation);
                self.push(Item::new("identity", None, &path, Verdict::Ok, found));
                Ok((id.cluster_id.is_some(), Some(id.node_id)))
            }
            Err(error) => {
                self.push(to_restore("identity", &path, error.to_string()));
                Ok((used, None))
            }
        }
    }

    fn formation(&mut self, in_cluster: bool) -> Result<(), Failed> {
        let path = self.data.join(FORMATION);
        let there = self.exists(&path)?;
        if there && !self.disk.is_file(&path).map_err(|e| (path.clone(), e))? {
            let found = "not a regular file";
            let item = Item::new("formation", None, &path, Verdict::Mends, found);
            self.push(item.todo(ASK_A_SEED));
            return Ok(());
        }
        let item = match self.small("formation", FORMATION)? {
            Some(bytes) => match (self.options.formation)(bytes) {
                Ok(found) => Item::new("formation", None, &path, Verdict::Ok, found),
                Err(found) if in_cluster => {
                    Item::new("formation", None, &path, Verdict::Mends, found).todo(ASK_A_SEED)
                }
                Err(found) => to_restore("formation", &path, found),
            },
            None if in_cluster && !there => {
                let found = "missing, but the node belongs to a cluster";
                Item::new("formation", None, &path, Verdict::Mends, found).todo(ASK_A_SEED)
            }
            None => return Ok(()),
        };
        self.push(item);
        Ok(())
    }

    /// Both copies, and what they add up to.
    fn state_log(&mut self) -> Result<Option<NodeState>, Failed> {
        let dir = self.data.join(STATE);
        let examined = scan_copies(self.disk, &dir).map_err(|e| (dir.clone(), e))?;
        if examined.copies == [None, None] {
            self.push(to_restore("state log", &dir, "missing"));
            return Ok(None);
        }
        let scan = match &examined.scan {
            Ok(scan) => scan,
            Err(error) => {
                self.push(to_restore("state log", &dir, error.to_string()));
                return Ok(None);
            }
        };
        for name in self.list(&dir)? {
            match name.strip_suffix(".new") {
                Some(of) if COPY_FILE_NAMES.contains(&of) => self.unfinished(None, &dir.join(name)),
                _ if COPY_FILE_NAMES
                    .iter()
                    .chain(&wal::FILE_NAMES)
                    .any(|known| *known == name) => {}
                _ => self.stranger(&dir.join(name)),
            }
        }
        for (name, copy) in COPY_FILE_NAMES.iter().zip(&examined.copies) {
            let item = copy_item(
                &dir.join(name),
                copy.as_ref(),
                &examined,
                scan.records.len(),
            );
            self.items.push(item);
        }
        self.file_marks.clone_from(&scan.file_marks);
        Ok(Some(scan.state()))
    }

    fn write_ahead_log(&mut self, state: &NodeState) {
        if let Some(error) = &self.wal.error {
            let (dir, found) = (self.data.join(STATE), format!("unreadable: {error}"));
            let item = Item::new("write-ahead log", None, &dir, Verdict::Damaged, found);
            self.push(item.todo(MAKE_READABLE));
        }
        if wal::replay::dependent_groups(state).is_empty() {
            return;
        }
        for name in self.wal.conditions.damaged(&self.file_marks) {
            let path = self.data.join(STATE).join(name);
            let found = "missing or partly unreadable, so any replica may lack its last batches";
            let item = Item::new("write-ahead log", None, &path, Verdict::Damaged, found);
            self.items.push(item.todo(REPLAY_INTACT));
        }
        for name in self.wal.conditions.torn() {
            let path = self.data.join(STATE).join(name);
            let found = "its last frame is incomplete: a crash during its write, or damage that may have cost the last batches";
            let item = Item::new("write-ahead log", None, &path, Verdict::Note, found);
            self.items.push(item.todo(OTHERS_FIRST));
        }
    }

    /// A state log that somebody took from another node checks by itself; but the memberships in it say where its replicas live.
    fn owner(&mut self, state: &NodeState, own: Option<NodeId>) {
        let homes = state.groups.iter().filter_map(|(group, kept)| {
            let replica = kept.replica?;
            let kinds = kept.controls.values().rev().map(|control| &control.kind);
            let mut memberships = kinds.filter_map(|kind| match kind {
                ControlKind::Membership(bytes) => decode_membership(bytes.clone()).ok(),
                _ => None,
            });
            let home = memberships.next()?.get_node(&replica)?.node_id;
            Some((*group, replica, NodeId(home)))
        });
        let mut elsewhere = homes.filter(|(_, _, home)| own.is_some_and(|own| own != *home));
        let Some((group, replica, home)) = elsewhere.next() else {
            return;
        };
        let found = format!(
            "another node's: it belongs to replica {replica} of Raft group {group}, which lives on node {home}"
        );
        self.push(to_restore("state log", &self.data.join(STATE), found));
    }

    fn groups(&mut self, state: Option<&NodeState>) -> Result<(), Failed> {
        let dir = self.data.join(GROUPS);
        for name in self.list(&dir)? {
            let path = dir.join(&name);
            let Some(group) = group_id(&name) else {
                self.stranger(&path);
                continue;
            };
            if let Err((path, error)) = self.group(group, &path, state) {
                let found = format!("can't be read: {error}");
                let item = Item::new("group", Some(group), &path, Verdict::Damaged, found);
                self.push(item.todo(NO_DIRECTORY));
            }
        }
        Ok(())
    }

    /// Groups that the state log expects data of, without a directory.
    fn groups_without_directory(&mut self, state: &NodeState) -> Result<(), Failed> {
        for (group, kept) in &state.groups {
            let dir = group_dir(self.data, *group);
            if self.file_marks.groups.contains(group) && !self.exists(&dir)? {
                self.history(*group, &dir, true, |_| false)?;
            }
            if kept.recovery_point() > kept.empty_end && !self.exists(&dir)? {
                let found = format!(
                    "missing; offsets {}..{} were synced",
                    kept.start_offset,
                    kept.recovery_point()
                );
                let item = Item::new("group", Some(*group), &dir, Verdict::Damaged, found);
                let fix = Fix::FillGap {
                    group: *group,
                    from_offset: kept.start_offset,
                    to_offset: kept.recovery_point(),
                };
                self.push(item.todo(super::group::FETCH).fix(fix));
            }
        }
        Ok(())
    }

    fn meta(&mut self) -> Result<(), Failed> {
        let names = self.list(self.data)?;
        let stores = names.iter().filter(|name| meta_number(name).is_some());
        let Some(current) = stores.max_by_key(|name| meta_number(name)) else {
            return Ok(());
        };
        let dir = self.data.join(current);
        let item = match (self.options.meta)(&dir) {
            None => Item::new("meta", None, &dir, Verdict::Note, "not opened"),
            Some(Ok(())) => Item::new("meta", None, &dir, Verdict::Ok, "opens"),
            Some(Err(found)) => Item::new(
                "meta",
                None,
                &dir,
                Verdict::Mends,
                format!("does not open: {found}"),
            )
            .todo("nothing: the next start or a repair moves it to quarantine, and it is rebuilt")
            .fix(Fix::SetAside(dir.clone())),
        };
        self.push(item);
        Ok(())
    }

    fn quarantine(&mut self) -> Result<(), Failed> {
        let dir = self.data.join(QUARANTINE);
        let Ok(names) = self.list(&dir) else {
            let found = "not a directory, so nothing can be quarantined";
            let item = Item::new("quarantine", None, &dir, Verdict::Note, found);
            self.push(item.todo("move it away: the directory is created when it is needed"));
            return Ok(());
        };
        for name in names {
            let path = dir.join(&name);
            let opened = self.disk.open(&path, crate::disk::OpenMode::Read);
            let bytes = opened.and_then(|file| file.len()).ok();
            let bytes = bytes.map_or(String::new(), |bytes| format!(", {bytes} bytes"));
            let found = format!("quarantined: {}{bytes}", why(&name));
            let item = Item::new("quarantine", None, &path, Verdict::Note, found);
            self.push(item.todo(match crate::datadir::quarantine::is_kept(&name) {
                true => "it may have the last copy of messages, and stays until you delete it",
                false => "a quarantined file is removed seven days after the date in its name; delete it earlier if nobody needs it",
            }));
        }
        Ok(())
    }

    fn strangers(&mut self, names: &[String]) {
        let known = [
            identity::FILE_NAME,
            identity::LOCK_NAME,
            FORMATION,
            STATE,
            GROUPS,
            QUARANTINE,
            SUSPECT,
            RENEWED,
            version_mark::FILE_NAME,
            crate::datadir::restored::FILE_NAME,
            crate::datadir::restored::TIERING_HOLD,
            crate::datadir::restored::TIME_FILE_NAME,
            crate::datadir::expiry_time::FILE_NAME,
            crate::datadir::SETTINGS,
            RESERVE,
        ];
        for name in names {
            if known.contains(&name.as_str()) || meta_number(name).is_some() {
                continue;
            }
            let path = self.data.join(name);
            match name.strip_suffix(".new") {
                Some(of) if known.contains(&of) => self.unfinished(None, &path),
                _ => self.stranger(&path),
            }
        }
    }

    pub(super) fn unfinished(&mut self, group: Option<u64>, path: &Path) {
        let found = "left by an interrupted write; unused";
        let item = Item::new("leftover", group, path, Verdict::Note, found);
        self.push(item.fix(Fix::Remove(path.to_owned())));
    }

    /// Whether this is what a name in use leads to: an operator may have put a group on another disk and left a link.
    fn is_linked_to(&self, path: &Path) -> bool {
        let own = self.disk.file_id(path).ok().flatten();
        own.is_some_and(|own| self.in_use.get_or_init(|| self.ids_in_use()).contains(&own))
    }

    fn ids_in_use(&self) -> Vec<FileId> {
        let groups = self.data.join(GROUPS);
        let top = [STATE, GROUPS, QUARANTINE].map(|name| self.data.join(name));
        let dirs = self.disk.list(&groups).unwrap_or_default().into_iter();
        let dirs: Vec<PathBuf> = dirs
            .filter(|name| group_id(name).is_some())
            .map(|name| groups.join(name))
            .collect();
        let segments = dirs.iter().flat_map(|dir| {
            let names = self.disk.list(dir).unwrap_or_default().into_iter();
            let segments = names
                .filter(|name| SegmentName::parse(name).is_some() || name == history::DIR_NAME);
            segments.map(|name| dir.join(name))
        });
        let used = top.into_iter().chain(dirs.iter().cloned()).chain(segments);
        used.filter_map(|path| self.disk.file_id(&path).ok()?)
            .collect()
    }

    pub(super) fn stranger(&mut self, path: &Path) {
        if self.is_linked_to(path) {
            let found = "the target of a link that is in use";
            return self.push(Item::new("unknown", None, path, Verdict::Note, found));
        }
        let item = Item::new("unknown", None, path, Verdict::Note, "foreign file");
        self.push(item.fix(Fix::SetAside(path.to_owned())));
    }
}

fn copy_item(path: &Path, copy: Option<&Bytes>, examined: &ScannedCopies, records: usize) -> Item {
    let good = examined.scan.as_ref().map(|scan| scan.good.clone());
    let good = good.unwrap_or_default();
    let Some(copy) = copy else {
        return mends(path, "missing; the other copy is intact".to_owned());
    };
    if *copy == good {
        let found = format!("{records} records, {} bytes", copy.len());
        return Item::new("state log", None, path, Verdict::Ok, found);
    }
    let same = copy.iter().zip(good.iter()).take_while(|(a, b)| a == b);
    let same = same.count();
    let found = match same {
        _ if same == good.len() => format!(
            "torn: {} bytes after the last record, at byte {same}",
            copy.len() - same
        ),
        _ if same == copy.len() => format!("ends at byte {same}, the other copy is longer"),
        _ => format!("differs from byte {same} on; the other copy has the record"),
    };
    mends(path, found)
}

/// Damage to a file that nothing else has a copy of.
fn to_restore(area: &'static str, path: &Path, found: impl Into<String>) -> Item {
    Item::new(area, None, path, Verdict::Damaged, found).todo(RESTORE)
}

fn mends(path: &Path, found: String) -> Item {
    Item::new("state log", None, path, Verdict::Mends, found)
        .todo("nothing: the next start or a repair restores both copies")
        .fix(Fix::MendStateLog)
}

/// Why something was set aside, by its name.
fn why(name: &str) -> &'static str {
    let reasons = [
        ("-torn-tail-", "the torn tail of a segment"),
        (
            "-damaged-",
            "damaged bytes, replaced by those of another replica",
        ),
        ("-foreign-", "an older copy, or another log's content"),
        (
            "-cut-begun-",
            "removed by a truncation that a crash interrupted",
        ),
        ("-cut-by-leader-", "truncated to match the leader"),
        ("-uncommitted-", "a damaged tail that was not committed"),
        (
            "-in-doubt-",
            "may have batches that most replicas have lost",
        ),
        ("-below-start-", "below every replica's log start offset"),
        ("-given-up-", "given up by an operator"),
        ("-formation", "a formation record that could not be read"),
        ("-meta", "a meta store that did not open"),
        ("-unknown-", "a foreign file"),
        (".wal", "a damaged file of the write-ahead log"),
        ("state-", "a copy of the state log before its repair"),
        (".seg-at-", "truncated from a segment"),
    ];
    let found = reasons.iter().find(|(part, _)| name.contains(part));
    found.map_or("not by Imprint", |(_, why)| why)
}
