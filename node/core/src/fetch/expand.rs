//! Expands packed batches for readers that cannot read them as stored.
//!
//! A packed batch states its plain length. So the reply's limit and the read budget are applied before anything is decompressed.
//!
//! Offsets that compaction removed leave gaps, or become fillers for consumers that refuse gaps. A read with gaps passes over
//! empty batches, because some clients stall or stop at a reply without a record.

use super::{
    Fetch,
    isolation::visible_end,
    poll::{Wanted, failed_read},
    stored::byte_count,
};
use imprint_node_base::{
    failure::{Failure, Reason},
    permits::Permit,
};
use imprint_node_state::backend::Replica;
use imprint_proto::{
    batch::{PackedError, StampedBatch},
    compaction::{filler, filler_length},
    kafka::has_verbatim_records,
    limits::DEFAULT_MAX_BATCH_BYTES,
    v1,
};
use imprint_raft::journal::StampedRead;

/// The form in which a reader gets packed batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Stored,
    /// With gaps for removed offsets.
    Plain,
    /// Plain, with fillers for removed offsets.
    Filled,
    /// As stored if they hold a record batch that this version of Fetch can carry, and otherwise plain. An empty batch is
    /// returned only if no record follows it.
    Kafka {
        fetch_version: i16,
    },
}

impl Form {
    pub(super) fn of(request: &v1::PollRequest) -> Self {
        if request.packed {
            Self::Stored
        } else if request.gaps || request.isolation() == v1::Isolation::Unspecified {
            Self::Plain
        } else {
            Self::Filled
        }
    }

    pub(super) fn expands(self, batch: &StampedBatch) -> bool {
        batch.is_packed()
            && match self {
                Self::Stored => false,
                Self::Plain | Self::Filled => true,
                Self::Kafka { fetch_version } => !has_verbatim_records(batch, fetch_version),
            }
    }

    /// At least the bytes of the fillers for a batch that has this many records.
    fn filler_bytes(self, span: u32, records: u32) -> u64 {
        let removed = u64::from(span - records);
        let gaps = removed.min(records.max(1).into());
        match self {
            Self::Filled if gaps > 0 => filler_length(removed) + (gaps - 1) * filler_length(0),
            _ => 0,
        }
    }
}

impl Fetch {
    /// Turns what was read from `offset` into the wanted form. That may end it earlier.
    pub(super) async fn expand(
        &self,
        replica: &dyn Replica,
        mut offset: u64,
        want: &Wanted,
        (mut read, mut held): (StampedRead, Permit),
    ) -> Result<(StampedRead, Permit), Failure> {
        let mut plan = loop {
            let Some(plan) = Plan::of(&read, want)? else {
                return Ok((read, held));
            };
            if plan.bytes > 0 {
                break plan;
            }
            // Only empty batches were read.
            let below = visible_end(want.isolation, replica, replica.offsets().commit)?;
            if read.next_offset >= below {
                break plan;
            }
            offset = read.next_offset;
            drop((plan, read, held));
            (read, held) = self.read_in_budget(replica, offset..below, want).await?;
        };
        let budget = &self.read_budget;
        let largest_piece = self
            .node
            .batch_sizes()
            .ceiling
            .bytes
            .max(DEFAULT_MAX_BATCH_BYTES);
        let output = plan.bytes.min(want.max_bytes + largest_piece);
        let memory = byte_count(&read.batches) + plan.working_memory + output;
        if let Some(all) = budget.take_for_work(memory) {
            held = all;
        } else {
            // Never wait for the budget while holding a part of it.
            let below = plan
                .batches
                .last()
                .map_or(offset, |last| last.next_offset());
            drop((plan, read, held));
            held = want
                .wait_for_budget(budget.take_for_work_when_free(memory))
                .await?;
            let again = replica.read(offset, below, want.max_bytes).await;
            read = again.map_err(|error| failed_read(error, replica, offset))?;
            plan = match Plan::of(&read, want)? {
                Some(plan) => plan,
                None => {
                    held.settle(byte_count(&read.batches));
                    return Ok((read, held));
                }
            };
        }
        // The permit goes with the work, which continues if the reader leaves.
        let (bytes, epochs) = (plan.bytes, read.epochs);
        let work = move || (plan.run(offset, epochs), held);
        let (read, mut held) = self.node.compute_in_turn(want.reader, bytes, work).await?;
        let (read, filler_bytes) = read.map_err(unreadable)?;
        self.node.metrics().filler_bytes.inc_by(filler_bytes);
        held.settle(byte_count(&read.batches));
        Ok((read, held))
    }
}

