//! The bytes of one copy of the manifest.
//!
//! ```text
//! whole:       ManifestRecord
//! appendable:  "MANIFEST"  ManifestHead  ManifestRecord  ManifestChange ...
//! ```
//!
//! A change is synced behind the others, and only then counted in the head, which lies within one sector. So what a crash tears
//! is not counted, and a counted change that can't be read is damage. A copy never passes for an older manifest, which would have
//! the files of the later changes deleted.

use std::io;
use std::path::Path;

use bytes::Bytes;
use imprint_proto::envelope::{self, EnvelopeError};

use super::{Catalog, Expansions, Manifest};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::statelog::{ControlKind, LogPos};

const MAGIC: &[u8] = b"MANIFEST";
/// A copy is written anew once its changes are longer than both this and its record.
const MIN_CHANGE_BYTES: u64 = 16 << 10;
/// It is also written anew at this many changes: a start applies each, and some visit every row.
const MAX_CHANGES: u64 = 2_048;

imprint_proto::envelope! {
    /// A manifest, and its owner.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct ManifestRecord: version 1, compat 0 {
        /// A [`crate::disk::ClusterMark`].
        cluster: u64,
        group: u64,
        manifest: Manifest,
        /// Older releases compress no file.
        #[since(1)]
        expansions: Expansions = Expansions::default(),
    }
}

imprint_proto::envelope! {
    /// How much of an appendable copy counts. Its length is fixed.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub(crate) struct ManifestHead: version 0, compat 0 {
        record_bytes: u64,
        changes: u64,
        change_bytes: u64,
        /// [`Manifest::last`] after the changes.
        last: LogPos,
    }
}

imprint_proto::envelope! {
    /// A committed entry that was applied after the record.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct ManifestChange: version 0, compat 0 {
        at: LogPos,
        trim_upto: Option<u64>,
        /// The payload of a Prepare or Commit; empty for a trim.
        payload: Bytes,
    }
}

impl ManifestChange {
    /// `None` for a kind of entry that changes no manifest.
    pub fn of(at: LogPos, kind: &ControlKind) -> Option<Self> {
        let (trim_upto, payload) = match kind {
            ControlKind::Trim { upto } => (Some(*upto), Bytes::new()),
            ControlKind::Void(payload) => (None, payload.clone()),
            _ => return None,
        };
        Some(Self {
            at,
            trim_upto,
            payload,
        })
    }

    fn into_kind(self) -> ControlKind {
        match self.trim_upto {
            Some(upto) => ControlKind::Trim { upto },
            None => ControlKind::Void(self.payload),
        }
    }
}

impl ManifestHead {
    /// The magic and the head of a copy that has only `record`.
    pub fn before(record: &[u8], last: LogPos) -> Vec<u8> {
        Self {
            record_bytes: record.len() as u64,
            last,
            ..Self::default()
        }
        .encode()
    }

    fn encode(&self) -> Vec<u8> {
        [MAGIC, &envelope::encode_checked(self)].concat()
    }

    fn len() -> usize {
        Self::default().encode().len()
    }

    /// `None` unless the file is appendable, and long enough for what its head counts.
    fn read(file: &dyn DiskFile) -> Option<Self> {
        let front = file.read_to_vec(Self::len(), 0).ok()?;
        let bytes = Bytes::copy_from_slice(front.strip_prefix(MAGIC)?);
        let head: Self = envelope::decode_checked(bytes).ok()?;
        (head.end() <= file.len().ok()?).then_some(head)
    }

    fn end(&self) -> u64 {
        let body = self.record_bytes.saturating_add(self.change_bytes);
        body.saturating_add(Self::len() as u64)
    }

    fn has_room(&self) -> bool {
        self.changes < MAX_CHANGES && self.change_bytes < self.record_bytes.max(MIN_CHANGE_BYTES)
    }
}

/// A decoded copy, in either form.
pub(crate) struct StoredManifest {
    pub record: ManifestRecord,
    pub changes: Vec<ManifestChange>,
}

impl StoredManifest {
    pub fn decode(bytes: Bytes) -> Result<Self, EnvelopeError> {
        let mut changes = Vec::new();
        if !bytes.starts_with(MAGIC) {
            let record = envelope::decode_checked(bytes)?;
            return Ok(Self { record, changes });
        }
        let (head, rest) =
            envelope::decode_checked_prefix::<ManifestHead>(bytes.slice(MAGIC.len()..))?;
        let (record, mut rest) = envelope::decode_checked_prefix(rest)?;
        for _ in 0..head.changes {
            let change;
            (change, rest) = envelope::decode_checked_prefix(rest)?;
            changes.push(change);
        }
        Ok(Self { record, changes })
    }

    /// The record after all changes.
    pub fn into_catalog(self) -> Result<Catalog, EnvelopeError> {
        let mut catalog = Catalog::of(self.record.manifest, self.record.expansions);
        for change in self.changes {
            catalog.apply(change.at, &change.into_kind())?;
        }
        Ok(catalog)
    }
}

/// Appends `changes` durably, if the copy at `path` holds the manifest whose last entry is `before`. False if the copy has to be
/// written anew instead. Blocks.
pub(super) fn append(
    disk: &dyn Disk,
    path: &Path,
    before: LogPos,
    changes: &[ManifestChange],
) -> io::Result<bool> {
    let (Ok(file), Some(last)) = (disk.open(path, OpenMode::Write), changes.last()) else {
        return Ok(false);
    };
    let head = ManifestHead::read(file.as_ref());
    let Some(mut head) = head.filter(|head| head.last == before && head.has_room()) else {
        return Ok(false);
    };
    let bytes = Vec::from_iter(changes.iter().map(envelope::encode_checked)).concat();
    file.write_all_at(&[&bytes], head.end())?;
    file.sync_data()?;
    head.changes += changes.len() as u64;
    head.change_bytes += bytes.len() as u64;
    head.last = last.at;
    file.write_all_at(&[&head.encode()], 0)?;
    file.sync_data().map(|()| true)
}
