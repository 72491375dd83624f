//! openraft's message queue, which reuses its first slots.
//!
//! A replica has four of these, for messages of several hundred bytes, and they seldom hold more than two. tokio's allocates 32
//! slots at a time and moves through them, so with many Raft groups each message misses the processor's cache.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker, ready};

use openraft_rt::mpsc::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A queue begins with this many slots.
const FIRST_SLOTS: usize = 2;
/// An empty queue that has grown beyond this many slots frees them.
const KEPT_SLOTS: usize = 32;

pub struct SmallMpsc;

struct Shared<T> {
    state: Mutex<State<T>>,
    limit: usize,
    /// Senders wait here while the queue is full.
    room: Notify,
}

struct State<T> {
    messages: VecDeque<T>,
    senders: usize,
    has_receiver: bool,
    waiting_receiver: Option<Waker>,
}

pub struct Sender<T>(Arc<Shared<T>>);
pub struct WeakSender<T>(Arc<Shared<T>>);
pub struct Receiver<T>(Arc<Shared<T>>);

impl Mpsc for SmallMpsc {
    type Sender<T: Send> = Sender<T>;
    type Receiver<T: Send> = Receiver<T>;
    type WeakSender<T: Send> = WeakSender<T>;

    fn channel<T: Send>(limit: usize) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared {
            state: Mutex::new(State {
                messages: VecDeque::with_capacity(FIRST_SLOTS),
                senders: 1,
                has_receiver: true,
                waiting_receiver: None,
            }),
            limit,
            room: Notify::new(),
        });
        (Sender(Arc::clone(&shared)), Receiver(shared))
    }
}

impl<T: Send> MpscSender<SmallMpsc, T> for Sender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        let receiver = loop {
            let room = {
                let mut state = self.0.state.lock();
                if !state.has_receiver {
                    return Err(SendError(message));
                }
                if state.messages.len() < self.0.limit {
                    state.messages.push_back(message);
                    break state.waiting_receiver.take();
                }
                self.0.room.notified()
            };
            room.await;
        };
        receiver.into_iter().for_each(Waker::wake);
        Ok(())
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(Arc::clone(&self.0))
    }
}

impl<T: Send> MpscWeakSender<SmallMpsc, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut state = self.0.state.lock();
        (state.senders > 0).then(|| {
            state.senders += 1;
            Sender(Arc::clone(&self.0))
        })
    }
}

impl<T> Receiver<T> {
    /// If the queue is empty, `waker` is woken by the next message.
    fn pop(&self, waker: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut state = self.0.state.lock();
        let Some(message) = state.messages.pop_front() else {
            if state.senders == 0 {
                return Err(TryRecvError::Disconnected);
            }
            if let Some(waker) = waker {
                state.waiting_receiver = Some(waker.clone());
            }
            return Err(TryRecvError::Empty);
        };
        let left = state.messages.len();
        match left {
            0 if state.messages.capacity() > KEPT_SLOTS => state.messages.shrink_to(FIRST_SLOTS),
            // This goes back to the first slot.
            0 => state.messages.clear(),
            _ => {}
        }
        drop(state);
        if left + 1 == self.0.limit {
            self.0.room.notify_waiters();
        }
        Ok(message)
    }
}

impl<T: Send> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        poll_fn(|context| {
            // A busy Raft group lets the other tasks run.
            let budget = ready!(tokio::task::coop::poll_proceed(context));
            match self.pop(Some(context.waker())) {
                Err(TryRecvError::Empty) => Poll::Pending,
                received => {
                    budget.made_progress();
                    Poll::Ready(received.ok())
                }
            }
        })
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.pop(None)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        let is_last = state.senders == 0;
        let receiver = state.waiting_receiver.take_if(|_| is_last);
        drop(state);
        receiver.into_iter().for_each(Waker::wake);
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.has_receiver = false;
        // They are dropped without the lock, since a message may hold a sender.
        let _unread = std::mem::take(&mut state.messages);
        let _waker = state.waiting_receiver.take();
        drop(state);
        self.0.room.notify_waiters();
    }
}
