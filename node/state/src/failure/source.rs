//! Failures of the cluster that a link reads from.

use super::{Failure, Subreason};
use imprint_mirror::SourceError;
use std::fmt::Display;

pub fn unavailable(problem: impl Display) -> Failure {
    Subreason::SourceUnavailable.failure(format!("the source is unavailable: {problem}"))
}

impl From<SourceError> for Failure {
    fn from(error: SourceError) -> Self {
        unavailable(error)
    }
}
