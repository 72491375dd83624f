//! Failures of the cluster that a link reads from.

use super::{Failure, Subreason};
use imprint_mirror::SourceError;
use std::fmt::Display;

/// Begins the message of such a failure.
pub const UNAVAILABLE: &str = "the source is unavailable";

pub fn unavailable(problem: impl Display) -> Failure {
    Subreason::SourceUnavailable.failure(format!("{UNAVAILABLE}: {problem}"))
}

impl From<SourceError> for Failure {
    fn from(error: SourceError) -> Self {
        unavailable(error)
    }
}
