//! `imprint dev --secure`: certificates in the data directory, and a context that logs in as the administrator.

use crate::serve::say;
use crate::support::contexts::{Profile, Store};
use crate::tls::authority::{ADMIN, Authority, CA_LIFETIME, Pair};
use imprint_proto::ids::NodeId;
use std::{
    io,
    path::{Path, PathBuf},
};

pub(super) const CONTEXT: &str = "dev";
const CERTIFICATES: &str = "dev-tls";

pub(super) struct Secured {
    dir: PathBuf,
    store: Store,
}

impl Secured {
    /// Issues the certificates, with the CA of an earlier run if there is one.
    pub fn prepare(data: &Path, nodes: u16, hosts: &[String]) -> io::Result<Secured> {
        let store = Store::locate()?;
        let is_generated = |profile: Profile| {
            profile
                .tls_ca
                .is_some_and(|ca| ca.ends_with(Pair::ca(CERTIFICATES.as_ref()).cert))
        };
        if !store.get(CONTEXT)?.is_none_or(is_generated) {
            return Err(io::Error::other(
                "you already have a context named dev; remove it with `imprint context delete dev`",
            ));
        }
        let dir = std::path::absolute(data.join(CERTIFICATES))?;
        let authority = Authority::open_or_create(&dir)?;
        authority.issue_client(ADMIN, CA_LIFETIME)?;
        for id in 1..=nodes {
            authority.issue_node(NodeId(id.into()), hosts, CA_LIFETIME)?;
        }
        Ok(Secured { dir, store })
    }

    pub fn settings(&self, node: NodeId) -> Vec<(&'static str, String)> {
        let files = Pair::node(&self.dir, node);
        vec![
            ("tls.cert", files.cert.display().to_string()),
            ("tls.key", files.key.display().to_string()),
            ("tls.ca", self.ca().display().to_string()),
            ("auth.required", "true".to_owned()),
        ]
    }

    pub fn ca(&self) -> PathBuf {
        Pair::ca(&self.dir).cert
    }

    /// The administrator's, without servers.
    pub fn login(&self) -> Profile {
        let admin = Pair::named(&self.dir, ADMIN);
        Profile {
            tls: true,
            tls_ca: Some(self.ca()),
            tls_cert: Some(admin.cert),
            tls_key: Some(admin.key),
            ..Profile::default()
        }
    }

    pub fn save_context(&self, profile: Profile) -> io::Result<()> {
        self.store.put(CONTEXT, profile)
    }

    /// Removes the context, unless another cluster has taken it over.
    pub fn remove_context(&self) {
        if let Ok(Some(profile)) = self.store.get(CONTEXT)
            && profile.tls_ca == Some(self.ca())
            && let Err(error) = self.store.remove(CONTEXT)
        {
            say(format_args!(
                "imprint dev: could not remove the context: {error}"
            ));
        }
    }
}
