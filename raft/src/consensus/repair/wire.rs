//! The repair messages: batches by offset, digests of sealed segments, and the leader's snapshot.
//!
//! A reply to [`ReadLogMessage`] is one envelope followed by the batches' bytes, so that the batches are not copied into it.

use std::ops::Range;

use bytes::Bytes;
use imprint_proto::batch::{BatchError, StampedBatch};
use imprint_proto::envelope::{self, EnvelopeError};

use crate::journal::history::{Catalog, ManifestError};
use crate::journal::{LogPos, RepairBatch, SegmentDigest};

imprint_proto::envelope! {
    /// Requests batches, starting with the one that contains `from_offset`. With `word` set, a leader first confirms its
    /// leadership, which proves that nothing past its log end was committed.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct ReadLogMessage: version 2, compat 0 {
        group: u64,
        from_offset: u64,
        max_bytes: u64,
        word: bool,
        /// The sender's timeout in milliseconds. 0 from older senders, which used a fixed one. Older receivers ignore this and
        /// serve expired requests too.
        #[since(1)]
        timeout_ms: u32 = 0,
        /// Also return batches from unverified segments; the sender compares several replicas' replies. Older receivers ignore
        /// this and return none of them. With `max_bytes` 0, the one batch may have term and index 0, if those are unknown.
        #[since(2)]
        unproved: bool = false,
    }
}

imprint_proto::envelope! {
    /// Describes one batch after the reply's envelope: its term, index and length, and its segment's base offset.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct PieceWire: version 0, compat 0 {
        term: u64,
        index: u64,
        bytes: u64,
        segment_base: u64,
    }
}

imprint_proto::envelope! {
    /// The reply to [`ReadLogMessage`]: the replica's offset range and the batches that follow. `leads` is true if the replica
    /// has just confirmed its leadership.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct ReadLogReply: version 2, compat 0 {
        start_offset: u64,
        end_offset: u64,
        leads: bool,
        pieces: Vec<PieceWire>,
        /// For a request at [`START_ONLY`]: the manifest, read after `start_offset`. Empty without history, as from older nodes.
        #[since(1)]
        manifest: Bytes = Bytes::new(),
        /// Whether the requested offset is in one of its segments, trimmed or not. False from older nodes.
        #[since(2)]
        stores_offset: bool = false,
    }
}

imprint_proto::envelope! {
    /// Asks for the digests of a group's sealed segments from one offset on. Also the request for the leader's snapshot.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct DigestsMessage: version 2, compat 0 {
        group: u64,
        from_offset: u64,
        /// The sender's timeout in milliseconds; 0 from older senders.
        #[since(1)]
        timeout_ms: u32 = 0,
        /// Only the segments that begin below this offset are wanted. Older receivers ignore this and send more.
        #[since(2)]
        to_offset: u64 = u64::MAX,
    }
}

imprint_proto::envelope! {
    /// A sealed segment's offset range and the XXH3-64 hash of its file.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct DigestWire: version 0, compat 0 {
        base_offset: u64,
        end_offset: u64,
        xxh3: u64,
    }
}

imprint_proto::envelope! {
    /// The reply to [`DigestsMessage`]: at most [`MAX_DIGESTS`] digests, in offset order.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct DigestsReply: version 1, compat 0 {
        segments: Vec<DigestWire>,
        /// Segments not yet compared with other replicas; the hash is 0 if it has not been computed. Older senders omit this
        /// and list every segment that they have checked in `segments`. Older receivers treat these segments as missing.
        #[since(1)]
        unproved: Vec<DigestWire> = Vec::new(),
    }
}

imprint_proto::envelope! {
    /// Offsets that an operator has given up.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub(crate) struct GapRange: version 0, compat 0 {
        from_offset: u64,
        to_offset: u64,
    }
}

imprint_proto::envelope! {
    /// The content of [`super::gaps::GAPS_FILE`].
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct GapList: version 0, compat 0 {
        gaps: Vec<GapRange>,
    }
}

imprint_proto::envelope! {
    /// Asks what a replica holds in a gap.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct GapMessage: version 0, compat 0 {
        group: u64,
        gap: GapRange,
        /// The offset in it that is compared.
        at: u64,
        timeout_ms: u32,
    }
}

