//! Dispatches internal RPCs to Raft, formation or the handler of forwarded requests.

use crate::formation::{Access, Formation};
use crate::forward::{Forwarded, WireError};
use bytes::Bytes;
use imprint_node_core::Core;
use imprint_raft::{
    consensus::RaftDispatcher,
    panics,
    rpc::{ConnInfo, Dispatcher, Hello, HelloSource, Refusal, Replier, methods, status},
};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// The node's side of the internal RPC.
pub(super) struct NodeDispatcher {
    pub raft: RaftDispatcher,
    pub formation: Arc<Formation>,
    pub hello: HelloSource,
    /// Set once the node can serve forwarded calls.
    pub core: Arc<OnceLock<Arc<Core>>>,
    /// The number of forwarded requests in flight.
    pub forwards: Arc<watch::Sender<usize>>,
}

impl Dispatcher for NodeDispatcher {
    fn hello(&self, theirs: &Hello) -> Result<Hello, Refusal> {
        self.formation.check_hello(theirs).map_err(Refusal)?;
        Ok((self.hello)())
    }

    fn refused(&self, theirs: &Hello) {
        self.formation.note_refused(theirs);
    }

    fn dispatch(&self, conn: ConnInfo, method: u32, payload: Bytes, reply: Replier) {
        let access = self.formation.access(conn.peer, conn.storage_id);
        if let Err(reason) = allowed(access, method) {
            return reply.error(status::NOT_READY, reason);
        }
        let (payload, reply) = match self.raft.dispatch(&conn, method, payload, reply) {
            Ok(()) => return,
            Err(given_back) => given_back,
        };
        match method {
            methods::FORM => reply.ok(vec![self.formation.who_is()]),
            methods::FORWARD => self.forwarded(payload, reply),
            _ => reply.error(status::NOT_FOUND, "no such method"),
        }
    }
}

/// Whether a peer may call a method, or why not.
fn allowed(access: Access, method: u32) -> Result<(), &'static str> {
    match (access, method) {
        (Access::Everything, _)
        | (Access::NoRaft, methods::FORM | methods::FORWARD)
        | (Access::Asking, methods::FORM) => Ok(()),
        (Access::NoRaft, _) => {
            Err("this node's volume must be registered before it takes part in Raft")
        }
        (Access::Asking, _) => Err("the caller is not a member of this cluster"),
        (Access::Nothing, _) => Err("this node's volume was replaced; reconnect"),
    }
}

impl NodeDispatcher {
    fn forwarded(&self, payload: Bytes, reply: Replier) {
        let request = match Forwarded::decode(payload) {
            Ok(request) => request,
            Err(WireError::Head(error)) => return reply.unreadable(&error),
            Err(error) => return reply.distrust(&error.to_string()),
        };
        match self.core.get() {
            Some(core) => {
                let core = Arc::clone(core);
                let forwards = Arc::clone(&self.forwards);
                forwards.send_modify(|count| *count += 1);
                tokio::spawn(async move {
                    match panics::catch_async(core.serve_forwarded(request)).await {
                        Some(response) => reply.ok(response),
                        None => reply.error(status::HANDLER_FAILED, "the handler panicked"),
                    }
                    forwards.send_modify(|count| *count -= 1);
                });
            }
            None => reply.error(status::NOT_READY, "the node is starting"),
        }
    }
}
