//! What the commands refuse, and what a cluster refuses during and after a restore.

use std::net::TcpListener;
use std::time::Duration;

use imprint_client::{
    BatchBuilder, BatchLimits, ClientOptions, Message, PollOptions, Position, SendOptions,
};
use imprint_cluster_tests::load::batch_of;
use imprint_cluster_tests::tamper::flip_bit;
use imprint_corpus::eventually;
use imprint_proto::batch::ProducerStamp;

use super::{Shell, add_megabytes, chunks, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_backups_and_targets_are_refused_before_anything_changes() {
    let shell = Shell::new();
    let large = ("IMPRINT_LIMITS_MAX_BATCH_BYTES", "8MiB");
    let cluster = start(1, &[large]).await;
    shell.run(&cluster, "topic create log");
    shell.produce(&cluster, "log", &"x".repeat(5_000_000));
    for _ in 0..2 {
        add_megabytes(&cluster, "log", 1).await;
        shell.run(&cluster, "backup vault");
    }

    shell.expect(&cluster, "backup .", 1, "other files");
    let first = chunks(&shell.path("vault")).remove(0);
    std::fs::remove_file(&first).unwrap();
    shell.expect(&cluster, "restore vault --verify", 5, "is missing");
    shell.run(&cluster, "backup vault");
    shell.run(&cluster, "restore vault --verify");
    let slow = shell.start(&cluster, "backup unfinished --max-rate 1");
    drop(
        slow.until("it has begun", async || shell.path("unfinished").exists())
            .await,
    );
    drop(cluster);

    let cluster = start(1, &[("IMPRINT_LIMITS_MAX_BATCH_BYTES", "512KiB")]).await;
    shell.expect(&cluster, "backup vault", 1, "another cluster");
    shell.expect(&cluster, "restore nowhere", 3, "no such file");
    shell.expect(&cluster, "restore unfinished", 5, "no complete backup");
    shell.expect(&cluster, "restore vault", 1, "limits.max_batch_bytes");
    flip_bit(&first, 500);
    shell.expect(&cluster, "restore vault", 5, "is damaged");
    shell.run(&cluster, "topic create other");
    shell.expect(&cluster, "restore vault", 1, "CLUSTER_NOT_EMPTY");
    let topics = cluster.client().admin().list_topics().await.unwrap();
    assert_eq!(
        Vec::from_iter(topics.iter().map(|topic| topic.topic_id)),
        [1]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_without_usable_credentials_is_refused_without_a_request() {
    let (mut shell, cluster) = (Shell::new(), start(1, &[]).await);
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    server.set_nonblocking(true).unwrap();
    let url = format!("http://{}", server.local_addr().unwrap());
    shell.env = vec![
        ("AWS_ENDPOINT_URL", url.clone()),
        ("AWS_METADATA_ENDPOINT", url.clone()),
        ("AZURE_STORAGE_ACCOUNT_NAME", "account".into()),
        ("AZURE_STORAGE_ENDPOINT", url.clone()),
        ("AZURE_MSI_ENDPOINT", url.clone()),
        ("AZURE_CREDENTIAL_TYPE", "managed_identity".into()),
        ("GOOGLE_BASE_URL", url),
        (
            "GCE_METADATA_HOST",
            server.local_addr().unwrap().to_string(),
        ),
        ("GCE_METADATA_IP", server.local_addr().unwrap().to_string()),
    ];
    shell.expect(&cluster, "backup s3://bucket", 2, "--s3-role");
    shell.env.extend([
        ("AWS_ACCESS_KEY_ID", "key\n".into()),
        ("AWS_SECRET_ACCESS_KEY", "secret".into()),
    ]);
    shell.expect(&cluster, "backup s3://bucket", 2, "newline");
    shell.expect(&cluster, "backup az://bucket", 2, "--azure-role");
    shell.expect(&cluster, "backup gs://bucket", 2, "--gcs-role");
    shell.expect(&cluster, "backup gs://bucket --s3-role", 2, "does not fit");
    shell.expect(&cluster, "backup ftp://bucket", 2, "s3://BUCKET");
    assert!(server.accept().is_err());

    // With a token, the first request goes to the bucket.
    shell.env.push(("GOOGLE_BEARER_TOKEN", "made-up".into()));
    let _backup = shell.start(&cluster, "backup gs://bucket/vault");
    server.set_nonblocking(false).unwrap();
    let lines = std::io::BufRead::lines(std::io::BufReader::new(server.accept().unwrap().0));
    let head = Vec::from_iter(
        lines
            .map(Result::unwrap)
            .take_while(|line| !line.is_empty()),
    );
    assert!(
        head[0].starts_with("GET /bucket?") && head[0].contains("prefix=vault"),
        "{head:?}"
    );
    assert!(
        head.contains(&"authorization: Bearer made-up".to_owned()),
        "{head:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_and_retention_wait_for_a_restore_which_can_be_abandoned() {
    let (shell, cluster) = (
        Shell::new(),
        start(1, &[("IMPRINT_STORAGE_RETENTION_CHECK", "100ms")]).await,
    );
    shell.run(&cluster, "topic create log --set segment_bytes=64KiB");
    add_megabytes(&cluster, "log", 6).await;
    let old = cluster.init_producer(1, "").await.unwrap().producer_id;
    shell.run(&cluster, "topic alter log --set retention_bytes=1GiB");
    shell.run(&cluster, "backup vault");
    shell.run(&cluster, "topic delete log --yes");

    let client = cluster.client_with(ClientOptions {
        deadline: Duration::from_secs(2),
        ..ClientOptions::default()
    });
    let admin = client.admin();
    let range = async || {
        admin
            .describe_partitions("log")
            .await
            .map_or((0, 0), |all| (all[0].start_offset, all[0].commit_offset))
    };
    let interrupt = async || {
        let restore = shell.start(&cluster, "restore vault --max-rate 1");
        drop(
            restore
                .until("batches arrive", async || range().await.1 == 4)
                .await,
        );
    };
    interrupt().await;
    shell.run(&cluster, "topic alter log --set retention_bytes=1B --yes");
    let (batch, groups) = (batch_of(b"early"), client.groups());
    let (sent, polled, fetched) = tokio::join!(
        client.send("log", 0, &batch, SendOptions::default()),
        client.poll("log", 0, Position::First, PollOptions::default()),
        groups.committed("readers", &[]),
    );
    for error in [sent.unwrap_err(), polled.unwrap_err(), fetched.unwrap_err()] {
        assert_eq!(error.reason(), Some("RESTORE_IN_PROGRESS"), "{error}");
    }
    assert_eq!(range().await, (0, 4));
    assert!(
        shell
            .expect(&cluster, "cluster health", 4, "")
            .contains("is being restored")
    );
    shell.run(&cluster, "restore vault");
    eventually!("retention goes on", range().await.0, |found| *found > 0).await;
    shell.expect(&cluster, "restore vault", 1, "already restored");

    shell.run(&cluster, "topic delete log --yes");
    interrupt().await;
    shell.run(&cluster, "topic delete log --yes");
    shell.expect(
        &cluster,
        "restore vault --no-retention",
        0,
        "new partition ids",
    );
    assert!(
        !admin
            .get_topic("log")
            .await
            .unwrap()
            .settings
            .contains_key("retention_bytes")
    );
    let mut batch = BatchBuilder::for_producer(BatchLimits::default());
    batch.push(Message::default()).unwrap();
    let batch = batch
        .build_stamped(ProducerStamp {
            producer_id: old,
            epoch: 0,
            first_sequence: 0,
        })
        .unwrap();
    let fenced = client.send("log", 0, &batch, SendOptions::default()).await;
    assert_eq!(fenced.unwrap_err().reason(), Some("PRODUCER_FENCED"));
    shell.produce(&cluster, "log", "new\n");
    assert_eq!(shell.run(&cluster, "consume log --from 6 -e"), "new\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_whose_messages_would_expire_at_once_needs_a_flag() {
    let no_deletions = [("IMPRINT_STORAGE_PAUSE_CLEANUP", "true")];
    let (shell, old) = (Shell::new(), start(1, &no_deletions).await);
    shell.run(&old, "topic create log --set retention_ms=1s");
    shell.produce(&old, "log", "old\n");
    shell.run(&old, "backup vault");
    drop(old);
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;

    let cluster = start(1, &[]).await;
    for line in ["restore vault", "restore vault --topic log"] {
        shell.expect(&cluster, line, 1, "--let-expire");
    }
    assert_eq!(cluster.client().admin().list_topics().await.unwrap(), []);
    shell.run(&cluster, "restore vault --no-retention");
    assert_eq!(shell.run(&cluster, "consume log -e"), "old\n");
    shell.run(&cluster, "restore vault --topic log --as gone --let-expire");
}
