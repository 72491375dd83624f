//! `imprint.v1.BackupService`.

use super::services::{answer, open};
use crate::core::Core;
use imprint_proto::v1::{self, backup_service_server::BackupService};
use std::{sync::Arc, time::Duration};
use tonic::{Request, Response, Status};

pub(super) struct Backups(pub Arc<Core>);

macro_rules! methods {
    ($($name:ident($request:ty) -> $response:ty;)*) => {
        #[tonic::async_trait]
        impl BackupService for Backups {$(
            async fn $name(&self, request: Request<$request>) -> Result<Response<$response>, Status> {
                let (context, request) = open(&self.0, request, Duration::ZERO);
                let result = async {
                    let action = self.0.node.access.admit(&request, &context)?;
                    let result = Box::pin(self.0.backups().$name(request, &context)).await;
                    action.ended(result.as_ref().err());
                    result
                };
                answer(&self.0, &context, result.await)
            }
        )*}
    };
}

methods! {
    get_checkpoint(v1::GetCheckpointRequest) -> v1::Checkpoint;
    export_offsets(v1::ExportOffsetsRequest) -> v1::ExportOffsetsResponse;
    begin_restore(v1::BeginRestoreRequest) -> v1::BeginRestoreResponse;
    restore_batches(v1::RestoreBatchesRequest) -> v1::RestoreBatchesResponse;
    restore_offsets(v1::RestoreOffsetsRequest) -> v1::RestoreOffsetsResponse;
    finish_restore(v1::FinishRestoreRequest) -> v1::FinishRestoreResponse;
}
