//! Tiering and backups in Azure Blob Storage, against Azurite on loopback.

use std::net::{TcpListener, TcpStream};
use std::process::Command;

use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_cluster_tests::apache_kafka::stdout_of;
use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;
use tempfile::TempDir;

use super::{TOPIC, audit, audit_kafka, metric, run, wait_evicted, write};
use crate::kafka_clients::support::{Process, installed};

const ACCOUNT: &str = "tests";
const KEY: &[u8] = b"a key that is made up for these tests";
const CONTAINER: &str = "imprint";
/// More than one block.
const MIBS: u64 = 20;

struct Azurite {
    endpoint: String,
    _process: Process,
    dir: TempDir,
}

impl Azurite {
    async fn start() -> Self {
        let address = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let dir = TempDir::new().unwrap();
        let mut command = Command::new(installed("azurite").join("node_modules/.bin/azurite-blob"));
        command
            .args([
                "--blobHost",
                "127.0.0.1",
                "--blobPort",
                &address.port().to_string(),
            ])
            .args(["--disableTelemetry", "--inMemoryPersistence", "--silent"])
            .env(
                "AZURITE_ACCOUNTS",
                format!("{ACCOUNT}:{}", STANDARD.encode(KEY)),
            )
            .current_dir(&dir);
        let server = Self {
            endpoint: format!("http://{address}/{ACCOUNT}"),
            _process: Process::spawn(&mut command, ""),
            dir,
        };
        eventually!("Azurite listens", TcpStream::connect(address)).await;
        server.request("PUT", &[("restype", "container")]);
        server
    }

    /// A signed request about the container. `query` is sorted.
    fn request(&self, method: &str, query: &[(&str, &str)]) -> String {
        let headers = [
            "x-ms-date:Thu, 01 Jan 2026 00:00:00 GMT",
            "x-ms-version:2023-11-03",
        ];
        let pairs =
            |separator| Vec::from_iter(query.iter().map(|pair| [pair.0, pair.1].join(separator)));
        let signed = format!(
            "{method}{}{}\n/{ACCOUNT}/{ACCOUNT}/{CONTAINER}\n{}",
            "\n".repeat(12),
            headers.join("\n"),
            pairs(":").join("\n")
        );
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, KEY);
        let signature = STANDARD.encode(ring::hmac::sign(&key, signed.as_bytes()));
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "--noproxy", "127.0.0.1", "-X", method])
            .args(headers.iter().flat_map(|header| ["-H", header]))
            .args([
                "-H",
                &format!("Authorization: SharedKey {ACCOUNT}:{signature}"),
            ])
            .arg(format!(
                "{}/{CONTAINER}?{}",
                self.endpoint,
                pairs("=").join("&")
            ));
        stdout_of(&mut curl)
    }

    fn has_segments(&self) -> bool {
        let listing = self.request("GET", &[("comp", "list"), ("restype", "container")]);
        listing.contains(".seg</Name>")
    }

    /// Writes the file of credentials, as a connection string.
    fn set_key(&self, key: &[u8]) -> String {
        let (path, key) = (self.dir.path().join("credentials"), STANDARD.encode(key));
        let text = format!(
            "AccountName={ACCOUNT};AccountKey={key};BlobEndpoint={};\n",
            self.endpoint
        );
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Azurite"]
async fn a_topic_is_tiered_backed_up_and_deleted_in_azure() {
    let (azure, mut cluster) = (Azurite::start().await, Cluster::prepare().await);
    let (credentials, url) = (azure.set_key(b"wrong"), format!("az://{CONTAINER}/tier"));
    cluster.enable_kafka();
    cluster.bypass_links();
    cluster.set(&[
        ("IMPRINT_TIER_AZURE_CREDENTIALS_FILE", &credentials),
        ("IMPRINT_TIER_SWEEP_INTERVAL", "500ms"),
    ]);
    cluster.start_all().await;
    let refusal = |url: &str| {
        String::from_utf8(cluster.imprint(&["cluster", "tiering", url]).stderr).unwrap()
    };
    let refused = refusal(&url);
    assert!(refused.contains("refuses access"), "{refused}");
    azure.set_key(KEY);
    let refused = refusal("az://absent");
    assert!(refused.contains("ContainerNotFound"), "{refused}");
    run(&cluster, &format!("cluster tiering {url}"));

    cluster.create_topic(TOPIC, &[("tiered", "true")]).await;
    write(&cluster.client(), 0..MIBS).await;
    run(
        &cluster,
        &format!("topic alter {TOPIC} --set local_retention_ms=0"),
    );
    wait_evicted(&cluster, 3, MIBS).await;
    audit(&cluster, 1, 0..MIBS).await;
    audit_kafka(&cluster, 2, 0..MIBS).await;
    assert!(metric(&cluster, 1, "tier_requests_total{operation=\"get\"}") >= MIBS as f64 / 2.0);
    run(&cluster, &format!("verify {TOPIC} --remote"));

    let vault = format!("az://{CONTAINER}/vault --credentials-file {credentials}");
    run(&cluster, &format!("backup {vault}"));
    run(&cluster, &format!("backup {vault} --keep 1"));
    assert_eq!(
        run(&cluster, &format!("restore {vault} --list"))
            .as_array()
            .unwrap()
            .len(),
        1
    );
    assert!(azure.has_segments());
    run(&cluster, &format!("topic delete {TOPIC} --yes"));
    eventually!("the deletion leaves no object", !azure.has_segments()).await;
    run(&cluster, &format!("restore {vault} --topic {TOPIC}"));
    audit(&cluster, 3, 0..MIBS).await;
}
