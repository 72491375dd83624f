//! Which nodes are alive, watched once per pair of nodes and not once per group.
//!
//! | what happens | what follows |
//! |---|---|
//! | an answer to a ping | alive |
//! | no answer in time, but other replies or late ones | still alive: one of the two nodes is busy |
//! | `liveness_timeout` without any reply | dead; both connections are closed, so that nothing waits on a dead socket |
//! | half of it without a reply on the urgent connection, while the bulk one brings bytes | the urgent connection alone is dead: pinged on a new one |
//! | a bulk connection is silent | pings to each peer are padded until one is answered: a path that loses large packets then counts as dead |
//! | the urgent connection ends | pinged at once on a new one |
//! | that can't be made, or ends again | dead at once |
//! | the peer says hello to us | pinged at once |
//! | the answer comes from another process than before | a new process, even if it was never dead |
//!
//! Only replies to our own calls count: a peer that reaches us but can't be reached is dead for us, as it can't vote for
//! us or take our entries.
//!
//! Events are differences between two looks at the same board, so a slow subscriber costs nothing and never misses that
//! something has changed: it may see several changes of one node as one death and one return.

use crate::timers;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use imprint_proto::envelope;
use imprint_proto::ids::NodeId;
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::client::{CallOptions, Class, RpcPeer};
use super::config::{MAX_PING_EXTRA_BYTES, RpcConfig};
use super::error::{Phase, RpcError};
use super::fitness::Reports;
use super::methods;

/// More than a jumbo frame holds.
static PADDING: [u8; 10 << 10] = [0; 10 << 10];

imprint_proto::envelope! {
    /// A ping, and its answer.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub(crate) struct PingMessage: version 2, compat 0 {
        /// Of the sender's process.
        incarnation: u64,
        /// What the sender's hook put in.
        extra: Bytes,
        /// Tests whether large messages pass. A padded ping gets a padded answer, except from an old node.
        #[since(1)]
        padding: Bytes = Bytes::new(),
        /// This and the later fields are an answer's report. An old node has none, and an old reader goes by liveness alone.
        #[since(1)]
        has_slow_disk: bool = false,
        /// The sender cannot reach a node with a lower id that one of its peers vouches for.
        #[since(1)]
        is_partly_cut: bool = false,
        /// The node that pinged is not alive for the sender.
        #[since(1)]
        cannot_reach_you: bool = false,
        /// Most nodes are alive for the sender.
        #[since(1)]
        reaches_majority: bool = false,
        /// The nodes that are alive for the sender, and reach a majority.
        #[since(1)]
        vouches_for: Vec<u64> = Vec::new(),
        /// The nodes that are alive for the sender. `None` from an old node, which relays nothing.
        #[since(2)]
        links: Option<Vec<u64>> = None,
        /// The sender's routes around its cut links, each from the next node to the destination.
        #[since(2)]
        routes: Vec<Vec<u64>> = Vec::new(),
    }
}

/// Lets others ride on the pings: commit points and heartbeats of many groups in one message per pair of nodes. Called on
/// the transport's tasks, so it must not block. Only nodes in the table are heard.
pub trait PingHook: Send + Sync + 'static {
    /// What to send to `to` with the next ping. At most [`MAX_PING_EXTRA_BYTES`].
    fn ping(&self, to: NodeId) -> Bytes;

    /// A ping of `from` brought `received`; gives what its answer carries.
    fn answer(&self, from: NodeId, received: Bytes) -> Bytes;

    /// The answer of `from` brought `received`.
    fn answered(&self, from: NodeId, received: Bytes);
}

/// A change of a peer's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerEvent {
    /// It doesn't answer.
    Down(NodeId),
    /// It answers. `new_process`: it is another process than the one that answered before.
    Up { node: NodeId, new_process: bool },
}

/// What is known of one peer. Counters instead of flags, so that a change between two looks shows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct PeerState {
    alive: bool,
    deaths: u64,
    new_processes: u64,
    incarnation: Option<u64>,
    /// When it answered last. Changes without anybody being told.
    answered: Option<Instant>,
    /// When it last became alive.
    came_at: Option<Instant>,
    /// When a process that counted as dead last answered again.
    returned_at: Option<Instant>,
    /// When its own last ping arrived, or a later call. Not an event either.
    pinged: Option<Instant>,
    /// Of the latest pings, newest first; zero where there was none yet.
    round_trips: [Duration; 4],
    /// It is dead although it says hello, since padded pings get no answer.
    loses_large_messages: bool,
}

