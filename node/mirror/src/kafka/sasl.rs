//! The client's side of PLAIN, SCRAM (RFC 5802) and OAUTHBEARER, as Kafka uses them: no channel binding, and no normalization of
//! passwords.

use super::{
    connection::{Connection, check, failed},
    oauth::{Bearer, OAUTHBEARER},
};
use crate::source::SourceError;
use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_raft::seams::Entropy;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use ring::{digest, hmac, pbkdf2};
use std::{num::NonZeroU32, ops::RangeInclusive, str::FromStr, time::Duration};

/// The SCRAM iterations that Kafka allows. Fewer would expose the password, and more would let a broker keep this thread busy.
const ITERATIONS: RangeInclusive<u32> = 4096..=16_384;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Login {
    pub mechanism: Mechanism,
    pub user: String,
    pub password: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mechanism {
    Plain,
    Sha256,
    Sha512,
}

impl Mechanism {
    pub const NAMES: &str = "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER";

    fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }
}

impl FromStr for Mechanism {
    type Err = SourceError;

    fn from_str(name: &str) -> Result<Self, SourceError> {
        let mut all = [Self::Plain, Self::Sha256, Self::Sha512].into_iter();
        let known = all.find(|known| known.name().eq_ignore_ascii_case(name));
        known.ok_or_else(|| failed(format_args!("mechanism {name:?} is not {}", Self::NAMES)))
    }
}

pub(crate) enum Sasl {
    Password(Login),
    Bearer(Box<Bearer>),
}

impl Sasl {
    /// Begins or renews (KIP-368) the connection's session. Returns how long it lasts, if the broker limits that.
    pub(super) async fn log_in(
        &self,
        connection: &mut Connection,
        entropy: &dyn Entropy,
    ) -> Result<Option<Duration>, SourceError> {
        let mut exchange = Exchange {
            connection,
            lifetime: None,
        };
        let (result, who) = match self {
            Self::Password(login) => (
                exchange.password(login, entropy).await,
                format!("of {:?}", login.user),
            ),
            Self::Bearer(bearer) => (exchange.bearer(bearer).await, format!("with {OAUTHBEARER}")),
        };
        result.map_err(|error| failed(format_args!("the login {who} failed: {error}")))?;
        Ok(exchange.lifetime)
    }
}

struct Exchange<'a> {
    connection: &'a mut Connection,
    lifetime: Option<Duration>,
}

impl Exchange<'_> {
    async fn handshake(&mut self, mechanism: &'static str) -> Result<(), SourceError> {
        let request = SaslHandshakeRequest::default().with_mechanism(mechanism.into());
        let offered = self.connection.call(1, |_| request).await?;
        let enabled =
            Vec::from_iter(offered.mechanisms.iter().take(10).map(|name| name.as_str())).join(", ");
        check(
            offered.error_code,
            Some(&format!("the listener has {enabled}").into()),
        )
    }

    async fn send(&mut self, message: String) -> Result<String, SourceError> {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let reply = self.connection.call(1, |_| request).await?;
        check(reply.error_code, reply.error_message.as_ref())?;
        let lifetime_ms = u64::try_from(reply.session_lifetime_ms).ok();
        self.lifetime = lifetime_ms.filter(|ms| *ms > 0).map(Duration::from_millis);
        Ok(String::from_utf8_lossy(&reply.auth_bytes).into_owned())
    }

    async fn password(&mut self, login: &Login, entropy: &dyn Entropy) -> Result<(), SourceError> {
        self.handshake(login.mechanism.name()).await?;
        if login.mechanism == Mechanism::Plain {
            let message = format!("\0{}\0{}", login.user, login.password);
            return self.send(message).await.map(drop);
        }
        let mut nonce = [0; 18];
        entropy.fill(&mut nonce);
        let scram = Scram {
            login,
            nonce: STANDARD.encode(nonce),
        };
        let challenge = self.send(format!("n,,{}", scram.first())).await?;
        let (proof, signature) = scram.answer(&challenge)?;
        match self.send(proof).await?.split(',').next() == Some(&signature) {
            true => Ok(()),
            false => Err(failed("the broker does not know the password")),
        }
    }

    async fn bearer(&mut self, bearer: &Bearer) -> Result<(), SourceError> {
        let message = bearer.message().await?;
        self.handshake(OAUTHBEARER).await?;
        let error = match self.send(message).await {
            Ok(challenge) if challenge.is_empty() => return Ok(()),
            // A challenge is a refusal. The broker sends its error once the client has acknowledged that.
            Ok(_) => self.send("\x01".to_owned()).await.err(),
            Err(error) => Some(error),
        };
        bearer.discard().await;
        Err(error.unwrap_or_else(|| failed("the broker refuses the token")))
    }
}

