//! Decides how the transactions ended whose markers were, or may have been, in a gap. Does no I/O.
//!
//! Every reader takes outcomes from markers. So they are decided once, here, and the gap gets a marker for each.
//!
//! A producer's intact batches between two gaps are a [`Piece`]: they belong to one transaction. A piece that no intact marker covers
//! has these witnesses:
//!
//! | question | recorded by |
//! |---|---|
//! | Has it ended? | a later marker's first offset or last stable offset; an index; a saved producer table; a later epoch; the coordinator |
//! | Was it aborted? | the index of a segment or history file, which has every abort; the saved table, which has the last; the coordinator |
//!
//! Without a record of its outcome it is aborted, and its gap is *in doubt*. A gap has room for as many markers as it has lost. If more
//! transactions may have ended there, the others stay open, and the leader aborts all that are open across a gap in doubt.

use std::collections::BTreeMap;
use std::ops::Range;

use imprint_proto::batch::{Marker, StampedBatch};

use crate::journal::AbortedRange;
use crate::planted::Bug;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkerOutcome {
    Committed,
    Aborted,
    /// Nothing has recorded the outcome, so it is aborted.
    Unknown,
}

/// A transaction with intact batches, and no intact marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostMarker {
    pub producer_id: u64,
    /// The outcome holds for all of the producer's messages in these offsets.
    pub offsets: Range<u64>,
    pub outcome: MarkerOutcome,
    /// `None` if the gap has no room for it.
    pub(crate) stand_in: Option<Marker>,
}

/// A producer's transactional batches with no marker and no gap between them.
#[derive(Debug, Clone, Copy)]
pub struct Piece {
    pub producer_id: u64,
    pub epoch: u16,
    /// The number of the producer's last marker before it; 0 if none was read.
    pub after_number: u64,
    /// No other marker of the producer can have been lost since.
    pub is_next: bool,
    first_offset: u64,
    /// Its transaction was open up to here.
    last_offset: u64,
    /// The last stable offset when it began. No later one is lower.
    stable_offset: u64,
    /// Its marker was below this offset.
    ended_by: Option<u64>,
    /// The first intact marker that shows that. A search for aborted transactions ends there.
    passed_at: Option<u64>,
}

/// What a coordinator has recorded about the transaction of a [`Piece`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decision {
    pub committed: bool,
    /// All its markers were written.
    pub is_complete: bool,
}

pub type Coordinator<'a> = &'a dyn Fn(&Piece) -> Option<Decision>;

/// What is known of a gap's markers, and then what was decided.
#[derive(Debug, Clone, Default)]
pub(crate) struct Hole {
    pub offsets: Range<u64>,
    /// The most markers that it can have held.
    pub held: u64,
    /// The most that it can take.
    pub slots: u64,
    /// Where it may have held an abort that is not [recorded](Ledger::record_abort).
    pub unrecorded: Range<u64>,
    /// Aborts come first: a search for them ends where a saved producer table has its last.
    pub markers: Vec<LostMarker>,
    /// A marker may contradict the saved producer tables, or is missing.
    pub is_in_doubt: bool,
}

/// What held at an offset.
#[derive(Debug)]
pub(crate) enum Fact {
    /// The last stable offset.
    Stable(u64),
    /// By producer, the first offset of each open transaction.
    Open(BTreeMap<u64, u64>),
    /// The batch before is a commit, perhaps of batches from `first_offset` on that could not be read.
    Commit { producer_id: u64, first_offset: u64 },
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the transaction of producer {producer_id} from offset {first_offset} has lost its marker, and the gaps have no room for another. Fill a range with --from, or give up on another replica"
)]
pub(crate) struct NoRoom {
    producer_id: u64,
    first_offset: u64,
}

/// Follows a log's transactions through its intact batches.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// In order.
    pub holes: Vec<Hole>,
    /// Nobody reads below this offset.
    pub log_start: u64,
    /// Every transaction with a batch below this offset has ended, and is recorded if it was aborted.
    pub decided_below: u64,
    facts: BTreeMap<u64, Vec<Fact>>,
    aborts: BTreeMap<u64, AbortedRange>,
    /// By producer, its pieces since its last marker.
    open: BTreeMap<u64, Vec<Piece>>,
    /// Pieces before a later transaction of their producer that has ended.
    passed: Vec<Vec<Piece>>,
    /// By producer, the offset and number of its last marker.
    last_markers: BTreeMap<u64, (u64, u64)>,
    stable_offset: u64,
    next_offset: u64,
    /// Markers below this offset may be missing.
    whole_from: u64,
}

