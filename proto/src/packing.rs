//! Conversions between plain and packed batches that need both the batch layout and Kafka's records.

use crate::batch::packed::{frames, runs::Runs};
use crate::batch::{AdmittedBatch, Codec, Encoding, PackedError, StampedBatch};
use crate::kafka::{Pieces, highest_time};

impl AdmittedBatch {
    /// Packs a native producer's batch. Returns the batch unchanged if packing makes it no smaller, or if it is not a native producer's.
    #[must_use]
    pub fn compress(self, codec: Codec) -> Self {
        let times = highest_time(self.frames(), self.header().origin_timestamp);
        match self.compressed(codec, times) {
            Some(packed) => packed.packed_from(self),
            None => self,
        }
    }
}

impl StampedBatch {
    /// The batch's messages as plain batches, or *pieces*, from the first piece that ends after `from_offset`. A plain batch is its
    /// own only piece. The pieces depend only on the batch, so they are the same on every replica and client.
    ///
    /// Kafka records are cut into pieces of at most [`DEFAULT_MAX_BATCH_BYTES`](crate::limits::DEFAULT_MAX_BATCH_BYTES), or of
    /// one larger record. Each has the producer header, with its own first sequence.
    ///
    /// After compaction a piece also ends wherever records were removed. So there may be gaps before and between the pieces,
    /// and an empty batch has none.
    pub fn expand(&self, from_offset: u64) -> Expansion {
        let wanted = from_offset < self.next_offset() && self.record_count() > 0;
        Expansion {
            state: wanted.then(|| State::Unread(self.clone())),
            from_offset,
        }
    }
}

/// The iterator that [`StampedBatch::expand`] returns. It decompresses a piece when asked for it, and ends after an error.
pub struct Expansion {
    state: Option<State>,
    from_offset: u64,
}

enum State {
    Unread(StampedBatch),
    Records(Box<Pieces>),
    Frames(Box<Runs>),
}

impl std::fmt::Debug for Expansion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Expansion").finish_non_exhaustive()
    }
}

impl Expansion {
    /// Produces the next piece, and saves `state` unless that piece is the last.
    fn next_piece(&mut self, state: State) -> Result<StampedBatch, PackedError> {
        let piece;
        (piece, self.state) = match state {
            State::Unread(batch) => {
                let Some(packed) = batch.packed()? else {
                    return Ok(batch);
                };
                let state = match (packed.encoding(), packed.plain_checksum()) {
                    (Encoding::Kafka, _) => State::Records(Box::new(Pieces::new(&batch, &packed)?)),
                    (_, Some(_)) => return frames::expand(&batch, &packed),
                    (_, None) => State::Frames(Box::new(Runs::new(&batch, &packed)?)),
                };
                return self.next_piece(state);
            }
            State::Records(mut pieces) => (
                pieces.next_piece()?,
                (!pieces.is_done()).then_some(State::Records(pieces)),
            ),
            State::Frames(mut runs) => (
                runs.next_piece()?,
                (!runs.is_done()).then_some(State::Frames(runs)),
            ),
        };
        Ok(piece)
    }
}

impl Iterator for Expansion {
    type Item = Result<StampedBatch, PackedError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let state = self.state.take()?;
            match self.next_piece(state) {
                Ok(piece) if piece.next_offset() <= self.from_offset => {}
                wanted => return Some(wanted),
            }
        }
    }
}
