//! The entries that change a manifest, and what applying them does.
//!
//! Applying reads no clock, setting or file. An entry that does not fit the manifest changes no row, on every replica alike.
//!
//! | entry | effect |
//! |---|---|
//! | Prepare | cancels the pending step; its own becomes pending, unless it is empty or does not fit |
//! | Commit | swaps the rows, or names their objects; void unless its step is pending and was prepared in the same term |
//! | trim | raises the log start, drops the rows wholly below it, and cancels a step that needs one of them |

use std::ops::Range;

use bytes::Bytes;
use imprint_proto::envelope::{self, EnvelopeError};

use super::Expansions;
use super::manifest::{FileHash, FileRef, MAX_ROWS, Manifest, Pending, Row, tiled_offsets};
use super::object::{MAX_PREFIX_BYTES, ObjectId};
use crate::journal::void::{HISTORY_KIND, VoidBody};
use crate::statelog::{ControlKind, LogPos};

/// The most inputs, and the most outputs, of one step.
pub const MAX_STEP_ROWS: usize = 64;
/// Above this many entries of [`Manifest::cleaned`], two neighbours merge.
pub(super) const MAX_CLEANED: usize = 1_000;
/// Above this many leader epochs, the oldest are forgotten.
const MAX_EPOCHS: usize = 32_768;

imprint_proto::envelope! {
    /// One change of the rows. With outputs but no inputs it adopts segments at the history end.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct Step: version 1, compat 0 {
        /// The `.seg` hashes of the neighbouring rows to replace or upload.
        inputs: Vec<FileHash>,
        outputs: Vec<Row>,
        /// Set by the last step of a pass.
        clean_end: Option<u64>,
        /// With `clean_end`: the new [`Manifest::first_tombstone`]. Without: see [`Step::expiring`].
        first_tombstone: Option<u64>,
        /// The leader epochs of adopted segments, each with its first offset.
        epochs: Vec<(u64, u64)>,
        /// The prefix under which the inputs are uploaded; `None` for any other step. An upload has no outputs.
        #[since(1)]
        upload: Option<String> = None,
    }
}

impl Step {
    /// Appends `outputs`, which are unchanged segments.
    pub fn adopt(outputs: Vec<Row>) -> Self {
        Self {
            outputs,
            ..Self::default()
        }
    }

    /// Replaces `inputs` with `output`.
    pub fn compact(inputs: &[Row], output: Row) -> Self {
        Self {
            inputs: inputs.iter().map(|row| row.segment.hash).collect(),
            outputs: vec![output],
            ..Self::default()
        }
    }

    /// Names the highest tombstone that this compaction removes because it has expired. Only from logical version 9.
    ///
    /// It uses a field that a compaction leaves empty. A new one would change the digest of a manifest with a pending step, which
    /// replicas of different releases compare.
    pub fn expiring(self, tombstone: Option<u64>) -> Self {
        Self {
            first_tombstone: tombstone,
            ..self
        }
    }

    /// Gives `inputs` objects under `prefix`.
    pub fn upload(inputs: &[Row], prefix: &str) -> Self {
        Self {
            inputs: inputs.iter().map(|row| row.segment.hash).collect(),
            upload: Some(prefix.to_owned()),
            ..Self::default()
        }
    }

    /// If this is an upload, what it gives its inputs after the entry `prepare`.
    pub(crate) fn object_id(&self, prepare: LogPos) -> Option<ObjectId> {
        let prefix = self.upload.clone()?;
        Some(ObjectId { prefix, prepare })
    }

    /// Only raises the clean end.
    pub fn clean_to(offset: u64) -> Self {
        Self {
            clean_end: Some(offset),
            ..Self::default()
        }
    }

    /// Only cancels the pending step.
    pub fn cancel() -> Self {
        Self::default()
    }

    pub fn is_empty(&self) -> bool {
        self.inputs.is_empty() && self.outputs.is_empty() && self.clean_end.is_none()
    }

    pub fn is_adoption(&self) -> bool {
        self.inputs.is_empty() && !self.outputs.is_empty()
    }
}

/// Why a step does not fit a manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StepFault {
    #[error("a step has at most {MAX_STEP_ROWS} inputs and as many outputs")]
    TooLarge,
    #[error("history has at most {MAX_ROWS} rows")]
    TooManyRows,
    #[error("its inputs are not neighbouring rows of the manifest")]
    UnknownInputs,
    #[error("its outputs leave a gap, overlap other rows, or are trimmed")]
    NotTiled,
    #[error("its clean end {0} is above the history end")]
    CleanEndTooHigh(u64),
    #[error("an upload has no outputs, and a prefix of 1 to {MAX_PREFIX_BYTES} bytes")]
    InvalidUpload,
}

