//! Power cuts under load. Each data directory is a loop-mounted image, which is shut down without flushing its log or the page cache.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::Load;

use crate::audit::{Run, TOPIC, verify, wait_for_progress};
use crate::mirror::ok;
use crate::terms::setting;
use crate::thread_pauses::{ROLLING, wait_healthy};

const ALL: [u64; 3] = [1, 2, 3];
/// A second topic, whose segments roll.
const BULK: &str = "bulk";
/// The images are sparse.
const IMAGE_BYTES: u64 = 4 << 30;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root and xfsprogs"]
async fn long_ext4_loses_nothing() {
    lose_nothing("ext4").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root and xfsprogs"]
async fn long_xfs_loses_nothing() {
    lose_nothing("xfs").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root and xfsprogs"]
async fn long_ext4_fails_the_audit_without_syncs() {
    fail_without_syncs("ext4").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root and xfsprogs"]
async fn long_xfs_fails_the_audit_without_syncs() {
    fail_without_syncs("xfs").await;
}

/// Six rounds cut all nodes, the leader and a follower, each with and without replicas that have just returned.
async fn lose_nothing(file_system: &str) {
    let mut cluster = Cluster::prepare().await;
    let volumes = ALL.map(|id| Volume::create(&cluster, id, file_system));
    cluster.start_all().await;
    let bulk = cluster
        .create_topic(BULK, &[("segment_bytes", "64KiB")])
        .await;
    let (audit, ledger) = Run::start(&cluster, &[]).await;
    let load = Load::start_paced(&cluster, BULK, 1, ROLLING);
    for round in 0..setting("CLUSTER_TESTS_ROUNDS", 6) {
        if round % 2 == 1 {
            for replication in [1, 3] {
                for topic in [TOPIC, BULK] {
                    let line =
                        format!("topic set-replication {topic} {replication} --wait --timeout 2m");
                    ok(&cluster, &line);
                }
                wait_for_progress(&ledger).await;
            }
        }
        load.wait_for(20).await;
        let nodes = match round % 3 {
            0 => ALL.to_vec(),
            1 => vec![cluster.leader_of(TOPIC).await],
            _ => vec![cluster.follower_of(TOPIC).await],
        };
        eprintln!("round {round}: nodes {nodes:?} lose power");
        cut_power(&mut cluster, &volumes, &nodes);
        for id in nodes {
            let dir = cluster.node(id).data_dir.display();
            ok(&cluster, &format!("log check {dir}"));
            cluster.start_node(id);
        }
        cluster.wait_ready().await;
        wait_for_progress(&ledger).await;
    }
    drop(audit);
    let written = load.finish().await;
    verify(&cluster, &ledger, &[], 0, "passed");
    hold_audit(&cluster, &bulk, &written).await;
    wait_healthy(&cluster).await;
}

/// The positive control.
async fn fail_without_syncs(file_system: &str) {
    let mut cluster = Cluster::prepare().await;
    let volumes = ALL.map(|id| Volume::create(&cluster, id, file_system));
    cluster.set(&[("LD_PRELOAD", &cluster.compile_preload("no-syncs"))]);
    cluster.start_all().await;
    let (audit, ledger) = Run::start(&cluster, &[]).await;
    // The cluster and its topic must survive, so that the audit fails for lost messages and nothing else.
    ALL.iter().for_each(|id| cluster.pause(*id));
    for volume in &volumes {
        run(Command::new("sync").arg("--file-system").arg(&volume.dir));
    }
    ALL.iter().for_each(|id| cluster.resume(*id));
    wait_for_progress(&ledger).await;
    cut_power(&mut cluster, &volumes, &ALL);
    drop(audit);
    cluster.start_all().await;
    cluster.leader_of(TOPIC).await;
    verify(&cluster, &ledger, &[], 5, "are lost");
}

/// The file systems stop first, so that the nodes' writes and syncs are cut off half-way. Leaves the nodes down and their volumes mounted.
fn cut_power(cluster: &mut Cluster, volumes: &[Volume; 3], nodes: &[u64]) {
    let volumes = Vec::from_iter(nodes.iter().map(|id| &volumes[*id as usize - 1]));
    for id in nodes {
        assert!(cluster.is_running(*id), "node {id} ended");
    }
    std::thread::scope(|scope| {
        for volume in &volumes {
            scope.spawn(|| volume.shut_down());
        }
    });
    nodes.iter().for_each(|id| cluster.kill(*id));
    for volume in volumes {
        run(Command::new("umount").arg(&volume.dir));
        volume.mount();
    }
}

/// A node's data directory on a file system of its own. It is unmounted when dropped, even if the node still runs.
struct Volume {
    image: PathBuf,
    dir: PathBuf,
}

impl Volume {
    fn create(cluster: &Cluster, id: u64, file_system: &str) -> Volume {
        let dir = cluster.node(id).data_dir.clone();
        let image = dir.with_extension(file_system);
        File::create(&image).unwrap().set_len(IMAGE_BYTES).unwrap();
        run(Command::new(format!("mkfs.{file_system}"))
            .arg("-q")
            .arg(&image));
        std::fs::create_dir(&dir).unwrap();
        let volume = Volume { image, dir };
        volume.mount();
        volume
    }

    fn mount(&self) {
        run(Command::new("mount")
            .args(["-o", "loop"])
            .args([&self.image, &self.dir]));
    }

    /// ext4 implements XFS's ioctl too.
    fn shut_down(&self) {
        let device = |path: &Path| path.metadata().unwrap().dev();
        // Otherwise this would shut down the machine's own file system.
        assert_ne!(device(&self.dir), device(&self.image), "not mounted");
        run(Command::new("xfs_io")
            .args(["-x", "-c", "shutdown"])
            .arg(&self.dir));
        assert!(
            File::create(self.dir.join("probe")).is_err(),
            "not shut down"
        );
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("-l").arg(&self.dir).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            eprintln!("{} is still mounted", self.dir.display());
        }
    }
}

#[track_caller]
fn run(command: &mut Command) {
    let output = command.output();
    let succeeded = output.as_ref().is_ok_and(|output| output.status.success());
    assert!(succeeded, "{command:?}: {output:?}");
}
