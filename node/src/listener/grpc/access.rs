//! `imprint.v1.AccessService`, over [`Core`].

use super::services::{answer, open};
use crate::core::Core;
use imprint_proto::v1::{self, access_service_server::AccessService};
use std::{sync::Arc, time::Duration};
use tonic::{Request, Response, Status};

pub(super) struct Access(pub Arc<Core>);

macro_rules! service {
    ($($name:ident($request:ident) -> $response:ident;)*) => {
        #[tonic::async_trait]
        impl AccessService for Access {$(
            async fn $name(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let (context, request) = open(&self.0, request, Duration::ZERO);
                answer(&self.0, &context, self.0.$name(request, &context).await)
            }
        )*}
    };
}

service! {
    create_user(CreateUserRequest) -> CreateUserResponse;
    update_user(UpdateUserRequest) -> UpdateUserResponse;
    delete_user(DeleteUserRequest) -> DeleteUserResponse;
    list_users(ListUsersRequest) -> ListUsersResponse;
    who_am_i(WhoAmIRequest) -> WhoAmIResponse;
    create_token(CreateTokenRequest) -> CreateTokenResponse;
    revoke_token(RevokeTokenRequest) -> RevokeTokenResponse;
    create_acls(CreateAclsRequest) -> CreateAclsResponse;
    delete_acls(DeleteAclsRequest) -> DeleteAclsResponse;
    list_acls(ListAclsRequest) -> ListAclsResponse;
}
