//! The cluster as the standby of a second one, under [`standby`], which checks the promise of a switch (I39).

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use imprint_client::{Client, ClientOptions, Credentials, Security};
use imprint_cluster_tests::moves::Side;
use imprint_cluster_tests::moves::standby::{self, Pair};
use imprint_raft::disk::{Disk, OpenMode};

use super::Stage;
use crate::check::Invariant::MirrorPromise;
use crate::history::violated;
use crate::workload::Actor;
use crate::world::drive::Drive;
use crate::world::{CLIENT_PORT, Host, Interface};

const PASSWORD_FILE: &str = "/admin-password";
const PASSWORD: &str = "of-the-administrator";
/// Nodes read source files from the real file system.
const SOURCES_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin/sim/workload/mirror");

/// Of both clusters. Each node also needs [`write_password`].
pub fn settings() -> Vec<(&'static str, String)> {
    vec![
        ("auth.required", "true".into()),
        ("tls.peer", "off".into()),
        ("auth.admin_password_file", PASSWORD_FILE.into()),
        ("mirror.sources_dir", SOURCES_DIR.into()),
    ]
}

pub fn write_password(drive: &Drive) -> std::io::Result<()> {
    let file = drive
        .disk
        .open(Path::new(PASSWORD_FILE), OpenMode::CreateNew)?;
    file.write_all_at(&[PASSWORD.as_bytes()], 0)?;
    file.sync_all()?;
    drive.disk.sync_dir(Path::new("/"))
}

struct Clusters {
    actor: Actor,
    main: Host,
    stage: Rc<Stage>,
}

pub async fn run(seed: u64, actor: Actor, main: Host, stage: Rc<Stage>) {
    let pair = Clusters { actor, main, stage };
    if let Err(broken) = Box::pin(standby::run(seed, &pair)).await {
        violated!(MirrorPromise, "{broken}");
    }
}

impl Pair for Clusters {
    fn client(&self, side: Side, credentials: Option<Credentials>) -> Client {
        let nodes = match side {
            Side::Source => &[self.main][..],
            Side::Here => &self.actor.nodes,
        };
        let servers = Vec::from_iter(nodes.iter().map(|node| format!("{node}:{CLIENT_PORT}")));
        let options = ClientOptions {
            ambient: Arc::new(self.actor.rng.fork()),
            ..self.actor.client.options().clone()
        };
        let credentials = credentials.unwrap_or_else(|| Credentials::password("admin", PASSWORD));
        let security = Security::default()
            .with_credentials(credentials)
            .allowing_plaintext();
        let interface = Interface {
            host: Host::CLIENTS,
            network: Arc::clone(&self.actor.network),
        };
        Client::connect_secure_with(&servers, options, security, Arc::new(interface))
            .expect("valid addresses")
    }

    fn begin_faults(&self) {
        self.stage.has_faults.set(!self.actor.rng.one_in(4));
    }

    fn end_faults(&self) {
        self.stage.has_faults.set(false);
    }
}
