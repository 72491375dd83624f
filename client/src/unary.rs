//! Unary calls, and how they are retried.

use crate::client::{ALL_THE_TIME, Client, Plan, timed};
use crate::error::ClientError;
use crate::options::RetryUnknown;
use crate::retry::Repeat;
use crate::routes::Want;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use imprint_proto::unary::{self, Encoded, Method};
use std::any::Any;
use std::time::Duration;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Response, Status, client::Grpc};

/// The default deadline suffices to create this many partitions.
const MAX_PARTITIONS_WITHIN_DEADLINE: u32 = 1000;
/// Added to the deadline for more. A node grants a call 30 s by default.
const WIDE_TOPIC_WAIT: Duration = Duration::from_secs(30);

/// Where a call goes, and when it is repeated.
pub(crate) struct Policy {
    pub want: Want,
    pub repeat: Repeat,
    /// Time that an attempt may take at the server beyond the usual.
    pub wait: Duration,
    pub max_reply_bytes: usize,
}

impl Policy {
    /// Any node answers, and the call may be repeated.
    pub fn idempotent() -> Self {
        Self::idempotent_at(0)
    }

    /// As [`Policy::idempotent`], but the call goes to `node`, unless that is 0.
    pub fn idempotent_at(node: u64) -> Self {
        Self {
            want: match node {
                0 => Want::Any,
                node => Want::Node(node),
            },
            repeat: Repeat::Harmless,
            wait: Duration::ZERO,
            // gRPC's default.
            max_reply_bytes: 4 << 20,
        }
    }

    /// Not repeated after an unknown outcome, so one attempt gets the whole deadline.
    pub fn once() -> Self {
        Self {
            repeat: Repeat::Writes(RetryUnknown::No),
            wait: ALL_THE_TIME,
            ..Self::idempotent()
        }
    }

    /// As [`Policy::once`], for a call that waits for the leaders of a topic with this many partitions.
    pub fn once_for_partitions(partitions: u32) -> Self {
        let mut policy = Self::once();
        if partitions > MAX_PARTITIONS_WITHIN_DEADLINE {
            policy.wait = WIDE_TOPIC_WAIT;
        }
        policy
    }

    /// Accepts replies up to the client's `max_message_bytes`.
    pub fn large_replies(self, client: &Client) -> Self {
        Self {
            max_reply_bytes: client.options().max_message_bytes,
            ..self
        }
    }
}

type AnyResponse = Box<dyn Any + Send>;

impl Client {
    /// Makes an idempotent call. The request's type selects the method.
    pub(crate) async fn ask<R: Method>(&self, request: R) -> Result<R::Response, ClientError> {
        self.ask_with(request, Policy::idempotent()).await
    }

    pub(crate) async fn ask_with<R: Method>(
        &self,
        request: R,
        policy: Policy,
    ) -> Result<R::Response, ClientError> {
        let request = Bytes::from({ request }.encode_to_vec());
        let decode =
            |response| Ok(Box::new(unary::decode::<R::Response>(response)?) as AnyResponse);
        let response = self.ask_encoded(R::PATH, request, policy, decode).await?;
        Ok(*response.downcast().expect("`decode` made this type"))
    }

    /// Neither generic nor `async`, so that the retry loop is compiled once, in this crate.
    #[inline(never)]
    fn ask_encoded(
        &self,
        path: &'static str,
        request: Bytes,
        policy: Policy,
        decode: fn(Bytes) -> Result<AnyResponse, Status>,
    ) -> BoxFuture<'_, Result<AnyResponse, ClientError>> {
        let limit = policy.max_reply_bytes;
        let plan = Plan {
            want: policy.want,
            repeat: policy.repeat,
            wait: policy.wait,
        };
        Box::pin(self.call(plan, move |channel, budget| {
            let mut request = timed(request.clone(), budget);
            // No code has a character that metadata cannot carry.
            if let Some(Ok(codes)) = self.accepts.as_deref().map(str::parse) {
                request.metadata_mut().insert(unary::ACCEPT_KEY, codes);
            }
            async move {
                let mut grpc = Grpc::new(channel).max_decoding_message_size(limit);
                let ready = grpc.ready().await;
                ready
                    .map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
                let path = PathAndQuery::from_static(path);
                let response = grpc.unary(request, path, Encoded).await?;
                decode(response.into_inner()).map(Response::new)
            }
        }))
    }
}
