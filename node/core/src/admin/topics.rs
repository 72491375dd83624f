//! Topics: create, get, list, update, delete.

use super::Admin;
use crate::{
    control::refusal,
    health::capacity::replica_memory_warning,
    routing::lookup::{all_partitions, check_not_internal},
};
use imprint_node_base::change;
use imprint_node_base::finding::Code;
use imprint_node_base::{
    access::{Resource, Right},
    config::{self, keys},
    failure::{Failure, Subreason},
    request::CallContext,
};
use imprint_node_state::{
    controller::{
        Command, ControllerState, CreateTopic, TopicRecord, UpdateTopic, Verdict, protection,
        settings,
    },
    tiering::NO_BUCKET,
};
use imprint_proto::{limits::BatchLimits, v1};
use std::{
    ops::Bound,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// Topics on a page when the caller doesn't say, and at most.
const PAGE_SIZE: usize = 1000;
/// This node applies what it has just heard to be committed within a heartbeat or two.
const UPDATE_SEEN_WITHIN: Duration = Duration::from_secs(1);

impl Admin {
    /// Creates a topic and answers once it is usable: each partition has a leader that this node
    /// knows of.
    pub async fn create_topic(
        &self,
        request: v1::CreateTopicRequest,
        context: &CallContext,
    ) -> Result<v1::CreateTopicResponse, Failure> {
        settings::check_units("settings", &request.settings).map_err(invalid)?;
        let topic = self
            .commit_topic(request, Vec::new(), false, context)
            .await?;
        self.router.wait_usable(&topic, context).await?;
        Ok(self.create_response(&topic, context))
    }

    pub(super) fn create_response(
        &self,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> v1::CreateTopicResponse {
        let mut warnings = self.node.retention_warnings(topic, context);
        warnings.extend(replica_memory_warning(&self.node, topic, context));
        warnings.extend(self.node.taken_name_warning(&topic.name, context));
        v1::CreateTopicResponse {
            topic: Some(to_wire(topic)),
            warnings,
        }
    }

    pub(super) async fn create_command(
        &self,
        request: v1::CreateTopicRequest,
        context: &CallContext,
    ) -> Result<CreateTopic, Failure> {
        self.node.check_not_stopping()?;
        let given = request.settings.into_iter().collect();
        let mut settings = settings::check_name(&request.name)
            .and_then(|()| settings::check_partitions(request.partitions))
            .and_then(|()| settings::canonical_or_unset("settings", &given))
            .map_err(invalid)?;
        self.check_batch_bytes("settings", &settings)?;
        self.node.check_formed()?;
        self.control.wait_all_registered(context).await?;
        // The topic keeps the defaults, so they must be current.
        Box::pin(self.router.catch_up_with_controller(context)).await?;
        Self::write_out_all_defaults(
            (&self.node.controller(), &self.node.settings),
            &request.name,
            &mut settings,
        );
        self.need_bucket("settings", &settings, context).await?;
        self.need_features(&settings, &[], context).await?;
        Box::pin(self.await_initial_features(context)).await;
        let is_on = |feature| self.node.controller().versions.is_on(feature);
        settings::write_out_initial(&mut settings, is_on);
        let mut token = [0; 16];
        self.entropy.fill(&mut token);
        Ok(CreateTopic {
            replication: self.replication_for(&request.name, request.replication, context),
            name: request.name,
            partitions: request.partitions,
            settings,
            token,
        })
    }

    /// A new cluster reaches its logical version just after it has formed. Its first topics should start like all later ones.
    async fn await_initial_features(&self, context: &CallContext) {
        let mut brief = context.clone();
        brief.deadline -= context.left() / 2;
        let initial = settings::ROWS.iter().filter(|row| row.initial.is_some());
        let features: Vec<_> = initial.filter_map(|row| row.feature).collect();
        for feature in features {
            if self.control.is_or_becomes_active(feature) {
                _ = self.control.need_feature(feature, &brief).await;
            }
        }
    }

    /// Those of the tenant, and then those of the cluster.
    pub(crate) fn write_out_all_defaults(
        (state, cluster): (&ControllerState, &config::Settings),
        name: &str,
        topic: &mut settings::Settings,
    ) {
        let tenant = state.sections.tenants.of(name);
        for (setting, value) in tenant.into_iter().flat_map(|it| &it.spec.defaults) {
            topic
                .entry(setting.clone())
                .or_insert_with(|| value.clone());
        }
        topic.retain(|_, value| *value != settings::UNSET);
        Self::write_out_defaults(cluster, topic);
    }

    pub(crate) fn write_out_defaults(cluster: &config::Settings, topic: &mut settings::Settings) {
        let policy = cluster.get(keys::TOPICS_DEFAULT_CLEANUP_POLICY);
        let defaults = [
            (
                settings::RETENTION_MS,
                cluster
                    .get(keys::TOPICS_DEFAULT_RETENTION)
                    .map(|it| it.as_millis().to_string()),
            ),
            (
                settings::RETENTION_BYTES,
                cluster
                    .get(keys::TOPICS_DEFAULT_RETENTION_BYTES)
                    .map(|it| it.to_string()),
            ),
            (
                settings::CLEANUP_POLICY,
                policy.filter(|it| it != settings::CLEANUP_POLICY.default),
            ),
        ];
        for (row, value) in defaults {
            if let Some(value) = value {
                topic.entry(row.name.to_owned()).or_insert(value);
            }
        }
        settings::write_out_roll(topic, cluster.get(keys::STORAGE_SEGMENT_BYTES));
    }

    fn replication_for(&self, name: &str, requested: u32, context: &CallContext) -> u32 {
        let of_tenant = u64::from(self.node.controller().tenant_min_replication(name));
        let least = of_tenant.max(self.node.settings.get(keys::TOPICS_MIN_REPLICATION));
        if requested == 0 && least > self.node.controller().default_replication().max(1) as u64 {
            return least as u32;
        }
        let (key, state) = (keys::TOPICS_RAISE_TWO_REPLICAS, self.node.controller());
        let is_chosen = self.node.settings.is_given(key)
            || state.sections.cluster_settings.set.contains_key(key.path);
        let raises = requested == 2
            && (self.node.settings.get(key) || context.is_kafka && !is_chosen)
            && state.placeable_nodes().len() >= 3;
        if raises { 3 } else { requested }
    }

    pub(crate) fn checked_update(
        &self,
        request: &v1::UpdateTopicRequest,
    ) -> Result<UpdateTopic, Failure> {
        check_not_internal(&request.name)?;
        let set = request.set.clone().into_iter().collect();
        let change = settings::Change::check(&set, &request.unset).map_err(invalid)?;
        settings::check_units("set", &set).map_err(invalid)?;
        self.check_batch_bytes("set", &change.set)?;
        let settings::Change { set, unset } = change.write_out_roll(self.node.segment_bytes());
        Ok(UpdateTopic {
            name: request.name.clone(),
            set,
            unset,
        })
    }

    pub(crate) async fn update_command(
        &self,
        request: &v1::UpdateTopicRequest,
        context: &CallContext,
    ) -> Result<UpdateTopic, Failure> {
        self.node.check_not_stopping()?;
        let update = self.checked_update(request)?;
        self.need_bucket("set", &update.set, context).await?;
        self.need_features(&update.set, &update.unset, context)
            .await?;
        Ok(update)
    }

    /// Fails unless every replica of the controller knows these settings.
    pub(super) async fn need_features(
        &self,
        set: &settings::Settings,
        unset: &[String],
        context: &CallContext,
    ) -> Result<(), Failure> {
        for feature in settings::features(set, unset) {
            Box::pin(self.control.need_feature(feature, context)).await?;
        }
        Ok(())
    }

    /// Fails if the settings turn tiering on in a cluster without a bucket. A bucket is never unset.
    pub(super) async fn need_bucket(
        &self,
        field: &str,
        set: &settings::Settings,
        context: &CallContext,
    ) -> Result<(), Failure> {
        if !settings::TopicSettings::of(set).tiered {
            return Ok(());
        }
        let field = format!("{field}.{}", settings::TIERED.name);
        let has_bucket = |state: &ControllerState| match state.sections.tiering.url {
            Some(_) => Ok(()),
            None => Err(Failure::invalid(
                &field,
                format!("tiered storage (remote.storage.enable) is not set up: {NO_BUCKET}"),
            )),
        };
        if has_bucket(&self.node.controller()).is_err() {
            Box::pin(self.router.catch_up_with_controller(context)).await?;
        }
        has_bucket(&self.node.controller())
    }

    pub(super) fn check_batch_bytes(
        &self,
        field: &str,
        settings: &settings::Settings,
    ) -> Result<(), Failure> {
        let node_bytes = self.node.batch_sizes().ceiling.bytes;
        settings::check_batch_bytes(field, settings, node_bytes).map_err(invalid)
    }

    /// One topic.
    pub async fn find_topic(
        &self,
        request: &v1::GetTopicRequest,
        context: &CallContext,
    ) -> Result<Arc<TopicRecord>, Failure> {
        let mut topic = self.router.find_topic(&request.name, context).await?;
        if topic.topic_id < request.min_topic_id {
            Box::pin(self.router.catch_up_with_controller(context)).await?;
            topic = self.router.find_topic(&request.name, context).await?;
        }
        Ok(topic)
    }

    /// Topics by name, a page at a time; the token of the next page is the last name given.
    pub async fn list_topics(
        &self,
        request: v1::ListTopicsRequest,
        context: &CallContext,
    ) -> Result<v1::ListTopicsResponse, Failure> {
        self.node.check_formed()?;
        // Without a leader, what this node has known is still worth telling. One that has just started may know nothing yet, which is
        // no empty list.
        let caught_up = self.router.catch_up_with_controller(context).await;
        if !self.router.knows_topics.load(Ordering::Acquire) {
            caught_up?;
        }
        let state = self.node.controller();
        let size = match request.page_size as usize {
            0 => PAGE_SIZE,
            size => size.min(PAGE_SIZE),
        };
        let after = match request.page_token.as_str() {
            "" => Bound::Unbounded,
            token => Bound::Excluded(token),
        };
        let rest = state.topics.range::<str, _>((after, Bound::Unbounded));
        let access = &self.node.access;
        let rest =
            rest.filter(|(name, _)| access.may(context, Right::Describe, Resource::Topic(name)));
        let mut rest = rest.filter(|(_, topic)| request.include_internal || !topic.is_internal());
        let page = Vec::from_iter(rest.by_ref().take(size).map(|(_, topic)| topic));
        let next_page_token = match (rest.next(), page.last()) {
            (Some(_), Some(last)) => last.name.clone(),
            _ => String::new(),
        };
        let mut topics = Vec::from_iter(page.iter().map(|topic| to_wire(topic)));
        if request.include_sizes {
            let sizes = Box::pin(self.sizes(&page, context)).await;
            for (topic, bytes) in topics.iter_mut().zip(sizes) {
                topic.bytes = bytes;
            }
        }
        Ok(v1::ListTopicsResponse {
            topics,
            next_page_token,
        })
    }

    /// Changes a topic's settings, all or nothing.
    pub async fn update_topic(
        &self,
        request: v1::UpdateTopicRequest,
        context: &CallContext,
    ) -> Result<v1::UpdateTopicResponse, Failure> {
        let update = self.update_command(&request, context).await?;
        let topic = Box::pin(self.commit_update(update, context)).await?;
        let verdict = context.verdict();
        verdict
            .risks()
            .for_each(|risk| tracing::info!("{}", risk.text));
        self.wait_updated(&topic, context).await;
        Ok(update_response(&topic, verdict))
    }

    /// Enforces the part of a topic's protection that the controller's replicas do not.
    ///
    /// A change of an unprotected topic carries a precondition, so no protection can overtake it. Any other is checked against
    /// settings that were confirmed during this call. While a topic is protected, no concurrent change can add a limit to them.
    async fn commit_update(
        &self,
        update: UpdateTopic,
        context: &CallContext,
    ) -> Result<Arc<TopicRecord>, Failure> {
        if protection::needs_check(&update) {
            let conditional = protection::unless_protected(&self.node.controller(), &update);
            if let Some(command) = conditional.map(Command::UpdateTopic) {
                match self.control.change_topic(&command, context).await {
                    Err(failure) if failure.subreason() == Some(Subreason::TopicProtected) => {}
                    result => return result,
                }
            }
            self.router.current_state(context).await?;
            self.try_update(update.clone())?;
        }
        let command = Command::UpdateTopic(update);
        self.control.change_topic(&command, context).await
    }

    /// So that what this node answers next has the new settings; others follow by themselves.
    async fn wait_updated(&self, topic: &TopicRecord, context: &CallContext) {
        let mut states = self.node.controller.clone();
        let updated = states.wait_for(|state| {
            let known = state.topics.get(&topic.name);
            known.is_none_or(|known| {
                known.topic_id != topic.topic_id || known.settings == topic.settings
            })
        });
        // Another change may have come right behind: then these settings are never seen here.
        let until = context.deadline.min(Instant::now() + UPDATE_SEEN_WITHIN);
        let _ = tokio::time::timeout_at(until, updated).await;
    }

    /// Deletes a topic with all its data.
    pub async fn delete_topic(
        &self,
        request: v1::DeleteTopicRequest,
        context: &CallContext,
    ) -> Result<v1::DeleteTopicResponse, Failure> {
        self.node.check_not_stopping()?;
        check_not_internal(&request.name)?;
        let name = request.name.clone();
        let answer = self
            .control
            .command(&Command::DeleteTopic { name }, context)
            .await?;
        if answer.verdict != Verdict::Done {
            return Err(refusal(answer));
        }
        // What this node answers from now on no longer knows the topic.
        let mut states = self.node.controller.clone();
        let deleted = answer.topic.map_or(0, |topic| topic.topic_id);
        let gone = states.wait_for(|state| {
            let known = state.topics.get(&request.name);
            known.is_none_or(|known| known.topic_id != deleted)
        });
        let _ = tokio::time::timeout_at(context.deadline, gone).await;
        Ok(v1::DeleteTopicResponse {})
    }

    /// What a client must stay within.
    pub fn get_limits(&self) -> v1::GetLimitsResponse {
        let limits = self.node.limits();
        let batch: BatchLimits = self.node.batch_limits();
        let small = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
        v1::GetLimitsResponse {
            max_batch_bytes: batch.max_batch_bytes,
            max_topic_batch_bytes: self.node.batch_sizes().ceiling.bytes,
            max_messages_per_batch: batch.max_messages,
            max_user_headers_bytes: batch.max_user_headers_bytes,
            max_header_field_bytes: batch.max_header_field_bytes,
            max_poll_bytes: small(limits.max_poll_bytes),
            max_wait_ms: u32::try_from(limits.max_wait.as_millis()).unwrap_or(u32::MAX),
            max_topic_name_bytes: small(settings::MAX_TOPIC_NAME_BYTES as u64),
            max_partitions_per_topic: settings::max_partitions(&self.node.controller().versions),
        }
    }
}

pub(crate) fn update_response(
    topic: &TopicRecord,
    mut verdict: change::Verdict,
) -> v1::UpdateTopicResponse {
    // The request says that itself.
    verdict
        .findings
        .retain(|one| !Code::LosesProtection.is_of(one));
    let deletes_stored = verdict
        .risks()
        .any(|risk| Code::DeletesMessages.is_of(risk));
    v1::UpdateTopicResponse {
        topic: Some(to_wire(topic)),
        warnings: verdict.texts(),
        deletes_stored: Some(deletes_stored),
        deletes: verdict.deletes,
    }
}

pub(super) fn invalid(refusal: settings::Refusal) -> Failure {
    Failure::invalid(&refusal.field, refusal.problem)
}

pub(crate) fn to_wire(topic: &TopicRecord) -> v1::Topic {
    let partitions = all_partitions(&Arc::new(topic.clone()));
    v1::Topic {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        bytes: None,
        partitioner: topic.partitioner().unwrap_or("auto").to_owned(),
        replication: topic.replication,
        settings: topic.settings.clone().into_iter().collect(),
        partitions: partitions
            .iter()
            .map(|found| v1::Partition {
                index: found.index,
                partition_id: found.group().0,
                replicas: found
                    .partition()
                    .replicas
                    .iter()
                    .map(|replica| v1::Replica {
                        replica_id: replica.replica_id,
                        node_id: replica.node_id,
                    })
                    .collect(),
            })
            .collect(),
    }
}
