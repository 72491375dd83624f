//! Administration of users, tokens and ACLs.

use crate::client::Client;
use crate::error::ClientError;
use crate::unary::Policy;
use imprint_proto::v1;

/// Manages users, API tokens and ACLs. Most calls need `admin` on the cluster.
#[derive(Debug, Clone)]
pub struct Access {
    client: Client,
}

impl Client {
    /// Returns a handle for managing users and their rights.
    pub fn access(&self) -> Access {
        Access {
            client: self.clone(),
        }
    }
}

impl Access {
    /// Creates a user, who has no rights yet.
    ///
    /// # Errors
    /// `USER_EXISTS`, `ACCESS_LIMIT`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the
    /// user may have been created: check with [`Access::list_users`].
    pub async fn create_user(&self, request: v1::CreateUserRequest) -> Result<(), ClientError> {
        self.client
            .ask_with(request, Policy::once())
            .await
            .map(drop)
    }

    /// Changes a user's password or quotas.
    ///
    /// # Errors
    /// `USER_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the change may
    /// have been applied.
    pub async fn update_user(&self, request: v1::UpdateUserRequest) -> Result<(), ClientError> {
        self.client
            .ask_with(request, Policy::once())
            .await
            .map(drop)
    }

    /// Sets a new password, and keeps the old one valid for a while.
    ///
    /// # Errors
    /// `USER_NOT_FOUND`, `FEATURE_INACTIVE` before logical version 9, or one of the [common errors](ClientError#common-errors).
    /// If the outcome is unknown, the password may have changed.
    pub async fn rotate_password(
        &self,
        request: v1::RotatePasswordRequest,
    ) -> Result<(), ClientError> {
        self.client
            .ask_with(request, Policy::once())
            .await
            .map(drop)
    }

    /// Deletes a user with their tokens and ACLs.
    ///
    /// # Errors
    /// `USER_NOT_FOUND`, `USER_IN_USE` if a queue writes dead letters with their rights, or one of the [common
    /// errors](ClientError#common-errors). If the outcome is unknown, the user may have been deleted.
    pub async fn delete_user(&self, name: &str) -> Result<(), ClientError> {
        let request = v1::DeleteUserRequest { name: name.into() };
        self.client
            .ask_with(request, Policy::once())
            .await
            .map(drop)
    }

    /// Lists all users, sorted by name.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn list_users(&self) -> Result<Vec<v1::User>, ClientError> {
        Ok(self.client.ask(v1::ListUsersRequest {}).await?.users)
    }

    /// This client's user and rights.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn who_am_i(&self) -> Result<v1::WhoAmIResponse, ClientError> {
        self.client.ask(v1::WhoAmIRequest {}).await
    }

    /// Creates an API token. Its secret cannot be retrieved again.
    ///
    /// # Errors
    /// `USER_NOT_FOUND`, `ACCESS_LIMIT`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown,
    /// a token may have been created; its secret is lost, so revoke it.
    pub async fn create_token(
        &self,
        request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, ClientError> {
        self.client.ask_with(request, Policy::once()).await
    }

    /// Revokes the token with this id.
    ///
    /// # Errors
    /// `TOKEN_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the token may
    /// have been revoked.
    pub async fn revoke_token(&self, id: &str) -> Result<(), ClientError> {
        let request = v1::RevokeTokenRequest { id: id.into() };
        self.client
            .ask_with(request, Policy::once())
            .await
            .map(drop)
    }

    /// Grants rights, all or none.
    ///
    /// # Errors
    /// `USER_NOT_FOUND`, `ACCESS_LIMIT`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown,
    /// the rights may have been granted; repeating the call is safe.
    pub async fn grant(&self, acls: Vec<v1::Acl>) -> Result<(), ClientError> {
        let request = v1::CreateAclsRequest { acls };
        self.client.ask(request).await.map(drop)
    }

    /// Revokes exactly these ACLs, and returns those that existed.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors). If the outcome is unknown, the ACLs may have been revoked.
    pub async fn revoke(&self, acls: Vec<v1::Acl>) -> Result<Vec<v1::Acl>, ClientError> {
        Ok(self
            .client
            .ask_with(v1::DeleteAclsRequest { acls }, Policy::once())
            .await?
            .deleted)
    }

    /// Lists the ACLs of one user, or of all users.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn list_acls(&self, user: Option<&str>) -> Result<Vec<v1::Acl>, ClientError> {
        let user = user.unwrap_or_default().to_owned();
        Ok(self.client.ask(v1::ListAclsRequest { user }).await?.acls)
    }

    /// Adds ACL bindings with Kafka's meaning, all or none.
    ///
    /// # Errors
    /// `ACCESS_LIMIT`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the bindings may have
    /// been added; repeating the call is safe.
    pub async fn create_bindings(&self, bindings: Vec<v1::Binding>) -> Result<(), ClientError> {
        let request = v1::CreateBindingsRequest { bindings };
        self.client.ask(request).await.map(drop)
    }

    /// Removes exactly these bindings, and returns those that existed.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors). If the outcome is unknown, the bindings may have been removed.
    pub async fn delete_bindings(
        &self,
        bindings: Vec<v1::Binding>,
    ) -> Result<Vec<v1::Binding>, ClientError> {
        let request = v1::DeleteBindingsRequest { bindings };
        let response = self.client.ask_with(request, Policy::once()).await?;
        Ok(response.deleted)
    }

    /// Lists all bindings, sorted by resource.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn list_bindings(&self) -> Result<Vec<v1::Binding>, ClientError> {
        let request = v1::ListBindingsRequest {};
        Ok(self.client.ask(request).await?.bindings)
    }
}
