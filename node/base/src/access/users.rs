//! The replicated records of users and tokens.

use super::{
    bindings::{Binding, Bindings},
    password::{Hash, PasswordRecord},
    rights::AclRecord,
};
use crate::failure::{Failure, Subreason};
use bytes::Bytes;
use imprint_proto::{envelope, v1};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const MAX_NAME_BYTES: usize = 128;
/// Starts the name of every user who logs in with a JWT, and of no other: [`check_name`] allows no colon.
pub const SSO_PREFIX: &str = "oidc:";
pub const MAX_LABEL_BYTES: usize = 128;
// With these, every list fits one gRPC message of 4 MiB.
pub const MAX_USERS: usize = 2_000;
pub const MAX_TOKENS: usize = 4_000;
pub const MAX_ACLS: usize = 10_000;
/// Each request scans its user's ACLs. Also the most that one call changes.
pub const MAX_ACLS_PER_USER: usize = 1_000;

/// Bytes per second for writes and for reads; 0: not set.
pub type Quota = (u64, u64);
/// Its quotas apply to everyone who has none.
pub const DEFAULT_USER: &str = "";

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Users: version 1, compat 0 {
        /// Counts changes.
        revision: u64,
        by_name: BTreeMap<String, UserRecord>,
        /// By id. The user of each exists.
        tokens: BTreeMap<String, TokenRecord>,
        /// None before the feature `kafka-access`.
        #[since(1)]
        bindings: Bindings = Bindings::default(),
        /// Of [`DEFAULT_USER`] and of names without a record. None before the feature `kafka-access`.
        #[since(1)]
        quotas: BTreeMap<String, Quota> = BTreeMap::new(),
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct UserRecord: version 1, compat 0 {
        /// Random, so that a retried creation recognizes its first attempt.
        creation: u64,
        password: Option<PasswordRecord>,
        /// Bytes per second; 0: unlimited.
        write_quota: u64,
        read_quota: u64,
        acls: BTreeSet<AclRecord>,
        /// An earlier password, for the SCRAM mechanism that `password` lacks. `None`: there is no other.
        #[since(1)]
        earlier_password: Option<PasswordRecord> = None,
    }
}

impl UserRecord {
    /// The latest first.
    pub fn passwords(&self) -> impl Iterator<Item = &PasswordRecord> {
        self.password.iter().chain(&self.earlier_password)
    }

    /// Sets or removes the password of one mechanism, and keeps that of the other.
    pub fn set_credential(&mut self, hash: Hash, new: Option<PasswordRecord>) {
        let kept = self.passwords().find(|record| record.serves(hash.other()));
        let mut both = new
            .into_iter()
            .chain(kept.map(|record| record.clone().without(hash)));
        (self.password, self.earlier_password) = (both.next(), both.next());
    }

    /// Whether one record is a copy of the other, however old. A user from Kafka's tools has no `creation`, but a random salt.
    pub fn is_same_user(&self, other: &Self) -> bool {
        let is_shared = |own| other.passwords().any(|password| password == own);
        self.creation == other.creation && (self.creation != 0 || self.passwords().any(is_shared))
    }

