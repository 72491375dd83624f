//! The links between nodes: TCP proxies that can be cut, delayed, limited in bandwidth and made to lose packets.
//!
//! Every node is known to the others by its proxy's address. A proxy learns who dials from the hello
//! that opens each connection, so a link is a pair of nodes and can be cut alone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Bytes up to and with the node id in a dialler's first frame: frame header, two envelope headers, an
/// optional cluster id of 16 bytes, the id.
const HELLO_PREFIX: usize = 26 + 6 + 6 + 1 + 16 + 8;

/// The connections of a link take turns in pieces of at most this size.
const CHUNK_BYTES: usize = 32 << 10;
/// Pieces in flight per connection and direction, like a TCP window.
const WINDOW_CHUNKS: usize = 256;
/// How much a link queues ahead, so that a late timer costs no bandwidth.
const QUEUE: Duration = Duration::from_millis(10);

/// The largest packet that Ethernet carries.
pub const MTU: usize = 1500;

/// From one node to another.
type Way = (u64, u64);

/// All links of a cluster.
pub struct Links {
    proxies: BTreeMap<u64, Proxy>,
    network: Arc<Network>,
}

struct Proxy {
    address: String,
    node_port: u16,
    _accept: JoinSet<()>,
}

#[derive(Default)]
struct Network {
    /// Diallers that cannot reach a node.
    cut: watch::Sender<BTreeSet<Way>>,
    losses: watch::Sender<Losses>,
    shape: Mutex<Shape>,
}

/// What never arrives. As with TCP, the connection stays open and all that follows on it waits.
#[derive(Default)]
struct Losses {
    /// The most bytes that pass at once.
    packet_limits: BTreeMap<Way, usize>,
    /// By dialler and listener: the connections from before this time hang.
    hung_before: BTreeMap<Way, Instant>,
}

/// A connection's dialler and listener, and when it was made.
type Origin = (Way, Instant);

impl Losses {
    fn passes(&self, way: Way, (dialled, at): Origin, bytes: usize) -> bool {
        self.packet_limits
            .get(&way)
            .is_none_or(|limit| bytes <= *limit)
            && self.hung_before.get(&dialled).is_none_or(|hung| at > *hung)
    }
}

#[derive(Default)]
struct Shape {
    round_trip: Duration,
    megabits: Option<u64>,
    /// When each direction of a link has sent all that it was given.
    busy_until: BTreeMap<Way, Instant>,
}

impl Links {
    /// Opens a proxy for each node, given its real port.
    pub async fn open(targets: BTreeMap<u64, u16>) -> Links {
        let mut links = Links {
            proxies: BTreeMap::new(),
            network: Arc::default(),
        };
        for (node, port) in targets {
            links.listen(node, port).await;
        }
        links
    }

    async fn listen(&mut self, node: u64, node_port: u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let mut accept = JoinSet::new();
        accept.spawn(Arc::clone(&self.network).accept(listener, node, node_port));
        self.proxies.insert(
            node,
            Proxy {
                address,
                node_port,
                _accept: accept,
            },
        );
    }

    /// Gives `node` a new address and closes the old one.
    pub async fn relocate(&mut self, node: u64) {
        self.listen(node, self.proxies[&node].node_port).await;
    }

    /// Where the other nodes reach `node`.
    pub fn address(&self, node: u64) -> String {
        self.proxies[&node].address.clone()
    }

    /// Delays all links, open connections included, by half of `round_trip` each way.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.network.shape().round_trip = round_trip;
    }

    /// Limits each direction of each link to this many Mbit/s, shared by its connections.
    pub fn set_bandwidth(&self, megabits: Option<u64>) {
        assert_ne!(megabits, Some(0), "cut the link instead");
        self.network.shape().megabits = megabits;
    }

    /// Cuts the connections that `from` makes to `to`, as a firewall would.
    pub fn block(&self, from: u64, to: u64) {
        self.network.cut.send_modify(|cut| cut.extend([(from, to)]));
    }

    /// Cuts the link between two nodes, in both directions.
    pub fn cut(&self, a: u64, b: u64) {
        self.block(a, b);
        self.block(b, a);
    }

    /// Cuts `node` off from all others.
    pub fn isolate(&self, node: u64) {
        let others = self.proxies.keys().filter(|other| **other != node);
        others.for_each(|other| self.cut(node, *other));
    }

    /// Holds back what `from` sends to `to` in pieces of more than `bytes`, as a wrong MTU would.
    pub fn limit_packets(&self, from: u64, to: u64, bytes: usize) {
        let limit = |losses: &mut Losses| losses.packet_limits.extend([((from, to), bytes)]);
        self.network.losses.send_modify(limit);
    }

    /// Silences the connections that `from` has made to `to`. New ones work.
    pub fn hang_connections(&self, from: u64, to: u64) {
        let hang = |losses: &mut Losses| losses.hung_before.extend([((from, to), Instant::now())]);
        self.network.losses.send_modify(hang);
    }

    /// Ends all cuts and losses. Delay and bandwidth stay.
    pub fn heal(&self) {
        self.network.losses.send_replace(Losses::default());
        self.network.cut.send_modify(BTreeSet::clear);
    }
}

