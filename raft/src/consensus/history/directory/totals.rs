//! Sums over a manifest's rows. They are kept until the manifest or the local files change, so an idle replica visits no row.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::{Directory, Inventory};
use crate::journal::LogPos;
use crate::journal::history::{FileRef, Manifest};

#[derive(Default)]
pub(in crate::consensus) struct Totals {
    /// [`Manifest::last`].
    last: Option<LogPos>,
    pub local_bytes: u64,
    pub uploaded_bytes: u64,
    /// The bytes that are both uploaded and local.
    pub evictable_bytes: u64,
    /// The bytes that are not uploaded.
    pub waiting_bytes: u64,
    /// The end of the last uploaded row.
    pub uploaded_end: Option<u64>,
    /// The end of the last uploaded row whose batches are not intact here.
    pub evicted_end: Option<u64>,
    /// The position of the first row with a local file.
    pub first_local: Option<usize>,
    /// The position of the first row that is not uploaded.
    pub first_waiting: Option<usize>,
    /// The prefixes of the uploaded rows with a local file.
    pub local_prefixes: BTreeSet<String>,
    /// See [`Directory::missing`].
    pub missing: Vec<FileRef>,
    /// Set once a search has found no file to compress.
    pub is_compressed: AtomicBool,
}

impl Totals {
    fn of(manifest: &Manifest, inventory: &Inventory) -> Self {
        let mut totals = Self {
            last: manifest.last,
            missing: inventory.missing(&manifest.rows),
            ..Self::default()
        };
        for (at, row) in manifest.rows.iter().enumerate() {
            let (bytes, local) = (
                row.segment.bytes + row.index.bytes,
                inventory.local_bytes(row),
            );
            totals.local_bytes += local;
            if local > 0 {
                totals.first_local.get_or_insert(at);
            }
            let Some(object) = &row.object else {
                totals.waiting_bytes += bytes;
                totals.first_waiting.get_or_insert(at);
                continue;
            };
            totals.uploaded_bytes += bytes;
            totals.evictable_bytes += local;
            totals.uploaded_end = Some(row.to);
            if !inventory.intact.contains(&row.segment.hash) {
                totals.evicted_end = Some(row.to);
            }
            if local > 0 && !totals.local_prefixes.contains(&object.prefix) {
                totals.local_prefixes.insert(object.prefix.clone());
            }
        }
        totals
    }
}

impl Directory {
    /// Uses only memory.
    pub fn totals(&self, manifest: &Manifest) -> Arc<Totals> {
        let mut inventory = self.inventory.lock();
        let known = inventory
            .totals
            .take()
            .filter(|it| it.last == manifest.last);
        let totals = known.unwrap_or_else(|| Arc::new(Totals::of(manifest, &inventory)));
        Arc::clone(inventory.totals.insert(totals))
    }
}
