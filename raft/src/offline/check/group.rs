//! Checks one Raft group's directory against the state log.

use std::path::Path;

use super::{Checker, Failed, Fix, Item, Range, Verdict};
use crate::consensus::repair::{cut::FENCE_FILE, gaps::GAPS_FILE};
use crate::journal::history::{self, Row};
use crate::journal::integrity::damage::{BadRange, DamageMap, Sidecar};
use crate::journal::recovery::Recovery;
use crate::journal::scan::valid_prefix::ScanDepth;
use crate::journal::{SegmentName, producers};
use crate::offline::fields::{Field, Fields, in_words};
use crate::offline::small;
use crate::statelog::open::scan_copies;
use crate::statelog::{GroupState, NodeState};

/// What to do about data that is lost here.
pub(super) const FETCH: &str = "a running node fetches it from another replica; offline, `imprint log repair --from` takes it \
                                from a copy of another replica's directory; if none has it, see `--give-up`";
/// The newest snapshot and the one before.
const SNAPSHOTS: [&str; 2] = ["snapshot", "snapshot.before"];
pub(super) const AT_START: &str = "nothing: the next start or a repair does it";

/// A group's directory sorted by what is in it.
#[derive(Default)]
pub(super) struct Names {
    pub segments: Vec<SegmentName>,
    pub beside: Vec<(SegmentName, Sidecar, String)>,
    snapshots: Vec<String>,
    producers: bool,
    history: bool,
    other: Vec<String>,
}

/// What is known of a Raft group before its segments are read.
pub(super) struct Known<'a> {
    pub log: Recovery<'a>,
    /// Whether there is a state log to compare with.
    pub by_state: bool,
}

impl Known<'_> {
    pub fn item(
        &self,
        area: &'static str,
        path: &Path,
        verdict: Verdict,
        found: impl Into<String>,
    ) -> Item {
        Item::new(area, Some(self.log.group), path, verdict, found)
    }

    /// Damage in a segment.
    pub fn damaged(&self, segment: SegmentName, range: &BadRange) -> Item {
        let group = self.log.group;
        let item = self.item("segment", &range.path, Verdict::Damaged, &range.found);
        item.at(Range::of(range))
            .todo(FETCH)
            .fix(Fix::Fill { group, segment })
    }

    /// Something that recovery resolves.
    pub fn at_start(&self, area: &'static str, path: &Path, found: impl Into<String>) -> Item {
        let item = self.item(area, path, Verdict::Mends, found);
        item.todo(AT_START).fix(Fix::Recover(self.log.group))
    }
}

