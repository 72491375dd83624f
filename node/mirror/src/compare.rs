//! Compares a mirror's partition with its source, record by record and without the converter.
//!
//! Compaction runs on both sides, at different times. So a record that only one side has is no difference if the other side compacts,
//! and the record is a tombstone or precedes another of its key on its own side. Until that is found, its key is *pending*.
//!
//! A mirror keeps the records that its source has given up since, or aborted for lack of their marker. It also has erased ones until it
//! follows their erasure.

use crate::{
    config::SourceKind,
    fetched::{Content, Fault, Fetched, MAX_INFLATED_PER_REPLY, inflated_len},
};
use imprint_proto::{
    batch::{PackedError, StampedBatch},
    compaction::{Record, for_each_digest, for_each_record},
    kafka::{FetchedBatch, FetchedLimits, fetched_batches, render, verbatim},
    limits::CEILING_MAX_BATCH_BYTES,
};
use std::{
    collections::{BTreeMap, VecDeque},
    hash::{DefaultHasher, Hasher},
    ops::Range,
};

/// Limit per side. Further keys are left for another pass.
const MAX_PENDING_KEYS: usize = if cfg!(test) { 4 } else { 250_000 };
const MAX_PAGE_RECORDS: usize = 250_000;

#[derive(Clone, Copy, Debug)]
struct RecordDigest {
    offset: u64,
    digest: u64,
    key: Option<u64>,
    is_tombstone: bool,
    /// An erasure at the source covers it.
    is_erased: bool,
}

/// The records of one side up to `next`, as digests.
#[derive(Debug, Default)]
pub struct Page {
    items: VecDeque<RecordDigest>,
    /// The offsets of markers and aborted batches.
    hidden: Vec<Range<u64>>,
    /// The offsets of stand-ins.
    given_up: Vec<Range<u64>>,
    /// The offsets of the transactions that stand-ins abort. Compaction may have removed their records.
    revoked: Vec<Range<u64>>,
    /// By offset, the digests of an Imprint source's aborted records.
    aborted: BTreeMap<u64, u64>,
    pub next: u64,
}

fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

impl Page {
    /// A page without records.
    pub fn until(next: u64) -> Self {
        Self {
            next,
            ..Self::default()
        }
    }

