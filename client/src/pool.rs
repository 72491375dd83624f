//! One HTTP/2 connection per server address, opened when first needed and again when it broke.
//!
//! The pool knows nothing of topics or leaders; `routes` decides which address a call goes to.

use crate::activity::Activity;
use crate::coalesce::Coalesced;
use crate::dial::Dial;
use crate::handshake::AfterHandshake;
use crate::options::ClientOptions;
use crate::security::Credentials;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response, header::AUTHORIZATION};
use tonic::transport::{Endpoint, Uri};

/// Bytes a server may have in flight to us per stream before it waits for credit: two of the largest
/// default poll replies, so that a prefetched reply never stalls on the window.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// The same for all streams of a connection together.
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
/// Largest HTTP/2 frame accepted: fewer, larger frames cost less per byte.
const MAX_FRAME_BYTES: u32 = 1 << 20;
/// Connections kept. Addresses come from the caller and from the cluster's hints; a cluster that
/// keeps changing addresses must not grow this without end.
const MAX_CHANNELS: usize = 256;

/// A connection that adds the client's credentials to each call.
#[derive(Debug, Clone)]
pub struct Channel {
    inner: tonic::transport::Channel,
    credentials: Option<Credentials>,
}

impl tower::Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = tonic::transport::channel::ResponseFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(credentials) = &self.credentials {
            request
                .headers_mut()
                .insert(AUTHORIZATION, credentials.header());
        }
        self.inner.call(request)
    }
}

/// Connections by address.
#[derive(Debug)]
pub(crate) struct Pool {
    dial: Arc<dyn Dial>,
    options: ClientOptions,
    credentials: Option<Credentials>,
    channels: Mutex<HashMap<Arc<str>, Entry>>,
    connections: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct Entry {
    channel: Option<Channel>,
    /// Outlives the channel: calls may still run on a connection that the pool has forgotten.
    activity: Arc<Activity>,
}

impl Pool {
    pub fn new(
        dial: Arc<dyn Dial>,
        options: ClientOptions,
        credentials: Option<Credentials>,
    ) -> Pool {
        Pool {
            dial,
            options,
            credentials,
            channels: Mutex::new(HashMap::new()),
            connections: Arc::default(),
        }
    }

    /// How many connections have been established so far.
    pub fn connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    /// The connection to `address`. It is made by the first call that uses it.
    pub fn channel(&self, address: &Arc<str>) -> Result<Channel, tonic::transport::Error> {
        let mut channels = self.channels.lock();
        if channels.len() >= MAX_CHANNELS && !channels.contains_key(address) {
            channels.clear();
        }
        let entry = channels.entry(Arc::clone(address)).or_default();
        if let Some(channel) = &entry.channel {
            return Ok(channel.clone());
        }
        let channel = self.open(address, Arc::clone(&entry.activity))?;
        Ok(entry.channel.insert(channel).clone())
    }

    /// What has arrived from `address`.
    pub fn activity(&self, address: &str) -> Option<Arc<Activity>> {
        Some(Arc::clone(&self.channels.lock().get(address)?.activity))
    }

    /// Forgets the connection to `address`, so that the next call dials again.
    pub fn forget(&self, address: &str) {
        if let Some(entry) = self.channels.lock().get_mut(address) {
            entry.channel = None;
        }
    }

    /// A connection that the pool does not keep.
    pub fn open(
        &self,
        address: &Arc<str>,
        activity: Arc<Activity>,
    ) -> Result<Channel, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .user_agent(concat!("imprint-client/", env!("CARGO_PKG_VERSION")))?
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(MAX_FRAME_BYTES)
            .http2_keep_alive_interval(self.options.keepalive_interval)
            .keep_alive_timeout(self.options.keepalive_timeout);
        let (dial, address) = (Arc::clone(&self.dial), Arc::clone(address));
        let connections = Arc::clone(&self.connections);
        let connector = tower::service_fn(move |_: Uri| {
            let dialling = dial.dial(&address);
            let (activity, connections) = (Arc::clone(&activity), Arc::clone(&connections));
            async move {
                dialling.await.map(|stream| {
                    connections.fetch_add(1, Ordering::Relaxed);
                    let stream = AfterHandshake::new(activity.observe(stream));
                    TokioIo::new(Coalesced::new(stream))
                })
            }
        });
        Ok(Channel {
            inner: endpoint.connect_with_connector_lazy(connector),
            credentials: self.credentials.clone(),
        })
    }
}
