//! Turns: how large work shares a node's threads.
//!
//! The runtime runs its tasks first in, first out, so a ping waits for all that was ready before it. Work that grows with bytes
//! therefore asks for a turn first. In each *round*, the runtime polls its sockets and runs what needs no turn, and then each
//! [`Work`] gets a bounded number of bytes, however many ask:
//!
//! | work | needs a turn | bytes per round |
//! |---|---|---|
//! | pings, Raft, small writes and tail reads | no | |
//! | [`Work::Live`] | yes | two turns' worth |
//! | [`Work::Backlog`] | yes | one turn's worth |
//!
//! Among those that wait for the same kind, the connection that has had the fewest bytes lately goes first.
//!
//! Short-lived tasks grant the turns, and no waiter passes one on. So a future that is cancelled, or no longer polled, costs the
//! others one turn at most.

use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{runtime::Handle, sync::oneshot, task::yield_now};

/// What work should pass over in one turn, if it can be divided. That takes a few hundred microseconds.
pub const TURN_BYTES: u64 = 256 << 10;
/// Live work of up to this size needs no turn.
pub const SMALL_BYTES: u64 = 32 << 10;
/// The runtime makes a task yield after 128 units of its budget.
const BYTES_PER_UNIT: u64 = TURN_BYTES / 128;
/// Offloaded work that takes longer is probably waiting for a device, and no longer holds up the next.
const MAX_OFFLOADED_TURN: Duration = Duration::from_millis(10);
/// Stands for a connection in the node's own work.
pub const BACKGROUND: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Bytes on clients' sockets, and thereby writes; reads of recent batches.
    Live,
    /// Reads of older batches from memory, and scans.
    Backlog,
    /// Reads and conversions on the blocking threads. About one for each core runs at a time, until its [`Turn`] is dropped.
    Offloaded,
}

/// The turns of one node.
pub struct Turns([Arc<Line>; 3]);

impl Default for Turns {
    fn default() -> Self {
        Self([Work::Live, Work::Backlog, Work::Offloaded].map(|work| {
            let state = Mutex::default();
            Arc::new(Line { work, state })
        }))
    }
}

impl Turns {
    /// Waits until `connection` may work on about `bytes`. Safe to cancel.
    pub async fn take(&self, work: Work, connection: u64, bytes: u64) -> Turn<'_> {
        let line = &self.0[work as usize];
        let mut turn = Turn {
            line,
            connection,
            charged: 0,
            _running: None,
        };
        if work == Work::Live && bytes <= SMALL_BYTES {
            // A task with many small pieces still yields.
            for _ in 0..=bytes / BYTES_PER_UNIT {
                tokio::task::consume_budget().await;
            }
        } else {
            turn.charged = bytes;
            turn._running = line.join(connection, bytes).await.ok().flatten();
        }
        turn
    }

    /// For one direction of a connection's socket.
    pub fn pace(&self, connection: u64) -> Pace {
        Pace {
            line: Arc::clone(&self.0[Work::Live as usize]),
            connection,
            bytes: 0,
            granted: None,
        }
    }
}

/// Dropped when offloaded work ends.
type Running = Option<oneshot::Sender<()>>;

pub struct Turn<'a> {
    line: &'a Line,
    connection: u64,
    charged: u64,
    _running: Running,
}

impl Turn<'_> {
    /// Ends the turn, and replaces its estimate by the bytes that the work took.
    pub fn settle(self, bytes: u64) {
        self.line.state.lock().update(self.connection, |account| {
            account.served =
                (account.served + bytes.max(BYTES_PER_UNIT)).saturating_sub(self.charged);
        });
    }
}

/// Makes a stream of bytes wait for a turn after each [`TURN_BYTES`].
pub struct Pace {
    line: Arc<Line>,
    connection: u64,
    /// Since the last turn.
    bytes: u64,
    granted: Option<oneshot::Receiver<Running>>,
}

impl Pace {
    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    pub fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.bytes >= TURN_BYTES {
            let join = || self.line.join(self.connection, self.bytes);
            drop(ready!(
                Pin::new(self.granted.get_or_insert_with(join)).poll(cx)
            ));
            (self.bytes, self.granted) = (0, None);
        }
        Poll::Ready(())
    }
}

