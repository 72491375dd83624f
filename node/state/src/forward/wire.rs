//! The bytes of a forwarded call and of its answer.
//!
//! The body stays a part of its own, after the envelope, so that a batch is not copied into it:
//! a request or reply is `u32 head length | head envelope | body`.

use super::calls::Op;
use crate::{
    access::Principal,
    failure::{Failure, Reason},
    request::{CallContext, Identity, MAX_HOPS},
};
use bytes::{Buf, Bytes};
use imprint_proto::{envelope, ids::NodeId};
use std::{
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};
use tokio::time::Instant;

envelope! {
    /// Everything about a forwarded call but its body.
    #[derive(Debug, Clone, PartialEq)]
    pub struct RequestHead: version 2, compat 0 {
        op: u32,
        listener: String,
        /// The time until the call's deadline.
        timeout_ms: u64,
        hops_left: u8,
        /// The authenticated user. `None`: the node itself, or a client of a node that does not require authentication.
        #[since(1)]
        user: Option<String> = None,
        /// The distinguished name of the user's certificate. `None`: it logged in otherwise.
        #[since(2)]
        subject: Option<String> = None,
        /// The user's address as IPv6, which maps IPv4. `None`: unknown, so that no binding for a host applies.
        #[since(2)]
        host: Option<u128> = None,
    }
}

envelope! {
    /// Everything about the answer but its body.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReplyHead: version 0, compat 0 {
        failure: Option<FailureRecord>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct FailureRecord: version 0, compat 0 {
        reason: u32,
        message: String,
        leader: Option<u64>,
        range_start: Option<u64>,
        range_end: u64,
        retry_after_ms: Option<u64>,
        field: Option<String>,
        problem: String,
        fact_names: Vec<String>,
        fact_values: Vec<String>,
    }
}

/// A forwarded call that can't be read.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum WireError {
    #[error("the message header is truncated")]
    Short,
    #[error("the message header can't be decoded: {0}")]
    Head(#[from] imprint_proto::envelope::EnvelopeError),
}

/// A call from another node.
pub struct Forwarded {
    /// `None`: an operation that this version doesn't know.
    pub op: Option<Op>,
    pub context: CallContext,
    pub body: Bytes,
}

pub fn join(head: Bytes, body: Bytes) -> Vec<Bytes> {
    let length = u32::try_from(head.len()).unwrap_or(u32::MAX).to_le_bytes();
    vec![Bytes::copy_from_slice(&length), head, body]
}

fn split(mut bytes: Bytes) -> Result<(Bytes, Bytes), WireError> {
    if bytes.len() < 4 {
        return Err(WireError::Short);
    }
    let length = bytes.get_u32_le() as usize;
    if bytes.len() < length {
        return Err(WireError::Short);
    }
    let head = bytes.split_to(length);
    Ok((head, bytes))
}

/// The parts of a request, with one hop fewer than `context` has.
pub fn encode(op: Op, context: &CallContext, body: Bytes) -> Vec<Bytes> {
    let client = context.principal().filter(|client| client.login.is_some());
    let who = client.map(Principal::requester);
    let head = RequestHead {
        op: op.number(),
        listener: context.listener.to_string(),
        timeout_ms: u64::try_from(context.left().as_millis()).unwrap_or(u64::MAX),
        hops_left: context.hops_left.saturating_sub(1),
        user: who.map(|who| who.user.to_owned()),
        subject: who.and_then(|who| who.subject).map(str::to_owned),
        host: who.and_then(|who| who.host).map(|host| match host {
            IpAddr::V4(host) => host.to_ipv6_mapped().to_bits(),
            IpAddr::V6(host) => host.to_bits(),
        }),
    };
    join(envelope::encode(&head), body)
}

impl Forwarded {
    pub fn decode(bytes: Bytes) -> Result<Self, WireError> {
        let (head, body) = split(bytes)?;
        let head: RequestHead = envelope::decode(head)?;
        let timeout = Duration::from_millis(head.timeout_ms.min(MAX_TIMEOUT_MS));
        let host = head
            .host
            .map(|bits| Ipv6Addr::from_bits(bits).to_canonical());
        let client = |user: String| {
            Identity::Client(Principal::forwarded(&user, head.subject.as_deref(), host))
        };
        Ok(Self {
            op: Op::from_number(head.op),
            context: CallContext {
                identity: head.user.map_or(Identity::Node, client),
                listener: head.listener.into(),
                deadline: Instant::now() + timeout,
                patience: None,
                hops_left: head.hops_left.min(MAX_HOPS),
                stream_reads: None,
                connection: None,
                is_kafka: false,
                change: None,
            },
            body,
        })
    }
}

