//! The HTTP port: `/metrics`, `/livez`, `/readyz` and the console.
//!
//! `/livez` answers as long as the process serves anything: restarting on it helps only where the
//! process hangs. `/readyz` is 200 only when a write through this node would work, else 503 with
//! the reason as text.
//!
//! Where authentication is required, only these two probes and the console's static files are served without it.

use super::{console, evict::Evicting, metered};
use crate::{
    access::{Principal, Resource, Right},
    clients::{Event, HTTP},
    failure::{Failure, Subreason},
    file_limit::HTTP_CONNECTIONS,
    metrics::CONTENT_TYPE,
    request::{CallContext, Caller, Identity},
};
use axum::{
    Router,
    extract::{ConnectInfo, Request, State, connect_info::Connected},
    http::{StatusCode, header, request::Parts},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::{MethodRouter, get},
    serve::IncomingStream,
};
use futures_util::{StreamExt, stream};
use imprint_node_core::Core;
use imprint_raft::seams::{BoxStream, Listener};
use std::{future::Future, sync::Arc, time::Duration};

/// After a failed accept the next one waits this long.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The console checks its own requests. Every other path needs `describe` on the cluster.
const ANONYMOUS: [&str; 2] = ["/livez", "/readyz"];

fn routes() -> Vec<(&'static str, MethodRouter<Arc<Core>>)> {
    vec![
        ("/metrics", get(metrics)),
        ("/livez", get(|| async { "ok\n" })),
        ("/readyz", get(ready)),
        ("/", get(index)),
    ]
}

/// The path of every page.
pub fn paths() -> Vec<&'static str> {
    routes()
        .into_iter()
        .chain(console::routes())
        .map(|(path, _)| path)
        .collect()
}

/// The pages of one node.
pub fn pages(core: Arc<Core>) -> Router {
    let mut routes = routes();
    if console::is_enabled(&core) {
        routes.extend(console::routes());
    }
    routes
        .into_iter()
        .fold(Router::new(), |router, (path, page)| {
            router.route(path, page)
        })
        .fallback(|| async { (StatusCode::NOT_FOUND, "no such page\n") })
        .layer(middleware::from_fn_with_state(Arc::clone(&core), guard))
        .layer(middleware::from_fn(contain_panics))
        .with_state(core)
}

pub(super) fn has_credentials(request: &Parts) -> bool {
    let client = request.extensions.get::<ConnectInfo<Client>>();
    request.headers.contains_key(header::AUTHORIZATION)
        || client.is_some_and(|info| info.0.0.certificate().is_some())
}

/// The context of a request's client, who is authenticated if it has credentials or needs them.
pub(super) async fn log_in(
    core: &Core,
    request: &mut Parts,
    timeout: Duration,
) -> Result<CallContext, Failure> {
    let client = request.extensions.remove::<ConnectInfo<Client>>();
    let mut client = client.map(|info| info.0.0).unwrap_or_default();
    let credentials = request.headers.remove(header::AUTHORIZATION);
    let credentials = credentials.as_ref().map(|value| value.as_bytes());
    if let Some(login) = core.logins.identify(&client, credentials).await? {
        client = client.with_login(login);
    }
    Ok(Caller::new(Identity::Client(client)).context(timeout))
}

async fn contain_panics(request: Request, next: Next) -> Response {
    imprint_raft::panics::contain(next.run(request)).await
}

