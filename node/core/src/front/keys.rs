//! The handlers that depend on a topic's partitioner.

use crate::{Core, admin::to_wire};
use imprint_client::Partitioner;
use imprint_node_base::finding::Code;
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_proto::v1;

impl Core {
    pub(crate) async fn visible_topic(
        &self,
        request: v1::GetTopicRequest,
        context: &CallContext,
    ) -> Result<v1::GetTopicResponse, Failure> {
        let topic = self.admin.find_topic(&request, context).await?;
        let partitioner = match request.settle_partitioner {
            true => self.fetch.settle_partitioner(&topic, context).await?,
            false if request.preview_partitioner => {
                self.fetch.expected_partitioner(&topic, context).await?
            }
            false => {
                let known = self.fetch.known_partitioner(&topic);
                known.unwrap_or(Partitioner::OfTopic)
            }
        };
        let mut response = v1::GetTopicResponse {
            topic: Some(v1::Topic {
                partitioner: partitioner.name().to_owned(),
                ..to_wire(&topic)
            }),
            ..Default::default()
        };
        let may = |right| self.may(context, right, Resource::Topic(&request.name));
        if request.detect_key_hash && (may(Right::Read) || may(Right::Write)) {
            let hashes = Box::pin(self.fetch.key_hashes(&topic)).await;
            [response.key_hash, response.second_key_hash] = hashes.map(str::to_owned);
        }
        self.hide_settings(&mut response.topic, context);
        Ok(response)
    }

    /// Sends to the partition that the keys choose, or to the requested one if there are none.
    pub(crate) async fn place_text(
        &self,
        mut request: v1::SendTextRequest,
        context: &CallContext,
    ) -> Result<v1::SendResponse, Failure> {
        let has_key = |message: &v1::TextMessage| !message.key.is_empty();
        if !request.exact_partition && request.messages.iter().any(has_key) {
            self.node.check_formed()?;
            let topic = self.router.find_topic(&request.topic, context).await?;
            let partitioner = self.fetch.settle_partitioner(&topic, context).await?;
            request.partition = partition_of(&request, partitioner, topic.partitions.len() as u32)?;
        }
        self.produce.send_text(request, context).await
    }

    pub(crate) async fn checked_replication_status(
        &self,
        request: v1::GetReplicationStatusRequest,
        context: &CallContext,
    ) -> Result<v1::ReplicationStatus, Failure> {
        let keys = Box::pin(self.fetch.mixed_keys_warning(request.check_keys, context));
        let status = self.operations.get_replication_status(request, context);
        let (status, keys) = futures_util::future::join(status, keys).await;
        let mut status = status?;
        status.warnings.extend(keys.clone());
        status
            .findings
            .extend(keys.map(|text| Code::KeysMixed.about_cluster(text)));
        Ok(status)
    }
}

/// The one partition of the request's keys. Protobuf cannot tell a requested partition 0 from none.
fn partition_of(
    request: &v1::SendTextRequest,
    partitioner: Partitioner,
    count: u32,
) -> Result<u32, Failure> {
    let mut chosen = Some(request.partition).filter(|partition| *partition != 0);
    let keys = request.messages.iter().map(|message| &message.key);
    for key in keys.filter(|key| !key.is_empty()) {
        let own = partitioner.partition(key.as_bytes(), count);
        let batch = *chosen.get_or_insert(own);
        if own != batch {
            let problem = format!(
                "key {key:?} belongs to partition {own}, but this call writes to partition {batch}; send it in a call of its own"
            );
            return Err(Failure::field(Reason::InvalidArgument, "messages", problem));
        }
    }
    Ok(chosen.unwrap_or_default())
}
