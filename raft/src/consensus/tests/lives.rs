//! Nothing of a replica outlives it: not its tasks, its disk jobs or its state. One node, under paused time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::super::{Group, GroupSpec, Groups, OpenGroupError};
use super::cluster::{TestCluster, batch, deadline};
use super::links::{Links, ms, timing};
use crate::disk::{Disk, Io, Offload, OpenMode, SimDisk, offloaded, sim::Call};
use crate::journal::{LogPos, VoteRecord};
use crate::seams::SystemClock;

const GROUP: u64 = 5;

type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs inline, except one that the test holds back.
#[derive(Default)]
struct Pool {
    holds_next: Mutex<bool>,
    held: Mutex<Option<Job>>,
}

impl Offload for Pool {
    fn run(&self, job: Job) {
        let holds = std::mem::take(&mut *self.holds_next.lock());
        match holds {
            true => *self.held.lock() = Some(job),
            false => job(),
        }
    }
}

struct Node {
    cluster: TestCluster,
    groups: Arc<Groups>,
    disk: SimDisk,
    pool: Arc<Pool>,
}

impl Node {
    async fn start() -> Self {
        let (disk, pool) = (SimDisk::new(), Arc::<Pool>::default());
        let io = |_| Io::new(Arc::new(disk.clone()), pool.clone(), Arc::new(SystemClock));
        let cluster = Links::new(ms(1), 1000).cluster_on(1, timing(), io).await;
        let groups = Arc::clone(&cluster.nodes[&1].groups);
        Self {
            cluster,
            groups,
            disk,
            pool,
        }
    }

    fn spec(&self, group: u64, replica_id: u64) -> GroupSpec {
        let spec = self.cluster.spec(group, 1);
        let members = spec.members.values().map(|node| (replica_id, node.clone()));
        GroupSpec {
            replica_id,
            members: members.collect(),
            ..spec
        }
    }

    /// Opens a replica, and fills two segments.
    async fn fill(&self, group: u64, replica_id: u64) -> Arc<Group> {
        let opened = self.groups.open_group(self.spec(group, replica_id)).await;
        let replica = opened.expect("it opens");
        eventually!("it leads", replica.is_leader()).await;
        for _ in 0..4 {
            let written = replica.propose(batch(group, &[7; 30 << 10]), None, deadline());
            written.await.expect("it is the only voter");
        }
        replica
    }

