//! The calls behind `imprint export` and `imprint apply`; see `cluster_file.proto`.

use crate::admin::{Admin, REVIEW_WAIT};
use crate::error::ClientError;
use crate::unary::Policy;
use imprint_proto::v1::{self, file_step::Kind};
use std::time::Duration;

/// Added to the deadline of a comparison for each topic and queue, whose change the server tries out.
const WAIT_PER_ENTRY: Duration = Duration::from_millis(10);

impl Admin {
    /// The cluster's settings, tenants, topics, queue settings, users, rights and quotas, in a stable order and without secrets.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the caller may not see all that the sections hold, the code `Unimplemented` from a server before
    /// 0.1.9, or one of the [common errors](ClientError#common-errors).
    pub async fn export_cluster(
        &self,
        request: v1::ExportClusterRequest,
    ) -> Result<v1::ClusterFile, ClientError> {
        let policy = Policy::idempotent().large_replies(&self.client);
        self.client.ask_with(request, policy).await
    }

    /// How the cluster differs from a file, with the steps for [`Admin::apply_step`]. Changes nothing.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a mistake in the file, or those of [`Admin::export_cluster`]. Also check the `problem` of each difference.
    pub async fn compare_cluster(
        &self,
        request: v1::CompareClusterRequest,
    ) -> Result<v1::CompareClusterResponse, ClientError> {
        let file = request.file.as_ref();
        let entries = file.map_or(0, |file| file.topics.len() + file.queues.len());
        let policy = Policy {
            wait: REVIEW_WAIT + WAIT_PER_ENTRY * u32::try_from(entries).unwrap_or(u32::MAX),
            ..Policy::idempotent().large_replies(&self.client)
        };
        self.client.ask_with(request, policy).await
    }

    /// Takes a step of [`Admin::compare_cluster`], and returns its warnings. It is not repeated after an unknown outcome.
    ///
    /// # Errors
    /// `STALE` if what the step would replace has changed, or those of the step's own call.
    pub async fn apply_step(&self, step: v1::FileStep) -> Result<Vec<String>, ClientError> {
        let partitions = match &step.kind {
            Some(Kind::CreateTopic(create)) => create.partitions,
            Some(Kind::AddPartitions(add)) => add.total,
            _ => 0,
        };
        let request = v1::ApplyStepRequest { step: Some(step) };
        let policy = Policy::once_for_partitions(partitions);
        Ok(self.client.ask_with(request, policy).await?.warnings)
    }
}