struct Scram<'a> {
    login: &'a Login,
    nonce: String,
}

impl Scram<'_> {
    fn first(&self) -> String {
        format!(
            "n={},r={}",
            self.login.user.replace('=', "=3D").replace(',', "=2C"),
            self.nonce
        )
    }

    /// The client's final message, and the one that the server must answer with.
    fn answer(&self, challenge: &str) -> Result<(String, String), SourceError> {
        let field = |name| {
            challenge
                .split(',')
                .find_map(|field| field.strip_prefix(name))
        };
        let nonce = field("r=").filter(|nonce| nonce.starts_with(&self.nonce));
        let salt = field("s=").and_then(|salt| STANDARD.decode(salt).ok());
        let iterations = field("i=").and_then(|count| count.parse::<NonZeroU32>().ok());
        let ((nonce, salt), iterations) = nonce
            .zip(salt)
            .zip(iterations)
            .ok_or_else(|| failed("the SCRAM challenge is malformed"))?;
        if !ITERATIONS.contains(&iterations.get()) {
            return Err(failed(format_args!(
                "the SCRAM challenge has {iterations} iterations; allowed: {ITERATIONS:?}"
            )));
        }
        let (derive, sign) = match self.login.mechanism {
            Mechanism::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512),
            _ => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256),
        };
        let mac = |key: &[u8], text: &str| {
            hmac::sign(&hmac::Key::new(sign, key), text.as_bytes())
                .as_ref()
                .to_vec()
        };
        let mut salted = vec![0; sign.digest_algorithm().output_len()];
        pbkdf2::derive(
            derive,
            iterations,
            &salt,
            self.login.password.as_bytes(),
            &mut salted,
        );
        let signed = format!("c=biws,r={nonce}");
        let transcript = format!("{},{challenge},{signed}", self.first());
        let client_key = mac(&salted, "Client Key");
        let signature = mac(
            digest::digest(sign.digest_algorithm(), &client_key).as_ref(),
            &transcript,
        );
        let proof = Vec::from_iter(client_key.iter().zip(signature).map(|(a, b)| a ^ b));
        let verifier = STANDARD.encode(mac(&mac(&salted, "Server Key"), &transcript));
        Ok((
            format!("{signed},p={}", STANDARD.encode(proof)),
            format!("v={verifier}"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_rfc_7677_is_answered_and_a_weak_challenge_is_not() {
        let login = Login {
            mechanism: Mechanism::Sha256,
            user: "user".into(),
            password: "pencil".into(),
        };
        let scram = Scram {
            login: &login,
            nonce: "rOprNGfwEbeRWgbNEkqO".into(),
        };
        let challenge = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        let (proof, signature) = scram.answer(challenge).unwrap();
        assert!(proof.ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        assert_eq!(signature, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        for (from, to) in [
            ("i=4096", "i=1"),
            ("i=4096", "i=4000000000"),
            ("r=r", "r=x"),
            (",s=", ","),
        ] {
            assert!(scram.answer(&challenge.replace(from, to)).is_err(), "{to}");
        }
    }
}
