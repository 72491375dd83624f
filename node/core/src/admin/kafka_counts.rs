//! A follower's question for the bytes that its leader has counted for `retention_in_kafka_bytes`.

use super::Admin;
use crate::{forwarded, routing::leader::Effect};
use imprint_node_base::request::CallContext;
use imprint_node_state::retention::mirrored::{KafkaCountQuery, KafkaCounts};
use imprint_proto::ids::NodeId;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2);

impl Admin {
    /// `None` if the leader does not answer, or runs an older release. The next retention check asks again.
    pub(crate) async fn ask_kafka_counts(
        &self,
        leader: NodeId,
        query: KafkaCountQuery,
    ) -> Option<KafkaCounts> {
        let (call, context) = (forwarded::kafka_counts(&query), CallContext::node(TIMEOUT));
        self.router
            .forward(leader, call, Effect::Reads, &context)
            .await
            .ok()
    }
}
