//! A sequential read from the bucket against a plain download from the same server, and what it costs the node's memory and its
//! tail readers.
//!
//! The log has `TIER_BENCH_MIB` (default 640), which is five times `tier.cache_bytes`.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::seaweed::Seaweed;

use super::{MESSAGES_PER_MIB, TOPIC, metric, run, start_on_s3, wait_evicted, write};

const ROUNDS: usize = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_bench_remote_read() {
    let mibs = std::env::var("TIER_BENCH_MIB").map_or(640, |text| text.parse::<u64>().unwrap());
    let (s3, mut cluster) = (Seaweed::start().await, Cluster::prepare().await);
    let cache = format!("{}MiB", mibs / 5);
    cluster.bypass_links();
    start_on_s3(&mut cluster, &s3, &[("IMPRINT_TIER_CACHE_BYTES", &cache)]).await;
    let settings = "--set tiered=true --set local_retention_ms=10s --set segment_bytes=64MiB";
    run(&cluster, &format!("topic create {TOPIC} -r 1 {settings}"));
    run(&cluster, "topic create tail -r 3");
    write(&cluster.client(), 0..mibs).await;
    run(
        &cluster,
        &format!("topic alter {TOPIC} --set local_retention_ms=0"),
    );
    wait_evicted(&cluster, 1, mibs).await;
    let node = cluster.leader_of(TOPIC).await;
    // A new process has freed no memory that the cache could use unseen.
    cluster.stop(node);
    cluster.start_node(node);
    run(&cluster, "cluster wait-ready");

    let mut objects = s3.objects("");
    objects.retain(|name| name.ends_with(".seg"));
    let download = || {
        let began = Instant::now();
        s3.download(&objects) as f64 / 1e6 / began.elapsed().as_secs_f64()
    };
    let read = || {
        let report = run(&cluster, &format!("bench consume {TOPIC} --at {node}"));
        assert_eq!(report["messages"], mibs * MESSAGES_PER_MIB);
        report["batch_megabytes_per_second"].as_f64().unwrap()
    };
    // The server's page cache.
    download();
    let idle_mib = resident_mib(&cluster, node);
    let (mut peak_mib, mut cached_mib) = (0.0_f64, 0.0_f64);
    let mut ratios = [(); ROUNDS].map(|()| {
        let plain = download();
        let remote = alongside(read, || {
            peak_mib = peak_mib.max(resident_mib(&cluster, node));
            thread::sleep(Duration::from_millis(20));
        });
        cached_mib =
            cached_mib.max(metric(&cluster, node, "tier_cache_bytes") / f64::from(1 << 20));
        println!("{mibs} MiB: download {plain:.0} MB/s, remote read {remote:.0} MB/s");
        remote / plain
    });
    ratios.sort_by(f64::total_cmp);
    println!(
        "remote read to download: median {:.2} of {ratios:.2?}",
        ratios[ROUNDS / 2]
    );
    let downloaded = metric(&cluster, node, "tier_downloaded_bytes_total");
    println!(
        "bytes from the bucket per byte read: {:.2}",
        downloaded / (ROUNDS as u64 * (mibs << 20)) as f64
    );
    println!(
        "memory: {idle_mib:.0} MiB idle, {:.0} MiB more at the peak; cache {cached_mib:.0} MiB of {cache}",
        peak_mib - idle_mib
    );

    let tail = || {
        let line = format!("bench end-to-end --topic tail --at {node} --warm-up 1 --seconds 5");
        run(&cluster, &line)["latency_us"]["p99"].as_f64().unwrap() / 1000.0
    };
    // The server and the bulk reader would have machines of their own, so they get only the processor time that the nodes leave.
    for task in std::fs::read_dir(format!("/proc/{}/task", s3.pid())).unwrap() {
        lower_priority(&task.unwrap().path());
    }
    let before = tail();
    let during = alongside(tail, || at_low_priority(read));
    let control = alongside(tail, || at_low_priority(download));
    println!(
        "tail p99: {before:.2} ms before, {during:.2} ms during remote reads ({:.2} times), {control:.2} ms during plain downloads",
        during / before
    );
}

/// Repeats `other` for as long as `measure` runs.
fn alongside(measure: impl FnOnce() -> f64 + Send, mut other: impl FnMut()) -> f64 {
    thread::scope(|scope| {
        let measuring = scope.spawn(measure);
        while !measuring.is_finished() {
            other();
        }
        measuring.join().unwrap()
    })
}

/// `task` is a thread's directory in `/proc`. The thread may have ended.
fn lower_priority(task: &Path) {
    let mut renice = Command::new("renice");
    let renice = renice
        .args(["-n", "19", "-p"])
        .arg(task.file_name().unwrap());
    renice.output().unwrap();
}

/// The commands that `work` starts inherit the priority of its thread.
fn at_low_priority(work: impl FnOnce() -> f64 + Send) {
    thread::scope(|scope| {
        scope.spawn(|| {
            lower_priority(&std::fs::read_link("/proc/thread-self").unwrap());
            work()
        });
    });
}

/// Without the pages of the program and of mapped files.
fn resident_mib(cluster: &Cluster, node: u64) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(node))).unwrap();
    let mut words = status
        .split_whitespace()
        .skip_while(|word| *word != "RssAnon:");
    words.nth(1).unwrap().parse::<f64>().unwrap() / 1024.0
}
