//! `imprint.v1.OperationsService`.

use super::services::{answer, open};
use crate::core::Core;
use imprint_proto::v1::{self, operations_service_server::OperationsService};
use std::{sync::Arc, time::Duration};
use tonic::{Request, Response, Status};

/// Added to the default deadline: these calls wait for other nodes and for elections.
const WAIT: Duration = Duration::from_secs(25);

pub(super) struct Operations(pub Arc<Core>);

macro_rules! methods {
    ($($name:ident($request:ident) -> $response:ident;)*) => {
        #[tonic::async_trait]
        impl OperationsService for Operations {$(
            async fn $name(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let (context, request) = open(&self.0, request, WAIT);
                let result = self.0.$name(request, &context).await;
                answer(&self.0, &context, result)
            }
        )*}
    };
}

methods! {
    add_partitions(AddPartitionsRequest) -> AddPartitionsResponse;
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse;
    set_leader_balance(SetLeaderBalanceRequest) -> SetLeaderBalanceResponse;
    plan_rebalance(PlanRebalanceRequest) -> RebalancePlan;
    drain(DrainRequest) -> DrainStatus;
    undrain(UndrainRequest) -> DrainStatus;
    can_stop(CanStopRequest) -> CanStopResponse;
    get_replication_status(GetReplicationStatusRequest) -> ReplicationStatus;
}