/// A piece that needs a marker, or may need one.
#[derive(Debug)]
struct Claim {
    piece: Piece,
    /// The holes in which it may have ended.
    window: Vec<usize>,
    /// It did end in one of them.
    is_certain: bool,
    committed: Option<bool>,
    /// The hole that has room for its marker.
    place: Option<usize>,
    /// The next claim is the producer's next piece.
    has_next: bool,
    /// No later marker of its producer follows.
    stays_open: bool,
}

fn lower(bound: &mut Option<u64>, offset: u64) {
    *bound = Some(bound.map_or(offset, |known| known.min(offset)));
}

impl Ledger {
    pub fn new(holes: Vec<Hole>) -> Self {
        Self {
            holes,
            ..Self::default()
        }
    }

    /// Ignores a fact from before the batches that were added: it says nothing about them.
    pub fn record(&mut self, offset: u64, fact: Fact) {
        if offset >= self.next_offset {
            self.facts.entry(offset).or_default().push(fact);
        }
    }

    pub fn record_abort(&mut self, abort: AbortedRange) {
        if abort.marker_offset >= self.next_offset {
            self.aborts.insert(abort.marker_offset, abort);
        }
    }

    /// Takes the next intact batch.
    pub fn add(&mut self, batch: &StampedBatch) {
        let offset = batch.base_offset();
        if offset < self.next_offset {
            return;
        }
        self.advance(offset);
        if batch.is_stand_in() || batch.record_count() < batch.span() {
            self.whole_from = batch.next_offset();
        } else if offset > self.next_offset {
            self.whole_from = offset;
        }
        self.next_offset = batch.next_offset();
        match (batch.marker(), batch.producer()) {
            (Some(marker), _) => self.add_marker(&marker, offset, batch.is_stand_in()),
            (None, Some(producer)) if batch.is_transactional() => {
                self.add_data(producer.producer_id, producer.epoch, offset);
            }
            _ => {}
        }
    }

    /// Whether later batches can tell nothing more.
    pub fn is_settled(&self) -> bool {
        let end = self.holes.last().map_or(0, |last| last.offsets.end);
        let is_settled = |piece: &Piece| piece.first_offset >= end || piece.passed_at.is_some();
        self.next_offset >= end && self.open.values().flatten().all(is_settled)
    }

    /// The holes that may have held a marker between these offsets. A saved producer table can put either within a hole.
    fn holes_between(&self, after: u64, before: u64) -> impl Iterator<Item = usize> {
        let first = self.holes.partition_point(|it| it.offsets.end <= after + 1);
        let between =
            (first..self.holes.len()).take_while(move |at| self.holes[*at].offsets.start < before);
        between.filter(|at| self.holes[*at].held > 0)
    }

    fn hole_at(&mut self, offset: u64) -> Option<&mut Hole> {
        self.holes
            .iter_mut()
            .find(|it| it.offsets.contains(&offset))
    }

    fn add_data(&mut self, producer_id: u64, epoch: u16, offset: u64) {
        let last = self.open.get(&producer_id).and_then(|pieces| pieces.last());
        let continues = last.is_some_and(|last| {
            self.holes_between(last.last_offset, offset)
                .next()
                .is_none()
        });
        let (marker_offset, after_number) = self
            .last_markers
            .get(&producer_id)
            .copied()
            .unwrap_or_default();
        let pieces = self.open.entry(producer_id).or_default();
        if let Some(last) = pieces.last_mut().filter(|_| continues) {
            last.last_offset = offset;
            return;
        }
        for earlier in pieces.iter_mut().filter(|it| it.epoch != epoch) {
            lower(&mut earlier.ended_by, offset);
        }
        pieces.push(Piece {
            producer_id,
            epoch,
            after_number,
            is_next: self.whole_from <= marker_offset,
            first_offset: offset,
            last_offset: offset,
            stable_offset: self.stable_offset.min(offset),
            ended_by: None,
            passed_at: None,
        });
    }

    fn add_marker(&mut self, marker: &Marker, offset: u64, is_stand_in: bool) {
        self.last_markers
            .insert(marker.producer_id, (offset, marker.number));
        self.end(marker.producer_id, marker.first_offset, offset);
        self.stable_offset = self.stable_offset.max(marker.stable_offset);
        if self
            .holes
            .first()
            .is_none_or(|first| offset < first.offsets.start)
        {
            return;
        }
        for pieces in self.open.values_mut() {
            for piece in pieces
                .iter_mut()
                .filter(|it| it.first_offset < marker.stable_offset)
            {
                lower(&mut piece.ended_by, offset);
                lower(&mut piece.passed_at, offset);
            }
            // A stand-in's last stable offset is only a lower bound.
            if !is_stand_in
                && pieces
                    .iter()
                    .any(|it| it.first_offset == marker.stable_offset)
            {
                keep_open(pieces, marker.stable_offset, offset);
            }
        }
    }

