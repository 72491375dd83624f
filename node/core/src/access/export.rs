//! What an export leaves out for a caller who asks it to skip denials. Any other export is whole, or refused.

use super::{Access, rules::to_export};
use imprint_node_base::{
    access::{Part, Resource, Right, rights::topic_of},
    failure::Failure,
    request::CallContext,
};

#[derive(Clone, Copy)]
pub(crate) struct ExportFilter<'a> {
    pub access: &'a Access,
    pub context: &'a CallContext,
    pub skip_denied: bool,
}

impl ExportFilter<'_> {
    /// Every right on a part also needs the right to describe it.
    pub fn allows(self, right: Right, part: Part<'_>) -> bool {
        let may = |right| {
            self.access
                .may(self.context, right, Resource::BackupOf(part))
        };
        !self.skip_denied || may(Right::Describe) && may(right)
    }

    pub fn allows_subject(self, subject: &str) -> bool {
        !self.skip_denied || self.allows(Right::Read, Part::Topic(&topic_of(subject)))
    }

    pub fn allows_all(self) -> bool {
        let may = |(right, resource)| self.access.may(self.context, right, resource);
        !self.skip_denied || to_export(false).into_iter().all(may)
    }

    /// Returns the export, unless the caller has lost its login or its grant meanwhile, which would pass for denials.
    pub fn finish<T>(self, export: T) -> Result<T, Failure> {
        if self.skip_denied {
            self.access.check(self.context, &to_export(true))?;
        }
        Ok(export)
    }
}