    /// The records from offset `from` on, as a client of the source's kind gets them.
    ///
    /// # Errors
    /// The first batch can't be read.
    pub fn of(
        fetched: &Fetched,
        from: u64,
        kind: SourceKind,
        max_inflated_bytes: u64,
        is_erased: impl Fn(&StampedBatch, &Record<'_>) -> bool,
    ) -> Result<Self, Fault> {
        let limits = FetchedLimits::new(
            CEILING_MAX_BATCH_BYTES,
            max_inflated_bytes.max(CEILING_MAX_BATCH_BYTES),
        );
        let (mut page, mut inflated_bytes) = (Self::until(from), 0);
        for entry in fetched.entries(from, limits) {
            let entry = match entry {
                Err(_) if page.next > from => break,
                entry => entry?,
            };
            let unreadable = |error: PackedError| Fault::new(entry.offsets.start, error);
            page.given_up
                .extend(entry.is_stand_in.then(|| entry.offsets.clone()));
            page.revoked
                .extend(entry.aborts_from.map(|first| first..entry.offsets.start));
            match entry.content {
                Content::Aborted(None) | Content::Marker => page.hidden.push(entry.offsets.clone()),
                Content::Aborted(Some(batch)) => {
                    page.hidden.push(entry.offsets.clone());
                    for_each_digest(&batch, |offset, digest| {
                        _ = page.aborted.insert(offset, digest)
                    })
                    .map_err(unreadable)?;
                    inflated_bytes += inflated_len(&batch);
                }
                Content::Kafka(batch) => inflated_bytes += page.add_kafka(&batch, limits)?,
                Content::Stored(batch) if kind == SourceKind::Imprint => {
                    page.add_stored(&batch, &is_erased).map_err(unreadable)?;
                    inflated_bytes += inflated_len(&batch);
                }
                Content::Stored(batch) => {
                    for rendered in fetched_batches(as_fetched(&batch).map_err(unreadable)?.into())
                    {
                        let rendered = rendered
                            .map_err(|error| Fault::of_kafka(entry.offsets.start, error))?;
                        inflated_bytes += page.add_kafka(&rendered, limits)?;
                    }
                }
            }
            page.next = entry.offsets.end;
            if inflated_bytes >= MAX_INFLATED_PER_REPLY
                || page.items.len() + page.aborted.len() >= MAX_PAGE_RECORDS
            {
                break;
            }
        }
        page.items.retain(|item| item.offset >= from);
        Ok(page)
    }

    fn add_kafka(&mut self, batch: &FetchedBatch, limits: FetchedLimits) -> Result<u64, Fault> {
        let read = batch.for_each_record(limits, |record| {
            self.items.push_back(RecordDigest {
                offset: record.offset,
                digest: record.digest,
                is_erased: false,
                key: record.key.map(hash),
                is_tombstone: record.is_tombstone,
            });
        });
        read.map_err(|error| Fault::of_kafka(batch.offsets().start, error))
    }

    fn add_stored(
        &mut self,
        batch: &StampedBatch,
        is_erased: impl Fn(&StampedBatch, &Record<'_>) -> bool,
    ) -> Result<(), PackedError> {
        let mut digests = VecDeque::new();
        for_each_digest(batch, |_, digest| digests.push_back(digest))?;
        for_each_record(batch, |record| {
            self.items.push_back(RecordDigest {
                offset: record.offset,
                digest: digests.pop_front().unwrap_or_default(),
                is_erased: is_erased(batch, &record),
                key: record.key.map(hash),
                is_tombstone: record.is_tombstone,
            });
        })
    }

    fn hides(&self, offset: u64) -> bool {
        contains(&self.hidden, offset)
    }

    fn has_erased(&self, record: RecordDigest) -> bool {
        record.is_erased && !self.hides(record.offset)
    }

    /// Whether both have records at the same offsets, as far as both go.
    pub fn has_offsets_of(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|page| {
            let offsets = page.items.iter().map(|item| item.offset);
            offsets.take_while(|offset| *offset < self.next.min(other.next))
        });
        own.eq(others)
    }

    /// Whether a give-up has taken this record from the readers of this side.
    fn has_lost(&self, record: RecordDigest) -> bool {
        contains(&self.given_up, record.offset)
            || self.aborted.get(&record.offset) == Some(&record.digest)
    }
}

fn contains(ranges: &[Range<u64>], offset: u64) -> bool {
    let after = ranges.partition_point(|range| range.end <= offset);
    ranges
        .get(after)
        .is_some_and(|range| range.contains(&offset))
}

/// Encodes a stored batch as a Fetch response would.
fn as_fetched(batch: &StampedBatch) -> Result<Vec<u8>, PackedError> {
    if let Some(whole) = verbatim(batch, 0, i16::MAX)? {
        return Ok([&whole.header[..], &whole.records].concat());
    }
    let mut out = Vec::new();
    for piece in batch.expand(0) {
        render(&piece?, 0, &mut out);
    }
    Ok(out)
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Rules {
    pub source_compacts: bool,
    pub mirror_compacts: bool,
    /// Only the history is compared, so it does not matter what the mirror has given up.
    pub excuses_mirror: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct Difference {
    pub offset: u64,
    pub problem: &'static str,
}

const SOURCE: usize = 0;
const MIRROR: usize = 1;
const ONLY_ON: [&str; 2] = [
    "only the source has this record",
    "only the mirror has this record",
];

#[derive(Debug)]
pub struct Comparison {
    rules: Rules,
    next: u64,
    /// Earlier passes have counted the records below this offset.
    counted: u64,
    equal: u64,
    has_kept: bool,
    /// For each side, by key, the offset of a record that the other lacks.
    pending: [BTreeMap<u64, u64>; 2],
    /// The offset of the first record whose key did not fit in `pending`.
    overflow: Option<u64>,
}

impl Comparison {
    pub fn new(from: u64, rules: Rules) -> Self {
        Self {
            rules,
            next: from,
            counted: from,
            equal: 0,
            has_kept: false,
            pending: Default::default(),
            overflow: None,
        }
    }

    /// The next offset to read on both sides.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// The number of records found equal on both sides.
    pub fn equal(&self) -> u64 {
        self.equal
    }

    /// Whether one side has a record that the other has given up or erased.
    pub fn has_kept(&self) -> bool {
        self.has_kept
    }

    /// The first pending record, which is a difference unless a later one of its key turns up.
    pub fn unexplained(&self) -> Option<Difference> {
        let of_side = |side: usize| {
            Some(Difference {
                offset: *self.pending[side].values().min()?,
                problem: ONLY_ON[side],
            })
        };
        [SOURCE, MIRROR]
            .into_iter()
            .filter_map(of_side)
            .min_by_key(|one| one.offset)
    }

    /// The sides are proved equal below this offset.
    pub fn settled(&self) -> u64 {
        let unexplained = self.unexplained().map(|one| one.offset);
        unexplained
            .into_iter()
            .chain(self.overflow)
            .fold(self.next, u64::min)
    }

    /// Skips to the source's log start offset. Returns how many offsets were never compared.
    pub fn expire(&mut self, start: u64) -> u64 {
        self.pending = Default::default();
        (self.overflow, self.next) = (None, self.next.max(start));
        let skipped = start.saturating_sub(self.counted);
        self.counted += skipped;
        skipped
    }

    /// Goes back to the first key that did not fit, if no other is pending. Both sides must then be read anew.
    pub fn rewinds(&mut self) -> bool {
        let overflow = self
            .overflow
            .take_if(|_| self.pending.iter().all(BTreeMap::is_empty));
        overflow.inspect(|offset| self.next = *offset).is_some()
    }

    /// Compares as far as both pages go, but not beyond `end`, and removes those records from them.
    ///
    /// # Errors
    /// The first difference that compaction cannot explain.
    pub fn advance(
        &mut self,
        source: &mut Page,
        mirror: &mut Page,
        end: u64,
    ) -> Result<(), Difference> {
        let until = source.next.min(mirror.next).min(end).max(self.next);
        loop {
            let firsts = [source.items.front(), mirror.items.front()]
                .into_iter()
                .flatten();
            let Some(offset) = firsts
                .map(|item| item.offset)
                .min()
                .filter(|offset| *offset < until)
            else {
                source
                    .revoked
                    .extract_if(.., |it| it.end < until)
                    .for_each(|offsets| self.note_revoked(&offsets));
                (self.next, self.counted) = (until, self.counted.max(until));
                return Ok(());
            };
            let take = |page: &mut Page| page.items.pop_front_if(|item| item.offset == offset);
            match (take(source), take(mirror)) {
                _ if offset < self.next => {}
                (None, Some(kept)) if source.has_lost(kept) => self.note_kept(kept),
                (None, Some(kept)) if source.has_erased(kept) => self.note_kept(kept),
                (Some(kept), None) if self.rules.excuses_mirror && mirror.has_lost(kept) => {
                    self.note_kept(kept)
                }
                (Some(theirs), Some(ours)) if theirs.digest == ours.digest => {
                    self.equal += u64::from(offset >= self.counted);
                    self.supersede(SOURCE, theirs);
                    self.supersede(MIRROR, ours);
                }
                (Some(theirs), None) => self.note_unmatched(
                    SOURCE,
                    theirs,
                    self.rules.mirror_compacts && !mirror.hides(offset),
                )?,
                (None, Some(ours)) => self.note_unmatched(
                    MIRROR,
                    ours,
                    self.rules.source_compacts && !source.hides(offset),
                )?,
                _ => {
                    return Err(Difference {
                        offset,
                        problem: "the records differ",
                    });
                }
            }
        }
    }

    fn note_kept(&mut self, item: RecordDigest) {
        self.has_kept = true;
        self.supersede(SOURCE, item);
        self.supersede(MIRROR, item);
    }

    fn note_revoked(&mut self, offsets: &Range<u64>) {
        let [source, mirror] = &mut self.pending;
        for (key, kept) in mirror.extract_if(.., |_, offset| offsets.contains(offset)) {
            self.has_kept = true;
            if source.get(&key).is_some_and(|older| *older < kept) {
                source.remove(&key);
            }
        }
    }

    fn supersede(&mut self, side: usize, item: RecordDigest) -> bool {
        item.key
            .is_some_and(|key| self.pending[side].remove(&key).is_some())
    }

    fn note_unmatched(
        &mut self,
        side: usize,
        item: RecordDigest,
        may_be_compacted: bool,
    ) -> Result<(), Difference> {
        self.supersede(side, item);
        // The mirror has removed a record for a tombstone that the source may have revoked.
        let has_removed = |key| side == MIRROR && self.pending[SOURCE].contains_key(&key);
        let may_have_expired = item.is_tombstone && !item.key.is_some_and(has_removed);
        match item.key {
            // Kafka's cleaner drops records without a key.
            None if may_be_compacted && side == MIRROR => {}
            Some(_) if may_be_compacted && (may_have_expired || self.overflow.is_some()) => {}
            Some(_) if may_be_compacted && self.pending[side].len() >= MAX_PENDING_KEYS => {
                self.overflow = Some(item.offset)
            }
            Some(key) if may_be_compacted => _ = self.pending[side].insert(key, item.offset),
            _ => {
                return Err(Difference {
                    offset: item.offset,
                    problem: ONLY_ON[side],
                });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: Rules = Rules {
        source_compacts: true,
        mirror_compacts: true,
        excuses_mirror: false,
    };

    /// One character per offset: a letter is a key, a capital its tombstone, `z` an erased key, `.` a gap, `_` a stand-in, `!` one that aborts the
    /// offset before it, and `#` a marker.
    fn page(log: &str, from: u64) -> Page {
        let mut page = Page::until(log.len() as u64);
        for (offset, byte) in (0..).zip(log.bytes()).skip(from as usize) {
            match byte {
                b'.' => {}
                b'_' => page.given_up.push(offset..offset + 1),
                b'!' => page.revoked.push(offset - 1..offset),
                b'#' => page.hidden.push(offset..offset + 1),
                _ => page.items.push_back(RecordDigest {
                    offset,
                    digest: byte.into(),
                    key: Some(byte.to_ascii_lowercase().into()),
                    is_tombstone: byte.is_ascii_uppercase(),
                    is_erased: byte == b'z',
                }),
            }
        }
        page
    }

    /// The equal records, or the offset of the difference.
    fn compare(source: &str, mirror: &str, rules: Rules) -> Result<u64, u64> {
        let mut comparison = Comparison::new(0, rules);
        loop {
            let from = comparison.next();
            let compared =
                comparison.advance(&mut page(source, from), &mut page(mirror, from), u64::MAX);
            compared.map_err(|difference| difference.offset)?;
            if !comparison.rewinds() {
                return comparison
                    .unexplained()
                    .map_or(Ok(comparison.equal()), |difference| Err(difference.offset));
            }
        }
    }

    #[test]
    fn without_compaction_every_record_must_be_on_both_sides() {
        for (source, mirror, result) in [
            ("ab#c", "ab#c", Ok(3)),
            ("a#c", "a.c", Ok(2)),
            ("abc", "axc", Err(1)),
            ("aaa", "a.a", Err(1)),
            (".a", "aa", Err(0)),
            ("a_c", "abc", Ok(2)),
            ("abc", "a_c", Err(1)),
            ("a.c", "azc", Ok(2)),
            ("azc", "a.c", Err(1)),
            ("a#c", "azc", Err(1)),
        ] {
            assert_eq!(
                compare(source, mirror, Rules::default()),
                result,
                "{source} {mirror}"
            );
        }
    }

    #[test]
    fn compaction_explains_only_a_tombstone_or_a_superseded_record() {
        for (source, mirror, result) in [
            ("..ab", "abab", Ok(2)),
            ("a.ab", ".bab", Ok(2)),
            ("..b", "aAb", Ok(1)),
            ("a_b", ".ab", Ok(1)),
            ("a.!b", ".a.b", Ok(1)),
            ("a.!b", ".A.b", Ok(1)),
            ("..!b", "ab.b", Err(0)),
            // The mirror has missed the tombstone.
            ("..b", "a.b", Err(0)),
            (".Ab", "a.b", Err(0)),
            // The mirror has an aborted record.
            ("#a", "aa", Err(0)),
            ("ab", ".b", Err(0)),
        ] {
            assert_eq!(compare(source, mirror, BOTH), result, "{source} {mirror}");
        }
    }

    #[test]
    fn keys_that_do_not_fit_are_checked_in_another_pass() {
        assert_eq!(
            compare("..........abcdefghij", "abcdefghijabcdefghij", BOTH),
            Ok(10)
        );
        assert_eq!(
            compare("..........abcdefghi", "abcdefghijabcdefghi", BOTH),
            Err(9)
        );
    }
}
