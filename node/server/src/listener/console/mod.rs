//! The web console: the static files of `node/console`, and the JSON API that they call.
//!
//! The files hold no data and need no credentials. Each API request runs as its user, under the same rules as gRPC.
//!
//! The API is private to the files of the same binary. Offsets and node ids are strings in it, since JavaScript rounds numbers
//! above 2^53, and bytes are base64. `node/console/types.d.ts` describes the responses.

mod access;
mod actions;
mod assets;
mod changes;
mod clients;
mod cluster;
mod decode;
mod groups;
mod matcher;
mod messages;
mod node;
mod produce;
mod same_origin;
mod schemas;
mod search;
mod topic;
mod transactions;

pub(super) use assets::page_for;
pub(super) use same_origin::check_host;

use crate::{
    access::Principal,
    config::keys,
    failure::{Failure, Reason, Subreason},
    request::CallContext,
};
use axum::{
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, StatusCode, header},
    response::Response,
    routing::{MethodFilter, MethodRouter, on},
};
use futures_util::FutureExt;
use imprint_node_core::Core;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error},
};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};
use tokio::{sync::Semaphore, time::Instant};
use tonic::Code;

/// Every path of the console but `/` starts with this.
pub(super) const PREFIX: &str = "/console/";
const TIMEOUT: Duration = Duration::from_secs(8);
const MAX_QUERY_BYTES: usize = 4096;
const MAX_BODY_BYTES: usize = 1 << 20;

#[derive(Clone)]
enum Endpoint {
    Session,
    Cluster,
    Health,
    Topic,
    /// Holds the permit for the one verification that may run.
    Verify(Arc<Semaphore>),
    Groups,
    Group,
    Messages,
    Message,
    SearchRange,
    Search,
    Node,
    ClusterConfig,
    Transactions,
    Transaction,
    Mirrors,
    Tenants,
    Clients,
    Access,
    Review,
    Confirm,
    Produce,
    KeyHash,
    Subjects,
    Subject,
    Schema,
}

pub(super) fn routes() -> Vec<(&'static str, MethodRouter<Arc<Core>>)> {
    let endpoints = [
        ("/console/api/session", Endpoint::Session),
        ("/console/api/cluster", Endpoint::Cluster),
        ("/console/api/health", Endpoint::Health),
        ("/console/api/topic", Endpoint::Topic),
        (
            "/console/api/verify",
            Endpoint::Verify(Arc::new(Semaphore::new(1))),
        ),
        ("/console/api/groups", Endpoint::Groups),
        ("/console/api/group", Endpoint::Group),
        ("/console/api/messages", Endpoint::Messages),
        ("/console/api/message", Endpoint::Message),
        ("/console/api/search-range", Endpoint::SearchRange),
        ("/console/api/search", Endpoint::Search),
        ("/console/api/node", Endpoint::Node),
        ("/console/api/cluster-config", Endpoint::ClusterConfig),
        ("/console/api/transactions", Endpoint::Transactions),
        ("/console/api/transaction", Endpoint::Transaction),
        ("/console/api/mirrors", Endpoint::Mirrors),
        ("/console/api/tenants", Endpoint::Tenants),
        ("/console/api/clients", Endpoint::Clients),
        ("/console/api/access", Endpoint::Access),
        ("/console/api/review", Endpoint::Review),
        ("/console/api/confirm", Endpoint::Confirm),
        ("/console/api/produce", Endpoint::Produce),
        ("/console/api/key-hash", Endpoint::KeyHash),
        ("/console/api/subjects", Endpoint::Subjects),
        ("/console/api/subject", Endpoint::Subject),
        ("/console/api/schema", Endpoint::Schema),
    ];
    let mut routes = assets::routes();
    for (path, endpoint) in endpoints {
        let method = match endpoint {
            // A search is posted to keep its text out of the logs of proxies.
            Endpoint::Verify(_)
            | Endpoint::Search
            | Endpoint::Produce
            | Endpoint::Review
            | Endpoint::Confirm => MethodFilter::POST,
            _ => MethodFilter::GET,
        };
        let handler =
            move |State(core): State<Arc<Core>>, request: Request| respond(core, endpoint, request);
        routes.push((path, on(method, handler)));
    }
    routes
}

pub(super) fn is_enabled(core: &Core) -> bool {
    core.node.settings.get(keys::CONSOLE_ENABLED)
}

