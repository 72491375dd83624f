//! Conversions between plain and packed batches that need both the batch layout and Kafka's records.

use crate::batch::packed::frames;
use crate::batch::{AdmittedBatch, Codec, Encoding, PackedError, StampedBatch};
use crate::kafka::{Pieces, highest_time};

impl AdmittedBatch {
    /// Packs a native producer's batch. Returns it unchanged if that makes it no smaller, or if it is any other batch.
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
    /// The batch's messages as plain batches, or *pieces*, from the piece that holds `from_offset`. A plain batch is its own only
    /// piece. The pieces depend on nothing but the batch, so they are the same on every replica and client.
    ///
    /// Kafka records are cut into pieces of at most [`DEFAULT_MAX_BATCH_BYTES`](crate::limits::DEFAULT_MAX_BATCH_BYTES), or of
    /// one larger record. Each has the producer header, with its own first sequence.
    pub fn expand(&self, from_offset: u64) -> Expansion {
        let wanted = from_offset < self.next_offset();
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
}

impl std::fmt::Debug for Expansion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Expansion").finish_non_exhaustive()
    }
}

impl Expansion {
    fn next_piece(&mut self, state: State) -> Result<StampedBatch, PackedError> {
        let mut pieces = match state {
            State::Records(pieces) => pieces,
            State::Unread(batch) => {
                let Some(packed) = batch.packed()? else {
                    return Ok(batch);
                };
                match packed.encoding() {
                    Encoding::Frames => return frames::expand(&batch, &packed),
                    Encoding::Kafka => Box::new(Pieces::new(&batch, &packed)?),
                }
            }
        };
        let mut piece = pieces.next_piece()?;
        while piece.next_offset() <= self.from_offset {
            drop(piece);
            piece = pieces.next_piece()?;
        }
        self.state = (!pieces.is_done()).then_some(State::Records(pieces));
        Ok(piece)
    }
}

impl Iterator for Expansion {
    type Item = Result<StampedBatch, PackedError>;

    fn next(&mut self) -> Option<Self::Item> {
        let state = self.state.take()?;
        Some(self.next_piece(state))
    }
}
