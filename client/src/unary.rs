//! Declares a unary call: its service, its method and how it is retried.

use crate::client::{ALL_THE_TIME, Client, Plan, timed};
use crate::error::ClientError;
use crate::options::RetryUnknown;
use crate::pool::Channel;
use crate::retry::Repeat;
use crate::routes::Want;
use std::time::Duration;
use tonic::{Request, Response, Status};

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
        Self {
            want: Want::Any,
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

impl Client {
    /// One call of any service.
    pub(crate) async fn ask<Q, T, F, A>(
        &self,
        policy: Policy,
        request: Q,
        method: F,
    ) -> Result<T, ClientError>
    where
        Q: Clone,
        F: Fn(Channel, Request<Q>) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let plan = Plan {
            want: policy.want,
            repeat: policy.repeat,
            wait: policy.wait,
        };
        self.call(plan, |channel, budget| {
            method(channel, timed(request.clone(), budget))
        })
        .await
    }
}

/// `call!(client, Service.method(request), policy)`; without a policy the call is idempotent.
macro_rules! call {
    ($client:expr, $service:ident.$method:ident($request:expr)) => {
        $crate::unary::call!(
            $client,
            $service.$method($request),
            $crate::unary::Policy::idempotent()
        )
    };
    ($client:expr, $service:ident.$method:ident($request:expr), $policy:expr) => {{
        let policy: $crate::unary::Policy = $policy;
        let limit = policy.max_reply_bytes;
        $client.ask(policy, $request, move |channel, request| async move {
            let mut service = $service::new(channel).max_decoding_message_size(limit);
            service.$method(request).await
        })
    }};
}
pub(crate) use call;
