//! Paces the AppendEntries to one follower, since a small request costs both nodes more CPU than the entries in it.
//!
//! * **Coalescing.** While a small append is in flight to a nearby follower, new entries wait for its reply and then travel
//!   together. The follower syncs one group at a time, so they would have waited there. Large appends and distant followers are
//!   pipelined.
//! * **Commit notices.** openraft follows each commit with an empty request. On a busy stream to a follower without readers, that
//!   waits up to [`NOTICE_LINGER`], and is dropped if an append carries the commit index first. openraft matches replies to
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
const NOTICE_LINGER: Duration = Duration::from_millis(10);
/// A stream is busy after this many appends in a row, each within [`BUSY_GAP`] of the one before.
const BUSY_APPENDS: u32 = 16;
const BUSY_GAP: Duration = Duration::from_millis(100);
/// An append with fewer batch bytes than this counts as small.
const SMALL_BYTES: u64 = 64 << 10;
/// A follower counts as near once it replies this fast, sync included, and until a reply takes [`FAR`] or longer.
const NEAR: Duration = Duration::from_millis(1);
const FAR: Duration = Duration::from_millis(20);

/// The follower's state as learned from its replies on one replication stream. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Feedback(Arc<Mutex<Follower>>);

#[derive(Clone, Copy, Default)]
struct Follower {
    replies: u64,
    is_near: bool,
    has_no_readers: bool,
}

impl Feedback {
    /// Records a reply. Wakes nobody: the task that takes a reply polls [`Paced`] next.
    pub(super) fn replied(&self, after: Duration, has_no_readers: bool) {
        let mut follower = self.0.lock();
        follower.replies += 1;
        follower.is_near = after < if follower.is_near { FAR } else { NEAR };
        follower.has_no_readers = has_no_readers;
    }
}

/// Wraps openraft's request stream and delays requests to coalesce them. openraft builds each request when polled, from all
/// entries appended so far.
pub(super) struct Paced<S> {
    input: Fuse<S>,
    feedback: Feedback,
    sent: u64,
    last_was_small: bool,
    last_append: Instant,
    streak: u32,
    notice: Option<Request>,
    /// Kept between notices, since moving a timer is cheaper than making one.
    linger: Pin<Box<Sleep>>,
}

impl<S: Stream> Paced<S> {
    pub(super) fn new(input: S, feedback: Feedback) -> Self {
        let now = Instant::now();
        Self {
            input: input.fuse(),
            feedback,
            sent: 0,
            last_was_small: false,
            last_append: now,
            streak: 0,
            notice: None,
            linger: Box::pin(sleep_until(now)),
        }
    }

    fn record(&mut self, request: &Request) {
        let bytes: u64 = request.entries.iter().map(data_bytes).sum();
        self.sent += 1;
        self.last_was_small = (1..SMALL_BYTES).contains(&bytes);
        self.notice = None;
        if !request.entries.is_empty() {
            let now = Instant::now();
            self.streak = match bytes > 0 && now - self.last_append < BUSY_GAP {
                true => self.streak.saturating_add(1),
                false => 0,
            };
            self.last_append = now;
        }
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for Paced<S> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Request>> {
        let follower = *self.feedback.0.lock();
        let is_busy = self.streak >= BUSY_APPENDS;
        if is_busy && self.last_was_small && follower.is_near && self.sent > follower.replies {
            return Poll::Pending;
        }
        let lingers = is_busy && follower.has_no_readers;
        let next = loop {
            match self.input.poll_next_unpin(cx) {
                Poll::Ready(Some(request)) if lingers && request.entries.is_empty() => {
                    if self.notice.replace(request).is_none() {
                        self.linger.as_mut().reset(Instant::now() + NOTICE_LINGER);
                    }
                }
                Poll::Ready(next) => break next.or_else(|| self.notice.take()),
                Poll::Pending if self.notice.is_none() => return Poll::Pending,
                Poll::Pending => {
                    ready!(self.linger.as_mut().poll(cx));
                    break self.notice.take();
                }
            }
        };
        Poll::Ready(next.inspect(|request| self.record(request)))
    }
}
