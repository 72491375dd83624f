//! What queues do for an erasure, once no replica has its messages.

use super::{
    Queues,
    dispatcher::Order,
    reader::{Read, ReadMode, ReadRequest},
};
use crate::{Form, Found, routing::lookup::all_partitions};
use futures_util::future::join_all;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::{
    controller::TopicRecord,
    queues::{ErasedMessages, Phase, Queue, QueueChange, QueueEdit, QueuesState},
};
use imprint_proto::v1::Isolation;
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::{sync::oneshot, time::timeout_at};

const READ_BYTES: u32 = 256 << 10;
/// Of one change.
const MAX_RANGES: usize = 1_000;

/// One partition's queue.
pub(crate) struct Reader {
    pub group: String,
    /// Its partition of `@queues`.
    place: Found,
    queue: Queue,
}

impl Queues {
    /// Returns once this node's dispatchers have dropped what they have read ahead, and their claims on that are committed.
    pub(crate) async fn forget_batches(&self, context: &CallContext) -> Result<(), Failure> {
        let mut replies = Vec::new();
        for inbox in self.dispatchers.lock().values() {
            let (forget, reply) = oneshot::channel();
            _ = inbox.send(Order {
                forget: Some(forget),
                ..Order::default()
            });
            replies.push(reply);
        }
        let all = timeout_at(context.deadline, join_all(replies)).await;
        all.map(drop).map_err(|_| {
            Failure::new(
                Reason::DeadlineExceeded,
                "a claim waits for its coordinator",
            )
        })
    }

    pub(crate) async fn readers_of(
        &self,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> Result<Vec<Reader>, Failure> {
        let (ids, mut readers) = (
            btree::set(topic.partitions.iter().map(|one| one.partition_id)),
            Vec::new(),
        );
        let places = self.host.topic::<QueuesState>(context).await?;
        for place in places.as_ref().map_or(Vec::new(), all_partitions) {
            for (group, queues) in self.inspect(&place, None, context).await?.groups {
                let own = queues.into_iter().filter(|(id, _)| ids.contains(id));
                readers.extend(own.map(|(_, queue)| Reader {
                    group: group.clone(),
                    place: place.clone(),
                    queue,
                }));
            }
        }
        Ok(readers)
    }

    /// Finishes the topic's kept and waiting messages that its log no longer has. Returns whether a worker holds such a message.
    pub(crate) async fn pass_erased(
        &self,
        topic: &Arc<TopicRecord>,
        context: &CallContext,
    ) -> Result<bool, Failure> {
        let mut is_held = false;
        for Reader {
            group,
            place,
            queue,
        } in self.readers_of(topic, context).await?
        {
            let found = Found {
                topic: Arc::clone(topic),
                index: queue.partition,
            };
            let gaps = self.unfinished_gaps(&found, &queue).await?;
            is_held |= gaps
                .iter()
                .any(|gap| queue.count(gap.clone(), |span| span.phase == Phase::Held) > 0);
            let edits = Vec::from_iter(gaps.chunks(MAX_RANGES).map(|some| {
                let ranges = some.iter().map(|gap| (gap.start, gap.end)).collect();
                QueueEdit::of(
                    found.group().0,
                    QueueChange::Erased(ErasedMessages { ranges }),
                )
            }));
            // The reads may have taken long.
            self.edit(
                &place,
                &group,
                &edits,
                &CallContext::node(super::driver::ATTEMPT),
            )
            .await?;
        }
        Ok(is_held)
    }

    /// The ranges without a message in which the queue has something unfinished.
    async fn unfinished_gaps(
        &self,
        found: &Found,
        queue: &Queue,
    ) -> Result<Vec<Range<u64>>, Failure> {
        let (mut gaps, mut next) = (Vec::new(), 0);
        while let Some(offset) = queue.next_unfinished(next) {
            let request = ReadRequest {
                offset,
                max_bytes: READ_BYTES,
                mode: ReadMode {
                    isolation: Isolation::Uncommitted,
                    form: Form::Stored,
                },
                // The replica may be a little behind.
                wait: Duration::from_secs(1),
                queue_end: offset,
                verify_epoch: None,
            };
            let read = match self.read(found, request).await? {
                Read::Stretch(read) if read.offsets.end > offset => read,
                // The queue's own check of the log counts these.
                Read::Trimmed(gap) => {
                    next = gap.offsets.end.max(offset + 1);
                    continue;
                }
                // The log ends here, as a mirror's may.
                _ => break,
            };
            let runs = read
                .batches
                .iter()
                .flat_map(|one| one.messages.iter().cloned());
            next = offset;
            for run in runs.chain(std::iter::once(read.offsets.end..read.offsets.end)) {
                if queue.next_unfinished(next).is_some_and(|at| at < run.start) {
                    gaps.push(next..run.start);
                }
                next = run.end;
            }
        }
        Ok(gaps)
    }
}
