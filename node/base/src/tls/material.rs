//! From the files to rustls configurations. Start-up and reload apply the same checks.

use super::{
    Mode, Port,
    certificate::{Certificate, Holder, NODE_URI},
    expiry::{Expiring, Expiry, Item},
    files::{Files, LoadError, Side, Sides},
    rekeyed::{self, AnyOf},
    revocation::Lists,
};
use crate::config::{NodeConfig, Settings, keys};
use imprint_client::tls;
use imprint_proto::ids::NodeId;
use imprint_raft::{disk::Io, seams::Clock};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::{
        Resumption, VerifierBuilderError, WebPkiServerVerifier, danger::ServerCertVerifier,
        verify_server_cert_signed_by_trust_anchor,
    },
    pki_types::{CertificateDer, UnixTime},
    server::{
        NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier,
    },
    sign::{CertifiedKey, SingleCertAndKey},
    time_provider::TimeProvider,
};
use std::{sync::Arc, time::Duration};

const HAS_VERSIONS: &str = "the provider supports the default versions";

/// One consistent set of certificates, keys, CAs and revocation lists.
pub(super) struct Material {
    pub files: Files,
    /// By [`Port`].
    pub servers: [Arc<ServerConfig>; 4],
    pub peer_client: Arc<ClientConfig>,
    pub verifiers: Sides<Arc<dyn ClientCertVerifier>>,
    /// One for each file that expires.
    pub expiring: Vec<Expiring>,
}

/// Where the files are, and what they must certify.
pub(super) struct Source {
    pub sides: Sides<Side>,
    /// The DNS name that makes a certificate one of any node.
    pub peer_name: Option<String>,
    /// The clock that handshakes use.
    pub time: Arc<Time>,
    /// The node's id and advertised peer address, if it uses TLS with its peers.
    peer: Option<(NodeId, String)>,
    io: Io,
}

impl Source {
    pub fn of(config: &NodeConfig, settings: &Settings, io: &Io) -> Option<Source> {
        let with_peers = Mode::of(Port::Peer, settings) != Mode::Off;
        Some(Source {
            sides: Sides::of(settings)?,
            peer_name: settings.get(keys::TLS_PEER_NAME),
            time: Arc::new(Time(Arc::clone(&io.clock))),
            peer: with_peers.then(|| (config.node_id, config.peer.advertise.to_string())),
            io: io.clone(),
        })
    }

    /// Seconds since the Unix epoch.
    pub fn now(&self) -> i64 {
        self.time.now().as_secs().cast_signed()
    }

    pub async fn read(&self) -> Result<Files, LoadError> {
        self.sides.read(&self.io).await
    }

    pub fn check(&self, files: Files) -> Result<Material, LoadError> {
        let mut expiring = Vec::new();
        let parts = Sides {
            clients: self.parts(Port::Client, &files, &mut expiring)?,
            peers: self.parts(Port::Peer, &files, &mut expiring)?,
        };
        let of_servers = server_verifier(&parts.peers)
            .map_err(|error| unusable_lists(&self.sides.peers, &error))?;
        self.check_as_peers_do(&parts.peers, of_servers.as_ref())?;
        Ok(Material {
            files,
            servers: Port::ALL.map(|port| self.server(port, parts.at(port))),
            peer_client: self.peer_client(&parts.peers, of_servers),
            verifiers: Sides {
                clients: parts.clients.of_clients,
                peers: parts.peers.of_clients,
            },
            expiring,
        })
    }

    /// Parses the files of a port's side, and adds to `expiring` those that are not in it yet.
    fn parts(
        &self,
        port: Port,
        files: &Files,
        expiring: &mut Vec<Expiring>,
    ) -> Result<Parts, LoadError> {
        let side = self.sides.at(port);
        let (mut authorities, mut roots) = (Vec::new(), Arc::new(RootCertStore::empty()));
        if let Some(ca) = &side.ca {
            authorities = tls::certificates(files.of(ca)).map_err(|error| ca.error(error))?;
            roots = tls::roots(files.of(ca)).map_err(|error| ca.error(error))?;
        }
        let identity = tls::identity(files.of(&side.cert), files.of(&side.key));
        let identity = identity.map_err(|error| match error.is_about_key() {
            true => side.key.error(error),
            false => side.cert.error(error),
        })?;
        if Expiry::first_of(&identity.cert[..1]).at < self.now() {
            return Err(side.cert.error("the certificate has expired"));
        }
        let lists = side.crl.as_ref().map(|crl| {
            Lists::parse(files.of(crl), &authorities).map_err(|problem| crl.error(problem))
        });
        let lists = lists.transpose()?.unwrap_or_default();
        let parts = Parts {
            of_clients: client_verifier(port, &authorities, &lists)
                .map_err(|error| unusable_lists(side, &error))?,
            authorities,
            roots,
            identity,
            lists,
        };
        let own = Expiry::of_chain(&parts.identity.cert, self.now(), |at| parts.is_valid_at(at));
        let expiries = [
            (Item::Certificate, Some(&side.cert), Some(own)),
            (
                Item::Ca,
                side.ca.as_ref(),
                Some(Expiry::first_of(&parts.authorities)),
            ),
            (Item::List, side.crl.as_ref(), parts.lists.expires),
        ];
        for (item, file, expiry) in expiries {
            if let (Some(file), Some(expiry)) = (file, expiry)
                && expiring.iter().all(|one| one.key != file.key)
            {
                let key = file.key;
                expiring.push(Expiring { item, key, expiry });
            }
        }
        Ok(parts)
    }

