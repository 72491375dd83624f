//! Trusts CAs that have the same name and different keys, as while a CA gets a new key.
//!
//! rustls takes the first revocation list with the issuer's name, whichever key signed it. So such CAs go to separate verifiers, each
//! with its own lists. A certificate passes if one verifier accepts it and none finds it revoked.

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use std::{collections::BTreeMap, sync::Arc};
use x509_parser::parse_x509_certificate;

/// Splits CAs into sets in which each name has one key. The first set has every name.
pub(super) fn split(authorities: &[CertificateDer<'static>]) -> Vec<Vec<CertificateDer<'static>>> {
    let (mut sets, mut keys_by_name) = (vec![Vec::new()], BTreeMap::<_, Vec<_>>::new());
    for der in authorities {
        let at = parse_x509_certificate(der).map_or(0, |(_, ca)| {
            let keys = keys_by_name
                .entry(ca.subject().as_raw().to_vec())
                .or_default();
            let key = ca.public_key().raw.to_vec();
            keys.iter()
                .position(|known| *known == key)
                .unwrap_or_else(|| {
                    keys.push(key);
                    keys.len() - 1
                })
        });
        sets.resize_with(sets.len().max(at + 1), Vec::new);
        sets[at].push(der.clone());
    }
    sets
}

/// One verifier for each set, so at least one.
#[derive(Debug)]
pub(super) struct AnyOf<V: ?Sized>(pub Vec<Arc<V>>);

impl<V: ?Sized> AnyOf<V> {
    fn verify<T>(&self, verify: impl Fn(&V) -> Result<T, Error>) -> Result<T, Error> {
        // The highest counts. A verifier without the certificate's CA has the least to say.
        let weight = |result: &Result<T, Error>| match result {
            Err(Error::InvalidCertificate(CertificateError::Revoked)) => 3,
            Ok(_) => 2,
            Err(Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => 0,
            Err(_) => 1,
        };
        let results = self.0.iter().rev().map(|one| verify(one));
        let result = results.max_by_key(weight);
        result.unwrap_or(Err(CertificateError::UnknownIssuer.into()))
    }
}

/// The methods that do not depend on the CAs.
macro_rules! signatures_as_the_first {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.0[0].verify_tls12_signature(message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.0[0].verify_tls13_signature(message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.0[0].supported_verify_schemes()
        }
    };
}

impl ClientCertVerifier for AnyOf<dyn ClientCertVerifier> {
    fn offer_client_auth(&self) -> bool {
        self.0[0].offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0[0].client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0[0].root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(|one| one.verify_client_cert(leaf, intermediates, now))
    }

    signatures_as_the_first!();
}

impl ServerCertVerifier for AnyOf<dyn ServerCertVerifier> {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(|one| one.verify_server_cert(leaf, intermediates, name, ocsp, now))
    }

    signatures_as_the_first!();
}
