//! Decides about one token, given the provider's keys and the time.

use crate::access::users::{SSO_PREFIX, check_user};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey,
    jwk::{Jwk, KeyOperations, PublicKeyUse},
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

/// Entra ID lists up to 200 groups in a token.
pub const MAX_TOKEN_BYTES: usize = 32 << 10;
/// A token that names no key is tried with each.
const MAX_KEYS: usize = 100;
/// How far the provider's clock may be ahead, in seconds.
const CLOCK_SKEW: f64 = 60.0;

/// Why a token is not accepted. The texts reach clients and the audit log, so they hold nothing of the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the token has {0} bytes; the limit is {MAX_TOKEN_BYTES}")]
    TooLarge(usize),
    #[error("the token is not a JWT that is signed with RSA, ECDSA P-256 or P-384, or Ed25519")]
    Malformed,
    #[error("the token's issuer (iss) is not auth.oidc_issuer")]
    Issuer,
    #[error("the token's audience ({0}) is not in auth.oidc_audience")]
    Audience(String),
    #[error("the token is signed with a key that the provider does not publish")]
    UnknownKey,
    #[error("the token's signature is wrong")]
    Signature,
    #[error("the token has no expiry (exp)")]
    NoExpiry,
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet (nbf); check the clocks")]
    Early,
    #[error("the token's claim {0:?} must be 1 to 123 ASCII characters without spaces")]
    User(String),
    /// The token may be valid.
    #[error(
        "this node can't get the token's key from the OpenID Connect provider; its log says why"
    )]
    Unavailable,
}

/// Whom a valid token stands for, and until when.
#[derive(Debug)]
pub struct Verified {
    pub user: String,
    pub expires_us: u64,
}

/// One of the provider's public keys.
pub(super) struct Key {
    id: Option<String>,
    /// The only one that it is for, if the provider says so.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

impl Key {
    /// The keys of a JWK set that can verify tokens. The others are skipped. A provider may have withdrawn them all.
    pub fn all_in(set: &Value) -> Result<Vec<Key>, String> {
        let listed = set["keys"].as_array().ok_or("is not a JWK set")?;
        let keys = Vec::from_iter(listed.iter().filter_map(Key::parse));
        match keys.len() {
            ..=MAX_KEYS => Ok(keys),
            count => Err(format!(
                "has {count} public signing keys; allowed: {MAX_KEYS}"
            )),
        }
    }

    fn parse(json: &Value) -> Option<Key> {
        let jwk: Jwk = serde_json::from_value(json.clone()).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let algorithm = json["alg"].as_str().map(str::parse).transpose().ok()?;
        let signs = matches!(
            jwk.common.public_key_use,
            None | Some(PublicKeyUse::Signature)
        );
        let operations = jwk.common.key_operations;
        let verifies = operations.is_none_or(|all| all.contains(&KeyOperations::Verify));
        let id = jwk.common.key_id;
        (signs && verifies && key.family() != AlgorithmFamily::Hmac).then_some(Key {
            id,
            algorithm,
            key,
        })
    }
}

/// The fields that matter here.
#[derive(Deserialize)]
struct Header {
    alg: Algorithm,
    kid: Option<String>,
    crit: Option<Value>,
}

fn decode<T: DeserializeOwned>(part: &str) -> Result<T, Refusal> {
    let json = URL_SAFE_NO_PAD.decode(part).ok();
    let decoded = json.and_then(|json| serde_json::from_slice(&json).ok());
    decoded.ok_or(Refusal::Malformed)
}

/// What a token must say.
pub(super) struct Expected {
    pub issuer: String,
    pub audiences: Vec<String>,
    pub audience_claim: String,
    pub user_claim: String,
}

impl Expected {
    pub fn verify(&self, token: &str, keys: &[Key], now_us: u64) -> Result<Verified, Refusal> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(Refusal::TooLarge(token.len()));
        }
        // What needs no key comes first, so that only a token that could be valid makes the node ask the provider.
        let (signed, signature) = token.rsplit_once('.').ok_or(Refusal::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(Refusal::Malformed)?;
        let (header, claims): (Header, Value) = (decode(header)?, decode(claims)?);
        let is_symmetric = matches!(
            header.alg,
            Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512
        );
        if is_symmetric || header.crit.is_some() {
            return Err(Refusal::Malformed);
        }
        if claims["iss"] != self.issuer {
            return Err(Refusal::Issuer);
        }
        let expires_us = expiry(&claims, now_us)?;

        let mut refusal = Refusal::UnknownKey;
        for key in keys
            .iter()
            .filter(|key| header.kid.is_none() || key.id == header.kid)
        {
            refusal = Refusal::Signature;
            if key.algorithm.is_some_and(|only| only != header.alg) {
                continue;
            }
            let verified =
                jsonwebtoken::crypto::verify(signature, signed.as_bytes(), &key.key, header.alg);
            if verified.map_err(|_| Refusal::Malformed)? {
                self.check_audience(&claims)?;
                let user = self.user(&claims)?;
                return Ok(Verified { user, expires_us });
            }
        }
        Err(refusal)
    }

    fn check_audience(&self, claims: &Value) -> Result<(), Refusal> {
        let claim = &claims[&self.audience_claim];
        let named = claim
            .as_array()
            .map_or(std::slice::from_ref(claim), Vec::as_slice);
        let is_ours = |one: &Value| self.audiences.iter().any(|ours| one == ours);
        match named.iter().any(is_ours) {
            true => Ok(()),
            false => Err(Refusal::Audience(self.audience_claim.clone())),
        }
    }

    fn user(&self, claims: &Value) -> Result<String, Refusal> {
        let name = claims[&self.user_claim].as_str().unwrap_or_default();
        let user = format!("{SSO_PREFIX}{name}");
        check_user("user", &user).map_err(|_| Refusal::User(self.user_claim.clone()))?;
        Ok(user)
    }
}

/// The end of a token that is valid now, in microseconds since the Unix epoch.
fn expiry(claims: &Value, now_us: u64) -> Result<u64, Refusal> {
    let now = now_us as f64 / 1e6;
    let expires = claims["exp"].as_f64().ok_or(Refusal::NoExpiry)?;
    let begins = claims.get("nbf").map_or(Some(now), Value::as_f64);
    if expires <= now {
        return Err(Refusal::Expired);
    }
    if begins.ok_or(Refusal::Malformed)? > now + CLOCK_SKEW {
        return Err(Refusal::Early);
    }
    Ok((expires * 1e6) as u64)
}
