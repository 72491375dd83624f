//! The server's side of backups and restores. The command line drives both and is the only one to touch the backup's store.

mod batches;
mod erasures;
mod pause;
mod queues;
mod topic;
mod withhold;

use super::{
    access::ExportFilter,
    control::Control,
    coordinator::Coordinator,
    disk_guard::DiskGuard,
    local::LocalNode,
    produce::Produce,
    queues::Queues,
    routing::{
        Router,
        lookup::{Found, all_partitions},
        query::QUESTIONS_AT_A_TIME,
    },
};
use futures_util::{StreamExt, stream};
use imprint_node_base::{
    access::{Part, Resource, Right, users::Users},
    failure::{Failure, Reason, Subreason},
    request::CallContext,
};
use imprint_node_state::{
    compaction::Board,
    controller::{
        ControllerState, TopicRecord, batch_for,
        configs::ChangeConfigs,
        mutation::Mutation,
        restore::{BeginRestore, FinishRestore, RestoredTopic, not_empty},
        settings,
    },
    forward::calls::Op,
};
use imprint_proto::{envelope, paging::fold_pages, v1};
use imprint_raft::seams::Clock;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// Serves `imprint.v1.BackupService`.
pub struct Backups<'a> {
    pub(super) node: &'a LocalNode,
    pub(super) router: &'a Router,
    pub(super) control: &'a Control,
    pub(super) produce: &'a Produce,
    pub(super) disks: &'a DiskGuard,
    pub(super) coordinator: &'a Coordinator,
    pub(super) queues: &'a Queues,
    pub(super) compaction: &'a Board,
    pub(super) clock: &'a dyn Clock,
}

/// The replies of all partitions, in order. With `partial`, each first gets its share of the time, so that those without a leader
/// keep no other from answering, and the replies come before the deadline.
async fn ask_each<'a, T, F: Future<Output = Result<T, Failure>>>(
    wanted: &'a [Found],
    partial: bool,
    context: &CallContext,
    ask: impl Fn(&'a Found, CallContext) -> F,
) -> Vec<Result<T, Failure>> {
    let turns = wanted.len().div_ceil(QUESTIONS_AT_A_TIME).max(1) as u32;
    let (share, most) = (
        context.left() / 3 / turns,
        context.within(context.left() * 3 / 4),
    );
    let passes = match partial {
        true => vec![(&most, share), (&most, most.left())],
        false => vec![(context, context.left())],
    };
    let mut replies = BTreeMap::new();
    for (context, limit) in passes {
        let open = (0..wanted.len()).filter(|at| !matches!(replies.get(at), Some(Ok(_))));
        let ask = &ask;
        let asks =
            open.map(|at| async move { (at, ask(&wanted[at], context.within(limit)).await) });
        let asks = stream::iter(Vec::from_iter(asks)).buffer_unordered(QUESTIONS_AT_A_TIME);
        replies.extend(asks.collect::<Vec<_>>().await);
    }
    replies.into_values().collect()
}

