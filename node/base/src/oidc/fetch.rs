//! Gets the provider's keys over HTTP or from a file. Only the settings and the provider's own metadata choose the addresses, never a token.

use super::token::Key;
use crate::{
    config::{Settings, keys, without_credentials},
    support::http_client::{body_of, client_for, http_url, is_loopback, problem, roots},
    tls::FileSetting,
};
use imprint_raft::disk::{Io, offloaded};
use reqwest::{Client, Url};
use serde_json::Value;
use std::fmt::Display;

pub(super) const MAX_DOCUMENT_BYTES: usize = 1 << 20;

pub(super) struct Fetcher {
    issuer: String,
    /// `None`: the provider's metadata names it.
    key_set: Option<String>,
    key_file: Option<FileSetting>,
    ca: Option<FileSetting>,
    bearer: Option<FileSetting>,
}

impl Fetcher {
    pub fn new(issuer: &str, settings: &Settings) -> Self {
        Self {
            issuer: issuer.to_owned(),
            key_set: settings.get(keys::AUTH_OIDC_JWKS_URL),
            key_file: FileSetting::of(settings, keys::AUTH_OIDC_JWKS_FILE),
            ca: FileSetting::of(settings, keys::AUTH_OIDC_CA),
            bearer: FileSetting::of(settings, keys::AUTH_OIDC_BEARER_FILE),
        }
    }

    pub async fn keys(&self, io: &Io) -> Result<Vec<Key>, String> {
        if let Some(file) = &self.key_file {
            let json = file.read(io).await.map_err(|error| error.to_string())?;
            let set =
                serde_json::from_slice(&json).map_err(|error| format!("is not JSON: {error}"));
            let keys = set.and_then(|set| Key::all_in(&set));
            return keys.map_err(|problem| file.error(problem).to_string());
        }
        let url = match &self.key_set {
            Some(url) => parse(url)?,
            None => self.discover(io).await?,
        };
        let keys = Key::all_in(&self.get(&url, io).await?);
        keys.map_err(|problem| at(&url, problem))
    }

    /// The address of the key set, by OpenID Connect Discovery.
    async fn discover(&self, io: &Io) -> Result<Url, String> {
        let base = self.issuer.trim_end_matches('/');
        let url = parse(&format!("{base}/.well-known/openid-configuration"))?;
        let metadata = self.get(&url, io).await?;
        let field = |name: &str| metadata[name].as_str().unwrap_or_default();
        if field("issuer") != self.issuer {
            let (named, key) = (field("issuer"), keys::AUTH_OIDC_ISSUER);
            let problem = format!("names the issuer {named:.200}, and {key} must be exactly that");
            return Err(at(&url, problem));
        }
        let key_set = http_url(field("jwks_uri"));
        key_set
            .filter(|named| named.scheme() == "https" || (is_loopback(named) && is_loopback(&url)))
            .ok_or_else(|| at(&url, "its jwks_uri is not an https:// URL"))
    }

    async fn get(&self, url: &Url, io: &Io) -> Result<Value, String> {
        let client = self.client(url, io).await?;
        let mut request = client.get(url.clone());
        if let Some(file) = &self.bearer {
            if url.scheme() != "https" && !is_loopback(url) {
                return Err(at(url, format!("{} is only sent over https", file.key)));
            }
            let token = file.read(io).await.map_err(|error| error.to_string())?;
            request = request.bearer_auth(String::from_utf8_lossy(&token).trim());
        }
        let response = request
            .send()
            .await
            .map_err(|error| at(url, problem(error)))?;
        if !response.status().is_success() {
            return Err(at(url, format!("answered {}", response.status())));
        }
        let body = body_of(response, MAX_DOCUMENT_BYTES)
            .await
            .map_err(|problem| at(url, problem))?;
        serde_json::from_slice(&body).map_err(|error| at(url, format!("is not JSON: {error}")))
    }

    /// A new one each time, so that it follows the CA file.
    async fn client(&self, url: &Url, io: &Io) -> Result<Client, String> {
        let mut given = None;
        if let Some(ca) = &self.ca {
            let pem = ca.read(io).await.map_err(|error| error.to_string())?;
            given = Some(roots(&pem).map_err(|error| ca.error(error).to_string())?);
        }
        let url = url.clone();
        offloaded(io, move || client_for(&url, given))
            .await
            .map_err(|error| error.to_string())?
    }
}

pub(super) fn parse(text: &str) -> Result<Url, String> {
    http_url(text).ok_or_else(|| format!("{:?} is not a URL", without_credentials(text)))
}

/// A problem at a URL, for the log.
pub(super) fn at(url: &Url, problem: impl Display) -> String {
    format!("{}: {problem}", without_credentials(url.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_does_not_show_the_secrets_of_its_url() {
        let url = parse("https://user:secret@idp.invalid/keys?key=secret").unwrap();
        for text in [
            at(&url, "fails"),
            parse("ftp://user:secret@idp.invalid").unwrap_err(),
        ] {
            assert!(
                text.contains("idp.invalid") && !text.contains("secret"),
                "{text}"
            );
        }
    }
}