    /// Without this, a bad certificate would go unnoticed until the node next reconnects.
    fn check_as_peers_do(
        &self,
        parts: &Parts,
        of_servers: &dyn ServerCertVerifier,
    ) -> Result<(), LoadError> {
        let Some((node, address)) = &self.peer else {
            return Ok(());
        };
        let refused = |cause: String| {
            let file = &self.sides.peers.cert;
            file.error(format!("peers would refuse this node: {cause}"))
        };
        let (leaf, intermediates) = (&parts.identity.cert[0], &parts.identity.cert[1..]);
        self.check_holder(*node, Certificate::parse(leaf))
            .map_err(refused)?;
        let name = tls::server_name(address).map_err(|error| refused(error.to_string()))?;
        let now = self.time.now();
        let as_client = parts
            .of_clients
            .verify_client_cert(leaf, intermediates, now);
        let as_server = of_servers.verify_server_cert(leaf, intermediates, &name, &[], now);
        as_client
            .and(as_server)
            .map(drop)
            .map_err(|error| refused(tls::describe(&error)))
    }

    fn check_holder(&self, node: NodeId, leaf: Option<Certificate>) -> Result<(), String> {
        let hosts = leaf
            .as_ref()
            .map(|leaf| leaf.hosts.clone())
            .unwrap_or_default();
        let (key, name) = (keys::TLS_PEER_NAME, self.peer_name.as_deref());
        match (leaf.map(|leaf| leaf.holder_with(name)), name) {
            (Some(Holder::AnyNode), _) => Ok(()),
            (Some(Holder::Node(id)), _) if id == node => Ok(()),
            (Some(Holder::Node(_)), _) => Err(format!(
                "its certificate is not for node {node}; it needs the URI name {NODE_URI}{node}"
            )),
            (_, None) => Err(format!(
                "its certificate is not for node {node}; it needs the URI name {NODE_URI}{node}, unless all nodes share it \
                 and {key} is one of its DNS names"
            )),
            (_, Some(name)) => Err(format!(
                "its certificate needs the usage serverAuth and exactly the DNS name {name:?} ({key}); it names {hosts:?}"
            )),
        }
    }

    fn server(&self, port: Port, parts: &Parts) -> Arc<ServerConfig> {
        let mut config = ServerConfig::builder_with_details(tls::provider(), self.time.clone())
            .with_safe_default_protocol_versions()
            .expect(HAS_VERSIONS)
            .with_client_cert_verifier(Arc::clone(&parts.of_clients))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(parts.identity.clone())));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        if port == Port::Client {
            config.alpn_protocols = vec![b"h2".to_vec()];
        }
        Arc::new(config)
    }

    fn peer_client(
        &self,
        parts: &Parts,
        of_servers: Arc<dyn ServerCertVerifier>,
    ) -> Arc<ClientConfig> {
        let mut config = ClientConfig::builder_with_details(tls::provider(), self.time.clone())
            .with_safe_default_protocol_versions()
            .expect(HAS_VERSIONS)
            .dangerous()
            .with_custom_certificate_verifier(of_servers)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(parts.identity.clone())));
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }
}

/// The parsed files of one side.
struct Parts {
    /// Both are empty without a CA file.
    authorities: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    identity: Arc<CertifiedKey>,
    lists: Lists,
    of_clients: Arc<dyn ClientCertVerifier>,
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
}

fn roots_of(authorities: &[CertificateDer<'static>]) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    // They were checked with their file.
    roots.add_parsable_certificates(authorities.iter().cloned());
    Arc::new(roots)
}

fn client_verifier(
    port: Port,
    authorities: &[CertificateDer<'static>],
    lists: &Lists,
) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
    let verifiers = rekeyed::split(authorities).into_iter().map(|set| {
        let builder = WebPkiClientVerifier::builder_with_provider(roots_of(&set), tls::provider())
            .with_crls(lists.of(&set))
            .allow_unknown_revocation_status();
        match port {
            Port::Peer => builder.build(),
            _ if set.is_empty() => Ok(WebPkiClientVerifier::no_client_auth()),
            // A client may log in with a password or a token instead.
            Port::Client | Port::Kafka | Port::Http => builder.allow_unauthenticated().build(),
        }
    });
    Ok(Arc::new(AnyOf(verifiers.collect::<Result<_, _>>()?)))
}

fn server_verifier(parts: &Parts) -> Result<Arc<dyn ServerCertVerifier>, VerifierBuilderError> {
    let mut verifiers: Vec<Arc<dyn ServerCertVerifier>> = Vec::new();
    for set in rekeyed::split(&parts.authorities) {
        let builder = WebPkiServerVerifier::builder_with_provider(roots_of(&set), tls::provider())
            .with_crls(parts.lists.of(&set))
            .allow_unknown_revocation_status();
        verifiers.push(builder.build()?);
    }
    Ok(Arc::new(AnyOf(verifiers)))
}

/// Given a CA, only a revocation list keeps a verifier from being built.
fn unusable_lists(side: &Side, error: &VerifierBuilderError) -> LoadError {
    let file = side.crl.as_ref().unwrap_or(&side.cert);
    file.error(format!(
        "{error}; delta and indirect lists are not supported"
    ))
}

#[derive(Debug)]
pub(super) struct Time(Arc<dyn Clock>);

impl Time {
    pub fn now(&self) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_micros(self.0.now_micros()))
    }
}

impl TimeProvider for Time {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.now())
    }
}
