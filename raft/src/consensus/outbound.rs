//! Paces the AppendEntries to one follower, since a small request costs both nodes more CPU than the entries in it.
//!
//! * **Coalescing.** While a small append is in flight to a nearby follower, new entries wait for its reply and then travel
//!   together. The follower syncs one group at a time, so they would have waited there. Large appends, full batches, which the
//!   follower may be waiting for, and distant followers are pipelined.
//! * **Commit notices.** openraft follows each commit with an empty request. Under load, and to a follower without readers, that
//!   lingers until an append carries the commit index.
//! * **The standby.** A majority commits without the last follower. So one follower's small appends linger too, as long as the others
//!   commit them about as soon as it could.
//!
//! Requests that linger are merged into one. openraft matches replies to requests by log id, so it misses no reply. To Raft all of this
//! is a delay in the network.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

use super::leadership::Crowd;
use super::store::data_bytes;
use super::types::{LogId, TypeConfig};
use super::{Group, Groups};

type Request = AppendEntriesRequest<TypeConfig>;

/// The longest delay of a request.
const MAX_LINGER: Duration = Duration::from_millis(100);
/// After [`Pacing::hurry`], nothing lingers for this long.
const HURRY: Duration = Duration::from_secs(1);
/// A stream is busy after this many appends in a row, each within [`BUSY_STREAM_MAX_GAP`] of the one before.
const BUSY_STREAM_MIN_APPENDS: u32 = 16;
const BUSY_STREAM_MAX_GAP: Duration = Duration::from_millis(100);
/// A batch of this size counts as full: its producer is after throughput. Kafka's Java client fills them to 16 KiB.
const FULL_BATCH_BYTES: u64 = 8 << 10;
/// An append with fewer batch bytes than this counts as small.
const SMALL_APPEND_BYTES: u64 = 64 << 10;
/// A follower counts as near once it replies this fast, sync included, and until a reply takes [`HIGH_LATENCY`] or longer.
const LOW_LATENCY: Duration = Duration::from_millis(1);
const HIGH_LATENCY: Duration = Duration::from_millis(20);
/// A standby that is always needed still tries to linger once in this many appends.
const MAX_PROMPT_APPENDS: u32 = 255;

/// What a leader tells its replication streams.
pub(crate) struct Pacing {
    crowd: Arc<Crowd>,
    linger: Duration,
    /// The same for all Raft groups of the node.
    origin: Instant,
    state: Mutex<PacingState>,
}

#[derive(Default)]
struct PacingState {
    standby: Option<u64>,
    hurry_until: Option<Instant>,
    /// The standby's stream, while entries linger in it.
    lingering: Option<Waker>,
}

impl Groups {
    /// Chooses the standby of each of these Raft groups that this node leads.
    pub(super) fn choose_standbys(awake: &[Arc<Group>]) {
        for group in awake.iter().filter(|group| group.is_leader()) {
            let standby = group.standby();
            group.followers.pacing.state.lock().standby = standby;
        }
    }
}

impl Pacing {
    pub(super) fn new(node: &Groups) -> Self {
        Self {
            crowd: Arc::clone(&node.crowd),
            linger: Self::linger(node.config.election_timeout_min),
            origin: node.created_at,
            state: Mutex::default(),
        }
    }

    /// The longest delay of a request with this election timeout.
    pub(super) fn linger(election_timeout_min: Duration) -> Duration {
        MAX_LINGER.min(election_timeout_min / 5)
    }

    /// When a request that starts to linger `now` is sent. All Raft groups use the same moments, so that their requests share
    /// a socket write and a sync.
    fn linger_end(&self, now: Instant) -> Instant {
        let step = (self.linger.as_micros() / 2).max(1);
        let since_step = (now - self.origin).as_micros() % step;
        now + self.linger - Duration::from_micros(since_step as u64)
    }

    pub(super) fn is_hurried(&self) -> bool {
        self.state
            .lock()
            .hurry_until
            .is_some_and(|until| Instant::now() < until)
    }