/// Those who wait for one kind of work, in start-time fair queueing.
struct Line {
    work: Work,
    state: Mutex<LineState>,
}

#[derive(Default)]
struct LineState {
    accounts: BTreeMap<u64, Account>,
    /// The served bytes and the number of each connection that waits.
    waiting: BTreeSet<(u64, u64)>,
    arrivals: u64,
    /// The highest count at which a turn was granted.
    level: u64,
    granting_tasks: usize,
}

/// One connection's part of a line.
#[derive(Default)]
struct Account {
    /// The bytes of its turns. It never waits at more than a turn below the line's level, so idle time earns no more than that.
    served: u64,
    waiters: VecDeque<Waiter>,
}

struct Waiter {
    bytes: u64,
    grant: oneshot::Sender<Running>,
}

impl Line {
    fn join(self: &Arc<Self>, connection: u64, bytes: u64) -> oneshot::Receiver<Running> {
        let (grant, granted) = oneshot::channel();
        let mut state = self.state.lock();
        state.push(connection, Waiter { bytes, grant });
        // One more task for a lone waiter would only wake another thread.
        let is_wanted = self.work == Work::Offloaded || state.granting_tasks < state.waiting.len();
        if is_wanted && state.granting_tasks < self.most_at_once() {
            state.granting_tasks += 1;
            drop(state);
            tokio::spawn(Arc::clone(self).grant_turns());
        }
        granted
    }

    fn most_at_once(&self) -> usize {
        let workers = Handle::current().metrics().num_workers();
        match self.work {
            Work::Live => workers,
            Work::Backlog => workers.div_ceil(2),
            // By default, the workers are half of the cores.
            Work::Offloaded => 2 * workers,
        }
    }

    /// Runs until nobody waits.
    async fn grant_turns(self: Arc<Self>) {
        loop {
            // The runtime polls its sockets before it comes back.
            yield_now().await;
            let round = self.state.lock().next_round(self.work);
            if round.is_empty() {
                return;
            }
            for Waiter { grant, .. } in round {
                let (running, ended) = (self.work == Work::Offloaded)
                    .then(oneshot::channel)
                    .unzip();
                drop(grant.send(running));
                if let Some(ended) = ended {
                    _ = tokio::time::timeout(MAX_OFFLOADED_TURN, ended).await;
                }
            }
        }
    }
}

impl LineState {
    fn push(&mut self, connection: u64, waiter: Waiter) {
        let least = self.level.saturating_sub(TURN_BYTES);
        self.arrivals += 1;
        if self.arrivals.is_multiple_of(1024) {
            self.accounts
                .retain(|_, account| account.served > least || !account.waiters.is_empty());
            // New connections alone would never raise it.
            self.level += TURN_BYTES;
        }
        self.update(connection, |account| {
            account.served = account.served.max(least);
            account.waiters.push_back(waiter);
        });
    }

    /// Changes an account, and keeps `waiting` in step.
    fn update<T>(&mut self, connection: u64, change: impl FnOnce(&mut Account) -> T) -> T {
        let account = self.accounts.entry(connection).or_default();
        self.waiting.remove(&(account.served, connection));
        let result = change(account);
        if !account.waiters.is_empty() {
            self.waiting.insert((account.served, connection));
        }
        result
    }