imprint_proto::envelope! {
    /// Makes the pending step take effect.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct Commit: version 0, compat 0 {
        prepare: LogPos,
        /// The leader's clock, for [`Manifest::cleaned`].
        time_us: u64,
        /// The leader's log start offset after it applied the Prepare. It tells a new manifest of the trims before it.
        log_start: u64,
    }
}

imprint_proto::envelope! {
    /// A step with compressed outputs.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct CompressedStep: version 0, compat 0 {
        step: Step,
        expansions: Expansions,
    }
}

imprint_proto::envelope_union! {
    /// A control entry of history.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) enum HistoryEntry: version 1, compat 0 {
        1 => Prepare(Step),
        2 => Commit(Commit),
        /// Only with the feature `compressed-history`.
        3 => PrepareCompressed(CompressedStep),
    }
}

imprint_proto::envelope! {
    /// The payload of the void entry that carries a [`HistoryEntry`]. It begins as every [`VoidBody`] does.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct HistoryVoid: version 2, compat 0 {
        kind: u32,
        unused: (u64, u64),
        entry: HistoryEntry,
    }
}

impl HistoryEntry {
    /// Encodes the payload of a [`ControlKind::Void`].
    pub fn encode(self) -> Bytes {
        envelope::encode(&HistoryVoid {
            kind: HISTORY_KIND,
            unused: (0, 0),
            entry: self,
        })
    }

    /// Whether a void entry with this payload is a Prepare or a Commit.
    pub fn is_in(payload: &Bytes) -> bool {
        envelope::decode(payload.clone()).is_ok_and(|body: VoidBody| body.kind == HISTORY_KIND)
    }

    pub fn decode(payload: Bytes) -> Result<Self, EnvelopeError> {
        envelope::decode(payload).map(|body: HistoryVoid| body.entry)
    }
}

impl Manifest {
    /// Whether applying the control entry at `pos` would change this manifest. Trims count only once there is history.
    pub(super) fn is_changed_by(&self, pos: LogPos, kind: &ControlKind) -> bool {
        self.last < Some(pos)
            && match kind {
                ControlKind::Trim { .. } => self.last.is_some(),
                ControlKind::Void(payload) => HistoryEntry::is_in(payload),
                _ => false,
            }
    }

    /// Whether `step` could be prepared now.
    pub fn check_step(&self, step: &Step) -> Result<(), StepFault> {
        self.replaced_rows(step).map(drop)
    }

    /// The positions of the rows that `step` replaces; an empty range at the end if it has no inputs.
    fn replaced_rows(&self, step: &Step) -> Result<Range<usize>, StepFault> {
        if step.inputs.len().max(step.outputs.len()) > MAX_STEP_ROWS {
            return Err(StepFault::TooLarge);
        }
        if let Some(end) = step.clean_end.filter(|end| *end > self.end()) {
            return Err(StepFault::CleanEndTooHigh(end));
        }
        let replaced = self.find_inputs(&step.inputs)?;
        if let Some(prefix) = &step.upload {
            let is_valid =
                step.outputs.is_empty() && (1..=MAX_PREFIX_BYTES).contains(&prefix.len());
            return is_valid.then_some(replaced).ok_or(StepFault::InvalidUpload);
        }
        if replaced.is_empty() && step.outputs.is_empty() {
            return Ok(replaced);
        }
        if self.rows.len() - replaced.len() + step.outputs.len() > MAX_ROWS {
            return Err(StepFault::TooManyRows);
        }
        let new = tiled_offsets(&step.outputs).ok_or(StepFault::NotTiled)?;
        let old = tiled_offsets(&self.rows[replaced.clone()]);
        let begins_well = match self.rows[..replaced.start].last() {
            Some(before) => new.start == before.to,
            // An adoption's start is checked at Commit, which knows the trims before the first Prepare.
            None => old.is_none() || new.start <= self.log_start,
        };
        let is_retained = step.outputs[0].to > self.log_start;
        match begins_well && is_retained && old.is_none_or(|old| old.end == new.end) {
            true => Ok(replaced),
            false => Err(StepFault::NotTiled),
        }
    }

