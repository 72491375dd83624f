//! API tokens: `imp_`, a public id, `_` and a 256-bit secret, both in hex. The secret is random, so a plain hash protects it.

use super::password::Hash;
use bytes::Bytes;
use imprint_raft::seams::Entropy;
use subtle::ConstantTimeEq;

const PREFIX: &str = "imp_";

pub struct Token {
    pub id: String,
    secret: String,
}

impl Token {
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let word = || format!("{:016x}", entropy.next_u64());
        Self {
            id: word(),
            secret: [word(), word(), word(), word()].concat(),
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (id, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
        (is_id(id) && secret.len() == 64).then(|| Self {
            id: id.to_owned(),
            secret: secret.to_owned(),
        })
    }

    /// The text that the client presents.
    pub fn reveal(&self) -> String {
        format!("{PREFIX}{}_{}", self.id, self.secret)
    }

    pub fn hash(&self) -> Bytes {
        Hash::Sha256.digest(self.secret.as_bytes())
    }

    pub fn matches(&self, hash: &[u8]) -> bool {
        self.hash()[..].ct_eq(hash).into()
    }
}

pub fn is_id(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
