//! Requests to the HTTP services that an operator names: login providers and schema registries.

use imprint_client::tls;
use reqwest::{Certificate, Client, Response, Url, redirect::Policy};
use std::{error::Error, time::Duration};

/// For one request, from the DNS lookup to its last byte.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Common firewall rules refuse a request without one.
pub(crate) const USER_AGENT: &str = concat!("imprint/", env!("CARGO_PKG_VERSION"));

/// Chooses the cryptography of HTTP clients. Call it before building one.
pub(crate) fn install_tls() {
    // It fails only if there is one already.
    #[allow(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
}

pub(crate) fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost"
        || host
            .parse()
            .is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

pub fn http_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https"))
}

/// The CAs in a PEM file.
pub fn roots(pem: &[u8]) -> Result<Vec<Certificate>, String> {
    let roots = tls::certificates(pem).map_err(|error| error.to_string())?;
    Ok(roots
        .iter()
        .flat_map(|der| Certificate::from_der(der))
        .collect())
}

/// A client that follows no redirect. Without `roots` it may read the system's CAs, which blocks.
pub fn client_for(url: &Url, roots: Option<Vec<Certificate>>) -> Result<Client, String> {
    install_tls();
    let mut builder = Client::builder()
        .user_agent(USER_AGENT)
        .timeout(TIMEOUT)
        .redirect(Policy::none());
    if is_loopback(url) {
        builder = builder.no_proxy();
    }
    // Without TLS the system need not have any CAs.
    if let Some(roots) = roots.or((url.scheme() == "http").then(Vec::new)) {
        builder = builder.tls_certs_only(roots);
    }
    builder.build().map_err(problem)
}

pub async fn body_of(mut response: Response, max_bytes: usize) -> Result<Vec<u8>, String> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(problem)? {
        if body.len() + chunk.len() > max_bytes {
            return Err(format!("the answer exceeds {max_bytes} bytes"));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// With its causes, and without the URL, which may hold a secret.
pub fn problem(error: reqwest::Error) -> String {
    let error: &(dyn Error + 'static) = &error.without_url();
    let chain = std::iter::successors(Some(error), |&error| error.source());
    Vec::from_iter(chain.map(ToString::to_string)).join(": ")
}
