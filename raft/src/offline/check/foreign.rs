//! Reports foreign files that have segment names, so that the remaining segments can still be checked.

use std::collections::BTreeSet;

use super::group::Known;
use super::{Checker, Failed, Fix, Verdict};
use crate::journal::{FileOrigin, SegmentName, misnamed_segments, names_in_order};

impl Checker<'_> {
    /// Those of the names that are files.
    pub(super) fn files(
        &mut self,
        known: &Known<'_>,
        names: &[SegmentName],
    ) -> Result<Vec<SegmentName>, Failed> {
        let mut files = Vec::with_capacity(names.len());
        for name in names {
            let path = known.log.dir.join(name.file_name());
            match self.disk.is_file(&path).map_err(|e| (path, e))? {
                true => files.push(*name),
                false => self.misplaced(known, name, "has a segment's name but is not a file"),
            }
        }
        Ok(files)
    }

    /// The segments without those that belong elsewhere, by their contents or by their names. `digests`: whose digest is there.
    pub(super) fn in_place(
        &mut self,
        known: &Known<'_>,
        names: &[SegmentName],
        digests: &BTreeSet<SegmentName>,
    ) -> Result<Vec<SegmentName>, Failed> {
        let mut left = Vec::with_capacity(names.len());
        for name in names {
            match self.is_elsewhere(known, name)? {
                false => left.push(*name),
                true => {
                    let found = "its first batch does not match its name: copied or renamed";
                    self.misplaced(known, name, found);
                }
            }
        }

        let odd = misnamed_segments(
            &known.log,
            &left,
            digests,
            known.by_state.then_some(known.log.group_state),
            known.log.group_state.clean,
        );
        for name in odd.map_err(|e| (known.log.dir.to_owned(), e))? {
            let found = "its name contradicts the other segments: copied or renamed";
            self.misplaced(known, &name, found);
            left.retain(|other| *other != name);
        }
        while let Some(pair) = left.windows(2).find(|pair| !names_in_order(pair)) {
            let [before, after] = [pair[0], pair[1]];
            let path = known.log.dir.join(after.file_name());
            let found = format!("its name does not follow {}", before.file_name());
            let item = known.item("segment", &path, Verdict::Damaged, found);
            self.push(
                item.todo("find out which of the two belongs here, and move the other one away"),
            );
            left.retain(|other| *other != after);
        }
        Ok(left)
    }

    /// Whether a segment holds what belongs elsewhere, and no digest says that one of its name belongs here.
    fn is_elsewhere(&self, known: &Known<'_>, name: &SegmentName) -> Result<bool, Failed> {
        let belongs = known.log.file_origin(*name);
        let belongs = belongs.map_err(|e| (known.log.dir.join(name.file_name()), e))?;
        Ok(
            belongs != FileOrigin::ThisSegment
                && !matches!(known.log.digest_of(*name), Ok(Some(_))),
        )
    }

    fn misplaced(&mut self, known: &Known<'_>, name: &SegmentName, found: &str) {
        let path = known.log.dir.join(name.file_name());
        let item = known.item("segment", &path, Verdict::Mends, found);
        let todo = "nothing: the next start or a repair moves it to quarantine";
        self.push(item.todo(todo).fix(Fix::SetAside(path)));
    }
}
