//! Expands packed batches for readers that cannot read them as stored.
//!
//! A packed batch states its plain length. So the reply's limit and the read budget are applied before anything is decompressed.

use super::{
    Fetch,
    poll::{Wanted, byte_count, failed_read},
};
use crate::{
    backend::{ReadBatches, Replica},
    failure::{Failure, Reason},
    permits::Permit,
};
use bytes::Bytes;
use imprint_proto::{
    batch::{BatchPrefix, PREFIX_LEN, PackedError, StampedBatch, batches_in},
    kafka::verbatim,
    limits::DEFAULT_MAX_BATCH_BYTES,
    v1,
};

/// The form in which a reader gets packed batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Stored,
    Plain,
    /// As stored if they hold a record batch that this version of Fetch can carry, and otherwise plain.
    Kafka {
        fetch_version: i16,
    },
}

impl Form {
    pub(super) fn of(request: &v1::PollRequest) -> Self {
        match request.packed {
            true => Self::Stored,
            false => Self::Plain,
        }
    }

    fn expands(self, batch: &StampedBatch) -> bool {
        batch.is_packed()
            && match self {
                Self::Stored => false,
                Self::Plain => true,
                Self::Kafka { fetch_version } => {
                    !matches!(verbatim(batch, 0, fetch_version), Ok(Some(_)))
                }
            }
    }
}

impl Fetch {
    /// Turns what was read from `offset` into the wanted form. That may end it earlier.
    pub(super) async fn expand(
        &self,
        replica: &dyn Replica,
        offset: u64,
        want: &Wanted,
        (mut read, mut held): (ReadBatches, Permit),
    ) -> Result<(ReadBatches, Permit), Failure> {
        let Some(mut plan) = Plan::of(&read, want)? else {
            return Ok((read, held));
        };
        let budget = &self.read_budget;
        let largest_piece = self
            .node
            .batch_sizes
            .ceiling
            .bytes
            .max(DEFAULT_MAX_BATCH_BYTES);
        let output = plan.bytes.min(want.max_bytes + largest_piece);
        let memory = byte_count(&read) + plan.working_memory + output;
        let claim = budget.claim_for(memory);
        if let Some(_free) = budget.take(claim) {
            held.settle(memory);
        } else {
            // Never wait for the budget while holding a part of it.
            let below = plan
                .batches
                .last()
                .map_or(offset, |last| last.next_offset());
            drop((plan, read, held));
            held = want.wait_for_budget(budget.take_when_free(claim)).await?;
            held.settle(memory);
            let again = replica.read(offset, below, want.max_bytes).await;
            read = again.map_err(|error| failed_read(error, replica))?;
            plan = match Plan::of(&read, want)? {
                Some(plan) => plan,
                None => {
                    held.settle(byte_count(&read));
                    return Ok((read, held));
                }
            };
        }
        // The permit goes with the work, which continues if the reader leaves.
        let (bytes, epochs) = (plan.bytes, read.epochs);
        let work = move || (plan.run(offset, epochs), held);
        let (read, mut held) = self.node.compute(bytes, work).await?;
        let read = read.map_err(unreadable)?;
        held.settle(byte_count(&read));
        Ok((read, held))
    }
}

/// Whether a read has `min_bytes` in the wanted form, or more than fits the reply.
pub(super) fn is_enough(read: &ReadBatches, want: &Wanted) -> Result<bool, Failure> {
    Ok(byte_count(read) >= want.min_bytes
        || Plan::of(read, want)?.is_some_and(|plan| plan.is_full || plan.bytes >= want.min_bytes))
}

/// The batches of a read that fit the reply. The first always does, at least with one piece.
struct Plan {
    batches: Vec<StampedBatch>,
    form: Form,
    max_bytes: u64,
    /// Their length in the wanted form.
    bytes: u64,
    working_memory: u64,
    /// Further batches were read.
    is_full: bool,
}

impl Plan {
    /// `None` if the read is in the wanted form already.
    fn of(read: &ReadBatches, want: &Wanted) -> Result<Option<Self>, Failure> {
        let (form, max_bytes) = (want.form, want.max_bytes);
        if form == Form::Stored || !has_packed(&read.pieces)? {
            return Ok(None);
        }
        let mut plan = Self {
            batches: Vec::new(),
            form,
            max_bytes,
            bytes: 0,
            working_memory: 0,
            is_full: false,
        };
        let mut changes = false;
        for batch in batches_in(&read.pieces).map_err(Failure::internal)? {
            let packed = match form.expands(&batch) {
                true => batch.packed().map_err(unreadable)?,
                false => None,
            };
            changes |= packed.is_some();
            let (length, memory) = packed.map_or((batch.len(), 0), |packed| {
                (packed.plain_length(), packed.working_memory())
            });
            plan.is_full = !plan.batches.is_empty() && plan.bytes + length > max_bytes;
            if plan.is_full {
                break;
            }
            plan.bytes += length;
            plan.working_memory = plan.working_memory.max(memory);
            plan.batches.push(batch);
        }
        Ok((changes || plan.is_full).then_some(plan))
    }

    /// Starts with the piece that holds `offset`.
    fn run(self, offset: u64, mut epochs: Vec<(u64, u64)>) -> Result<ReadBatches, PackedError> {
        let (mut kept, mut bytes) = (Vec::new(), 0);
        'batches: for batch in self.batches {
            if !self.form.expands(&batch) {
                bytes += batch.len();
                kept.push(batch);
                continue;
            }
            for piece in batch.expand(offset) {
                let piece = piece?;
                bytes += piece.len();
                if kept.is_empty() || bytes <= self.max_bytes {
                    kept.push(piece);
                }
                if bytes >= self.max_bytes {
                    break 'batches;
                }
            }
        }
        let first_offset = kept.first().map_or(offset, StampedBatch::base_offset);
        let next_offset = kept.last().map_or(offset, StampedBatch::next_offset);
        epochs.retain(|(_, start)| *start < next_offset);
        if let Some((_, start)) = epochs.first_mut() {
            *start = first_offset.max(*start);
        }
        let parts = kept.iter().map(StampedBatch::parts);
        let parts = parts.flat_map(|(header, blob)| [header.clone(), blob.clone()]);
        Ok(ReadBatches {
            pieces: parts.collect(),
            next_offset,
            epochs,
        })
    }
}

/// Looks only at the start of each batch, so that plain batches cost nothing per message.
fn has_packed(mut pieces: &[Bytes]) -> Result<bool, Failure> {
    let mut at = 0;
    while let [piece, later @ ..] = pieces {
        if at >= piece.len() {
            (pieces, at) = (later, at - piece.len());
            continue;
        }
        let mut start = [0; PREFIX_LEN];
        let mut unfilled = &mut start[..];
        for part in std::iter::once(&piece[at..]).chain(later.iter().map(|piece| &piece[..])) {
            // A slice takes what fits, and nothing once it is full.
            if std::io::Write::write(&mut unfilled, part).is_err() || unfilled.is_empty() {
                break;
            }
        }
        let prefix = BatchPrefix::decode_checked(&start).map_err(Failure::internal)?;
        if prefix.is_packed() {
            return Ok(true);
        }
        at += prefix.header().batch_length as usize;
    }
    Ok(false)
}

/// Another replica is tried, as for any corruption.
fn unreadable(error: PackedError) -> Failure {
    let message = format!("a packed batch can't be expanded: {error}");
    Failure::new(Reason::Corrupt, message)
}
