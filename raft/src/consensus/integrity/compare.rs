//! Compares sealed segments between replicas: a segment with valid checksums can still be a stale or foreign copy.
//!
//! | local segment | other replicas | result |
//! |---|---|---|
//! | has a digest | all, or a majority of replicas, match | nothing |
//! | | a majority agrees on different bytes | marked as damaged and fetched |
//! | has no digest | those with a digest match | its digest is written |
//! | | those with a digest agree on different bytes | marked as damaged and fetched |
//! | | none has a digest; a majority has answered and checked | the most common copy wins |
//!
//! Replicas without a digest therefore never outvote one that has it. An undecided segment is not served to other
//! replicas: see [`crate::journal`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::check_unless_stuck;
use crate::consensus::group::Group;
use crate::consensus::groups::Groups;
use crate::consensus::repair::RepairSources;
use crate::disk::offloaded;
use crate::journal::{CheckError, SegmentDigest};

/// The interval between rounds that compare unverified and disputed segments.
const COMPARE_INTERVAL: Duration = Duration::from_secs(2);
const DISPUTE_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The most segments in one comparison, and the most disputed segments that a replica tracks.
const MAX_SEGMENTS_PER_COMPARISON: usize = 256;

/// The hashes that other replicas report for one segment.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct PeerHashes {
    /// From replicas that have a saved digest.
    verified: Vec<u64>,
    /// From replicas without a saved digest. 0 if the replica has not hashed the segment yet.
    unverified: Vec<u64>,
}

impl Groups {
    /// Verifies new gaps, and segments without a digest, against the other replicas. Runs until the node stops; spawn it once.
    pub async fn prove(self: Arc<Self>) {
        let segments = async {
            loop {
                tokio::time::sleep(COMPARE_INTERVAL).await;
                self.verify_segments().await;
            }
        };
        // Transactions may wait for these, and hashing can take minutes.
        let gaps = async {
            loop {
                tokio::time::sleep(COMPARE_INTERVAL).await;
                for group in self.iter_open() {
                    self.compare_gaps(&group).await;
                }
            }
        };
        futures_util::future::join(segments, gaps).await;
    }

    /// Runs one round: hashes the segments without a digest, and compares them and the disputed ones with the other replicas.
    pub(crate) async fn verify_segments(&self) {
        for group in self.iter_open() {
            check_unless_stuck(group.journal(), self.verify_segments_of(&group)).await;
        }
    }

    async fn verify_segments_of(&self, group: &Arc<Group>) {
        self.repeat_failed_checks(group).await;
        let unproved = group.journal().unverified_segments();
        for some in unproved.chunks(MAX_SEGMENTS_PER_COMPARISON) {
            let mut digests = Vec::with_capacity(some.len());
            for base in some {
                digests.extend(self.unverified_digest(group, *base).await);
            }
            self.compare_with_replicas(group, &digests).await;
        }
        let disputed = group.disputed();
        if disputed.is_empty() {
            return;
        }
        let journal = Arc::clone(group.journal());
        let known = offloaded(group.journal().io(), move || {
            let known = disputed.iter().map(|base| journal.known_digest(*base));
            known.flatten().collect::<Vec<_>>()
        });
        self.compare_with_replicas(group, &known.await.unwrap_or_default())
            .await;
    }

    /// The digest of an unverified segment, computed on first use. `None` if the segment is damaged or cannot be read.
    async fn unverified_digest(&self, group: &Arc<Group>, base: u64) -> Option<SegmentDigest> {
        let found = group.journal().computed_digest(base);
        if found.is_some() {
            return found;
        }
        self.check_segment(group, base, self.check_rate()).await
    }

    /// Compares local digests, sorted by offset, with those of the other replicas, and acts on each result.
    pub(crate) async fn compare_with_replicas(&self, group: &Arc<Group>, own: &[SegmentDigest]) {
        let mut sources = self.repair_sources(group);
        let replicas = sources.nodes.len() + 1;
        // A peer reads a file for each segment in the range that it is asked for.
        for adjacent in own.chunk_by(|one, next| one.end_offset == next.base_offset) {
            self.compare_adjacent(group, adjacent, &mut sources, replicas)
                .await;
        }
    }

