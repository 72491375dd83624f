//! Deletes a group. A share group's delivery state is not with its coordinator, so that takes two steps.

use super::Core;
use crate::{
    failure::{Failure, Reason},
    request_context::CallContext,
    version::SHARE_GROUPS,
};
use imprint_proto::v1;

impl Core {
    /// The delivery state goes first: after a failure the group is still listed, and can be deleted again.
    pub(super) async fn delete_any_group(
        &self,
        request: v1::DeleteGroupRequest,
        context: &CallContext,
    ) -> Result<v1::DeleteGroupResponse, Failure> {
        if !self.controller().versions.is_on(SHARE_GROUPS) {
            return self.coordinator.delete_group(request, context).await;
        }
        let group = request.group.clone();
        let is_missing = |failure: &Failure| failure.reason == Reason::GroupNotFound;
        let delete_queues = || Box::pin(self.delete_queues(&group, None, context));
        match self
            .coordinator
            .check_idle_share_group(&group, context)
            .await
        {
            Ok(()) => _ = delete_queues().await?,
            Err(failure) if is_missing(&failure) => {}
            Err(failure) => return Err(failure),
        }
        match self.coordinator.delete_group(request, context).await {
            // A client can fetch without ever joining.
            Err(failure) if is_missing(&failure) => match delete_queues().await? {
                true => Ok(v1::DeleteGroupResponse {}),
                false => Err(failure),
            },
            deleted => deleted,
        }
    }
}
