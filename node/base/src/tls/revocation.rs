//! Certificate revocation lists. rustls applies them to handshakes, and a [`Watch`] to connections that are already open.
//!
//! A CA without a list has revoked nothing. A list stays in force after its next update was due: refusing everyone then would stop
//! the cluster because of a missed job, and ignoring the list would let revoked certificates back in.

use super::{Port, Shared, expiry::Expiry};
use rustls::{
    CertificateError, CommonState,
    pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime, pem::PemObject},
};
use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, atomic::Ordering},
};
use x509_parser::{
    error::X509Error, oid_registry::OID_X509_EXT_ISSUER_DISTRIBUTION_POINT, parse_x509_certificate,
    parse_x509_crl, revocation_list::CertificateRevocationList,
};

const NO_LIST: &str = "expected revocation lists in PEM (BEGIN X509 CRL), or one in DER";

/// The contents of one file.
#[derive(Default)]
pub(super) struct Lists {
    /// Each with the public key of the trusted CA that signed it, if one did.
    all: Vec<(CertificateRevocationListDer<'static>, Option<Vec<u8>>)>,
    /// The first of their next updates.
    pub expires: Option<Expiry>,
}

impl Lists {
    /// Refuses what rustls would notice only in handshakes, or not at all.
    pub fn parse(file: &[u8], authorities: &[CertificateDer<'_>]) -> Result<Self, String> {
        let pem: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(file).collect();
        let mut given = pem.map_err(|_| NO_LIST)?;
        if given.is_empty() {
            given.push(file.to_vec().into());
        }
        let (mut all, mut scopes, mut expiries) = (Vec::new(), BTreeSet::new(), Vec::new());
        for der in &given {
            let Ok(([], list)) = parse_x509_crl(der) else {
                return Err(NO_LIST.to_owned());
            };
            let issuer = list.issuer().to_string();
            let Some(next) = list.next_update().filter(|_| !list.extensions().is_empty()) else {
                return Err(format!(
                    "the list of {issuer:?} must be version 2, with a CRL number and a next update; `openssl ca` needs \
                     `crlnumber` in its configuration for that"
                ));
            };
            let signer = signer_of(&list, authorities).map_err(|()| {
                format!("the list of {issuer:?} is not signed by the trusted CA of that name")
            })?;
            let mut extensions = list.extensions().iter();
            let part = extensions.find(|one| one.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT);
            let part = part.map(|part| part.value.to_vec());
            if !scopes.insert((issuer.clone(), signer.clone(), part)) {
                return Err(format!("has two lists of {issuer:?}; keep only the latest"));
            }
            all.push((der.clone(), signer));
            expiries.push(Expiry::of(list.last_update().timestamp(), next.timestamp()));
        }
        let expires = expiries.into_iter().min_by_key(|expiry| expiry.at);
        Ok(Self { all, expires })
    }

    /// The lists for a verifier that trusts these CAs. Those that other trusted CAs signed are left out.
    pub fn of(
        &self,
        authorities: &[CertificateDer<'_>],
    ) -> Vec<CertificateRevocationListDer<'static>> {
        let parsed = authorities
            .iter()
            .filter_map(|der| parse_x509_certificate(der).ok());
        let keys = Vec::from_iter(parsed.map(|(_, ca)| ca.public_key().raw.to_vec()));
        let own = self.all.iter();
        let own = own.filter(|(_, signer)| signer.as_ref().is_none_or(|key| keys.contains(key)));
        own.map(|(der, _)| der.clone()).collect()
    }
}

/// The key of the trusted CA that signed a list; `None` for the list of an intermediate CA. Fails if the CAs of its issuer's name all
/// have other keys.
fn signer_of(
    list: &CertificateRevocationList<'_>,
    authorities: &[CertificateDer<'_>],
) -> Result<Option<Vec<u8>>, ()> {
    let mut signer = Ok(None);
    let mut is_uncheckable = false;
    for (_, ca) in authorities
        .iter()
        .filter_map(|der| parse_x509_certificate(der).ok())
    {
        if ca.subject().as_raw() != list.issuer().as_raw() {
            continue;
        }
        match list.verify_signature(ca.public_key()) {
            Ok(()) => return Ok(Some(ca.public_key().raw.to_vec())),
            Err(X509Error::SignatureVerificationError) => signer = Err(()),
            // rustls knows more algorithms, and checks it in each handshake.
            Err(_) => is_uncheckable = true,
        }
    }
    if is_uncheckable { Ok(None) } else { signer }
}

/// Tells an open connection that the other side's certificate has been revoked since the handshake.
pub(super) struct Watch {
    tls: Arc<Shared>,
    port: Port,
    /// The count of reloads at the last check.
    checked: u64,
    /// When the handshake began. A later time could hide a revocation behind an expiry.
    began: UnixTime,
    chain: Vec<CertificateDer<'static>>,
}

impl Watch {
    /// Call it before the handshake takes its material, so that no reload falls between the two.
    pub fn begin(tls: &Arc<Shared>, port: Port) -> Self {
        Self {
            tls: Arc::clone(tls),
            port,
            checked: tls.reloads.load(Ordering::Acquire),
            began: tls.source.time.now(),
            chain: Vec::new(),
        }
    }

    /// `None` if there is nothing to watch.
    pub fn over(mut self, connection: &CommonState) -> Option<Box<Self>> {
        self.tls.source.sides.at(self.port).crl.as_ref()?;
        self.chain = connection.peer_certificates()?.to_vec();
        Some(Box::new(self))
    }

    /// Costs one atomic load, unless the files have changed.
    pub fn check(&mut self) -> io::Result<()> {
        let reloads = self.tls.reloads.load(Ordering::Acquire);
        if std::mem::replace(&mut self.checked, reloads) == reloads {
            return Ok(());
        }
        let Some((leaf, intermediates)) = self.chain.split_first() else {
            return Ok(());
        };
        let verifier = Arc::clone(self.tls.material().verifiers.at(self.port));
        let verified = verifier.verify_client_cert(leaf, intermediates, self.began);
        if verified.err() != Some(CertificateError::Revoked.into()) {
            return Ok(());
        }
        let subject = parse_x509_certificate(leaf).map(|(_, leaf)| leaf.subject().to_string());
        let (port, subject) = (self.port.name(), subject.unwrap_or_default());
        let due = self.tls.refusals.lock().due(&format!("{port} {subject}"));
        if let Some(unwritten) = due {
            tracing::warn!(
                port,
                subject,
                unwritten,
                "closing a connection whose certificate was revoked"
            );
        }
        let problem = "the other side's certificate was revoked";
        Err(io::Error::new(io::ErrorKind::ConnectionAborted, problem))
    }
}
