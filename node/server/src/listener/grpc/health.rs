//! `grpc.health.v1`: serving means that a write through this node would work.

use imprint_node_core::Core;
use imprint_proto::v1::{admin_service_server, group_service_server, log_service_server};
use imprint_raft::timers;
use std::{sync::Arc, time::Duration};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic_health::{ServingStatus, server::HealthReporter};

/// How often readiness is looked at; more often while somebody may wait for it.
const LOOK_EVERY: Duration = Duration::from_millis(200);
const LOOK_EVERY_UNREADY: Duration = Duration::from_millis(10);

const SERVICES: [&str; 13] = [
    "",
    log_service_server::SERVICE_NAME,
    admin_service_server::SERVICE_NAME,
    group_service_server::SERVICE_NAME,
    imprint_proto::v1::queue_service_server::SERVICE_NAME,
    imprint_proto::v1::access_service_server::SERVICE_NAME,
    imprint_proto::v1::transaction_service_server::SERVICE_NAME,
    imprint_proto::v1::backup_service_server::SERVICE_NAME,
    imprint_proto::v1::member_service_server::SERVICE_NAME,
    imprint_proto::v1::operations_service_server::SERVICE_NAME,
    imprint_proto::v1::mirror_service_server::SERVICE_NAME,
    imprint_proto::v1::schema_service_server::SERVICE_NAME,
    imprint_proto::v1::tenant_service_server::SERVICE_NAME,
];

/// Keeps the reporter up to date until the node stops; then reports NOT_SERVING and cancels `stopped`.
/// The first status is reported before this returns, since a new reporter says SERVING.
pub(super) async fn follow(
    core: Arc<Core>,
    reporter: HealthReporter,
    stopped: CancellationToken,
) -> AbortOnDropHandle<()> {
    let mut is_ready = report(&core, &reporter, None).await;
    AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            let pause = if is_ready {
                LOOK_EVERY
            } else {
                LOOK_EVERY_UNREADY
            };
            let next = timers::next_run(tokio::time::Instant::now(), pause);
            let _ = tokio::time::timeout_at(next, core.node.stopped()).await;
            let stopping = core.is_stopping();
            is_ready = report(&core, &reporter, Some(is_ready)).await;
            if stopping {
                return stopped.cancel();
            }
        }
    }))
}

/// Returns whether the node is ready, and reports it if that has changed.
async fn report(core: &Core, reporter: &HealthReporter, was_ready: Option<bool>) -> bool {
    let readiness = core.readiness();
    if was_ready != Some(readiness.is_ok()) {
        let status = match &readiness {
            Ok(()) => {
                tracing::info!("ready: writes through this node work");
                ServingStatus::Serving
            }
            Err(reason) => {
                tracing::info!(%reason, "not ready");
                ServingStatus::NotServing
            }
        };
        for service in SERVICES {
            reporter.set_service_status(service, status).await;
        }
    }
    readiness.is_ok()
}