impl Backups<'_> {
    fn filter<'a>(&'a self, skip_denied: bool, context: &'a CallContext) -> ExportFilter<'a> {
        ExportFilter {
            access: &self.node.access,
            context,
            skip_denied,
        }
    }

    pub async fn get_checkpoint(
        &self,
        request: v1::GetCheckpointRequest,
        context: &CallContext,
    ) -> Result<v1::Checkpoint, Failure> {
        self.node.check_formed()?;
        let timestamp_us = self.clock.now_micros();
        self.router.catch_up_with_controller(context).await?;
        let state = self.node.controller();
        state.sections.restore.check_finished()?;
        let filter = self.filter(request.skip_denied, context);
        let is_listed = |name: &str| filter.allows(Right::Describe, Part::Topic(name));
        if !request.compaction
            && let Some(topic) = pause::topics_with(&state, pause::has_compaction)
                .find(|topic| is_listed(&topic.name))
        {
            return Err(Subreason::ClientTooOld.failure(format!(
                "topic {:?} has the setting compaction, and this backup tool cannot copy a compacted log: upgrade it",
                topic.name
            )));
        }
        let restore = &state.sections.restore;
        let records = state.topics.values().filter(|topic| !topic.is_internal());
        let (records, hidden): (Vec<_>, Vec<_>) = records.partition(|topic| is_listed(&topic.name));
        let (restoring, records): (Vec<_>, Vec<_>) = records
            .into_iter()
            .partition(|topic| restore.is_filling(topic));
        let wanted = Vec::from_iter(records.iter().flat_map(|topic| all_partitions(topic)));
        let ask = |found, context| self.commit_point(found, context);
        let replies = ask_each(&wanted, request.partial, context, ask).await;
        let mut points = Vec::new();
        for (found, reply) in wanted.iter().zip(replies) {
            points.push(match reply {
                Err(failure) if request.partial && self.can_judge() => Some(v1::BackupPartition {
                    partition_id: found.group().0,
                    failure: failure.message,
                    ..Default::default()
                }),
                reply => reply?,
            });
        }
        let mut points = points.into_iter();
        let topics = records.into_iter().filter_map(|topic| {
            let partitions = Vec::from_iter(points.by_ref().take(topic.partitions.len()));
            Some(v1::BackupTopic {
                name: topic.name.clone(),
                topic_id: topic.topic_id,
                replication: topic.replication,
                settings: settings::for_backup(&topic.settings).collect(),
                partitions: partitions.into_iter().collect::<Option<_>>()?,
                epoch_base: state.highest_epoch_base(topic),
            })
        });
        let (mut topics, mut group_configs) =
            (Vec::from_iter(topics), state.sections.configs.for_backup());
        let withheld = request.skip_denied.then(|| v1::Withheld {
            hidden_topics: hidden.len() as u32,
            ..withhold::from_checkpoint(filter, &mut topics, group_configs.as_mut())
        });
        filter.finish(v1::Checkpoint {
            cluster_id: hex::encode(self.node.cluster.cluster_id().unwrap_or_default()),
            timestamp_us,
            topics,
            withheld,
            requires_logins: Some(
                self.node.access.is_required() || state.sections.cluster_settings.has_closed_node(),
            ),
            users: state.sections.users.export(),
            group_configs: group_configs
                .map(|all| envelope::encode_checked(&all))
                .unwrap_or_default(),
            next_partition_id: state.next_partition_id(),
            next_producer_id: state.producers.next_id(),
            restoring_topics: restoring.iter().map(|topic| topic.name.clone()).collect(),
        })
    }

    /// Whether a leader that this node cannot reach is out of reach for the others too. If not, the client asks another node.
    fn can_judge(&self) -> bool {
        !self.node.is_left_out()
    }

    /// `None` if the topic is deleted meanwhile.
    async fn commit_point(
        &self,
        found: &Found,
        context: CallContext,
    ) -> Result<Option<v1::BackupPartition>, Failure> {
        let (group, nodes) = (found.group(), found.nodes());
        let ask = Box::pin(
            self.router
                .describe_at_leader(group, &nodes, &context, Op::ReadIndex),
        );
        let leader = tokio::select! {
            biased;
            () = self.router.deleted(found) => return Ok(None),
            leader = ask => leader?,
        };
        let state = self.node.controller();
        Ok(Some(v1::BackupPartition {
            partition_id: group.0,
            start_offset: leader.start.min(leader.commit),
            commit_offset: leader.commit,
            restored_offset: state
                .sections
                .restore
                .ends
                .get(&group.0)
                .copied()
                .unwrap_or(0),
            failure: String::new(),
        }))
    }

    pub async fn export_offsets(
        &self,
        request: v1::ExportOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::ExportOffsetsResponse, Failure> {
        let mut response = match request.queues {
            true => self.queues.export(request.partition, context).await?,
            false => self.coordinator.export_offsets(request, context).await?,
        };
        let filter = self.filter(request.skip_denied, context);
        withhold::from_offsets(filter, &mut response);
        filter.finish(response)
    }

    pub async fn begin_restore(
        &self,
        request: v1::BeginRestoreRequest,
        context: &CallContext,
    ) -> Result<v1::BeginRestoreResponse, Failure> {
        self.check_closed(request.requires_logins)?;
        let (dry_run, packed) = (request.dry_run, request.packed);
        let times = (request.backup_us, request.forgotten_us);
        let configs: Option<ChangeConfigs> = decode("group_configs", &request.group_configs)?;
        let begin = self.begin_command(request)?;
        self.node.check_formed()?;
        self.control.wait_all_registered(context).await?;
        let widest = begin.topics.iter().map(|t| t.partitions.len()).max();
        let is_wide = widest > Some(settings::MAX_NARROW_PARTITIONS as usize);
        for feature in features_of(&begin) {
            Box::pin(self.control.need_feature(feature, context)).await?;
        }
        if let Some(configs) = &configs {
            Box::pin(self.control.need_group_features(configs, context)).await?;
        }
        self.router.catch_up_with_controller(context).await?;
        let mut trial = self.node.controller().as_ref().clone();
        let mut reply = begin.clone().apply(&mut trial)?;
        for topic in &begin.topics {
            self.node.check_name_is_free(&topic.name, context)?;
        }
        if is_wide {
            let replicas = trial.replica_count(self.node.node_id()) as u64;
            imprint_node_base::file_limit::check_replicas(replicas)
                .map_err(|error| Failure::invalid("topics", error.to_string()))?;
        }
        if self.node.access.denies(
            context,
            &trial.sections.users,
            (Right::Admin, Resource::Everything),
        ) {
            let problem = "their ACLs would deny you the rest of the restore; run it as a user of auth.admins, or with --no-users";
            return Err(Failure::invalid("users", problem));
        }
        Box::pin(self.check_no_members(context)).await?;
        let names = BTreeSet::from_iter(begin.topics.iter().map(|topic| topic.name.as_str()));
        self.check_erasures_known(&names, times, context)?;
        if !dry_run {
            reply = self.control.mutate(begin, context).await?;
            if let Some(configs) = configs {
                self.control.mutate(configs, context).await?;
            }
        }
        let response = v1::BeginRestoreResponse::decode(reply).map_err(Failure::internal)?;
        Ok(v1::BeginRestoreResponse {
            packed,
            checks_logins: true,
            ..response
        })
    }

    fn check_closed(&self, requires_logins: bool) -> Result<(), Failure> {
        match requires_logins && !self.node.is_closed() {
            true => Err(Subreason::ConfirmationRequired.failure(
                "the backup is of a cluster with logins, but anyone could read its messages here: set auth.required, or pass --allow-open",
            )),
            false => Ok(()),
        }
    }

    fn begin_command(&self, request: v1::BeginRestoreRequest) -> Result<BeginRestore, Failure> {
        let users: Users = decode("users", &request.users)?.unwrap_or_default();
        let topics = request.topics.into_iter().map(|topic| {
            let mut given = topic.settings.into_iter().collect();
            settings::write_out_roll(&mut given, self.node.segment_bytes());
            let partitions = topic.partitions.iter();
            RestoredTopic {
                name: topic.name,
                topic_id: topic.topic_id,
                replication: topic.replication,
                settings: given,
                partitions: partitions
                    .map(|p| (p.partition_id, p.start_offset))
                    .collect(),
            }
        });
        let begin = BeginRestore {
            backup_id: request.backup_id,
            topics: topics.collect(),
            users,
            first_producer_id: request.first_producer_id,
        };
        batch_for(begin.to_command(), 0).map_err(|error| {
            let message = format!("too many topics and users: {error}");
            Failure::new(Reason::InvalidArgument, message)
        })?;
        Ok(begin)
    }

    /// Kafka clients can join a group before its topics exist, and would keep its offsets from being set.
    async fn check_no_members(&self, context: &CallContext) -> Result<(), Failure> {
        fold_pages((), |(), page_token| async move {
            let request = v1::ListGroupsRequest {
                page_token,
                ..Default::default()
            };
            let page = self.coordinator.list_groups(request, context).await?;
            if let Some(used) = page.groups.iter().find(|group| group.members > 0) {
                let problem = format!("consumer group {:?} has members", used.group);
                return Err(not_empty(&problem));
            }
            Ok(((), page.next_page_token))
        })
        .await
    }

    pub async fn restore_offsets(
        &self,
        request: v1::RestoreOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::RestoreOffsetsResponse, Failure> {
        let mut offsets = request.topic.iter().flat_map(|topic| &topic.offsets);
        if offsets.all(|one| one.queue.is_empty()) {
            return self.coordinator.restore_offsets(request, context).await;
        }
        let edits = Box::pin(self.queues.restored(&request, context)).await?;
        Box::pin(
            self.coordinator
                .restore_share_group(&request.group, context),
        )
        .await?;
        Box::pin(self.queues.put(&request.group, &edits, context)).await?;
        Ok(v1::RestoreOffsetsResponse {})
    }

    pub async fn finish_restore(
        &self,
        request: v1::FinishRestoreRequest,
        context: &CallContext,
    ) -> Result<v1::FinishRestoreResponse, Failure> {
        let backup_id = request.backup_id;
        let is_restored = |state: &ControllerState, topic: &TopicRecord| {
            let restore = &state.sections.restore;
            restore.backup_id == backup_id && restore.filling.contains(&topic.topic_id)
        };
        Box::pin(self.repeat_erasures(
            is_restored,
            |it| it.original.is_empty(),
            &request.done_erasures,
            context,
        ))
        .await?;
        self.control
            .mutate(FinishRestore { backup_id }, context)
            .await?;
        Box::pin(self.pass_erased_jobs(|_| true, context)).await?;
        Ok(v1::FinishRestoreResponse {})
    }
}

/// A part of a checkpoint, unless it is empty.
fn decode<T: envelope::Envelope>(field: &str, bytes: &bytes::Bytes) -> Result<Option<T>, Failure> {
    let decoded = (!bytes.is_empty()).then(|| envelope::decode_checked(bytes.clone()));
    decoded
        .transpose()
        .map_err(|error| Failure::invalid(field, error.to_string()))
}

/// The features that the topics' settings need. A node without one would refuse the command that the others apply.
fn features_of(begin: &BeginRestore) -> BTreeSet<&'static str> {
    let topics = begin.topics.iter();
    topics
        .flat_map(|topic| settings::features(&topic.settings, &[]))
        .collect()
}
