//! Clusters with TLS, on certificates from `imprint tls init`.

use std::path::{Path, PathBuf};

use imprint_client::{Security, Tls};

use super::Cluster;

/// Who uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TlsUse {
    Nobody,
    Nodes,
    /// Clients and commands present the administrator's certificate.
    NodesAndClients,
}

/// Trusts `ca.crt` in `dir`, and presents the certificate `holder` from there.
pub fn tls_from(dir: &Path, holder: Option<&str>) -> Tls {
    let read = |name: &str, extension| {
        std::fs::read(dir.join(format!("{name}.{extension}"))).expect("an issued file")
    };
    let tls = Tls::new(Some(&read("ca", "crt"))).expect("a CA");
    match holder {
        Some(name) => tls
            .with_identity(&read(name, "crt"), &read(name, "key"))
            .expect("a matching key"),
        None => tls,
    }
}

impl Cluster {
    /// As [`Cluster::start_direct`], with TLS on all ports and these `IMPRINT_*` variables.
    pub async fn start_tls(settings: &[(&str, &str)]) -> Cluster {
        let mut cluster = Cluster::prepare().await;
        cluster.is_direct = true;
        cluster.use_tls(TlsUse::NodesAndClients);
        cluster.set(settings);
        cluster.start_all().await;
        cluster
    }

    /// Applies to nodes from their next start, and to new clients.
    pub fn use_tls(&mut self, tls: TlsUse) {
        self.imprint_ok(&[
            "tls",
            "init",
            &self.tls_dir().to_string_lossy(),
            "--if-not-exists",
        ]);
        self.tls = tls;
    }

    /// Holds `ca`, `admin` and `node-ID`, each as `.crt` and `.key`.
    pub fn tls_dir(&self) -> PathBuf {
        self.dir().join("tls")
    }

    /// Runs `imprint tls issue` with the cluster's CA.
    pub fn issue(&self, flags: &[&str]) {
        let dir = self.tls_dir().display().to_string();
        self.imprint_ok(&[&["tls", "issue", dir.as_str()], flags].concat());
    }

    /// The node's own peer port, without a proxy.
    pub fn peer_listener(&self, id: u64) -> String {
        format!("127.0.0.1:{}", self.node(id).peer_port)
    }

    pub(super) fn security(&self) -> Security {
        match self.tls {
            TlsUse::NodesAndClients => {
                Security::default().with_tls(tls_from(&self.tls_dir(), Some("admin")))
            }
            _ => Security::default(),
        }
    }

    pub(super) fn node_tls_env(&self, id: u64) -> Vec<(String, PathBuf)> {
        match self.tls {
            TlsUse::Nobody => Vec::new(),
            _ => self.tls_env("IMPRINT_TLS", &format!("node-{id}")),
        }
    }

    pub(super) fn client_tls_env(&self) -> Vec<(String, PathBuf)> {
        match self.tls {
            TlsUse::NodesAndClients => self.tls_env("IMPRINT_CLIENT", "admin"),
            _ => Vec::new(),
        }
    }

    fn tls_env(&self, prefix: &str, holder: &str) -> Vec<(String, PathBuf)> {
        let dir = self.tls_dir();
        vec![
            (format!("{prefix}_CA"), dir.join("ca.crt")),
            (format!("{prefix}_CERT"), dir.join(format!("{holder}.crt"))),
            (format!("{prefix}_KEY"), dir.join(format!("{holder}.key"))),
        ]
    }
}
