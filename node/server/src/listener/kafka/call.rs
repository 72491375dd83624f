//! What a handler knows beside its request, and the rights checks through which it gets a topic, a consumer group or a
//! transactional id. Partitions come from [`super::partitions::Named::find`], and [`Core::call`] checks for itself.

use super::{Server, registered_name, sasl::Sasl};
use crate::{
    access::{Principal, Resource, Right},
    clients::Event,
    config::HostPort,
    controller::TopicRecord,
    failure::Failure,
    listener::accept::Accepted,
    request::{CallContext, Caller},
};
use imprint_node_core::{Core, coordinator::Coordinator, transactions::Transactions};
use imprint_proto::ids::NodeId;
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;

pub(crate) struct Connection {
    /// Higher for a later connection to this node.
    pub id: u64,
    pub listener: Arc<str>,
    pub peer: SocketAddr,
    pub caller: Mutex<Caller>,
    /// As it was before any login.
    client: Principal,
    pub(super) sasl: Mutex<Sasl>,
    is_librdkafka: AtomicBool,
    pub(super) server: Arc<Server>,
    advertised: HostPort,
    /// No further request is read.
    pub(super) closing: CancellationToken,
    /// No further response is written. `imprint client disconnect` cancels it too, since the socket is not always being read.
    pub(super) aborted: CancellationToken,
}

impl Connection {
    pub(super) fn new(
        server: &Arc<Server>,
        stream: &Accepted,
        advertised: &HostPort,
        stopping: &CancellationToken,
    ) -> Arc<Self> {
        let caller = stream.connect_info();
        let client = caller.principal();
        let cut = client.connection().map(|it| it.cut_token());
        Arc::new(Self {
            id: server.next_connection.fetch_add(1, Ordering::Relaxed),
            listener: Arc::clone(&caller.listener),
            peer: stream.from,
            caller: Mutex::new(caller),
            client,
            sasl: Mutex::default(),
            is_librdkafka: AtomicBool::new(false),
            server: Arc::clone(server),
            advertised: advertised.clone(),
            closing: stopping.child_token(),
            aborted: cut.unwrap_or_default(),
        })
    }

    /// Counts an event for the connection's client.
    pub(super) fn note(&self, event: Event<'_>) {
        self.client.note(event);
    }

    /// Takes the client's `name/version`. Bindings of librdkafka replace its name, and most add it to their version.
    pub(super) fn note_software(&self, software: &str) {
        let is_librdkafka = software.contains("rdkafka") || software.starts_with("confluent-kafka");
        self.is_librdkafka.store(is_librdkafka, Ordering::Relaxed);
        self.note(Event::Software(software));
    }

    pub(super) fn is_librdkafka(&self) -> bool {
        self.is_librdkafka.load(Ordering::Relaxed)
    }
}

#[derive(Clone)]
pub(crate) struct Call {
    pub core: Arc<Core>,
    pub version: i16,
    pub client_id: StrBytes,
    pub connection: Arc<Connection>,
}

impl Call {
    /// A context with the default deadline.
    pub fn context(&self) -> CallContext {
        self.context_for(self.core.limits().default_deadline)
    }

    pub fn context_for(&self, timeout: Duration) -> CallContext {
        CallContext {
            is_kafka: true,
            ..self.connection.caller.lock().context(timeout)
        }
    }

    /// The topic, if it exists.
    pub fn topic(&self, right: Right, name: &str) -> Result<Option<Arc<TopicRecord>>, Failure> {
        self.require(right, Resource::Topic(name))?;
        Ok(self.core.controller().topics.get(name).cloned())
    }

    /// The coordinator, for requests about this consumer group.
    pub fn group(&self, right: Right, name: &str) -> Result<&Coordinator, Failure> {
        self.require(right, Resource::Group(name))?;
        Ok(&self.core.coordinator)
    }

    /// The coordinator, for requests about this transactional id.
    pub fn transactions(&self, right: Right, id: &str) -> Result<&Transactions, Failure> {
        self.require(right, Resource::TransactionalId(id))?;
        Ok(&self.core.transactions)
    }

    /// The coordinators, for an operator's requests about any producer.
    pub fn any_transactions(&self) -> Result<&Transactions, Failure> {
        if !self.may(Right::Alter, Resource::Cluster) {
            self.require(Right::ClusterAction, Resource::Cluster)?;
        }
        Ok(&self.core.transactions)
    }

    pub fn require(&self, right: Right, resource: Resource<'_>) -> Result<(), Failure> {
        self.core.authorize(&self.context(), right, resource)
    }

    /// As [`Call::require`], but a denial is not logged.
    pub fn may(&self, right: Right, resource: Resource<'_>) -> bool {
        self.core.may(&self.context(), right, resource)
    }

    /// Whether a list may show the resource.
    pub fn sees(&self, resource: Resource<'_>) -> bool {
        self.may(Right::Describe, resource)
    }

    /// A response's field of authorized operations, which has a bit for each operation's code.
    pub fn operations(&self, asked: bool, resource: Resource<'_>) -> i32 {
        match resource {
            _ if !asked => i32::MIN,
            Resource::Cluster if !self.sees(resource) => 0,
            _ => self
                .core
                .node
                .access
                .operations(&self.context(), resource)
                .map(|right| 1 << right as i32)
                .sum(),
        }
    }

    /// Host and port of a node, on the listener that the client came in on.
    pub fn broker(&self, node: NodeId) -> Option<(StrBytes, i32)> {
        let address = if node == self.core.node_id() {
            self.connection.advertised.clone()
        } else {
            let (state, name) = (
                self.core.controller(),
                registered_name(&self.connection.listener),
            );
            state
                .nodes
                .get(&node)?
                .listeners
                .get(&name)?
                .parse::<HostPort>()
                .ok()?
        };
        Some((address.host.into(), address.port.into()))
    }

    /// Closes the connection after this request's response.
    pub fn close(&self) {
        self.connection.closing.cancel();
    }

    /// Closes the connection without a response.
    pub fn disconnect(&self) {
        self.close();
        self.connection.aborted.cancel();
    }

    pub(super) fn server(&self) -> &Server {
        &self.connection.server
    }
}

/// A duration from a request; a negative one is zero.
pub(super) fn millis(ms: i32) -> Duration {
    Duration::from_millis(ms.try_into().unwrap_or(0))
}
