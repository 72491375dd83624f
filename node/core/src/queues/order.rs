//! Turns a queue's key order on and off.
//!
//! The group's config says which mode is wanted, and each partition's state which one holds. A dispatcher orders a partition whose
//! group wants it. Only a change of the config ends the order, so a queue that came from a backup or a link keeps it.

use super::{QueueDetail, Queues};
use crate::configs::GroupConfigs;
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::{
    controller::configs::{ChangeConfigs, SHARE_ORDER, is_key_order},
    queues::{QueueChange, SetOrder},
};
use std::time::Duration;

const CATCH_UP_WITHIN: Duration = Duration::from_secs(5);

impl Queues {
    pub(super) fn wants_order(&self, group: &str) -> bool {
        let state = self.node.controller();
        GroupConfigs::of(&state, &self.node.settings, group).is_ordered()
    }

    /// As [`Queues::wants_order`]. This node may not have heard yet that the order has ended.
    pub(super) async fn surely_wants_order(&self, group: &str) -> Result<bool, Failure> {
        if self.wants_order(group) {
            let context = &CallContext::node(CATCH_UP_WITHIN);
            self.router.catch_up_with_controller(context).await?;
        }
        Ok(self.wants_order(group))
    }

    /// The groups whose queues `change` puts into another mode. Refuses if messages are in flight there.
    pub(super) async fn check_order_changes(
        &self,
        change: &ChangeConfigs,
        context: &CallContext,
    ) -> Result<Vec<(String, SetOrder)>, Failure> {
        let (as_node, mut changes) = (&CallContext::node(context.left()), Vec::new());
        for (group, edits) in &change.groups {
            let Some(value) = edits.get(SHARE_ORDER.name) else {
                continue;
            };
            let is_ordered = is_key_order(value.as_deref());
            let mut queues = self
                .describe_queues(group, QueueDetail::State, as_node)
                .await?;
            queues.retain(|queue| queue.is_ordered != is_ordered);
            let begun = queues.iter().filter(|queue| !queue.is_drained).count();
            if begun > 0 {
                let problem = format!(
                    "queue {group:?} has begun messages in {begun} partition(s), and a change of its order could break theirs; let the \
                     workers finish them, or stop the workers and `imprint group reset` those partitions to the start offsets that \
                     `imprint group describe` shows, which repeats the later messages and forgets the kept ones"
                );
                return Err(Failure::invalid(SHARE_ORDER.name, problem));
            }
            changes.extend((!queues.is_empty()).then(|| (group.clone(), SetOrder { is_ordered })));
        }
        Ok(changes)
    }

    /// After the configs have changed.
    pub(super) async fn change_orders(
        &self,
        changes: Vec<(String, SetOrder)>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        for (group, order) in changes {
            self.change_each(&group, None, QueueChange::SetOrder(order), context)
                .await?;
        }
        Ok(())
    }
}