    /// Sends the standby its entries, since somebody is about to wait for it.
    pub(super) fn hurry(&self) {
        let mut state = self.state.lock();
        state.hurry_until = Some(Instant::now() + HURRY);
        let stream = state.lingering.take();
        drop(state);
        stream.into_iter().for_each(Waker::wake);
    }
}

/// The follower's state as learned from its replies on one replication stream. Clones share it.
#[derive(Clone, Default)]
pub(super) struct FollowerFeedback(Arc<Mutex<FollowerStats>>);

#[derive(Clone, Copy, Default)]
struct FollowerStats {
    reply_count: u64,
    /// A moving average.
    reply_time: Duration,
    has_low_latency: bool,
    has_no_readers: bool,
}

impl FollowerFeedback {
    /// Records a reply. Wakes nobody: the task that takes a reply polls [`CoalescingStream`] next.
    pub(super) fn record_reply(&self, after: Duration, has_no_readers: bool) {
        let mut follower = self.0.lock();
        follower.reply_count += 1;
        follower.reply_time = (follower.reply_time * 3 + after) / 4;
        follower.has_low_latency = after
            < if follower.has_low_latency {
                HIGH_LATENCY
            } else {
                LOW_LATENCY
            };
        follower.has_no_readers = has_no_readers;
    }
}

/// A request that is not sent yet.
struct Held {
    request: Request,
    linger_end: Instant,
    bytes: u64,
    has_control_entry: bool,
    /// An entry of it that the other followers have yet to commit, and since when.
    uncommitted: Option<(LogId, Instant)>,
}

impl Held {
    fn last(&self) -> Option<LogId> {
        let last = self.request.entries.last();
        last.map(|entry| entry.log_id).or(self.request.prev_log_id)
    }
}

/// Wraps openraft's request stream and delays requests to coalesce them. openraft builds each request when polled, from all
/// entries appended so far.
pub(super) struct CoalescingStream<S> {
    input: Fuse<S>,
    follower: u64,
    pacing: Arc<Pacing>,
    feedback: FollowerFeedback,
    sent_count: u64,
    last_was_small: bool,
    last_append: Instant,
    consecutive_quick_appends: u32,
    held: Option<Held>,
    /// Appends that do not linger, because the standby was needed for a commit; and how many will not if it is needed again.
    prompt_appends: u32,
    next_prompt_appends: u32,
    /// Kept between requests, since moving a timer is cheaper than making one.
    timer: Pin<Box<Sleep>>,
}

impl<S: Stream> CoalescingStream<S> {
    pub(super) fn new(
        input: S,
        follower: u64,
        pacing: Arc<Pacing>,
        feedback: FollowerFeedback,
    ) -> Self {
        let now = Instant::now();
        Self {
            input: input.fuse(),
            follower,
            pacing,
            feedback,
            sent_count: 0,
            last_was_small: false,
            last_append: now,
            consecutive_quick_appends: 0,
            held: None,
            prompt_appends: 0,
            next_prompt_appends: 0,
            timer: Box::pin(sleep_until(now)),
        }
    }

    fn is_busy(&self) -> bool {
        self.consecutive_quick_appends >= BUSY_STREAM_MIN_APPENDS
    }

