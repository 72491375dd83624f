//! The whole replicated state of a partition's history: its manifest, and which of the files are compressed. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::envelope::{self, EnvelopeError};

use super::{FileHash, FileRef, HistoryEntry, Manifest, ManifestError, Row};
use crate::statelog::{ControlKind, LogPos};

imprint_proto::envelope! {
    /// Each compressed file that a manifest names, with the plain file that it expands to.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub(crate) struct Expansions: version 0, compat 0 {
        files: Vec<(FileHash, FileRef)>,
    }
}

/// A [`Manifest`], and what its compressed files expand to. The two change together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    manifest: Arc<Manifest>,
    expansions: BTreeMap<FileHash, FileRef>,
}

impl Deref for Catalog {
    type Target = Manifest;

    fn deref(&self) -> &Manifest {
        &self.manifest
    }
}

/// A manifest without compressed files.
impl From<Manifest> for Catalog {
    fn from(manifest: Manifest) -> Self {
        Self::of(manifest, Expansions::default())
    }
}

impl Catalog {
    pub(crate) fn of(manifest: Manifest, expansions: Expansions) -> Self {
        let mut catalog = Self {
            manifest: Arc::new(manifest),
            expansions: expansions.files.into_iter().collect(),
        };
        catalog.forget_unnamed_files();
        catalog
    }

    pub fn manifest(&self) -> &Arc<Manifest> {
        &self.manifest
    }

    pub(super) fn expansions(&self) -> Expansions {
        let files = self.expansions.clone().into_iter().collect();
        Expansions { files }
    }

    /// The plain file that the `.seg` with this hash expands to; `None` unless it is compressed.
    pub fn expansion(&self, file: FileHash) -> Option<FileRef> {
        self.expansions.get(&file).copied()
    }

    /// The length of the row's batches, whether or not its file is compressed.
    pub fn plain_bytes(&self, row: &Row) -> u64 {
        self.expansion(row.segment.hash)
            .unwrap_or(row.segment)
            .bytes
    }

    /// `row` with the file that its own expands to, but with its own index. `None` unless it is compressed.
    pub(crate) fn plain_row(&self, row: &Row) -> Option<Row> {
        let segment = self.expansion(row.segment.hash)?;
        Some(Row {
            segment,
            ..row.clone()
        })
    }

    /// Whether the row's file is a segment of the journal, so that a replica can make it from its own.
    pub(crate) fn is_adopted(&self, row: &Row) -> bool {
        row.generation.is_none() && self.expansion(row.segment.hash).is_none()
    }

    /// Applies a committed control entry. One that the manifest already covers is skipped.
    pub(super) fn apply(&mut self, pos: LogPos, kind: &ControlKind) -> Result<(), EnvelopeError> {
        if !self.is_changed_by(pos, kind) {
            return Ok(());
        }
        let mut at_stake = self.files_at_stake(kind);
        let (manifest, expansions) = (Arc::make_mut(&mut self.manifest), &mut self.expansions);
        match kind {
            ControlKind::Trim { upto } => manifest.trim(*upto),
            ControlKind::Void(payload) => match HistoryEntry::decode(payload.clone())? {
                HistoryEntry::Prepare(step) => manifest.prepare(pos, step),
                HistoryEntry::PrepareCompressed(prepare) => {
                    at_stake.extend(prepare.expansions.files.iter().map(|(file, _)| *file));
                    expansions.extend(prepare.expansions.files);
                    manifest.prepare(pos, prepare.step);
                }
                HistoryEntry::Commit(commit) => {
                    manifest.commit(pos, commit, |file| expansions.get(&file).copied())
                }
            },
            _ => {}
        }
        manifest.last = Some(pos);
        debug_assert!(manifest.check().is_ok(), "{manifest:?}");
        at_stake.retain(|file| expansions.contains_key(file));
        // Most steps concern the last rows.
        let outputs = manifest.pending.iter().flat_map(|it| &it.step.outputs);
        let mut named = outputs.chain(manifest.rows.iter().rev());
        while !at_stake.is_empty()
            && let Some(row) = named.next()
        {
            at_stake.remove(&row.segment.hash);
        }
        for file in at_stake {
            expansions.remove(&file);
        }
        Ok(())
    }

    /// The files that the manifest may no longer name after an entry of this kind.
    fn files_at_stake(&self, kind: &ControlKind) -> BTreeSet<FileHash> {
        let trimmed = match kind {
            ControlKind::Trim { upto } => self.rows.partition_point(|row| row.to <= *upto),
            _ => 0,
        };
        let steps = || self.pending.iter().map(|pending| &pending.step);
        let rows = steps()
            .flat_map(|step| &step.outputs)
            .chain(&self.rows[..trimmed]);
        let inputs = steps().flat_map(|step| step.inputs.iter().copied());
        rows.map(|row| row.segment.hash).chain(inputs).collect()
    }

    fn forget_unnamed_files(&mut self) {
        if !self.expansions.is_empty() {
            let named = BTreeSet::from_iter(self.manifest.named_rows().map(|row| row.segment.hash));
            self.expansions.retain(|file, _| named.contains(file));
        }
    }

    /// The form in a snapshot or a repair reply: the manifest, then any [`Expansions`]. No bytes for a partition without history.
    pub(crate) fn encode(&self) -> Bytes {
        let manifest = self.last.map(|_| envelope::encode(self.manifest.as_ref()));
        let expansions =
            (!self.expansions.is_empty()).then(|| envelope::encode(&self.expansions()));
        manifest
            .into_iter()
            .chain(expansions)
            .collect::<Vec<_>>()
            .concat()
            .into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, ManifestError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let (manifest, rest) = envelope::decode_prefix::<Manifest>(bytes)?;
        manifest.check()?;
        match rest.is_empty() {
            true => Ok(manifest.into()),
            false => Ok(Self::of(manifest, envelope::decode(rest)?)),
        }
    }
}
