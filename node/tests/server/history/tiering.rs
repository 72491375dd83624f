//! Tiered topics with a directory as their bucket.

use super::*;
use crate::cluster::page;
use imprint_corpus::eventually;
use kafka_protocol::ResponseError;
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
};

const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// The files in `dir` and below, without claims.
pub(super) fn objects(dir: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let files = entries.flat_map(|entry| match entry.path() {
        path if path.ends_with("owner") => BTreeSet::new(),
        path if path.is_dir() => objects(&path),
        path => [path].into(),
    });
    files.collect()
}

impl Cluster {
    pub(super) fn bucket(&self) -> PathBuf {
        self.dir.path().join("bucket")
    }

    pub(super) fn set_bucket(&self) {
        fs::create_dir_all(self.bucket()).unwrap();
        let line = format!("cluster tiering {}", self.bucket().display());
        self.imprint(&line).unwrap();
    }

    pub(super) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.imprint(&format!("{line} -o json")).unwrap()).unwrap()
    }

    /// Tiers `t`, and waits until no replica has any of it.
    pub(super) async fn tier_all(&self) -> v1::PartitionDescription {
        self.alter(&[("tiered", "true"), ("local_retention_ms", "0")])
            .await;
        eventually!("every replica has evicted everything", {
            let partition = self.partition().await;
            let is_evicted = |replica: &v1::ReplicaDescription| {
                let history = replica.history.as_ref();
                // A description reads the sizes before the histories, so an eviction can show in the latter alone.
                replica.bytes == 0
                    && history.is_some_and(|at| at.local_start_offset == partition.end_offset)
            };

            partition
                .replicas
                .iter()
                .all(is_evicted)
                .then_some(partition)
        })
        .await
    }

    async fn list_offset(&self, timestamp: i64) -> i64 {
        let wanted = ListOffsetsPartition::default().with_timestamp(timestamp);
        let topic = ListOffsetsTopic::default().with_name(topic_name("t"));
        let request =
            ListOffsetsRequest::default().with_topics(vec![topic.with_partitions(vec![wanted])]);
        eventually!("the leader answers", {
            let mut wire = self.connect(self.partition().await.leader_node).await;
            let found = wire.call(9, &request).await.topics[0].partitions.remove(0);
            (found.error_code == 0).then_some(found.offset)
        })
        .await
    }

    /// Waits until a poll at the log's start fails because of the bucket, and returns the message.
    pub(super) async fn remote_error(&self, node: u64) -> String {
        let address = format!("http://{}", self.nodes[&node].addresses().clients[0].1);
        let mut log = v1::log_service_client::LogServiceClient::connect(address)
            .await
            .unwrap();
        let request = v1::PollRequest {
            topic: "t".into(),
            position: Some(v1::Position {
                at: Some(v1::position::At::Offset(0)),
            }),
            isolation: v1::Isolation::Uncommitted.into(),
            at_node: Some(node),
            ..Default::default()
        };
        eventually!("the poll names an object", {
            let status = log.poll(request.clone()).await.unwrap_err();
            assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
            eventually::check(status.message().to_owned(), |message| {
                message.contains(".seg") || message.contains(".idx")
            })
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn evicted_segments_read_as_before_and_their_objects_go_with_them() {
    let mut cluster = Cluster::new().await;
    cluster.set_bucket();
    let committed = cluster.write_transactions(0).await;
    let before = cluster.partition().await;
    let batches = cluster.batches(before.leader_node, before.end_offset).await;
    let lookups = cluster.lookups(&batches).await;
    assert_eq!(cluster.list_offset(EARLIEST_LOCAL).await, 0);
    assert_eq!(cluster.list_offset(LATEST_TIERED).await, -1);

    let after = cluster.tier_all().await;
    let stored = objects(&cluster.bucket());
    let stored_bytes = stored.iter().map(|path| path.metadata().unwrap().len());
    assert_eq!(
        (after.bytes, after.upload_lag_bytes, after.remote_bytes),
        (0, 0, stored_bytes.sum())
    );
    assert_eq!(
        (after.start_offset, after.oldest_timestamp_us),
        (0, before.oldest_timestamp_us)
    );
    cluster.assert_serves(&batches, &committed).await;
    assert_eq!(cluster.lookups(&batches).await, lookups);
    assert_eq!(
        cluster.list_offset(EARLIEST_LOCAL).await,
        after.end_offset as i64
    );
    assert_eq!(
        cluster.list_offset(LATEST_TIERED).await,
        after.end_offset as i64 - 1
    );
    let described = cluster.json("topic describe t");
    assert_eq!(
        described["partitions"][0]["remote_bytes"],
        after.remote_bytes
    );
    assert!(
        cluster
            .imprint("topic describe t")
            .unwrap()
            .contains("REMOTE BYTES")
    );
    let metrics = page(cluster.nodes[&1].addresses().http.port, "/metrics").await;
    let series = format!(
        "imprint_partition_remote_bytes{{topic=\"t\",partition=\"0\"}} {}",
        after.remote_bytes
    );
    assert!(metrics.contains(&series), "{metrics}");
    assert_eq!(
        cluster.json("verify t --remote")[0]["remote"]["objects"],
        stored.len()
    );

    // A backup reads the bucket, and a restored topic is tiered again.
    let vault = cluster.dir.path().join("vault");
    cluster
        .imprint(&format!("backup {}", vault.display()))
        .unwrap();
    cluster
        .imprint(&format!("restore {} --topic t --as copy", vault.display()))
        .unwrap();
    assert!(read(&cluster.client, "copy").await == committed);
    eventually!(
        "the copy is uploaded",
        objects(&cluster.bucket()).len(),
        |count| *count > stored.len()
    )
    .await;
    let admin = cluster.client.admin();
    admin.delete_topic("copy").await.unwrap();

    // Turning it off leaves the objects readable, and holds compaction back.
    admin
        .update_topic("t", Default::default(), vec!["tiered".into()])
        .await
        .unwrap();
    cluster
        .alter(&[
            ("cleanup_policy", "compact,delete"),
            ("min_compaction_lag_ms", "0"),
        ])
        .await;
    cluster.stop(&NODES).await;
    cluster.start(&NODES).await;
    cluster.assert_serves(&batches, &committed).await;
    eventually!(
        "the deleted topic's objects are gone",
        objects(&cluster.bucket()),
        |objects| *objects == stored
    )
    .await;

    cluster.alter(&[("retention_ms", "1")]).await;
    eventually!(
        "the expired objects are gone",
        objects(&cluster.bucket()),
        |objects| objects.is_empty()
    )
    .await;
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_delays_only_remote_reads_and_a_lost_object_is_named() {
    let mut cluster = Cluster::new().await;
    cluster.set_bucket();
    let mut committed = cluster.write_transactions(0).await;
    let evicted = cluster.tier_all().await;
    let admin = cluster.client.admin();
    let live = NewTopic {
        name: "live".into(),
        partitions: 1,
        ..NewTopic::default()
    };
    admin.create_topic(live).await.unwrap();

    // An empty mount point, and nothing in the caches.
    let away = cluster.dir.path().join("away");
    cluster.stop(&NODES).await;
    fs::rename(cluster.bucket(), &away).unwrap();
    fs::create_dir(cluster.bucket()).unwrap();
    cluster.start(&NODES).await;
    let producer = cluster.client.producer("t", ProducerOptions::default());
    store(&producer.await.unwrap(), "during").await;
    committed.push("during".into());
    let producer = cluster.client.producer("live", ProducerOptions::default());
    store(&producer.await.unwrap(), "news").await;
    assert!(cluster.remote_error(1).await.contains("mounted"));

    let mut request = fetch_request("t", &[0], 0);
    request.topics.extend(fetch_request("live", &[0], 0).topics);
    let mut wire = cluster.connect(1).await;
    eventually!("a fetch has the error and the other topic", {
        let response = wire.call(12, &request).await;
        let [remote, live] = [0, 1].map(|at| &response.responses[at].partitions[0]);
        assert!(
            remote
                .records
                .as_ref()
                .is_none_or(|records| records.is_empty())
        );
        let has_failed = remote.error_code == ResponseError::KafkaStorageError.code();
        has_failed && live.error_code == 0 && records_in(live).len() == 1
    })
    .await;
    let lagging = eventually!("the failed upload is reported", {
        let partition = cluster.partition().await;
        let status = cluster.nodes[&partition.leader_node]
            .core()
            .status("default");
        // The description is older than the status, and may be from before the segment was closed.
        let is_reported = status.problems.concat().contains("cannot upload");

        (is_reported && partition.upload_lag_bytes > 0).then_some(partition)
    })
    .await;
    assert!(lagging.bytes > 0, "{lagging:?}");
    assert_eq!(lagging.remote_bytes, evicted.remote_bytes);
    let prove = format!("cluster tiering {}", cluster.bucket().display());
    assert!(cluster.imprint(&prove).unwrap_err().contains("mounted"));
    assert!(!cluster.bucket().join("imprint-probe/shared").exists());
    assert_eq!(objects(&cluster.bucket()), BTreeSet::new());
    // A group's position and lag need no record.
    cluster.imprint("group seek late t --to 1 --yes").unwrap();
    let group = cluster.json("group describe late").to_string();
    assert!(
        group.contains(&format!("\"lag_messages\":{}", lagging.end_offset - 1)),
        "{group}"
    );

    fs::remove_dir_all(cluster.bucket()).unwrap();
    fs::rename(&away, cluster.bucket()).unwrap();
    cluster.tier_all().await;
    assert!(read(&cluster.client, "t").await == committed);

    let group = evicted.partition_id;
    let [segment, _] = cluster.journal(1).await.manifest().rows[0]
        .object_names(group)
        .unwrap();
    cluster.stop(&NODES).await;
    fs::remove_file(cluster.bucket().join(&segment)).unwrap();
    cluster.start(&NODES).await;
    let error = cluster.remote_error(2).await;
    assert!(error.contains(&segment), "{error}");
    let problems = admin.verify_objects("t", 0).await.unwrap().problems;
    assert!(
        matches!(&problems[..], [one] if one.contains(&segment)),
        "{problems:?}"
    );
    assert!(
        cluster
            .imprint("verify t --remote")
            .unwrap_err()
            .contains("damaged")
    );

    // Retention needs no bucket.
    fs::rename(cluster.bucket(), &away).unwrap();
    cluster.alter(&[("retention_ms", "1")]).await;
    eventually!(
        "everything expires",
        cluster.partition().await,
        |partition| partition.start_offset == partition.end_offset
    )
    .await;
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_leaves_the_bucket_alone_until_it_is_resumed_and_purged() {
    let mut cluster = Cluster::new().await;
    cluster.set_bucket();
    cluster.write_transactions(0).await;
    cluster.tier_all().await;
    let (admin, before) = (cluster.client.admin(), objects(&cluster.bucket()));
    let old = cluster.bucket().join(admin.tiering().await.unwrap().prefix);
    cluster.stop(&NODES).await;
    for config in &cluster.configs {
        fs::write(config.data_dir.join("restored"), "").unwrap();
    }
    cluster.start(&NODES).await;
    assert_eq!(cluster.json("cluster tiering")["paused"], true);
    cluster.stop(&NODES).await;
    cluster.start(&NODES).await;

    let trim = TrimTopic {
        topic: "t".into(),
        partitions: vec![0],
        before: Position::Offset(cluster.journal(1).await.manifest().rows[0].to),
        dry_run: false,
    };
    admin.trim_topic(trim).await.unwrap();
    cluster.write_transactions(1).await;
    let committed = read(&cluster.client, "t").await;
    let problems = cluster.nodes[&1].core().status("default").problems;
    assert!(problems.concat().contains("--resume"), "{problems:?}");
    assert!(
        cluster
            .imprint("cluster tiering --purge --yes")
            .unwrap_err()
            .contains("paused")
    );
    assert_eq!(objects(&cluster.bucket()), before);

    let resumed = cluster.json("cluster tiering --resume");
    assert_eq!(resumed["paused"], false);
    assert_eq!(
        cluster
            .bucket()
            .join(resumed["old_prefixes"][0].as_str().unwrap()),
        old
    );
    assert_eq!(cluster.json("cluster tiering --resume"), resumed);
    cluster.tier_all().await;
    assert_eq!(objects(&old), before);
    assert_eq!(
        cluster.json("cluster tiering --purge --dry-run")["objects"],
        2
    );
    assert!(
        cluster
            .imprint("cluster tiering --purge")
            .unwrap_err()
            .contains("--yes")
    );
    assert_eq!(objects(&old), before);
    let purged = cluster.json("cluster tiering --purge --yes");
    assert_eq!(
        (&purged["objects"], &purged["kept_objects"]),
        (&2.into(), &(before.len() - 2).into())
    );
    assert_eq!(objects(&old).len(), before.len() - 2);
    assert!(read(&cluster.client, "t").await == committed);

    admin.delete_topic("t").await.unwrap();
    cluster.json("cluster tiering --purge --yes");
    eventually!("no object stays", objects(&cluster.bucket()), |objects| {
        objects.is_empty()
    })
    .await;
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_buckets_and_settings_are_refused_with_their_cause() {
    let mut cluster = Cluster::new().await;
    let refused = |cluster: &Cluster, line: &str, why: &str| {
        let error = cluster.imprint(line).expect_err(line);
        assert!(
            error.contains(why) && !error.contains("hunter2"),
            "{line}: {error}"
        );
    };
    let set = |dir: &str| format!("cluster tiering {}", cluster.dir.path().join(dir).display());
    let (absent, other) = (set("absent"), set("other"));
    for (line, why) in [
        ("topic alter t --set tiered=true", "has no bucket"),
        (
            "topic create u --set remote.storage.enable=true",
            "has no bucket",
        ),
        ("cluster tiering --resume", "has no bucket"),
        ("cluster tiering relative/path", "absolute path"),
        ("cluster tiering s3://me:hunter2@bucket", "a bucket's name"),
        (&absent, "cannot write"),
    ] {
        refused(&cluster, line, why);
    }
    assert_eq!(cluster.json("cluster tiering")["url"], Value::Null);

    // Until a topic is tiered, the bucket can change.
    fs::create_dir(cluster.dir.path().join("other")).unwrap();
    assert_eq!(cluster.json(&other)["fixed"], false);
    cluster.set_bucket();
    cluster
        .imprint(
            "topic alter t --set tiered=true --set retention_ms=1h --set local.retention.ms=-2",
        )
        .unwrap();
    for (line, why) in [
        (other.as_str(), "cannot change"),
        (
            "topic alter t --set cleanup_policy=compact,delete",
            "cannot both",
        ),
        (
            "topic create u --set cleanup_policy=compact --set tiered=true",
            "cannot both",
        ),
        (
            "topic alter t --set local_retention_ms=2h",
            "2h is above retention_ms, 1h",
        ),
        (
            "topic alter t --set local_retention_ms=none",
            "none is above retention_ms",
        ),
        (
            "topic alter t --set local_retention_bytes=-3",
            "none or retention",
        ),
    ] {
        refused(&cluster, line, why);
    }
    cluster.set_bucket();
    assert_eq!(objects(&cluster.bucket()), BTreeSet::new());

    cluster.stop(&[3]).await;
    let address = format!("http://{}", cluster.nodes[&1].addresses().clients[0].1);
    let mut operations = v1::operations_service_client::OperationsServiceClient::connect(address)
        .await
        .unwrap();
    let request = v1::SetTieringRequest {
        url: cluster.bucket().display().to_string(),
        ..Default::default()
    };
    eventually!(
        "the node that is down is named",
        operations.set_tiering(request.clone()).await.unwrap_err(),
        |status| status.message().contains("node 3 must prove")
    )
    .await;
    cluster.stop(&[1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn indexes_that_the_bucket_has_lost_are_rebuilt_and_uploaded_again() {
    let mut cluster = Cluster::new().await;
    cluster.set_bucket();
    let committed = cluster.write_transactions(0).await;
    cluster.tier_all().await;
    cluster.stop(&NODES).await;
    let bucket = cluster.bucket();
    let is_index = |path: &PathBuf| path.extension().is_some_and(|it| it == "idx");
    let indexes = || objects(&bucket).into_iter().filter(is_index);
    let contents = || BTreeSet::from_iter(indexes().flat_map(fs::read));
    let before = contents();
    assert!(before.len() > 2);
    indexes().for_each(|path| fs::remove_file(path).unwrap());
    cluster.start(&NODES).await;
    assert!(read(&cluster.client, "t").await == committed);
    eventually!(
        "the bucket has the indexes again",
        contents(),
        |contents| *contents == before
    )
    .await;
    cluster.stop(&NODES).await;
}
