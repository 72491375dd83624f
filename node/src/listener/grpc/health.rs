//! `grpc.health.v1`: serving means that a write through this node would work.

use crate::core::Core;
use imprint_proto::v1::{admin_service_server, group_service_server, log_service_server};
use std::{sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;
use tonic_health::{ServingStatus, server::HealthReporter};

/// How often readiness is looked at; more often while somebody may wait for it.
const LOOK_EVERY: Duration = Duration::from_millis(200);
const LOOK_EVERY_UNREADY: Duration = Duration::from_millis(10);

/// Keeps the reporter up to date until the node stops; then reports NOT_SERVING and cancels `stopped`.
pub(super) async fn follow(core: Arc<Core>, reporter: HealthReporter, stopped: CancellationToken) {
    let services = [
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
    ];
    let mut told = None;
    loop {
        let stopping = core.is_stopping();
        let readiness = core.readiness();
        if told != Some(readiness.is_ok()) {
            match &readiness {
                Ok(()) => tracing::info!("ready: writes through this node work"),
                Err(reason) => tracing::info!(%reason, "not ready"),
            }
            let status = match readiness {
                Ok(()) => ServingStatus::Serving,
                Err(_) => ServingStatus::NotServing,
            };
            for service in services {
                reporter.set_service_status(service, status).await;
            }
            told = Some(status == ServingStatus::Serving);
        }
        if stopping {
            return stopped.cancel();
        }
        let pause = match told {
            Some(true) => LOOK_EVERY,
            _ => LOOK_EVERY_UNREADY,
        };
        let _ = tokio::time::timeout(pause, core.node.stopped()).await;
    }
}
