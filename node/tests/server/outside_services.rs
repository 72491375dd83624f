//! Buckets and other registries, against strict mocks.

mod mocks;

use axum::{Router, http::HeaderMap};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use imprint_corpus::eventually;
use imprint_node_base::{
    config::Settings,
    object_stores::{Access, Location, Opened},
};
use imprint_node_server::dev::{self, DevCluster};
use imprint_node_state::{
    schema_codecs::OutsideRegistry,
    tiering::{Board, Guarded},
};
use imprint_raft::bucket::{Bucket, BucketError};
use mocks::{S3, SIGNATURE, azure_request, header, serve};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::{collections::BTreeSet, process::Command, sync::Arc, time::Duration};
use tempfile::TempDir;

const USER_AGENT: &str = concat!("imprint/", env!("CARGO_PKG_VERSION"));

/// The mock of S3, and all that a client needs for it.
struct Locked {
    s3: Arc<Mutex<S3>>,
    endpoint: String,
    keys: String,
    dir: TempDir,
}

impl Locked {
    async fn start() -> Self {
        let ((s3, endpoint), dir) = (S3::start().await, TempDir::new().unwrap());
        let keys = credentials(
            &dir,
            "aws_access_key_id = made-up-id\naws_secret_access_key = made-up-secret",
        );
        Self {
            s3,
            endpoint,
            keys,
            dir,
        }
    }

    fn settings(&self) -> Settings {
        let pairs = [
            ("tier.s3_endpoint", self.endpoint.as_str()),
            ("tier.s3_credentials_file", self.keys.as_str()),
            ("tier.sweep_interval", "200ms"),
        ];
        Settings::from_pairs(&pairs).unwrap()
    }

    fn bucket(&self) -> Arc<dyn Bucket> {
        Board::default().open("s3://locked", &self.settings())
    }

    /// One node with a tiered topic.
    async fn start_node(&self) -> Node {
        let ports = dev::ports(1, true).unwrap();
        let held = super::nodes::hold(&ports);
        let config = dev::configs(self.dir.path(), &ports).remove(0);
        let node = Node {
            cluster: super::nodes::start_with(vec![(config, self.settings())]).await,
            _ports: held,
        };
        node.run("cluster tiering s3://locked/tier", &[]).unwrap();
        node.run("topic create t --set tiered=true", &[]).unwrap();
        node
    }

    fn claim(&self) -> Option<String> {
        let s3 = self.s3.lock();
        s3.objects
            .keys()
            .find(|name| name.contains("/owner/"))
            .cloned()
    }
}

struct Node {
    cluster: DevCluster,
    _ports: Vec<tokio::net::TcpSocket>,
}

impl Node {
    /// The error is the command's stderr.
    fn run(&self, line: &str, variables: &[(&str, &str)]) -> Result<(), String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_imprint"));
        command
            .args(line.split(' '))
            .args(["--server", &self.cluster.servers()]);
        command.env_clear().envs(variables.iter().copied());
        let output = tokio::task::block_in_place(|| command.output()).unwrap();
        match output.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8(output.stderr).unwrap()),
        }
    }
}

