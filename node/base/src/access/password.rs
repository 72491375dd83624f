//! Passwords, stored as the salted verifiers of SCRAM (RFC 5802). The same record verifies a password that is sent as it is.

use super::token::Token;
use crate::failure::Failure;
use bytes::Bytes;
use imprint_proto::envelope;
use ring::{digest, hmac, pbkdf2};
use sha2::{Digest, Sha256};
use std::{fmt, num::NonZeroU32, ops::RangeInclusive};
use subtle::ConstantTimeEq;

/// The most that Kafka allows. SCRAM clients pay this on every connection.
const ITERATIONS: u32 = 16_384;
const MIN_ITERATIONS: u32 = 4_096;
const MAX_SALT_BYTES: i64 = 128;
const ID_BYTES: usize = 16;
const LENGTH: RangeInclusive<usize> = 8..=1024;

/// Checks a new password. No error repeats it.
pub fn check(password: &str) -> Result<(), Failure> {
    let problem = if !LENGTH.contains(&password.len()) {
        format!("must have {} to {} bytes", LENGTH.start(), LENGTH.end())
    } else if password.chars().any(char::is_control) {
        "must not contain control characters".to_owned()
    } else if Token::parse(password).is_some() {
        "must not have the form of a token".to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::invalid("password", problem))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hash {
    Sha256,
    Sha512,
}

impl Hash {
    pub(super) fn other(self) -> Self {
        match self {
            Self::Sha256 => Self::Sha512,
            Self::Sha512 => Self::Sha256,
        }
    }

    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Self::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Self::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    pub(super) fn hmac(self, key: &[u8], data: &[u8]) -> Bytes {
        let key = hmac::Key::new(self.algorithms().0, key);
        Bytes::copy_from_slice(hmac::sign(&key, data).as_ref())
    }

    pub(super) fn digest(self, data: &[u8]) -> Bytes {
        let algorithm = self.algorithms().0.digest_algorithm();
        Bytes::copy_from_slice(digest::digest(algorithm, data).as_ref())
    }

    /// `StoredKey` and `ServerKey`.
    fn derive(self, password: &str, salt: &[u8], iterations: u32) -> (Bytes, Bytes) {
        let (hmac, algorithm) = self.algorithms();
        let mut salted = vec![0; hmac.digest_algorithm().output_len()];
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(
            algorithm,
            iterations,
            salt,
            password.as_bytes(),
            &mut salted,
        );
        self.keys_of(&salted)
    }

    fn keys_of(self, salted: &[u8]) -> (Bytes, Bytes) {
        let stored = self.digest(&self.hmac(salted, b"Client Key"));
        (stored, self.hmac(salted, b"Server Key"))
    }
}

envelope! {
    /// What is stored of a password. One that a Kafka client has set has the keys of only one mechanism.
    #[derive(Clone, PartialEq)]
    pub struct PasswordRecord: version 0, compat 0 {
        salt: Bytes,
        iterations: u32,
        /// `StoredKey` and `ServerKey` of SCRAM-SHA-256.
        sha256: (Bytes, Bytes),
        /// The same for SCRAM-SHA-512.
        sha512: (Bytes, Bytes),
    }
}

impl fmt::Debug for PasswordRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordRecord").finish_non_exhaustive()
    }
}

impl PasswordRecord {
    /// Takes milliseconds of CPU.
    pub fn new(password: &str, salt: [u8; 32]) -> Self {
        Self::with_iterations(password, &salt, ITERATIONS)
    }

    /// The records of a new password that SCRAM can verify with the challenges of `before`, a user's passwords. Takes milliseconds of CPU.
    pub fn succeeding(password: &str, before: &[Self]) -> Vec<Self> {
        let records = before.iter().map(|old| {
            let new = Self::with_iterations(password, &old.salt, old.iterations);
            match before.len() {
                1 => new,
                _ => new.without(old.plain_hash().other()),
            }
        });
        records.collect()
    }

