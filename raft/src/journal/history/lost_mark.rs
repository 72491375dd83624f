//! `FROM-SHA256-TO.lost`: an empty file that says that no replica had a good copy of a history file.
//!
//! In the manifest, giving up a file looks like a compaction, whose inputs must be erased. A replica writes this mark before it
//! reports the loss, so it knows to quarantine the remains instead, whenever it restarts.

use std::ops::Range;

use super::{Manifest, Row};

#[derive(Debug)]
pub(crate) struct LostMark {
    pub name: String,
    pub offsets: Range<u64>,
    /// The name of the history file.
    pub segment_name: String,
}

impl LostMark {
    pub fn name_for(row: &Row) -> String {
        format!("{:020}-{}-{}.lost", row.from, row.segment.hash, row.to)
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (stem, to) = name.strip_suffix(".lost")?.rsplit_once('-')?;
        Some(Self {
            name: name.to_owned(),
            offsets: stem.split_once('-')?.0.parse().ok()?..to.parse().ok()?,
            segment_name: format!("{stem}.seg"),
        })
    }

    /// The lost file or its replacement; `None` after a trim.
    pub fn current_row<'a>(&self, manifest: &'a Manifest) -> Option<&'a Row> {
        manifest.row_at(self.offsets.end.checked_sub(1)?)
    }

    pub fn is_given_up(&self, manifest: &Manifest) -> bool {
        let now = self.current_row(manifest);
        now.is_some_and(|now| now.records == 0 && now.segment_name() != self.segment_name)
    }
}