type States = BTreeMap<NodeId, PeerState>;

/// The states of all peers in the table; bounded by its size. Without a sender once the table is closed.
#[derive(Debug)]
pub(crate) struct Board(RwLock<Option<watch::Sender<States>>>);

impl Default for Board {
    fn default() -> Self {
        Board(RwLock::new(Some(watch::Sender::default())))
    }
}

impl Board {
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.look(|states| states.get(&node).is_some_and(|state| state.alive))
    }

    pub(crate) fn alive_since(&self, node: NodeId) -> Option<Instant> {
        self.look(|states| states.get(&node).filter(|state| state.alive)?.came_at)
    }

    pub(super) fn returned_at(&self, node: NodeId) -> Option<Instant> {
        self.look(|states| states.get(&node)?.returned_at)
    }

    pub(crate) async fn wait_alive(&self, node: NodeId) -> bool {
        let Some(mut states) = self.0.read().as_ref().map(watch::Sender::subscribe) else {
            return false;
        };
        let is_alive = |states: &States| states.get(&node).is_some_and(|state| state.alive);
        states.wait_for(is_alive).await.is_ok()
    }

    pub(crate) fn answered(&self, node: NodeId) -> Option<Instant> {
        self.look(|states| states.get(&node).and_then(|state| state.answered))
    }

    pub(crate) fn in_contact(&self, node: NodeId) -> Option<Instant> {
        self.look(|states| {
            states
                .get(&node)
                .and_then(|state| state.answered.min(state.pinged))
        })
    }

    /// For how long the peer has answered without a call of its own arriving.
    pub(super) fn only_answers_for(&self, node: NodeId) -> Duration {
        let since_call = |states: &States| {
            let state = states.get(&node)?;
            let called = state.pinged.max(state.came_at)?;
            Some(state.answered?.saturating_duration_since(called))
        };
        self.look(since_call).unwrap_or_default()
    }

    pub(super) fn loses_large_messages(&self, node: NodeId) -> bool {
        self.look(|states| Some(states.get(&node)?.loses_large_messages)) == Some(true)
    }

    pub(crate) fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.look(|states| {
            let state = states.get(&node).filter(|state| state.answered.is_some())?;
            state.round_trips.into_iter().min()
        })
    }

    pub(crate) fn pinged_by(&self, node: NodeId) {
        self.note(node, |state| state.pinged = Some(Instant::now()));
    }

    fn measured(&self, node: NodeId, round_trip: Duration) {
        self.note(node, |state| {
            state.round_trips.rotate_right(1);
            state.round_trips[0] = round_trip;
        });
    }

    /// Updates a peer without notifying subscribers.
    fn note(&self, node: NodeId, update: impl FnOnce(&mut PeerState)) {
        self.change(|states| {
            if let Some(state) = states.get_mut(&node) {
                update(state);
            }
            false
        });
    }

    pub(crate) fn alive(&self) -> Vec<NodeId> {
        self.look(|states| {
            let alive = states.iter().filter(|(_, state)| state.alive);
            alive.map(|(node, _)| *node).collect()
        })
    }

    pub(crate) fn subscribe(&self) -> PeerEvents {
        let receiver = match self.0.read().as_ref() {
            Some(states) => states.subscribe(),
            // Of a sender that is gone: the subscription ends at once.
            None => watch::channel(States::default()).1,
        };
        let seen = receiver.borrow().clone();
        PeerEvents {
            receiver,
            seen,
            pending: Vec::new(),
        }
    }

    /// Nobody is alive any more, and subscriptions end when they have seen that.
    pub(crate) fn close(&self) {
        if let Some(states) = self.0.write().take() {
            states.send_if_modified(|states| !std::mem::take(states).is_empty());
        }
    }

    /// Nothing else adds a peer, so a ping that ends after its removal does not bring it back.
    pub(super) fn add(&self, node: NodeId) {
        self.change(|states| states.insert(node, PeerState::default()).is_some());
    }

    pub(crate) fn remove(&self, node: NodeId) {
        self.change(|states| states.remove(&node).is_some());
    }

    fn look<T: Default>(&self, at: impl FnOnce(&States) -> T) -> T {
        let board = self.0.read();
        board
            .as_ref()
            .map_or_else(T::default, |states| at(&states.borrow()))
    }

    fn change(&self, how: impl FnOnce(&mut States) -> bool) -> bool {
        let board = self.0.read();
        board
            .as_ref()
            .is_some_and(|states| states.send_if_modified(how))
    }

    /// An answer came from the process `incarnation`; true if that is news.
    fn up(&self, node: NodeId, incarnation: u64) -> bool {
        self.change(|states| {
            let Some(state) = states.get_mut(&node) else {
                return false;
            };
            state.answered = Some(Instant::now());
            state.loses_large_messages = false;
            let before = *state;
            if state.incarnation.is_some_and(|known| known != incarnation) {
                state.new_processes += 1;
            } else if state.incarnation.is_some() && !state.alive {
                state.returned_at = state.answered;
            }
            state.incarnation = Some(incarnation);
            state.alive = true;
            if *state != before {
                state.came_at = state.answered;
            }
            *state != before
        })
    }

    /// True if the peer was alive until now.
    fn down(&self, node: NodeId) -> bool {
        self.change(|states| {
            let Some(state) = states.get_mut(&node) else {
                return false;
            };
            let was_alive = state.alive;
            state.alive = false;
            state.deaths += u64::from(was_alive);
            was_alive
        })
    }
}