    /// Ends the producer's transaction that began at `first_offset`, and returns its first piece.
    fn end(&mut self, producer_id: u64, first_offset: u64, marker_offset: u64) -> Option<Piece> {
        let mut pieces = self.open.remove(&producer_id)?;
        let own = pieces.split_off(pieces.partition_point(|it| it.last_offset < first_offset));
        for earlier in &mut pieces {
            lower(&mut earlier.ended_by, first_offset);
            lower(&mut earlier.passed_at, marker_offset);
        }
        self.passed.extend((!pieces.is_empty()).then_some(pieces));
        own.first().copied()
    }

    /// Applies what was recorded up to `offset`, in order.
    fn advance(&mut self, offset: u64) {
        loop {
            let next_fact = self.facts.first_entry().filter(|it| *it.key() <= offset);
            let until = next_fact.as_ref().map_or(offset, |it| *it.key());
            let facts = next_fact.map(|it| it.remove());
            while let Some(abort) = self.aborts.first_entry().filter(|it| *it.key() < until) {
                let abort = abort.remove();
                self.apply_abort(abort);
            }
            let Some(facts) = facts else { return };
            facts.into_iter().for_each(|fact| self.apply(until, fact));
        }
    }

    fn apply_abort(&mut self, abort: AbortedRange) {
        let AbortedRange {
            producer_id,
            first_offset,
            marker_offset,
        } = abort;
        if marker_offset < self.next_offset {
            return;
        }
        let piece = self.end(producer_id, first_offset, marker_offset);
        let (_, number) = self
            .last_markers
            .get(&producer_id)
            .copied()
            .unwrap_or_default();
        let Some(hole) = self
            .hole_at(marker_offset)
            .filter(|hole| first_offset < hole.offsets.start)
        else {
            return;
        };
        let mut marker = Marker::abort(producer_id, piece.map_or(0, |it| it.epoch), number);
        (marker.first_offset, marker.stable_offset) = (
            first_offset,
            piece.map_or(0, |it| it.stable_offset.min(first_offset)),
        );
        hole.add(marker, MarkerOutcome::Aborted);
    }

    fn apply(&mut self, offset: u64, fact: Fact) {
        match fact {
            Fact::Stable(stable) => {
                for piece in self
                    .open
                    .values_mut()
                    .flatten()
                    .filter(|it| it.first_offset < stable)
                {
                    lower(&mut piece.ended_by, offset);
                }
            }
            Fact::Open(open) => {
                for (producer_id, pieces) in &mut self.open {
                    let first = open.get(producer_id).copied().unwrap_or(offset);
                    for piece in pieces.iter_mut().filter(|it| it.last_offset < first) {
                        lower(&mut piece.ended_by, first);
                    }
                    keep_open(pieces, first, offset - 1);
                }
            }
            Fact::Commit {
                producer_id,
                first_offset,
            } if !self.open.contains_key(&producer_id) => {
                let is_unmarked = |hole: &&mut Hole| {
                    let mut markers = hole.markers.iter();
                    hole.unrecorded.is_empty()
                        && hole.has_room()
                        && markers.all(|it| it.producer_id != producer_id)
                };
                if let Some(hole) = self.hole_at(offset - 1).filter(is_unmarked) {
                    let mut marker = Marker::abort(producer_id, 0, 0);
                    (marker.committed, marker.first_offset) = (true, first_offset);
                    hole.add(marker, MarkerOutcome::Committed);
                }
            }
            Fact::Commit { .. } => {}
        }
    }

