//! From the clock readings of some nodes to the cluster's time: pure functions on microseconds since the Unix epoch.

/// Clocks this close agree. It is well above the delay of a ping, by which a peer's reading is too early.
pub(super) const TOLERANCE_US: u64 = 5_000_000;

/// How far into the future a guess may stamp: a day, which covers a clock that was set in the wrong time zone.
const GUESS_AHEAD_US: u64 = 86_400_000_000;

/// The size of a majority.
pub(super) fn quorum(members: usize) -> usize {
    members / 2 + 1
}

/// The median of all members' clocks, if `readings` determine it within the tolerance whatever the missing clocks show.
///
/// A majority has reached the result, so a minority that runs ahead can't raise it.
pub(super) fn median(readings: &mut [u64], members: usize) -> Option<u64> {
    let quorum = quorum(members.max(readings.len()));
    readings.sort_unstable();
    let earliest = readings[readings.len().checked_sub(quorum)?];
    let latest = readings[quorum - 1];
    (latest - earliest <= TOLERANCE_US).then_some(earliest)
}

/// The timestamp for a batch. The local clock is more precise than a reading, but a timestamp before the cluster's time
/// would expire early.
pub(super) fn stamp(local: u64, agreed: u64) -> u64 {
    match local.checked_sub(agreed) {
        Some(ahead) if ahead <= TOLERANCE_US => local,
        _ => agreed,
    }
}

/// The reading to stamp with when no majority agrees.
///
/// An early timestamp deletes a message early, and a late one only keeps it longer. So this is the latest reading within
/// [`GUESS_AHEAD_US`] of the earliest that no stored timestamp refutes.
pub(super) fn best_guess(readings: &[u64], newest_stamp: u64) -> Option<u64> {
    let readings = readings.iter().copied();
    let possible = |reading: &u64| reading.saturating_add(TOLERANCE_US) >= newest_stamp;
    let earliest = readings.clone().filter(possible).min();
    let limit = earliest.map_or(u64::MAX, |at| at.saturating_add(GUESS_AHEAD_US));
    readings.filter(|reading| *reading <= limit).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000 * GUESS_AHEAD_US;
    const AHEAD: u64 = 2 * NOW;
    const BEHIND: u64 = NOW / 2;

    /// Every combination of right, wrong and missing clocks, for up to five members.
    #[test]
    fn a_wrong_minority_never_decides_and_a_right_majority_always_does() {
        const STATES: [Option<u64>; 4] = [Some(NOW), Some(AHEAD), Some(BEHIND), None];
        for members in 1..=5 {
            for case in 0..1_usize << (2 * members) {
                let clocks = (0..members).filter_map(|n| STATES[(case >> (2 * n)) & 3]);
                let mut readings: Vec<u64> = clocks.collect();
                let right = readings.iter().filter(|at| **at == NOW).count();
                let found = median(&mut readings, members);
                if right >= quorum(members) {
                    assert_eq!(found, Some(NOW), "{readings:?} of {members}");
                } else if readings.len() - right < quorum(members) {
                    assert!(found.is_none_or(|at| at == NOW), "{readings:?}");
                }
            }
        }
    }

    #[test]
    fn a_timestamp_is_never_before_the_cluster_time_nor_far_after_it() {
        assert_eq!(stamp(NOW + 7, NOW), NOW + 7);
        for local in [0, NOW - 7, NOW + TOLERANCE_US + 1, u64::MAX] {
            assert_eq!(stamp(local, NOW), NOW);
        }
    }

    #[test]
    fn a_clock_that_is_hours_behind_does_not_stamp_after_a_longer_outage() {
        const HOUR: u64 = 3_600_000_000;
        assert_eq!(
            best_guess(&[NOW - 2 * HOUR, NOW], NOW - 3 * HOUR),
            Some(NOW)
        );
    }

    #[test]
    fn stored_timestamps_break_a_tie() {
        assert_eq!(best_guess(&[NOW, AHEAD], NOW - 1), Some(NOW));
        assert_eq!(best_guess(&[BEHIND, NOW], NOW - 1), Some(NOW));
        assert_eq!(best_guess(&[BEHIND, NOW], AHEAD), Some(NOW));
    }
}
