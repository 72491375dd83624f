//! The server side of the internal RPC.
//!
//! Bounds: connections, connections per node, requests in flight per connection, and bytes over all of them, with a
//! budget of their own for the urgent connections, so that bulk data can't keep votes and heartbeats from being read.

mod budget;
mod conn;
mod outbox;
mod reply;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use imprint_proto::ids::NodeId;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use budget::Budgets;
pub use reply::Replier;

use super::config::RpcConfig;
use super::hello::{Hello, Refusal};
use super::notices::Notices;
use super::stats::RpcStats;
use super::table::PeerTable;
use crate::seams::{BoxStream, Listener};

/// Connections that are being turned away at a time; beyond, they are just closed.
const TURNED_AWAY_AT_ONCE: usize = 16;

/// Pause after a failed accept: it's out of file handles, say.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Which connection a request came on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnInfo {
    pub peer: NodeId,
    /// The volume that the peer's hello named.
    pub storage_id: [u8; 16],
    /// Never used twice within a process.
    pub conn_id: u64,
}

/// What a node does with its peers' requests.
pub trait Dispatcher: Send + Sync + 'static {
    /// The node's own rule about a peer that says hello, after the checks of [`super::hello::check`]. Gives this node's
    /// hello.
    fn hello(&self, theirs: &Hello) -> Result<Hello, Refusal>;

    /// Hears of a peer that [`super::hello::check`] has refused. Its certificate, if any, is that of the node that it names.
    fn refused(&self, _theirs: &Hello) {}

    /// Takes a request. Called in arrival order per connection, on the task that reads it: it must not block. Replies may
    /// be given in any order, from anywhere.
    fn dispatch(&self, conn: ConnInfo, method: u32, payload: Bytes, reply: Replier);
}

pub(crate) struct ServerShared {
    peers: Arc<PeerTable>,
    dispatcher: Arc<dyn Dispatcher>,
    budgets: Budgets,
    admitted: Mutex<BTreeMap<NodeId, Vec<Admitted>>>,
    /// Connections without a hello, oldest first.
    greetings: Mutex<VecDeque<Unknown>>,
    notices: Mutex<Notices>,
}

/// One connection without a hello.
struct Unknown {
    conn_id: u64,
    from: IpAddr,
    end: CancellationToken,
}

/// The oldest connection of the address that has most of them.
fn most_crowded(greetings: &VecDeque<Unknown>) -> Option<usize> {
    let mut counts = BTreeMap::new();
    for unknown in greetings {
        *counts.entry(unknown.from).or_insert(0_usize) += 1;
    }
    let most = counts.values().copied().max()?;
    greetings
        .iter()
        .position(|unknown| counts.get(&unknown.from) == Some(&most))
}

/// One connection of a peer.
struct Admitted {
    conn_id: u64,
    incarnation: u64,
    end: CancellationToken,
}

/// A connection's place in the list; leaves it when dropped.
struct Admission {
    server: Arc<ServerShared>,
    node: NodeId,
    conn_id: u64,
    end: CancellationToken,
}

impl Admission {
    async fn cancelled(&self) {
        self.end.cancelled().await;
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut admitted = self.server.admitted.lock();
        if let Some(list) = admitted.get_mut(&self.node) {
            list.retain(|other| other.conn_id != self.conn_id);
            if list.is_empty() {
                admitted.remove(&self.node);
            }
        }
    }
}

impl ServerShared {
    fn config(&self) -> &RpcConfig {
        self.peers.config()
    }

    fn stats(&self) -> &Arc<RpcStats> {
        self.peers.stats()
    }

    /// Puts a connection among those that haven't said hello; one of the address with most of them makes room if there are too
    /// many.
    fn greeting(self: &Arc<Self>, conn_id: u64, from: IpAddr) -> Greeting {
        let end = CancellationToken::new();
        let mut greetings = self.greetings.lock();
        greetings.push_back(Unknown {
            conn_id,
            from,
            end: end.clone(),
        });
        if greetings.len() > self.config().max_greeting_connections
            && let Some(pushed_out) = most_crowded(&greetings).and_then(|at| greetings.remove(at))
        {
            pushed_out.end.cancel();
            self.stats().server.pushed_out.one();
        }
        drop(greetings);
        Greeting {
            server: Arc::clone(self),
            conn_id,
            end,
        }
    }

    /// Puts a connection into the list. Those of an earlier process of the same node end, and the oldest one if there
    /// are too many: their other end is most likely gone.
    fn admit(self: &Arc<Self>, conn_id: u64, hello: &Hello) -> Admission {
        let end = CancellationToken::new();
        let mut admitted = self.admitted.lock();
        let list = admitted.entry(hello.node_id).or_default();
        for old in list
            .iter()
            .filter(|old| old.incarnation != hello.incarnation)
        {
            old.end.cancel();
        }
        list.retain(|old| old.incarnation == hello.incarnation);
        if list.len() >= self.config().max_connections_per_peer {
            list.remove(0).end.cancel();
        }
        list.push(Admitted {
            conn_id,
            incarnation: hello.incarnation,
            end: end.clone(),
        });
        drop(admitted);
        Admission {
            server: Arc::clone(self),
            node: hello.node_id,
            conn_id,
            end,
        }
    }

