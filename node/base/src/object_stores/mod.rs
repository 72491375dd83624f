//! Opens a bucket or a directory through `object_store`, for backups and for tiered storage.
//!
//! Without keys, `object_store` would ask a cloud's metadata service, and retry for a long time where there is none. So each
//! provider's module refuses to go on without keys, unless [`Access::may_use_role`] is set.

mod azure;
mod gcs;
mod location;
mod s3;

pub use location::{FORMS, Location, Provider, Remote};

use crate::support::{
    http_client::{USER_AGENT, http_url, install_tls},
    private_file,
};
use imprint_raft::causes::with_causes;
use object_store::{
    Certificate, ClientConfigKey, ClientOptions, ObjectStore, RetryConfig,
    list::{PaginatedListOptions, PaginatedListStore},
    local::LocalFileSystem,
    path::Path,
    prefix::PrefixStore,
};
use std::{fs, io, sync::Arc, time::Duration};

/// The default of 30 s is too short for several large requests at once on a slow link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Why a bucket cannot be opened. No text has a secret.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("{0} contains a space, a newline or a character outside ASCII")]
    Header(String),
    #[error("no credentials")]
    NoCredentials,
    #[error("the endpoint {0:?} is not an http:// or https:// URL")]
    Endpoint(String),
    #[error(transparent)]
    File(#[from] io::Error),
    #[error("{0}")]
    Client(String),
}

/// How to reach a provider. What is unset comes from the provider's environment variables.
#[derive(Debug, Clone, Default)]
pub struct Access {
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub credentials_file: Option<String>,
    pub ca_file: Option<String>,
    /// Whether the identity of the machine, task or pod may be used if there are no keys.
    pub may_use_role: bool,
    pub retry: RetryConfig,
}

/// The values that must not appear in an error: S3 repeats the key id and the token when it rejects a signature.
#[derive(Default, PartialEq)]
struct Secrets(Vec<String>);

impl Secrets {
    fn describe(&self, error: &object_store::Error) -> String {
        let secrets = self.0.iter().filter(|secret| !secret.is_empty());
        let text = secrets.fold(with_causes(error), |text, secret| {
            text.replace(secret, "(hidden)")
        });
        // The server's details follow its code and message. They may have a role's token, or the request in hex.
        let text = match text.split_once("</Message>") {
            Some((head, _)) => format!("{head}</Message>"),
            None => text,
        };
        // A shared access signature is part of the request's URL, in another encoding than the one that was configured.
        let mut parts = text.split("sig=");
        let head = parts.next().unwrap_or_default().to_owned();
        parts.fold(head, |text, part| {
            let end = part.find(['&', ' ', ')']).unwrap_or(part.len());
            format!("{text}sig=(hidden){}", &part[end..])
        })
    }
}

/// A client of one bucket or directory. Names are relative to the URL.
pub struct Opened {
    pub objects: Arc<dyn ObjectStore>,
    /// The whole bucket, and the URL's prefix.
    pages: Option<(Arc<dyn PaginatedListStore>, Path)>,
    secrets: Secrets,
}

impl Opened {
    /// Reads the files that `access` names, and sends no request. Blocks.
    pub fn bucket(remote: &Remote, access: &Access) -> Result<Self, SetupError> {
        install_tls();
        match remote.provider {
            Provider::S3 => s3::open(remote, access),
            Provider::Azure => azure::open(remote, access),
            Provider::Gcs => gcs::open(remote, access),
        }
    }

    /// Opens a directory that exists. A write returns once the file and its name are synced. Blocks.
    pub fn directory(path: &str) -> io::Result<Self> {
        fs::read_dir(path)?;
        Ok(Self {
            objects: Arc::new(LocalFileSystem::new_with_prefix(path)?.with_fsync(true)),
            pages: None,
            secrets: Secrets::default(),
        })
    }

    fn built<S: ObjectStore + PaginatedListStore>(
        built: object_store::Result<S>,
        remote: &Remote,
        secrets: Secrets,
    ) -> Result<Self, SetupError> {
        let store = built.map_err(|error| SetupError::Client(secrets.describe(&error)))?;
        let (store, prefix) = (Arc::new(store), remote.prefix.clone());
        let whole: Arc<dyn ObjectStore> = store.clone();
        Ok(Self {
            objects: Arc::new(PrefixStore::new(whole, prefix.clone())),
            pages: Some((store, prefix)),
            secrets,
        })
    }

    /// The error with its causes, and without secrets.
    pub fn describe(&self, error: &object_store::Error) -> String {
        self.secrets.describe(error)
    }

