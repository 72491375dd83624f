//! A backup's speed against reading the same log and writing to the same disk, and its memory at two sizes.
//!
//! The sizes are `BACKUP_BENCH_MB` (default 1,000) and ten times that. The disk needs twenty times that.

use std::io::Write;
use std::time::{Duration, Instant};

use imprint_client::{BatchBuilder, BatchLimits, Message, SendOptions};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::tamper::noise;

use super::{Shell, number};

const ROUNDS: usize = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_bench_backup() {
    let megabytes =
        std::env::var("BACKUP_BENCH_MB").map_or(1000, |text| text.parse::<u64>().unwrap());
    let (shell, cluster) = (Shell::new(), Cluster::start_direct().await);
    shell.run(&cluster, "topic create log -r 3");
    fill(&cluster, megabytes).await;
    shell.run(&cluster, "cluster wait-ready");
    let read = format!(
        "bench consume log --at {}",
        cluster.follower_of("log").await
    );
    // W4 is read from a warm page cache, and the backup may choose any replica.
    for node in 1..=3 {
        shell.run(&cluster, &format!("bench consume log --at {node}"));
    }
    let mut small = 0.0_f64;
    let mut ratios = [0.0; ROUNDS].map(|_: f64| {
        let w4 = shell.json(&cluster, &read)["batch_megabytes_per_second"].as_f64().unwrap();
        let disk = write_rate(&shell, megabytes);
        let (rate, peak) = backup(&shell, &cluster);
        small = small.max(peak);
        println!("{megabytes} MB: W4 {w4:.0} MB/s, disk {disk:.0} MB/s, backup {rate:.0} MB/s, peak memory {peak:.0} MB");
        rate / w4.min(disk)
    });
    ratios.sort_by(f64::total_cmp);
    println!(
        "backup to the lower of W4 and the disk: median {:.2} of {ratios:.2?}",
        ratios[ROUNDS / 2]
    );

    shell.run(&cluster, "topic set-replication log 1 --wait");
    fill(&cluster, 9 * megabytes).await;
    let (rate, large) = backup(&shell, &cluster);
    println!(
        "{} MB: backup {rate:.0} MB/s, peak memory {large:.0} MB",
        10 * megabytes
    );
    println!("peak memory at ten times the size: {:.2}", large / small);
}

/// Batches of 1,000 messages of 1 KiB.
async fn fill(cluster: &Cluster, megabytes: u64) {
    let mut batch = BatchBuilder::new(BatchLimits::default());
    for payload in noise(1000 << 10).chunks(1 << 10) {
        batch
            .push(Message {
                payload,
                ..Message::default()
            })
            .unwrap();
    }
    let (client, batch) = (cluster.client(), batch.build().unwrap());
    let options = SendOptions {
        retry_unknown: imprint_client::RetryUnknown::Yes,
        ..SendOptions::default()
    };
    for _ in 0..megabytes * 1_000_000 / batch.as_bytes().len() as u64 {
        client.send("log", 0, &batch, options).await.unwrap();
    }
}

/// One file, written in order and synced once; MB/s.
fn write_rate(shell: &Shell, megabytes: u64) -> f64 {
    let (mut file, block) = (tempfile::tempfile_in(&shell.dir).unwrap(), noise(1_000_000));
    let began = Instant::now();
    (0..megabytes).for_each(|_| file.write_all(&block).unwrap());
    file.sync_all().unwrap();
    megabytes as f64 / began.elapsed().as_secs_f64()
}

/// A full backup's MB/s and peak resident MB.
fn backup(shell: &Shell, cluster: &Cluster) -> (f64, f64) {
    let began = Instant::now();
    let mut running = shell.start(cluster, "backup vault -o json");
    let status = format!("/proc/{}/status", running.child().id());
    let mut peak_kib = 0.0;
    while running.is_running() {
        let text = std::fs::read_to_string(&status).unwrap_or_default();
        let value = text
            .split_whitespace()
            .skip_while(|word| *word != "VmHWM:")
            .nth(1);
        peak_kib = value.map_or(peak_kib, |kib| kib.parse::<f64>().unwrap());
        std::thread::sleep(Duration::from_millis(10));
    }
    let seconds = began.elapsed().as_secs_f64();
    let summary = serde_json::from_str(&running.finish(0, "")).unwrap();
    assert_eq!(number(&summary, "copied_bytes"), number(&summary, "bytes"));
    std::fs::remove_dir_all(shell.path("vault")).unwrap();
    (
        number(&summary, "bytes") as f64 / 1e6 / seconds,
        peak_kib * 1024.0 / 1e6,
    )
}
