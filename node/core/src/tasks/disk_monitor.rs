//! Monitors this node's free disk space and sync latency.
//!
//! Every second, sooner near a floor, and right after a write runs out of space, it updates the level and the reserve
//! file and retries logs that wait for space. A node that is low on space transfers leadership to replicas that have enough. A slow disk is
//! only reported: Raft then moves the leaders, as from any sick node.
//!
//! A disk that blocks all threads blocks this task too. That is harmless: nothing is written, and heartbeats stop. The
//! timeout after which the process exits has its own thread, in `serve`.

use crate::{CONTROLLER, Core};
use imprint_node_base::{
    config::{format_duration, format_size},
    support::fan_out::join_all,
};
use imprint_node_state::{
    backend::Replica,
    disk_space::{
        Floors, RoomBoard, Verdict,
        shortage::{Shortage, remove_probe},
    },
};
use imprint_proto::ids::NodeId;
use imprint_raft::disk::{Io, OpenMode, SpaceLevel, offloaded};
use imprint_raft::timers;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// How often the room is looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// After a write that found no space the next look is this soon, so that many of them make one look.
const LOOK_SOON: Duration = Duration::from_millis(20);
/// How often syncs under way are looked at.
const SYNCS_EVERY: Duration = Duration::from_millis(100);
/// A disk stays slow for this long after a late operation, which bridges the pauses between slow syncs.
const SLOW_FOR: Duration = Duration::from_secs(5);

/// A quota must allow this much besides the reserve before writes resume.
const PROBE_BYTES: u64 = 4 << 20;
/// A probe that fails takes the rest of a quota for a moment, which trims and votes need.
const RETRY_PROBE_AFTER: Duration = Duration::from_secs(10);
/// An attempt that fails takes all of a quota for a moment.
const RETRY_RESERVE_AFTER: Duration = Duration::from_secs(60);

/// Name of the reserve file in the data directory.
pub(crate) const RESERVE: &str = "reserve";

/// Tells the gate of a reserve that is there, and makes one where there is room. Blocks.
pub fn keep_reserve(io: &Io, dir: &Path, floors: &Floors) {
    let path = dir.join(RESERVE);
    match made_reserve(io, &path, floors) {
        Ok(true) => io.space.set_reserve(path),
        Ok(false) => {}
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "could not create the reserve file");
            // What there is of it only takes up room.
            let _ = io.disk.remove_file(&path);
        }
    }
}

fn made_reserve(io: &Io, path: &Path, floors: &Floors) -> io::Result<bool> {
    let disk = io.disk.as_ref();
    remove_probe(disk, imprint_raft::disk::parent(path)?)?;
    if disk.exists(path)? {
        let len = disk.open(path, OpenMode::Read)?.len()?;
        if len == floors.reserve_bytes && len > 0 {
            return Ok(true);
        }
        disk.remove_file(path)?;
    }
    let free = disk.space(imprint_raft::disk::parent(path)?)?.free_bytes;
    if !floors.has_room_for_reserve(free) {
        return Ok(false);
    }
    let file = disk.open(path, OpenMode::Truncate)?;
    file.allocate(floors.reserve_bytes)?;
    file.sync_all()?;
    Ok(true)
}

/// The task that watches free disk space and sync latency, and transfers leadership when space is short.
pub struct Monitor {
    pub io: Io,
    pub dir: PathBuf,
    pub floors: Floors,
    pub core: Arc<Core>,
    pub slow_sync: Duration,
}

/// What the monitor remembers from one look to the next.
#[derive(Default)]
struct LastLook {
    level: SpaceLevel,
    shortage: Option<Shortage>,
    failed_writes: u64,
    /// The reserve has fitted once. A quota may be too small for it.
    had_reserve: bool,
    reserve_failed_at: Option<Instant>,
    probed_at: Option<Instant>,
}

impl Monitor {
    /// Watches until it is dropped.
    pub async fn run(self) {
        self.io.space.attend();
        let monitor = Arc::new(self);
        let syncs = Arc::clone(&monitor);
        tokio::join!(monitor.watch_room(), syncs.watch_latency());
    }

