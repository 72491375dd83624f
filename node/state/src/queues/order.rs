//! Key order: what the state checks before it grants a claim, and the exact view from which claims are planned.
//!
//! The state knows only the keys of `kept` messages. A dispatcher reads keys from the log, and claims only the first unfinished message of each. `Done` is
//! final within a generation, so a plan from an old view is still right. What the plan only predicts, the claim lists.

use super::{Claim, ClaimRun, Phase, Queue, QueueChange, Span};
use bytes::{Buf, BufMut, Bytes};
use imprint_raft::planted::Bug;
use prost::encoding::{decode_varint, encode_varint};
use std::ops::Range;

/// By their number.
const PHASES: [Phase; 6] = [
    Phase::Available,
    Phase::Held,
    Phase::Done,
    Phase::Rejected,
    Phase::Exhausted,
    Phase::Waiting,
];
const PHASE_BITS: u32 = 3;

impl Queue {
    /// The spans that overlap `offsets`, each with its first offset among them.
    fn spans_over(&self, offsets: Range<u64>) -> impl Iterator<Item = (u64, &Span)> {
        (self.index_of(offsets.start)..self.spans.len())
            .map(move |at| {
                (
                    self.offsets_at(at).start.max(offsets.start),
                    &self.spans[at],
                )
            })
            .take_while(move |(first, _)| *first < offsets.end)
    }

    pub fn phase_of(&self, offset: u64) -> Phase {
        match self.spans.get(self.index_of(offset)) {
            _ if offset < self.start => Phase::Done,
            span => span.map_or(Phase::Available, |span| span.phase),
        }
    }

    pub fn is_finished(&self, offsets: Range<u64>) -> bool {
        offsets.end <= self.end()
            && (self.spans_over(offsets)).all(|(_, span)| span.phase == Phase::Done)
    }

    /// The first of `offsets` that is held or awaits its dead letter.
    pub fn first_busy(&self, offsets: Range<u64>) -> Option<u64> {
        let first = self.spans_over(offsets).find(|(_, span)| span.is_busy());
        first.map(|(offset, _)| offset)
    }

    /// Whether what a claim's plan relied on is true.
    pub(super) fn admits(&self, claim: &Claim) -> bool {
        if claim.generation != self.generation && !Bug::ClaimIgnoresGeneration.is_planted() {
            return false;
        }
        let mut gaps = claim.runs.iter().filter(|run| !run.has_messages);
        !self.is_ordered
            || Bug::ClaimTrustsPrediction.is_planted()
            || (claim.after.iter()).all(|offset| self.phase_of(*offset) == Phase::Done)
                && gaps.all(|run| self.first_busy(run.from..run.to).is_none())
    }

    /// The part of a claim that takes an ordered queue's first unfinished offset. It adds one span at most, which goes when that
    /// offset is finished.
    pub(super) fn oldest_part(&self, change: &QueueChange) -> Option<QueueChange> {
        let (true, QueueChange::Claim(claim)) = (self.is_ordered, change) else {
            return None;
        };
        let from = self.start;
        let mut runs = claim.runs.iter();
        let run = *runs.find(|run| (run.from..run.to).contains(&from))?;
        let to = if run.has_messages { from + 1 } else { run.to };
        Some(QueueChange::Claim(Claim {
            runs: vec![ClaimRun { from, to, ..run }],
            keys: Vec::from_iter(claim.keys.iter().copied().filter(|(at, _)| *at == from)),
            ..claim.clone()
        }))
    }

    /// A copy without spans, and the spans as varints, without their times.
    pub fn packed(&self) -> (Self, Bytes) {
        let mut packed = Vec::with_capacity(3 * self.spans.len());
        for (offsets, span) in self.ranges() {
            encode_varint(offsets.end - offsets.start, &mut packed);
            let state = u64::from(span.deliveries) << PHASE_BITS | span.phase as u64;
            encode_varint(state, &mut packed);
            if span.phase == Phase::Held {
                packed.put_u64_le(span.holder);
            }
        }
        (self.with_spans(Vec::new()), packed.into())
    }

    /// Reverses [`Queue::packed`]. `None` if the bytes are malformed.
    pub fn unpack(&mut self, mut packed: Bytes) -> Option<()> {
        while packed.has_remaining() {
            let end = self.end().checked_add(decode_varint(&mut packed).ok()?)?;
            let state = decode_varint(&mut packed).ok()?;
            let phase = *PHASES.get((state % (1 << PHASE_BITS)) as usize)?;
            self.spans.push(Span {
                end,
                phase,
                deliveries: u16::try_from(state >> PHASE_BITS).ok()?,
                holder: match phase {
                    Phase::Held => packed.try_get_u64_le().ok()?,
                    _ => 0,
                },
                expires_us: 0,
            });
        }
        Some(())
    }
}