    /// Adds `next` to the held request. If it does not continue that, returns the held one, which must be sent first.
    fn hold(&mut self, next: Request) -> Option<Request> {
        let (now, bytes) = (Instant::now(), next.entries.iter().map(data_bytes).sum());
        if !next.entries.is_empty() {
            let is_quick = bytes > 0 && now - self.last_append < BUSY_STREAM_MAX_GAP;
            self.consecutive_quick_appends = match is_quick {
                true => self.consecutive_quick_appends.saturating_add(1),
                false => 0,
            };
            self.last_append = now;
        }
        let continues =
            |held: &Held| held.request.vote == next.vote && held.last() == next.prev_log_id;
        let earlier = match self.held.as_ref().is_none_or(continues) {
            true => None,
            false => self.release(),
        };
        let has_control_entry = next.entries.iter().any(|entry| data_bytes(entry) == 0);
        let held = match self.held.take() {
            Some(mut held) => {
                held.request.entries.extend(next.entries);
                held.request.leader_commit = next.leader_commit;
                held.bytes += bytes;
                held.has_control_entry |= has_control_entry;
                held
            }
            None => Held {
                request: next,
                linger_end: self.pacing.linger_end(now),
                bytes,
                has_control_entry,
                uncommitted: None,
            },
        };
        let held = self.held.insert(held);
        let is_committed = |id: LogId| held.request.leader_commit >= Some(id);
        if held.uncommitted.is_none_or(|(id, _)| is_committed(id)) {
            if held.uncommitted.is_some() {
                self.next_prompt_appends = 0;
            }
            let last = held.request.entries.last().map(|entry| entry.log_id);
            held.uncommitted = last.filter(|id| !is_committed(*id)).map(|id| (id, now));
        }
        earlier
    }

    /// Until when the held request may linger. `None` if it must be sent now.
    fn linger_until(&self, follower: &FollowerStats, waker: &Waker) -> Option<Instant> {
        let held = self.held.as_ref().filter(|_| follower.has_no_readers)?;
        let mut pacing = self.pacing.state.lock();
        pacing.hurry_until.take_if(|until| *until <= Instant::now());
        let pace = self.pacing.crowd.pace();
        if !(self.is_busy() || pace.always_lingers) || pacing.hurry_until.is_some() {
            return None;
        }
        let until = held.linger_end;
        if held.request.entries.is_empty() {
            return Some(until);
        }
        let is_standby = pacing.standby == Some(self.follower) && self.prompt_appends == 0;
        if !is_standby || held.bytes >= SMALL_APPEND_BYTES || held.has_control_entry {
            return None;
        }
        if !pacing
            .lingering
            .as_ref()
            .is_some_and(|known| known.will_wake(waker))
        {
            pacing.lingering = Some(waker.clone());
        }
        let patience = follower.reply_time * 2 + pace.commit_margin;
        let needed_at = held.uncommitted.map(|(_, since)| since + patience);
        Some(needed_at.map_or(until, |at| at.min(until)))
    }

    fn release(&mut self) -> Option<Request> {
        let held = self.held.take()?;
        self.sent_count += 1;
        let full_bytes = FULL_BATCH_BYTES * held.request.entries.len() as u64;
        self.last_was_small = (1..SMALL_APPEND_BYTES.min(full_bytes)).contains(&held.bytes);
        if held.bytes > 0 {
            self.prompt_appends = self.prompt_appends.saturating_sub(1);
        }
        Some(held.request)
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for CoalescingStream<S> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Request>> {
        let follower = *self.feedback.0.lock();
        if self.is_busy()
            && self.last_was_small
            && follower.has_low_latency
            && self.sent_count > follower.reply_count
        {
            return Poll::Pending;
        }
        loop {
            let has_more = match self.input.poll_next_unpin(cx) {
                Poll::Ready(Some(next)) => match self.hold(next) {
                    Some(earlier) => return Poll::Ready(Some(earlier)),
                    None => true,
                },
                Poll::Ready(None) => break,
                Poll::Pending if self.held.is_none() => return Poll::Pending,
                Poll::Pending => false,
            };
            let Some(until) = self.linger_until(&follower, cx.waker()) else {
                break;
            };
            if has_more {
                continue;
            }
            if self.timer.deadline() != until {
                self.timer.as_mut().reset(until);
            }
            ready!(self.timer.as_mut().poll(cx));
            if self
                .held
                .as_ref()
                .is_some_and(|held| until < held.linger_end)
            {
                // The others are too slow. This request counts as the first prompt one.
                self.prompt_appends = self.next_prompt_appends + 1;
                self.next_prompt_appends =
                    (2 * self.next_prompt_appends + 1).min(MAX_PROMPT_APPENDS);
            }
            break;
        }
        Poll::Ready(self.release())
    }
}
