//! A replica's history: the files below its journal, which compaction works on.
//!
//! Reads need none of this: the methods of [`Replica`] cover history and the journal alike.

use super::Replica;
use async_trait::async_trait;
use imprint_raft::journal::{LogPos, history::Manifest};
use std::sync::Arc;

/// The history of one replica on this node.
#[doc(hidden)]
#[async_trait]
pub trait History: Send + Sync {
    /// The default one if the partition has never had history.
    fn manifest(&self) -> Arc<Manifest>;
}

impl dyn Replica + '_ {
    /// Offsets below this are read from history files; 0 without history.
    pub(crate) fn history_end(&self) -> u64 {
        self.history().map_or(0, |history| history.manifest().end())
    }

    /// Changes whenever files enter history or are replaced. Reads between which it has not changed saw the same records.
    pub(crate) fn history_version(&self) -> Option<LogPos> {
        self.history()?.manifest().last_committed
    }
}
