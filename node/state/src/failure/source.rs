//! Failures of a link: of the cluster that it reads from, and of a switch away from that.

use super::{Failure, Subreason};
use crate::support::findings::{Code, Flag};
use imprint_mirror::SourceError;
use imprint_proto::v1::{SwitchFinding, SwitchStep};
use std::fmt::Display;

/// Begins the message of such a failure.
pub const UNAVAILABLE: &str = "the source is unavailable";

pub fn unavailable(problem: impl Display) -> Failure {
    Subreason::SourceUnavailable.failure(format!("{UNAVAILABLE}: {problem}"))
}

/// The reason with which a finding refuses a step. A released refusal keeps the reason that it had.
pub fn refusal_of(finding: &SwitchFinding, step: SwitchStep) -> Subreason {
    match Code::named(&finding.code) {
        Some(Code::HiddenTopics | Code::Schemas | Code::UsedHere) => {
            Subreason::ConfirmationRequired
        }
        Some(code) if step == SwitchStep::Failover && code.flag(step) == Some(Flag::Ignore) => {
            Subreason::ConfirmationRequired
        }
        _ => Subreason::MirrorRefused,
    }
}

impl From<SourceError> for Failure {
    fn from(error: SourceError) -> Self {
        unavailable(error)
    }
}