impl Checker<'_> {
    /// A group's directory that was named alone.
    pub(super) fn one_group(&mut self, group: u64, dir: &Path) -> Result<(), Failed> {
        let state_dir = self.data.join(super::STATE);
        let has_state = self.exists(&state_dir)?;
        let scan = if has_state {
            let copies = scan_copies(self.disk, &state_dir);
            copies.map_err(|e| (state_dir, e))?.scan.ok()
        } else {
            None
        };
        let state = scan.as_ref().map(|scan| scan.state());
        self.file_marks = scan.map(|scan| scan.file_marks).unwrap_or_default();
        if state.is_none() {
            let found = "no state log: indexes, terms and the synced offset are not checked";
            self.push(Item::new("group", Some(group), dir, Verdict::Note, found));
        }
        self.group(group, dir, state.as_ref())
    }

    pub(super) fn group(
        &mut self,
        group: u64,
        dir: &Path,
        state: Option<&NodeState>,
    ) -> Result<(), Failed> {
        let names = self.sort_names(dir)?;
        let kept = state.and_then(|state| state.groups.get(&group));
        if state.is_some() && kept.is_none() && (names.history || !names.segments.is_empty()) {
            let found = "this Raft group is not in the state log: it will not be opened";
            let item = Item::new("group", Some(group), dir, Verdict::Mends, found);
            let todo = "nothing: the next start or a repair moves it to quarantine";
            self.push(item.todo(todo).fix(Fix::SetAside(dir.to_owned())));
            return Ok(());
        }
        let begins = |row: &Row| names.segments.iter().any(|at| at.base_offset == row.from);
        if let Some(segment) = self
            .wal
            .incomplete
            .iter()
            .find(|segment| kept.is_some() && segment.starts_with(dir))
        {
            let found = "its last batches are only in the write-ahead log; this Raft group can be checked after the replay";
            let item = Item::new("segment", Some(group), segment, Verdict::Mends, found);
            self.push(item.todo(AT_START).fix(Fix::Recover(group)));
            return self.history(group, dir, true, begins);
        }
        let (nothing, marks) = (GroupState::default(), DamageMap::default());
        let check = if self.options.quick {
            ScanDepth::Headers
        } else {
            ScanDepth::Full
        };
        let known = Known {
            log: Recovery::for_offline_tool(
                self.disk,
                dir,
                group,
                kept.unwrap_or(&nothing),
                &marks,
                check,
            ),
            by_state: kept.is_some(),
        };
        let first = self.items.len();
        let end = self.segments(&known, &names)?;
        self.begun_cut(&known);
        self.snapshots(&known, &names.snapshots);
        self.producers(&known, names.producers);
        let checked_when_used = [
            history::KAFKA_BYTES_FILE,
            producers::OUTDATED_FILE,
            producers::RECENT_FILE,
            FENCE_FILE,
            GAPS_FILE,
        ];
        let is_other = |name: &&String| !checked_when_used.contains(&name.as_str());
        for name in names.other.iter().filter(is_other) {
            let path = dir.join(name);
            match name.strip_suffix(".new") {
                Some(of)
                    if SNAPSHOTS.contains(&of)
                        || of == producers::FILE_NAME
                        || checked_when_used.contains(&of) =>
                {
                    self.unfinished(Some(group), &path)
                }
                _ => self.stranger(&path),
            }
        }
        let summary = summary(&known, &names, end);
        self.items.insert(first, summary);
        self.history(group, dir, known.by_state, |row| {
            row.to <= end && begins(row)
        })
    }

    fn sort_names(&self, dir: &Path) -> Result<Names, Failed> {
        let mut names = Names::default();
        for name in self.list(dir)? {
            if let Some(segment) = SegmentName::parse(&name) {
                names.segments.push(segment);
            } else if let Some((segment, kind)) = Sidecar::parse(&name) {
                names.beside.push((segment, kind, name));
            } else if SNAPSHOTS.contains(&name.as_str()) {
                names.snapshots.push(name);
            } else if name == producers::FILE_NAME {
                names.producers = true;
            } else if name == history::DIR_NAME {
                names.history = true;
            } else {
                names.other.push(name);
            }
        }
        names.segments.sort_unstable();
        Ok(names)
    }

    fn begun_cut(&mut self, known: &Known<'_>) {
        let Some(cut) = known.log.group_state.cut else {
            return;
        };
        // What lies after the cut is not the log's any more, so nothing of it counts as damage.
        let own = |item: &Item| item.group == Some(known.log.group);
        let behind = |item: &Item| {
            let from = item.range.and_then(|range| range.from_offset);
            cut.whole || from.is_some_and(|from| from >= cut.offset)
        };
        self.items
            .retain(|item| !(own(item) && item.verdict >= Verdict::Mends && behind(item)));
        let found = format!("a truncation at offset {} was interrupted", cut.offset);
        self.push(known.at_start("group", known.log.dir, found));
    }

    /// The log is purged up to the older of two snapshots only, so one that is bad costs nothing as long as the other is good,
    /// or as long as there never were two.
    fn snapshots(&mut self, known: &Known<'_>, names: &[String]) {
        let read = names.iter().map(|name| {
            let path = known.log.dir.join(name);
            let fields = self.decode(&path, small::snapshot);
            let fields = fields.and_then(|fields| of_group(known.log.group, fields));
            (path, fields)
        });
        let read: Vec<_> = read.collect();
        let is_needed = read.len() == SNAPSHOTS.len()
            && read.iter().all(|(_, fields)| fields.is_err())
            && known.log.group_state.purged.is_some();
        for (path, fields) in read {
            let item = match fields {
                Ok(fields) => known.item("snapshot", &path, Verdict::Ok, in_words(&fields)),
Err(found) if is_needed => {
                    known.item("snapshot", &path, Verdict::Damaged, found)
                        .todo("restore one of the two from a copy; another replica sends one to a running node")
                }
                Err(found) => known.item("snapshot", &path, Verdict::Mends, found)
                    .todo("nothing: it is rebuilt from the log or the other snapshot"),
            };
            self.push(item);
        }
    }

    /// The table of producers: whatever is wrong with it, the log has it all.
    fn producers(&mut self, known: &Known<'_>, is_there: bool) {
        let path = known.log.dir.join(producers::FILE_NAME);
        let item = |verdict, found: String| known.item("producers", &path, verdict, found);
        let todo = "nothing: the next start rebuilds it from a snapshot or the log";
        if !is_there {
            if known.log.group_state.producers {
                let found = "the producer table is missing".to_owned();
                self.push(item(Verdict::Mends, found).todo(todo));
            }
            return;
        }
        let fields = self.decode(&path, |bytes| {
            producers::record::validate(&bytes).map_err(|e| e.to_string())?;
            small::producers(bytes).map_err(|e| e.to_string())
        });
        let fields = fields.and_then(|fields| of_group(known.log.group, fields));
        let checked = match fields {
            Ok(mut fields) => {
                fields.retain(|(name, _)| *name != "producers");
                item(Verdict::Ok, in_words(&fields))
            }
            Err(found) => item(Verdict::Mends, found)
                .todo(todo)
                .fix(Fix::Remove(path.clone())),
        };
        self.push(checked);
    }
}

/// What a small file says, unless it says that it is another group's.
fn of_group(group: u64, fields: Fields) -> Result<Fields, String> {
    let said = fields.iter().find(|(name, _)| *name == "group");
    match said {
        Some((_, Field::Number(said))) if *said != group => {
            Err(format!("the file belongs to Raft group {said}"))
        }
        _ => Ok(fields),
    }
}

fn summary(known: &Known<'_>, names: &Names, end: u64) -> Item {
    let kept = known.log.group_state;
    let start = names
        .segments
        .first()
        .map_or(kept.empty_end, |name| name.base_offset);
    let mut found = format!(
        "offsets {}..{end} in {} segment(s)",
        start.max(kept.start_offset),
        names.segments.len()
    );
    if known.by_state {
        let pos = |pos: Option<crate::statelog::LogPos>| {
            pos.map_or("-".to_owned(), |pos| pos.to_string())
        };
        found.push_str(&format!(
            "; synced offset {}, committed {}, purged {}, vote in term {}, {}",
            kept.marks.synced_offset,
            pos(kept.marks.committed),
            pos(kept.purged),
            kept.vote.map_or(0, |vote| vote.term),
            if kept.clean.is_some() {
                "clean shutdown"
            } else {
                "unclean shutdown"
            },
        ));
    }
    known.item("group", known.log.dir, Verdict::Ok, found)
}