/// An hour: more than any deadline or wait that configuration allows.
const MAX_TIMEOUT_MS: u64 = 3_600_000;

/// The result of a forwarded call.
#[derive(Debug, Clone, PartialEq)]
pub struct ForwardReply(pub Result<Bytes, Failure>);

impl ForwardReply {
    pub fn encode(self) -> Vec<Bytes> {
        let (failure, body) = match self.0 {
            Ok(body) => (None, body),
            Err(failure) => (Some(to_record(failure)), Bytes::new()),
        };
        join(envelope::encode(&ReplyHead { failure }), body)
    }

    pub fn decode(bytes: Bytes) -> Result<Self, WireError> {
        let (head, body) = split(bytes)?;
        let head: ReplyHead = envelope::decode(head)?;
        Ok(Self(match head.failure {
            None => Ok(body),
            Some(record) => Err(from_record(record)),
        }))
    }
}

fn to_record(failure: Failure) -> FailureRecord {
    let (field, problem) = failure.field.map(|field| *field).unzip();
    let (fact_names, fact_values) = failure.facts.into_iter().unzip();
    FailureRecord {
        reason: failure.reason.number(),
        message: failure.message,
        leader: failure.leader.map(|node| node.0),
        range_start: failure.range.map(|(start, _)| start),
        range_end: failure.range.map_or(0, |(_, end)| end),
        retry_after_ms: failure
            .retry_after
            .map(|delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)),
        field,
        problem: problem.unwrap_or_default(),
        fact_names,
        fact_values,
    }
}

fn from_record(record: FailureRecord) -> Failure {
    let reason = Reason::from_number(record.reason);
    Failure {
        reason,
        message: record.message,
        leader: record.leader.map(NodeId),
        range: record.range_start.map(|start| (start, record.range_end)),
        retry_after: record.retry_after_ms.map(Duration::from_millis),
        field: record.field.map(|field| Box::new((field, record.problem))),
        facts: record
            .fact_names
            .into_iter()
            .zip(record.fact_values)
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole(parts: Vec<Bytes>) -> Bytes {
        parts.concat().into()
    }

    #[test]
    fn a_request_loses_one_hop() {
        let mut context = CallContext::node(Duration::from_secs(3));
        context.listener = "host".into();
        let body = Bytes::from_static(b"body");
        let bytes = whole(encode(Op::Send, &context, body.clone()));
        let read = Forwarded::decode(bytes).expect("request");
        assert_eq!((read.op, read.body), (Some(Op::Send), body));
        assert_eq!(read.context.listener.as_ref(), "host");
        assert_eq!(read.context.hops_left, MAX_HOPS - 1);
        assert!(read.context.left() <= Duration::from_secs(3));
    }

    #[test]
    fn a_request_carries_its_user() {
        let mut context = CallContext::node(Duration::from_secs(3));
        context.identity = Identity::Client(Principal::forwarded("app", None, None));
        let bytes = whole(encode(Op::Send, &context, Bytes::new()));
        let read = Forwarded::decode(bytes).expect("request").context;
        assert_eq!(read.principal().and_then(Principal::user), Some("app"));
    }

    #[test]
    fn a_failure_arrives_as_it_was() {
        let mut failure = Failure::field(Reason::InvalidArgument, "name", "is bad")
            .with_leader(Some(NodeId(3)))
            .with_range(4, 9)
            .with_fact("topic", "t");
        failure.retry_after = Some(Duration::from_millis(250));
        let reply = ForwardReply(Err(failure));
        let read = ForwardReply::decode(whole(reply.clone().encode()));
        assert_eq!(read, Ok(reply));
        let reply = ForwardReply(Ok(Bytes::from_static(b"x")));
        assert_eq!(
            ForwardReply::decode(whole(reply.clone().encode())),
            Ok(reply)
        );
    }

    #[test]
    fn every_cut_is_refused_or_shortens_the_body() {
        let bytes = whole(ForwardReply(Err(Failure::no_leader("x"))).encode());
        for cut in 0..bytes.len() {
            assert!(ForwardReply::decode(bytes.slice(..cut)).is_err(), "{cut}");
        }
    }
}
