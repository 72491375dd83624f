//! The replicated records of users and tokens.

use super::{password::PasswordRecord, rights::AclRecord};
use crate::failure::{Failure, Subreason};
use bytes::Bytes;
use imprint_proto::{envelope, v1};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const MAX_NAME_BYTES: usize = 128;
pub(crate) const MAX_LABEL_BYTES: usize = 128;
// With these, every list fits one gRPC message of 4 MiB.
pub(crate) const MAX_USERS: usize = 2_000;
pub(crate) const MAX_TOKENS: usize = 4_000;
pub(crate) const MAX_ACLS: usize = 10_000;
/// Each request scans its user's ACLs. Also the most that one call changes.
pub(crate) const MAX_ACLS_PER_USER: usize = 1_000;

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub(crate) struct Users: version 0, compat 0 {
        /// Counts changes.
        revision: u64,
        by_name: BTreeMap<String, UserRecord>,
        /// By id. The user of each exists.
        tokens: BTreeMap<String, TokenRecord>,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub(crate) struct UserRecord: version 0, compat 0 {
        /// Random, so that a retried creation recognizes its first attempt.
        creation: u64,
        password: Option<PasswordRecord>,
        /// Bytes per second; 0: unlimited.
        write_quota: u64,
        read_quota: u64,
        acls: BTreeSet<AclRecord>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct TokenRecord: version 0, compat 0 {
        user: String,
        /// SHA-256 of the secret.
        hash: Bytes,
        label: String,
        created_us: u64,
        expires_us: Option<u64>,
    }
}

impl TokenRecord {
    pub fn is_live(&self, now_us: u64) -> bool {
        self.expires_us.is_none_or(|expires| now_us < expires)
    }

    pub fn to_wire(&self, id: &str) -> v1::TokenInfo {
        v1::TokenInfo {
            id: id.to_owned(),
            label: self.label.clone(),
            created_at_us: self.created_us,
            expires_at_us: self.expires_us,
        }
    }
}

impl Users {
    pub fn user(&self, name: &str) -> Result<&UserRecord, Failure> {
        self.by_name.get(name).ok_or_else(|| not_found(name))
    }

    pub fn user_mut(&mut self, name: &str) -> Result<&mut UserRecord, Failure> {
        self.by_name.get_mut(name).ok_or_else(|| not_found(name))
    }

    pub fn acls_of(&self, name: &str) -> Vec<v1::Acl> {
        let acls = self
            .by_name
            .get(name)
            .into_iter()
            .flat_map(|user| &user.acls);
        acls.map(|acl| acl.to_wire(name)).collect()
    }
}

fn not_found(name: &str) -> Failure {
    let message = format!("there is no user {name:?}; `imprint user create` adds one");
    Subreason::UserNotFound.failure(message)
}

pub(crate) fn check_name(field: &str, name: &str) -> Result<(), Failure> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._@-".contains(&byte);
    let problem = match name.len() {
        1..=MAX_NAME_BYTES if name.bytes().all(allowed) => return Ok(()),
        1..=MAX_NAME_BYTES => {
            format!("{name:?} is not a user name: use letters, digits, '.', '_', '@' and '-'")
        }
        bytes => format!("{bytes} bytes, a user name has 1 to {MAX_NAME_BYTES}"),
    };
    Err(Failure::invalid(field, problem))
}