async fn respond(core: Arc<Core>, endpoint: Endpoint, request: Request) -> Response {
    let result = tokio::select! {
        result = call(&core, endpoint, request) => result,
        failure = core.node.stopped() => Err(failure),
    };
    let (status, body) = match result {
        Ok(body) => (StatusCode::OK, body),
        Err(failure) => (
            status_of(&failure),
            json!({ "reason": failure.reason_name(), "message": failure.message }),
        ),
    };
    let mut response = assets::response("application/json", body.to_string().into());
    *response.status_mut() = status;
    if status == StatusCode::UNAUTHORIZED {
        // `Basic` would open the browser's own dialog, which has no way to sign out.
        let challenge = HeaderValue::from_static(r#"Bearer realm="imprint""#);
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

async fn call(core: &Arc<Core>, endpoint: Endpoint, request: Request) -> Result<Value, Failure> {
    let (mut request, body) = request.into_parts();
    same_origin::check(core, &request.headers)?;
    // A page that has just opened only asks whether it needs credentials, which is no failed login.
    if matches!(endpoint, Endpoint::Session)
        && core.node.access.is_required()
        && !super::http::has_credentials(&request)
    {
        return Err(Subreason::Unauthenticated.failure("this node needs a login"));
    }
    let context = &super::http::log_in(core, &mut request, TIMEOUT).await?;
    let query = request.uri.query().unwrap_or_default();
    let handler = match endpoint {
        Endpoint::Session => return Ok(session(core, context)),
        Endpoint::Cluster => cluster::describe(core, context).map(Ok).boxed(),
        Endpoint::Health => cluster::health(core, query == "keys=true", context).boxed(),
        Endpoint::Topic => topic::describe(core, parse(query)?, context).boxed(),
        Endpoint::Verify(turn) => topic::verify(core, turn, parse(query)?, context).boxed(),
        Endpoint::Groups => groups::list(core, parse(query)?, context).boxed(),
        Endpoint::Group => groups::describe(core, parse(query)?, context).boxed(),
        Endpoint::Messages => messages::list(core, parse(query)?, context).boxed(),
        Endpoint::Message => messages::get(core, parse(query)?, context).boxed(),
        Endpoint::SearchRange => search::range(core, parse(query)?, context).boxed(),
        Endpoint::Search => search::step(core, read(body).await?, context).boxed(),
        Endpoint::Node => node::describe(core, parse(query)?, context).boxed(),
        Endpoint::ClusterConfig => node::cluster_config(core, context).boxed(),
        Endpoint::Transactions => transactions::list(core, parse(query)?, context).boxed(),
        Endpoint::Transaction => transactions::describe(core, parse(query)?, context).boxed(),
        Endpoint::Mirrors => cluster::links(core, context).boxed(),
        Endpoint::Tenants => cluster::tenants(core, context).boxed(),
        Endpoint::Clients => clients::list(core, parse(query)?, context).boxed(),
        Endpoint::Access => access::describe(core, context).boxed(),
        Endpoint::Review => actions::review(core, read(body).await?, context).boxed(),
        Endpoint::Confirm => actions::confirm(core, read(body).await?, context).boxed(),
        Endpoint::Produce => produce::produce(core, read(body).await?, context).boxed(),
        Endpoint::KeyHash => produce::defaults(core, parse(query)?, context).boxed(),
        Endpoint::Subjects => schemas::list(core, parse(query)?, context).boxed(),
        Endpoint::Subject => schemas::describe(core, parse(query)?, context).boxed(),
        Endpoint::Schema => schemas::get(core, parse(query)?, context).boxed(),
    };
    handler.await
}

fn session(core: &Core, context: &CallContext) -> Value {
    json!({
        "user": context.principal().and_then(Principal::user),
        "node": core.node_id().to_string(),
        "messages": messages::is_enabled(core),
        "actions": actions::is_enabled(core),
    })
}

/// The query for one topic or consumer group.
#[derive(Deserialize)]
struct Named {
    name: String,
}

fn parse<T: DeserializeOwned>(query: &str) -> Result<T, Failure> {
    if query.len() > MAX_QUERY_BYTES {
        let bytes = query.len();
        return Err(invalid(format!(
            "the query has {bytes} bytes; the limit is {MAX_QUERY_BYTES}"
        )));
    }
    serde_urlencoded::from_str(query).map_err(|error| invalid(format!("invalid query: {error}")))
}

/// The query for a page of a list.
#[derive(Deserialize)]
struct After {
    #[serde(default)]
    after: String,
}

async fn read<T: DeserializeOwned>(body: Body) -> Result<T, Failure> {
    let bytes = tokio::time::timeout(TIMEOUT, axum::body::to_bytes(body, MAX_BODY_BYTES)).await;
    let Ok(Ok(bytes)) = bytes else {
        return Err(invalid(format!(
            "the request is incomplete or too large; the limit is {MAX_BODY_BYTES} bytes"
        )));
    };
    serde_json::from_slice(&bytes)
        .map_err(|error| invalid(format!("invalid request: {:.200}", error.to_string())))
}

/// A number that is written as a string.
fn decimal<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let text = String::deserialize(from)?;
    // Rust would read `+1` as 1.
    let number = text.parse().ok().filter(|_| !text.starts_with('+'));
    number.ok_or_else(|| {
        D::Error::custom(format!(
            "\"{text:.32}\" is not a number from 0 to {}",
            u64::MAX
        ))
    })
}

fn invalid(message: String) -> Failure {
    Failure::new(Reason::InvalidArgument, message)
}

fn forbidden(message: &str) -> Failure {
    Subreason::PermissionDenied.failure(message)
}

/// The same caller with another deadline.
fn within(timeout: Duration, context: &CallContext) -> CallContext {
    CallContext {
        deadline: Instant::now() + timeout,
        ..context.clone()
    }
}

fn status_of(failure: &Failure) -> StatusCode {
    match failure.code() {
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists => StatusCode::CONFLICT,
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => {
            StatusCode::BAD_REQUEST
        }
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable | Code::DeadlineExceeded => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
