//! The names of a row's files in the bucket: `PREFIX/GROUP/TERM-INDEX-SHA256.seg` and `.idx`.
//!
//! The term and index are those of the upload's Prepare entry. So a name is never used twice, and the late put or delete of a
//! deposed leader harms nothing.

use std::collections::BTreeSet;

use super::{Manifest, Row};
use crate::statelog::LogPos;

/// Each uploaded row stores its prefix.
pub const MAX_PREFIX_BYTES: usize = 64;

imprint_proto::envelope! {
    /// The upload that stored a row's files.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ObjectId: version 0, compat 0 {
        prefix: String,
        prepare: LogPos,
    }
}

pub(crate) fn object_dir(prefix: &str, group: u64) -> String {
    format!("{prefix}/{group}")
}

impl ObjectId {
    /// In the order of [`Row::files`].
    pub(crate) fn names(&self, group: u64, row: &Row) -> [String; 2] {
        let (dir, LogPos { term, index }) = (object_dir(&self.prefix, group), self.prepare);
        [(row.segment.hash, "seg"), (row.index.hash, "idx")]
            .map(|(hash, suffix)| format!("{dir}/{term}-{index}-{hash}.{suffix}"))
    }

    /// The Prepare entry in the last component of an object's name; `None` if no upload gives such a name.
    pub(crate) fn prepare_in(name: &str) -> Option<LogPos> {
        let stem = name.strip_suffix(".seg").or(name.strip_suffix(".idx"))?;
        let (term, rest) = stem.split_once('-')?;
        let (index, hash) = rest.split_once('-')?;
        hex::decode_to_slice(hash, &mut [0; 32]).ok()?;
        Some(LogPos {
            term: term.parse().ok()?,
            index: index.parse().ok()?,
        })
    }
}

impl Row {
    /// Whether the row is uploaded, but not under `prefix`.
    pub(crate) fn is_under_other_prefix(&self, prefix: &str) -> bool {
        self.object.as_ref().is_some_and(|id| id.prefix != prefix)
    }

    /// In the order of [`Row::files`]; `None` unless the row is uploaded.
    pub fn object_names(&self, group: u64) -> Option<[String; 2]> {
        Some(self.object.as_ref()?.names(group, self))
    }
}

impl Manifest {
    pub fn has_uploads(&self) -> bool {
        self.rows.iter().any(Row::is_uploaded)
    }

    /// The objects of the rows and of the pending upload.
    pub fn named_objects(&self, group: u64) -> BTreeSet<String> {
        let of_rows = self.rows.iter().filter_map(|row| row.object_names(group));
        let mut names: BTreeSet<String> = of_rows.flatten().collect();
        if let Some(pending) = &self.pending
            && let Some(id) = pending.step.object_id(pending.id)
        {
            let is_input = |row: &&Row| pending.step.inputs.contains(&row.segment.hash);
            let inputs = self.rows.iter().filter(is_input);
            names.extend(inputs.flat_map(|row| id.names(group, row)));
        }
        names
    }
}
