//! The files that the `tls` settings name, and which of them each port uses.

use super::Port;
use crate::{
    config::{Settings, keys},
    support::text_file,
};
use imprint_raft::disk::{Io, offloaded, read_file};
use std::{collections::BTreeMap, fmt, io, path::PathBuf, sync::Arc};

const MAX_FILE_BYTES: u64 = 1 << 20;
/// About 100,000 revoked certificates.
const MAX_LIST_BYTES: u64 = 8 << 20;

/// A TLS file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{key} = {path:?}: {problem}")]
pub struct LoadError {
    key: &'static str,
    path: PathBuf,
    problem: String,
}

#[derive(Clone)]
pub struct FileSetting {
    pub key: &'static str,
    path: PathBuf,
    limit: u64,
}

impl FileSetting {
    pub fn of(settings: &Settings, key: keys::Typed<Option<String>>) -> Option<Self> {
        Some(Self {
            key: key.path,
            path: settings.get(key)?.into(),
            limit: MAX_FILE_BYTES,
        })
    }

    pub fn error(&self, problem: impl fmt::Display) -> LoadError {
        LoadError {
            key: self.key,
            path: self.path.clone(),
            problem: problem.to_string(),
        }
    }

    pub async fn read(&self, io: &Io) -> Result<Vec<u8>, LoadError> {
        let (disk, path, limit) = (Arc::clone(&io.disk), self.path.clone(), self.limit);
        let read = offloaded(io, move || match disk.file_len(&path)? {
            bytes if bytes <= limit => read_file(disk.as_ref(), &path),
            bytes => Err(io::Error::other(format!(
                "has {bytes} bytes; the limit is {limit}"
            ))),
        });
        let bytes = read.await.flatten().map_err(|error| self.error(error))?;
        text_file::decode_if_text(bytes).map_err(|error| self.error(error))
    }
}

/// The files of the ports for clients, or of the peer port.
#[derive(Clone)]
pub(super) struct Side {
    pub cert: FileSetting,
    pub key: FileSetting,
    /// Without it the other side is not asked for a certificate. The peer port always has one.
    pub ca: Option<FileSetting>,
    pub crl: Option<FileSetting>,
}

pub(super) struct Sides<T> {
    pub clients: T,
    pub peers: T,
}

impl<T> Sides<T> {
    pub fn at(&self, port: Port) -> &T {
        match port {
            Port::Client | Port::Kafka | Port::Http => &self.clients,
            Port::Peer => &self.peers,
        }
    }
}

impl Sides<Side> {
    /// The peer port uses the clients' file wherever it has none of its own.
    pub fn of(settings: &Settings) -> Option<Self> {
        let file = |key| FileSetting::of(settings, key);
        let limit = MAX_LIST_BYTES;
        let list = |key| file(key).map(|file| FileSetting { limit, ..file });
        let clients = Side {
            cert: file(keys::TLS_CERT)?,
            key: file(keys::TLS_KEY)?,
            ca: file(keys::TLS_CA),
            crl: list(keys::TLS_CRL),
        };
        let Side { cert, key, ca, crl } = clients.clone();
        let peers = Side {
            cert: file(keys::TLS_PEER_CERT).unwrap_or(cert),
            key: file(keys::TLS_PEER_KEY).unwrap_or(key),
            ca: Some(file(keys::TLS_PEER_CA).or(ca)?),
            crl: list(keys::TLS_PEER_CRL).or(crl),
        };
        Some(Self { clients, peers })
    }

    /// Reads each file once.
    pub async fn read(&self, io: &Io) -> Result<Files, LoadError> {
        let mut files = BTreeMap::new();
        for side in [&self.clients, &self.peers] {
            for file in [&side.cert, &side.key]
                .into_iter()
                .chain(&side.ca)
                .chain(&side.crl)
            {
                if !files.contains_key(file.key) {
                    files.insert(file.key, file.read(io).await?);
                }
            }
        }
        Ok(Files(files))
    }
}

/// The files' contents, by setting.
#[derive(PartialEq, Eq)]
pub(super) struct Files(BTreeMap<&'static str, Vec<u8>>);

impl Files {
    pub fn of(&self, file: &FileSetting) -> &[u8] {
        &self.0[file.key]
    }
}
