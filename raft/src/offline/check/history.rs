//! Checks a Raft group's history: both copies of the manifest, and the files of each row.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use super::group::{AT_START, FETCH};
use super::{Checker, Failed, Fix, Item, Verdict};
use crate::disk::{ClusterMark, OpenMode, ignore_media_error};
use crate::journal::history::index::FileIndex;
use crate::journal::history::{
    Catalog, DIR_NAME, FileRef, FoundCopy, LostMark, ManifestCopies, Row, is_manifest_file,
    newest_copy,
};
use crate::offline::kind::history_hash;
use crate::owner::HISTORY_DIR;

const FROM_LEADER: &str =
    "start the node: it takes the leader's manifest, and deletes nothing until then";
const FROM_BATCHES: &str = "nothing: the running node rebuilds the index from its history file";

impl Checker<'_> {
    /// `has_segment` tells whether the journal still has a row's offsets. `by_state` is false if there is no state log.
    pub(super) fn history(
        &mut self,
        group: u64,
        group_dir: &Path,
        by_state: bool,
        has_segment: impl Fn(&Row) -> bool,
    ) -> Result<(), Failed> {
        let dir = group_dir.join(DIR_NAME);
        let wrap = |error| (dir.clone(), error);
        let names = ignore_media_error(self.disk.list(&dir)).map_err(wrap)?;
        let names = names.unwrap_or_default();
        // Without the mark, a start ignores the directory.
        if !self.file_marks.groups.contains(&group) && (by_state || names.is_empty()) {
            return Ok(());
        }
        let copies = ManifestCopies::new(self.disk, group_dir, group, ClusterMark::default());
        let copies = copies.read().map_err(wrap)?;
        let Some(manifest) = newest_copy(&copies) else {
            let found = "both copies of the manifest are lost or damaged";
            self.push(item(group, &dir, Verdict::Damaged, found).todo(FROM_LEADER));
            return Ok(());
        };
        self.push(item(group, &dir, Verdict::Ok, summary(manifest)));
        self.manifest_copies(group, &copies, manifest);
        for row in &manifest.rows {
            let plain = manifest.plain_row(row);
            let find = |plain| FileIndex::of_replaced(self.disk, &dir, &plain).ok()?;
            let source = match row.generation.is_none() && has_segment(row) {
                true => Some("the segment"),
                false => plain.and_then(find).map(|_| "the plain file"),
            };
            self.row(group, &dir, row, source);
        }
        self.unnamed_files(group, &dir, &names, manifest);
        Ok(())
    }

    fn manifest_copies(&mut self, group: u64, copies: &[(PathBuf, FoundCopy)], newest: &Catalog) {
        for (path, copy) in copies {
            let found = match copy {
                FoundCopy::Valid(manifest) if manifest == newest => continue,
                FoundCopy::Valid(_) => "outdated",
                FoundCopy::Missing => "missing",
                FoundCopy::Invalid(reason) => reason.as_str(),
            };
            let found = format!("{found}; the other copy is intact");
            let item = item(group, path, Verdict::Mends, found);
            self.push(item.todo(AT_START).fix(Fix::Recover(group)));
        }
    }

    /// `source` names what the node can make the row's files from.
    fn row(&mut self, group: u64, dir: &Path, row: &Row, source: Option<&str>) {
        let (from_offset, to_offset) = (row.from, row.to);
        let mut has_batches = false;
        for (name, file) in row.files() {
            let path = dir.join(name);
            let found = match self.has_contents(&path, file) {
                Ok(true) => {
                    has_batches = true;
                    continue;
                }
                Ok(false) => "the file does not have the manifest's length and hash".to_owned(),
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    format!("can't be read: {error}")
                }
                Err(_) if row.is_uploaded() => continue,
                Err(_) if let Some(source) = source => {
                    let found = format!("missing; the next start makes it from {source}");
                    self.push(item(group, &path, Verdict::Note, found));
                    continue;
                }
                Err(_) => "missing: lost, or not yet copied".to_owned(),
            };
            // It gets no range: `--give-up` would take that for a place to truncate the log.
            let found = format!("offsets {from_offset}..{to_offset}: {found}");
            let item = match has_batches {
                true => item(group, &path, Verdict::Mends, found).todo(FROM_BATCHES),
                false => item(group, &path, Verdict::Damaged, found).todo(FETCH),
            };
            self.push(item.fix(Fix::FillGap {
                group,
                from_offset,
                to_offset,
            }));
        }
    }

    fn has_contents(&self, path: &Path, file: FileRef) -> io::Result<bool> {
        let open = self.disk.open(path, OpenMode::Read)?;
        if self.options.quick {
            return Ok(open.len()? == file.bytes);
        }
        file.matches(open.as_ref(), &mut |bytes| {
            (self.options.progress)(bytes);
            true
        })
    }

    fn unnamed_files(&mut self, group: u64, dir: &Path, names: &[String], manifest: &Catalog) {
        let files = manifest.named_rows().flat_map(Row::files);
        let named: BTreeSet<String> = files.map(|(name, _)| name).collect();
        for name in names.iter().filter(|name| !named.contains(*name)) {
            let path = dir.join(name);
            if name.ends_with(".tmp") || name.ends_with(".new") {
                self.unfinished(Some(group), &path);
            } else if let Some(mark) = LostMark::parse(name) {
                let found = format!("no replica had a good copy of offsets {:?}", mark.offsets);
                self.push(item(group, &path, Verdict::Note, found));
            } else if history_hash(name).is_some() {
                // It has no fix: until its replacement is here, it may be the only copy of its offsets.
                let found = "not in the manifest: the node deletes it once it is not needed";
                self.push(item(group, &path, Verdict::Note, found));
            } else if !is_manifest_file(name) {
                self.stranger(&path);
            }
        }
    }
}

fn item(group: u64, path: &Path, verdict: Verdict, found: impl Into<String>) -> Item {
    Item::new(HISTORY_DIR, Some(group), path, verdict, found)
}

fn summary(manifest: &Catalog) -> String {
    let records: u64 = manifest.rows.iter().map(|row| row.records).sum();
    let uploaded = match manifest.rows.iter().filter(|row| row.is_uploaded()).count() {
        0 => String::new(),
        count => format!(" ({count} in the bucket)"),
    };
    format!(
        "offsets {}..{} in {} segment(s){uploaded}, {records} records, compacted below {}",
        manifest.log_start,
        manifest.end(),
        manifest.rows.len(),
        manifest.clean_end()
    )
}