    pub fn has_same_keys(&self, other: &Self) -> bool {
        self.secrets == other.secrets
    }

    /// One request's worth of the names directly in `dir`, and the token of the next.
    pub async fn list_page(
        &self,
        dir: &Path,
        page_token: Option<String>,
    ) -> object_store::Result<(Vec<String>, Option<String>)> {
        let (dir, listed, next) = match &self.pages {
            None => (
                dir.clone(),
                self.objects.list_with_delimiter(Some(dir)).await?,
                None,
            ),
            Some((pages, prefix)) => {
                let dir = Path::from_iter(prefix.parts().chain(dir.parts()));
                let options = PaginatedListOptions {
                    delimiter: Some("/".into()),
                    page_token,
                    ..PaginatedListOptions::default()
                };
                let page = pages
                    .list_paginated(Some(&format!("{dir}/")), options)
                    .await?;
                (
                    dir,
                    page.result,
                    page.page_token.filter(|token| !token.is_empty()),
                )
            }
        };
        let paths = listed.objects.into_iter().map(|object| object.location);
        let paths = paths
            .chain(listed.common_prefixes)
            .filter(|path| *path != dir);
        let names = paths.filter_map(|path| path.filename().map(str::to_owned));
        Ok((names.collect(), next))
    }
}

impl Access {
    fn client_options(&self) -> io::Result<ClientOptions> {
        let options = ClientOptions::new()
            .with_timeout(REQUEST_TIMEOUT)
            .with_config(ClientConfigKey::UserAgent, USER_AGENT);
        let Some(path) = self.ca_file.as_deref().map(std::path::Path::new) else {
            return Ok(options);
        };
        let certificates = Certificate::from_pem_bundle(private_file::read(path)?.as_bytes());
        let certificates = certificates.ok().filter(|all| !all.is_empty());
        let none = || private_file::named(path, &io::Error::other("no PEM certificate found"));
        let certificates = certificates.ok_or_else(none)?.into_iter();
        Ok(certificates.fold(options, ClientOptions::with_root_certificate))
    }

    /// What `parse` finds in the credentials file, if there is one. Its error must repeat nothing of the text.
    fn read_credentials<T>(
        &self,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> io::Result<Option<T>> {
        let Some(path) = self.credentials_file.as_deref().map(std::path::Path::new) else {
            return Ok(None);
        };
        let parsed = parse(&private_file::read(path)?).map(Some);
        parsed.map_err(|problem| private_file::named(path, &io::Error::other(problem)))
    }
}

/// The environment variables that begin with `prefix`, with their names in lower case.
fn variables(prefix: &str) -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(move |(name, value)| {
        let name = name.to_str().filter(|name| name.starts_with(prefix))?;
        Some((name.to_ascii_lowercase(), value.into_string().ok()?))
    })
}

/// A line `NAME = VALUE` of an INI file or a shell script, with the name in lower case.
fn assignment(line: &str) -> Option<(String, String)> {
    let (name, value) = line.split_once('=')?;
    let name = name.trim().trim_start_matches("export ");
    let value = value.trim().trim_matches(['"', '\'']);
    Some((name.to_ascii_lowercase(), value.to_owned()))
}

/// `object_store` panics on a value that cannot be part of a header or URL.
fn check_header(key: impl AsRef<str>, value: Option<String>) -> Result<(), SetupError> {
    match value.is_none_or(|value| value.bytes().all(|byte| byte.is_ascii_graphic())) {
        true => Ok(()),
        false => Err(SetupError::Header(key.as_ref().to_uppercase())),
    }
}

/// The URL in its normal form, and whether it is without TLS.
fn check_endpoint(endpoint: String) -> Result<(String, bool), SetupError> {
    let url = http_url(&endpoint).ok_or(SetupError::Endpoint(endpoint))?;
    let text = url.as_str().trim_end_matches('/').to_owned();
    Ok((text, url.scheme() == "http"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_keeps_its_cause_and_loses_the_credentials() {
        let secrets = Secrets(vec!["AKIA1".into(), String::new()]);
        let said = "GET /b?sig=a%2Fb&sv=1 403: <Code>Denied</Code><Message>AKIA1 is unknown</Message><Token>of a role</Token>";
        let error = object_store::Error::Generic {
            store: "S3",
            source: said.into(),
        };
        let text = secrets.describe(&error);
        let expected =
            "/b?sig=(hidden)&sv=1 403: <Code>Denied</Code><Message>(hidden) is unknown</Message>";
        assert!(text.ends_with(expected), "{text}");
    }
}
