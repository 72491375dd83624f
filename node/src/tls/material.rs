//! From the three PEM files to rustls configurations. Start-up and reload apply the same checks.

use super::{
    Mode, Port,
    certificate::{Certificate, Holder, NODE_URI},
    expiry::Expiry,
};
use crate::{
    config::{NodeConfig, Settings, keys},
    text_file,
};
use imprint_client::tls;
use imprint_proto::ids::NodeId;
use imprint_raft::{
    disk::{Io, offloaded, read_file},
    seams::Clock,
};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::{
        Resumption, WebPkiServerVerifier, danger::ServerCertVerifier,
        verify_server_cert_signed_by_trust_anchor,
    },
    pki_types::UnixTime,
    server::{
        NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier,
    },
    sign::{CertifiedKey, SingleCertAndKey},
    time_provider::TimeProvider,
};
use std::{fmt, io, path::PathBuf, sync::Arc, time::Duration};

const MAX_FILE_BYTES: u64 = 1 << 20;
const HAS_ROOTS: &str = "a parsed bundle has at least one CA";
const HAS_VERSIONS: &str = "the provider supports the default versions";

/// A TLS file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{key} = {path:?}: {problem}")]
pub(crate) struct LoadError {
    key: &'static str,
    path: PathBuf,
    problem: String,
}

/// A setting that names a file.
struct FileSetting {
    key: &'static str,
    path: PathBuf,
}

impl FileSetting {
    fn error(&self, problem: impl fmt::Display) -> LoadError {
        LoadError {
            key: self.key,
            path: self.path.clone(),
            problem: problem.to_string(),
        }
    }

    async fn read(&self, io: &Io) -> Result<Vec<u8>, LoadError> {
        let (disk, path) = (Arc::clone(&io.disk), self.path.clone());
        let read = offloaded(io, move || match disk.file_len(&path)? {
            ..=MAX_FILE_BYTES => read_file(disk.as_ref(), &path),
            bytes => Err(io::Error::other(format!(
                "has {bytes} bytes; the limit is {MAX_FILE_BYTES}"
            ))),
        });
        let bytes = read.await.flatten().map_err(|error| self.error(error))?;
        // The PEM parser explains a file that is not text.
        Ok(text_file::decode(&bytes).map_or(bytes, String::into_bytes))
    }
}

/// The files' contents.
#[derive(PartialEq, Eq)]
pub(super) struct Files {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
}

/// One consistent set of certificate, key and CAs.
pub(super) struct Material {
    pub files: Files,
    /// By [`Port`].
    pub servers: [Arc<ServerConfig>; 4],
    pub peer_client: Arc<ClientConfig>,
    pub expires: Expiry,
    pub ca_expires: Expiry,
}

/// Where the files are, and what they must certify.
pub(super) struct Source {
    cert: FileSetting,
    key: FileSetting,
    ca: FileSetting,
    /// The node's id and advertised peer address, if it uses TLS with its peers.
    peer: Option<(NodeId, String)>,
    io: Io,
}

impl Source {
    pub fn of(config: &NodeConfig, settings: &Settings, io: &Io) -> Option<Source> {
        let file = |key: keys::Typed<Option<String>>| {
            Some(FileSetting {
                key: key.path,
                path: settings.get(key)?.into(),
            })
        };
        let with_peers = Mode::of(Port::Peer, settings) != Mode::Off;
        Some(Source {
            cert: file(keys::TLS_CERT)?,
            key: file(keys::TLS_KEY)?,
            ca: file(keys::TLS_CA)?,
            peer: with_peers.then(|| (config.node_id, config.peer.advertise.to_string())),
            io: io.clone(),
        })
    }

    /// Seconds since the Unix epoch, on the clock that handshakes use.
    pub fn now(&self) -> i64 {
        (self.io.clock.now_micros() / 1_000_000).cast_signed()
    }

    pub async fn read(&self) -> Result<Files, LoadError> {
        Ok(Files {
            cert: self.cert.read(&self.io).await?,
            key: self.key.read(&self.io).await?,
            ca: self.ca.read(&self.io).await?,
        })
    }