    /// Removes the nodes that do not answer from `sources`, so that each delays a comparison only once.
    async fn compare_adjacent(
        &self,
        group: &Arc<Group>,
        own: &[SegmentDigest],
        sources: &mut RepairSources,
        replicas: usize,
    ) {
        let offsets = own[0].base_offset..own[own.len() - 1].end_offset;
        let mut heard: BTreeMap<(u64, u64), PeerHashes> = BTreeMap::new();
        for node in std::mem::take(&mut sources.nodes) {
            let Ok(reply) = sources.digests(node, offsets.clone()).await else {
                continue;
            };
            sources.nodes.push(node);
            for other in reply.segments {
                let of = heard.entry((other.base_offset, other.end_offset));
                of.or_default().verified.push(other.xxh3);
            }
            for other in reply.unproved {
                let of = heard.entry((other.base_offset, other.end_offset));
                of.or_default().unverified.push(other.xxh3);
            }
        }
        let answered = sources.nodes.len();
        for one in own {
            let others = heard.remove(&(one.base_offset, one.end_offset));
            let others = others.unwrap_or_default();
            let is_proved = group.journal().computed_digest(one.base_offset).is_none();
            let vote = match is_proved {
                true => verdict_with_digest(one.xxh3, &others, replicas),
                false if answered < replicas / 2 => DigestVerdict::TooFewAnswers,
                false => verdict_without_digest(one.xxh3, &others),
            };
            self.apply_verdict(group, one, vote).await;
        }
    }

    async fn apply_verdict(&self, group: &Arc<Group>, own: &SegmentDigest, vote: DigestVerdict) {
        let base = own.base_offset;
        let same = match vote {
            DigestVerdict::TooFewAnswers => return,
            DigestVerdict::NoMajority => return group.record_disputed_segment(base),
            DigestVerdict::Confirmed => true,
            DigestVerdict::Outvoted => false,
        };
        group.disputed_segments.lock().base_offsets.remove(&base);
        if !same {
            self.repair_stats.record_damage_found();
        }
        let journal = Arc::clone(group.journal());
        let noted = offloaded(group.journal().io(), move || match same {
            true => journal.set_proved(base).map_err(CheckError::from),
            false => journal.mark_foreign(base),
        });
        if let Ok(Err(error)) = noted.await {
            tracing::warn!(group = group.id(), base, %error, "could not record the result of a segment comparison");
        }
    }
}

/// Segments whose bytes differ between replicas, with no majority.
#[derive(Debug, Default)]
pub(crate) struct DisputedSegments {
    /// Base offsets, at most [`MAX_SEGMENTS_PER_COMPARISON`].
    base_offsets: BTreeSet<u64>,
    /// When a dispute was last logged.
    logged_at: Option<Instant>,
}

impl Group {
    /// Base offsets of the segments whose bytes differ between replicas, with no majority.
    pub fn disputed(&self) -> Vec<u64> {
        let mut disputes = self.disputed_segments.lock();
        if disputes.base_offsets.is_empty() {
            return Vec::new();
        }
        let kept: BTreeSet<u64> = self
            .journal
            .segments()
            .iter()
            .map(|segment| segment.base_offset)
            .collect();
        disputes.base_offsets.retain(|base| kept.contains(base));
        disputes.base_offsets.iter().copied().collect()
    }

    /// Records a disputed segment. Every round finds it again, so the error is logged at most once per [`DISPUTE_LOG_INTERVAL`].
    fn record_disputed_segment(&self, base: u64) {
        let mut disputes = self.disputed_segments.lock();
        if disputes.base_offsets.len() < MAX_SEGMENTS_PER_COMPARISON {
            disputes.base_offsets.insert(base);
        }
        let said = &mut disputes.logged_at;
        if said.is_none_or(|at| at.elapsed() >= DISPUTE_LOG_INTERVAL) {
            *said = Some(Instant::now());
            tracing::error!(
                group = self.id,
                base,
                "replicas hold different bytes and no majority agrees: run imprint verify"
            );
        }
    }
}

