//! The simulator's seeded switches to a standby, with real processes.

use imprint_client::{Client, ClientOptions, Credentials, Security};
use imprint_cluster_tests::cluster::{Cluster, tls::tls_from};
use imprint_cluster_tests::moves::Side;
use imprint_cluster_tests::moves::standby::{self, LINK_PASSWORD, LINK_USER, Pair, SOURCE};

use super::one_node;
use crate::access::REQUIRED;
use crate::mirror::QUICK;

struct Clusters([Cluster; 2]);

impl Pair for Clusters {
    fn client(&self, side: Side, credentials: Option<Credentials>) -> Client {
        let cluster = &self.0[side as usize];
        let Some(credentials) = credentials else {
            return cluster.client();
        };
        let security = Security::default().with_tls(tls_from(&cluster.tls_dir(), None));
        let security = security.with_credentials(credentials);
        Client::connect_secure(&cluster.servers(), ClientOptions::default(), security).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn long_eight_seeded_switches_keep_rights_records_and_positions() {
    let (_pair, mut broken) = (Cluster::lock_pair(), Vec::new());
    for seed in 0..8 {
        let main = one_node(&[REQUIRED]).await;
        let file = format!(
            "imprint = '{}'\nca = 'tls/ca.crt'\nuser = '{LINK_USER}'\npassword = '{LINK_PASSWORD}'",
            main.servers().join(",")
        );
        std::fs::write(main.dir().join(format!("{SOURCE}.toml")), file).unwrap();
        let sources = main.dir().display().to_string();
        let standby = one_node(&[QUICK, REQUIRED, ("IMPRINT_MIRROR_SOURCES_DIR", &sources)]).await;
        let result = Box::pin(standby::run(seed, &Clusters([main, standby]))).await;
        broken.extend(result.err().map(|how| format!("seed {seed}: {how}")));
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}
