//! Everything that a backup holds comes back, from this release and from the backups kept in `fixtures`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use imprint_client::{BatchBuilder, BatchLimits, Message, SendOptions};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::fixture::{
    bindings, compacted, configs, dead_letters, kafka_group, packed, queues, restored, rights,
    schemas, transactions, users,
};
use imprint_cluster_tests::tamper::{copy_dir, files_below};
use imprint_proto::batch::split_batches;

use super::{Shell, chunks, start, stored};

async fn write(shell: &Shell, cluster: &mut Cluster) {
    shell.run(cluster, "topic create kept -p 2 --set segment_bytes=1MiB");
    kafka_group::write(cluster).await;
    shell.run(cluster, "topic add-partitions kept --total 3");
    let mut batch = BatchBuilder::new(BatchLimits::default());
    for payload in [b"a", b"b", b"c"] {
        batch
            .push(Message {
                payload,
                ..Message::default()
            })
            .unwrap();
    }
    let (client, batch) = (cluster.client(), batch.build().unwrap());
    for partition in [0, 0, 2] {
        client
            .send("kept", partition, &batch, SendOptions::default())
            .await
            .unwrap();
    }
    shell.produce(cluster, "kept -p 0", "idempotent\n");
    // Partition 0 starts inside a batch, 1 was never written, and 2 is trimmed to its end.
    shell.run(cluster, "topic trim kept -p 0 --before 4 --yes");
    shell.run(cluster, "topic trim kept -p 2 --before 3 --yes");
    assert_eq!(
        shell.run(cluster, "consume kept --group billing -n 1"),
        "b\n"
    );
    transactions::write(cluster).await;
    let mut second = transactions::start(cluster, "second").await;
    transactions::store(&mut second, "ledger", "open too").await;
    shell.produce(cluster, "ledger", "after the open ones\n");
    packed::write(cluster).await;
    compacted::write(cluster).await;
    configs::write(cluster).await;
    queues::write(cluster).await;
    dead_letters::write(cluster).await;
    users::write(cluster).await;
    bindings::write(cluster).await;
    rights::write(cluster);
}