    fn board(&self) -> &RoomBoard {
        &self.core.parts.room
    }

    async fn watch_room(&self) {
        let mut last = LastLook::default();
        loop {
            if let Err(error) = self.look(&mut last).await {
                tracing::warn!(%error, "could not query free disk space");
            }
            tokio::select! {
                () = timers::pause(LOOK_EVERY) => {}
                () = self.io.space.news() => tokio::time::sleep(LOOK_SOON).await,
            }
        }
    }

    async fn look(&self, last: &mut LastLook) -> io::Result<()> {
        let (disk, dir) = (Arc::clone(&self.io.disk), self.dir.clone());
        let space = offloaded(&self.io, move || disk.space(&dir)).await??;
        let now = self.io.space.level().max(self.board().own().level);
        let (level, shortage) = match self.floors.next_level(now, space.free_bytes) {
            SpaceLevel::Full => (SpaceLevel::Full, None),
            level => match self.find_shortage(last, space.free_bytes).await {
                None => (level, None),
                shortage => (SpaceLevel::Full, shortage),
            },
        };
        let gate = &self.io.space;
        gate.set_exhausted(space.free_bytes < self.floors.last_bytes());
        gate.set_level(level);
        gate.set_short_nodes(self.board().short_peers());
        gate.wake_after(self.floors.measure_after(space.free_bytes));
        self.board()
            .set_controller_waits(gate.is_waiting(CONTROLLER.0));
        self.board().set_shortage(shortage);
        self.board().found(level, space, &self.floors);
        if (level, shortage) != (last.level, last.shortage) {
            self.tell(last.level, level, shortage, space.free_bytes);
            (last.level, last.shortage) = (level, shortage);
            last.reserve_failed_at = None;
        }
        if self.io.space.waiting() > 0 {
            self.io.space.retry();
        }
        self.board().set_level(self.io.space.level());
        self.board().set_waiting(self.io.space.waiting());
        if shortage.is_none() && self.floors.has_room_for_reserve(space.free_bytes) {
            self.renew_reserve(last).await?;
        }
        last.had_reserve |= gate.has_reserve();
        if level != SpaceLevel::Enough {
            self.hand_over_short().await;
        }
        Ok(())
    }

    /// Why a disk that is above its hard floor takes no writes, if it does not.
    async fn find_shortage(&self, last: &mut LastLook, free_bytes: u64) -> Option<Shortage> {
        let (gate, before) = (&self.io.space, last.shortage);
        let failed_before = std::mem::replace(&mut last.failed_writes, gate.hits());
        let probes = before.is_some() || failed_before != last.failed_writes;
        let was_probed = last
            .probed_at
            .is_some_and(|at| at.elapsed() < RETRY_PROBE_AFTER);
        if was_probed && before.is_some_and(|shortage| shortage != Shortage::Inodes) {
            return before;
        }
        last.probed_at = probes.then(Instant::now);
        // The freed reserve is for trims. If it counted as free space, messages would use it up.
        let reserve = match last.had_reserve && !gate.has_reserve() {
            true => self.floors.reserve_bytes,
            false => 0,
        };
        let bytes = reserve.saturating_add(PROBE_BYTES).min(free_bytes / 2);
        let (disk, dir) = (Arc::clone(&self.io.disk), self.dir.clone());
        let find = move || match Shortage::of_inodes(disk.as_ref(), &dir, before)? {
            None if probes => Shortage::probe(disk.as_ref(), &dir, bytes),
            found => Ok(found),
        };
        // Any other error is for the waiting writes to find, which end the process.
        let found = offloaded(&self.io, find).await.and_then(|found| found);
        found
            .inspect_err(|error| tracing::warn!(%error, "could not probe the disk"))
            .unwrap_or_default()
    }

