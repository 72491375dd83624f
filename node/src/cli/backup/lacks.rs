//! What a backup could not read. The rest is saved all the same, and the run fails afterwards.

use crate::cli::exit::{CliError, ExitStatus};
use imprint_client::Code;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Lacks(BTreeMap<String, CliError>);

impl Lacks {
    /// Records why `what` could not be read. Returns an error that concerns the whole run: one of the store or the user's rights.
    pub fn add(&mut self, what: String, error: CliError) -> Result<(), CliError> {
        let refusals = [
            Code::Unauthenticated,
            Code::PermissionDenied,
            Code::Unimplemented,
        ];
        match &error {
            CliError::Call(call) if !refusals.contains(&call.code()) => {}
            CliError::NotInTime(_) | CliError::Fault(_) | CliError::Stream { .. } => {}
            _ => return Err(error),
        }
        self.0.entry(what).or_insert(error);
        Ok(())
    }

    /// The result, or else the default after [`Lacks::add`].
    pub fn or_default<T: Default>(
        &mut self,
        what: &str,
        result: Result<T, impl Into<CliError>>,
    ) -> Result<T, CliError> {
        result.or_else(|error| {
            self.add(what.to_owned(), error.into())
                .map(|()| T::default())
        })
    }

    /// Whether a compaction may be the cause of one.
    pub fn has_timeout(&self) -> bool {
        self.0
            .values()
            .any(|error| matches!(error, CliError::NotInTime(_)))
    }

    pub fn lines(&self) -> Vec<String> {
        self.0
            .iter()
            .map(|(what, error)| format!("{what}: {error}"))
            .collect()
    }

    /// That of the first error; `None` if nothing is lacking.
    pub fn status(&self) -> Option<ExitStatus> {
        self.0.values().next().map(CliError::status)
    }
}

pub fn partition(topic: &str, index: u32) -> String {
    format!("partition {topic}/{index}")
}
