//! TLS to brokers whose certificate names its host only as the common name (CN). Kafka's own clients accept that, and rustls does not.
//!
//! Such a certificate is often of X.509 version 1, which rustls cannot parse. One of the trusted CAs must have signed that directly.

use super::connection::failed;
use crate::{
    seams::{CONNECT_TIMEOUT, Seams},
    source::SourceError,
};
use futures_util::future::BoxFuture;
use imprint_client::{
    BoxStream, Dial,
    tls::{self, TlsError},
};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
    sign::SingleCertAndKey,
};
use std::{io, sync::Arc};
use tokio::{io::BufReader, time::timeout};
use tokio_rustls::TlsConnector;
use x509_parser::{
    certificate::X509Certificate,
    oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA},
    x509::X509Version,
};

/// Says why a connection failed, and names the setting if that would help.
pub(super) fn explain(error: io::Error) -> SourceError {
    let has_no_names = match tls::cause(&error) {
        Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented,
            ..
        })) => presented.is_empty(),
        // rustls does not export webpki's error type.
        Some(Error::InvalidCertificate(CertificateError::Other(cause))) => {
            format!("{:?}", cause.0) == "UnsupportedCertVersion"
        }
        _ => false,
    };
    match has_no_names {
        true => failed(
            "its certificate has no subject alternative name; issue it again with one, or set match_common_name = true in the source file",
        ),
        false => failed(error),
    }
}

#[derive(Debug)]
pub(crate) struct CommonNameDial {
    inner: Arc<dyn Dial>,
    config: Arc<ClientConfig>,
}

impl CommonNameDial {
    /// `ca`, and the client's certificate chain and key, are PEM.
    pub fn new(
        seams: &Seams,
        ca: &str,
        identity: Option<&(String, String)>,
    ) -> Result<Self, TlsError> {
        let builder = ClientConfig::builder_with_details(tls::provider(), Arc::new(seams.clone()))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier::new(ca)?));
        let config = match identity {
            Some((chain, key)) => {
                let key = tls::identity(chain.as_bytes(), key.as_bytes())?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
            }
            None => builder.with_no_client_auth(),
        };
        Ok(Self {
            inner: seams.dial(),
            config: Arc::new(config),
        })
    }
}

impl Dial for CommonNameDial {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<BoxStream>> {
        let connector = TlsConnector::from(Arc::clone(&self.config));
        let (name, plain) = (tls::server_name(address), self.inner.dial(address));
        Box::pin(async move {
            let plain = BufReader::with_capacity(tls::READ_BUFFER_BYTES, plain.await?);
            match timeout(CONNECT_TIMEOUT, connector.connect(name?, plain)).await {
                Ok(stream) => Ok(Box::new(stream?) as BoxStream),
                Err(_) => Err(io::Error::other(format!(
                    "no TLS handshake within {CONNECT_TIMEOUT:?}"
                ))),
            }
        })
    }
}

#[derive(Debug)]
struct Verifier {
    roots: Arc<RootCertStore>,
    /// The certificates of `roots`.
    authorities: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertificateError> {
    let parsed = x509_parser::parse_x509_certificate(der);
    Ok(parsed.map_err(|_| CertificateError::BadEncoding)?.1)
}

impl Verifier {
    fn new(ca: &str) -> Result<Self, TlsError> {
        Ok(Self {
            roots: tls::roots(ca.as_bytes())?,
            authorities: tls::certificates(ca.as_bytes())?,
            algorithms: tls::provider().signature_verification_algorithms,
        })
    }

