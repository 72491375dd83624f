//! A certificate authority in a directory, for `imprint tls` and `imprint dev --secure`. A running node does not use it.

use super::certificate::{Certificate, NODE_URI};
use crate::support::private_file::{self, PUBLIC, SECRET};
use imprint_client::tls;
use imprint_proto::ids::NodeId;
use imprint_raft::seams::{Clock, SystemClock};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, string::Ia5String,
};
use sha2::{Digest, Sha256};
use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

pub const CA_LIFETIME: Duration = Duration::from_secs(3650 * 24 * 3600);
/// The user that `auth.admins` names by default.
pub const ADMIN: &str = "admin";
/// A new certificate is also valid on a machine whose clock is this far behind.
const BACKDATE: Duration = Duration::from_secs(3600);
/// In every node certificate, for health checks and tunnels.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The files of a certificate and its key.
#[derive(Debug)]
pub struct Pair {
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl Pair {
    pub fn ca(dir: &Path) -> Pair {
        Pair::named(dir, "ca")
    }

    pub fn node(dir: &Path, node: NodeId) -> Pair {
        Pair::named(dir, &format!("node-{node}"))
    }

    pub fn named(dir: &Path, name: &str) -> Pair {
        Pair {
            cert: dir.join(format!("{name}.crt")),
            key: dir.join(format!("{name}.key")),
        }
    }

    pub fn any_exists(&self) -> bool {
        self.cert.exists() || self.key.exists()
    }

    fn write(&self, certificate: &rcgen::Certificate, key: &KeyPair) -> io::Result<()> {
        private_file::write(&self.key, &key.serialize_pem(), SECRET)?;
        private_file::write(&self.cert, &certificate.pem(), PUBLIC)
    }

    fn hosts(&self) -> Option<Vec<String>> {
        let chain = tls::certificates(private_file::read(&self.cert).ok()?.as_bytes()).ok()?;
        Some(Certificate::parse(chain.first()?)?.hosts)
    }
}

pub struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Never replaces an existing CA, or half of one.
    pub fn open_or_create(dir: &Path) -> io::Result<Authority> {
        let files = Pair::ca(dir);
        if !files.any_exists() {
            let key = new_key()?;
            // Two CAs in one bundle need different names.
            let name = format!(
                "Imprint CA {:.8}",
                hex::encode(Sha256::digest(key.public_key_raw()))
            );
            let mut params = params(&name, Vec::new(), CA_LIFETIME)?;
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            files.write(&params.self_signed(&key).map_err(io::Error::other)?, &key)?;
        }
        Authority::open(dir)
    }

    pub fn open(dir: &Path) -> io::Result<Authority> {
        let files = Pair::ca(dir);
        let invalid = |path: &Path, problem: &str| {
            private_file::named(path, &io::Error::other(problem.to_owned()))
        };
        let key = KeyPair::from_pem(&private_file::read(&files.key)?)
            .map_err(|_| invalid(&files.key, "expected an unencrypted PKCS #8 key in PEM"))?;
        // During a rotation the file holds two CAs.
        let bundle =
            tls::certificates(private_file::read(&files.cert)?.as_bytes()).unwrap_or_default();
        let own = bundle
            .iter()
            .find(|der| {
                Certificate::parse(der).is_some_and(|ca| ca.public_key == key.public_key_raw())
            })
            .ok_or_else(|| invalid(&files.cert, "has no certificate for ca.key"))?;
        Ok(Authority {
            dir: dir.to_owned(),
            issuer: Issuer::from_ca_cert_der(own, key).map_err(io::Error::other)?,
        })
    }

    /// Issues or renews a node's certificate. Without `hosts`, it keeps those of the certificate that it replaces.
    pub fn issue_node(
        &self,
        node: NodeId,
        hosts: &[String],
        lifetime: Duration,
    ) -> io::Result<Pair> {
        let files = Pair::node(&self.dir, node);
        let mut hosts = match hosts {
            [] => files.hosts().unwrap_or_default(),
            hosts => hosts.to_vec(),
        };
        hosts.retain(|host| !LOOPBACK.contains(&host.as_str()));
        hosts.extend(LOOPBACK.map(str::to_owned));
        let mut params = params(&format!("Imprint node {node}"), hosts, lifetime)?;
        let uri = Ia5String::try_from(format!("{NODE_URI}{node}")).map_err(io::Error::other)?;
        params.subject_alt_names.push(SanType::URI(uri));
        params
            .extended_key_usages
            .push(ExtendedKeyUsagePurpose::ServerAuth);
        self.issue(files, params)
    }

    /// Issues or renews a user's certificate.
    pub fn issue_client(&self, name: &str, lifetime: Duration) -> io::Result<Pair> {
        self.issue(
            Pair::named(&self.dir, name),
            params(name, Vec::new(), lifetime)?,
        )
    }

    fn issue(&self, files: Pair, mut params: CertificateParams) -> io::Result<Pair> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params
            .extended_key_usages
            .push(ExtendedKeyUsagePurpose::ClientAuth);
        let key = new_key()?;
        let certificate = params
            .signed_by(&key, &self.issuer)
            .map_err(io::Error::other)?;
        files.write(&certificate, &key)?;
        Ok(files)
    }
}

fn new_key() -> io::Result<KeyPair> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)
}

fn params(name: &str, hosts: Vec<String>, lifetime: Duration) -> io::Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts).map_err(io::Error::other)?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = rcgen::date_time_ymd(1970, 1, 1)
        + Duration::from_secs(SystemClock.now_micros() / 1_000_000);
    (params.not_before, params.not_after) = (now - BACKDATE, now + lifetime);
    Ok(params)
}
