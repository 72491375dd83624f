//! Backups of compacted topics lose no key and revive none.

use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use imprint_client::{ConsumerOptions, NewMessage};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_cluster_tests::fixture::{compacted, transactions};
use imprint_cluster_tests::tamper::{copy_dir, files_below};
use imprint_corpus::eventually;
use tokio::time::timeout;

use super::{Running, Shell, add_megabytes, chunks, number, start, stored};

const CREATE: &str = "topic create t -p 1 --set cleanup_policy=compact --set transactions=true";
const COMPACT: &str = "topic compact t --wait";
/// An empty value is a tombstone.
const KEYED: &str = "t -K = --tombstones";

/// The visible messages that have a key.
fn table(shell: &Shell, cluster: &Cluster) -> String {
    let all = shell.run(cluster, r"consume t -e -f %k=%s\n");
    Vec::from_iter(all.lines().filter(|line| !line.starts_with('='))).join(" ")
}

async fn abort(cluster: &Cluster, key: &str) {
    let mut producer = transactions::start(cluster, "aborts").await;
    let message = NewMessage {
        key: Some(key.as_bytes()),
        payload: b"aborted",
        ..NewMessage::default()
    };
    let delivery = producer.topic("t").await.unwrap().send(message).await;
    delivery.unwrap().wait().await.unwrap();
    producer.abort().await.unwrap();
    producer.close().await.unwrap();
}

/// A backup that is stopped after its checkpoint, and before it reads past the first 4 MiB.
async fn stopped_backup(shell: &Shell, cluster: &Cluster) -> Running {
    let vault = shell.path("vault");
    let is_claimed = async || vault.exists() && !files_below(&vault).is_empty();
    let backup = shell.start(cluster, "backup vault --max-rate 2MB");
    let mut backup = backup.until("the checkpoint is taken", is_claimed).await;
    backup.signal("STOP");
    backup
}

