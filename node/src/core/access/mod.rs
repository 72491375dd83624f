//! The one authorization check, below both protocols.

use super::Core;
use crate::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
};

impl Core {
    /// Refuses a caller who lacks the right. Without authentication every caller has every right.
    pub(crate) fn authorize(
        &self,
        _context: &CallContext,
        _right: Right,
        _resource: Resource<'_>,
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// As [`Core::authorize`], for filtering lists: nothing is logged.
    pub(crate) fn may(&self, context: &CallContext, right: Right, resource: Resource<'_>) -> bool {
        self.authorize(context, right, resource).is_ok()
    }
}