    async fn renew_reserve(&self, last: &mut LastLook) -> io::Result<()> {
        let failed_at = last.reserve_failed_at;
        let is_early = failed_at.is_some_and(|at| at.elapsed() < RETRY_RESERVE_AFTER);
        if !self.io.space.has_reserve() && !is_early {
            let (io, dir, floors) = (self.io.clone(), self.dir.clone(), self.floors);
            offloaded(&self.io, move || keep_reserve(&io, &dir, &floors)).await?;
            last.reserve_failed_at = (!self.io.space.has_reserve()).then(Instant::now);
        }
        Ok(())
    }

    fn tell(
        &self,
        before: SpaceLevel,
        level: SpaceLevel,
        shortage: Option<Shortage>,
        free_bytes: u64,
    ) {
        if let Some(shortage) = shortage {
            return tracing::warn!(free_bytes, "the disk is full: {}", shortage.cause());
        }
        let (before, now) = (before.name(), level.name());
        let soft = format_size(self.floors.soft_bytes);
        let hard = format_size(self.floors.hard_bytes);
        match level {
            SpaceLevel::Enough => {
                tracing::info!(before, now, free_bytes, %soft, %hard, "disk space has recovered");
            }
            _ => tracing::warn!(before, now, free_bytes, %soft, %hard, "disk space is low"),
        }
    }

    /// Gives away what should be led elsewhere because only a minority, this node with it, is short.
    async fn hand_over_short(&self) {
        let mut led = self.core.node.led_replicas();
        led.retain(|replica| {
            self.core.disks.judge_room(&replica.voter_nodes()) == Verdict::HandOver
        });
        // Concurrently: each transfer takes a round trip, and may wait for its target to catch up.
        join_all(led.iter().map(|replica| self.hand_over(replica.as_ref()))).await;
    }

    /// Asks a living replica with room and a quick disk to take over.
    async fn hand_over(&self, replica: &dyn Replica) {
        let own = self.core.node_id();
        let fit = |node: &&NodeId| {
            let room = self.board().of(own, **node);
            let usable = room.level == SpaceLevel::Enough && !room.slow;
            **node != own && usable && self.core.node.is_alive(**node)
        };
        for node in replica.voter_nodes().iter().filter(fit) {
            if replica.step_down_to(*node).await {
                return;
            }
        }
    }

    async fn watch_latency(&self) {
        let (mut last_late, mut was_slow) = (None, false);
        loop {
            timers::pause(SYNCS_EVERY).await;
            let slowest = self.io.watch.slowest();
            let late = slowest.filter(|op| op.pending >= self.slow_sync);
            if late.is_some() {
                last_late = Some(Instant::now());
            }
            let is_slow = last_late.is_some_and(|at| at.elapsed() < SLOW_FOR);
            if is_slow == was_slow {
                continue;
            }
            if let Some(late) = late {
                let (path, what) = (late.path.display().to_string(), late.what);
                let limit = format_duration(self.slow_sync);
                tracing::warn!(%path, what, pending = ?late.pending, %limit, "the disk is slow");
                self.core.metrics().slow_disk();
            } else {
                tracing::info!("disk latency has recovered");
            }
            was_slow = is_slow;
            self.board().set_slow(is_slow);
            self.core.parts.peers.set_slow_disk(is_slow);
        }
    }
}

/// Finds a disk that never answers. Looked at every [`StuckWatch::EVERY`], by a thread that the disk can't hold.
///
/// A process that stood still, because somebody froze it or its machine, has heard no answer in that time either: the disk gets
/// its full time again from then on.
pub struct StuckWatch {
    io: Io,
    limit: Duration,
    looked_us: u64,
    awake_since_us: u64,
}

impl StuckWatch {
    /// Time between two looks.
    pub const EVERY: Duration = Duration::from_millis(200);
    /// Who looks again only after this long did not run meanwhile.
    const STOOD_STILL: Duration = Duration::from_secs(1);

    pub fn new(io: Io, limit: Duration) -> Self {
        let now_us = io.clock.steady_micros();
        Self {
            io,
            limit,
            looked_us: now_us,
            awake_since_us: now_us,
        }
    }

