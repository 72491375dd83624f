//! A backup under load is killed and resumed, the cluster is destroyed, and a restore is killed and resumed. Leaders fail in both.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use imprint_client::{Client, NewMessage, ProduceError, TransactionOptions, v1};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::ledger::Ledger;
use imprint_cluster_tests::load::{Load, Pace};
use imprint_cluster_tests::seaweed::Seaweed;
use imprint_corpus::eventually;

use super::{Shell, add_megabytes, chunks, number, stored};

/// Four chunks.
const BULK_MEGABYTES: u64 = 26;
const PACE: Pace = Pace {
    payload_bytes: 100,
    pause: Duration::from_millis(10),
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_keeps_everything_acknowledged_before_the_backup() {
    let shell = Shell::new();
    survive(&shell, "vault", &|dir| {
        !chunks(&shell.path("vault").join(dir)).is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs weed"]
async fn s3_keeps_everything_acknowledged_before_the_backup() {
    let (s3, mut shell) = (Seaweed::start().await, Shell::new());
    shell.env = s3.env();
    let cluster = survive(&shell, "s3://backups/a/b", &|dir| {
        let objects = s3.objects(&format!("a/b/{dir}/"));
        objects.iter().any(|name| name.ends_with(".batches"))
    })
    .await;
    shell.expect(&cluster, "backup s3://backups/a/b/", 1, "another cluster");
    shell.expect(&cluster, "backup s3://backups", 1, "other files");
    shell.env.push(("AWS_SECRET_ACCESS_KEY", "wrong".into()));
    shell.expect(&cluster, "backup s3://backups/c", 1, "403");
}

/// Returns the restored cluster.
async fn survive(shell: &Shell, place: &str, has_chunk: &dyn Fn(&str) -> bool) -> Cluster {
    let mut cluster = Cluster::start().await;
    let events = cluster.create_topic("events", &[]).await;
    let bulk_id = cluster.create_topic("bulk", &[]).await.partitions[0].partition_id;
    shell.run(&cluster, "topic create left right --set transactions=true");
    let (transferred, consumed) = (Arc::<AtomicU64>::default(), Arc::<AtomicU64>::default());
    let transfers = tokio::spawn(transfer(cluster.client(), Arc::clone(&transferred)));
    let consumer = tokio::spawn(consume(cluster.client(), Arc::clone(&consumed)));
    let load = Load::start_paced(&cluster, "events", 2, PACE);
    eventually!(
        "the clients work",
        transferred.load(SeqCst) > 2 && consumed.load(SeqCst) > 2
    )
    .await;
    let first = shell.json(&cluster, &format!("backup {place}"));

    add_megabytes(&cluster, "bulk", BULK_MEGABYTES).await;
    let backup = shell.start(&cluster, &format!("backup {place} --max-rate 3MB"));
    drop(
        backup
            .until("a chunk is stored", async || {
                has_chunk(&format!("data/{bulk_id}"))
            })
            .await,
    );
    let previous = shell.json(&cluster, &format!("restore {place} --verify"));
    assert_eq!(previous["backup"], first["backup"]);

    let leader = cluster.leader_of("bulk").await;
    let (mut ledger, transferred, consumed) = (
        load.ledger(),
        transferred.load(SeqCst),
        consumed.load(SeqCst),
    );
    let backup = shell.start(
        &cluster,
        &format!("backup {place} --max-rate 10MB --keep 1 -o json"),
    );
    load.wait_for(50).await;
    cluster.kill(leader);
    let resumed = serde_json::from_str(&backup.finish(0, "")).unwrap();
    assert!(
        number(&resumed, "copied_bytes") + 6_000_000 < number(&resumed, "bytes"),
        "{resumed}"
    );
    transfers.abort();
    consumer.abort();
    allow_later(&mut ledger, &load.finish().await);
    let (old_bulk, old_events) = (
        stored(&cluster, "bulk", 0).await,
        stored(&cluster, "events", 0).await,
    );
    drop(cluster);

    let cluster = restore_with_faults(shell, place).await;
    hold_audit(&cluster, &events, &ledger).await;
    assert!(
        stored(&cluster, "bulk", 0).await == old_bulk,
        "bulk has other bytes"
    );
    assert!(
        old_events
            .1
            .starts_with(&stored(&cluster, "events", 0).await.1),
        "events has other bytes"
    );
    let left = shell.run(&cluster, "consume left -e");
    assert_eq!(
        left,
        shell.run(&cluster, "consume right -e"),
        "a transaction is torn"
    );
    assert!(
        left.lines().count() as u64 >= transferred && !left.contains("aborted"),
        "{transferred}: {left}"
    );

    let committed = cluster
        .client()
        .groups()
        .committed("readers", &[])
        .await
        .unwrap()
        .remove(0);
    assert!(committed.next_offset >= consumed);
    assert_eq!(
        committed.metadata,
        committed.next_offset.to_string(),
        "it was after the end"
    );
    shell.produce(&cluster, "events", "new\n");
    let rest = shell.run(
        &cluster,
        &format!("consume events -e --from {}", committed.next_offset),
    );
    assert!(rest.ends_with("new\n"));
    assert_eq!(
        shell.run(&cluster, "consume events -e --group readers"),
        rest
    );
    cluster
}

async fn restore_with_faults(shell: &Shell, place: &str) -> Cluster {
    let mut cluster = Cluster::start().await;
    let admin = cluster.client().admin();
    let restored = async || {
        admin
            .describe_partitions("bulk")
            .await
            .map_or(0, |all| all[0].commit_offset)
    };
    let restore = shell.start(&cluster, &format!("restore {place} --max-rate 4MB"));
    drop(
        restore
            .until("a chunk is restored", async || restored().await >= 8)
            .await,
    );

    let before = restored().await;
    let leader = cluster.leader_of("bulk").await;
    let restore = shell.start(&cluster, &format!("restore {place} --max-rate 6MB -o json"));
    let restore = restore
        .until("it continues", async || restored().await > before)
        .await;
    cluster.kill(leader);
    let resumed = serde_json::from_str(&restore.finish(0, "continuing")).unwrap();
    assert!(
        number(&resumed, "copied_bytes") + 6_000_000 < number(&resumed, "bytes"),
        "{resumed}"
    );
    cluster.start_node(leader);
    cluster.wait_ready().await;
    cluster
}

/// What was sent after the backup began may be in it or not.
fn allow_later(before: &mut Ledger, all: &Ledger) {
    for (who, sent) in all.by_producer() {
        let known = before.by_producer().get(who).map_or(0, Vec::len);
        sent[known..]
            .iter()
            .for_each(|text| before.sent(*who, text));
    }
}

/// Writes the same message to two topics in each transaction, and counts the commits. Ends at its first error.
async fn transfer(client: Client, committed: Arc<AtomicU64>) -> Result<(), ProduceError> {
    let mut producer = client
        .transactional_producer("transfers", TransactionOptions::default())
        .await?;
    for n in 0..u64::MAX {
        let aborts = n % 4 == 0;
        let text = if aborts {
            "aborted".to_owned()
        } else {
            n.to_string()
        };
        for topic in ["left", "right"] {
            let message = NewMessage {
                payload: text.as_bytes(),
                ..NewMessage::default()
            };
            producer
                .topic(topic)
                .await?
                .send(message)
                .await?
                .wait()
                .await?;
        }
        if aborts {
            producer.abort().await?;
        } else {
            producer.commit().await?;
            committed.fetch_add(1, SeqCst);
        }
    }
    Ok(())
}

/// Keeps a group's committed offset at the end of the log. The metadata repeats the offset.
async fn consume(client: Client, committed: Arc<AtomicU64>) {
    while let Ok(offsets) = client.offsets("events", &[], None).await {
        let next_offset = offsets[0].commit_offset;
        let request = v1::CommitOffsetsRequest {
            group: "readers".into(),
            offsets: vec![v1::OffsetCommit {
                topic: "events".into(),
                partition: 0,
                next_offset,
                metadata: next_offset.to_string(),
            }],
            ..Default::default()
        };
        if client
            .groups()
            .commit(request)
            .await
            .is_ok_and(|results| results[0].reason.is_empty())
        {
            committed.store(next_offset, SeqCst);
        }
        tokio::time::sleep(PACE.pause).await;
    }
}
