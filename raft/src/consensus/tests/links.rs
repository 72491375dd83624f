//! Clusters under paused time, on in-memory links with delay, limited bandwidth and faults. A node's port is its id.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::super::{Group, GroupsConfig, seed_this_thread};
use super::cluster::{TestCluster, batch, io_on};
use crate::disk::{Io, SimDisk};
use crate::seams::{BoxStream, Listener, Net};

pub(super) type Replicas = BTreeMap<u64, Arc<Group>>;

pub(super) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The defaults of `imprint serve`.
pub(super) fn timing() -> GroupsConfig {
    GroupsConfig {
        heartbeat_interval: ms(100),
        election_timeout_min: ms(500),
        election_timeout_max: ms(1000),
        ..GroupsConfig::default()
    }
}

/// Writes once, within a client's default deadline.
pub(super) async fn write(group: &Group) {
    let proposed = group.propose(batch(group.id(), b"m"), None, Instant::now() + ms(5000));
    proposed.await.expect("the write succeeds");
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Connections close and dials are refused, as after a crash.
    Refuse,
    /// Nothing arrives, as during a pause or a partition.
    Freeze,
}

#[derive(Debug)]
pub(super) struct Links {
    round_trip: Duration,
    megabits: u64,
    listeners: Mutex<BTreeMap<u64, mpsc::UnboundedSender<BoxStream>>>,
    /// By sender and receiver: when the link has sent all that it was given.
    busy_until: Mutex<BTreeMap<(u64, u64), Instant>>,
    /// By dialler and listener.
    faults: watch::Sender<BTreeMap<(u64, u64), Fault>>,
}

impl Links {
    pub(super) fn new(round_trip: Duration, megabits: u64) -> Arc<Self> {
        Arc::new(Links {
            round_trip,
            megabits,
            listeners: Mutex::default(),
            busy_until: Mutex::default(),
            faults: watch::Sender::default(),
        })
    }

    pub(super) async fn cluster(self: &Arc<Self>, nodes: u64, config: GroupsConfig) -> TestCluster {
        self.cluster_on(nodes, config, |_| io_on(&SimDisk::new()))
            .await
    }

    pub(super) async fn cluster_on(
        self: &Arc<Self>,
        nodes: u64,
        config: GroupsConfig,
        io: impl Fn(u64) -> Io,
    ) -> TestCluster {
        seed_this_thread(Some(1));
        TestCluster::start_over(nodes, config, io, |id| Arc::new(Host(id, Arc::clone(self)))).await
    }

    /// Breaks the connections that `from` makes to `to`.
    pub(super) fn block(&self, from: u64, to: u64, fault: Fault) {
        self.faults
            .send_modify(|faults| faults.extend([((from, to), fault)]));
    }

    pub(super) fn cut(&self, node: u64, others: &[u64], fault: Fault) {
        for other in others {
            self.block(node, *other, fault);
            self.block(*other, node, fault);
        }
    }

    pub(super) fn heal(&self) {
        self.faults.send_modify(BTreeMap::clear);
    }

    async fn until(&self, pair: (u64, u64), fault: Option<Fault>) {
        let mut faults = self.faults.subscribe();
        drop(
            faults
                .wait_for(|faults| faults.get(&pair).copied() == fault)
                .await,
        );
    }

    /// One direction of the connection `pair`.
    async fn carry(
        &self,
        pair: (u64, u64),
        way: (u64, u64),
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) {
        let (wire, mut arriving) = mpsc::unbounded_channel();
        let send = async move {
            let mut chunk = vec![0; 64 << 10];
            while let Ok(bytes @ 1..) = from.read(&mut chunk).await {
                let sent = {
                    let mut all = self.busy_until.lock();
                    let busy = all.entry(way).or_insert_with(Instant::now);
                    *busy = Instant::now().max(*busy)
                        + Duration::from_micros(bytes as u64 * 8 / self.megabits);
                    *busy
                };
                let _ = wire.send((sent + self.round_trip / 2, chunk[..bytes].to_vec()));
                sleep_until(sent).await;
            }
        };
        let deliver = async {
            while let Some((at, chunk)) = arriving.recv().await {
                sleep_until(at).await;
                self.until(pair, None).await;
                let _ = to.write_all(&chunk).await;
            }
            self.until(pair, None).await;
        };
        tokio::join!(send, deliver);
    }
}

#[derive(Debug)]
struct Host(u64, Arc<Links>);

#[async_trait]
impl Net for Host {
    async fn dial(&self, addr: &str) -> io::Result<BoxStream> {
        let to = u64::from(addr.parse::<SocketAddr>().expect("an address").port());
        let (pair, links) = ((self.0, to), Arc::clone(&self.1));
        sleep(links.round_trip).await;
        let ((dialler, near), (far, accepted)) = (duplex(256 << 10), duplex(256 << 10));
        let refused = links.faults.borrow().get(&pair) == Some(&Fault::Refuse);
        if refused
            || links.listeners.lock()[&to]
                .send(Box::new(accepted))
                .is_err()
        {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        tokio::spawn(async move {
            let (near, far) = (split(near), split(far));
            tokio::select! {
                biased;
                () = links.until(pair, Some(Fault::Refuse)) => {}
                () = links.carry(pair, pair, near.0, far.1) => {}
                () = links.carry(pair, (pair.1, pair.0), far.0, near.1) => {}
            }
        });
        Ok(Box::new(dialler))
    }

    async fn listen(&self, _addr: &str) -> io::Result<Box<dyn Listener>> {
        let (sender, backlog) = mpsc::unbounded_channel();
        self.1.listeners.lock().insert(self.0, sender);
        Ok(Box::new(Port(
            ([127, 0, 0, 1], self.0 as u16).into(),
            backlog,
        )))
    }
}

#[derive(Debug)]
struct Port(SocketAddr, mpsc::UnboundedReceiver<BoxStream>);

#[async_trait]
impl Listener for Port {
    async fn accept(&mut self) -> io::Result<(BoxStream, SocketAddr)> {
        let stream = self.1.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;
        Ok((stream, self.0))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }
}
