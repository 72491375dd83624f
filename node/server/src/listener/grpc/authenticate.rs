//! Authenticates every call but health checks, before its body is read. [`Core`] checks the rights.

use super::services::has_rule;
use crate::{
    failure::{Failure, Reason},
    request::{Caller, Identity},
};
use imprint_node_core::Core;
use std::{
    sync::Arc,
    task::{Context, Poll},
};
use tonic::{
    body::Body,
    codegen::{
        BoxFuture,
        http::{Request, Response, header::AUTHORIZATION, request::Parts},
    },
};
use tower::{Layer, Service};

/// Probes have no credentials.
const ANONYMOUS: &str = "/grpc.health.v1.Health/";

#[derive(Clone)]
pub(super) struct Authenticate(pub Arc<Core>);

impl<S> Layer<S> for Authenticate {
    type Service = Authenticated<S>;

    fn layer(&self, inner: S) -> Authenticated<S> {
        let core = Arc::clone(&self.0);
        Authenticated { inner, core }
    }
}

#[derive(Clone)]
pub(super) struct Authenticated<S> {
    inner: S,
    core: Arc<Core>,
}

impl<S> Service<Request<Body>> for Authenticated<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<Response<Body>, S::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let has_header = request.headers().contains_key(AUTHORIZATION);
        let is_anonymous = match request
            .extensions()
            .get::<Caller>()
            .map(|caller| &caller.identity)
        {
            Some(Identity::Client(client)) => self.core.logins.is_anonymous(client, has_header),
            _ => false,
        };
        if is_anonymous || request.uri().path().starts_with(ANONYMOUS) {
            return Box::pin(self.inner.call(request));
        }
        // Only the service that was polled is ready.
        let fresh = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, fresh);
        let core = Arc::clone(&self.core);
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            match log_in(&core, &mut head).await {
                Ok(()) => inner.call(Request::from_parts(head, body)).await,
                Err(failure) => Ok(failure.into_status(|_| None).into_http()),
            }
        })
    }
}

/// Replaces the call's credentials with its principal.
async fn log_in(core: &Core, head: &mut Parts) -> Result<(), Failure> {
    let header = head.headers.remove(AUTHORIZATION);
    let Some(caller) = head.extensions.get_mut::<Caller>() else {
        return Err(Failure::internal("the call has no connection"));
    };
    let header = header.as_ref().map(|value| value.as_bytes());
    if let Some(login) = core.logins.identify(&caller.principal(), header).await? {
        caller.log_in(login);
    }
    check_has_rule(head.uri.path())
}

/// A method without a row in the table of calls has no rule, and is not served.
fn check_has_rule(path: &str) -> Result<(), Failure> {
    if has_rule(path) {
        return Ok(());
    }
    let message = format!("{path} is unknown or has no access rule");
    Err(Failure::new(Reason::Unsupported, message))
}
