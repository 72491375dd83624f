//! The server's side of SCRAM (RFC 5802), as Kafka uses it: no channel binding, and no normalization of passwords.

use super::password::{Hash, PasswordRecord};
use base64::{Engine, engine::general_purpose::STANDARD};
use subtle::ConstantTimeEq;

pub struct ClientFirst<'a> {
    /// Not unescaped, since user names have neither `,` nor `=`.
    pub user: &'a str,
    nonce: &'a str,
    header: &'a str,
    bare: &'a str,
}

impl<'a> ClientFirst<'a> {
    pub fn parse(message: &'a str) -> Option<Self> {
        let (binding, rest) = message.split_once(',')?;
        let (acts_as, bare) = rest.split_once(',')?;
        let mut attributes = bare.split(',');
        let user = attributes.next()?.strip_prefix("n=")?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        let as_itself = acts_as.is_empty() || acts_as.strip_prefix("a=") == Some(user);
        (matches!(binding, "n" | "y") && as_itself && !nonce.is_empty()).then_some(Self {
            user,
            nonce,
            header: message.strip_suffix(bare)?,
            bare,
        })
    }

    pub fn challenge(&self, hash: Hash, password: PasswordRecord, nonce: &str) -> Challenge {
        let nonce = format!("{}{nonce}", self.nonce);
        let salt = STANDARD.encode(&password.salt);
        Challenge {
            user: self.user.to_owned(),
            server_first: format!("r={nonce},s={salt},i={}", password.iterations),
            password,
            hash,
            nonce,
            binding: STANDARD.encode(self.header),
            client_first: self.bare.to_owned(),
        }
    }
}

/// An exchange that waits for the client's proof.
pub struct Challenge {
    pub user: String,
    pub server_first: String,
    pub password: PasswordRecord,
    pub hash: Hash,
    nonce: String,
    binding: String,
    client_first: String,
}

impl Challenge {
    /// The server's final message, if the client's proves that it knows the password.
    pub fn verify(&self, client_final: &str) -> Option<String> {
        let (signed, proof) = client_final.rsplit_once(",p=")?;
        let mut attributes = signed.split(',');
        let binding = attributes.next()?.strip_prefix("c=")?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        let transcript = format!("{},{},{signed}", self.client_first, self.server_first);
        let (stored_key, server_key) = self.password.keys(self.hash);
        let signature = self.hash.hmac(stored_key, transcript.as_bytes());
        let proof = STANDARD.decode(proof).ok()?;
        // Older librdkafka repeats its own nonce in front.
        if binding != self.binding
            || !nonce.ends_with(&self.nonce)
            || proof.len() != signature.len()
        {
            return None;
        }
        let client_key: Vec<u8> = proof.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        let proven = self.hash.digest(&client_key)[..].ct_eq(&stored_key[..]);
        let verifier = self.hash.hmac(server_key, transcript.as_bytes());
        bool::from(proven).then(|| format!("v={}", STANDARD.encode(verifier)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const FINAL: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    fn challenge(password: &str, nonce: &str) -> Challenge {
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let password = PasswordRecord::with_iterations(password, &salt, 4096);
        let first = ClientFirst::parse("n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap();
        first.challenge(Hash::Sha256, password, nonce)
    }

    #[test]
    fn the_example_of_rfc_7677_verifies() {
        let verified = challenge("pencil", NONCE).verify(FINAL).unwrap();
        assert_eq!(verified, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn a_wrong_password_a_replay_and_a_cut_message_are_refused() {
        assert_eq!(challenge("pen", NONCE).verify(FINAL), None);
        assert_eq!(challenge("pencil", "fresh").verify(FINAL), None);
        let right = challenge("pencil", NONCE);
        assert!((0..FINAL.len()).all(|cut| right.verify(&FINAL[..cut]).is_none()));
        for first in ["", "n,a=admin,n=user,r=x", "p=tls-unique,,n=user,r=x"] {
            assert!(ClientFirst::parse(first).is_none(), "{first}");
        }
    }
}
