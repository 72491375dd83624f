//! A verified reply whose packed batches are not all expanded yet.
//!
//! A reply's size says little about its expansion. So it is passed on in parts, each expanded only when it is next.

use super::{ConsumeError, Fetched};
use imprint_proto::batch::{BatchError, PackedError, StampedBatch};
use imprint_proto::packing::Expansion;
use std::collections::VecDeque;
use std::sync::Arc;

pub(super) struct Backlog {
    /// The reply without its batches. Its requested range begins where the next part does.
    reply: Fetched,
    stored: VecDeque<StampedBatch>,
    /// The remaining pieces of the first stored batch.
    expansion: Option<Expansion>,
}

impl Backlog {
    pub fn new(mut reply: Fetched) -> Backlog {
        Backlog {
            stored: std::mem::take(&mut reply.batches).into(),
            expansion: None,
            reply,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.stored.is_empty()
    }

    /// The first offset of the next part.
    pub fn position(&self) -> u64 {
        self.reply.requested_range.start
    }

    /// The error for a packed batch that can't be expanded although the server was asked for plain ones. As a plain batch,
    /// its frame has the wrong `offset_delta`.
    pub fn damage(&self) -> ConsumeError {
        let found = self.stored.front().map_or(0, |batch| batch.span() - 1);
        ConsumeError::Damaged {
            partition: self.reply.partition,
            offset: self.position(),
            server: format!("node {}", self.reply.served_by),
            error: Arc::new(BatchError::OffsetDelta { index: 0, found }),
        }
    }

    /// The next part, all plain. It ends before a packed batch that would take it above `max_bytes`, unless that batch is its
    /// first, and inside a batch where one more piece of the same size would.
    pub fn next_part(&mut self, max_bytes: u64) -> Result<Fetched, PackedError> {
        let from = self.position();
        let (mut batches, mut bytes, mut cut_at) = (Vec::new(), 0, None);
        while let Some(stored) = self.stored.front() {
            let begins = self.expansion.is_none() && stored.is_packed();
            if begins && bytes > 0 && bytes + stored.plain_length() > max_bytes {
                cut_at = Some(stored.base_offset());
                break;
            }
            let expansion = self.expansion.get_or_insert_with(|| stored.expand(from));
            let piece = expansion.next().transpose()?;
            let (end, length) = piece.as_ref().map_or((stored.next_offset(), 0), |piece| {
                (piece.next_offset(), piece.len())
            });
            bytes += length;
            batches.extend(piece);
            if end == stored.next_offset() {
                self.expansion = None;
                self.stored.pop_front();
            } else if bytes + length > max_bytes {
                cut_at = Some(end);
                break;
            }
        }
        let mut part = Fetched {
            batches,
            ..self.reply.clone()
        };
        if let Some(cut_at) = cut_at {
            part.next_offset = cut_at;
            part.epochs.retain(|epoch| epoch.start_offset < cut_at);
            self.skip_to(cut_at);
        }
        Ok(part)
    }

    fn skip_to(&mut self, offset: u64) {
        self.reply.requested_range.start = offset;
        let epochs = &mut self.reply.epochs;
        let begun = epochs.partition_point(|epoch| epoch.start_offset <= offset);
        epochs.drain(..begun.saturating_sub(1));
        if let Some(first) = epochs.first_mut() {
            first.start_offset = first.start_offset.max(offset);
        }
    }
}