/// A subscription to changes. Starts with what is known at its beginning; look at [`super::PeerTable::is_alive`] for that.
#[derive(Debug)]
pub struct PeerEvents {
    receiver: watch::Receiver<States>,
    seen: States,
    /// Found and not handed out yet, last one first. At most two per peer.
    pending: Vec<PeerEvent>,
}

impl PeerEvents {
    /// Waits for the next change; None when the table is closed or gone. Safe to cancel.
    pub async fn recv(&mut self) -> Option<PeerEvent> {
        loop {
            if let Some(event) = self.pending.pop() {
                return Some(event);
            }
            self.receiver.changed().await.ok()?;
            let now = self.receiver.borrow_and_update().clone();
            self.pending = differences(&self.seen, &now);
            self.pending.reverse();
            self.seen = now;
        }
    }
}

fn differences(seen: &States, now: &States) -> Vec<PeerEvent> {
    let mut events = Vec::new();
    let gone = seen
        .iter()
        .filter(|(node, state)| state.alive && !now.contains_key(*node));
    events.extend(gone.map(|(node, _)| PeerEvent::Down(*node)));
    for (node, state) in now {
        let before = seen.get(node).copied().unwrap_or_default();
        let died = state.deaths != before.deaths;
        let new_process = state.new_processes != before.new_processes;
        if died && (before.alive || !state.alive) {
            events.push(PeerEvent::Down(*node));
        }
        if state.alive && (died || new_process || !before.alive) {
            events.push(PeerEvent::Up {
                node: *node,
                new_process,
            });
        }
    }
    events
}

/// Who this node is, for its pings, and who rides on them.
pub(crate) trait PingSource: Send + Sync {
    fn incarnation(&self) -> u64;
    fn hook(&self) -> Option<Arc<dyn PingHook>>;
}

pub(crate) fn ping_payload(source: &dyn PingSource, to: NodeId, is_padded: bool) -> Bytes {
    let extra = source.hook().map(|hook| hook.ping(to)).unwrap_or_default();
    envelope::encode(&message(source.incarnation(), extra, is_padded))
}

/// The answer to a ping of `from`, with what `hook` adds.
pub(crate) fn answer(
    incarnation: u64,
    from: NodeId,
    ping: PingMessage,
    hook: Option<Arc<dyn PingHook>>,
) -> PingMessage {
    let is_padded = !ping.padding.is_empty();
    let extra = hook.map(|hook| hook.answer(from, ping.extra));
    message(incarnation, extra.unwrap_or_default(), is_padded)
}

