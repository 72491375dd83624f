//! The proof that no copy of this cluster uses the same objects.
//!
//! Copies of the data directories make a second cluster with the same prefix. So a node proves ownership in rounds
//! (`tasks::tiering::claims`): it records a claim in the controller, puts it into the bucket, and then lists all claims. Of two
//! clusters that do so, at least one finds the other's, and pauses.
//!
//! | to | a round must have begun |
//! |---|---|
//! | upload or delete | a short time ago |
//! | drop a local copy | after the upload was committed, so that a copy which lacks the upload also lacks the claim |

use std::fmt;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

/// Begins the name of the object by which an owner makes a rival pause too.
const CONTESTED: &str = "contested-";

/// Of the claims under a prefix.
pub fn directory(prefix: &str) -> String {
    format!("{prefix}/owner")
}

/// Why a bucket without any object under `prefix` is not trusted.
pub fn wrong_bucket(prefix: &str) -> String {
    format!(
        "the bucket has nothing under {prefix}/, so this node's endpoint or account may be wrong; if all objects are really gone, store any object there"
    )
}

/// An object in the [`directory`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    Claim { number: u64, tag: u64 },
    Contested { tag: u64 },
}

impl Mark {
    pub fn parse(name: &str) -> Option<Self> {
        let (head, tag) = name.split_at(name.rfind('-')? + 1);
        let tag = u64::from_str_radix(tag, 16).ok()?;
        let mark = match head {
            CONTESTED => Self::Contested { tag },
            _ => Self::Claim {
                number: head.trim_end_matches('-').parse().ok()?,
                tag,
            },
        };
        (mark.to_string() == name).then_some(mark)
    }

    pub fn path(self, prefix: &str) -> String {
        format!("{}/{self}", directory(prefix))
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Claim { number, tag } => write!(f, "{number}-{tag:016x}"),
            Self::Contested { tag } => write!(f, "{CONTESTED}{tag:016x}"),
        }
    }
}

/// The objects that a round is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    pub url: String,
    pub prefix: String,
}

#[derive(Debug, Default)]
struct Rounds {
    /// The last round that succeeded, and when it began.
    proof: Option<(Place, Instant)>,
    /// Why the last round failed, if it did.
    failure: Option<String>,
    /// A prefix, and what a sweep found there of another cluster.
    sign: Option<(String, String)>,
}

/// The results of this node's rounds.
#[derive(Debug, Default)]
pub struct Ownership {
    rounds: watch::Sender<Rounds>,
    wanted: Notify,
}

impl Ownership {
    /// When the last round that proved ownership of `place` began.
    pub fn proved_at(&self, place: &Place) -> Option<Instant> {
        let proof = &self.rounds.borrow().proof;
        proof
            .as_ref()
            .filter(|proof| proof.0 == *place)
            .map(|proof| proof.1)
    }

    pub fn request_round(&self) {
        self.wanted.notify_one();
    }

    /// Waits until a round that began at most `max_age` before the call has succeeded, or the next one has failed.
    pub async fn prove(&self, place: &Place, max_age: std::time::Duration) -> Result<(), String> {
        let (mut rounds, asked) = (self.rounds.subscribe(), Instant::now());
        loop {
            if let Some(sign) = self.sign(&place.prefix) {
                return Err(sign);
            }
            if self
                .proved_at(place)
                .is_some_and(|began| began + max_age >= asked)
            {
                return Ok(());
            }
            self.request_round();
            rounds.changed().await.map_err(|error| error.to_string())?;
            if let Some(failure) = &rounds.borrow_and_update().failure {
                return Err(failure.clone());
            }
        }
    }

    /// Stops this node's uploads and deletes under `prefix` at once. The next round pauses the cluster.
    pub fn note_sign(&self, prefix: &str, sign: String) {
        self.rounds
            .send_modify(|rounds| rounds.sign = Some((prefix.to_owned(), sign)));
        self.request_round();
    }

    /// What has shown that another cluster uses `prefix`.
    pub fn sign(&self, prefix: &str) -> Option<String> {
        let (signed, sign) = self.rounds.borrow().sign.clone()?;
        (signed == prefix).then_some(sign)
    }

    pub async fn round_is_wanted(&self) {
        self.wanted.notified().await;
    }

    pub fn note_round(&self, result: Result<(Place, Instant), String>) {
        self.rounds.send_modify(|rounds| match result {
            Ok(proof) => (rounds.proof, rounds.failure) = (Some(proof), None),
            Err(failure) => rounds.failure = Some(failure),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_marks_are_parsed() {
        let claim = Mark::Claim {
            number: 12,
            tag: 171,
        };
        assert_eq!(claim.path("p"), "p/owner/12-00000000000000ab");
        for mark in [claim, Mark::Contested { tag: u64::MAX }] {
            assert_eq!(Mark::parse(&mark.to_string()), Some(mark));
        }
        for name in ["", "-", ".DS_Store", "12-ab", "12-00000000000000ab#1"] {
            assert_eq!(Mark::parse(name), None);
        }
    }
}