    fn verify_version_1(&self, leaf: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
        if [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&leaf.signature_algorithm.algorithm)
        {
            return Err(Error::General(
                "its certificate is signed with SHA-1".into(),
            ));
        }
        let is_signed = self.authorities.iter().flat_map(parse).any(|ca| {
            ca.subject().as_raw() == leaf.issuer().as_raw()
                && leaf.verify_signature(Some(ca.public_key())).is_ok()
        });
        match now.as_secs().cast_signed() {
            _ if !is_signed => Err(CertificateError::UnknownIssuer.into()),
            now if now < leaf.validity().not_before.timestamp() => {
                Err(CertificateError::NotValidYet.into())
            }
            now if now > leaf.validity().not_after.timestamp() => {
                Err(CertificateError::Expired.into())
            }
            _ => Ok(()),
        }
    }
}

/// A wildcard stands for the first label of a DNS name.
fn verify_common_name(
    leaf: &X509Certificate<'_>,
    server: &ServerName<'_>,
) -> Result<(), CertificateError> {
    let (name, host) = (leaf.subject().iter_common_name().last(), server.to_str());
    let name = name.and_then(|name| name.as_str().ok()).unwrap_or_default();
    let is_match = match (name.strip_prefix("*."), host.split_once('.'), server) {
        (Some(domain), Some((_, rest)), ServerName::DnsName(_)) => {
            domain.eq_ignore_ascii_case(rest)
        }
        _ => name.eq_ignore_ascii_case(&host),
    };
    match is_match {
        true => Ok(()),
        false => Err(CertificateError::NotValidForNameContext {
            expected: server.to_owned(),
            presented: vec![format!(
                "the common name {:?}",
                &name[..name.floor_char_boundary(255)]
            )],
        }),
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let leaf = parse(end_entity)?;
        if leaf.version() == X509Version::V1 && leaf.extensions().is_empty() {
            self.verify_version_1(&leaf, now)?;
        } else {
            let parsed = ParsedCertificate::try_from(end_entity)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
            if !matches!(leaf.subject_alternative_name(), Ok(None)) {
                return verify_server_name(&parsed, server)
                    .map(|()| ServerCertVerified::assertion());
            }
        }
        // The chain's verification applies name constraints only to alternative names.
        for ca in intermediates.iter().chain(&self.authorities) {
            if !matches!(parse(ca)?.name_constraints(), Ok(None)) {
                return Err(Error::General("a CA has name constraints, so the certificate needs a subject alternative name".into()));
            }
        }
        verify_common_name(&leaf, server)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let leaf = parse(certificate)?;
        let key = &leaf.public_key().subject_public_key.data;
        let schemes = self.algorithms.mapping.iter();
        schemes
            .filter(|(scheme, _)| *scheme == signed.scheme)
            .flat_map(|(_, algorithms)| *algorithms)
            .any(|one| {
                one.verify_signature(key, message, signed.signature())
                    .is_ok()
            })
            .then(HandshakeSignatureValid::assertion)
            .ok_or(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let leaf = parse(certificate)?;
        verify_tls13_signature_with_raw_key(
            message,
            &leaf.public_key().raw.into(),
            signed,
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, GeneralSubtree, IsCa,
        KeyPair, NameConstraints,
    };
    use std::time::Duration;

    /// A certificate of version 1 for `kafka1`, valid from 2027 to 2036, and its CA. rcgen writes only version 3.
    const VERSION_1: [&str; 2] = [
        "-----BEGIN CERTIFICATE-----
MIIBFzCBvwIUNhGs5n9CxLEDvLyKZzqmo096wPAwCgYIKoZIzj0EAwIwDTELMAkG
A1UEAwwCQ0EwHhcNMjYxMjMxMjA1MTQ3WhcNMzYxMjI4MjA1MTQ3WjARMQ8wDQYD
VQQDDAZrYWZrYTEwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAATqFAQgnJ4r8WUr
tg8Cq0sLxbfUgBF4cV4t66Fi96SBBZ3jduqv1+m3BPnP2VvrlOSi6VyKav5T13Gf
cmOkkjOwMAoGCCqGSM49BAMCA0cAMEQCIELQaLPDa9Rrptqr3Ha76BYkPjDz41E1
sAmi/8KedEUZAiAKCuiKKFpCp6bALgjqG4h1C3OFcLKLdfGM/7nhlBWoYg==
-----END CERTIFICATE-----",
        "-----BEGIN CERTIFICATE-----
MIIBbzCCARWgAwIBAgIUNg95vGcZTbcc1n337z3nvGxiuoEwCgYIKoZIzj0EAwIw
DTELMAkGA1UEAwwCQ0EwHhcNMjYxMjMxMjA1MTQ3WhcNMzYxMjI4MjA1MTQ3WjAN
MQswCQYDVQQDDAJDQTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABA/y5jQZiwRe
piIGRc1accXaBKOZBJR4vgUc1ZBPznVUIr1faYD8nbdpOqllm05BEY9k433BZscm
u7zuHs/15ZijUzBRMB0GA1UdDgQWBBRIyjL6cqTOoVFqAwrWBa8YsxcaiTAfBgNV
HSMEGDAWgBRIyjL6cqTOoVFqAwrWBa8YsxcaiTAPBgNVHRMBAf8EBTADAQH/MAoG
CCqGSM49BAMCA0gAMEUCIF0Ja1bQKJqL+qPAtzJhGtHCUnl360BkUNDe1o0sVJoI
AiEAt6ohO0Sjinw1U7qw+wjNv5AU+u77UEwyYQHneMH2+bs=
-----END CERTIFICATE-----",
    ];

    fn params(name: &str, alternative: Option<&str>) -> CertificateParams {
        let mut params =
            CertificateParams::new(Vec::from_iter(alternative.map(str::to_owned))).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    }

    fn authority(constraints: Option<NameConstraints>) -> CertifiedIssuer<'static, KeyPair> {
        let mut params = params("CA", None);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.name_constraints = constraints;
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    fn issue(ca: &CertifiedIssuer<'_, KeyPair>, name: &str, alternative: Option<&str>) -> String {
        let key = KeyPair::generate().unwrap();
        params(name, alternative).signed_by(&key, ca).unwrap().pem()
    }

    fn accepts(leaf: &str, ca: &str, host: &str, year: u64) -> bool {
        let leaf = &tls::certificates(leaf.as_bytes()).unwrap()[0];
        let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400));
        let (verifier, host) = (Verifier::new(ca).unwrap(), host.try_into().unwrap());
        verifier
            .verify_server_cert(leaf, &[], &host, &[], now)
            .is_ok()
    }

    #[test]
    fn the_common_name_must_be_the_host_and_counts_only_without_alternative_names() {
        let ca = authority(None);
        for (name, alternative, host, expected) in [
            ("Kafka1", None, "kafka1", true),
            ("kafka1", None, "kafka2", false),
            ("*.a.test", None, "k.a.test", true),
            ("*.a.test", None, "k.b.a.test", false),
            ("*.0.0.1", None, "127.0.0.1", false),
            ("kafka1", Some("kafka2"), "kafka1", false),
            ("kafka1", Some("kafka2"), "kafka2", true),
        ] {
            let leaf = issue(&ca, name, alternative);
            assert_eq!(
                accepts(&leaf, &ca.pem(), host, 2030),
                expected,
                "{name} at {host}"
            );
        }
    }

    #[test]
    fn issuer_host_and_dates_are_checked_in_both_versions() {
        let (ca, namesake) = (authority(None), authority(None).pem());
        let version_3 = [issue(&ca, "kafka1", None), ca.pem()];
        for [leaf, ca] in [VERSION_1.map(str::to_owned), version_3] {
            assert!(accepts(&leaf, &ca, "kafka1", 2030));
            assert!(!accepts(&leaf, &namesake, "kafka1", 2030));
            assert!(!accepts(&leaf, &ca, "kafka2", 2030));
            assert!(!accepts(&leaf, &ca, "kafka1", 1971));
            assert!(!accepts(&leaf, &ca, "kafka1", 5000));
        }
    }

    #[test]
    fn a_common_name_does_not_escape_name_constraints() {
        let ca = authority(Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("a.test".into())],
            excluded_subtrees: Vec::new(),
        }));
        assert!(!accepts(
            &issue(&ca, "b.test", None),
            &ca.pem(),
            "b.test",
            2030
        ));
    }

    #[test]
    fn the_strict_check_names_the_setting_in_both_versions() {
        for leaf in [VERSION_1[0], &issue(&authority(None), "kafka1", None)] {
            let leaf = &tls::certificates(leaf.as_bytes()).unwrap()[0];
            let checked = ParsedCertificate::try_from(leaf)
                .and_then(|leaf| verify_server_name(&leaf, &"kafka1".try_into().unwrap()));
            let SourceError(problem) = explain(io::Error::other(checked.unwrap_err()));
            assert!(problem.contains("match_common_name"), "{problem}");
        }
    }
}
