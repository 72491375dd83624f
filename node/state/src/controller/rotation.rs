//! Old passwords that stay valid for a while beside their successor.
//!
//! A SCRAM exchange names one salt before the client proves anything, so the successor has the salts of the old password.

use super::{ControllerState, mutation::Mutation, users::users};
use crate::{
    access::password::PasswordRecord,
    failure::{Failure, Reason},
    version::PASSWORD_ROTATION,
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::{collections::BTreeMap, sync::Arc};

/// Of one user. A failed login is checked against each.
const MAX_OLD: usize = 4;

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Rotations: version 0, compat 0 {
        by_user: BTreeMap<String, Rotation>,
    }
}

envelope! {
    /// It is void once its user has other passwords than `current`.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Rotation: version 0, compat 0 {
        current: Vec<PasswordRecord>,
        /// Each with the end of its validity.
        old: Vec<(PasswordRecord, u64)>,
    }
}

envelope! {
    /// Both lists are as `UserRecord::passwords`.
    #[derive(Debug, Clone, PartialEq)]
    pub struct RotatePassword: version 0, compat 0 {
        name: String,
        before: Vec<PasswordRecord>,
        after: Vec<PasswordRecord>,
        now_us: u64,
        until_us: u64,
    }
}

impl ControllerState {
    fn is_current(&self, name: &str, rotation: &Rotation) -> bool {
        let user = self.sections.users.by_name.get(name);
        user.is_some_and(|user| user.passwords().eq(&rotation.current))
    }

    /// A user's old passwords that are valid at this time, each with its end.
    pub fn old_passwords(
        &self,
        name: &str,
        now_us: u64,
    ) -> impl Iterator<Item = &(PasswordRecord, u64)> {
        let rotation = self.sections.rotations.by_user.get(name);
        let old = rotation
            .filter(|it| self.is_current(name, it))
            .into_iter()
            .flat_map(|it| &it.old);
        old.filter(move |(_, until_us)| now_us < *until_us)
    }

    /// Called after each command that has changed users.
    pub(super) fn end_void_rotations(&mut self) {
        let mut all = self.sections.rotations.by_user.clone();
        all.retain(|name, rotation| self.is_current(name, rotation));
        self.sections.rotations = Arc::new(Rotations { by_user: all });
    }
}

impl Mutation for RotatePassword {
    const KIND: u32 = 67;
    const FEATURE: &'static str = PASSWORD_ROTATION;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let user = state.sections.users.user(&self.name)?;
        if user.passwords().eq(&self.after) {
            return Ok(Bytes::new());
        }
        if !user.passwords().eq(&self.before) {
            let message = format!("the password of {:?} has changed meanwhile", self.name);
            return Err(Failure::new(Reason::Stale, message));
        }
        let mut old = Vec::from_iter(state.old_passwords(&self.name, self.now_us).cloned());
        old.extend(
            self.before
                .into_iter()
                .map(|record| (record, self.until_us)),
        );
        super::users::within(old.len(), MAX_OLD, "old passwords of one user")?;
        let (user, mut after) = (
            users(state).user_mut(&self.name)?,
            self.after.iter().cloned(),
        );
        (user.password, user.earlier_password) = (after.next(), after.next());
        let rotation = Rotation {
            current: self.after,
            old,
        };
        Arc::make_mut(&mut state.sections.rotations)
            .by_user
            .insert(self.name, rotation);
        Ok(Bytes::new())
    }
}