/// Whether a read has `min_bytes` in the wanted form, or more than fits the reply.
pub(super) fn is_enough(read: &StampedRead, want: &Wanted) -> Result<bool, Failure> {
    Ok(byte_count(&read.batches) >= want.min_bytes
        || Plan::of(read, want)?.is_some_and(|plan| plan.is_full || plan.bytes >= want.min_bytes))
}

/// The batches of a read that fit the reply. The first that is not passed over always does, at least with one piece.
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
    fn of(read: &StampedRead, want: &Wanted) -> Result<Option<Self>, Failure> {
        let (form, max_bytes) = (want.form, want.max_bytes);
        if form == Form::Stored || !read.batches.iter().any(StampedBatch::is_packed) {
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
        for batch in &read.batches {
            let packed = match form.expands(batch) {
                true => batch.packed().map_err(unreadable)?,
                false => None,
            };
            changes |= packed.is_some();
            let (length, memory) = packed.map_or((batch.len(), 0), |packed| {
                let fillers = form.filler_bytes(batch.span(), packed.records());
                (packed.plain_length() + fillers, packed.working_memory())
            });
            plan.is_full = plan.bytes > 0 && plan.bytes + length > max_bytes;
            if plan.is_full {
                break;
            }
            plan.bytes += length;
            plan.working_memory = plan.working_memory.max(memory);
            plan.batches.push(batch.clone());
        }
        Ok((changes || plan.is_full).then_some(plan))
    }

    /// Starts with the first piece that ends after `offset`. Also returns the bytes of its fillers.
    fn run(self, offset: u64, epochs: Vec<(u64, u64)>) -> Result<(StampedRead, u64), PackedError> {
        let mut reply = Reply {
            form: self.form,
            max_bytes: self.max_bytes,
            batches: Vec::new(),
            bytes: 0,
            filler_bytes: 0,
            next_offset: offset,
        };
        for batch in &self.batches {
            if !reply.add_stored(batch)? {
                break;
            }
        }
        if reply.batches.is_empty() && matches!(self.form, Form::Kafka { .. }) {
            reply.batches.extend(self.batches.last().cloned());
        }
        let filler_bytes = reply.filler_bytes;
        Ok((reply.finish(epochs), filler_bytes))
    }
}

/// Batches in the wanted form. Each method that adds some returns whether there is space for more.
struct Reply {
    form: Form,
    max_bytes: u64,
    batches: Vec<StampedBatch>,
    bytes: u64,
    filler_bytes: u64,
    next_offset: u64,
}

impl Reply {
    fn add_stored(&mut self, stored: &StampedBatch) -> Result<bool, PackedError> {
        if !self.form.expands(stored) {
            return Ok(self.add(stored.clone()));
        }
        // Before anything is decompressed, since a long gap fills many replies.
        if !self.pass_gap(stored, stored.first_record_offset()) {
            return Ok(false);
        }
        for piece in stored.expand(self.next_offset) {
            let piece = piece?;
            if !(self.pass_gap(stored, piece.base_offset()) && self.add(piece)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Moves on to `until`, over offsets that were removed from the span of `stored`.
    fn pass_gap(&mut self, stored: &StampedBatch, until: u64) -> bool {
        while self.form == Form::Filled && self.next_offset < until {
            let before = self.bytes;
            let batch = filler(stored, self.next_offset..until, self.max_bytes - before);
            let has_space = self.add(batch);
            self.filler_bytes += self.bytes - before;
            if !has_space {
                return false;
            }
        }
        self.next_offset = self.next_offset.max(until);
        true
    }

    fn add(&mut self, batch: StampedBatch) -> bool {
        let bytes = self.bytes + batch.len();
        if self.batches.is_empty() || bytes <= self.max_bytes {
            (self.bytes, self.next_offset) = (bytes, batch.next_offset());
            self.batches.push(batch);
        }
        bytes < self.max_bytes
    }

    /// Narrows the epochs of the stored batches to the reply's.
    fn finish(self, mut epochs: Vec<(u64, u64)>) -> StampedRead {
        let end = self.batches.last().map_or(0, StampedBatch::next_offset);
        let first_offset = self.batches.first().map_or(0, StampedBatch::base_offset);
        epochs.retain(|(_, start)| *start < end);
        let begun = epochs.partition_point(|(_, start)| *start <= first_offset);
        epochs.drain(..begun.saturating_sub(1));
        if let Some((_, start)) = epochs.first_mut() {
            *start = first_offset.max(*start);
        }
        StampedRead {
            batches: self.batches,
            next_offset: self.next_offset,
            epochs,
        }
    }
}

/// Another replica is tried, as for any corruption.
pub(crate) fn unreadable(error: PackedError) -> Failure {
    let message = format!("a packed batch can't be expanded: {error}");
    Failure::new(Reason::Corrupt, message)
}
