//! Which steps of a switch a finding stops, and the flags that override that.

use super::{Code, Kind};
use crate::failure::Subreason;
use imprint_proto::v1::{SwitchFinding, SwitchStep};

/// The flag that lets a step go on in spite of a finding.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Flag {
    None,
    AbandonGroup,
    AbandonTopic,
    AcceptAborted,
    Force,
    KeepGroup,
    Overwrite,
    /// `--ignore` with the finding's code.
    Ignore,
}

impl Flag {
    /// As it is typed; empty for [`Flag::None`].
    pub fn text(self, code: Code) -> String {
        match self {
            Self::None => String::new(),
            Self::AbandonGroup => "--abandon-group".to_owned(),
            Self::AbandonTopic => "--abandon-topic".to_owned(),
            Self::AcceptAborted => "--accept-aborted".to_owned(),
            Self::Force => "--force".to_owned(),
            Self::KeepGroup => "--keep-group".to_owned(),
            Self::Overwrite => "--overwrite".to_owned(),
            Self::Ignore => format!("--ignore {}", code.name()),
        }
    }
}

impl Code {
    /// The steps that such a finding can refuse or delay. For the others it is a warning.
    pub fn stops(self) -> &'static [(SwitchStep, Flag)] {
        match self.kind() {
            Kind::Switch(stops) => stops,
            _ => &[],
        }
    }

    /// `None` if such a finding never stops the step.
    pub fn flag(self, step: SwitchStep) -> Option<Flag> {
        let stop = self.stops().iter().find(|(stopped, _)| *stopped == step);
        stop.map(|(_, flag)| *flag)
    }

    /// The values of a step's `--ignore`.
    pub fn ignorable(step: SwitchStep) -> Vec<&'static str> {
        let is_ignorable = |code: &&Self| code.flag(step) == Some(Flag::Ignore);
        let codes = Self::ALL.iter().filter(is_ignorable);
        codes.map(|code| code.name()).collect()
    }
}

/// The reason with which a finding refuses a step.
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
