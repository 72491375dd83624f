//! The port of `listen.registry`: Confluent's schema registry API, over the calls of `SchemaService`.
//!
//! It has the HTTP port's TLS and logins. A browser sends a JSON body or a DELETE to another site only after a preflight, which is
//! never granted.

mod query;
mod routes;
mod settings;

use super::{accept, console, evict::Evicting, http};
use crate::{
    failure::{Failure, Reason},
    schemas::Code,
};
use axum::{
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, Method, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::StreamExt;
use imprint_node_core::Core;
use imprint_raft::seams::{BoxStream, Listener};
use serde_json::json;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;

/// One more connection closes the oldest. These connections also count against `limits.max_connections`.
const MAX_CONNECTIONS: usize = 1024;
/// Outlasts an election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Fits a schema of the largest size, with its quotes escaped.
const MAX_BODY_BYTES: usize = 3 << 20;
/// Larger bodies of requests and responses share [`BUDGET_BYTES`], so that slow clients cannot hold up the small ones.
const SMALL_BODY_BYTES: usize = 32 << 10;
const BUDGET_BYTES: usize = 64 << 20;
const INCOMPATIBLE: u32 = 40901;
const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";

#[derive(Clone)]
struct Server {
    core: Arc<Core>,
    budget: Arc<Semaphore>,
}

/// Serves until `stop` completes and the requests in flight have ended.
pub(crate) async fn serve(
    core: Arc<Core>,
    listener: Box<dyn Listener>,
    stop: impl Future<Output = ()> + Send + 'static,
) {
    core.node.access.warn_if_exposed(listener.as_ref());
    let stopping = CancellationToken::new();
    let accepted = accept::connections(
        listener,
        "registry",
        crate::clients::REGISTRY,
        0,
        Arc::clone(&core.node),
        stopping.clone(),
    );
    let clients = accepted
        .filter_map(async |stream| stream.ok())
        .map(|stream| {
            let client = stream.connect_info().principal();
            (Box::new(stream) as BoxStream, client)
        });
    let server = Server {
        core,
        budget: Arc::new(Semaphore::new(BUDGET_BYTES)),
    };
    let router = axum::Router::new().fallback(respond).with_state(server);
    let stop = async move {
        stop.await;
        stopping.cancel();
    };
    http::serve_clients(
        router,
        clients.boxed(),
        Evicting::new(MAX_CONNECTIONS),
        stop,
    )
    .await;
}

/// A failure at the HTTP level, whose error code is its status.
fn refused(status: StatusCode, message: impl Into<String>) -> Failure {
    crate::schemas::Refusal {
        code: status.as_u16().into(),
        message: message.into(),
    }
    .into()
}

impl Server {
    async fn reserve(
        &self,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Option<OwnedSemaphorePermit>, Failure> {
        if bytes <= SMALL_BODY_BYTES {
            return Ok(None);
        }
        let permit = timeout_at(
            deadline,
            Arc::clone(&self.budget).acquire_many_owned(bytes.min(BUDGET_BYTES) as u32),
        )
        .await;
        permit.map(Result::ok).map_err(|_| {
            Failure::new(
                Reason::OverloadedBytes,
                "too many large schemas are being sent",
            )
        })
    }

    async fn call(&self, request: Request) -> Result<Bytes, Failure> {
        let (mut head, body) = request.into_parts();
        console::check_host(&self.core, &head.headers)?;
        let context = &http::log_in(&self.core, &mut head, REQUEST_TIMEOUT).await?;
        let declared = http_body::Body::size_hint(&body)
            .upper()
            .map_or(MAX_BODY_BYTES, |bytes| bytes as usize);
        if declared > MAX_BODY_BYTES {
            return Err(Code::TooLarge.failure(format!(
                "the request has {declared} bytes; the limit is {MAX_BODY_BYTES}"
            )));
        }
        let reserved = self.reserve(declared, context.deadline).await?;
        let body = read(&head, body, context.deadline).await?;
        let text = routes::answer(&self.core, &head, &body, context).await?;
        drop((body, reserved));
        let permit = self.reserve(text.len(), context.deadline).await?;
        Ok(Bytes::from_owner(BudgetedBody {
            text,
            _permit: permit,
        }))
    }
}

/// A response that holds its part of the budget until it is sent.
struct BudgetedBody {
    text: String,
    _permit: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for BudgetedBody {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

async fn read(head: &Parts, body: Body, deadline: Instant) -> Result<Bytes, Failure> {
    if ![Method::POST, Method::PUT].contains(&head.method) {
        return Ok(Bytes::new());
    }
    let given = head
        .headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let kind = given
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase();
    if !kind
        .strip_prefix("application/")
        .is_some_and(|kind| kind == "json" || kind.ends_with("+json"))
    {
        let message = format!(
            "the Content-Type is \"{given:.100}\"; it must be application/json or {CONTENT_TYPE}"
        );
        return Err(refused(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
    }
    match timeout_at(deadline, axum::body::to_bytes(body, MAX_BODY_BYTES)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        _ => Err(refused(
            StatusCode::BAD_REQUEST,
            format!("the request is incomplete or too large; the limit is {MAX_BODY_BYTES} bytes"),
        )),
    }
}

async fn respond(State(server): State<Server>, request: Request) -> Response {
    let result = tokio::select! {
        result = imprint_raft::panics::contain(server.call(request)) => result,
        failure = server.core.node.stopped() => Err(failure),
    };
    let headers = [
        ("content-type", CONTENT_TYPE),
        ("x-content-type-options", "nosniff"),
    ];
    let failure = match result {
        Ok(body) => return (headers, body).into_response(),
        Err(failure) => failure,
    };
    let (status, code) = status_of(&failure);
    let mut response = (
        status,
        headers,
        json!({ "error_code": code, "message": failure.message }).to_string(),
    )
        .into_response();
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(
            header::WWW_AUTHENTICATE,
            HeaderValue::from_static(r#"Basic realm="imprint""#),
        );
    }
    response
}

/// The HTTP status and the error code. A missing leader gives 503: a 404 would tell a client that a schema does not exist.
fn status_of(failure: &Failure) -> (StatusCode, u32) {
    let code = Code::of(failure).unwrap_or(match failure.code() {
        tonic::Code::Unauthenticated => 40101,
        tonic::Code::PermissionDenied => 40301,
        tonic::Code::InvalidArgument | tonic::Code::FailedPrecondition => Code::NotPermitted as u32,
        tonic::Code::ResourceExhausted => 42901,
        tonic::Code::Internal => 50001,
        _ => 50301,
    });
    let code = if code == Code::Incompatible as u32 {
        INCOMPATIBLE
    } else {
        code
    };
    let status = if code < 1000 { code } else { code / 100 };
    (
        StatusCode::from_u16(status as u16).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        code,
    )
}
