//! Around every call: a bound on how many run at a time, its latency by method and code, and its client's counts.
//!
//! Over the bound a call is refused at once, with a retry delay: waiting in a queue would only move
//! the deadline closer. Health checks pass, so that an overloaded node isn't taken for a dead one.

use super::{
    deadline,
    services::{has_rule, is_size_limit, undecodable},
    until_stop::until_stop,
};
use crate::{
    clients::Event,
    failure::{Failure, Reason},
    metrics::Metrics,
    request::Caller,
};
use imprint_node_core::batch_size::SizeLimit;
use imprint_raft::panics;
use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;
use tonic::{
    Code, Status,
    body::Body,
    codegen::http::{
        HeaderMap, Request, Response, StatusCode,
        header::{CONTENT_TYPE, USER_AGENT},
    },
};
use tower::{Layer, Service};

/// Calls of this service are never refused.
const HEALTH: &str = "/grpc.health.v1.Health/";
/// The standard services: health and reflection.
const STANDARD: &str = "/grpc.";
/// The calls that carry a batch.
const SEND: &str = "/imprint.v1.LogService/Send";

/// Wraps every service of the node.
#[derive(Debug, Clone)]
pub(super) struct Observe {
    pub metrics: Arc<Metrics>,
    pub places: Arc<Semaphore>,
    pub batch_limit: SizeLimit,
    pub stopping: CancellationToken,
}

impl<S> Layer<S> for Observe {
    type Service = Observed<S>;

    fn layer(&self, inner: S) -> Observed<S> {
        Observed {
            inner,
            observe: self.clone(),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Observed<S> {
    inner: S,
    observe: Observe,
}

/// Counts a call until it is answered or given up.
struct InFlight {
    metrics: Arc<Metrics>,
    _place: Option<OwnedSemaphorePermit>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.metrics.call_ended();
    }
}

type Answer<E> = Pin<Box<dyn Future<Output = Result<Response<Body>, E>> + Send>>;

impl<S> Service<Request<Body>> for Observed<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Answer<S::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // A plain HTTP client would take gRPC's status 200 for success.
        let kind = request.headers().get(CONTENT_TYPE);
        if !kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
            return Box::pin(std::future::ready(Ok(response)));
        }
        let metrics = Arc::clone(&self.observe.metrics);
        let path = request.uri().path().to_string();
        let client = request.extensions().get::<Caller>();
        let client = client.map(Caller::principal).unwrap_or_default();
        let agent = request.headers().get(USER_AGENT);
        client.note(Event::Request {
            client_id: None,
            software: agent.and_then(|agent| agent.to_str().ok()),
        });
        // Health checks need no credentials, so they must not hold the permits that other calls need.
        let is_health = path.starts_with(HEALTH);
        let place = if is_health {
            None
        } else {
            Arc::clone(&self.observe.places).try_acquire_owned().ok()
        };
        if place.is_none() && !is_health {
            metrics.refused("calls");
            client.note(Event::Error);
            let failure = Failure::new(
                Reason::OverloadedCalls,
                "too many calls in flight on this node (limits.max_calls)",
            );
            let refusal = failure.into_status(|_| None).into_http();
            return Box::pin(async move { Ok(refusal) });
        }
        metrics.call_started();
        let in_flight = InFlight {
            metrics,
            _place: place,
        };
        let started = Instant::now();
        // The clone is ready only after its own poll_ready; the one that was polled is used.
        let fresh = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, fresh);
        let cutoff = deadline::cutoff(request.headers());
        let answer = inner.call(request);
        let batch_limit = path.starts_with(SEND).then_some(self.observe.batch_limit);
        let stopping = path
            .starts_with(STANDARD)
            .then(|| self.observe.stopping.clone());
        Box::pin(async move {
            let answer = panics::contain(answer);
            let answer = match cutoff {
                Some(cutoff) => timeout_at(cutoff, answer).await,
                None => Ok(answer.await),
            };
            let answer = answer.unwrap_or_else(|_| Ok(deadline::exceeded().into_http()))?;
            let mut answer = with_reason(answer, batch_limit);
            if let Some(stopping) = stopping {
                answer = answer.map(|body| until_stop(body, stopping));
            }
            let code = code_of(answer.headers());
            if code != Code::Ok {
                client.note(Event::Error);
            }
            let method = method_label(&path, code);
            let took = started.elapsed();
            in_flight
                .metrics
                .answered(method, &format!("{code:?}"), took);
            Ok(answer)
        })
    }
}

/// A failed login is answered before routing, so its path may be anything. Each label stays in memory for good.
fn method_label(path: &str, code: Code) -> &str {
    if code != Code::Unimplemented && (path.starts_with(HEALTH) || has_rule(path)) {
        path
    } else {
        "unknown"
    }
}

/// tonic refuses an oversized request before any handler sees it; this gives that refusal a reason.
fn with_reason(answer: Response<Body>, batch_limit: Option<SizeLimit>) -> Response<Body> {
    let headers = answer.headers();
    if is_size_limit(code_of(headers))
        && !headers.contains_key("imprint-reason")
        && let Some(status) = Status::from_header_map(headers)
    {
        return undecodable(&status, batch_limit)
            .into_status(|_| None)
            .into_http();
    }
    answer
}

/// A failed call has its code in the head; a successful one in the trailers, which come later.
fn code_of(headers: &HeaderMap) -> Code {
    headers
        .get("grpc-status")
        .map_or(Code::Ok, |value| Code::from_bytes(value.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_served_methods_become_labels() {
        let check = "/grpc.health.v1.Health/Check";
        for (path, code, label) in [
            (SEND, Code::Unauthenticated, SEND),
            (check, Code::Ok, check),
            ("/made/up", Code::Unauthenticated, "unknown"),
            ("/made/up", Code::Unavailable, "unknown"),
            ("/grpc.health.v1.Health/X", Code::Unimplemented, "unknown"),
        ] {
            assert_eq!(method_label(path, code), label, "{path}");
        }
    }
}
