//! `imprint.v1.MemberService`.

use super::services::{answer, open};
use crate::core::Core;
use imprint_proto::v1::{self, member_service_server::MemberService};
use std::{sync::Arc, time::Duration};
use tonic::{Request, Response, Status};

pub(super) struct Members(pub Arc<Core>);

macro_rules! methods {
    ($($name:ident($request:ty) -> $response:ty;)*) => {
        #[tonic::async_trait]
        impl MemberService for Members {$(
            async fn $name(&self, request: Request<$request>) -> Result<Response<$response>, Status> {
                let (context, request) = open(&self.0, request, Duration::ZERO);
                let result = async {
                    let action = self.0.node.access.admit(&request, &context)?;
                    let result = self.0.membership.$name(request, &context).await;
                    action.ended(result.as_ref().err());
                    result
                };
                answer(&self.0, &context, result.await)
            }
        )*}
    };
}

methods! {
    list_members(v1::ListMembersRequest) -> v1::ListMembersResponse;
    add_member(v1::AddMemberRequest) -> v1::AddMemberResponse;
    remove_member(v1::RemoveMemberRequest) -> v1::MovesStatus;
    move_replicas(v1::MoveReplicasRequest) -> v1::MovesStatus;
    set_replication(v1::SetReplicationRequest) -> v1::MovesStatus;
    list_moves(v1::ListMovesRequest) -> v1::MovesStatus;
    cancel_moves(v1::CancelMovesRequest) -> v1::MovesStatus;
    set_move_throttle(v1::SetMoveThrottleRequest) -> v1::MovesStatus;
}