    /// What a person should read where a call of the disk has been under way for longer than the limit.
    pub fn look(&mut self) -> Option<String> {
        let now_us = self.io.clock.steady_micros();
        let since = |then_us: u64| Duration::from_micros(now_us.saturating_sub(then_us));
        if since(self.looked_us) >= Self::STOOD_STILL {
            self.awake_since_us = now_us;
        }
        self.looked_us = now_us;
        let oldest = self.io.watch.oldest()?;
        if oldest.pending.min(since(self.awake_since_us)) < self.limit {
            return None;
        }
        let (path, what) = (oldest.path.display(), oldest.what);
        let (pending, limit) = (oldest.pending.as_secs(), format_duration(self.limit));
        Some(format!(
            "{path}: {what} has not returned for {pending} s (limit {limit}): the disk is stuck"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_raft::{
        disk::{Disk, InlineOffload, SimDisk, Space, sim::Call},
        seams::{Clock, SystemClock},
    };
    use std::sync::atomic::{AtomicU64, Ordering};

    #[derive(Debug, Default)]
    struct Hands(AtomicU64);

    impl Hands {
        fn turn(&self, by: Duration) {
            let by = u64::try_from(by.as_micros()).expect("a short time");
            self.0.fetch_add(by, Ordering::Relaxed);
        }
    }

    impl Clock for Hands {
        fn now_micros(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn a_disk_is_stuck_only_while_the_process_runs() {
        let (sim, clock) = (SimDisk::new(), Arc::new(Hands::default()));
        let offload = Arc::new(InlineOffload);
        let io = Io::new(Arc::new(sim.clone()), offload, Arc::clone(&clock) as _);
        let dir = Path::new("/d");
        io.disk.create_dir_all(dir).expect("made");
        let file = io.disk.open(&dir.join("f"), OpenMode::CreateNew);
        let file = file.expect("made");
        let limit = Duration::from_secs(20);
        let mut watch = StuckWatch::new(io, limit);
        let mut looks = 0;
        sim.set_fault(Some(Box::new(move |call, _| {
            if call != Call::Sync {
                return None;
            }
            // The process is frozen in the middle of a sync, and goes on.
            clock.turn(2 * limit);
            while watch.look().is_none() {
                looks += 1;
                clock.turn(StuckWatch::EVERY);
            }
            Some(io::Error::other(looks.to_string()))
        })));
        let found = file.sync_data().expect_err("stuck");
        let enough = limit.as_millis() / StuckWatch::EVERY.as_millis();
        assert!(found.to_string().contains(&enough.to_string()), "{found}");
    }

    fn io(disk: &SimDisk) -> Io {
        let dir = Path::new("/data");
        disk.create_dir_all(dir).expect("made");
        Io::new(
            Arc::new(disk.clone()),
            Arc::new(InlineOffload),
            Arc::new(SystemClock),
        )
    }

    fn set_free(disk: &SimDisk, free_bytes: u64) {
        disk.set_space(Space {
            free_bytes,
            total_bytes: 10_000,
        });
    }

    #[test]
    fn the_reserve_is_made_only_where_it_does_not_make_the_disk_short() {
        let (disk, dir) = (SimDisk::new(), Path::new("/data"));
        let io = io(&disk);
        let floors = Floors {
            soft_bytes: 1000,
            hard_bytes: 500,
            reserve_bytes: 300,
        };
        set_free(&disk, 1399);
        keep_reserve(&io, dir, &floors);
        assert!(!io.space.has_reserve());
        set_free(&disk, 1400);
        keep_reserve(&io, dir, &floors);
        assert!(io.space.has_reserve());
        assert!(disk.exists(&dir.join(RESERVE)).expect("a live disk"));
        assert_eq!(disk.syncs(&dir.join(RESERVE)), 1);
        keep_reserve(&io, dir, &floors);
        assert_eq!(disk.syncs(&dir.join(RESERVE)), 1, "one that is there stays");
    }
}
