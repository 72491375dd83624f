//! The tonic server: its bounds and windows, and all services on one listener.

use super::{
    accept, authenticate::Authenticate, health, observe::Observe, readers::Readers,
    services::Services,
};
use crate::config::Limits;
use imprint_node_core::Core;
use imprint_proto::limits::DEFAULT_MAX_BATCH_BYTES;
use imprint_proto::v1::{
    FILE_DESCRIPTOR_SET, backup_service_server, log_service_server::LogServiceServer,
};
use imprint_raft::seams::Listener;
use std::{future::Future, sync::Arc, time::Duration};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::{service::Routes, transport::Server};

/// Room beside the batch in a message: names, numbers, the field's own header.
const WRAPPER_BYTES: u64 = 64 << 10;
/// What one call may have on its way unread: a stream of batches of a mebibyte doesn't stop after each of them.
const STREAM_WINDOW: u32 = 4 << 20;
/// What one connection may have on its way unread.
const CONNECTION_WINDOW: u32 = 8 << 20;
/// The largest HTTP/2 frame that we take: fewer, larger frames cost less.
const FRAME_BYTES: u32 = 1 << 20;
const HEADER_LIST_BYTES: u32 = crate::oidc::MAX_TOKEN_BYTES as u32 + (4 << 10);
/// A silent client is asked for a sign of life this often, and cut when it gives none in time.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Lets a service read compressed requests; its size limit applies after decompression too. The generated servers share no trait.
macro_rules! decompressing {
    ($service:expr) => {
        $service
            .accept_compressed(tonic::codec::CompressionEncoding::Gzip)
            .accept_compressed(tonic::codec::CompressionEncoding::Zstd)
    };
}
pub(super) use decompressing;

/// What serving one listener needs; the semaphore is shared by all listeners of a node.
pub struct ServerParts {
    pub core: Arc<Core>,
    pub calls: Arc<Semaphore>,
}

/// Serves one named listener until `stop` completes and the calls in flight have ended.
pub async fn serve(
    parts: ServerParts,
    name: &str,
    listener: Box<dyn Listener>,
    stop: impl Future<Output = ()>,
) -> Result<(), tonic::transport::Error> {
    parts.core.node.access.warn_if_exposed(listener.as_ref());
    let limits = parts.core.limits().clone();
    let metrics = Arc::clone(parts.core.metrics());
    let stopping = CancellationToken::new();
    let connections = accept::connections(
        listener,
        name,
        crate::clients::GRPC,
        limits.connection_bytes,
        Arc::clone(&parts.core.node),
        stopping.clone(),
    );
    let (reporter, health) = tonic_health::server::health_reporter();
    // Ends with this listener, however that ends.
    let _following = health::follow(Arc::clone(&parts.core), reporter, stopping.clone()).await;
    let ceiling = parts.core.node.batch_sizes().ceiling;
    let max_request = message_bytes(limits.max_batch_bytes);
    let take = max_request.max((ceiling.bytes + WRAPPER_BYTES) as usize);
    let give = message_bytes(limits.max_poll_bytes.max(ceiling.bytes));
    let services = Services(Arc::clone(&parts.core));
    let log = Readers {
        inner: decompressing!(LogServiceServer::new(services.clone()))
            .max_decoding_message_size(take)
            .max_encoding_message_size(give),
        core: Arc::clone(&parts.core),
        max_request,
    };
    let max_restore = message_bytes(ceiling.bytes.max(DEFAULT_MAX_BATCH_BYTES));
    let others = axum::Router::new().fallback(move |request: axum::extract::Request| {
        let service = request.uri().path().split('/').nth(1);
        let is_backup = service == Some(backup_service_server::SERVICE_NAME);
        services.route(request, is_backup.then_some(max_restore))
    });
    let observe = Observe {
        metrics,
        places: parts.calls,
        batch_limit: ceiling,
        stopping,
    };
    let mut server = tuned(&limits)
        .layer(observe)
        .layer(Authenticate(Arc::clone(&parts.core)))
        .add_routes(Routes::from(others))
        .add_service(log)
        .add_service(decompressing!(health));
    if let (Ok(v1), Ok(v1alpha)) = (reflection().build_v1(), reflection().build_v1alpha()) {
        server = server
            .add_service(decompressing!(v1))
            .add_service(decompressing!(v1alpha));
    }
    server.serve_with_incoming_shutdown(connections, stop).await
}

/// A batch over the limit is still read, so that its sender hears which limit it was.
fn message_bytes(batch: u64) -> usize {
    usize::try_from(batch.saturating_mul(2).saturating_add(WRAPPER_BYTES)).unwrap_or(usize::MAX)
}

fn reflection<'a>() -> tonic_reflection::server::Builder<'a> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
}

fn tuned(limits: &Limits) -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES)
        .max_concurrent_streams(limits.max_streams)
        // A client of a busy node may cancel all its calls before they are accepted. By default 20 end the connection.
        .http2_max_pending_accept_reset_streams(Some(limits.max_streams as usize))
        .http2_max_header_list_size(HEADER_LIST_BYTES)
        .http2_keepalive_interval(Some(KEEPALIVE_EVERY))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
}
