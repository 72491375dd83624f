//! Poll, PollStream and Subscribe: the answers that carry batches.
//!
//! These three are not served by the generated code, which would put each answer together in one buffer and leave it to the
//! connection until the client has taken it. Here the batches go from the buffers that they were read into to [`Outbox`]. On the
//! wire there is no difference.
//!
//! All other methods go on to the service inside.

use super::{
    outbox::{Message, Outbox, Patience},
    services::{caller, counting_errors, messages, open, status_of},
};
use crate::failure::Failure;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::StreamExt;
use imprint_node_core::{Core, Items, Polled, PolledOne};
use imprint_proto::v1;
use prost::Message as _;
use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};
use tonic::{
    Request, Status, Streaming,
    body::Body,
    codec::{Codec, CompressionEncoding},
    codegen::{BoxFuture, http},
    server::NamedService,
};
use tonic_prost::ProstCodec;
use tower::Service;

const POLL: &str = "/imprint.v1.LogService/Poll";
const POLL_STREAM: &str = "/imprint.v1.LogService/PollStream";
const SUBSCRIBE: &str = "/imprint.v1.LogService/Subscribe";

/// The log service, with its readers in front.
#[derive(Clone)]
pub(super) struct Readers<S> {
    pub inner: S,
    pub core: Arc<Core>,
    pub max_request: usize,
}

impl<S: NamedService> NamedService for Readers<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Readers<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<http::Response<Body>, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (core, max) = (Arc::clone(&self.core), self.max_request);
        let encoding = match request
            .headers()
            .get("grpc-encoding")
            .map(|name| name.as_bytes())
        {
            None | Some(b"identity") => None,
            Some(b"gzip") => Some(CompressionEncoding::Gzip),
            Some(b"zstd") => Some(CompressionEncoding::Zstd),
            // The inner service refuses it and lists the accepted encodings.
            Some(_) => return Box::pin(self.inner.call(request)),
        };
        match request.uri().path() {
            POLL => {
                Box::pin(async move { Ok(answer(poll(core, read(request, encoding, max)).await)) })
            }
            POLL_STREAM => {
                let outbox = poll_stream(&core, read(request, encoding, max));
                Box::pin(async move { Ok(answer(outbox)) })
            }
            SUBSCRIBE => {
                Box::pin(
                    async move { Ok(answer(subscribe(core, read(request, encoding, max)).await)) },
                )
            }
            _ => Box::pin(self.inner.call(request)),
        }
    }
}

fn read<T>(
    request: http::Request<Body>,
    encoding: Option<CompressionEncoding>,
    max: usize,
) -> Request<Streaming<T>>
where
    T: prost::Message + Default + Send + 'static,
{
    let decoder = ProstCodec::<(), T>::default().decoder();
    Request::from_http(
        request.map(|body| Streaming::new_request(decoder, body, encoding, Some(max))),
    )
}

async fn single<T>(request: Request<Streaming<T>>) -> Result<Request<T>, Status> {
    let (metadata, extensions, mut messages) = request.into_parts();
    let message = messages.message().await?;
    let message = message.ok_or_else(|| Status::internal("the request has no message"))?;
    Ok(Request::from_parts(metadata, extensions, message))
}

fn answer(outbox: Result<Outbox, Status>) -> http::Response<Body> {
    match outbox {
        Ok(outbox) => {
            let mut response = http::Response::new(Body::new(outbox));
            let grpc = http::HeaderValue::from_static("application/grpc");
            response
                .headers_mut()
                .insert(http::header::CONTENT_TYPE, grpc);
            response
        }
        Err(status) => status.into_http(),
    }
}

fn patience(core: &Core) -> Patience {
    Patience {
        lent: Some(core.lent_budget()),
        read_budget: Arc::clone(core.read_budget()),
        slow_reader: core.limits().slow_reader,
        metrics: Arc::clone(core.metrics()),
    }
}

async fn poll(
    core: Arc<Core>,
    request: Request<Streaming<v1::PollRequest>>,
) -> Result<Outbox, Status> {
    let request = single(request).await?;
    let (context, request) = open(&core, request);
    match core.poll_for_client(request, &context).await {
        Ok(polled) => Ok(Outbox::of_one(framed(polled), patience(&core))),
        Err(failure) => Err(status_of(&core, failure, &context.listener)),
    }
}

async fn subscribe(
    core: Arc<Core>,
    request: Request<Streaming<v1::SubscribeRequest>>,
) -> Result<Outbox, Status> {
    let request = single(request).await?;
    let caller = caller(&request);
    let (listener, client) = (Arc::clone(&caller.listener), caller.principal());
    let items = core.open_subscription(request.into_inner(), caller);
    let items = items.map(|items| counting_errors(items, client, |_| false));
    many(&core, listener, items, framed)
}

fn poll_stream(
    core: &Arc<Core>,
    request: Request<Streaming<v1::PollStreamRequest>>,
) -> Result<Outbox, Status> {
    let caller = caller(&request);
    let (listener, client) = (Arc::clone(&caller.listener), caller.principal());
    let items = core.open_poll_stream(messages(request, None).boxed(), caller);
    let has_failed = |one: &PolledOne| one.result.is_err();
    let items = items.map(|items| counting_errors(items, client, has_failed));
    many(core, listener, items, framed_one)
}

