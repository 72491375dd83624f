//! Paces the AppendEntries to one follower, since a small request costs both nodes more CPU than the entries in it.
//!
//! * **Coalescing.** While a small append is in flight to a nearby follower, new entries wait for its reply and then travel
//!   together. The follower syncs one group at a time, so they would have waited there. Large appends and distant followers are
//!   pipelined.
//! * **Commit notices.** openraft follows each commit with an empty request. On a busy stream to a follower without readers, that
//!   waits up to [`COMMIT_NOTICE_LINGER`], and is dropped if an append carries the commit index first. openraft matches replies to
//!   requests by log id, so it misses no reply.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

use super::store::data_bytes;
use super::types::TypeConfig;

type Request = AppendEntriesRequest<TypeConfig>;

/// The longest delay of a commit notice.
const COMMIT_NOTICE_LINGER: Duration = Duration::from_millis(10);
/// A stream is busy after this many appends in a row, each within [`BUSY_STREAM_MAX_GAP`] of the one before.
const BUSY_STREAM_MIN_APPENDS: u32 = 16;
const BUSY_STREAM_MAX_GAP: Duration = Duration::from_millis(100);
/// An append with fewer batch bytes than this counts as small.
const SMALL_APPEND_BYTES: u64 = 64 << 10;
/// A follower counts as near once it replies this fast, sync included, and until a reply takes [`HIGH_LATENCY`] or longer.
const LOW_LATENCY: Duration = Duration::from_millis(1);
const HIGH_LATENCY: Duration = Duration::from_millis(20);

/// The follower's state as learned from its replies on one replication stream. Clones share it.
#[derive(Clone, Default)]
pub(super) struct FollowerFeedback(Arc<Mutex<FollowerStats>>);

#[derive(Clone, Copy, Default)]
struct FollowerStats {
    reply_count: u64,
    has_low_latency: bool,
    has_no_readers: bool,
}

impl FollowerFeedback {
    /// Records a reply. Wakes nobody: the task that takes a reply polls [`CoalescingStream`] next.
    pub(super) fn record_reply(&self, after: Duration, has_no_readers: bool) {
        let mut follower = self.0.lock();
        follower.reply_count += 1;
        follower.has_low_latency = after
            < if follower.has_low_latency {
                HIGH_LATENCY
            } else {
                LOW_LATENCY
            };
        follower.has_no_readers = has_no_readers;
    }
}

/// Wraps openraft's request stream and delays requests to coalesce them. openraft builds each request when polled, from all
/// entries appended so far.
pub(super) struct CoalescingStream<S> {
    input: Fuse<S>,
    feedback: FollowerFeedback,
    sent_count: u64,
    last_was_small: bool,
    last_append: Instant,
    consecutive_quick_appends: u32,
    delayed_commit_notice: Option<Request>,
    /// Kept between notices, since moving a timer is cheaper than making one.
    linger_timer: Pin<Box<Sleep>>,
}

impl<S: Stream> CoalescingStream<S> {
    pub(super) fn new(input: S, feedback: FollowerFeedback) -> Self {
        let now = Instant::now();
        Self {
            input: input.fuse(),
            feedback,
            sent_count: 0,
            last_was_small: false,
            last_append: now,
            consecutive_quick_appends: 0,
            delayed_commit_notice: None,
            linger_timer: Box::pin(sleep_until(now)),
        }
    }

    fn record_sent(&mut self, request: &Request) {
        let bytes: u64 = request.entries.iter().map(data_bytes).sum();
        self.sent_count += 1;
        self.last_was_small = (1..SMALL_APPEND_BYTES).contains(&bytes);
        self.delayed_commit_notice = None;
        if !request.entries.is_empty() {
            let now = Instant::now();
            self.consecutive_quick_appends =
                match bytes > 0 && now - self.last_append < BUSY_STREAM_MAX_GAP {
                    true => self.consecutive_quick_appends.saturating_add(1),
                    false => 0,
                };
            self.last_append = now;
        }
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for CoalescingStream<S> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Request>> {
        let follower = *self.feedback.0.lock();
        let is_busy = self.consecutive_quick_appends >= BUSY_STREAM_MIN_APPENDS;
        if is_busy
            && self.last_was_small
            && follower.has_low_latency
            && self.sent_count > follower.reply_count
        {
            return Poll::Pending;
        }
        let lingers = is_busy && follower.has_no_readers;
        let next = loop {
            match self.input.poll_next_unpin(cx) {
                Poll::Ready(Some(request)) if lingers && request.entries.is_empty() => {
                    if self.delayed_commit_notice.replace(request).is_none() {
                        self.linger_timer
                            .as_mut()
                            .reset(Instant::now() + COMMIT_NOTICE_LINGER);
                    }
                }
                Poll::Ready(next) => break next.or_else(|| self.delayed_commit_notice.take()),
                Poll::Pending if self.delayed_commit_notice.is_none() => return Poll::Pending,
                Poll::Pending => {
                    ready!(self.linger_timer.as_mut().poll(cx));
                    break self.delayed_commit_notice.take();
                }
            }
        };
        Poll::Ready(next.inspect(|request| self.record_sent(request)))
    }
}
