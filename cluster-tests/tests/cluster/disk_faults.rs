//! Disks that fail or hang under a running node. The faults are put between the node and the kernel with strace.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use imprint_client::v1;
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::Load;
use imprint_corpus::eventually;

const TOPIC: &str = "events";

/// What happens to every fdatasync of a process, until it is dropped.
pub struct Fault(Child);

impl Fault {
    /// Attaches to a process.
    pub fn inject(pid: u32, what: &str) -> Fault {
        Self::inject_each(pid, &[("fdatasync", what)])
    }

    /// The same for other system calls.
    pub fn inject_each(pid: u32, faults: &[(&str, &str)]) -> Fault {
        let calls = Vec::from_iter(faults.iter().map(|(call, _)| *call)).join(",");
        let strace = Command::new("strace")
            .args(["-f", "-o", "/dev/null", &format!("--trace={calls}")])
            .args(
                faults
                    .iter()
                    .map(|(call, what)| format!("--inject={call}:{what}")),
            )
            .args(["-p", &pid.to_string()])
            .stderr(Stdio::piped())
            .spawn();
        let mut strace = strace.expect("strace is installed");
        let mut first = String::new();
        let stderr = strace.stderr.take().expect("piped");
        let mut lines = BufReader::new(stderr);
        lines.read_line(&mut first).expect("strace says something");
        assert!(first.contains("attached"), "strace cannot attach: {first}");
        // Whatever it says later must not fill the pipe.
        std::thread::spawn(move || lines.lines().map_while(Result::ok).count());
        Fault(strace)
    }
}

impl Drop for Fault {
    fn drop(&mut self) {
        // On SIGTERM it lets go of the process; SIGKILL could leave it stopped. It doesn't answer where the process has
        // ended inside of a delay.
        let pid = self.0.id().to_string();
        drop(Command::new("kill").args(["-TERM", &pid]).status());
        let deadline = Instant::now() + Duration::from_secs(5);
        while matches!(self.0.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

async fn start() -> (Cluster, v1::Topic, Load) {
    let cluster = Cluster::start_with(&[("IMPRINT_STORAGE_SLOW_SYNC", "1s")]).await;
    let topic = cluster
        .create_topic(TOPIC, &[("segment_bytes", "64KiB")])
        .await;
    let load = Load::start(&cluster, TOPIC, 4);
    load.wait_for(50).await;
    (cluster, topic, load)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace and root"]
async fn a_failed_sync_ends_the_process_and_its_tail_is_not_trusted_until_a_leader_has_seen_to_it()
{
    let (mut cluster, topic, load) = start().await;
    let leader = cluster.leader_of(TOPIC).await;
    let fault = Fault::inject(cluster.pid(leader), "error=EIO:when=1+");
    eventually!("the node says what failed", cluster.log_of(leader), |log| {
        log.contains("a write or sync failed")
    })
    .await;
    let code = tokio::time::timeout(Duration::from_secs(10), cluster.wait_exit(leader)).await;
    drop(fault);
    let code = match code {
        Ok(code) => code,
        Err(_) => cluster.wait_exit(leader).await,
    };
    assert_eq!(code, Some(11));
    let log = cluster.log_of(leader);
    assert!(log.contains("a write or sync failed"), "{log}");
    let marker = cluster.node(leader).data_dir.join("suspect");
    assert!(marker.is_file(), "no marker was left");
    load.wait_for(50).await;
    cluster.start_node(leader);
    cluster.wait_ready().await;
    eventually!("the marker goes", !marker.exists()).await;
    load.wait_for(50).await;
    let ledger = load.finish().await;
    hold_audit(&cluster, &topic, &ledger).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace and root"]
async fn a_slow_disk_loses_the_lead_and_the_node_goes_on() {
    let (mut cluster, topic, load) = start().await;
    let leader = cluster.leader_of(TOPIC).await;
    let fault = Fault::inject(cluster.pid(leader), "delay_enter=3000000");
    eventually!(
        "another node leads",
        cluster.leader_of(TOPIC).await,
        |now| *now != leader
    )
    .await;
    load.wait_for(200).await;
    drop(fault);
    assert!(cluster.is_running(leader), "{}", cluster.log_of(leader));
    let log = cluster.log_of(leader);
    assert!(log.contains("the disk is slow"), "{log}");
    let ledger = load.finish().await;
    hold_audit(&cluster, &topic, &ledger).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace and root"]
async fn a_disk_that_never_answers_ends_the_process() {
    let (mut cluster, topic, load) = start().await;
    let leader = cluster.leader_of(TOPIC).await;
    let fault = Fault::inject(cluster.pid(leader), "delay_enter=120000000");
    // A process that ends while it is traced is only gone when the tracer is.
    eventually!(
        "the node says that it is stuck",
        cluster.log_of(leader),
        |log| log.contains("the disk is stuck")
    )
    .await;
    drop(fault);
    assert_eq!(cluster.wait_exit(leader).await, Some(13));
    load.wait_for(50).await;
    cluster.start_node(leader);
    cluster.wait_ready().await;
    let ledger = load.finish().await;
    hold_audit(&cluster, &topic, &ledger).await;
}