async fn restored(shell: &Shell, flags: &str) -> Cluster {
    let cluster = start(1, &[]).await;
    shell.run(&cluster, &format!("restore vault {flags}"));
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_backup_has_the_log_as_the_last_pass_left_it() {
    let (shell, cluster) = (Shell::new(), start(1, &[]).await);
    shell.run(&cluster, CREATE);
    shell.produce(&cluster, KEYED, "a=0\ngone=secret\nb=0\na=1\n");
    // Later passes leave this batch as it is, so its checksum does not show them.
    shell.produce(&cluster, KEYED, "last=1\n");
    shell.run(&cluster, COMPACT);
    let first = shell.json(&cluster, "backup vault");
    assert_eq!(shell.json(&cluster, "backup vault")["copied_bytes"], 0);

    shell.produce(&cluster, KEYED, "gone=\n");
    shell.produce(&cluster, &format!("{KEYED} --transactional-id x"), "b=1\n");
    abort(&cluster, "a").await;
    shell.run(&cluster, "topic alter t --set delete_retention_ms=0 --yes");
    shell.run(&cluster, COMPACT);
    eventually!(
        "the tombstone is removed",
        table(&shell, &cluster),
        |table| *table == "a=1 last=1 b=1"
    )
    .await;
    abort(&cluster, "b").await;
    shell.produce(&cluster, KEYED, "a=2\n");
    shell.run(&cluster, "backup vault");
    shell.produce(&cluster, KEYED, "c=1\n");
    let (increment, bytes) = (
        shell.json(&cluster, "backup vault"),
        stored(&cluster, "t", 0).await,
    );
    assert!(number(&increment, "copied_bytes") < number(&increment, "bytes") / 2);

    let has_secret = |dir: &str| {
        let mut contents = chunks(&shell.path(dir)).into_iter().flat_map(std::fs::read);
        contents.any(|bytes| bytes.windows(6).any(|window| window == b"secret"))
    };
    copy_dir(&shell.path("vault"), &shell.path("pruned"));
    shell.run(&cluster, "backup pruned --keep 9");
    assert!(has_secret("pruned"));
    shell.run(&cluster, "backup pruned --keep 1");
    assert!(!has_secret("pruned"));
    shell.run(&cluster, "restore pruned --verify");
    drop(cluster);

    let first = format!("--backup {}", first["backup"].as_str().unwrap());
    let cluster = restored(&shell, &first).await;
    assert_eq!(table(&shell, &cluster), "gone=secret b=0 a=1 last=1");
    drop(cluster);
    let cluster = restored(&shell, "").await;
    assert_eq!(table(&shell, &cluster), "a=1 last=1 b=1 a=2 c=1");
    assert!(stored(&cluster, "t", 0).await == bytes, "other bytes");
    shell.run(&cluster, COMPACT);
    assert_eq!(table(&shell, &cluster), "last=1 b=1 a=2 c=1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_kept_backup_of_a_compacted_topic_is_restored_and_compacted_further() {
    let shell = Shell::new();
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/backup-v2-compacted");
    if std::env::var_os("WRITE_COMPACTED_BACKUP_FIXTURE").is_some() {
        let cluster = Cluster::start().await;
        compacted::write(&cluster).await;
        shell.run(&cluster, "backup written");
        copy_dir(&shell.path("written"), &fixture);
    }
    copy_dir(&fixture, &shell.path("vault"));
    let cluster = restored(&shell, "").await;
    compacted::check(&cluster);
    shell.produce(&cluster, "compacted -K =", "a=2\n");
    shell.run(&cluster, "topic compact compacted --wait");
    let read = shell.run(&cluster, "consume compacted -e -f %o:%k=%s,");
    assert_eq!(read, "1:b=0,4:gone=,7:c=0,8:a=2,");
}

/// Compaction gives the removed offsets that a consumer has read the server time of a later batch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_continues_across_a_restore_of_what_was_compacted_behind_it() {
    let (shell, mut cluster) = (Shell::new(), start(1, &[]).await);
    shell.run(&cluster, CREATE);
    shell.produce(&cluster, KEYED, "kept=0\na=0\n");
    let client = cluster.client();
    let mut consumer = client
        .consumer("t", ConsumerOptions::default())
        .await
        .unwrap();
    let mut read_to = async |end: u64| {
        let mut offsets = Vec::<u64>::new();
        while offsets.last().is_none_or(|last| last + 1 < end) {
            match timeout(PATIENCE, consumer.next()).await.unwrap().unwrap() {
                Ok(fetched) => offsets.extend(fetched.records().map(|record| record.offset)),
                Err(error) => assert!(error.is_transient(), "{error}"),
            }
        }
        offsets
    };
    assert_eq!(read_to(2).await, [0, 1]);

    // Meanwhile the node listens where the consumer does not look.
    let elsewhere = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    cluster.kill_all();
    let address = std::mem::replace(&mut cluster.nodes[0].client, elsewhere.to_string());
    cluster.start_all().await;
    shell.produce(&cluster, KEYED, "a=1\n");
    shell.run(&cluster, COMPACT);
    shell.run(&cluster, "backup vault");
    cluster.kill_all();
    std::fs::remove_dir_all(&cluster.node(1).data_dir).unwrap();
    cluster.start_all().await;
    shell.run(&cluster, "restore vault");
    assert_eq!(table(&shell, &cluster), "kept=0 a=1");
    cluster.kill_all();
    cluster.nodes[0].client = address;
    cluster.start_all().await;
    assert_eq!(read_to(3).await, [2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_pauses_compaction_and_starts_over_if_that_fails() {
    let (shell, cluster) = (Shell::new(), start(1, &[]).await);
    shell.run(&cluster, CREATE);
    add_megabytes(&cluster, "t", 5).await;
    shell.produce(&cluster, KEYED, "a=1\nb=1\n");
    let mut backup = stopped_backup(&shell, &cluster).await;
    let client = cluster.client();
    let asked = client.admin().compact_topic("t", &[]).await.unwrap();
    assert_eq!(asked[0].waiting_for, "a backup is running");

    // This value is after the checkpoint, and removes one before it.
    shell.produce(&cluster, KEYED, "a=2\n");
    let backups = client.backups();
    let refused = backups.pause_compaction(Duration::from_secs(601)).await;
    assert!(refused.unwrap_err().to_string().contains("600000"));
    backups.pause_compaction(Duration::ZERO).await.unwrap();
    shell.run(&cluster, COMPACT);
    backup.signal("CONT");
    backup.finish(0, "t/0 was compacted during the backup; starting over");
    let refused = backups.checkpoint().await.unwrap_err();
    assert_eq!(refused.reason(), Some("CLIENT_TOO_OLD"));
    drop(cluster);

    assert_eq!(table(&shell, &restored(&shell, "").await), "b=1 a=2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for two nodes to be given up and to return"]
async fn long_a_backup_takes_nothing_from_a_replica_that_missed_a_pass() {
    let (mut shell, mut cluster) = (Shell::new(), Cluster::start().await);
    shell.run(&cluster, CREATE);
    add_megabytes(&cluster, "t", 5).await;
    shell.produce(&cluster, KEYED, "gone=secret\n");
    let lagging = cluster.follower_of("t").await;
    let keys = format!("consume t -e --at {lagging} -f %k");
    eventually!(
        "the follower has the value",
        shell.run(&cluster, &keys),
        |said| *said == "gone"
    )
    .await;
    cluster.links.isolate(lagging);
    let others = Vec::from_iter((1..=3).filter(|id| *id != lagging));
    let servers = [others[0], others[1], lagging].map(|id| cluster.node(id).client.clone());
    shell.env.push(("IMPRINT_SERVER", servers.join(",")));
    shell.produce(&cluster, KEYED, "gone=\nkept=1\n");
    shell.run(&cluster, COMPACT);

    let mut backup = stopped_backup(&shell, &cluster).await;
    let served = |cluster: &Cluster| {
        let page = cluster.metrics(lagging);
        let line = page.lines().find(|l| l.starts_with("imprint_poll_bytes"));
        line.unwrap().to_owned()
    };
    let before = served(&cluster);
    others.iter().for_each(|id| cluster.kill(*id));
    backup.signal("CONT");
    let has_served = async || served(&cluster) != before;
    let backup = backup.until("the lagging replica serves", has_served).await;
    others.iter().for_each(|id| cluster.start_node(*id));
    cluster.links.heal();
    backup.finish(0, "");
    drop(cluster);

    shell.env.clear();
    assert_eq!(table(&shell, &restored(&shell, "").await), "gone= kept=1");
}
