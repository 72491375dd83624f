//! The seeds' responses to identity requests, and when their rejections become final.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::{FormationError, WhoIsReply};

/// So long most seeds have to refuse a node before it ends. Those that lag behind the controller refuse a new volume for a
/// moment; and to those that have not noticed the end of its process yet, a restarted node is a second one.
const REFUSED_FOR: Duration = Duration::from_secs(4);

/// What a seed said.
pub(super) type Answer = Result<WhoIsReply, Unanswered>;

/// Why a seed said nothing of itself.
pub(super) enum Unanswered {
    /// Not there, not yet, not understood, or in no position to refuse this node: it is waited for.
    Silent(String),
    /// It doesn't talk to this node.
    Refused(String),
}

/// A cluster that doesn't know this disk turns it away at the hello already. Most seeds have to, so
/// that no single misconfigured one can end a node.
pub(super) fn refused_by_most(answers: &BTreeMap<String, Answer>) -> Option<FormationError> {
    let refusals: Vec<(&String, &String)> = answers
        .iter()
        .filter_map(|(seed, answer)| match answer {
            Err(Unanswered::Refused(reason)) => Some((seed, reason)),
            _ => None,
        })
        .collect();
    let (seed, reason) = refusals.first()?;
    (refusals.len() > answers.len() / 2).then(|| FormationError::Refused {
        seed: (*seed).clone(),
        reason: (*reason).clone(),
    })
}

/// Why some seed has not said who it is. A refusal comes first, since it explains more than silence.
pub(super) fn missing_answer(answers: &BTreeMap<String, Answer>) -> Option<String> {
    let missing = answers
        .iter()
        .filter_map(|(seed, answer)| Some((seed, answer.as_ref().err()?)));
    let (seed, why) = missing.min_by_key(|(_, why)| matches!(why, Unanswered::Silent(_)))?;
    Some(match why {
        Unanswered::Silent(reason) => format!("seed {seed} does not answer: {reason}"),
        Unanswered::Refused(reason) => format!("seed {seed} refuses this node: {reason}"),
    })
}

/// Since when most seeds have refused this node without a break.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    since: Option<Instant>,
}

impl Refusals {
    /// Notes how a round went. True once refusals have lasted for so long that they count.
    pub(super) fn last_long(&mut self, is_refused: bool) -> bool {
        if !is_refused {
            self.since = None;
            return false;
        }
        self.since.get_or_insert_with(Instant::now).elapsed() >= REFUSED_FOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_refusals_that_last_count() {
        let mut refusals = Refusals::default();
        let just_short = REFUSED_FOR - Duration::from_millis(1);
        assert!(!refusals.last_long(true));
        tokio::time::advance(just_short).await;
        assert!(!refusals.last_long(true));
        assert!(!refusals.last_long(false), "one seed came round");
        assert!(!refusals.last_long(true));
        tokio::time::advance(just_short).await;
        assert!(!refusals.last_long(true), "counted anew");
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(refusals.last_long(true));
    }
}
