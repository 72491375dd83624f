//! The calls that can move a topic's keys, or make it rely on their places: more partitions, another partitioner, and compaction.

use crate::{Core, queues::moved_keys::Grower};
use imprint_node_base::{
    failure::{Failure, Subreason},
    request::CallContext,
};
use imprint_node_state::controller::{
    TopicRecord,
    assignment::Assignments,
    settings::{CLEANUP_POLICY, COMPACTION, PARTITIONER, TopicSettings},
};
use imprint_proto::v1;

impl Core {
    pub(crate) async fn grown_topic(
        &self,
        request: v1::AddPartitionsRequest,
        context: &CallContext,
    ) -> Result<v1::AddPartitionsResponse, Failure> {
        let checked = self.check_growth(&request, Vec::new(), Grower::Native, context);
        let key_warnings = Box::pin(checked).await?;
        let mut response = self.admin.add_partitions(request, context).await?;
        response.key_warnings = key_warnings;
        response.warnings.extend_from_slice(&response.key_warnings);
        self.hide_settings(&mut response.topic, context);
        Ok(response)
    }

    /// Returns what the growth breaks by moving keys, unless that or anything else refuses it.
    pub(super) async fn check_growth(
        &self,
        request: &v1::AddPartitionsRequest,
        assignments: Assignments,
        grower: Grower,
        context: &CallContext,
    ) -> Result<Vec<String>, Failure> {
        let trial = v1::AddPartitionsRequest {
            dry_run: true,
            ..request.clone()
        };
        self.admin.grow(trial, assignments, context).await?;
        self.queues.check_moved_keys(request, grower, context).await
    }

    pub(crate) async fn changed_topic(
        &self,
        request: v1::UpdateTopicRequest,
        context: &CallContext,
    ) -> Result<v1::UpdateTopicResponse, Failure> {
        let broken = self.check_moved_keys(&request, context).await?;
        let mut response = self.admin.update_topic(request, context).await?;
        response.warnings.extend(broken);
        Ok(response)
    }

    /// Returns what the change breaks by moving keys, unless the request does not accept that.
    pub(crate) async fn check_moved_keys(
        &self,
        request: &v1::UpdateTopicRequest,
        context: &CallContext,
    ) -> Result<Vec<String>, Failure> {
        let broken = Box::pin(self.broken_by_change(request.clone(), context)).await?;
        if !broken.is_empty() && !request.move_keys {
            return Err(Subreason::ConfirmationRequired.failure(format!(
                "{}. To accept that, pass --move-keys to `imprint topic alter` or `apply` (move_keys in gRPC)",
                broken.join(", and ")
            )));
        }
        Ok(broken)
    }

    pub(crate) async fn previewed_change(
        &self,
        request: v1::PreviewTopicUpdateRequest,
        context: &CallContext,
    ) -> Result<v1::UpdateTopicResponse, Failure> {
        let change = v1::UpdateTopicRequest {
            name: request.name.clone(),
            set: request.set.clone(),
            unset: request.unset.clone(),
            ..Default::default()
        };
        let mut response = self.admin.preview_topic_update(request, context).await?;
        let broken = Box::pin(self.broken_by_change(change, context)).await?;
        response.warnings.extend(broken);
        Ok(response)
    }

    /// What breaks if the change names another hash than the one that placed the stored keys, or compacts keys that have moved.
    async fn broken_by_change(
        &self,
        request: v1::UpdateTopicRequest,
        context: &CallContext,
    ) -> Result<Vec<String>, Failure> {
        let is_accepted = request.move_keys;
        let update = self.admin.update_command(request, context).await?;
        let mut names = update.set.keys().chain(&update.unset);
        let may_compact = |name: &String| [CLEANUP_POLICY.name, COMPACTION.name].contains(&&**name);
        if !names.any(|name| name == PARTITIONER.name || (may_compact(name) && !is_accepted)) {
            return Ok(Vec::new());
        }
        self.node.check_formed()?;
        self.router.catch_up_with_controller(context).await?;
        let (before, after) = self.admin.try_update(update)?;
        if after.partitions.len() < 2 {
            return Ok(Vec::new());
        }
        if let Some(hash) = after.partitioner()
            && before.partitioner() != Some(hash)
            && !self.fetch.placed_every_key(hash, &before).await
        {
            return Ok(self.queues.broken_by_partitioner(&after, context).await);
        }
        let compacts = |topic: &TopicRecord| TopicSettings::of(&topic.settings).is_compacted();
        if compacts(&before) || !compacts(&after) || !self.fetch.may_have_split_keys(&before).await
        {
            return Ok(Vec::new());
        }
        Ok(vec![format!(
            "no one hash is known to have placed all keys of topic {:?}, as after it gained partitions, so compaction may keep a \
             key's old value in another partition, even after a tombstone",
            after.name
        )])
    }
}
