//! Deletes the files that a replica no longer needs, and quarantines what it has left of offsets that were given up.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::{Directory, Inventory, TEMPORARY_SUFFIX, leading_number};
use crate::disk::{OpenMode, remove_if_there};
use crate::journal::history::{FileHash, LostMark, Manifest, Row, is_manifest_file};
use crate::journal::quarantine::QuarantineReason::AbandonedByOperator;

#[derive(Default)]
struct Unneeded {
    to_quarantine: Vec<String>,
    /// The journal's segments with these offsets are quarantined too.
    given_up: Vec<Range<u64>>,
    /// Deleted last, since it has the marks that lead to the other two.
    to_delete: Vec<String>,
}

impl Directory {
    /// Reports that no replica has a good copy of `file`, once the [`LostMark`] of its `row` is durable.
    pub async fn set_lost(self: &Arc<Self>, file: FileHash, row: &Row) -> io::Result<()> {
        let path = self.path_of(&LostMark::name_for(row));
        let mark = move |directory: &Self| {
            if directory.disk().exists(&path)? {
                return Ok(());
            }
            directory.change_names(|disk| disk.open(&path, OpenMode::CreateNew))?;
            directory.sync_names()
        };
        if !self.is_evicted(row) {
            self.run(mark).await?;
        }
        self.inventory.lock().lost.insert(file, row.clone());
        Ok(())
    }

    /// Updates the inventory, and removes temporary files and those that the manifest no longer needs. Returns whether both copies
    /// of the manifest exist. Blocks.
    pub fn tidy(&self, keeps_replaced: bool) -> io::Result<bool> {
        let names = self.list()?;
        let manifest_files = names.iter().filter(|name| is_manifest_file(name)).count();
        let unneeded = self.take_unneeded(names, keeps_replaced);
        for name in unneeded.to_quarantine {
            let path = self.path_of(&name);
            self.change_names(|_| self.quarantine()?.move_file(AbandonedByOperator, &path))?;
        }
        for offsets in unneeded.given_up {
            self.quarantine_segments(&offsets)?;
        }
        // A deletion needs no sync: one that a crash undoes is repeated.
        for name in unneeded.to_delete {
            self.change_names(|disk| remove_if_there(disk, &self.path_of(&name)))?;
        }
        Ok(manifest_files >= 2)
    }

    /// The journal deletes these segments later. One may be intact, and only have failed to give a compressed file.
    fn quarantine_segments(&self, offsets: &Range<u64>) -> io::Result<()> {
        let mut segments = self.journal.segments();
        segments.retain(|it| it.base_offset < offsets.end && offsets.start < it.end_offset);
        segments.iter().try_for_each(|it| {
            self.change_names(|_| self.quarantine()?.link_file(AbandonedByOperator, &it.path))
        })
    }

    /// Picks the `names` to remove, which stop counting as intact.
    ///
    /// The manifest is read under the inventory's lock. Otherwise a new Prepare could name a file again, and the leader be told
    /// that it is here, just before it is deleted.
    fn take_unneeded(&self, mut names: Vec<String>, keeps_replaced: bool) -> Unneeded {
        let mut inventory = self.inventory.lock();
        let manifest = self.journal.manifest();
        let named = inventory.retain_named(&manifest, &names);
        let mut marks = Vec::from_iter(names.iter().filter_map(|name| LostMark::parse(name)));
        names.retain(|name| !named.contains(name) && LostMark::parse(name).is_none());

        let mut unneeded = Unneeded::default();
        for mark in &marks {
            let (is_given_up, now) = (mark.is_given_up(&manifest), mark.current_row(&manifest));
            if is_given_up {
                unneeded.given_up.push(mark.offsets.clone());
            }
            if is_given_up || now.is_none_or(|now| inventory.is_settled(now)) {
                unneeded.to_delete.push(mark.name.clone());
            }
        }
        marks.retain(|mark| mark.current_row(&manifest).is_some());
        // A replaced file stays until its replacement is here: after the loss of a majority it may be all that is left.
        let is_awaited =
            |row: &Row| keeps_replaced && !row.is_uploaded() && !inventory.has_files(row);
        for name in names {
            // Any other name is not one that this code gives.
            let Some(number) = leading_number(&name) else {
                continue;
            };
            if name.ends_with(TEMPORARY_SUFFIX) {
                if !inventory.live_scratch_ids.contains(&number) {
                    unneeded.to_delete.push(name);
                }
            } else if unneeded.given_up.iter().any(|it| it.contains(&number))
                // While this replica was down, compaction may have merged the gap into a file with records.
                || marks.iter().any(|mark| mark.segment_name == name)
            {
                unneeded.to_quarantine.push(name);
            } else if !manifest.row_at(number).is_some_and(is_awaited) {
                unneeded.to_delete.push(name);
            }
        }
        unneeded
    }
}

impl Inventory {
    /// Forgets the files that `manifest` no longer needs, and returns the names of the others.
    fn retain_named(&mut self, manifest: &Manifest, names: &[String]) -> BTreeSet<String> {
        let rows = self.unevicted_files(manifest, names).into_iter();
        let files = rows.flat_map(Row::files);
        let (named, hashes): (BTreeSet<_>, BTreeSet<_>) =
            files.map(|(name, file)| (name, file.hash)).unzip();
        let known = self.intact.iter().chain(&self.damaged).copied();
        for file in Vec::from_iter(known.filter(|file| !hashes.contains(file))) {
            self.forget(file);
        }
        let mut lost = std::mem::take(&mut self.lost);
        lost.retain(|file, row| {
            let now = manifest.row_at(row.to - 1);
            // An upload since then shows that a replica had the file.
            let now = now.filter(|now| !now.is_uploaded() || now.object == row.object);
            !self.intact.contains(file) && now.is_some_and(|now| !self.has_files(now))
        });
        self.lost = lost;
        named
    }

    /// Whether the files of `row` are intact here, or evicted.
    fn is_settled(&self, row: &Row) -> bool {
        let is_here = self.exists(row.segment.hash) || self.exists(row.index.hash);
        self.has_files(row) || row.is_uploaded() && !is_here
    }
}
