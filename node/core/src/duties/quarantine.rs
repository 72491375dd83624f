//! The entries of this node's quarantine that stay until an operator removes them.

use imprint_raft::{
    datadir::quarantine::{Kept, Quarantine},
    disk::{Io, offloaded},
};
use parking_lot::Mutex;
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

#[derive(Debug, Default)]
pub(crate) struct KeptEntries {
    /// With the data directory. Unset in tests without a disk.
    disk: OnceLock<(Io, PathBuf)>,
    /// Held during a listing, so that an older one cannot replace a newer.
    listing: tokio::sync::Mutex<()>,
    listed: Mutex<Vec<Kept>>,
}

impl KeptEntries {
    pub fn open(&self, io: &Io, data: &Path) {
        self.disk.get_or_init(|| (io.clone(), data.to_owned()));
    }

    /// As of the last listing.
    pub fn all(&self) -> Vec<Kept> {
        self.listed.lock().clone()
    }

    /// Removes these entries, and lists the rest.
    pub async fn remove_and_list(&self, names: Vec<String>) -> io::Result<()> {
        let Some((io, data)) = self.disk.get() else {
            return Ok(());
        };
        let _listing = self.listing.lock().await;
        let (disk, data) = (Arc::clone(&io.disk), data.clone());
        let kept = offloaded(io, move || {
            let quarantine = Quarantine::undated(disk.as_ref(), &data);
            if !names.is_empty() {
                quarantine.remove(&names)?;
            }
            quarantine.kept()
        });
        let kept = kept.await??;
        *self.listed.lock() = kept;
        Ok(())
    }
}