/// Writes a credentials file, and returns its path.
fn credentials(dir: &TempDir, text: &str) -> String {
    let path = dir.path().join("credentials");
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_with_object_lock_takes_small_and_multipart_uploads() {
    let locked = Locked::start().await;
    for (name, mibs) in [("p/1/small", 1_u8), ("p/1/large", 9)] {
        let chunks = Vec::from_iter((0..mibs).map(|byte| Bytes::from(vec![byte; 1 << 20])));
        let whole = chunks.concat();
        let body = stream::iter(chunks).map(Ok).boxed();
        let bucket = locked.bucket();
        bucket.put(name, whole.len() as u64, body).await.unwrap();
        assert!(locked.s3.lock().objects[name] == whole, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_to_s3_sends_checksums_unless_they_are_turned_off() {
    let locked = Locked::start().await;
    let node = locked.start_node().await;
    let vault = format!(
        "s3://locked/vault --s3-endpoint {} --credentials-file {}",
        locked.endpoint, locked.keys
    );
    let refused = node.run(
        &format!("backup {vault}"),
        &[("AWS_CHECKSUM_ALGORITHM", "none")],
    );
    let refused = refused.unwrap_err();
    assert!(refused.contains("needs a checksum"), "{refused}");
    node.run(&format!("backup {vault}"), &[]).unwrap();
    node.run(&format!("restore {vault} --topic t --as copy"), &[])
        .unwrap();
    node.cluster.shutdown().await;
}

#[tokio::test]
async fn an_empty_page_with_a_token_does_not_hide_that_an_object_is_lost() {
    let locked = Locked::start().await;
    locked
        .s3
        .lock()
        .objects
        .insert("p/1/kept.seg".into(), Bytes::new());
    let guarded = Guarded {
        bucket: locked.bucket(),
        url: String::new(),
        ownership: Arc::default(),
        delete_within: Duration::ZERO,
    };
    assert_eq!(
        guarded.get("p/1/lost.seg", 0..1).await,
        Err(BucketError::Missing)
    );
    let elsewhere = guarded
        .get("q/1/lost.seg", 0..1)
        .await
        .unwrap_err()
        .to_string();
    assert!(elsewhere.contains("has nothing under q/"), "{elsewhere}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_whose_claims_are_gone_finds_its_objects_after_an_empty_page() {
    let locked = Locked::start().await;
    let node = locked.start_node().await;
    // Once a round has seen a claim, the cluster expects objects under its prefix.
    let first = eventually!("a claim", locked.claim()).await;
    eventually!(
        "the next claim",
        locked.claim().filter(|claim| *claim != first)
    )
    .await;
    let other = format!("{}/other", first.split_once("/owner/").unwrap().0);
    locked.s3.lock().objects = [(other, Bytes::new())].into();
    eventually!("a new claim", locked.claim()).await;
    node.cluster.shutdown().await;
}

#[tokio::test]
async fn azure_takes_a_shared_access_signature_without_an_account_name() {
    let endpoint = serve(Router::new().fallback(azure_request)).await;
    let dir = TempDir::new().unwrap();
    for text in [
        format!(
            "BlobEndpoint={endpoint}/;QueueEndpoint={endpoint}/queues;SharedAccessSignature={SIGNATURE}"
        ),
        format!("BlobEndpoint={endpoint};\nSharedAccessSignature={SIGNATURE}\n"),
        format!("AZURE_STORAGE_ENDPOINT={endpoint}\nAZURE_STORAGE_SAS_TOKEN='?{SIGNATURE}'"),
    ] {
        let file = credentials(&dir, &text);
        let settings = Settings::from_pairs(&[("tier.azure_credentials_file", file.as_str())]);
        let bucket = Board::default().open("az://container", &settings.unwrap());
        assert_eq!(bucket.list("p").await.unwrap(), ["1"], "{text}");
    }
}

#[test]
fn azure_needs_an_account_name_for_a_key_or_the_default_endpoint() {
    let Ok(Location::Remote(remote)) = Location::parse("az://container") else {
        panic!("it is a bucket");
    };
    let dir = TempDir::new().unwrap();
    for text in [
        "BlobEndpoint=http://127.0.0.1;AccountKey=a2V5",
        "SharedAccessSignature=sig=a",
    ] {
        let access = Access {
            credentials_file: Some(credentials(&dir, text)),
            ..Access::default()
        };
        let refused = Opened::bucket(&remote, &access).err().unwrap().to_string();
        assert!(refused.contains("AccountName"), "{refused}");
    }
}

#[tokio::test]
async fn registries_and_buckets_are_told_the_product_and_its_version() {
    let echo =
        |headers: HeaderMap| async move { json!(header(&headers, "user-agent")).to_string() };
    let url = serve(Router::new().fallback(echo)).await;
    let registry = OutsideRegistry::new(&url, None, None).unwrap();
    let told: String = registry.json(&["subjects"], false).await.unwrap();
    assert_eq!(told, USER_AGENT);

    let locked = Locked::start().await;
    locked.bucket().list("p").await.unwrap();
    assert_eq!(
        locked.s3.lock().user_agents,
        BTreeSet::from([USER_AGENT.to_owned()])
    );
}

/// S3 removes a delete marker only once no version is left under it. `Days` or `Date` in `Expiration` would delete current objects.
#[test]
fn the_manuals_lifecycle_rule_removes_delete_markers_and_no_current_object() {
    let manual = include_str!("../../../docs/tiering.md");
    let block = manual
        .split("```")
        .find_map(|block| block.strip_prefix("json lifecycle"));
    let rules: Value = serde_json::from_str(block.expect("the manual has a rule")).unwrap();
    let [rule] = &rules["Rules"].as_array().unwrap()[..] else {
        panic!("{rules}");
    };
    assert_eq!(rule["Status"], "Enabled");
    assert_eq!(
        rule["Expiration"],
        json!({"ExpiredObjectDeleteMarker": true})
    );
    assert!(rule["NoncurrentVersionExpiration"]["NoncurrentDays"].as_u64() >= Some(1));
}