    /// Whoever it is comes back every second or two for as long as he's refused.
    fn stranger(&self, from: SocketAddr, error: &dyn fmt::Display) {
        self.stats().server.strangers.one();
        let error = error.to_string();
        let due = self.notices.lock().due(&format!("{}: {error}", from.ip()));
        if let Some(unwritten) = due {
            tracing::warn!(%from, error, unwritten, "no hello with this connection");
        }
    }

    fn accept_failed(&self, error: &dyn fmt::Display) {
        let due = self.notices.lock().due(&format!("accept: {error}"));
        if let Some(unwritten) = due {
            tracing::warn!(%error, unwritten, "can't accept a connection");
        }
    }
}

/// A connection's place among those that haven't said hello; leaves it when dropped.
struct Greeting {
    server: Arc<ServerShared>,
    conn_id: u64,
    end: CancellationToken,
}

impl Greeting {
    async fn cancelled(&self) {
        self.end.cancelled().await;
    }
}

impl Drop for Greeting {
    fn drop(&mut self) {
        let mut greetings = self.server.greetings.lock();
        greetings.retain(|unknown| unknown.conn_id != self.conn_id);
    }
}

/// Counts an open connection.
struct Open(Arc<RpcStats>);

impl Open {
    fn new(stats: &Arc<RpcStats>) -> Self {
        stats.server.accepted.one();
        stats.server.connections.up(1);
        Open(Arc::clone(stats))
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.server.connections.down(1);
    }
}

/// Accepts connections until it's dropped.
#[derive(Debug)]
pub struct RpcServer {
    local_addr: Option<SocketAddr>,
    accept: AbortOnDropHandle<()>,
}

impl RpcServer {
    /// Serves on `listener`, with the settings, the counters and the hello of `peers`. Needs a runtime. Dropping the
    /// server ends all its connections.
    pub fn serve(
        listener: Box<dyn Listener>,
        dispatcher: Arc<dyn Dispatcher>,
        peers: Arc<PeerTable>,
    ) -> RpcServer {
        let local_addr = listener.local_addr().ok();
        let config = peers.config();
        let shared = Arc::new(ServerShared {
            budgets: Budgets::new(config),
            admitted: Mutex::default(),
            greetings: Mutex::default(),
            notices: Mutex::new(Notices::new(1)),
            dispatcher,
            peers,
        });
        let accept = tokio::spawn(accept(shared, listener));
        RpcServer {
            local_addr,
            accept: AbortOnDropHandle::new(accept),
        }
    }

    /// Where it listens.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.local_addr
    }

    /// As dropping the server, but also waits until its address is free.
    pub async fn close(self) {
        self.accept.abort();
        // The task ends only by being cancelled.
        let _ = self.accept.await;
    }
}

async fn accept(server: Arc<ServerShared>, mut listener: Box<dyn Listener>) {
    let mut open = JoinSet::new();
    let mut turned_away = JoinSet::new();
    let mut next_conn_id = 1;
    loop {
        let accepted = tokio::select! {
            biased;
            Some(_) = open.join_next(), if !open.is_empty() => continue,
            Some(_) = turned_away.join_next(), if !turned_away.is_empty() => continue,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                server.accept_failed(&error);
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if open.len() >= server.config().max_connections {
            over_limit(&server, &mut turned_away, from, stream);
            continue;
        }
        let counted = Open::new(server.stats());
        let serve = conn::serve(Arc::clone(&server), next_conn_id, from, stream);
        open.spawn(async move {
            serve.await;
            drop(counted);
        });
        next_conn_id += 1;
    }
}

fn over_limit(
    server: &Arc<ServerShared>,
    turned_away: &mut JoinSet<()>,
    from: SocketAddr,
    stream: BoxStream,
) {
    server.stats().server.over_limit.one();
    if turned_away.len() < TURNED_AWAY_AT_ONCE {
        turned_away.spawn(conn::turn_away(Arc::clone(server), from, stream));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_crowds_the_door_makes_room_and_not_who_came_first() {
        let unknown = |(conn_id, last): (u64, u8)| Unknown {
            conn_id,
            from: IpAddr::from([10, 0, 0, last]),
            end: CancellationToken::new(),
        };
        let greetings: VecDeque<Unknown> = (1..).zip([7, 9, 9, 8, 9]).map(unknown).collect();
        assert_eq!(most_crowded(&greetings), Some(1));
        let all_alike: VecDeque<Unknown> = (1..).zip([7, 9]).map(unknown).collect();
        assert_eq!(most_crowded(&all_alike), Some(0));
        assert_eq!(most_crowded(&VecDeque::new()), None);
    }
}
