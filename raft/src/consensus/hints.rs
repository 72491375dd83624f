//! Hints that spare a leader from bisecting its log for a follower's last matching entry, which takes a disk read for each step.
//!
//! A new leader first probes at the start of its term. A follower that lags reports a conflict, with openraft's hint at where its
//! log ends, and the second probe matches.
//!
//! If the first probe gets no answer, as from a node that is down, openraft probes the middle of the log instead. That matches, and
//! so would every later step. So the follower says that it is [`ahead`] of the probe, and [`Redirect`] passes that on.
//!
//! # Why can a hint not cause a false match?
//!
//! openraft uses a hint only to choose the next probe and to lower the end of its search. Only the follower's answer to that probe
//! counts as a match. A wrong hint makes the leader send entries, or a snapshot, that the follower already has.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::raft::{AppendEntriesRequest, AppendError, ConflictHint};

use super::codec::{AppendAnswer, StreamResult};
use super::group::Group;
use super::types::{TypeConfig, log_id};
use crate::journal::LogPos;

/// On a follower, before the request is appended: where its log ends, if it already has these entries and more.
pub(super) fn ahead(
    group: &Group,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Option<ConflictHint<TypeConfig>> {
    let (journal, sent) = (&group.journal, request.entries.last()?.log_id);
    // Not the last entry: that may be the leader's last too, and a probe must carry one.
    let index = journal.last()?.index.checked_sub(1)?;
    if index <= sent.index || !group.log_contains(&sent) {
        return None;
    }
    let end = LogPos {
        term: journal.term_at(index)?,
        index,
    };
    // The leader may have no entry of the last term, but it has the committed one.
    let committed = journal.committed().filter(|pos| pos.index < index);
    let places = committed.into_iter().chain([end]);
    Some(ConflictHint::new(places.map(log_id).collect()))
}

/// On a leader: gives openraft the hint that comes with one follower's first match. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct Redirect {
    /// Later matches always count, so that replication advances even if the follower refuses the hinted probe.
    has_matched: Arc<AtomicBool>,
}

impl Redirect {
    /// The result for openraft of a request that carried entries.
    pub(super) fn result_of(&self, answer: AppendAnswer) -> StreamResult {
        let matched = answer.result?;
        let is_first = !self.has_matched.swap(true, Ordering::Relaxed);
        match (matched, answer.ahead) {
            // openraft takes hints only from conflicts. One beyond the end of every log rules out no entry.
            (Some(matched), Some(hint)) if is_first => Err(AppendError::Conflict {
                log_id: log_id(LogPos {
                    term: matched.leader_id.term,
                    index: u64::MAX - 1,
                }),
                hint: Some(hint),
            }),
            _ => Ok(matched),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::codec::{decode_append_reply, encode_append_reply};
    use super::*;

    fn at(index: u64) -> super::super::types::LogId {
        log_id(LogPos { term: 1, index })
    }

    /// A match at index 5, as the leader decodes it.
    fn matched_with(hint: &[u64]) -> AppendAnswer {
        let answer = AppendAnswer {
            result: Ok(Some(at(5))),
            ahead: Some(ConflictHint::new(hint.iter().copied().map(at).collect())),
            has_no_readers: false,
        };
        decode_append_reply(encode_append_reply(&answer)).expect("a reply")
    }

    #[test]
    fn a_hint_redirects_once_and_never_raises_the_match() {
        let redirect = Redirect::default();
        let Err(AppendError::Conflict { hint, .. }) = redirect.result_of(matched_with(&[8, 9]))
        else {
            panic!("the hint is lost");
        };
        assert_eq!(hint.expect("a hint").log_ids, [at(8), at(9)]);
        assert_eq!(redirect.result_of(matched_with(&[8, 9])), Ok(Some(at(5))));
    }

    #[test]
    fn an_impossible_hint_is_ignored() {
        for hint in [[9, 8], [9, 9], [9, u64::MAX]] {
            let result = Redirect::default().result_of(matched_with(&hint));
            assert_eq!(result, Ok(Some(at(5))), "{hint:?}");
        }
    }
}
