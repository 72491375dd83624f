//! Why the registry refuses, with the error codes of Confluent's API.

use crate::failure::{Failure, Reason, Subreason};
use imprint_proto::envelope;

/// The fact of a [`Failure`] that holds the code.
const CODE_FACT: &str = "registry-code";
/// The fact that holds the version which a refused schema is incompatible with.
pub const VERSION_FACT: &str = "schema-version";

/// An error code of Confluent's API. The first three digits are the HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// Over HTTP it is 40901.
    Incompatible = 409,
    SubjectNotFound = 40401,
    VersionNotFound = 40402,
    SchemaNotFound = 40403,
    SubjectSoftDeleted = 40404,
    SubjectNotSoftDeleted = 40405,
    VersionSoftDeleted = 40406,
    VersionNotSoftDeleted = 40407,
    LevelNotSet = 40408,
    ModeNotSet = 40409,
    InvalidSchema = 42201,
    InvalidVersion = 42202,
    InvalidLevel = 42203,
    InvalidMode = 42204,
    NotPermitted = 42205,
    Referenced = 42206,
    InvalidSubject = 42208,
    TooLarge = 42209,
    InvalidRuleSet = 42210,
}

impl Code {
    pub fn refusal(self, message: impl Into<String>) -> Refusal {
        Refusal {
            code: self as u32,
            message: message.into(),
        }
    }

    pub fn failure(self, message: impl Into<String>) -> Failure {
        self.refusal(message).into()
    }

    /// A failure's code, if the registry refused the call.
    pub fn of(failure: &Failure) -> Option<u32> {
        failure
            .facts
            .iter()
            .find(|(name, _)| name == CODE_FACT)?
            .1
            .parse()
            .ok()
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct Refusal: version 0, compat 0 {
        code: u32,
        message: String,
    }
}

impl From<Refusal> for Failure {
    fn from(Refusal { code, message }: Refusal) -> Self {
        use Code::*;
        let is = |codes: &[Code]| codes.iter().any(|one| *one as u32 == code);
        let failure = if is(&[Incompatible]) {
            Subreason::SchemaIncompatible.failure(message)
        } else if is(&[
            SubjectNotSoftDeleted,
            VersionNotSoftDeleted,
            NotPermitted,
            Referenced,
        ]) {
            Subreason::SchemaRefused.failure(message)
        } else if code / 100 == 404 {
            Subreason::SchemaNotFound.failure(message)
        } else {
            Failure::new(Reason::InvalidArgument, message)
        };
        failure.with_fact(CODE_FACT, code)
    }
}

impl From<imprint_schemas::Error> for Refusal {
    fn from(error: imprint_schemas::Error) -> Self {
        match error {
            imprint_schemas::Error::TooLarge(message) => Code::TooLarge.refusal(message),
            error => Code::InvalidSchema.refusal(error.to_string()),
        }
    }
}