    /// Gives the holes their markers. Returns how many of them must be given up together with the first `given_up`: the others may yet
    /// be filled, and then have their own.
    pub fn decide(
        &mut self,
        coordinator: Coordinator<'_>,
        given_up: usize,
    ) -> Result<usize, NoRoom> {
        self.advance(u64::MAX);
        if let Some(full) = self
            .holes
            .iter()
            .find(|it| it.markers.len() as u64 > it.slots)
        {
            let (producer_id, first_offset) =
                (full.markers[0].producer_id, full.markers[0].offsets.start);
            return Err(NoRoom {
                producer_id,
                first_offset,
            });
        }
        let mut claims = Vec::new();
        let passed = self.passed.iter().map(|pieces| (pieces, false));
        for (pieces, stays_open) in passed.chain(self.open.values().map(|pieces| (pieces, true))) {
            for (at, piece) in pieces.iter().enumerate() {
                claims.push(self.claim(*piece, pieces.get(at + 1), stays_open, coordinator));
            }
        }
        self.place(&mut claims);
        let (mut earlier, mut open, mut spans) = (None, Vec::new(), Vec::new());
        for mut claim in claims {
            claim.absorb(earlier.take());
            if claim.place.is_none() && claim.has_next {
                earlier = Some(claim);
                continue;
            }
            let last = self.settle(&claim)?;
            spans.extend(claim.window.first().copied().zip(last));
            open.extend((claim.place.is_none() && claim.stays_open).then_some(claim.piece));
        }
        spans.sort_unstable();
        let extend = |count: usize, (first, last): (usize, usize)| {
            if first < count {
                count.max(last + 1)
            } else {
                count
            }
        };
        let given_up = spans
            .into_iter()
            .fold(given_up.min(self.holes.len()), extend);
        if let Some(hole) = self.holes[..given_up].iter_mut().rfind(|it| it.is_in_doubt) {
            open.retain(|piece| piece.first_offset < hole.offsets.start);
            hole.markers.extend(open.iter().map(|piece| LostMarker {
                producer_id: piece.producer_id,
                offsets: piece.first_offset..self.next_offset.max(hole.offsets.end),
                outcome: MarkerOutcome::Unknown,
                stand_in: None,
            }));
        }
        for hole in &mut self.holes {
            hole.markers
                .sort_by_key(|it| it.outcome == MarkerOutcome::Committed);
        }
        Ok(given_up)
    }

    fn claim(
        &self,
        mut piece: Piece,
        next: Option<&Piece>,
        stays_open: bool,
        coordinator: Coordinator<'_>,
    ) -> Claim {
        let holes_before =
            |end: Option<u64>| self.holes_between(piece.last_offset, end.unwrap_or(u64::MAX));
        let may_be_aborted = |at: usize| {
            let unrecorded = &self.holes[at].unrecorded;
            !unrecorded.is_empty() && Some(unrecorded.start) < piece.ended_by
        };
        let is_trimmed = piece.last_offset < self.log_start;
        let is_decided = piece.first_offset < self.decided_below;
        let is_commit =
            piece.ended_by.is_some() && !holes_before(piece.ended_by).any(may_be_aborted);
        let decision = match is_trimmed || is_decided || is_commit {
            true => Some(Decision {
                committed: true,
                is_complete: true,
            }),
            false => holes_before(piece.ended_by)
                .next()
                .and_then(|_| coordinator(&piece)),
        };
        let possible = Vec::from_iter(holes_before(piece.ended_by));
        if decision.is_some_and(|it| it.is_complete) {
            lower(&mut piece.ended_by, u64::MAX);
        }
        let before_next =
            |at: &usize| next.is_none_or(|next| self.holes[*at].offsets.start < next.first_offset);
        Claim {
            window: possible.iter().copied().filter(before_next).collect(),
            is_certain: piece.ended_by.is_some() && !is_trimmed && possible.iter().all(before_next),
            committed: decision.map(|it| it.committed),
            place: None,
            has_next: next.is_some(),
            stays_open,
            piece,
        }
    }

    /// Finds room for the claims: first for the certain ones, by their last chance, and then for those with an outcome.
    fn place(&self, claims: &mut [Claim]) {
        let left_of = |count: fn(&Hole) -> u64| {
            Vec::from_iter(
                self.holes
                    .iter()
                    .map(|it| count(it).saturating_sub(it.markers.len() as u64)),
            )
        };
        let (mut unexplained, mut free) = (left_of(|it| it.held), left_of(|it| it.slots));
        for claim in claims
            .iter()
            .filter(|it| it.is_certain && it.window.len() == 1)
        {
            unexplained[claim.window[0]] = unexplained[claim.window[0]].saturating_sub(1);
        }
        let mut order = Vec::from_iter(claims);
        order.sort_by_key(|it| {
            (
                !it.is_certain,
                !it.is_certain && it.committed.is_none(),
                it.window.last().copied(),
            )
        });
        for claim in order {
            if !claim.is_certain {
                claim.window.retain(|at| unexplained[*at] > 0);
            }
            let is_left_open = !claim.is_certain && Bug::GapLeavesTransactionOpen.is_planted();
            claim.place = claim
                .window
                .iter()
                .copied()
                .find(|at| free[*at] > 0 && !is_left_open);
            claim.place.inspect(|at| free[*at] -= 1);
        }
    }

