//! Gets the provider's keys over HTTP. Only the settings and the provider's own metadata choose the addresses, never a token.

use super::token::Key;
use crate::{
    config::{Settings, keys},
    object_stores::{http_url, install_tls, is_loopback},
    tls::FileSetting,
};
use imprint_client::tls;
use imprint_raft::disk::{Io, offloaded};
use reqwest::{Certificate, Client, Url, redirect::Policy};
use serde_json::Value;
use std::{error::Error, time::Duration};

/// For one document, from the DNS lookup to its last byte.
const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_DOCUMENT_BYTES: usize = 1 << 20;

pub(super) struct Fetcher {
    issuer: String,
    /// `None`: the provider's metadata names it.
    key_set: Option<String>,
    ca: Option<FileSetting>,
}

impl Fetcher {
    pub fn new(issuer: &str, settings: &Settings) -> Self {
        Self {
            issuer: issuer.to_owned(),
            key_set: settings.get(keys::AUTH_OIDC_JWKS_URL),
            ca: FileSetting::of(settings, keys::AUTH_OIDC_CA),
        }
    }

    pub async fn keys(&self, io: &Io) -> Result<Vec<Key>, String> {
        let url = match &self.key_set {
            Some(url) => parse(url)?,
            None => self.discover(io).await?,
        };
        Key::all_in(&self.get(&url, io).await?).map_err(|problem| format!("{url}: {problem}"))
    }

    /// The address of the key set, by OpenID Connect Discovery.
    async fn discover(&self, io: &Io) -> Result<Url, String> {
        let base = self.issuer.trim_end_matches('/');
        let url = parse(&format!("{base}/.well-known/openid-configuration"))?;
        let metadata = self.get(&url, io).await?;
        let field = |name: &str| metadata[name].as_str().unwrap_or_default();
        if field("issuer") != self.issuer {
            let (named, key) = (field("issuer"), keys::AUTH_OIDC_ISSUER);
            return Err(format!(
                "{url}: names the issuer {named:.200}, and {key} must be exactly that"
            ));
        }
        let key_set = http_url(field("jwks_uri"));
        key_set
            .filter(|named| named.scheme() == "https" || (is_loopback(named) && is_loopback(&url)))
            .ok_or_else(|| format!("{url}: its jwks_uri is not an https:// URL"))
    }

    async fn get(&self, url: &Url, io: &Io) -> Result<Value, String> {
        let client = self.client(url, io).await?;
        let failed = |error: reqwest::Error| format!("{url}: {}", causes(&error.without_url()));
        let mut response = client.get(url.clone()).send().await.map_err(failed)?;
        if !response.status().is_success() {
            return Err(format!("{url}: answered {}", response.status()));
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if body.len() + chunk.len() > MAX_DOCUMENT_BYTES {
                return Err(format!(
                    "{url}: the answer exceeds {MAX_DOCUMENT_BYTES} bytes"
                ));
            }
            body.extend_from_slice(&chunk);
        }
        serde_json::from_slice(&body).map_err(|error| format!("{url}: is not JSON: {error}"))
    }

    /// A new one each time, so that it follows the CA file.
    async fn client(&self, url: &Url, io: &Io) -> Result<Client, String> {
        install_tls();
        let mut builder = Client::builder().timeout(TIMEOUT).redirect(Policy::none());
        if is_loopback(url) {
            builder = builder.no_proxy();
        }
        if let Some(ca) = &self.ca {
            let pem = ca.read(io).await.map_err(|error| error.to_string())?;
            let roots = tls::certificates(&pem).map_err(|error| ca.error(error).to_string())?;
            builder =
                builder.tls_certs_only(roots.iter().flat_map(|der| Certificate::from_der(der)));
        } else if url.scheme() == "http" {
            // The system need not have any CAs then.
            builder = builder.tls_certs_only([]);
        }
        // It may read the system's CAs.
        let built = offloaded(io, move || builder.build()).await;
        built
            .map_err(|error| error.to_string())?
            .map_err(|error| causes(&error))
    }
}

fn parse(text: &str) -> Result<Url, String> {
    http_url(text).ok_or_else(|| format!("{text:?} is not a URL"))
}

fn causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    Vec::from_iter(chain.map(ToString::to_string)).join(": ")
}
