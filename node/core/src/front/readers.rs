//! Adds to a reader's description what only other services know: the transaction or the missing right that holds it up.

use crate::{Core, ask_each, fetch::at_offset, routing::position::open_transaction};
use imprint_node_base::{failure::Failure, request::CallContext, support::btree};
use imprint_proto::v1;
use std::time::Duration;
use tokio::time::timeout_at;

/// A description does not wait longer for names.
const NAMED_WITHIN: Duration = Duration::from_secs(2);

impl Core {
    pub(crate) async fn explained_group(
        &self,
        request: v1::DescribeGroupRequest,
        context: &CallContext,
    ) -> Result<v1::GroupDescription, Failure> {
        let mut group = Box::pin(self.coordinator.visible_group(request, context)).await?;
        let behind = group.partitions.iter().filter(|one| one.lag_messages() > 0);
        group.unreadable_topics = self.unreadable(&group.group, behind.map(|one| &one.topic));
        let open = group
            .partitions
            .iter_mut()
            .filter_map(|one| one.open_transaction.as_mut());
        self.name_transactions(open.collect(), context).await;
        Ok(group)
    }

    pub(crate) async fn explained_queue(
        &self,
        request: v1::DescribeQueueRequest,
        context: &CallContext,
    ) -> Result<v1::QueueDescription, Failure> {
        let mut queue = Box::pin(self.queues.describe_queue(request, context)).await?;
        let behind = queue.partitions.iter().filter(|one| one.backlog != Some(0));
        queue.unreadable_topics = self.unreadable(&queue.group, behind.map(|one| &one.topic));
        let open = queue
            .partitions
            .iter_mut()
            .filter_map(|one| one.open_transaction.as_mut());
        self.name_transactions(open.collect(), context).await;
        Ok(queue)
    }

    pub(crate) async fn explained_offsets(
        &self,
        request: v1::GetOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::GetOffsetsResponse, Failure> {
        let topic = request.with_transactions.then(|| request.topic.clone());
        let mut response = self.fetch.get_offsets(request, context).await?;
        let Some(topic) = &topic else {
            return Ok(response);
        };
        let looks = response.partitions.iter_mut().map(|one| async move {
            let found = self.router.find(topic, one.partition, context).await?;
            let stable = self.fetch.stable_end(&found, context).await?;
            let place = Box::pin(
                self.router
                    .place_of(&found, at_offset(stable), false, context),
            )
            .await?;
            one.open_transaction = open_transaction(&place, self.parts.clock.now_micros());
            Ok(())
        });
        ask_each(Vec::from_iter(looks))
            .await
            .into_iter()
            .collect::<Result<(), Failure>>()?;
        let open = response
            .partitions
            .iter_mut()
            .filter_map(|one| one.open_transaction.as_mut());
        self.name_transactions(open.collect(), context).await;
        Ok(response)
    }

    fn unreadable<'a>(&self, group: &str, topics: impl Iterator<Item = &'a String>) -> Vec<String> {
        self.node.access.unreadable_topics(
            &self.node.controller().sections.users,
            group,
            btree::set(topics),
        )
    }

    async fn name_transactions(&self, all: Vec<&mut v1::OpenTransaction>, context: &CallContext) {
        if all.is_empty() {
            return;
        }
        let (producers, brief) = (
            btree::set(all.iter().map(|one| one.producer_id)),
            context.within(NAMED_WITHIN.min(context.left() / 2)),
        );
        let names = timeout_at(
            brief.deadline,
            Box::pin(self.transactions.ids_of(producers, &brief)),
        )
        .await;
        let names = names.unwrap_or_default();
        for one in all {
            one.transactional_id = names.get(&one.producer_id).cloned().unwrap_or_default();
        }
    }
}