/// Also appends.
async fn check(shell: &Shell, cluster: &Cluster) {
    let client = cluster.client();
    let offsets = client.offsets("kept", &[], None).await.unwrap();
    let ranges = Vec::from_iter(offsets.iter().map(|one| (one.start_offset, one.end_offset)));
    assert_eq!(ranges, [(4, 7), (0, 0), (3, 3)]);
    let topic = client.admin().get_topic("changelog").await.unwrap();
    assert_eq!(topic.settings["cleanup_policy"], "compact");
    // Kafka's offset 42 was after the end. Offset 8 was pending in a transaction.
    for (group, expected) in [("kafka group", (0, "note")), ("ledger-offsets", (4, ""))] {
        let committed = client
            .groups()
            .committed(group, &[])
            .await
            .unwrap()
            .remove(0);
        assert_eq!(
            (committed.next_offset, committed.metadata.as_str()),
            expected
        );
    }
    shell.produce(cluster, "kept -p 0", "new\n");
    assert_eq!(
        shell.run(cluster, "consume kept --group billing -e"),
        "c\nidempotent\nnew\n"
    );
    shell.produce(cluster, "kept -p 2", "fourth\n");
    assert_eq!(
        shell.run(cluster, "consume kept -p 2 --from 3 -e"),
        "fourth\n"
    );
    shell.produce(cluster, "ledger --transactional-id ledger", "new\n");
    assert_eq!(
        shell.run(cluster, "consume ledger -e"),
        "committed\ncommitted\nafter the open ones\nnew\n"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_gets_the_same_bytes_settings_offsets_and_users_as_three_had() {
    let (shell, mut cluster) = (Shell::new(), Cluster::start_kafka(&[]).await);
    write(&shell, &mut cluster).await;
    shell.run(&cluster, "backup deep/vault");
    if let Some(fixture) = std::env::var_os("WRITE_BACKUP_FIXTURE") {
        // Only the fixture has schemas, since they change the partition ids of a restore.
        schemas::write(&cluster);
        shell.run(&cluster, "backup fixture");
        copy_dir(&shell.path("fixture"), Path::new(&fixture));
    }
    for path in files_below(&shell.path("deep"))
        .into_iter()
        .chain([shell.path("deep")])
    {
        assert_eq!(
            path.metadata().unwrap().permissions().mode() & 0o077,
            0,
            "{}",
            path.display()
        );
    }
    let before = (
        stored(&cluster, "kept", 0).await,
        shell.run(&cluster, "user list"),
        shell.run(&cluster, "acl list"),
    );
    drop(cluster);

    let cluster = start(1, &[]).await;
    shell.expect(&cluster, "restore deep/vault", 0, "lowered to 1");
    let after = (
        stored(&cluster, "kept", 0).await,
        shell.run(&cluster, "user list"),
        shell.run(&cluster, "acl list"),
    );
    assert_eq!(after, before);
    check(&shell, &cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_1_is_restored_and_survives_a_crash() {
    let mut cluster = restore_fixture("fixtures/backup-v1").await;
    users::check(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_format_2_is_restored_and_survives_a_crash() {
    let mut cluster = restore_fixture("fixtures/backup-v2").await;
    packed::check(&cluster).await;
    users::check(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_release_0_1_4_is_restored_and_survives_a_crash() {
    check_version_4(restore_fixture("fixtures/backup-v2-0.1.4").await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_release_0_1_5_is_restored_and_survives_a_crash() {
    let cluster = restore_fixture("fixtures/backup-v3-0.1.5").await;
    // A restore skips the ids that the old cluster may have issued since.
    assert!(schemas::check(&cluster) >= 1_000_005);
    check_version_4(cluster).await;
}

async fn check_version_4(mut cluster: Cluster) {
    packed::check(&cluster).await;
    compacted::check(&cluster);
    configs::check(&cluster).await;
    queues::check(&cluster).await;
    dead_letters::check(&cluster).await;
    bindings::check(&cluster).await;
    rights::check(&cluster).await;
    users::check(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_release_0_1_4_expires() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    let (shell, cluster) = (Shell::new(), super::start(1, &[]).await);
    copy_dir(&fixtures.join("backup-v2-0.1.4"), &shell.path("vault"));
    shell.run(&cluster, "restore vault --allow-open --no-users");
    // The store is reserved for the cluster that wrote it.
    let status = shell.json(&cluster, "backup own");
    let claim = format!("imprint-cluster-{}", status["cluster_id"].as_str().unwrap());
    for entry in std::fs::read_dir(shell.path("vault")).unwrap().flatten() {
        if entry
            .file_name()
            .to_string_lossy()
            .starts_with("imprint-cluster-")
        {
            std::fs::rename(entry.path(), shell.path("vault").join(&claim)).unwrap();
        }
    }
    assert!(!chunks(&shell.path("vault/data/1")).is_empty());
    shell.run(&cluster, "topic delete kept --yes");
    // The old backup has another cluster's id, as after a forced recovery.
    let new = shell.json(&cluster, "backup vault --keep 1 --prune-recovered");
    let listed = shell.json(&cluster, "restore vault --list");
    assert_eq!(
        (listed.as_array().unwrap().len(), &listed[0]["backup"]),
        (1, &new["backup"])
    );
    assert!(new["deleted_bytes"].as_u64() > Some(0), "{new}");
    shell.run(&cluster, "restore vault --verify");
}

async fn restore_fixture(path: &str) -> Cluster {
    let (shell, mut cluster) = (Shell::new(), Cluster::start_kafka(&[]).await);
    copy_dir(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join(path),
        &shell.path("vault"),
    );
    shell.run(&cluster, "restore vault --allow-open");
    cluster.kill_all();
    shell.run(
        &cluster,
        &format!("log check {}", cluster.node(1).data_dir.display()),
    );
    cluster.start_all().await;
    shell.run(&cluster, "cluster wait-ready");
    let chunk = std::fs::read(&chunks(&shell.path("vault/data/1"))[0]).unwrap();
    let (_, batches) = stored(&cluster, "kept", 0).await;
    if path.contains("backup-v3") {
        // The registry is restored first, and takes partition id 1.
        assert_eq!(
            without_ids_and_checksums(batches),
            without_ids_and_checksums(chunk)
        );
    } else {
        assert_eq!(batches, chunk);
    }
    check(&shell, &cluster).await;
    cluster
}

fn without_ids_and_checksums(batches: Vec<u8>) -> Vec<Vec<u8>> {
    let batches = split_batches(batches.into()).map(Result::unwrap);
    Vec::from_iter(batches.map(|batch| [&batch[8..40], &batch[48..]].concat()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_replicas_of_a_restored_partition_begin_at_its_first_offset() {
    let cluster = Cluster::start().await;
    restored::write(&cluster).await;
    restored::check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_kafka_clients_set_for_users_comes_back() {
    let shell = Shell::new();
    let with_kafka = async || {
        let mut cluster = Cluster::prepare_growing(1, 0).await;
        cluster.enable_kafka();
        cluster.start_all().await;
        cluster
    };
    let cluster = with_kafka().await;
    users::write(&cluster).await;
    bindings::write(&cluster).await;
    shell.run(&cluster, "backup vault");
    drop(cluster);

    let cluster = with_kafka().await;
    shell.run(&cluster, "restore vault");
    bindings::check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_admin_who_restores_keeps_password_and_rights() {
    let shell = Shell::new();
    std::fs::write(shell.path("old"), "the old password").unwrap();
    std::fs::write(shell.path("new"), "the new password").unwrap();
    let cluster = start(1, &[]).await;
    for user in ["ops", "app"] {
        shell.run(
            &cluster,
            &format!("user create {user} --new-password-file old"),
        );
        std::fs::write(
            shell.path(user),
            shell.run(&cluster, &format!("user token create {user}")),
        )
        .unwrap();
    }
    shell.run(&cluster, "backup vault");
    drop(cluster);

    let mut cluster = start(1, &[]).await;
    shell.run(&cluster, "user create ops --new-password-file new");
    shell.run(&cluster, "acl grant ops admin --cluster");
    cluster.kill_all();
    cluster.set(&[crate::access::REQUIRED]);
    cluster.start_node(1);
    let login = "--user ops --password-file new";
    shell.run(&cluster, &format!("restore vault --no-users {login}"));
    assert!(
        !shell
            .run(&cluster, &format!("user list {login}"))
            .contains("app")
    );
    shell.expect(
        &cluster,
        &format!("restore vault {login}"),
        0,
        "\"ops\" exists",
    );
    shell.run(&cluster, &format!("backup second {login}"));
    shell.expect(
        &cluster,
        "backup third --token-file app",
        1,
        "PERMISSION_DENIED",
    );
    shell.expect(
        &cluster,
        "topic list --token-file ops",
        1,
        "UNAUTHENTICATED",
    );
}
