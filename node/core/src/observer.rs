//! Makes the calls of a health check inside a node.

use crate::{Core, views::health::Cluster};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_proto::{paging::fold_pages, v1};
use tonic::Code;

/// This node, for one caller.
pub struct Observer<'a> {
    pub core: &'a Core,
    pub context: &'a CallContext,
    /// The check of keys reads messages, which counts as consumption. Without it, the last check's warning is repeated.
    pub check_keys: bool,
}

impl Cluster for Observer<'_> {
    type Error = Failure;

    fn code(error: &Failure) -> Code {
        error.code()
    }

    async fn replication_status(&self) -> Result<v1::ReplicationStatus, Failure> {
        let request = v1::GetReplicationStatusRequest {
            check_keys: self.check_keys,
        };
        self.core.call(request, self.context).await
    }

    async fn topics(&self) -> Result<Vec<String>, Failure> {
        fold_pages(
            Vec::new(),
            |mut names: Vec<String>, page_token| async move {
                let request = v1::ListTopicsRequest {
                    page_token,
                    include_internal: true,
                    ..Default::default()
                };
                let page = self.core.call(request, self.context).await?;
                names.extend(page.topics.into_iter().map(|topic| topic.name));
                Ok((names, page.next_page_token))
            },
        )
        .await
    }

    async fn partitions(&self, topic: &str) -> Result<Vec<v1::PartitionDescription>, Failure> {
        let request = v1::DescribePartitionsRequest {
            topic: topic.to_owned(),
            sample_compression: false,
        };
        Ok(self.core.call(request, self.context).await?.partitions)
    }
}
