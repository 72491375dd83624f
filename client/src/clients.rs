//! The calls behind `imprint client` and `imprint top`; see `clients.proto`.

use crate::admin::Admin;
use crate::error::ClientError;
use crate::unary::Policy;
use imprint_proto::v1;
use std::time::Duration;

impl Admin {
    /// The clients' connections to all nodes, or their sums by user, address, client or topic. The request's window is added to
    /// the deadline.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND` or `INVALID_ARGUMENT` for the filter, or one of the [common errors](ClientError#common-errors). A node
    /// that does not answer is named in the result.
    pub async fn list_clients(
        &self,
        request: v1::ListClientsRequest,
    ) -> Result<v1::ListClientsResponse, ClientError> {
        let policy = Policy {
            wait: Duration::from_millis(request.window_ms.into()),
            ..Policy::idempotent()
        };
        self.client.ask_with(request, policy).await
    }

    /// Closes the connections that match the filter, except the one that carries this call. Their clients may connect again.
    ///
    /// # Errors
    /// As for [`Admin::list_clients`], and `INVALID_ARGUMENT` for an empty filter. If the outcome is unknown, connections may
    /// have been closed.
    pub async fn disconnect_clients(
        &self,
        filter: v1::ClientFilter,
    ) -> Result<v1::DisconnectClientsResponse, ClientError> {
        let filter = Some(filter);
        let request = v1::DisconnectClientsRequest { filter };
        self.client.ask_with(request, Policy::once()).await
    }
}