    /// The files of a Raft group, with their contents.
    fn files(&self, group: u64) -> Vec<(std::path::PathBuf, Vec<u8>)> {
        let mut files = self.disk.files();
        files.retain(|path| path.starts_with(self.groups.group_dir(group)));
        let read = |path: std::path::PathBuf| {
            let contents = self.disk.contents(&path).expect("it is listed");
            (path, contents)
        };
        files.into_iter().map(read).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_hanging_job_holds_up_only_its_own_replica_which_is_reported() {
    let node = Node::start().await;
    let replica = node.fill(GROUP, 1).await;
    let (io, late) = (replica.journal().io(), replica.journal().dir().join("late"));
    let disk = Arc::clone(&io.disk);
    *node.pool.holds_next.lock() = true;
    let mut job = Box::pin(offloaded(io, move || disk.open(&late, OpenMode::Truncate)));
    assert!(job.as_mut().now_or_never().is_none());

    let groups = Arc::clone(&node.groups);
    let dropping = tokio::spawn(async move { groups.drop_group(GROUP).await });
    sleep(Duration::from_secs(4)).await;
    assert!(!dropping.is_finished() && !node.files(GROUP).is_empty());
    let [down] = &node.groups.down_groups()[..] else {
        panic!("one replica is reported");
    };
    assert!(
        down.group == GROUP && down.state.contains("disk job"),
        "{down:?}"
    );
    let began = Instant::now();
    let refused = node.groups.open_group(node.spec(GROUP, 2)).await;
    assert!(matches!(refused, Err(OpenGroupError::Io { .. })));
    assert_eq!(began.elapsed(), Duration::ZERO);
    for other in [GROUP + 1, GROUP + 64, GROUP + 256] {
        node.fill(other, 1).await;
        node.groups.drop_group(other).await.expect("it has no job");
    }

    let held = node.pool.held.lock().take();
    held.expect("the job was submitted")();
    job.await.expect("it ran").expect("it was admitted in time");
    dropping.await.expect("no panic").expect("it is deleted");
    assert_eq!(
        (node.files(GROUP), node.groups.down_groups()),
        (vec![], vec![])
    );
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_closes_the_others_and_gives_up_on_a_replica_whose_job_hangs() {
    let node = Node::start().await;
    let replica = node.fill(GROUP, 1).await;
    node.fill(GROUP + 1, 1).await;
    *node.pool.holds_next.lock() = true;
    let job = offloaded(replica.journal().io(), || ());
    assert!(job.now_or_never().is_none());
    node.groups.shutdown().await;
    let is_clean = |id| node.groups.state_log.group(id).map(|it| it.clean.is_some());
    assert_eq!([GROUP, GROUP + 1].map(is_clean), [Some(false), Some(true)]);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_while_the_disk_completes_syncs() {
    let node = Node::start().await;
    let replica = node.fill(GROUP, 1).await;
    let (io, dir) = (&node.groups.io, replica.journal().dir());
    *node.pool.holds_next.lock() = true;
    let job = offloaded(replica.journal().io(), || ());
    assert!(job.now_or_never().is_none());
    let slow_disk = async {
        for _ in 0..10 {
            let end = io.watch.simulate_sync(dir);
            sleep(Duration::from_secs(4)).await;
            end();
            io.disk.sync_dir(dir).expect("a healthy disk");
        }
        let held = node.pool.held.lock().take();
        held.expect("the job was submitted")();
    };
    tokio::join!(node.groups.shutdown(), slow_disk);
    let state = node.groups.state_log.group(GROUP);
    assert!(state.is_some_and(|it| it.clean.is_some()));
}

#[tokio::test(start_paused = true)]
async fn a_deletion_gives_each_segment_its_own_time_limit() {
    let node = Node::start().await;
    let segments = node.fill(GROUP, 1).await.journal().segments();
    let removed = Arc::<Mutex<Vec<_>>>::default();
    let seen = Arc::clone(&removed);
    node.disk.observe_calls(move |call, path| {
        if call == Call::Remove {
            seen.lock().push(path.to_owned());
        }
    });
    node.groups.drop_group(GROUP).await.expect("it is deleted");
    assert!(segments.len() > 1);
    assert!(segments.iter().all(|it| removed.lock().contains(&it.path)));
}

#[tokio::test(start_paused = true)]
async fn a_deleted_replica_changes_nothing_of_its_successor() {
    let node = Node::start().await;
    let old = node.fill(GROUP, 1).await;
    let (journal, segment) = (old.journal(), old.journal().segments().remove(0).path);
    node.groups.drop_group(GROUP).await.expect("it is deleted");
    node.fill(GROUP, 2).await;
    sleep(ms(500)).await;
    let stored = || (node.files(GROUP), node.groups.state_log.group(GROUP));
    let before = stored();
    assert_eq!(before.1.as_ref().map(|it| it.marks.synced_offset), Some(4));

    let vote = VoteRecord {
        term: 9,
        voted_for: None,
        committed: false,
    };
    journal.save_vote(vote).await.expect_err("closed");
    journal.truncate_after(None).await.expect_err("closed");
    journal.trim(3).await.expect_err("closed");
    journal.note_committed(LogPos { term: 9, index: 99 });
    offloaded(journal.io(), || ()).await.expect_err("closed");
    let disk = &journal.io().disk;
    disk.remove_file(&segment).expect_err("closed");
    let file = disk
        .open(&segment, OpenMode::Write)
        .expect("it has that name too");
    file.set_len(0).expect_err("closed");
    journal.mark_foreign(0).expect_err("closed");
    let reopened = node.groups.close_for_repair(&old).await;
    reopened.expect_err("closed");

    sleep(ms(500)).await;
    assert!(stored() == before && !node.groups.io.has_failed());
    assert_eq!(node.groups.get(GROUP).map(|it| it.replica_id()), Some(2));
}

#[tokio::test(start_paused = true)]
async fn a_late_repair_of_an_offline_replica_leaves_its_successor_alone() {
    let node = Node::start().await;
    let active = node
        .fill(GROUP, 1)
        .await
        .journal()
        .segments()
        .remove(1)
        .path;
    node.groups.shutdown().await;
    node.disk
        .rewrite(&active, |bytes| bytes.truncate(5000))
        .expect("it is there");
    let refused = node.groups.open_group(node.spec(GROUP, 1)).await;
    assert!(matches!(refused, Err(OpenGroupError::Damaged { .. })));
    let down = node.groups.offline_replica(GROUP).expect("it is damaged");

    node.groups.drop_group(GROUP).await.expect("it is deleted");
    let successor = node.fill(GROUP, 2).await;
    let before = node.files(GROUP);
    node.groups.repair_offline(&down).await;
    assert!(node.files(GROUP) == before && !successor.has_stopped());
    assert_eq!(node.groups.down_groups(), []);
}

#[tokio::test(start_paused = true)]
async fn a_closed_replica_that_is_still_held_has_no_task_no_open_file_and_no_waiting_reader() {
    let node = Node::start().await;
    sleep(ms(5000)).await;
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let before = (tasks(), node.disk.open_files());
    let replica = node.fill(GROUP, 1).await;
    let mut commit = replica.watch_commit();
    commit.mark_unchanged();
    assert!(tasks() > before.0 && node.disk.open_files() > before.1);

    node.groups.shutdown().await;
    assert!(
        tasks() <= before.0,
        "{} tasks, and {before:?} before",
        tasks()
    );
    assert_eq!(node.disk.open_files(), before.1);
    commit.changed().await.expect_err("it will never move");
}

/// Earlier releases let a repair recreate a deleted replica's directory. With `was_tried`, one has failed to open a replica there.
#[tokio::test(start_paused = true)]
async fn a_new_replica_quarantines_the_files_that_an_earlier_one_left() {
    for was_tried in [false, true] {
        let node = Node::start().await;
        node.fill(GROUP, 1).await;
        let (path, contents) = node.files(GROUP).remove(0);
        node.groups.drop_group(GROUP).await.expect("it is deleted");
        let dir = node.groups.group_dir(GROUP);
        node.disk.create_dir_all(&dir).expect("a healthy disk");
        let file = node
            .disk
            .open(&path, OpenMode::CreateNew)
            .expect("a free name");
        file.write_all_at(&[&contents], 0).expect("a healthy disk");
        if was_tried {
            let marked = node.groups.state_log.set_replica_marker(GROUP, 2);
            marked.await.expect("a healthy disk");
        }

        let joining = GroupSpec {
            bootstrap_delay: None,
            ..node.spec(GROUP, 2)
        };
        let replica = node.groups.open_group(joining).await.expect("it opens");
        assert_eq!(replica.journal().next_offset(), 0);
        let mut kept = node.disk.files();
        kept.retain(|path| path.to_string_lossy().contains("of-earlier-replica"));
        assert_eq!(
            node.disk.contents(&kept[0]).expect("it is listed"),
            contents
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_returned_replica_is_not_suspect_for_what_its_predecessor_lost() {
    let node = Node::start().await;
    node.fill(GROUP, 1).await;
    let (suspects, io) = (&node.groups.suspect_replicas, &node.groups.io);
    let marked = suspects.mark_suspect_before_reset(io, GROUP, 1000);
    marked.expect("a healthy disk");
    node.groups.drop_group(GROUP).await.expect("it is deleted");
    assert!(!suspects.is_suspect(GROUP));
    assert!(
        !node
            .disk
            .files()
            .iter()
            .any(|path| path.ends_with("suspect"))
    );
}
