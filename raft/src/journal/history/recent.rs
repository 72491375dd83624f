//! What a journal remembers of its last reads of history, in a fixed number of bytes. It spares the next ones the file's index,
//! which the node's cache may have dropped.

use std::collections::VecDeque;

use super::FileHash;
use super::file::BatchStart;

/// Readers beyond this many use the index.
const MAX_BOOKMARKS: usize = 8;

/// Where a read of a plain file ended.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bookmark {
    pub file: FileHash,
    pub next: BatchStart,
    /// Whether the file's index lists an aborted transaction.
    pub has_aborted: bool,
}

#[derive(Debug, Default)]
pub(super) struct Recent {
    bookmarks: VecDeque<Bookmark>,
}

impl Recent {
    pub fn bookmark(&self, file: FileHash, offset: u64) -> Option<Bookmark> {
        let is_it = |it: &Bookmark| (it.file, it.next.offset) == (file, offset);
        self.bookmarks.iter().copied().find(is_it)
    }

    /// Moves the bookmark of a read that began at offset `from`, so that a fast reader does not displace those of the others.
    pub fn move_bookmark(&mut self, from: u64, to: Bookmark) {
        self.bookmarks
            .retain(|it| (it.file, it.next.offset) != (to.file, from));
        self.bookmarks.truncate(MAX_BOOKMARKS - 1);
        self.bookmarks.push_front(to);
    }

    pub fn has_no_aborted(&self, file: FileHash) -> bool {
        self.bookmarks
            .iter()
            .any(|it| it.file == file && !it.has_aborted)
    }
}
