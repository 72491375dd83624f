//! Sums and text of a [`Figure`]. An unknown part never counts as 0: it makes the sum a lower bound.

use crate::v1::{Figure, Missing};
use std::{fmt, iter::Sum, ops::Add};

impl Figure {
    /// A complete count.
    pub fn exact(value: u64) -> Self {
        Self::at_least(value, Missing::Unspecified)
    }

    /// A count that lacks a part.
    pub fn at_least(value: u64, missing: Missing) -> Self {
        Self {
            value: Some(value),
            missing: missing.into(),
        }
    }

    /// As [`Figure::at_least`], but unknown for 0: "at least 0" would say nothing.
    pub fn partial(value: u64, missing: Missing) -> Self {
        match value {
            0 => Self::unknown(missing),
            value => Self::at_least(value, missing),
        }
    }

    /// A count of which nothing is known.
    pub fn unknown(missing: Missing) -> Self {
        Self {
            value: None,
            missing: missing.into(),
        }
    }

    /// Exact, or else unknown for that reason.
    pub fn or_unknown(value: Option<u64>, missing: Missing) -> Self {
        value.map_or(Self::unknown(missing), Self::exact)
    }

    /// The value, unless a part is missing.
    pub fn if_exact(self) -> Option<u64> {
        self.value.filter(|_| self.missing == 0)
    }
}

impl Add for Figure {
    type Output = Self;

    /// Of two reasons it keeps the one that is declared first, so the order of the parts does not matter.
    fn add(self, other: Self) -> Self {
        let values = self.value.into_iter().chain(other.value);
        Self {
            value: values.reduce(u64::saturating_add),
            missing: match (self.missing, other.missing) {
                (0, only) | (only, 0) => only,
                (one, another) => one.min(another),
            },
        }
    }
}

impl Sum for Figure {
    fn sum<I: Iterator<Item = Self>>(figures: I) -> Self {
        figures.reduce(Add::add).unwrap_or(Self::exact(0))
    }
}

impl Missing {
    /// The reason in a few words. `None` if nothing is missing.
    pub fn words(self) -> Option<&'static str> {
        match self {
            Self::Unspecified => None,
            Self::Unavailable => Some("unavailable"),
            Self::Hidden => Some("hidden by rights"),
            Self::NotSampled => Some("not sampled"),
            Self::NoPosition => Some("without a position yet"),
            Self::Cut => Some("not counted"),
        }
    }
}

/// As `7`, `at least 7 (the rest is unavailable)` or `unknown (hidden by rights)`.
impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.value, self.missing().words()) {
            (Some(value), None) => write!(f, "{value}"),
            (Some(value), Some(why)) => write!(f, "at least {value} (the rest is {why})"),
            (None, Some(why)) => write!(f, "unknown ({why})"),
            (None, None) => write!(f, "unknown"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_part_makes_a_sum_a_lower_bound() {
        let (seven, hidden) = (Figure::exact(7), Figure::unknown(Missing::Hidden));
        let down = Figure::unknown(Missing::Unavailable);
        for (parts, text) in [
            (vec![], "0"),
            (vec![seven, seven], "14"),
            (
                vec![seven, hidden],
                "at least 7 (the rest is hidden by rights)",
            ),
            (vec![hidden, hidden], "unknown (hidden by rights)"),
            (vec![hidden, down], "unknown (unavailable)"),
            (vec![down, hidden], "unknown (unavailable)"),
        ] {
            assert_eq!(parts.into_iter().sum::<Figure>().to_string(), text);
        }
    }
}