    /// The waiters of one round. If there is none, the calling task must end.
    fn next_round(&mut self, work: Work) -> Vec<Waiter> {
        let mut left = match work {
            Work::Live => 2 * TURN_BYTES,
            Work::Backlog => TURN_BYTES,
            Work::Offloaded => 1,
        };
        let mut round = Vec::new();
        while left > 0
            && let Some(&(served, connection)) = self.waiting.first()
        {
            self.level = self.level.max(served);
            round.extend(self.update(connection, |account| {
                let waiter = account
                    .waiters
                    .pop_front()
                    .filter(|waiter| !waiter.grant.is_closed())?;
                account.served += waiter.bytes;
                left = left.saturating_sub(waiter.bytes.max(SMALL_BYTES));
                Some(waiter)
            }));
        }
        if round.is_empty() {
            self.granting_tasks -= 1;
        }
        round
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::{task::JoinSet, time::Instant};

    /// Tasks that take turns for ever, and the connection of each turn so far.
    #[derive(Default)]
    struct Crowd {
        turns: Arc<Turns>,
        taken: Arc<Mutex<Vec<u64>>>,
        tasks: JoinSet<()>,
    }

    impl Crowd {
        fn add(&mut self, work: Work, connection: u64, bytes: u64) {
            let (turns, taken) = (Arc::clone(&self.turns), Arc::clone(&self.taken));
            self.tasks.spawn(async move {
                loop {
                    turns.take(work, connection, TURN_BYTES).await.settle(bytes);
                    taken.lock().push(connection);
                }
            });
        }

        async fn run_for(&self, turns: usize) {
            while self.taken.lock().len() < turns {
                yield_now().await;
            }
        }

        fn turns_of(&self, connection: u64) -> usize {
            self.taken
                .lock()
                .iter()
                .filter(|one| **one == connection)
                .count()
        }

        async fn turns_during(&self, wait: impl Future) -> usize {
            self.taken.lock().clear();
            wait.await;
            self.taken.lock().len()
        }
    }

    #[tokio::test]
    async fn other_work_waits_for_a_few_turns_however_many_read_a_backlog() {
        let mut crowd = Crowd::default();
        (0..200).for_each(|connection| crowd.add(Work::Backlog, connection, TURN_BYTES));
        crowd.run_for(500).await;
        assert!(crowd.turns_during(tokio::spawn(async {})).await <= 2);
        for work in [Work::Live, Work::Backlog] {
            let newcomer = crowd.turns.take(work, 999, TURN_BYTES);
            assert!(crowd.turns_during(newcomer).await <= 3, "{work:?}");
        }
    }

    #[tokio::test]
    async fn connections_get_equal_bytes_whatever_their_requests() {
        let mut crowd = Crowd::default();
        (0..50).for_each(|_| crowd.add(Work::Backlog, 1, TURN_BYTES));
        crowd.add(Work::Backlog, 2, TURN_BYTES);
        crowd.add(Work::Backlog, 3, 4 * TURN_BYTES);
        crowd.run_for(900).await;
        for (connection, share) in [(1, 400), (2, 400), (3, 100)] {
            let turns = crowd.turns_of(connection);
            assert!(turns.abs_diff(share) <= 5, "{connection} had {turns}");
        }
    }

    #[tokio::test]
    async fn reads_that_turn_out_small_are_charged_as_small() {
        let mut crowd = Crowd::default();
        (1..=10).for_each(|connection| crowd.add(Work::Backlog, connection, TURN_BYTES));
        let read = async |_| {
            crowd
                .turns
                .take(Work::Backlog, 99, TURN_BYTES)
                .await
                .settle(100)
        };
        let all = futures_util::future::join_all((0..100).map(read));
        assert!(crowd.turns_during(all).await <= 30);
    }

    #[tokio::test]
    async fn a_backlog_gets_a_third_beside_any_amount_of_live_work() {
        let mut crowd = Crowd::default();
        (1..=100).for_each(|connection| crowd.add(Work::Live, connection, TURN_BYTES));
        crowd.add(Work::Backlog, BACKGROUND, TURN_BYTES);
        crowd.run_for(900).await;
        assert!(crowd.turns_of(BACKGROUND).abs_diff(300) <= 5);
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_hangs_or_is_abandoned_blocks_nobody() {
        let (turns, began) = (Turns::default(), Instant::now());
        let take = |connection| turns.take(Work::Offloaded, connection, TURN_BYTES);
        assert!(take(1).now_or_never().is_none());
        let _hangs = take(2).await;
        let mut unpolled = Box::pin(take(3));
        assert!((&mut unpolled).now_or_never().is_none());
        take(4).await;
        assert_eq!(began.elapsed(), MAX_OFFLOADED_TURN);
    }

    #[tokio::test]
    async fn past_connections_are_forgotten() {
        let turns = Turns::default();
        for connection in 0..20_000 {
            turns.take(Work::Live, connection, TURN_BYTES).await;
        }
        assert!(turns.0[0].state.lock().accounts.len() < 4096);
    }
}
