//! Replies of one connection on their way to its writer.
//!
//! One task reads a connection's requests and writes its replies, and many requests are answered while they are read. If such
//! an answer woke the task, it would wake itself: the runtime would queue it again behind others and rouse a thread to take it
//! over, which can take longer than the rest of the call. So nobody wakes the writer while the reader is at work; the task
//! looks after it by itself before it sleeps, with [`Outbox::is_hushed`].

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use parking_lot::Mutex;

use super::reply::Reply;

#[derive(Debug, Default)]
enum Writer {
    /// Writing; it looks again when it is done.
    #[default]
    Busy,
    /// To be woken by the next reply.
    Waits(Waker),
    /// It has nothing to write, and the task will look after it.
    Hushed,
}

#[derive(Debug, Default)]
struct State {
    /// Unbounded, and yet bounded: each reply in it holds one of the connection's in-flight permits, and its bytes if they
    /// are many.
    replies: VecDeque<Reply>,
    writer: Writer,
    closed: bool,
}

/// One connection's replies that are waiting to be written.
#[derive(Debug, Default)]
pub(crate) struct Outbox(Mutex<State>);

impl Outbox {
    /// Queues a reply. A connection that has ended takes none; the caller knows that it ended.
    pub(crate) fn send(&self, reply: Reply) {
        let mut state = self.0.lock();
        if state.closed {
            // What the reply holds is given back without the lock.
            drop(state);
            drop(reply);
            return;
        }
        state.replies.push_back(reply);
        let writer = match &mut state.writer {
            waits @ Writer::Waits(_) => std::mem::take(waits),
            _ => return,
        };
        drop(state);
        if let Writer::Waits(waker) = writer {
            waker.wake();
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().closed
    }

    /// Waits for replies and takes up to `most` of them. For the writer alone. Safe to cancel.
    pub(crate) async fn take(&self, most: usize) -> Vec<Reply> {
        poll_fn(|cx| {
            let mut state = self.0.lock();
            if state.replies.is_empty() {
                state.writer = Writer::Waits(cx.waker().clone());
                return Poll::Pending;
            }
            state.writer = Writer::Busy;
            let count = state.replies.len().min(most);
            Poll::Ready(state.replies.drain(..count).collect())
        })
        .await
    }

    /// From here on no reply wakes the writer, if it waits for one.
    pub(crate) fn hush(&self) {
        let mut state = self.0.lock();
        if matches!(state.writer, Writer::Waits(_)) {
            state.writer = Writer::Hushed;
        }
    }

    /// Whether the writer has to be polled before the task sleeps.
    pub(crate) fn is_hushed(&self) -> bool {
        matches!(self.0.lock().writer, Writer::Hushed)
    }

    /// The connection is over: nothing is taken any more, and what is there goes.
    pub(crate) fn close(&self) {
        let left = {
            let mut state = self.0.lock();
            state.closed = true;
            std::mem::take(&mut state.replies)
        };
        drop(left);
    }
}

#[cfg(test)]
mod tests {
    use super::super::reply::Hold;
    use super::*;
    use crate::rpc::wire::Encoded;
    use crate::rpc::{stats::RpcStats, status};
    use std::future::Future;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake};
    use tokio::sync::Semaphore;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn reply(calls: &Arc<Semaphore>) -> Reply {
        let place = Arc::clone(calls).try_acquire_owned().expect("a place");
        let encoded = Encoded::plain(Vec::new());
        Reply {
            header: encoded.header(status::OK, 1),
            parts: encoded.parts,
            hold: Hold::new(Arc::new(RpcStats::default()), None, place),
            last: None,
        }
    }

    #[test]
    fn a_reply_wakes_the_writer_unless_the_task_looks_after_it() {
        let (outbox, wakes) = (Outbox::default(), Arc::new(Wakes::default()));
        let calls = Arc::new(Semaphore::new(8));
        let waker = Waker::from(Arc::clone(&wakes));
        let mut cx = Context::from_waker(&waker);
        let mut taken = |most| match std::pin::pin!(outbox.take(most)).poll(&mut cx) {
            Poll::Ready(replies) => replies.len(),
            Poll::Pending => 0,
        };
        let woken = || wakes.0.load(Ordering::Relaxed);
        assert_eq!(taken(8), 0);
        outbox.send(reply(&calls));
        outbox.send(reply(&calls));
        assert_eq!((woken(), taken(1), taken(8), taken(8)), (1, 1, 1, 0));
        outbox.hush();
        outbox.send(reply(&calls));
        assert!(outbox.is_hushed());
        assert_eq!((woken(), taken(8)), (1, 1));
        // It writes: nobody has to look after it.
        outbox.hush();
        assert!(!outbox.is_hushed());
        outbox.send(reply(&calls));
        outbox.close();
        outbox.send(reply(&calls));
        assert!(outbox.is_closed());
        assert_eq!((woken(), calls.available_permits()), (1, 8));
    }
}