    pub(super) fn with_iterations(password: &str, salt: &[u8], iterations: u32) -> Self {
        Self {
            salt: Bytes::copy_from_slice(salt),
            iterations,
            sha256: Hash::Sha256.derive(password, salt, iterations),
            sha512: Hash::Sha512.derive(password, salt, iterations),
        }
    }

    /// From the `SaltedPassword` of one mechanism, which is all that a Kafka client sends.
    pub fn salted(
        hash: Hash,
        salted: &[u8],
        salt: &[u8],
        iterations: i32,
    ) -> Result<Self, Failure> {
        let digest = hash.algorithms().0.digest_algorithm().output_len() as i64;
        for (field, value, least, most) in [
            (
                "iterations",
                iterations.into(),
                MIN_ITERATIONS.into(),
                ITERATIONS.into(),
            ),
            ("bytes of salt", salt.len() as i64, 1, MAX_SALT_BYTES),
            (
                "bytes of salted password",
                salted.len() as i64,
                digest,
                digest,
            ),
        ] {
            if !(least..=most).contains(&value) {
                return Err(Failure::invalid(
                    field,
                    format!("{value}; allowed: {least} to {most}"),
                ));
            }
        }
        let keys = hash.keys_of(salted);
        let both = Self {
            salt: Bytes::copy_from_slice(salt),
            iterations: iterations.unsigned_abs(),
            sha256: keys.clone(),
            sha512: keys,
        };
        Ok(both.without(hash.other()))
    }

    pub fn serves(&self, hash: Hash) -> bool {
        !self.keys(hash).0.is_empty()
    }

    pub(super) fn without(mut self, hash: Hash) -> Self {
        match hash {
            Hash::Sha256 => self.sha256 = Default::default(),
            Hash::Sha512 => self.sha512 = Default::default(),
        }
        self
    }

    /// The mechanism whose keys verify a password that is sent as it is.
    pub fn plain_hash(&self) -> Hash {
        match self.serves(Hash::Sha512) && !self.serves(Hash::Sha256) {
            true => Hash::Sha512,
            false => Hash::Sha256,
        }
    }

    /// Tells one mechanism's credential from any that replaces it. The salt can't, since a Kafka client may use one again.
    pub fn id(&self, hash: Hash) -> Bytes {
        let stored = &self.keys(hash).0;
        stored.slice(..ID_BYTES.min(stored.len()))
    }

    pub fn has_id(&self, id: &[u8]) -> bool {
        [&self.sha256.0, &self.sha512.0]
            .iter()
            .any(|stored| stored.get(..ID_BYTES) == Some(id))
    }

    /// A record that no password matches, so that an unknown user looks like a known one and takes as long.
    pub fn decoy(key: &[u8], user: &str) -> Self {
        Self {
            salt: Hash::Sha256.hmac(key, user.as_bytes()),
            iterations: ITERATIONS,
            sha256: Default::default(),
            sha512: Default::default(),
        }
    }

    /// Takes milliseconds of CPU.
    pub fn matches(&self, password: &str) -> bool {
        let hash = self.plain_hash();
        let (stored, _) = hash.derive(password, &self.salt, self.iterations);
        stored[..].ct_eq(&self.keys(hash).0[..]).into()
    }

    /// A quick hash by which a connection recognizes a password that it has verified against this record.
    pub fn fingerprint(&self, password: &str) -> [u8; 32] {
        let keyed = Sha256::new().chain_update(&self.keys(self.plain_hash()).1);
        keyed
            .chain_update(&self.salt)
            .chain_update(password)
            .finalize()
            .into()
    }

    pub(super) fn keys(&self, hash: Hash) -> &(Bytes, Bytes) {
        match hash {
            Hash::Sha256 => &self.sha256,
            Hash::Sha512 => &self.sha512,
        }
    }
}