async fn guard(State(core): State<Arc<Core>>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    if ANONYMOUS.contains(&path) || path.starts_with(console::PREFIX) {
        return next.run(request).await;
    }
    let (mut head, body) = request.into_parts();
    if console::is_enabled(&core)
        && let Some(page) = console::page_for(&head)
    {
        return page;
    }
    let allowed = log_in(&core, &mut head, Duration::ZERO)
        .await
        .and_then(|context| core.authorize(&context, Right::Describe, Resource::Cluster));
    let Err(failure) = allowed else {
        return next.run(Request::from_parts(head, body)).await;
    };
    let text = format!("{}\n", failure.message);
    match failure.subreason() {
        Some(Subreason::Unauthenticated) => {
            let challenge = [(header::WWW_AUTHENTICATE, r#"Basic realm="imprint""#)];
            (StatusCode::UNAUTHORIZED, challenge, text).into_response()
        }
        Some(Subreason::PermissionDenied) => (StatusCode::FORBIDDEN, text).into_response(),
        _ => (StatusCode::SERVICE_UNAVAILABLE, text).into_response(),
    }
}

/// Serves the pages until `stop` completes and the requests in flight have ended.
pub async fn serve(
    core: Arc<Core>,
    listener: Box<dyn Listener>,
    stop: impl Future<Output = ()> + Send + 'static,
) {
    let clients = stream::unfold(listener, async |mut listener| {
        loop {
            match listener.accept_session().await {
                Ok(accepted) => return Some((accepted, listener)),
                Err(error) => {
                    tracing::warn!(%error, "an HTTP connection could not be accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    });
    let node = Arc::clone(&core.node);
    let clients = clients
        .map(move |(stream, from, session)| metered::track(&node, HTTP, stream, from, session));
    serve_clients(
        pages(core),
        clients.boxed(),
        Evicting::new(HTTP_CONNECTIONS),
        stop,
    )
    .await;
}

pub(super) async fn serve_clients(
    router: Router,
    clients: Clients,
    limit: Evicting,
    stop: impl Future<Output = ()> + Send + 'static,
) {
    let router = router.layer(middleware::from_fn(count));
    let service = router.into_make_service_with_connect_info::<Client>();
    let served = axum::serve(Pages(clients, limit), service).with_graceful_shutdown(stop);
    if let Err(error) = served.await {
        tracing::error!(%error, "the HTTP server ended");
    }
}

/// Counts a request when it is answered, since its user is known only then.
async fn count(request: Request, next: Next) -> Response {
    let client = request.extensions().get::<ConnectInfo<Client>>();
    let client = client.map(|info| info.0.0.clone()).unwrap_or_default();
    let agent = request.headers().get(header::USER_AGENT).cloned();
    let response = next.run(request).await;
    client.note(Event::Request {
        client_id: None,
        software: agent.as_ref().and_then(|agent| agent.to_str().ok()),
    });
    if response.status().as_u16() >= 400 {
        client.note(Event::Error);
    }
    response
}

/// Connections of the network seam, without an end.
type Clients = stream::BoxStream<'static, (BoxStream, Principal)>;

/// The same as axum takes them.
struct Pages(Clients, Evicting);

impl axum::serve::Listener for Pages {
    type Io = BoxStream;
    type Addr = Principal;

    async fn accept(&mut self) -> (BoxStream, Principal) {
        match self.0.next().await {
            Some((stream, client)) => (self.1.admit(stream).await, client),
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> std::io::Result<Principal> {
        Ok(Principal::default())
    }
}

/// Who is at the other end of a connection.
#[derive(Clone)]
struct Client(Principal);

impl Connected<IncomingStream<'_, Pages>> for Client {
    fn connect_info(stream: IncomingStream<'_, Pages>) -> Self {
        Self(stream.remote_addr().clone())
    }
}

async fn index(State(core): State<Arc<Core>>) -> String {
    format!(
        "imprint node {}\n\n/metrics  counters and gauges for Prometheus\n/readyz   200 when a write would work\n/livez    200 while the process serves\n",
        core.node_id()
    )
}

async fn ready(State(core): State<Arc<Core>>) -> Response {
    match core.readiness() {
        Ok(()) => "ready\n".into_response(),
        Err(reason) => {
            let reason = format!("not ready: {reason}\n");
            (StatusCode::SERVICE_UNAVAILABLE, reason).into_response()
        }
    }
}

async fn metrics(State(core): State<Arc<Core>>) -> Response {
    match core.metrics().encode() {
        Ok(page) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], page).into_response(),
        Err(_) => {
            let text = "the metrics could not be written\n";
            (StatusCode::INTERNAL_SERVER_ERROR, text).into_response()
        }
    }
}
