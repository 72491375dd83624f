//! The settings that a topic may have had at each moment, from what its operator asked and was answered.
//!
//! This model reads no node's state, and shares no code with the nodes.

use std::ops::RangeInclusive;

use super::Invariant::OnlyExpiredDeleted;
use crate::history::require;
use crate::world::{Millis, now};

/// A call that took longer may have been repeated on its way, and the first attempt may still arrive.
pub const ONE_ATTEMPT: Millis = 300;

/// The settings that decide what a topic deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Whether the cleanup policy has `delete`. Otherwise `ms` and `bytes` do not apply.
    pub deletes: bool,
    pub ms: Option<Millis>,
    pub bytes: Option<u64>,
    /// `delete_retention_ms`, if the cleanup policy has `compact`.
    pub tombstones: Option<Millis>,
}

impl Limits {
    pub const NONE: Self = Self {
        deletes: true,
        ms: None,
        bytes: None,
        tombstones: None,
    };

    pub fn age(self) -> Option<Millis> {
        self.ms.filter(|_| self.deletes)
    }

    pub fn size(self) -> Option<u64> {
        self.bytes.filter(|_| self.deletes)
    }

    fn deletes_more_than(self, old: Self) -> bool {
        let of = |limits: Self| [limits.age(), limits.size(), limits.tombstones];
        let mut pairs = of(self).into_iter().zip(of(old));
        pairs.any(|(new, old)| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX))
    }
}

/// One request. What it does not name stays.
#[derive(Debug, Default, Clone, Copy)]
pub struct Change {
    pub limits: Option<Limits>,
    pub protected: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Done,
    Refused,
    Unknown,
}

struct Asked {
    change: Change,
    at: Millis,
    acknowledged_at: Option<Millis>,
    /// Whether it may take effect, or do so again, at any later time.
    is_open: bool,
}

/// The changes of one topic, which are asked for one after another. The first is its creation.
pub struct Settings(Vec<Asked>);

impl Settings {
    pub fn new(limits: Limits) -> Self {
        let change = Change {
            limits: Some(limits),
            protected: Some(false),
        };
        Self(vec![Asked {
            change,
            at: 0,
            acknowledged_at: Some(0),
            is_open: false,
        }])
    }

    /// Returns the change's number.
    pub fn ask(&mut self, change: Change) -> usize {
        self.0.push(Asked {
            change,
            at: now(),
            acknowledged_at: None,
            is_open: true,
        });
        self.0.len() - 1
    }

    /// The answer to the last change.
    pub fn answered(&mut self, topic: &str, answer: Answer) {
        let mut asked = self.0.pop().expect("a change was asked for");
        let during = asked.at..=now();
        if let (Answer::Done, Some(new)) = (answer, asked.change.limits) {
            let old = self.limits_during(&during);
            require!(
                OnlyExpiredDeleted,
                self.may_be_unprotected(&during)
                    || !old.iter().all(|old| new.deletes_more_than(*old)),
                "{topic} is protected, but goes from {old:?} to {new:?}"
            );
        }
        asked.acknowledged_at = (answer == Answer::Done).then(now);
        asked.is_open = answer == Answer::Unknown || now() > asked.at + ONE_ATTEMPT;
        self.0.push(asked);
    }

    /// Whether the change with this number may take effect after later ones.
    pub fn may_be_late(&self, number: usize) -> bool {
        self.0.get(number).is_some_and(|asked| asked.is_open)
    }

    /// All limits that may have been current at some moment of the period.
    pub fn limits_during(&self, period: &RangeInclusive<Millis>) -> Vec<Limits> {
        self.possible(period, |change| change.limits)
    }

    pub fn may_be_unprotected(&self, period: &RangeInclusive<Millis>) -> bool {
        let values = self.possible(period, |change| change.protected);
        values.contains(&false)
    }

    fn possible<T>(
        &self,
        period: &RangeInclusive<Millis>,
        value_of: fn(Change) -> Option<T>,
    ) -> Vec<T> {
        let (mut values, mut is_replaced) = (Vec::new(), false);
        for asked in self.0.iter().rev().filter(|it| it.at <= *period.end()) {
            let Some(value) = value_of(asked.change) else {
                continue;
            };
            if asked.is_open || asked.acknowledged_at.is_some() && !is_replaced {
                values.push(value);
            }
            is_replaced |= asked.acknowledged_at.is_some_and(|at| at < *period.start());
        }
        values
    }
}
