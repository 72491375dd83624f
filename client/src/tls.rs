//! The rustls set-up that the client and the node share. Not part of the stable API.

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject};
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, CertificateError, CipherSuite, Error, RootCertStore};
use std::io;
use std::sync::Arc;

/// Read buffer below rustls, which by itself reads the socket 4 KiB at a time.
pub const READ_BUFFER_BYTES: usize = 64 << 10;
/// Ciphertext that rustls gathers for one vectored write.
pub const WRITE_BUFFER_BYTES: usize = 256 << 10;

/// The texts of [`describe`] for a trusted certificate that is not in force.
#[doc(hidden)]
pub const EXPIRED: &str = "its certificate has expired";
#[doc(hidden)]
pub const NOT_VALID_YET: &str = "its certificate is not valid yet; check the clocks";
#[doc(hidden)]
pub const REVOKED: &str = "its certificate was revoked";
#[doc(hidden)]
pub const OURS_OUT_OF_DATE: &str =
    "the other side rejects our certificate as expired or not valid yet";
#[doc(hidden)]
pub const OURS_REVOKED: &str = "the other side rejects our certificate as revoked";

/// Why certificates or a key cannot be used. Never contains key material.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    #[error("expected PEM certificates (BEGIN CERTIFICATE)")]
    NoCertificate,
    #[error("expected an unencrypted PEM private key (PKCS #8, PKCS #1 or SEC1)")]
    NoKey,
    #[error("the private key does not belong to the certificate")]
    KeyMismatch,
    #[error(
        "the private key's type is not supported; use ECDSA P-256 or P-384, Ed25519, or RSA of 2048 to 4096 bits"
    )]
    UnsupportedKey,
    #[error("the system trusts no certificate authority; name the cluster's CA certificate")]
    NoSystemRoots,
    #[error("{0}")]
    Invalid(String),
}

impl TlsError {
    /// Whether the fault is in the key's file and not in the certificate's.
    #[doc(hidden)]
    pub fn is_about_key(&self) -> bool {
        matches!(self, Self::NoKey | Self::KeyMismatch | Self::UnsupportedKey)
    }
}

impl From<Error> for TlsError {
    fn from(error: Error) -> TlsError {
        match error {
            Error::InconsistentKeys(_) => TlsError::KeyMismatch,
            other => TlsError::Invalid(describe(&other)),
        }
    }
}

/// rustls's default algorithms, with the fastest cipher first.
pub fn provider() -> Arc<CryptoProvider> {
    #[allow(
        deprecated,
        reason = "ring has no post-quantum key exchange; docs/security.md says so"
    )]
    let mut provider = ring::default_provider();
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// Parses at least one certificate.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(without_bom(pem)).collect();
    parsed
        .ok()
        .filter(|all| !all.is_empty())
        .ok_or(TlsError::NoCertificate)
}

/// Parses a bundle of CA certificates.
pub fn roots(pem: &[u8]) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(pem)? {
        roots.add(certificate)?;
    }
    Ok(Arc::new(roots))
}

/// Parses a certificate chain and its key, and checks that they match.
pub fn identity(chain: &[u8], key: &[u8]) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = certificates(chain)?;
    // The parser's error may quote the file.
    let key = PrivateKeyDer::from_pem_slice(without_bom(key)).map_err(|_| TlsError::NoKey)?;
    let key = provider().key_provider.load_private_key(key);
    let identity = CertifiedKey::new(chain, key.map_err(|_| TlsError::UnsupportedKey)?);
    identity.keys_match()?;
    Ok(Arc::new(identity))
}

fn without_bom(pem: &[u8]) -> &[u8] {
    pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem)
}

/// The name that the certificate at `host:port` must have.
pub fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let split = imprint_proto::address::HostPort::split(address);
    let host = split.as_ref().map_or(address, |it| &it.host);
    let host = host.split_once('%').map_or(host, |(ip, _zone)| ip);
    ServerName::try_from(host.to_owned())
        .map_err(|_| io::Error::other(format!("{host:?} is not a valid host name for TLS")))
}

/// The TLS error inside an I/O error.
pub fn cause(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Says why a handshake failed. The same cause always gives the same text, so that logs can suppress repeats.
pub fn describe(error: &Error) -> String {
    use {AlertDescription as Alert, CertificateError as Certificate};
    let text = match error {
        Error::InvalidCertificate(problem) => match problem {
            Certificate::UnknownIssuer | Certificate::BadSignature => {
                "its certificate is not signed by a trusted CA; use one that the cluster's CA signed, or trust its issuer"
            }
            Certificate::Expired | Certificate::ExpiredContext { .. } => EXPIRED,
            Certificate::Revoked => REVOKED,
            Certificate::NotValidYet | Certificate::NotValidYetContext { .. } => NOT_VALID_YET,
            Certificate::UnsupportedSignatureAlgorithmContext { .. }
            | Certificate::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                "its certificate or its CA uses an unsupported key or hash, such as P-521 or SHA-1; use ECDSA P-256 or P-384, \
                 Ed25519, or RSA of at least 2048 bits"
            }
            // rustls has no variants for these, and does not export webpki's type.
            Certificate::Other(cause) => match format!("{:?}", cause.0).as_str() {
                "UnsupportedCertVersion" => {
                    "the certificate is X.509 version 1; issue it again as version 3, with `imprint tls issue` or with \
                     extensions (`openssl x509 -req -extfile`)"
                }
                "CaUsedAsEndEntity" => {
                    "its certificate is self-signed or a CA's own (CA:TRUE); use one that the cluster's CA signed, as \
                     `imprint tls issue` does"
                }
                name => {
                    return format!(
                        "its certificate is invalid ({name}); issue it again with `imprint tls issue`"
                    );
                }
            },
            other => return other.to_string(),
        },
        Error::AlertReceived(Alert::CertificateExpired) => OURS_OUT_OF_DATE,
        Error::AlertReceived(Alert::CertificateRevoked) => OURS_REVOKED,
        Error::AlertReceived(Alert::UnknownCA) => {
            "the other side does not trust the CA of our certificate"
        }
        Error::AlertReceived(Alert::BadCertificate | Alert::UnsupportedCertificate) => {
            "the other side rejects the name or purpose of our certificate"
        }
        Error::AlertReceived(Alert::CertificateUnknown) => {
            "the other side rejects our certificate, which may be self-signed; use one that the cluster's CA signed, or \
             see its log"
        }
        Error::AlertReceived(Alert::DecryptError) => {
            "the other side can't verify the signature of our certificate: another CA of the same name signed it, or an \
             unsupported key such as P-521"
        }
        Error::AlertReceived(Alert::CertificateRequired) => {
            "the other side requires a certificate; this may be the peer port"
        }
        Error::AlertReceived(Alert::NoApplicationProtocol) => {
            "the other side serves another protocol on this port"
        }
        Error::NoCertificatesPresented => "the other side presented no certificate",
        Error::InvalidMessage(_) => "the other side speaks plaintext, not TLS",
        other => return other.to_string(),
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_name_is_the_host_without_port_brackets_or_zone() {
        for (address, name) in [
            ("imprint-1:7460", "imprint-1"),
            ("10.0.0.1:1", "10.0.0.1"),
            ("[fe80::1%eth0]:1", "fe80::1"),
        ] {
            assert_eq!(server_name(address).unwrap().to_str(), name);
        }
    }
}