    /// Adds the claim's marker, or casts doubt if it has no room. Returns the hole that does either.
    fn settle(&mut self, claim: &Claim) -> Result<Option<usize>, NoRoom> {
        let Piece {
            producer_id,
            first_offset,
            ..
        } = claim.piece;
        let is_needless = claim.place.is_none() && claim.piece.last_offset < self.log_start;
        let Some(at) = claim
            .place
            .or(claim.window.last().copied())
            .filter(|_| !is_needless)
        else {
            return Ok(None);
        };
        let hole = &mut self.holes[at];
        let marker_offset = claim.place.map_or(u64::MAX, |_| hole.offsets.start);
        if claim
            .piece
            .passed_at
            .is_some_and(|passed| passed < marker_offset)
        {
            return Err(NoRoom {
                producer_id,
                first_offset,
            });
        }
        let is_in_its_place = claim.is_certain && claim.window.len() == 1;
        hole.is_in_doubt |= !Bug::GapLeavesTransactionOpen.is_planted()
            && (claim.place.is_none()
                || claim
                    .committed
                    .is_none_or(|committed| !committed && !is_in_its_place));
        let is_omitted = claim.committed == Some(true) && Bug::GapOmitsCommit.is_planted();
        if claim.place.is_some() && !is_omitted {
            // With the number before it, so that no later marker passes for a repeat.
            let mut marker =
                Marker::abort(producer_id, claim.piece.epoch, claim.piece.after_number);
            marker.committed =
                claim.committed == Some(true) && !Bug::GapAbortsRecordedCommit.is_planted();
            (marker.first_offset, marker.stable_offset) = (first_offset, claim.piece.stable_offset);
            let outcome = match claim.committed {
                Some(true) => MarkerOutcome::Committed,
                Some(false) => MarkerOutcome::Aborted,
                None => MarkerOutcome::Unknown,
            };
            hole.add(marker, outcome);
        }
        Ok(Some(at))
    }
}

/// Joins the pieces of the transaction that began at `first_offset`, and was still open at `offset`.
fn keep_open(pieces: &mut Vec<Piece>, first_offset: u64, offset: u64) {
    let first = pieces.partition_point(|it| it.last_offset < first_offset);
    pieces.truncate(first + 1);
    if let Some(piece) = pieces.get_mut(first) {
        piece.last_offset = offset;
    }
}

impl Hole {
    fn has_room(&self) -> bool {
        (self.markers.len() as u64) < self.slots
    }

    fn add(&mut self, marker: Marker, outcome: MarkerOutcome) {
        self.markers.push(LostMarker {
            producer_id: marker.producer_id,
            offsets: marker.first_offset..self.offsets.start,
            outcome,
            stand_in: Some(marker),
        });
    }
}

impl Claim {
    /// The marker of this piece also ends the one before, which has found no room.
    fn absorb(&mut self, earlier: Option<Claim>) {
        let Some(earlier) = earlier else { return };
        self.committed = match earlier.window.is_empty() {
            true => self.committed.or(earlier.committed),
            false => self
                .committed
                .filter(|_| self.committed == earlier.committed),
        };
        self.window.splice(..0, earlier.window);
        (self.piece.first_offset, self.piece.stable_offset) =
            (earlier.piece.first_offset, earlier.piece.stable_offset);
        self.piece.passed_at = earlier.piece.passed_at.or(self.piece.passed_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offsets 4..8 are lost, after producer 7 wrote offset 2. Its table was saved at `saved_at`.
    fn lost_markers(saved_at: u64, open: &[(u64, u64)]) -> Vec<(Range<u64>, MarkerOutcome)> {
        let hole = Hole {
            offsets: 4..8,
            held: 1,
            slots: 1,
            unrecorded: 4..8,
            ..Hole::default()
        };
        let mut ledger = Ledger::new(vec![hole]);
        ledger.add_data(7, 0, 2);
        ledger.next_offset = 3;
        ledger.record(saved_at, Fact::Open(open.iter().copied().collect()));
        ledger.decide(&|_| None, 1).unwrap();
        let markers = ledger.holes[0].markers.iter();
        markers.map(|it| (it.offsets.clone(), it.outcome)).collect()
    }

    #[test]
    fn a_table_that_was_saved_within_a_gap_leaves_room_for_a_marker_after_it() {
        assert_eq!(lost_markers(6, &[(7, 2)]), [(2..4, MarkerOutcome::Unknown)]);
    }

    #[test]
    fn a_table_from_before_the_history_files_decides_nothing() {
        assert_eq!(lost_markers(0, &[]), [(2..4, MarkerOutcome::Unknown)]);
    }
}
