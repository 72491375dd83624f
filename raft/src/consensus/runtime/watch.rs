//! openraft's watch channel, with one list of waiters.
//!
//! A replica has about twenty of these, and openraft updates several for each message. tokio's spreads its waiters over eight
//! lists and locks them all for each update, which pays only with many threads on one channel. Here a receiver stays in the list
//! until the next update, so a task that selects on several channels does not leave and join each for every message.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::task::{Poll, Waker};

use openraft_rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use parking_lot::{Mutex, RecursiveRwLock, RecursiveRwLockReadGuard};

pub struct SmallWatch;

struct Shared<T> {
    /// Counts the updates. It changes only while `value` is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    next_receiver_id: AtomicU64,
    /// By receiver id.
    waiters: Mutex<Vec<(u64, Waker)>>,
    value: RecursiveRwLock<T>,
}

impl<T> Shared<T> {
    fn wake_all(&self) {
        for (_, waker) in self.waiters.lock().drain(..) {
            waker.wake();
        }
    }
}

pub struct Sender<T>(Arc<Shared<T>>);

pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    id: u64,
    seen: u64,
}

impl Watch for SmallWatch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RecursiveRwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(init: T) -> (Sender<T>, Receiver<T>) {
        let sender = Sender(Arc::new(Shared {
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            next_receiver_id: AtomicU64::new(0),
            waiters: Mutex::default(),
            value: RecursiveRwLock::new(init),
        }));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T: Send + Sync> WatchSender<SmallWatch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(SeqCst) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        let is_modified = modify(&mut value);
        if is_modified {
            self.0.version.fetch_add(1, SeqCst);
            drop(value);
            self.0.wake_all();
        }
        is_modified
    }

    fn borrow_watched(&self) -> RecursiveRwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version.load(SeqCst))
    }
}

impl<T: Send + Sync> WatchReceiver<SmallWatch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|context| {
            // A sender locks this after its change, so either the change is seen here or the waker is seen there.
            let mut waiters = self.shared.waiters.lock();
            // In this order, so that the last sender's last update is not missed.
            let is_closed = self.shared.senders.load(SeqCst) == 0;
            let version = self.shared.version.load(SeqCst);
            if std::mem::replace(&mut self.seen, version) != version {
                return Poll::Ready(Ok(()));
            }
            if is_closed {
                return Poll::Ready(Err(RecvError(())));
            }
            match waiters.iter_mut().find(|(id, _)| *id == self.id) {
                Some((_, waker)) => waker.clone_from(context.waker()),
                None => waiters.push((self.id, context.waker().clone())),
            }
            Poll::Pending
        })
    }

    fn borrow_watched(&self) -> RecursiveRwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RecursiveRwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.version.load(SeqCst);
        value
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, SeqCst);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.wake_all();
        }
    }
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        shared.receivers.fetch_add(1, SeqCst);
        let (id, shared) = (
            shared.next_receiver_id.fetch_add(1, SeqCst),
            Arc::clone(shared),
        );
        Self { shared, id, seen }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, SeqCst);
        self.shared.waiters.lock().retain(|(id, _)| *id != self.id);
    }
}
