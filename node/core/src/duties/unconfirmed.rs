//! The deletions that wait because the controller has not confirmed this node's settings.

use imprint_node_base::failure::Failure;
use imprint_proto::ids::GroupId;
use std::collections::BTreeSet;
use tokio::sync::watch;

#[derive(Debug)]
pub(crate) struct Waiting {
    /// Of the first catch-up that failed.
    failure: Failure,
    groups: BTreeSet<GroupId>,
}

/// `None` from each catch-up with the controller until a deletion finds that the next one fails.
#[derive(Debug, Default)]
pub(crate) struct Unconfirmed(watch::Sender<Option<Waiting>>);

impl Unconfirmed {
    /// Watchers are notified only when the wait begins.
    pub fn note(&self, groups: impl IntoIterator<Item = GroupId>, failure: &Failure) {
        self.0.send_if_modified(|waiting| {
            let begins = waiting.is_none();
            if begins {
                tracing::warn!(%failure, "deletions wait until the controller confirms this node's settings");
            }
            let waiting = waiting.get_or_insert_with(|| Waiting {
                failure: failure.clone(),
                groups: BTreeSet::new(),
            });
            waiting.groups.extend(groups);
            begins
        });
    }

    pub fn clear(&self) {
        if self.0.send_if_modified(|waiting| waiting.take().is_some()) {
            tracing::info!("the controller has confirmed this node's settings; deletions resume");
        }
    }

    pub fn failure(&self) -> Option<Failure> {
        Some(self.0.borrow().as_ref()?.failure.clone())
    }

    /// Changes when a wait begins or ends.
    pub fn watch(&self) -> watch::Receiver<Option<Waiting>> {
        self.0.subscribe()
    }

    pub async fn until_waiting(&self) {
        // The sender is in `self`.
        _ = self.watch().wait_for(Option::is_some).await.map(drop);
    }

    /// Why nothing of this Raft group is deleted, if it waits.
    pub fn why(&self, group: GroupId) -> Option<String> {
        let waiting = self.0.borrow();
        let waiting = waiting.as_ref().filter(|it| it.groups.contains(&group))?;
        Some(format!(
            "the leader cannot confirm the topic's settings: {}",
            waiting.failure.message
        ))
    }

    /// The sentence for health. `label` names a Raft group.
    pub fn problem(&self, node: u64, label: impl FnOnce(GroupId) -> String) -> Option<String> {
        let waiting = self.0.borrow();
        let Waiting { failure, groups } = waiting.as_ref()?;
        Some(format!(
            "node {node} cannot confirm its settings, so it deletes nothing from {} partition(s), such as {}: {}",
            groups.len(),
            label(*groups.first()?),
            failure.message
        ))
    }
}