    pub fn check(&self, files: Files) -> Result<Material, LoadError> {
        let authorities = tls::certificates(&files.ca).map_err(|error| self.ca.error(error))?;
        let parts = Parts {
            roots: tls::roots(&files.ca).map_err(|error| self.ca.error(error))?,
            identity: tls::identity(&files.cert, &files.key).map_err(|error| {
                match error.is_about_key() {
                    true => self.key.error(error),
                    false => self.cert.error(error),
                }
            })?,
            time: Arc::new(Time(Arc::clone(&self.io.clock))),
        };
        let chain = &parts.identity.cert;
        if Expiry::first_of(&chain[..1]).at < self.now() {
            return Err(self.cert.error("the certificate has expired"));
        }
        self.check_as_peers_do(&parts)?;
        Ok(Material {
            files,
            servers: Port::ALL.map(|port| parts.server(port)),
            peer_client: parts.peer_client(),
            expires: Expiry::of_chain(chain, self.now(), |at| parts.is_valid_at(at)),
            ca_expires: Expiry::first_of(&authorities),
        })
    }

    /// Without this, a bad certificate would go unnoticed until the node next reconnects.
    fn check_as_peers_do(&self, parts: &Parts) -> Result<(), LoadError> {
        let Some((node, address)) = &self.peer else {
            return Ok(());
        };
        let refused = |cause: String| {
            self.cert
                .error(format!("peers would refuse this node: {cause}"))
        };
        let (leaf, intermediates) = (&parts.identity.cert[0], &parts.identity.cert[1..]);
        if Certificate::parse(leaf).is_none_or(|leaf| leaf.holder != Holder::Node(*node)) {
            return Err(refused(format!(
                "its certificate is not for node {node}; it needs the URI name {NODE_URI}{node}"
            )));
        }
        let name = tls::server_name(address).map_err(|error| refused(error.to_string()))?;
        let now = parts.time.now();
        let as_client =
            parts
                .client_verifier(Port::Peer)
                .verify_client_cert(leaf, intermediates, now);
        let as_server =
            parts
                .server_verifier()
                .verify_server_cert(leaf, intermediates, &name, &[], now);
        as_client
            .and(as_server)
            .map(drop)
            .map_err(|error| refused(tls::describe(&error)))
    }
}

struct Parts {
    roots: Arc<RootCertStore>,
    identity: Arc<CertifiedKey>,
    time: Arc<Time>,
}

impl Parts {
    /// Whether the node's chain leads to one of the CAs at that Unix time.
    fn is_valid_at(&self, seconds: i64) -> bool {
        let chain = &self.identity.cert;
        let at = UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or(0)));
        let algorithms = tls::provider().signature_verification_algorithms.all;
        ParsedCertificate::try_from(&chain[0]).is_ok_and(|leaf| {
            verify_server_cert_signed_by_trust_anchor(
                &leaf,
                &self.roots,
                &chain[1..],
                at,
                algorithms,
            )
            .is_ok()
        })
    }

    fn client_verifier(&self, port: Port) -> Arc<dyn ClientCertVerifier> {
        let builder =
            WebPkiClientVerifier::builder_with_provider(self.roots.clone(), tls::provider());
        let builder = match port {
            Port::Peer => builder,
            // A client may log in with a password or a token instead.
            Port::Client | Port::Kafka | Port::Http => builder.allow_unauthenticated(),
        };
        builder.build().expect(HAS_ROOTS)
    }

    fn server_verifier(&self) -> Arc<WebPkiServerVerifier> {
        let builder =
            WebPkiServerVerifier::builder_with_provider(self.roots.clone(), tls::provider());
        builder.build().expect(HAS_ROOTS)
    }

    fn server(&self, port: Port) -> Arc<ServerConfig> {
        let mut config = ServerConfig::builder_with_details(tls::provider(), self.time.clone())
            .with_safe_default_protocol_versions()
            .expect(HAS_VERSIONS)
            .with_client_cert_verifier(self.client_verifier(port))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(self.identity.clone())));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        if port == Port::Client {
            config.alpn_protocols = vec![b"h2".to_vec()];
        }
        Arc::new(config)
    }

    fn peer_client(&self) -> Arc<ClientConfig> {
        let mut config = ClientConfig::builder_with_details(tls::provider(), self.time.clone())
            .with_safe_default_protocol_versions()
            .expect(HAS_VERSIONS)
            .with_webpki_verifier(self.server_verifier())
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(self.identity.clone())));
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }
}

#[derive(Debug)]
struct Time(Arc<dyn Clock>);

impl Time {
    fn now(&self) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_micros(self.0.now_micros()))
    }
}

impl TimeProvider for Time {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.now())
    }
}
