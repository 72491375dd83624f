//! Nodes on a network and disks in memory. With tokio's clock paused, only the injected delays take time.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use imprint_client::{Client, ClientOptions, Dial};
use imprint_node_base::config::{NodeConfig, Settings};
use imprint_node_server::{
    dev,
    node::{Node, RunningNode, Seams},
};
use imprint_raft::{
    disk::{Io, Offload, SimDisk},
    meta::MemMeta,
    seams::{BoxStream, Listener, Net, SystemClock, SystemEntropy},
};
use kafka_protocol::{
    messages::{RequestHeader, ResponseHeader},
    protocol::{Decodable, Encodable, HeaderVersion, Request},
};
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split},
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};

const PIPE_BYTES: usize = 1 << 20;
const KAFKA_PORTS: u16 = 9090;

/// Clones share their state. Clients connect without a delay.
#[derive(Debug, Clone, Default)]
pub struct World {
    listeners: Arc<Mutex<BTreeMap<u16, mpsc::UnboundedSender<DuplexStream>>>>,
    /// Between nodes.
    pub round_trip: Arc<Mutex<Duration>>,
    /// Before each disk job.
    pub disk_delay: Arc<Mutex<Duration>>,
}

impl World {
    /// A node for each disk.
    pub async fn start(&self, disks: &[SimDisk]) -> (Vec<RunningNode>, Client) {
        let ports = dev::ports(disks.len() as u16, false).unwrap();
        let mut nodes = Vec::new();
        for (config, disk) in dev::configs("/data".as_ref(), &ports).iter().zip(disks) {
            let kafka = format!("127.0.0.1:{}", KAFKA_PORTS + config.node_id.0 as u16);
            let settings = Settings::from_pairs(&[("kafka.listeners", kafka.as_str())]).unwrap();
            let (disk, offload) = (Arc::new(disk.clone()), Arc::new(self.clone()));
            let seams = Seams {
                io: Io::new(disk, offload, Arc::new(SystemClock)),
                net: Arc::new(self.clone()),
                entropy: Arc::new(SystemEntropy),
                open_meta: |_| Ok(Arc::new(MemMeta::default())),
            };
            let node = Node::start(
                NodeConfig {
                    settings,
                    ..config.clone()
                },
                seams,
            )
            .await;
            nodes.push(node.unwrap());
        }
        join_all(nodes.iter().map(crate::nodes::wait_ready)).await;
        let servers = Vec::from_iter(ports.iter().map(|it| format!("127.0.0.1:{}", it.client)));
        let dial = Arc::new(self.clone());
        let client = Client::connect_with(&servers, ClientOptions::default(), dial);
        (nodes, client.unwrap())
    }

    pub fn kafka(&self, node: i32) -> Wire {
        Wire(self.connect(KAFKA_PORTS + node as u16).unwrap())
    }

    fn connect(&self, port: u16) -> io::Result<DuplexStream> {
        let (near, far) = duplex(PIPE_BYTES);
        let listeners = self.listeners.lock().unwrap();
        match listeners.get(&port).map(|listener| listener.send(far)) {
            Some(Ok(())) => Ok(near),
            _ => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }

    async fn carry(self, mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>) {
        let (sent, mut under_way) = mpsc::unbounded_channel();
        let send = async move {
            let mut piece = vec![0; 64 << 10];
            while let Ok(length @ 1..) = from.read(&mut piece).await {
                let arrival = Instant::now() + *self.round_trip.lock().unwrap() / 2;
                _ = sent.send((arrival, piece[..length].to_vec()));
            }
        };
        let receive = async move {
            while let Some((arrival, piece)) = under_way.recv().await {
                sleep_until(arrival).await;
                _ = to.write_all(&piece).await;
            }
            _ = to.shutdown().await;
        };
        tokio::join!(send, receive);
    }
}

fn port_of(address: &str) -> u16 {
    address.parse::<SocketAddr>().unwrap().port()
}

#[async_trait]
impl Net for World {
    async fn dial(&self, address: &str) -> io::Result<BoxStream> {
        let (near, middle) = duplex(PIPE_BYTES);
        let (middle, far) = (split(middle), split(self.connect(port_of(address))?));
        tokio::spawn(self.clone().carry(middle.0, far.1));
        tokio::spawn(self.clone().carry(far.0, middle.1));
        Ok(Box::new(near))
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        let (listener, backlog) = mpsc::unbounded_channel();
        let address: SocketAddr = address.parse().unwrap();
        let mut listeners = self.listeners.lock().unwrap();
        listeners.insert(address.port(), listener);
        Ok(Box::new(Backlog(address, backlog)))
    }
}

impl Dial for World {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<imprint_client::BoxStream>> {
        let stream = self.connect(port_of(address));
        Box::pin(async { Ok(Box::new(stream?) as imprint_client::BoxStream) })
    }
}

impl Offload for World {
    /// The paused clock stands still while a blocking thread works.
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        let delay = *self.disk_delay.lock().unwrap();
        tokio::spawn(async move {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            tokio::task::spawn_blocking(job).await
        });
    }
}

#[derive(Debug)]
struct Backlog(SocketAddr, mpsc::UnboundedReceiver<DuplexStream>);

#[async_trait]
impl Listener for Backlog {
    async fn accept(&mut self) -> io::Result<(BoxStream, SocketAddr)> {
        let stream = self.1.recv().await.ok_or(io::ErrorKind::NotConnected)?;
        Ok((Box::new(stream), self.0))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }
}

/// A Kafka connection.
pub struct Wire(DuplexStream);

impl Wire {
    pub async fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version);
        let mut frame = Vec::new();
        let header_version = R::header_version(version);
        header.encode(&mut frame, header_version).unwrap();
        request.encode(&mut frame, version).unwrap();
        self.0.write_u32(frame.len() as u32).await.unwrap();
        self.0.write_all(&frame).await.unwrap();
        let mut frame = vec![0; self.0.read_u32().await.unwrap() as usize];
        self.0.read_exact(&mut frame).await.unwrap();
        let mut frame = Bytes::from(frame);
        ResponseHeader::decode(&mut frame, R::Response::header_version(version)).unwrap();
        R::Response::decode(&mut frame, version).unwrap()
    }
}
