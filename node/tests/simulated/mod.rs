//! The surroundings of whole nodes that run on one thread, under paused time. Several test targets include this module.

use async_trait::async_trait;
use imprint_raft::{
    consensus::seed_this_thread,
    seams::{BoxStream, Clock, Entropy, Listener, Net},
};
use kafka_protocol::{
    messages::{RequestHeader, ResponseHeader},
    protocol::{Decodable, Encodable, HeaderVersion, Request},
};
use parking_lot::Mutex;
use rand::{Rng, SeedableRng, rngs::StdRng};
use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::mpsc,
    time::{Instant, sleep},
};

const PATIENCE: Duration = Duration::from_secs(60);

/// Runs `test` on a thread of its own, since unoptimised futures need a large stack.
pub fn with_paused_time<T: Send>(test: impl AsyncFnOnce() -> T + Send) -> T {
    let run = || {
        seed_this_thread(Some(1));
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(test())
    };
    let thread = std::thread::Builder::new().stack_size(64 << 20);
    std::thread::scope(|scope| thread.spawn_scoped(scope, run).unwrap().join().unwrap())
}

/// The clock, the random numbers and the network.
#[derive(Debug)]
pub struct Outside {
    began: Instant,
    rng: Mutex<StdRng>,
    listeners: Mutex<BTreeMap<String, mpsc::UnboundedSender<BoxStream>>>,
}

impl Outside {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            began: Instant::now(),
            rng: Mutex::new(StdRng::seed_from_u64(1)),
            listeners: Mutex::default(),
        })
    }

    /// Asks the Kafka listener at port 41.
    pub async fn kafka<R: Request>(&self, version: i16, request: &R) -> R::Response {
        let header = RequestHeader::default().with_request_api_key(R::KEY);
        let (header, mut frame) = (header.with_request_api_version(version), Vec::new());
        let header_version = R::header_version(version);
        header.encode(&mut frame, header_version).unwrap();
        request.encode(&mut frame, version).unwrap();
        let mut socket = self.dial("127.0.0.1:41").await.unwrap();
        socket.write_u32(frame.len() as u32).await.unwrap();
        socket.write_all(&frame).await.unwrap();
        let mut frame = vec![0; socket.read_u32().await.unwrap() as usize];
        socket.read_exact(&mut frame).await.unwrap();
        let mut frame = bytes::Bytes::from(frame);
        ResponseHeader::decode(&mut frame, R::Response::header_version(version)).unwrap();
        R::Response::decode(&mut frame, version).unwrap()
    }
}

impl Clock for Outside {
    fn now_micros(&self) -> u64 {
        1_700_000_000_000_000 + self.began.elapsed().as_micros() as u64
    }
}

impl Entropy for Outside {
    fn fill(&self, bytes: &mut [u8]) {
        self.rng.lock().fill_bytes(bytes);
    }
}

#[async_trait]
impl Net for Outside {
    async fn dial(&self, addr: &str) -> io::Result<BoxStream> {
        let (near, far) = tokio::io::duplex(1 << 20);
        match self.listeners.lock().get(addr) {
            Some(listener) if listener.send(Box::new(far)).is_ok() => Ok(Box::new(near)),
            _ => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }

    async fn listen(&self, addr: &str) -> io::Result<Box<dyn Listener>> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.listeners.lock().insert(addr.to_owned(), sender);
        Ok(Box::new(Backlog(receiver, addr.parse().unwrap())))
    }
}

#[derive(Debug)]
struct Backlog(mpsc::UnboundedReceiver<BoxStream>, SocketAddr);

#[async_trait]
impl Listener for Backlog {
    async fn accept(&mut self) -> io::Result<(BoxStream, SocketAddr)> {
        match self.0.recv().await {
            Some(stream) => Ok((stream, self.1)),
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.1)
    }
}

pub async fn until<T, E: std::fmt::Debug>(
    what: &str,
    attempt: impl AsyncFn() -> Result<T, E>,
) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{what}: {error:?}"),
        }
        sleep(Duration::from_millis(50)).await;
    }
}
