//! The calls behind `imprint tenant`; see `tenants.proto`.

use crate::client::Client;
use crate::error::ClientError;
use crate::unary::Policy;
use imprint_proto::v1;

/// Administers tenants: limits and defaults for the topics whose names begin with a prefix.
#[derive(Debug, Clone)]
pub struct Tenants {
    client: Client,
}

impl Client {
    /// Returns a handle for tenants. Changing them needs `admin` on the cluster.
    pub fn tenants(&self) -> Tenants {
        Tenants {
            client: self.clone(),
        }
    }
}

impl Tenants {
    /// Creates a tenant or replaces its whole definition, or with `dry_run` only checks it. Returns its canonical spelling.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, `STALE` if `expected_revision` is outdated, `FEATURE_INACTIVE` before logical version 9, or one of the
    /// [common errors](ClientError#common-errors). Repeating the call is safe.
    pub async fn set(
        &self,
        request: v1::SetTenantRequest,
    ) -> Result<v1::SetTenantResponse, ClientError> {
        self.client.ask(request).await
    }

    /// The tenants that the caller may see, with their usage, sorted by prefix.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn list(&self) -> Result<v1::ListTenantsResponse, ClientError> {
        self.list_matching(None).await
    }

    /// One tenant, with the usage of each of its topics.
    ///
    /// # Errors
    /// `TENANT_NOT_FOUND`, or one of the [common errors](ClientError#common-errors).
    pub async fn describe(&self, prefix: &str) -> Result<v1::TenantUsage, ClientError> {
        let mut tenants = self.list_matching(Some(prefix)).await?.tenants;
        Ok(tenants.pop().unwrap_or_default())
    }

    /// Removes a tenant's limits and defaults. Its topics stay.
    ///
    /// # Errors
    /// `TENANT_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the tenant may
    /// have been deleted.
    pub async fn delete(&self, prefix: &str) -> Result<(), ClientError> {
        let request = v1::DeleteTenantRequest {
            prefix: prefix.into(),
        };
        self.client
            .ask_with(request, Policy::once())
            .await
            .map(drop)
    }

    async fn list_matching(
        &self,
        prefix: Option<&str>,
    ) -> Result<v1::ListTenantsResponse, ClientError> {
        let request = v1::ListTenantsRequest {
            prefix: prefix.map(str::to_owned),
        };
        let policy = Policy::idempotent().large_replies(&self.client);
        self.client.ask_with(request, policy).await
    }
}
