//! The names of deleted users. A client certificate has only a name, so theirs would log in as a new user of that name.

use super::ControllerState;
use crate::{access::users::Users, version::DELETED_USERS};
use imprint_proto::envelope;
use std::sync::Arc;

/// Beyond it, the oldest names are forgotten.
const MAX_NAMES: usize = 10_000;

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct DeletedUsers: version 0, compat 0 {
        /// In the order of their deletion. None is a user now.
        names: Vec<String>,
    }
}

impl ControllerState {
    pub fn was_user(&self, name: &str) -> bool {
        let mut names = self.sections.deleted_users.names.iter();
        names.any(|deleted| deleted == name)
    }

    /// Called after each command that has changed users, with those from before it. A second call changes nothing.
    pub(super) fn note_deleted_users(&mut self, before: &Users) {
        let users = &self.sections.users;
        if !self.versions.is_on(DELETED_USERS) {
            return;
        }
        let names = &mut Arc::make_mut(&mut self.sections.deleted_users).names;
        let is_gone = |name: &String| !users.by_name.contains_key(name);
        names.retain(|name| is_gone(name) && !before.by_name.contains_key(name));
        names.extend(before.by_name.keys().filter(|name| is_gone(name)).cloned());
        names.drain(..names.len().saturating_sub(MAX_NAMES));
    }
}
