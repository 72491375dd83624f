//! The services of the public contract, over [`Core`]; what carries batches to readers is in `readers`.

use super::{deadline, server::decompressing};
use crate::{
    access::Principal,
    clients::Event,
    failure::{Failure, Reason},
    request::{CallContext, Caller, Identity},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use imprint_node_base::finding;
use imprint_node_core::{
    Core, Items,
    batch_size::SizeLimit,
    calls::{Unary, with_calls},
};
use imprint_proto::unary::{ACCEPT_KEY, Encoded, Method, decode};
use imprint_proto::v1;
use prost::Message;
use std::{
    collections::BTreeSet,
    sync::{Arc, LazyLock},
    time::Duration,
};
use tokio::time::Instant;
use tonic::codegen::{BoxFuture, BoxStream, http};
use tonic::{Code, Request, Response, Status, Streaming, body::Body, server::Grpc};

/// Serves the rows of the table of calls: those of the log service through its generated server, the others through [`Services::route`].
#[derive(Clone)]
pub(super) struct Services(pub Arc<Core>);

/// Serves one method, from its encoded request to its encoded response.
type Handler = fn(Arc<Core>, &Request<Bytes>) -> Result<BoxFuture<Vec<u8>, Status>, Status>;

macro_rules! services {
    ($r:ident, $caller:ident:
        LogService { $($log_method:ident($log_request:ident) -> $log_response:ident $log_row:tt)* }
        + streams [$($stream:ident($input:ident) -> $output:ident)*] + readers [$($reader:ident)*]
        $($service:ident { $($method:ident($request:ident) -> $response:ident $row:tt)* })*
    ) => {
        #[tonic::async_trait]
        impl v1::log_service_server::LogService for Services {
            $(async fn $log_method(&self, request: Request<v1::$log_request>) -> Result<Response<v1::$log_response>, Status> {
                self.unary(request).await
            })*

            $(async fn $stream(&self, request: Request<Streaming<v1::$input>>) -> Result<Response<BoxStream<v1::$output>>, Status> {
                $stream(&self.0, request)
            })*
        }

        /// The methods of the log service, by their names in Rust.
        const LOG_METHODS: &[&str] = &[$(stringify!($log_method),)* $(stringify!($stream),)* $(stringify!($reader),)*];

        /// The paths of the other services' methods.
        const OTHER_PATHS: &[&str] = &[$($(v1::$request::PATH,)*)*];

        fn handler_of(path: &str) -> Option<Handler> {
            match path {
                $($(v1::$request::PATH => Some(unary_encoded::<v1::$request>),)*)*
                _ => None,
            }
        }
    };
}

with_calls!(services);

/// The services of the contract, by their full names.
pub(super) fn names() -> BTreeSet<&'static str> {
    let others = OTHER_PATHS.iter().filter_map(|path| path.split('/').nth(1));
    BTreeSet::from_iter(others.chain([v1::log_service_server::SERVICE_NAME]))
}

/// Whether a path is a method of the table, or reflection.
pub(super) fn has_rule(path: &str) -> bool {
    static PATHS: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
        let generated: [(&str, &[&str]); 3] = [
            (v1::log_service_server::SERVICE_NAME, LOG_METHODS),
            (
                "grpc.reflection.v1.ServerReflection",
                &["server_reflection_info"],
            ),
            (
                "grpc.reflection.v1alpha.ServerReflection",
                &["server_reflection_info"],
            ),
        ];
        let mut paths = BTreeSet::from_iter(OTHER_PATHS.iter().map(ToString::to_string));
        for (service, methods) in generated {
            paths.extend(
                methods
                    .iter()
                    .map(|name| format!("/{service}/{}", camel_case(name))),
            );
        }
        paths
    });
    PATHS.contains(path)
}

fn camel_case(name: &str) -> String {
    let words = name.split('_').filter_map(|word| word.split_at_checked(1));
    words
        .flat_map(|(first, rest)| [first.to_uppercase(), rest.to_owned()])
        .collect()
}

impl Services {
    /// Serves a call of any service but the log's.
    pub(super) async fn route(
        self,
        request: http::Request<axum::body::Body>,
        max_request: Option<usize>,
    ) -> http::Response<Body> {
        let Some(handler) = handler_of(request.uri().path()) else {
            return Status::unimplemented("").into_http();
        };
        let method = tower::service_fn(move |request| {
            let reply = handler(Arc::clone(&self.0), &request);
            async move { Ok::<_, Status>(Response::new(Bytes::from(reply?.await?))) }
        });
        let grpc = Grpc::new(Encoded).apply_max_message_size_config(max_request, None);
        decompressing!(grpc).unary(method, request).await
    }

    async fn unary<R: Unary>(&self, request: Request<R>) -> Result<Response<R::Response>, Status> {
        let (context, request) = open(&self.0, request);
        let result = self.0.call(request, &context).await;
        let status = |failure| status_of(&self.0, failure, &context.listener);
        result.map(Response::new).map_err(status)
    }
}