/// One link to a server that is not a node, shared by all connections to it.
pub struct Uplink(Links);

impl Uplink {
    /// No node has this id.
    const SERVER: u64 = 0;

    pub async fn open(port: u16) -> Self {
        Self(Links::open([(Self::SERVER, port)].into()).await)
    }

    pub fn address(&self) -> String {
        self.0.address(Self::SERVER)
    }

    pub fn shape(&self, round_trip: Duration, megabits: u64) {
        self.0.set_round_trip(round_trip);
        self.0.set_bandwidth(Some(megabits));
    }
}

impl Network {
    fn shape(&self) -> MutexGuard<'_, Shape> {
        self.shape.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, node: u64, port: u16) {
        let mut open = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            // A connection that breaks is the nodes' business.
            let network = Arc::clone(&self);
            open.spawn(async move { drop(network.connect(stream, node, port).await) });
            while open.try_join_next().is_some() {}
        }
    }

    async fn connect(&self, mut dialler: TcpStream, node: u64, port: u16) -> io::Result<()> {
        let mut hello = [0; HELLO_PREFIX];
        dialler.read_exact(&mut hello).await?;
        let from = if node == Uplink::SERVER {
            1
        } else {
            node_id(&hello)
        };
        let carry = async {
            // What the TCP handshake would have taken.
            let connected = Instant::now() + self.shape().round_trip;
            wait_until(connected).await;
            let mut target = TcpStream::connect(("127.0.0.1", port)).await?;
            dialler.set_nodelay(true)?;
            target.set_nodelay(true)?;
            let (near, far) = (dialler.split(), target.split());
            let origin = ((from, node), Instant::now());
            let requests = self.carry((from, node), origin, hello.as_slice().chain(near.0), far.1);
            let replies = self.carry((node, from), origin, far.0, near.1);
            tokio::try_join!(requests, replies).map(drop)
        };
        let mut cut = self.cut.subscribe();
        let is_cut = async { drop(cut.wait_for(|cut| cut.contains(&(from, node))).await) };
        tokio::select! {
            biased;
            () = is_cut => Ok(()),
            result = carry => result,
        }
    }

    /// One direction of a connection.
    async fn carry(
        &self,
        way: Way,
        origin: Origin,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (wire, mut arriving) = mpsc::channel(WINDOW_CHUNKS);
        let send = async move {
            let mut chunk = vec![0; CHUNK_BYTES];
            while let bytes @ 1.. = from.read(&mut chunk).await? {
                let (sent, arrives) = self.shape().transmit(way, bytes);
                wire.send((arrives, chunk[..bytes].to_vec()))
                    .await
                    .map_err(io::Error::other)?;
                wait_until(sent - QUEUE).await;
            }
            io::Result::Ok(())
        };
        let deliver = async {
            let mut losses = self.losses.subscribe();
            while let Some((arrives, chunk)) = arriving.recv().await {
                wait_until(arrives).await;
                let passes = |losses: &Losses| losses.passes(way, origin, chunk.len());
                losses.wait_for(passes).await.map_err(io::Error::other)?;
                to.write_all(&chunk).await?;
            }
            to.shutdown().await
        };
        tokio::try_join!(send, deliver).map(drop)
    }
}

impl Shape {
    /// When `bytes` more will have left the sender, and when they arrive.
    fn transmit(&mut self, way: Way, bytes: usize) -> (Instant, Instant) {
        let nanos = self.megabits.map_or(0, |rate| bytes as u64 * 8000 / rate);
        let busy = self.busy_until.entry(way).or_insert_with(Instant::now);
        *busy = Instant::now().max(*busy) + Duration::from_nanos(nanos);
        (*busy, *busy + self.round_trip / 2)
    }
}

/// A timer would round no delay up to a millisecond.
async fn wait_until(at: Instant) {
    if at > Instant::now() {
        sleep_until(at).await;
    }
}

fn node_id(hello: &[u8; HELLO_PREFIX]) -> u64 {
    let at = if hello[38] == 0 { 39 } else { 55 };
    let mut id = [0; 8];
    id.copy_from_slice(&hello[at..at + 8]);
    u64::from_le_bytes(id)
}