fn message(incarnation: u64, extra: Bytes, is_padded: bool) -> PingMessage {
    let extra = if extra.len() > MAX_PING_EXTRA_BYTES {
        Bytes::new()
    } else {
        extra
    };
    PingMessage {
        incarnation,
        extra,
        padding: Bytes::from_static(if is_padded { &PADDING } else { &[] }),
        ..PingMessage::default()
    }
}

/// Pings one peer for as long as it is in the table.
pub(crate) async fn watch_peer(
    node: NodeId,
    peer: Arc<RpcPeer>,
    board: Arc<Board>,
    reports: Arc<Reports>,
    source: Arc<dyn PingSource>,
    config: Arc<RpcConfig>,
) {
    let mut watcher = Watcher {
        suspicions_checked: peer.mtu_suspicions(),
        node,
        peer,
        board,
        reports,
        source,
        config,
        last_answer: None,
        lost_padded_pings: 0,
    };
    loop {
        let begun = Instant::now();
        watcher.round().await;
        let next = timers::next_run(begun, watcher.config.ping_interval);
        tokio::select! {
            biased;
            () = watcher.peer.news() => {}
            () = sleep_until(next) => {}
        }
    }
}

struct Watcher {
    node: NodeId,
    peer: Arc<RpcPeer>,
    board: Arc<Board>,
    reports: Arc<Reports>,
    source: Arc<dyn PingSource>,
    config: Arc<RpcConfig>,
    /// None while the peer isn't alive.
    last_answer: Option<Instant>,
    /// The count of MTU suspicions when the last answered ping was sent.
    suspicions_checked: u64,
    /// The urgent connections in a row that a padded ping has blocked, while the bulk connection answered.
    lost_padded_pings: u32,
}

impl Watcher {
    /// One ping; a second one if the first says nothing about the peer yet, but only about its connection.
    async fn round(&mut self) {
        let (begun, bulk_before) = (Instant::now(), self.peer.bulk_received());
        let mut answer = self.ping(2).await;
        match &answer {
            Err(RpcError::Disconnected { .. }) => answer = self.ping(1).await,
            Err(RpcError::Timeout { phase, .. }) => {
                // One that is still being made isn't dead.
                if !phase.is_local()
                    && self.peer.last_reply(Class::Urgent) <= Some(begun)
                    && self.peer.bulk_received() != bulk_before
                {
                    tracing::info!(peer = %self.node, "only the bulk connection answers; reconnecting the urgent one");
                    self.peer.hang_up_urgent();
                    self.lost_padded_pings +=
                        u32::from(self.peer.mtu_suspicions() != self.suspicions_checked);
                }
                answer = self.ping(1).await;
            }
            _ => {}
        }
        match answer {
            Ok(()) => (self.last_answer, self.lost_padded_pings) = (Some(Instant::now()), 0),
            Err(error) => self.unanswered(&error),
        }
    }

    /// Waits for the answer for one `part`th of the time that is left.
    async fn ping(&mut self, part: u32) -> Result<(), RpcError> {
        let begun = Instant::now();
        let options = CallOptions::plain(Class::Urgent, self.time_left(begun) / part);
        let suspicions = self.peer.mtu_suspicions();
        let is_padded = suspicions != self.suspicions_checked;
        let payload = ping_payload(self.source.as_ref(), self.node, is_padded);
        let reply = self
            .peer
            .call(methods::PING, payload.into(), options)
            .await?;
        self.suspicions_checked = suspicions;
        let Ok(answer) = envelope::decode::<PingMessage>(reply) else {
            // It answers, whatever it means by it.
            return Ok(());
        };
        let micros = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.peer.stats().ping_us.set(micros);
        self.board.measured(self.node, begun.elapsed());
        if self.board.up(self.node, answer.incarnation) {
            tracing::info!(peer = %self.node, incarnation = answer.incarnation, "peer is alive");
        }
        if self.reports.read(self.node, &answer, &self.board) {
            // The node that it cannot reach may lose large packets, and this one would go on vouching for it.
            self.peer.suspect_mtu();
        }
        if let Some(hook) = self.source.hook() {
            hook.answered(self.node, answer.extra);
        }
        Ok(())
    }

    /// The latest reply to any call. None while the peer isn't alive.
    fn last_reply(&self) -> Option<Instant> {
        let replies = [Class::Urgent, Class::Bulk].map(|class| self.peer.last_reply(class));
        Some(
            replies
                .into_iter()
                .flatten()
                .fold(self.last_answer?, Instant::max),
        )
    }