    pub fn quota(&self) -> Quota {
        (self.write_quota, self.read_quota)
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct TokenRecord: version 0, compat 0 {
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

    /// Adds a user, who gets the quotas that were set for the name.
    pub fn add(&mut self, name: &str, creation: u64) {
        let (write_quota, read_quota) = self.quotas.remove(name).unwrap_or_default();
        let user = UserRecord {
            creation,
            write_quota,
            read_quota,
            ..UserRecord::default()
        };
        self.by_name.insert(name.to_owned(), user);
    }

    pub fn quota(&self, name: &str) -> Quota {
        let own = self.by_name.get(name).map(UserRecord::quota);
        own.or_else(|| self.quotas.get(name).copied())
            .unwrap_or_default()
    }

    /// What limits a user: their own quota, or that of their certificate's subject, or the default one.
    pub fn quota_in_force(&self, name: &str, subject: Option<&str>) -> Quota {
        let all = [Some(name), subject, Some(DEFAULT_USER)]
            .into_iter()
            .flatten()
            .map(|name| self.quota(name));
        let first = |known: u64, next: u64| if known > 0 { known } else { next };
        all.fold((0, 0), |known, next| {
            (first(known.0, next.0), first(known.1, next.1))
        })
    }

    pub fn set_quota(&mut self, name: &str, quota: Quota) {
        match self.by_name.get_mut(name) {
            Some(user) => (user.write_quota, user.read_quota) = quota,
            None if quota == Quota::default() => _ = self.quotas.remove(name),
            None => _ = self.quotas.insert(name.to_owned(), quota),
        }
    }

    /// The grants of one user or of all, with their bindings that have the form of a grant.
    pub fn acls_of(&self, wanted: Option<&str>) -> Vec<v1::Acl> {
        let is_wanted = |name: &str| {
            wanted.is_none_or(|wanted| wanted == name) && self.by_name.contains_key(name)
        };
        let users = self.by_name.iter().filter(|(name, _)| is_wanted(name));
        let grants = users.flat_map(|(name, user)| user.acls.iter().map(|acl| acl.to_wire(name)));
        let bindings = self
            .bindings
            .sorted
            .iter()
            .filter(|one| one.user().is_some_and(is_wanted));
        let mut acls = Vec::from_iter(grants.chain(bindings.filter_map(Binding::as_grant)));
        acls.sort_by_cached_key(|acl| {
            (
                acl.user.clone(),
                acl.resource,
                acl.name.clone(),
                acl.prefix,
                acl.right,
            )
        });
        acls.dedup();
        acls
    }

    /// Whether it holds anything that only a cluster with the feature `kafka-access` can.
    fn needs_kafka_access(&self) -> bool {
        let mut passwords = self.by_name.values().flat_map(UserRecord::passwords);
        !self.bindings.sorted.is_empty()
            || !self.quotas.is_empty()
            || self.by_name.keys().any(|name| is_sso(name))
            || passwords.any(|record| !record.serves(Hash::Sha256) || !record.serves(Hash::Sha512))
    }

    /// For a backup. A release that would restore the grants and skip the denials refuses these bytes.
    pub fn export(&self) -> Bytes {
        let mut bytes = envelope::encode_checked(self).to_vec();
        // The header's `compat`, which the checksum does not cover.
        bytes[1] = self.needs_kafka_access().into();
        bytes.into()
    }
}

fn not_found(name: &str) -> Failure {
    let message = format!("there is no user {name:?}; `imprint user create` adds one");
    Subreason::UserNotFound.failure(message)
}

/// Whether only the OpenID Connect provider can vouch for this user.
pub fn is_sso(name: &str) -> bool {
    name.starts_with(SSO_PREFIX)
}

/// Checks the name of any user who can have grants.
pub fn check_user(field: &str, name: &str) -> Result<(), Failure> {
    match name.strip_prefix(SSO_PREFIX) {
        Some(subject) if name.len() <= MAX_NAME_BYTES => {
            if !subject.is_empty() && subject.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Ok(());
            }
            let problem = format!("{name:?} needs a subject of ASCII characters without spaces");
            Err(Failure::invalid(field, problem))
        }
        _ => check_name(field, name),
    }
}

/// Checks the name of a user who can have a password or an API token.
pub fn check_name(field: &str, name: &str) -> Result<(), Failure> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._@-".contains(&byte);
    let problem = match name.len() {
        1..=MAX_NAME_BYTES if name.bytes().all(allowed) => return Ok(()),
        1..=MAX_NAME_BYTES if is_sso(name) => {
            format!(
                "{name:?} logs in through the OpenID Connect provider, and can have no password or API token"
            )
        }
        1..=MAX_NAME_BYTES => {
            format!("{name:?} is not a user name: use letters, digits, '.', '_', '@' and '-'")
        }
        bytes => format!("{bytes} bytes, a user name has 1 to {MAX_NAME_BYTES}"),
    };
    Err(Failure::invalid(field, problem))
}
