//! Checks that ended with an I/O error, and so found neither damage nor an intact file. Each is reported until it has run to its end.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use crate::disk::is_no_space;
use crate::journal::Journal;
use crate::journal::locks::{LEAF, Ordered};

/// The last error, by the checked file or directory.
pub(in crate::journal) type FailedChecks = Ordered<LEAF, BTreeMap<PathBuf, String>>;

impl Journal {
    /// The files and directories whose last check could not run, each with the error.
    pub fn failed_checks(&self) -> Vec<(PathBuf, String)> {
        Vec::from_iter(self.damage.failed_checks.lock().clone())
    }

    /// Records how a check of `path` ended. A full disk only keeps the result from being saved, and is reported on its own.
    pub(crate) fn note_check(&self, path: &Path, error: Option<&io::Error>) {
        let mut failed = self.damage.failed_checks.lock();
        let Some(error) = error.filter(|error| !is_no_space(error)) else {
            failed.remove(path);
            return;
        };
        if failed.insert(path.to_owned(), error.to_string()).is_none() {
            tracing::warn!(group = self.group, path = %path.display(), %error, "a file can't be checked; retrying");
        }
    }
}
