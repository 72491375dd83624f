//! What a consumer knows of its topic: the controller confirms it at the start, and lookups then find added partitions.
//!
//! A node that is cut off may still serve a topic that was deleted, or created again. Every read names the topic's id, so one
//! confirmed lookup keeps a consumer away from such a topic.

use crate::client::Client;
use crate::error::ClientError;
use imprint_proto::v1;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;

/// The time between two lookups of a topic's partitions.
const LOOK_UP_EVERY: Duration = Duration::from_secs(5);
/// No topic has this id, so a server that is asked for it catches up with the controller first.
const ABOVE_ALL_TOPIC_IDS: u64 = u64::MAX;

/// The ids that tell a topic and its partitions from others of the same name.
#[derive(Debug, Clone)]
pub(crate) struct TopicIds {
    pub topic: u64,
    /// By index.
    pub partitions: BTreeMap<u32, u64>,
}

impl TopicIds {
    pub(super) fn of(topic: &v1::Topic) -> TopicIds {
        let partitions = topic.partitions.iter();
        TopicIds {
            topic: topic.topic_id,
            partitions: partitions
                .map(|partition| (partition.index, partition.partition_id))
                .collect(),
        }
    }

    /// Compares the partitions' ids, since a restore changes the topic's.
    fn has_grown_from(&self, earlier: &TopicIds) -> bool {
        self.partitions.len() > earlier.partitions.len()
            && self.partitions.get(&0) == earlier.partitions.get(&0)
    }
}

impl Client {
    /// The topic that a [`Consumer`](crate::Consumer) would read now. The controller confirms it, unless this handle is
    /// [`with_stale_reads`](Client::with_stale_reads).
    ///
    /// # Errors
    /// [`STALE_READ`](crate::STALE_READ) if no server reaches the controller. `TOPIC_NOT_FOUND`, or one of the [common
    /// errors](ClientError#common-errors).
    pub async fn topic_to_read(&self, name: &str) -> Result<v1::Topic, ClientError> {
        let admin = self.admin();
        if self.reads_stale {
            return admin.get_topic(name).await;
        }
        let confirmed = admin.get_topic_since(name, ABOVE_ALL_TOPIC_IDS).await;
        confirmed.map_err(|error| match error.code() {
            Code::Unavailable | Code::DeadlineExceeded if !error.is_silence() => {
                let message = format!(
                    "the controller does not confirm topic {name}, which may have been deleted or created again: {error}"
                );
                ClientError::stale_read(message, error.server())
            }
            _ => error,
        })
    }

    /// A server that knows the name with an id below `min_topic_id` catches up first.
    pub(crate) async fn topic_ids(
        &self,
        topic: &str,
        min_topic_id: u64,
    ) -> Result<TopicIds, ClientError> {
        let topic = self.admin().get_topic_since(topic, min_topic_id).await?;
        Ok(TopicIds::of(&topic))
    }
}

/// Reports a topic's ids whenever it has gained partitions. Dropping it ends the lookups.
#[derive(Debug)]
pub(super) struct GrowthWatch {
    pub grown: mpsc::Receiver<TopicIds>,
    _task: AbortOnDropHandle<()>,
}

impl GrowthWatch {
    pub fn start(client: Client, topic: Arc<str>, mut known: TopicIds) -> GrowthWatch {
        let (sender, grown) = mpsc::channel(1);
        let task = tokio::spawn(async move {
            loop {
                sleep(LOOK_UP_EVERY).await;
                // Confirmed, since a server that is cut off would never show the growth. The readers report a topic that is
                // gone, and a cluster that is down.
                let found = client.topic_to_read(&topic).await;
                if let Ok(found) = found.map(|topic| TopicIds::of(&topic))
                    && found.has_grown_from(&known)
                {
                    known = found.clone();
                    // Fails only if the consumer was dropped.
                    let _ = sender.send(found).await;
                }
            }
        });
        GrowthWatch {
            grown,
            _task: AbortOnDropHandle::new(task),
        }
    }
}