fn many<T: 'static>(
    core: &Arc<Core>,
    listener: Arc<str>,
    items: Result<Items<T>, Failure>,
    framed: fn(T) -> Message,
) -> Result<Outbox, Status> {
    let items = items.map_err(|failure| status_of(core, failure, &listener))?;
    let patience = patience(core);
    let core = Arc::clone(core);
    let messages = items.map(move |item| match item {
        Ok(item) => Ok(framed(item)),
        Err(failure) => Err(status_of(&core, failure, &listener)),
    });
    Ok(Outbox::of_many(messages.boxed(), patience))
}

/// The tag of `PollResponse.batches`: field 1, with a length.
const BATCHES_TAG: u8 = 1 << 3 | 2;
/// The tag of `PollStreamResponse.answer`: field 2, with a length.
const ANSWER_TAG: u8 = 2 << 3 | 2;
/// Before each message: whether it is compressed, and its length.
const GRPC_HEAD: usize = 5;
/// The longest length that stands before a field.
const MAX_LENGTH_BYTES: usize = 10;

fn put_field(buffer: &mut BytesMut, tag: u8, length: usize) {
    buffer.put_u8(tag);
    buffer.reserve(MAX_LENGTH_BYTES);
    // There is room.
    let _ = prost::encode_length_delimiter(length, buffer);
}

fn field_len(length: usize) -> usize {
    1 + prost::length_delimiter_len(length) + length
}

fn put_grpc_head(buffer: &mut BytesMut, length: usize) {
    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
}

/// `PollResponse` as prost would encode it, with the batches in their own pieces.
fn framed(polled: Polled) -> Message {
    frame_with(polled, put_grpc_head)
}

fn frame_with(polled: Polled, put_head: impl FnOnce(&mut BytesMut, usize)) -> Message {
    let batches: usize = polled.batches.iter().map(Bytes::len).sum();
    let head = match batches {
        0 => 0,
        length => field_len(length),
    };
    let mut buffer = BytesMut::with_capacity(64);
    put_head(&mut buffer, head + polled.head.encoded_len());
    if batches > 0 {
        put_field(&mut buffer, BATCHES_TAG, batches);
    }
    let mut pieces = std::collections::VecDeque::with_capacity(polled.batches.len() + 2);
    pieces.push_back(buffer.freeze());
    pieces.extend(polled.batches);
    pieces.push_back(polled.head.encode_to_vec().into());
    Message {
        pieces,
        held: Some(polled.held),
    }
}

/// As [`framed`], within a `PollStreamResponse`.
fn framed_one(one: PolledOne) -> Message {
    let mut response = v1::PollStreamResponse {
        id: one.id,
        ..v1::PollStreamResponse::default()
    };
    match one.result {
        Ok(polled) => frame_with(polled, |buffer, length| {
            put_grpc_head(buffer, response.encoded_len() + field_len(length));
            buffer.extend_from_slice(&response.encode_to_vec());
            put_field(buffer, ANSWER_TAG, length);
        }),
        Err(failure) => {
            response.reason = failure.reason_name().to_string();
            (response.start_offset, response.end_offset) = failure.range.unwrap_or_default();
            response.error = failure.message;
            let mut buffer = BytesMut::with_capacity(GRPC_HEAD + response.encoded_len());
            put_grpc_head(&mut buffer, response.encoded_len());
            buffer.extend_from_slice(&response.encode_to_vec());
            Message {
                pieces: [buffer.freeze()].into(),
                held: None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{failure::Reason, permits::Budget};
    use bytes::Buf;

    fn polled(batches: &[&'static [u8]]) -> Polled {
        Polled {
            head: v1::PollResponse {
                start_offset: 3,
                commit_offset: 900,
                next_offset: 12,
                epochs: vec![v1::EpochRange {
                    epoch: 4,
                    start_offset: 2,
                }],
                staleness_ms: u64::MAX,
                ..v1::PollResponse::default()
            },
            batches: batches.iter().map(|b| Bytes::from_static(b)).collect(),
            held: Budget::new(9).take_anyway(1),
        }
    }

    fn unframed(message: Message) -> Bytes {
        let pieces: Vec<Bytes> = message.pieces.into();
        let mut bytes: Bytes = pieces.concat().into();
        assert_eq!(bytes.get_u8(), 0, "not compressed");
        assert_eq!(bytes.get_u32() as usize, bytes.len());
        bytes
    }

    /// What is written by hand here reads as the contract's message.
    #[test]
    fn answers_are_the_contracts_messages() {
        let long: &[u8] = &[7; 300];
        let cases: [&[&[u8]]; 3] = [&[], &[b"one"], &[b"head", long, b"", long]];
        for batches in cases {
            let expected = polled(batches).into_response();
            let read = v1::PollResponse::decode(unframed(framed(polled(batches))));
            assert_eq!(read.expect("a PollResponse"), expected);
            let one = PolledOne {
                id: 77,
                result: Ok(polled(batches)),
            };
            let read = v1::PollStreamResponse::decode(unframed(framed_one(one)));
            let read = read.expect("a PollStreamResponse");
            assert_eq!((read.id, read.answer), (77, Some(expected)));
        }
        let failure = Failure::new(Reason::OffsetOutOfRange, "gone").with_range(4, 9);
        let one = PolledOne {
            id: 78,
            result: Err(failure),
        };
        let read = v1::PollStreamResponse::decode(unframed(framed_one(one))).expect("a failure");
        assert_eq!((read.id, read.answer), (78, None));
        assert_eq!(read.reason, "OFFSET_OUT_OF_RANGE");
        assert_eq!((read.start_offset, read.end_offset), (4, 9));
    }
}
