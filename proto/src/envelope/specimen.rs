//! Specimens: generated sample values of every type, for the corpus and the fuzzers.
//!
//! A shape must give the same value in every build, since the corpus stores its bytes: a change here changes the whole corpus.
//! Values need only be encodable, not meaningful.

use super::Envelope;
use std::collections::BTreeMap;

/// Beyond this nesting depth, lists and optionals are empty, because a type may contain itself.
const MAX_DEPTH: u32 = 4;

/// The kind of sample value to generate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Zero, empty, none; and each declared default.
    Defaults,
    /// Every list and optional is filled, and numbers differ from each other.
    Full,
    /// The ends of each range, long byte strings, text outside of ASCII.
    Edge,
}

impl Shape {
    pub const ALL: [Self; 3] = [Self::Defaults, Self::Full, Self::Edge];

    /// The shape's name in the corpus.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Defaults => "defaults",
            Self::Full => "full",
            Self::Edge => "edge",
        }
    }
}

/// Generates the fields of one sample value, in order.
#[derive(Debug)]
pub struct Specimens {
    shape: Shape,
    made: u128,
    depth: u32,
    nested: BTreeMap<&'static str, u8>,
}

impl Specimens {
    pub const fn new(shape: Shape) -> Self {
        Self {
            shape,
            made: 0,
            depth: 0,
            nested: BTreeMap::new(),
        }
    }

    /// The envelope types generated inside the outermost one, with their versions.
    pub fn nested_types(&self) -> &BTreeMap<&'static str, u8> {
        &self.nested
    }

    /// Whether fields with a default take it.
    pub fn takes_defaults(&self) -> bool {
        self.shape == Shape::Defaults
    }

    /// Calls the function for this shape, with the number of values generated so far, this one included.
    pub fn choose<T>(
        &mut self,
        defaults: fn(u128) -> T,
        full: fn(u128) -> T,
        edge: fn(u128) -> T,
    ) -> T {
        self.made += 1;
        let make = match self.shape {
            Shape::Defaults => defaults,
            Shape::Full => full,
            Shape::Edge => edge,
        };
        make(self.made)
    }

    /// Picks an index below `variants`.
    pub fn choice(&mut self, variants: usize) -> usize {
        let number = self.choose(|_| 0, |n| n, |_| u128::MAX);
        (number % variants as u128) as usize
    }

    /// How many items a list, a map or an optional gets.
    pub fn items(&mut self) -> usize {
        if self.depth > MAX_DEPTH {
            return 0;
        }
        self.choose(|_| 0, |_| 2, |_| 1)
    }

    /// Generates an envelope, and records its type if it is nested.
    pub fn nested<T: Envelope>(&mut self) -> T {
        if self.depth > 0 {
            self.nested.insert(T::NAME, T::VERSION);
        }
        self.depth += 1;
        let value = T::specimen_fields(self);
        self.depth -= 1;
        value
    }
}
