//! Opens an S3 bucket or a directory through `object_store`, for backups and for tiered storage.

use object_store::{
    ClientConfigKey, ObjectStore,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as Key},
    local::LocalFileSystem,
    path::Path,
    prefix::PrefixStore,
};
use std::{fs, io, sync::Arc};

/// Why a bucket cannot be opened. No text has a secret.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SetupError {
    #[error("a bucket's name has letters, digits, '.', '_' and '-'")]
    Name,
    #[error(transparent)]
    Prefix(#[from] object_store::path::Error),
    #[error("{0} contains a space, a newline or a character outside ASCII")]
    Header(String),
    #[error("no credentials")]
    NoCredentials,
    #[error("the endpoint {0:?} is not an http:// or https:// URL")]
    Endpoint(String),
    #[error(transparent)]
    Client(#[from] object_store::Error),
}

/// How to reach an S3 server.
pub(crate) struct S3Access {
    /// Has the `AWS_*` variables, and whatever overrides them.
    pub builder: AmazonS3Builder,
    pub endpoint: Option<String>,
    /// Whether the role of the instance, task or pod may be used if there is no access key.
    pub may_use_role: bool,
}

/// Splits `BUCKET/PREFIX`.
pub(crate) fn bucket_and_prefix(location: &str) -> Result<(&str, Path), SetupError> {
    let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    match !name.is_empty() && name.bytes().all(is_plain) {
        true => Ok((name, Path::parse(prefix)?)),
        false => Err(SetupError::Name),
    }
}

/// Opens `BUCKET/PREFIX`. It sends no request.
pub(crate) fn bucket(location: &str, access: S3Access) -> Result<Arc<dyn ObjectStore>, SetupError> {
    let (name, prefix) = bucket_and_prefix(location)?;
    let mut builder = access.builder.with_bucket_name(name);
    // `object_store` panics on a value that cannot be part of a header or URL.
    for key in [Key::AccessKeyId, Key::Token, Key::Region] {
        let value = builder.get_config_value(&key).unwrap_or_default();
        if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(SetupError::Header(key.as_ref().to_uppercase()));
        }
    }
    // Otherwise it would ask the instance metadata service, and retry for a long time where there is none.
    if builder.get_config_value(&Key::AccessKeyId).is_none() && !access.may_use_role {
        return Err(SetupError::NoCredentials);
    }
    let endpoint = access
        .endpoint
        .or_else(|| builder.get_config_value(&Key::S3Endpoint))
        .or_else(|| builder.get_config_value(&Key::Endpoint));
    if let Some(endpoint) = endpoint {
        let url = http_url(&endpoint).ok_or(SetupError::Endpoint(endpoint))?;
        builder = builder
            .with_allow_http(url.scheme() == "http")
            .with_config(Key::S3Endpoint, url.as_str().trim_end_matches('/'));
    }
    // The default of 30 s is too short for several large requests at once on a slow link.
    if std::env::var_os("AWS_TIMEOUT").is_none() {
        builder = builder.with_config(Key::Client(ClientConfigKey::Timeout), "120s");
    }
    install_tls();
    Ok(Arc::new(PrefixStore::new(builder.build()?, prefix)))
}

/// Chooses the cryptography of HTTP clients. Call it before building one.
pub(crate) fn install_tls() {
    // It fails only if there is one already.
    #[allow(deprecated, reason = "ring has no post-quantum key exchange")]
    let _ = rustls::crypto::ring::default_provider().install_default();
}

pub(crate) fn is_loopback(url: &reqwest::Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost"
        || host
            .parse()
            .is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

pub(crate) fn http_url(text: &str) -> Option<reqwest::Url> {
    let url = reqwest::Url::parse(text).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https"))
}

/// Opens a directory that exists. A write returns once the file and its name are synced. Blocks.
pub(crate) fn directory(path: &str) -> io::Result<LocalFileSystem> {
    fs::read_dir(path)?;
    Ok(LocalFileSystem::new_with_prefix(path)?.with_fsync(true))
}
