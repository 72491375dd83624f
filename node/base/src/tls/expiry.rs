//! What a node reports about the validity of its certificates. Open connections outlive them, so nothing else would tell.

use super::{NodeTls, certificate::Certificate};
use crate::config::keys;
use crate::finding::{Code, Finding};
use imprint_proto::ids::NodeId;
use rustls::pki_types::CertificateDer;

/// Health warns this long before an expiry, or for the last quarter of a shorter lifetime: automatic renewal comes before that.
const WARN_SECONDS: i64 = 14 * 24 * 3600;

/// The first expiry among some certificates, in seconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Expiry {
    pub at: i64,
    warn_from: i64,
}

impl Expiry {
    pub fn first_of(certificates: &[CertificateDer<'_>]) -> Self {
        let parsed = certificates
            .iter()
            .filter_map(|der| Certificate::parse(der));
        let each = parsed.map(|one| Self::of(one.not_before, one.not_after));
        each.min_by_key(|expiry| expiry.at).unwrap_or_default()
    }

    /// When a chain stops working: with its leaf, or earlier with a certificate that its validation depends on. A bundle may hold
    /// others, such as an expired cross-certificate. `is_valid_at` validates the chain at a time.
    pub fn of_chain(
        chain: &[CertificateDer<'_>],
        now: i64,
        is_valid_at: impl Fn(i64) -> bool,
    ) -> Self {
        let leaf = Self::first_of(&chain[..1]);
        // If the chain is valid now, no earlier expiry has ended it.
        let from = if is_valid_at(now) { now } else { i64::MIN };
        let issuers = chain[1..].chunks(1).map(Self::first_of);
        issuers
            .filter(|issuer| (from..leaf.at).contains(&issuer.at))
            .filter(|issuer| is_valid_at(issuer.at) && !is_valid_at(issuer.at + 1))
            .min_by_key(|issuer| issuer.at)
            .unwrap_or(leaf)
    }

    pub fn of(not_before: i64, not_after: i64) -> Self {
        Self {
            at: not_after,
            warn_from: not_after - WARN_SECONDS.min((not_after - not_before) / 4),
        }
    }

    /// Completes a sentence about the certificate, once it is time to warn.
    fn warning(self, now: i64) -> Option<String> {
        let verb = if self.at < now { "expired" } else { "expires" };
        let at = jiff::Timestamp::from_second(self.at).ok()?;
        (now >= self.warn_from).then(|| format!("{verb} at {at}"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Item {
    Certificate,
    Ca,
    List,
}

/// The expiry of a file.
pub(super) struct Expiring {
    pub item: Item,
    /// The setting that names the file.
    pub key: &'static str,
    pub expiry: Expiry,
}

impl Expiring {
    /// Its name in the metric.
    pub fn label(&self) -> &'static str {
        match self.key.trim_start_matches("tls.") {
            "cert" => "node",
            "peer_cert" => "peer",
            name => name,
        }
    }

    fn warning(&self, node: NodeId, now: i64) -> Option<String> {
        let (key, when) = (self.key, self.expiry.warning(now)?);
        Some(match self.item {
            // Reported as a failure instead.
            Item::Certificate if key == keys::TLS_CERT.path && self.expiry.at < now => return None,
            Item::Certificate if key == keys::TLS_CERT.path => {
                format!("node {node}'s certificate {when}: renew it")
            }
            Item::Certificate => format!("node {node}'s {key} {when}: renew it"),
            Item::Ca => format!("a CA in node {node}'s {key} {when}: replace or remove it"),
            Item::List => format!(
                "a revocation list in node {node}'s {key} {when}: replace it; until then it stays in force"
            ),
        })
    }
}

pub fn expired_certificate(node: NodeId) -> String {
    format!(
        "node {node}'s certificate has expired, so new TLS connections to it fail: renew tls.cert and tls.key, or tls.peer_cert and tls.peer_key"
    )
}

pub fn unusable_files(node: NodeId) -> String {
    format!("node {node}'s TLS files are unusable, so it would not start again: its log says why")
}

impl NodeTls {
    pub fn has_expired(&self) -> bool {
        let Some(tls) = &self.0 else { return false };
        let (material, now) = (tls.material(), tls.source.now());
        let mut files = material.expiring.iter();
        files.any(|file| file.item == Item::Certificate && file.expiry.at < now)
    }

    /// Whether the node runs on earlier contents of its files.
    pub fn has_unusable_files(&self) -> bool {
        let tls = self.0.as_ref();
        tls.is_some_and(|tls| tls.reload_failed.get() != 0)
    }

    /// What needs attention while the node still works.
    pub fn warnings(&self) -> Vec<Finding> {
        let Some(tls) = &self.0 else {
            return Vec::new();
        };
        let (material, node, now) = (tls.material(), tls.node, tls.source.now());
        let expiring = material.expiring.iter().filter_map(|file| {
            let subject = format_args!("{} of node {node}", file.key);
            Some(Code::CertificateExpiring.about(subject, file.warning(node, now)?))
        });
        let unusable = || Code::TlsFilesUnusable.about_node(node, unusable_files(node));
        let files = self.has_unusable_files().then(unusable);
        expiring.chain(files).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_begins_two_weeks_or_a_quarter_of_the_lifetime_before() {
        const DAY: i64 = 24 * 3600;
        for (lifetime, first) in [(365 * DAY, 351 * DAY), (4 * DAY, 3 * DAY)] {
            let expiry = Expiry::of(0, lifetime);
            assert_eq!(expiry.warning(first - 1), None);
            assert!(expiry.warning(first).unwrap().starts_with("expires at 197"));
        }
    }
}