/// The result of comparing a local segment's hash with the other replicas' hashes.
#[derive(Debug, PartialEq, Eq)]
enum DigestVerdict {
    /// No replica differs, or those that differ are outvoted.
    Confirmed,
    /// Other replicas agree on different bytes, and outvote the local copy.
    Outvoted,
    NoMajority,
    /// Too few replicas answered, or some have not hashed the segment yet.
    TooFewAnswers,
}

/// Returns how many of `others` equal `own`, and the size of the largest set that agrees on a different hash.
fn tally_hashes(own: u64, others: &[u64]) -> (usize, usize) {
    let agree = |digest: u64| others.iter().filter(|other| **other == digest).count();
    let differing = others.iter().filter(|other| **other != own);
    (
        agree(own),
        differing.map(|other| agree(*other)).max().unwrap_or(0),
    )
}

fn verdict_with_digest(own: u64, others: &PeerHashes, replicas: usize) -> DigestVerdict {
    let (same, differ) = tally_hashes(own, &others.verified);
    if differ == 0 || same + 1 > replicas / 2 {
        DigestVerdict::Confirmed
    } else if differ > replicas / 2 {
        DigestVerdict::Outvoted
    } else {
        DigestVerdict::NoMajority
    }
}

/// The verdict on a segment without a saved digest. Call only after enough replicas for a majority have answered.
fn verdict_without_digest(own: u64, others: &PeerHashes) -> DigestVerdict {
    let (same, differ) = match others.verified.is_empty() {
        false => tally_hashes(own, &others.verified),
        true if others.unverified.contains(&0) => return DigestVerdict::TooFewAnswers,
        true => {
            let (same, differ) = tally_hashes(own, &others.unverified);
            (same + 1, differ)
        }
    };
    match same.cmp(&differ) {
        std::cmp::Ordering::Greater => DigestVerdict::Confirmed,
        std::cmp::Ordering::Less => DigestVerdict::Outvoted,
        std::cmp::Ordering::Equal => DigestVerdict::NoMajority,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heard(proved: &[u64], unproved: &[u64]) -> PeerHashes {
        PeerHashes {
            verified: proved.to_vec(),
            unverified: unproved.to_vec(),
        }
    }

    #[test]
    fn a_majority_of_all_replicas_decides() {
        for (proved, expected) in [
            (&[][..], DigestVerdict::Confirmed),
            (&[1, 2], DigestVerdict::Confirmed),
            (&[2, 2], DigestVerdict::Outvoted),
            (&[2], DigestVerdict::NoMajority),
            (&[2, 3], DigestVerdict::NoMajority),
        ] {
            assert_eq!(
                verdict_with_digest(1, &heard(proved, &[]), 3),
                expected,
                "{proved:?}"
            );
        }
    }

    #[test]
    fn whose_segments_nothing_proves_outvote_nobody_who_has_a_digest() {
        assert_eq!(
            verdict_with_digest(1, &heard(&[], &[2, 2]), 3),
            DigestVerdict::Confirmed
        );
        assert_eq!(
            verdict_without_digest(2, &heard(&[1], &[2])),
            DigestVerdict::Outvoted
        );
        assert_eq!(
            verdict_without_digest(1, &heard(&[1], &[2])),
            DigestVerdict::Confirmed
        );
        assert_eq!(
            verdict_without_digest(1, &heard(&[1, 2], &[])),
            DigestVerdict::NoMajority
        );
    }

    #[test]
    fn where_nobody_has_a_digest_most_count_once_all_have_looked() {
        assert_eq!(
            verdict_without_digest(1, &heard(&[], &[1, 0])),
            DigestVerdict::TooFewAnswers
        );
        assert_eq!(
            verdict_without_digest(1, &heard(&[], &[1, 2])),
            DigestVerdict::Confirmed
        );
        assert_eq!(
            verdict_without_digest(1, &heard(&[], &[2, 2])),
            DigestVerdict::Outvoted
        );
        assert_eq!(
            verdict_without_digest(1, &heard(&[], &[2])),
            DigestVerdict::NoMajority
        );
        assert_eq!(
            verdict_without_digest(1, &heard(&[], &[])),
            DigestVerdict::Confirmed
        );
    }
}