/// Compiled once for each method, so it holds only the steps that need the method's types.
fn unary_encoded<R: Unary>(
    core: Arc<Core>,
    request: &Request<Bytes>,
) -> Result<BoxFuture<Vec<u8>, Status>, Status> {
    let message = decode::<R>(request.get_ref().clone())?;
    let context = context_of(&core, request, message.wait(), message.longest());
    Ok(Box::pin(async move {
        match core.call(message, &context).await {
            Ok(response) => Ok(response.encode_to_vec()),
            Err(failure) => Err(status_of(&core, failure, &context.listener)),
        }
    }))
}

fn send_stream(
    core: &Arc<Core>,
    request: Request<Streaming<v1::SendStreamRequest>>,
) -> Result<Response<BoxStream<v1::SendStreamResponse>>, Status> {
    let caller = caller(&request);
    let (owned, listener) = (Arc::clone(core), Arc::clone(&caller.listener));
    let status = move |failure| status_of(&owned, failure, &listener);
    let requests = messages(request, Some(core.node.batch_sizes().ceiling));
    let client = caller.principal();
    let answers = core.open_send_stream(requests.boxed(), caller);
    let answers = counting_errors(answers.map_err(&status)?, client, |_| false);
    Ok(Response::new(
        answers.map(move |answer| answer.map_err(&status)).boxed(),
    ))
}

/// Counts the failure that ends a stream, and each of its answers that reports one.
pub(super) fn counting_errors<T: 'static>(
    answers: Items<T>,
    client: Principal,
    is_failure: fn(&T) -> bool,
) -> Items<T> {
    Box::pin(answers.map(move |answer| {
        if answer.as_ref().ok().is_none_or(is_failure) {
            client.note(Event::Error);
        }
        answer
    }))
}

/// Takes a request apart: how it arrived, and what it asks for.
pub(super) fn open<T: Unary>(core: &Core, request: Request<T>) -> (CallContext, T) {
    let message = request.get_ref();
    let context = context_of(core, &request, message.wait(), message.longest());
    (context, request.into_inner())
}

fn context_of<T>(
    core: &Core,
    request: &Request<T>,
    wait: Duration,
    longest: Option<Duration>,
) -> CallContext {
    let wished =
        longest.and_then(|longest| Some(deadline::wished(request.metadata())?.min(longest)));
    let timeout =
        wished.unwrap_or_else(|| deadline::timeout(request.metadata(), core.limits(), wait));
    // `timeout` already accounts for the client's deadline.
    let caller = Caller {
        ends: None,
        ..caller(request)
    };
    let context = caller.context(timeout);
    match request
        .metadata()
        .get(ACCEPT_KEY)
        .and_then(|codes| codes.to_str().ok())
    {
        Some(codes) => {
            let codes = codes.split(',').map(str::trim);
            context.accepting(codes.filter_map(finding::Code::named))
        }
        None => context,
    }
}

/// Who sent a request or opened a stream.
pub(super) fn caller<T>(request: &Request<T>) -> Caller {
    let accepted = request.extensions().get::<Caller>().cloned();
    let timeout = deadline::requested(request.metadata());
    Caller {
        ends: timeout.and_then(|timeout| Instant::now().checked_add(timeout)),
        ..accepted.unwrap_or_else(|| Caller::new(Identity::Client(Principal::default())))
    }
}

/// The messages of a stream, each counted as a request; one that can't be read is the client's mistake.
pub(super) fn messages<T: 'static>(
    request: Request<Streaming<T>>,
    batch_limit: Option<SizeLimit>,
) -> impl Stream<Item = Result<T, Failure>> + Send + Unpin + 'static
where
    Streaming<T>: Send,
{
    let client = caller(&request).principal();
    request.into_inner().map(move |message| {
        client.note(Event::Request {
            client_id: None,
            software: None,
        });
        message.map_err(|status| undecodable(&status, batch_limit))
    })
}

/// The codes with which tonic's decoder refuses a message that is too large, before and after decompression.
pub(super) fn is_size_limit(code: Code) -> bool {
    matches!(code, Code::OutOfRange | Code::ResourceExhausted)
}

/// Why tonic could not decode a request. `batch_limit` is set for the calls that carry a batch.
pub(super) fn undecodable(status: &Status, batch_limit: Option<SizeLimit>) -> Failure {
    let Some(limit) = batch_limit.filter(|_| is_size_limit(status.code())) else {
        return Failure::new(Reason::InvalidArgument, status.message());
    };
    limit.refusal("batch", "too large to read")
}

/// A failure as a client of that listener hears it.
pub(super) fn status_of(core: &Core, failure: Failure, listener: &str) -> Status {
    core.metrics().error(failure.reason_name());
    let state = core.controller();
    failure.into_status(|node| state.client_address(node, listener))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_path_of_a_row_has_a_rule() {
        for (path, expected) in [
            ("/imprint.v1.AccessService/WhoAmI", true),
            ("/imprint.v1.LogService/SendStream", true),
            ("/imprint.v1.LogService/Subscribe", true),
            (
                "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
                true,
            ),
            ("/imprint.v1.AccessService/who_am_i", false),
            ("/imprint.v1.LogService/WhoAmI", false),
            ("/imprint.v1.LogService/", false),
        ] {
            assert_eq!(has_rule(path), expected, "{path}");
        }
    }
}