    fn find_inputs(&self, inputs: &[FileHash]) -> Result<Range<usize>, StepFault> {
        if inputs.is_empty() {
            return Ok(self.rows.len()..self.rows.len());
        }
        let are_inputs = |rows: &[Row]| rows.iter().map(|row| &row.segment.hash).eq(inputs);
        let first = self.rows.windows(inputs.len()).position(are_inputs);
        let first = first.ok_or(StepFault::UnknownInputs)?;
        Ok(first..first + inputs.len())
    }

    pub(super) fn prepare(&mut self, id: LogPos, step: Step) {
        let fits = !step.is_empty() && self.check_step(&step).is_ok();
        self.pending = fits.then_some(Pending { id, step });
    }

    /// `expansion` is as [`super::Catalog::expansion`].
    pub(super) fn commit(
        &mut self,
        pos: LogPos,
        commit: Commit,
        expansion: impl Fn(FileHash) -> Option<FileRef>,
    ) {
        if self.rows.is_empty() {
            self.trim(commit.log_start);
        }
        let is_named = |pending: &mut Pending| pending.id == commit.prepare;
        let Some(Pending { id, mut step }) = self.pending.take_if(is_named) else {
            return;
        };
        let Ok(replaced) = self.replaced_rows(&step) else {
            return;
        };
        let is_after_start = |first: &Row| first.from > self.log_start;
        let leaves_gap = self.rows.is_empty() && step.outputs.first().is_some_and(is_after_start);
        // The leader counted the copies in the term of the Prepare. The voters may have changed since.
        if leaves_gap || id.term != pos.term {
            return;
        }
        for row in &mut step.outputs {
            row.generation = match &self.rows[replaced.clone()] {
                [] => None,
                // Compression changes no batch, so readers and backups must not take it for a compaction.
                [input] if expansion(row.segment.hash) == Some(input.segment) => input.generation,
                _ => Some(id),
            };
        }
        if let Some(object) = step.object_id(id) {
            for row in &mut self.rows[replaced] {
                row.object = Some(object.clone());
            }
        } else {
            self.rows.splice(replaced, step.outputs);
        }
        self.add_epochs(step.epochs);
        if let Some(offset) = step.first_tombstone.filter(|_| step.clean_end.is_none()) {
            let expired = self.cleaned_at(offset).map(|time_us| (offset, time_us));
            self.expired_tombstone = self.expired_tombstone.max(expired);
        }
        if let Some(end) = step.clean_end.filter(|end| *end >= self.clean_end()) {
            self.first_tombstone = step.first_tombstone;
            self.raise_clean_end(end, commit.time_us);
        }
        self.last_committed = Some(id);
    }

    pub(super) fn trim(&mut self, upto: u64) {
        let start = self.log_start.max(upto);
        self.log_start = start;
        let below = self.rows.partition_point(|row| row.to <= start);
        self.rows.drain(..below);
        self.drop_old_epochs();
        // The last entry stays, since it is the clean end.
        let trimmed = self.cleaned.partition_point(|(end, _)| *end <= start);
        self.cleaned
            .drain(..trimmed.min(self.cleaned.len().saturating_sub(1)));
        let pending = self.pending.take();
        self.pending = pending.filter(|pending| self.check_step(&pending.step).is_ok());
    }

    fn add_epochs(&mut self, epochs: Vec<(u64, u64)>) {
        for (epoch, offset) in epochs {
            let follows = |last: &(u64, u64)| last.0 < epoch && last.1 <= offset;
            if self.epochs.last().is_none_or(follows) {
                self.epochs.push((epoch, offset));
            }
        }
        self.drop_old_epochs();
    }

    /// Keeps the epoch that holds the log start, and the later ones.
    fn drop_old_epochs(&mut self) {
        let start = self.log_start;
        let begun = self.epochs.partition_point(|(_, first)| *first <= start);
        let excess = self.epochs.len().saturating_sub(MAX_EPOCHS);
        self.epochs.drain(..begun.saturating_sub(1).max(excess));
    }

    fn raise_clean_end(&mut self, end: u64, time_us: u64) {
        if end <= self.clean_end() {
            return;
        }
        let latest_us = self.cleaned.last().map_or(0, |(_, time_us)| *time_us);
        self.cleaned.push((end, time_us.max(latest_us)));
        if self.cleaned.len() <= MAX_CLEANED {
            return;
        }
        // Removing an entry gives its offsets the next one's time, so their tombstones stay longer. Choose the least delay.
        let delay = |n: &usize| self.cleaned[n + 1].1.saturating_sub(self.cleaned[*n].1);
        if let Some(merged) = (0..self.cleaned.len() - 1).min_by_key(delay) {
            self.cleaned.remove(merged);
        }
    }
}
