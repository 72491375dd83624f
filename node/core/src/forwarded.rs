//! The senders of forwarded calls, one for each row of `forward/calls.rs`.
//!
//! A row's types belong to the part that serves it, which lies above this one. So a sender is generic over its row's [`Signature`],
//! which [`super::dispatch`] implements. The compiler still checks each request and reply against the row.

use bytes::Bytes;
use imprint_node_base::failure::Failure;
use imprint_node_state::forward::calls::{Op, with_forwarded_calls};
use imprint_proto::ids::NodeId;
use std::error::Error;

/// A request for the router to forward. It is encoded only if it leaves this node.
pub struct Call<'a, Request, Reply> {
    pub op: Op,
    request: Source<'a, Request>,
    encode: fn(&Request) -> Bytes,
    decode: Decode<Reply>,
    /// The failure for a node's reply that can't be decoded; `INTERNAL` by default.
    pub unreadable: fn(NodeId, &dyn Error) -> Failure,
}

impl<Request, Reply> Call<'_, Request, Reply> {
    pub fn body(&self) -> Bytes {
        match self.request {
            Source::Fixed(request) => (self.encode)(request),
            Source::Lazy(build) => (self.encode)(&build()),
        }
    }

    pub fn reply(&self, from: NodeId, body: Bytes) -> Result<Reply, Failure> {
        (self.decode)(body).map_err(|error| (self.unreadable)(from, &*error))
    }
}

pub enum Source<'a, Request> {
    Fixed(&'a Request),
    /// Builds the request each time that it is forwarded.
    Lazy(&'a (dyn Fn() -> Request + Sync)),
}

impl<'a, Request> From<&'a Request> for Source<'a, Request> {
    fn from(request: &'a Request) -> Self {
        Self::Fixed(request)
    }
}

/// The row with this number.
pub struct Row<const NUMBER: u32>;

/// The types and codecs of a [`Row`].
pub trait Signature {
    type Request;
    type Reply;
    const ENCODE: fn(&Self::Request) -> Bytes;
    const DECODE: Decode<Self::Reply>;
}

pub type Decode<Reply> = fn(Bytes) -> Result<Reply, Box<dyn Error>>;
type RequestOf<const NUMBER: u32> = <Row<NUMBER> as Signature>::Request;
type ReplyOf<const NUMBER: u32> = <Row<NUMBER> as Signature>::Reply;

macro_rules! senders {
    ($($variable:ident),*: $(
        $(#[$doc:meta])* $op:ident = $number:literal, $label:ident $types:tt $handler:tt
    )*) => {$(
        $(#[$doc])*
        pub fn $label<'a>(request: impl Into<Source<'a, RequestOf<$number>>>) -> Call<'a, RequestOf<$number>, ReplyOf<$number>> {
            Call {
                op: Op::$op,
                request: request.into(),
                encode: Row::<$number>::ENCODE,
                decode: Row::<$number>::DECODE,
                unreadable: |_, error| Failure::internal(error),
            }
        }
    )*};
}

with_forwarded_calls!(senders);
