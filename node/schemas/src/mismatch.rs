//! Why a reader cannot read a writer's records, or why a value does not fit a schema.

use std::collections::HashSet;
use std::fmt;
use std::hash::Hash;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mismatch {
    /// The innermost field first.
    path: Vec<String>,
    pub rule: &'static str,
    text: String,
    /// The check gave up, so no alternative may be tried and no negation drawn.
    is_undecided: bool,
}

impl Mismatch {
    pub(crate) fn new(rule: &'static str, text: impl fmt::Display) -> Self {
        Self {
            path: Vec::new(),
            rule,
            text: format!("{:.300}", text.to_string()),
            is_undecided: false,
        }
    }

    pub(crate) fn undecided(rule: &'static str, text: impl fmt::Display) -> Self {
        Self {
            is_undecided: true,
            ..Self::new(rule, text)
        }
    }

    /// Adds the enclosing field.
    pub(crate) fn at(mut self, field: &str) -> Self {
        self.path.push(format!("{field:.100}"));
        self
    }

    pub(crate) fn is_nested(&self) -> bool {
        !self.path.is_empty()
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_nested() {
            let path = Vec::from_iter(self.path.iter().rev().map(String::as_str)).join(".");
            write!(f, "field {:.300}: ", path.replace(".[", "["))?;
        }
        write!(f, "{} ({})", self.text, self.rule)
    }
}

/// Returns a check's verdict as the inner result, and fails if the check gave up.
pub(crate) fn decided<T>(result: Result<T, Mismatch>) -> Result<Result<T, Mismatch>, Mismatch> {
    match result {
        Err(mismatch) if mismatch.is_undecided => Err(mismatch),
        verdict => Ok(verdict),
    }
}

/// Fails with this rule unless it holds.
pub(crate) fn require(
    holds: bool,
    rule: &'static str,
    text: impl FnOnce() -> String,
) -> Result<(), Mismatch> {
    match holds {
        true => Ok(()),
        false => Err(Mismatch::new(rule, text())),
    }
}

/// The pairs of recursive types that count as compatible: those that are proved, and those that are being checked.
pub(crate) struct Assumptions<K> {
    in_order: Vec<K>,
    all: HashSet<K>,
}

impl<K: Clone + Eq + Hash> Assumptions<K> {
    pub fn new() -> Self {
        Self {
            in_order: Vec::new(),
            all: HashSet::new(),
        }
    }

    /// `None` if the pair is assumed already. Otherwise the savepoint to withdraw to, should its check fail.
    pub fn add(&mut self, pair: K) -> Option<usize> {
        self.all.insert(pair.clone()).then(|| {
            self.in_order.push(pair);
            self.in_order.len() - 1
        })
    }

    /// Withdraws a pair and all later ones, whose proofs may rest on it.
    pub fn withdraw(&mut self, savepoint: usize) {
        for pair in self.in_order.drain(savepoint..) {
            self.all.remove(&pair);
        }
    }
}