imprint_proto::envelope! {
    /// The reply to [`GapMessage`].
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct GapReply: version 0, compat 0 {
        /// False for stand-ins. `None` if the offset is trimmed or in history.
        has_batches: Option<bool>,
        /// The same holds below this offset.
        until: u64,
        /// The log end, or 0 if the log has damage.
        whole_below: u64,
    }
}

/// A [`ReadLogMessage`] from this offset gets no batches, but tells where the log starts: its offsets and its manifest.
pub(crate) const START_ONLY: u64 = u64::MAX;

pub(crate) const MAX_DIGESTS: usize = 1024;

/// A decoded [`ReadLogReply`] with its validated batches.
#[derive(Debug)]
pub(crate) struct RepairReply {
    pub start_offset: u64,
    pub end_offset: u64,
    pub is_confirmed_leader: bool,
    pub stores_offset: bool,
    pub batches: Vec<RepairBatch>,
    pub manifest: Catalog,
}

/// Why a reply to [`ReadLogMessage`] is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RepairReplyError {
    #[error("the answer can't be decoded: {0}")]
    Envelope(#[from] EnvelopeError),
    #[error("{0}")]
    Manifest(#[from] ManifestError),
    #[error("the answer names {wanted} bytes of batches and carries {found}")]
    Length { wanted: u64, found: usize },
    #[error("the batch of index {index} fails validation: {source}")]
    Batch { index: u64, source: BatchError },
}

/// Encodes a [`ReadLogReply`] and its batches as parts, without copying the batches.
pub(crate) fn encode_repair_reply(
    offsets: Range<u64>,
    leads: bool,
    stores_offset: bool,
    pieces: &[RepairBatch],
    manifest: Option<&Catalog>,
) -> Vec<Bytes> {
    let head = ReadLogReply {
        start_offset: offsets.start,
        end_offset: offsets.end,
        leads,
        stores_offset,
        pieces: pieces.iter().map(PieceWire::from).collect(),
        manifest: manifest.map(Catalog::encode).unwrap_or_default(),
    };
    let mut parts = Vec::with_capacity(1 + pieces.len() * 2);
    parts.push(envelope::encode(&head));
    for piece in pieces {
        let (header, blob) = piece.batch.parts();
        parts.extend([header.clone(), blob.clone()]);
    }
    parts
}

/// Decodes a [`ReadLogReply`] and validates every batch after it.
pub(crate) fn decode_repair_reply(
    group: u64,
    reply: Bytes,
) -> Result<RepairReply, RepairReplyError> {
    let (head, mut rest): (ReadLogReply, Bytes) = envelope::decode_prefix(reply)?;
    let wanted = head
        .pieces
        .iter()
        .fold(0u64, |sum, piece| sum.saturating_add(piece.bytes));
    if wanted != rest.len() as u64 {
        return Err(RepairReplyError::Length {
            wanted,
            found: rest.len(),
        });
    }
    let mut pieces = Vec::with_capacity(head.pieces.len());
    for wire in head.pieces {
        // The lengths were checked to add up to `rest.len()`, so each one fits.
        let len = usize::try_from(wire.bytes)
            .unwrap_or(usize::MAX)
            .min(rest.len());
        let bytes = rest.split_to(len);
        let index = wire.index;
        let batch = StampedBatch::verify(bytes, group)
            .map_err(|source| RepairReplyError::Batch { index, source })?;
        pieces.push(RepairBatch {
            pos: LogPos {
                term: wire.term,
                index,
            },
            segment_base: wire.segment_base,
            batch,
        });
    }
    Ok(RepairReply {
        start_offset: head.start_offset,
        end_offset: head.end_offset,
        is_confirmed_leader: head.leads,
        stores_offset: head.stores_offset,
        batches: pieces,
        manifest: Catalog::decode(head.manifest)?,
    })
}

impl From<&RepairBatch> for PieceWire {
    fn from(piece: &RepairBatch) -> Self {
        PieceWire {
            term: piece.pos.term,
            index: piece.pos.index,
            bytes: piece.batch.len(),
            segment_base: piece.segment_base,
        }
    }
}

impl From<&SegmentDigest> for DigestWire {
    fn from(digest: &SegmentDigest) -> Self {
        DigestWire {
            base_offset: digest.base_offset,
            end_offset: digest.end_offset,
            xxh3: digest.xxh3,
        }
    }
}
