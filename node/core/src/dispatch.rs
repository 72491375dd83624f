//! Serves the calls that other nodes forward, and gives each sender in [`super::forwarded`] its types. Both follow the rows of
//! `forward/calls.rs`.

use super::{
    Core,
    admin::{
        erasure::{KeyMatches, KeyQuery, PassReport, ProofQuery, ProofReply},
        hashing::{HashProgress, HashQuery},
        objects::{PurgePartition, VerifyCopy},
    },
    fetch::locate::RecordTimeQuery,
    forwarded::{Decode, Row, Signature},
    mirrors::{MirrorReport, SealedEnd},
    operations::{LeaderTransfer, activity::NodeActivity, survey::NodeReport, tracker::SyncReport},
    queues::calls::{CoordinatorReply, InviteMembers, QueueCall},
    readers::{ReadersQuery, ReadersReply},
    transactions::{AbortProducer, AbortProducerReply, calls::TransactionCall},
    verifier::{Verified, VerifyTransaction},
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    backend::Replica,
    controller::tenants::usage::{SizeQuery, SizeReport},
    forward::{
        ForwardReply, Forwarded,
        calls::{Op, with_forwarded_calls},
        ops::*,
    },
    retention::mirrored::{KafkaCountQuery, KafkaCounts},
    tiering::probe::BucketProbe,
};
use imprint_proto::{envelope, ids::GroupId, v1};
use prost::Message;
use std::{convert::Infallible, fmt::Display, sync::Arc};

/// A function that encodes or decodes a body.
#[rustfmt::skip]
macro_rules! codec {
    (encode proto) => { |value| Message::encode_to_vec(value).into() };
    (decode proto) => { Message::decode };
    (encode envelope) => { envelope::encode };
    (decode envelope) => { envelope::decode };
    (encode raw) => { Bytes::clone };
    (decode raw) => { Ok::<_, Infallible> };
    (encode empty) => { |_| Bytes::new() };
    (decode empty) => { |_| Ok::<_, Infallible>(()) };
}

macro_rules! check_rights {
    (none, $($unused:tt)*) => {};
    (request, $core:ident, $r:expr, $context:ident) => {
        $core.logins.check_forwarded(&$r, $context).await?
    };
    ($other:ident, $core:ident, $r:expr, $context:ident) => {
        check_rights!(request, $core, v1::$other::default(), $context)
    };
}

macro_rules! implement {
    ($core:ident, $r:ident, $context:ident: $(
        $(#[$doc:meta])* $op:ident = $number:literal, $label:ident($request_codec:ident $request:ty => $reply_codec:ident $reply:ty)
            { $handler:expr, rights $rights:ident }
    )*) => {
        $(impl Signature for Row<$number> {
            type Request = $request;
            type Reply = $reply;
            const ENCODE: fn(&$request) -> Bytes = codec!(encode $request_codec);
            const DECODE: Decode<$reply> = |body| codec!(decode $reply_codec)(body).map_err(Box::from);
        })*

        #[allow(unused_variables, reason = "no handler reads an empty request")]
        async fn dispatch($core: &Core, op: Op, body: Bytes, $context: &CallContext) -> Result<Bytes, Failure> {
            let unreadable = |error: &dyn Display| Failure::internal(format!("a forwarded {} can't be read: {error}", op.label()));
            match op {$(Op::$op => {
                let $r: $request = codec!(decode $request_codec)(body).map_err(|error| unreadable(&error))?;
                check_rights!($rights, $core, $r, $context);
                let reply: $reply = $handler;
                Ok(codec!(encode $reply_codec)(&reply))
            })*}
        }
    };
}

with_forwarded_calls!(implement);

fn replica(core: &Core, partition_id: u64) -> Result<Arc<dyn Replica>, Failure> {
    core.node.open_replica(GroupId(partition_id))
}

impl Core {
    /// Serves a request that another node forwarded, and returns the encoded reply in parts.
    pub fn serve_forwarded(self: Arc<Self>, request: Forwarded) -> BoxFuture<'static, Vec<Bytes>> {
        Box::pin(self.reply_to(request))
    }

    async fn reply_to(self: Arc<Self>, request: Forwarded) -> Vec<Bytes> {
        let node = self.node.node_id();
        let result = match request.op {
            Some(op) if request.context.left().is_zero() => {
                let op = op.label();
                let message =
                    format!("the deadline passed before node {node} handled a forwarded {op}");
                Err(Failure::new(Reason::DeadlineExceeded, message))
            }
            Some(op) => dispatch(&self, op, request.body, &request.context).await,
            None => {
                let message = format!("node {node} does not support this operation");
                Err(Failure::new(Reason::Unsupported, message))
            }
        };
        ForwardReply(result).encode()
    }
}