    /// Until when the peer has to answer to be, or to become, alive. Never close to zero: it may be this node that was paused.
    fn time_left(&self, now: Instant) -> Duration {
        let since = self.last_reply().unwrap_or(now);
        (since + self.config.liveness_timeout)
            .saturating_duration_since(now)
            .max(self.config.liveness_timeout / 4)
    }

    fn unanswered(&mut self, error: &RpcError) {
        let over = match error {
            // The peer's own words: it lives.
            RpcError::Remote { .. } => return self.last_answer = Some(Instant::now()),
            // Small replies on the bulk connection say nothing about large messages.
            _ if self.lost_padded_pings >= 2 => true,
            // The ping may only be stuck in a long queue. Failing over from a busy node would make both busier.
            RpcError::Overloaded { .. } | RpcError::Timeout { .. } => self
                .last_reply()
                .is_none_or(|last| last.elapsed() >= self.config.liveness_timeout),
            _ => true,
        };
        if !over {
            let replied = self.last_reply();
            return self.board.note(self.node, |state| state.answered = replied);
        }
        self.last_answer = None;
        if self.board.down(self.node) {
            self.reports.clear(self.node, &self.board);
            self.peer.stats().deaths.one();
            // `Closed` is this node's own doing, and says nothing about the peer.
            if !matches!(error, RpcError::Closed { .. }) {
                tracing::warn!(peer = %self.node, %error, "peer is dead");
            }
            self.peer.hang_up();
        } else if self.peer.mtu_suspicions() != self.suspicions_checked {
            // The connection is newer than the death, so its hello has passed.
            let loses = match error {
                RpcError::Timeout { phase, .. } if *phase == Phase::Reply => true,
                RpcError::Unreachable { .. } => false,
                _ => return,
            };
            self.board
                .note(self.node, |state| state.loses_large_messages = loses);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);

    fn board_of_a() -> Board {
        let board = Board::default();
        board.add(A);
        board
    }

    #[test]
    fn a_late_ping_does_not_bring_a_removed_peer_back() {
        let (board, reports) = (
            board_of_a(),
            Reports::new(NodeId(2), Duration::from_secs(1)),
        );
        reports.add(A, &board);
        board.remove(A);
        reports.remove(A, &board);
        board.up(A, 7);
        reports.clear(A, &board);
        assert!(!board.is_alive(A));
        let mut answer = PingMessage::default();
        reports.write(NodeId(3), &mut answer, &board);
        assert!(answer.reaches_majority, "it is the only member");
    }

    #[tokio::test]
    async fn a_slow_subscriber_sees_death_and_return_as_two_events() {
        let board = board_of_a();
        let mut events = board.subscribe();
        board.up(A, 7);
        assert_eq!(
            events.recv().await,
            Some(PeerEvent::Up {
                node: A,
                new_process: false
            })
        );
        board.down(A);
        board.up(A, 7);
        board.down(A);
        board.up(A, 8);
        assert_eq!(events.recv().await, Some(PeerEvent::Down(A)));
        assert_eq!(
            events.recv().await,
            Some(PeerEvent::Up {
                node: A,
                new_process: true
            })
        );
        drop(board);
        assert_eq!(events.recv().await, None);
    }

    #[tokio::test]
    async fn a_new_process_shows_without_a_death() {
        let board = board_of_a();
        board.up(A, 7);
        let mut events = board.subscribe();
        board.up(A, 7);
        board.up(A, 8);
        assert_eq!(
            events.recv().await,
            Some(PeerEvent::Up {
                node: A,
                new_process: true
            })
        );
    }

    #[tokio::test]
    async fn a_removed_peer_goes_down() {
        let board = board_of_a();
        board.up(A, 7);
        let mut events = board.subscribe();
        board.remove(A);
        assert_eq!(events.recv().await, Some(PeerEvent::Down(A)));
    }

    #[test]
    fn a_peer_that_never_answered_has_no_events() {
        let board = board_of_a();
        assert!(!board.down(A));
        assert!(!board.is_alive(A));
        assert!(board.alive().is_empty());
    }
}
