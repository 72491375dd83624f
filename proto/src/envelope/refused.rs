//! How many envelopes this process has refused, by the rule that they broke.
//!
//! There is one counter per rule, incremented where the outermost envelope is decoded, so that no caller can forget it. The
//! counters belong to the process and not to a node, because much of the code that decodes knows no node.

use super::{EnvelopeError, Rule};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

static REFUSED: [AtomicU64; Rule::ALL.len()] = [const { AtomicU64::new(0) }; Rule::ALL.len()];

/// Envelopes refused since the process started, by rule. The loads are relaxed, since only metrics use them.
pub fn refused() -> impl Iterator<Item = (Rule, u64)> {
    let counts = Rule::ALL.iter().zip(&REFUSED);
    counts.map(|(rule, count)| (*rule, count.load(Relaxed)))
}

pub(super) fn count(error: &EnvelopeError) {
    REFUSED[error.rule() as usize].fetch_add(1, Relaxed);
}
