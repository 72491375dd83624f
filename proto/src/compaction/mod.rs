//! Compaction of batches: listing their records, rewriting them to the surviving records, and filling in removed offsets.
//!
//! Spans still tile the log after compaction. A rewritten batch ends at its last survivor, and removed offsets join the `skip`
//! of the next one. Where no rewritten batch follows, an *empty batch* spans them.
//!
//! ```text
//! before   [0 1 2 3][4 5][6 7 8][9]
//! after    [. 1 . 3][. . . 7][. .]
//! ```
//!
//! Nothing here decides which records survive, or knows which transactions were aborted.

mod filler;
mod records;
mod rewrite;

pub use crate::batch::packed::empty_batches;
pub use crate::batch::packed::{bare_batch_like, empty_batch_like};
pub use filler::{filler, filler_length, is_filler};
pub use records::{Record, for_each_digest, for_each_record};
pub use rewrite::Rewriter;
