//! The calls of the gRPC API, one row each. [`Core::call`] serves them for every listener.
//!
//! A row is `method(Request) -> Response { handler, needs RIGHTS, audit LINES, about SUBJECT, accepts CODES, parts FIELD, repeats KEY, writes BYTES, waits DURATION, lasts DURATION }`,
//! where `r` is the request and all but the first two parts are optional:
//!
//! * `handler` is a path from [`Core`] to an `async fn(Request, &CallContext) -> Result<Response, Failure>`.
//! * `needs`, `audit`, `about`, `accepts`, `repeats` and `writes` are the request's [`Rule`], which is applied before the handler runs.
//! * With `accepts`, the call's change is [judged](crate::changes), and refused for any other risk that its caller has not accepted.
//! * `parts` is the response's list of results that fail by themselves, each with a `reason`. They decide the audited outcome.
//! * `waits` is added to the default deadline.
//! * `lasts` is how long the call may take if its client asks for that, whatever the node's limits. It must stop with its client.
//!
//! `listener/grpc/services.rs` makes the services from the same rows. A method without a row is not served.

pub mod cluster_file;
mod plans;

use super::{
    Core,
    access::{Need, Rule, rules::*},
    admin::verification::NO_TIME_LIMIT,
};
use futures_util::future::BoxFuture;
use imprint_node_base::finding::Code;
use imprint_node_base::{
    access::{
        Principal,
        Resource::{Cluster, Everything, Group, Subject, Topic, TransactionalId, WholeTopic},
        Right::{Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write},
        token,
    },
    failure::Failure,
    request::CallContext,
};
use imprint_node_state::tiering;
use imprint_proto::{unary::Method, v1};
use prost::Message;
use std::time::Duration;

/// Passes the table to a macro. `streams` and `readers` check rights themselves, for as long as they run.
#[macro_export]
macro_rules! with_calls {
    ($consumer:ident) => {
        $consumer! {
            r, caller:

            LogService {
                send(SendRequest) -> SendResponse { produce.send, needs [(Write, Topic(&r.topic))], writes r.batch.len() }
                poll(PollRequest) -> PollResponse { poll_whole, needs to_poll(&r.topic, r.backup), waits millis(r.max_wait_ms) }
                get_offsets(GetOffsetsRequest) -> GetOffsetsResponse { explained_offsets, needs [(Describe, Topic(&r.topic))] }
                send_text(SendTextRequest) -> SendResponse { place_text, needs [(Write, Topic(&r.topic))], writes r.encoded_len() }
                poll_text(PollTextRequest) -> PollTextResponse
                    { fetch.poll_text, needs [(Read, Topic(&r.topic))], waits millis(r.max_wait_ms) }
                offset_for_epoch(OffsetForEpochRequest) -> OffsetForEpochResponse
                    { fetch.offset_for_epoch, needs [(Describe, Topic(&r.topic))] }
                offset_for_time(OffsetForTimeRequest) -> OffsetForTimeResponse
                    { fetch.offset_for_time, needs [(Describe, Topic(&r.topic))] }
                // Taking a name fences the producer that has it.
                init_producer(InitProducerRequest) -> InitProducerResponse
                    { produce.init_producer, needs named(&r.name).map(|name| (Write, TransactionalId(name))) }
            } + streams [send_stream(SendStreamRequest) -> SendStreamResponse] + readers [poll_stream subscribe]

            AdminService {
                create_topic(CreateTopicRequest) -> CreateTopicResponse
                    { admin.create_topic, needs [(Create, WholeTopic(&r.name))], audit whole(r),
                      accepts NOTHING, waits LONG }
                preview_topic(PreviewTopicRequest) -> CreateTopicResponse
                    { admin.preview_topic, needs [(Create, WholeTopic(&r.name))], waits LONG }
                get_topic(GetTopicRequest) -> GetTopicResponse { visible_topic, needs [(Describe, Topic(&r.name))] }
                list_topics(ListTopicsRequest) -> ListTopicsResponse { visible_topics, needs ANY_USER }
                update_topic(UpdateTopicRequest) -> UpdateTopicResponse
                    { admin.update_topic, needs [(AlterConfigs, Topic(&r.name))], audit whole(r),
                      accepts flagged(r.accept_deletion, [Code::DeletesMessages]).chain(flagged(r.move_keys, MOVED_KEYS)).chain([Code::LosesProtection]) }
                preview_topic_update(PreviewTopicUpdateRequest) -> UpdateTopicResponse
                    { previewed_change, needs [(AlterConfigs, Topic(&r.name))] }
                delete_topic(DeleteTopicRequest) -> DeleteTopicResponse
                    { admin.delete_topic, needs [(Delete, WholeTopic(&r.name))], audit whole(r),
                      accepts [Code::DeletesTopic, Code::HasReaders] }
                // Kafka Streams trims each partition of its repartition topics twice a minute.
                trim_partition(TrimPartitionRequest) -> TrimPartitionResponse
                    { admin.trim_partition, needs [(Delete, Topic(&r.topic))], audit whole(r),
                      repeats (r.topic.ends_with("-repartition") && !r.dry_run).then_some(r.topic.as_str()) }
                trim_topic(TrimTopicRequest) -> TrimTopicResponse
                    { admin.trim_topic, needs [(Delete, Topic(&r.topic))], audit whole(r), parts partitions }
                compact_topic(CompactTopicRequest) -> CompactTopicResponse
                    { admin.compact_topic, needs [(Alter, Topic(&r.topic))],
                      audit whole(r).into_iter().filter(|_| r.target_offsets.is_empty()) }
                give_up_history(GiveUpHistoryRequest) -> GiveUpHistoryResponse
                    { admin.give_up_history, needs [(Delete, Topic(&r.topic))], audit whole(r) }
                describe_partitions(DescribePartitionsRequest) -> DescribePartitionsResponse
                    { visible_partitions, needs [(Describe, Topic(&r.topic))] }
                get_status(GetStatusRequest) -> GetStatusResponse { visible_status, needs ANY_USER }
                get_limits(GetLimitsRequest) -> GetLimitsResponse { client_limits, needs ANY_USER }
                replace_volume(ReplaceVolumeRequest) -> ReplaceVolumeResponse { control.replace_volume, needs OPERATOR, audit whole(r),
                      about about("node", [r.node_id]) }
                get_features(GetFeaturesRequest) -> FeaturesStatus { control.get_features, needs OBSERVER }
                set_feature(SetFeatureRequest) -> FeaturesStatus { control.set_feature, needs OPERATOR, audit whole(r) }
                verify(VerifyRequest) -> VerifyResponse
                    { admin.verify, needs [(Alter, named(&r.topic).map_or(Everything, Topic))], audit whole(r), waits LONG,
                      lasts NO_TIME_LIMIT }
            }

            // The change's own call is audited.
            PlanService {
                review(ReviewRequest) -> ReviewResponse { plans().review, needs plans::needs(r.change.as_ref(), caller), waits LONG }
                confirm(ConfirmRequest) -> ConfirmResponse
                    { plans().confirm, needs plans::needs(r.plan.as_ref().and_then(|plan| plan.change.as_ref()), caller), waits LONG }
            }

            // A step is audited as its own call.
            ClusterFileService {
                export_cluster(ExportClusterRequest) -> ClusterFile { files().export, needs cluster_file::to_export_file(r), audit whole(r) }
                compare_cluster(CompareClusterRequest) -> CompareClusterResponse
                    { files().compare, needs cluster_file::to_compare(r), waits LONG, lasts COMPARED_WITHIN }
                apply_step(ApplyStepRequest) -> ApplyStepResponse { files().apply_step, needs cluster_file::to_apply(r, caller), waits LONG }
            }

            GroupService {
                join(JoinGroupRequest) -> GroupAssignment
                    { coordinator.join_group, needs group_and_topics(Read, &r.group, r.topics.iter()), waits LONG }
                heartbeat(GroupHeartbeatRequest) -> GroupAssignment
                    { coordinator.group_heartbeat, needs group_and_topics(Read, &r.group, r.owned.iter().map(|p| &p.topic)),
                      waits millis(r.max_wait_ms) }
                leave(LeaveGroupRequest) -> LeaveGroupResponse { coordinator.leave_group, needs [(Read, Group(&r.group))] }
                commit(CommitOffsetsRequest) -> CommitOffsetsResponse
                    { coordinator.commit_offsets, needs group_and_topics(Read, &r.group, r.offsets.iter().map(|p| &p.topic)) }
                fetch(FetchOffsetsRequest) -> FetchOffsetsResponse
                    { coordinator.visible_offsets, needs group_and_topics(Describe, &r.group, r.partitions.iter().map(|p| &p.topic)) }
                list(ListGroupsRequest) -> ListGroupsResponse { coordinator.visible_groups, needs ANY_USER }
                describe(DescribeGroupRequest) -> GroupDescription { explained_group, needs [(Describe, Group(&r.group))] }
                seek(SeekGroupRequest) -> SeekGroupResponse
                    { coordinator.seek_group,
                      needs group_and_topics(Read, &r.group, r.partitions.iter().map(|p| &p.topic).chain([&r.topic])),
                      audit whole(r), parts results }
                delete(DeleteGroupRequest) -> DeleteGroupResponse
                    { queues.delete_any_group, needs [(Delete, Group(&r.group))], audit whole(r),
                      accepts NOTHING }
            }

            QueueService {
                join(JoinQueueRequest) -> JoinQueueResponse { queues.join_queue, needs to_work(r.worker.as_ref()), waits LONG }
                receive(ReceiveRequest) -> ReceiveResponse { queues.receive, needs to_work(r.worker.as_ref()), waits millis(r.max_wait_ms) }
                acknowledge(AcknowledgeRequest) -> AcknowledgeResponse
                    { queues.acknowledge, needs [(Read, Group(&r.group)), (Read, Topic(&r.topic))] }
                leave(LeaveQueueRequest) -> LeaveQueueResponse
                    { queues.leave_queue, needs r.worker.iter().map(|worker| (Read, Group(&worker.group))) }
                describe(DescribeQueueRequest) -> QueueDescription { explained_queue, needs [(Describe, Group(&r.group))] }
                // The change of the group's configs is audited.
                configure(ConfigureQueueRequest) -> QueueSettings { queues.configure_queue, needs to_configure_queue(r) }
                reset(ResetQueueRequest) -> SeekGroupResponse
                    { queues.reset_queue, needs [(Read, Group(&r.group)), (Read, Topic(&r.topic))], audit whole(r), parts results,
                      waits LONG }
                retry(RetryQueueRequest) -> RetryQueueResponse
                    { queues.retry_queue, needs group_and_topics(Read, &r.group, [&r.topic].into_iter()), audit whole(r) }
                accept_loss(AcceptLossRequest) -> AcceptLossResponse
                    { queues.accept_loss, needs group_and_topics(Read, &r.group, [&r.topic].into_iter()), audit whole(r) }
            }

            TransactionService {
                init(InitTransactionsRequest) -> InitTransactionsResponse
                    { transactions.init_transactions, needs [(Write, TransactionalId(&r.transactional_id))] }
                add(AddToTransactionRequest) -> AddToTransactionResponse { transactions.add_to_transaction, needs to_add_partitions(r) }
                commit_offsets(CommitTransactionOffsetsRequest) -> CommitTransactionOffsetsResponse
                    { transactions.commit_transaction_offsets, needs to_commit_offsets(r) }
                end(EndTransactionRequest) -> EndTransactionResponse
                    { transactions.end_transaction, needs to_write_as(r.producer.as_ref()) }
                list(ListTransactionsRequest) -> ListTransactionsResponse { transactions.list_transactions, needs ANY_USER }
                describe(DescribeTransactionRequest) -> DescribeTransactionResponse
                    { transactions.describe_transaction, needs [(Describe, TransactionalId(&r.transactional_id))] }
                abort(AbortTransactionRequest) -> AbortTransactionResponse
                    { transactions.abort_transaction, needs [(Write, TransactionalId(&r.transactional_id))], audit whole(r) }
            }

            OperationsService {
                add_partitions(AddPartitionsRequest) -> AddPartitionsResponse
                    { grown_topic, needs [(Alter, Topic(&r.topic))], audit whole(r),
                      accepts flagged(r.move_keys || r.dry_run, MOVED_KEYS), waits LONG }
                transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse
                    { operations.transfer_leader, needs OPERATOR, audit whole(r), waits LONG }
                set_leader_balance(SetLeaderBalanceRequest) -> SetLeaderBalanceResponse
                    { operations.set_leader_balance, needs OPERATOR, audit whole(r), waits LONG }
                plan_rebalance(PlanRebalanceRequest) -> RebalancePlan { operations.plan_rebalance, needs OBSERVER, waits LONG }
                drain(DrainRequest) -> DrainStatus { operations.drain, needs OPERATOR, audit whole(r),
                      about about("node", [r.node_id]), waits LONG }
                undrain(UndrainRequest) -> DrainStatus { operations.undrain, needs OPERATOR, audit whole(r),
                      about about("node", [r.node_id]), waits LONG }
                can_stop(CanStopRequest) -> CanStopResponse { operations.can_stop, needs OBSERVER, waits LONG }
                get_replication_status(GetReplicationStatusRequest) -> ReplicationStatus
                    { checked_replication_status, needs OBSERVER, waits LONG }
                describe_node(DescribeNodeRequest) -> NodeDescription
                    { describe_node, needs [(Describe, Cluster), (DescribeConfigs, Cluster)] }
                elect_without(ElectWithoutRequest) -> ElectWithoutResponse { operations.elect_without, needs OPERATOR, audit whole(r) }
                remove_quarantined(RemoveQuarantinedRequest) -> RemoveQuarantinedResponse
                    { operations.remove_quarantined, needs OPERATOR, audit whole(r) }
                accept_time(AcceptTimeRequest) -> AcceptTimeResponse { operations.accept_time, needs OPERATOR, audit whole(r) }
                get_cluster_config(GetClusterConfigRequest) -> ClusterConfig { users.get_cluster_config, needs [(DescribeConfigs, Cluster)] }
                update_cluster_config(UpdateClusterConfigRequest) -> ClusterConfig
                    { users.update_cluster_config, needs to_configure_cluster(r), audit whole(r),
                      accepts flagged(r.accept_risks || r.dry_run, OF_SETTINGS) }
                get_tiering(GetTieringRequest) -> TieringStatus { admin.get_tiering, needs OBSERVER }
                // A URL that is refused may hold a password.
                set_tiering(SetTieringRequest) -> TieringStatus
                    { admin.set_tiering, needs OPERATOR,
                      audit if tiering::location(&r.url).is_ok() { whole(r) } else { whole(&Self::default()) }, waits LONG }
                resume_tiering(ResumeTieringRequest) -> TieringStatus { admin.resume_tiering, needs OPERATOR, audit whole(r), waits LONG }
                purge_tiering(PurgeTieringRequest) -> PurgeTieringResponse
                    { admin.purge_tiering, needs OPERATOR, audit whole(r), waits LONG }
                poll_verification(PollVerificationRequest) -> VerificationProgress
                    { admin.poll_verification, needs [(Alter, named(&r.topic).map_or(Everything, Topic))],
                      audit whole(r).into_iter().filter(|_| r.id == 0), waits LONG }
                verify_objects(VerifyObjectsRequest) -> VerifyObjectsResponse
                    { admin.verify_objects, needs [(Alter, Topic(&r.topic))], audit whole(r), waits LONG }
                // The key must reach no log.
                erase_key(EraseKeyRequest) -> EraseKeyResponse
                    { admin.erase_key, needs [(Delete, Topic(&r.topic)), (Write, Topic(&r.topic))],
                      audit [format!("EraseKey {{ topic: {:?} }}", r.topic)], accepts NOTHING, waits LONG, lasts SEARCHED_WITHIN }
                list_erasures(ListErasuresRequest) -> ListErasuresResponse { admin.list_erasures, needs [(Describe, Topic(&r.topic))] }
            }

            ClientService {
                list_clients(ListClientsRequest) -> ListClientsResponse
                    { operations.list_clients, needs with_filter(OBSERVER, r.filter.as_ref()), waits millis(r.window_ms) }
                disconnect_clients(DisconnectClientsRequest) -> DisconnectClientsResponse
                    { operations.disconnect_clients, needs with_filter(OPERATOR, r.filter.as_ref()), audit whole(r) }
            }

            MemberService {
                list_members(ListMembersRequest) -> ListMembersResponse { membership.list_members, needs OBSERVER }
                add_member(AddMemberRequest) -> AddMemberResponse { membership.add_member, needs OPERATOR, audit whole(r),
                      about about("node", [r.node_id]) }
                remove_member(RemoveMemberRequest) -> MovesStatus { membership.remove_member, needs OPERATOR, audit whole(r),
                      about about("node", [r.node_id]) }
                move_replicas(MoveReplicasRequest) -> MovesStatus { membership.move_replicas, needs OPERATOR, audit whole(r) }
                set_replication(SetReplicationRequest) -> MovesStatus { membership.set_replication, needs OPERATOR, audit whole(r),
                      about about("topic", [&r.topic]) }
                list_moves(ListMovesRequest) -> MovesStatus { membership.list_moves, needs OBSERVER }
                cancel_moves(CancelMovesRequest) -> MovesStatus { membership.cancel_moves, needs OPERATOR, audit whole(r) }
                set_move_throttle(SetMoveThrottleRequest) -> MovesStatus { membership.set_move_throttle, needs OPERATOR, audit whole(r) }
            }

            BackupService {
                pause_compaction(PauseCompactionRequest) -> PauseCompactionResponse { backups().pause_compaction, needs BACKUP }
                // A link asks its source at every `mirror.interval`.
                get_checkpoint(GetCheckpointRequest) -> Checkpoint
                    { backups().get_checkpoint, needs to_export(r.skip_denied), audit whole(r), repeats Some("GetCheckpoint") }
                export_offsets(ExportOffsetsRequest) -> ExportOffsetsResponse
                    { backups().export_offsets, needs to_export(r.skip_denied) }
                export_erasures(ExportErasuresRequest) -> ExportErasuresResponse { backups().export_erasures, needs to_export(true) }
                import_erasures(ImportErasuresRequest) -> ImportErasuresResponse
                    { backups().import_erasures, needs named(&r.topic).map_or(OWNER.into(), to_restore_topic),
                      audit [format!("ImportErasures {{ topic: {:?}, records: {} }}", r.topic, r.records.len())] }
                begin_restore(BeginRestoreRequest) -> BeginRestoreResponse
                    { backups().begin_restore, needs OWNER,
                      audit [format!("BeginRestore {{ backup_id: {:?}, dry_run: {} }}", r.backup_id, r.dry_run)] }
                restore_batches(RestoreBatchesRequest) -> RestoreBatchesResponse { backups().restore_batches, needs to_restore_batches(r) }
                restore_offsets(RestoreOffsetsRequest) -> RestoreOffsetsResponse
                    { backups().restore_offsets, needs to_restore_offsets(r),
                      audit r.topic.iter().filter(|_| r.topic_id != 0)
                          .map(|of| format!("RestoreOffsets {{ group: {:?}, topic: {:?} }}", r.group, of.topic)) }
                finish_restore(FinishRestoreRequest) -> FinishRestoreResponse
                    { backups().finish_restore, needs OWNER, audit [format!("FinishRestore {{ backup_id: {:?} }}", r.backup_id)] }
                begin_topic_restore(BeginTopicRestoreRequest) -> BeginTopicRestoreResponse
                    { backups().begin_topic_restore, needs to_restore_topic(name_of(r.topic.as_ref())),
                      audit [format!("BeginTopicRestore {{ topic: {:?}, source: {:?}, dry_run: {} }}",
                          name_of(r.topic.as_ref()), r.source, r.dry_run)],
                      accepts NOTHING }
                finish_topic_restore(FinishTopicRestoreRequest) -> FinishTopicRestoreResponse
                    { backups().finish_topic_restore, needs to_restore_topic(&r.topic),
                      audit [format!("FinishTopicRestore {{ topic: {:?}, topic_id: {} }}", r.topic, r.topic_id)], waits LONG }
            }

            // ListTenants checks the rights on each prefix.
            TenantService {
                set_tenant(SetTenantRequest) -> SetTenantResponse { admin.set_tenant, needs OPERATOR, audit whole(r),
                      about about("tenant", r.tenant.iter().map(|it| &it.prefix)), accepts NOTHING }
                list_tenants(ListTenantsRequest) -> ListTenantsResponse { admin.list_tenants, needs ANY_USER }
                delete_tenant(DeleteTenantRequest) -> DeleteTenantResponse { admin.delete_tenant, needs OPERATOR, audit whole(r),
                      about about("tenant", [&r.prefix]), accepts [Code::LosesLimit] }
            }

            // A link can create any topic and set any group's offsets.
            MirrorService {
                create_link(CreateLinkRequest) -> CreateLinkResponse
                    { mirrors.create_link, needs OWNER, audit whole(&Self { source: shown_source(r.source.as_ref()), ..r.clone() }),
                      about about("link", [&r.name]), waits LONG }
                update_link(UpdateLinkRequest) -> UpdateLinkResponse
                    { mirrors.update_link, needs OWNER, audit whole(&Self { source: shown_source(r.source.as_ref()), ..r.clone() }),
                      about about("link", [&r.name]), waits LONG }
                delete_link(DeleteLinkRequest) -> DeleteLinkResponse { mirrors.delete_link, needs OWNER, audit whole(r),
                      about about("link", [&r.name]) }
                list_links(ListLinksRequest) -> ListLinksResponse { mirrors.list_links, needs OBSERVER }
                resume_mirrors(ResumeMirrorsRequest) -> ResumeMirrorsResponse { mirrors.resume, needs OWNER, audit whole(r) }
                accept_mirror_settings(AcceptMirrorSettingsRequest) -> AcceptMirrorSettingsResponse
                    { mirrors.accept_settings, needs OWNER, audit whole(r) }
                verify_mirrors(VerifyMirrorsRequest) -> MirrorVerification { mirrors.verify, needs OWNER, waits LONG }
                move_group(MoveGroupRequest) -> MoveGroupResponse { mirrors.move_group, needs OWNER, audit whole(r), waits LONG }
                follow_groups(FollowGroupsRequest) -> FollowGroupsResponse { mirrors.follow_groups, needs OWNER, audit whole(r), waits LONG }
                promote_mirrors(PromoteMirrorsRequest) -> PromoteMirrorsResponse { mirrors.promote, needs OWNER, audit whole(r), waits LONG }
                fail_over_mirrors(FailOverMirrorsRequest) -> FailOverMirrorsResponse { mirrors.fail_over, needs OWNER, audit whole(r), waits LONG }
                preview_switch(PreviewSwitchRequest) -> PreviewSwitchResponse { mirrors.preview_switch, needs OWNER, waits LONG }
                export_link_access(ExportLinkAccessRequest) -> ExportLinkAccessResponse
                    { mirrors.export_access, needs OWNER, audit whole(r), waits LONG }
                import_user(ImportUserRequest) -> ImportUserResponse
                    { mirrors.import_user, needs OWNER, audit [format!("ImportUser {{ name: {:?} }}", r.name)],
                      about about("user", [&r.name]) }
            }

            // The handlers check the rights on ids and references.
            SchemaService {
                list_subjects(ListSubjectsRequest) -> ListSubjectsResponse
                    { schemas.list, needs r.subject.as_deref().and_then(named).map(|name| (Read, Subject(name))) }
                get_schema(GetSchemaRequest) -> GetSchemaResponse { schemas.get, needs ANY_USER }
                find_schema(FindSchemaRequest) -> SchemaEntry { schemas.find, needs [(Read, Subject(&r.subject))] }
                // A serializer registers its schema whenever it starts.
                register_schema(RegisterSchemaRequest) -> RegisterSchemaResponse
                    { schemas.register, needs [(Write, Subject(&r.subject))], audit [format!("RegisterSchema {{ subject: {:?} }}", r.subject)],
                      repeats Some(r.encode_to_vec()) }
                check_schema(CheckSchemaRequest) -> CheckSchemaResponse { schemas.check, needs [(Read, Subject(&r.subject))] }
                delete_schema(DeleteSchemaRequest) -> DeleteSchemaResponse { schemas.delete, needs to_delete_schema(r), audit whole(r) }
                configure_schemas(ConfigureSchemasRequest) -> ConfigureSchemasResponse
                    { schemas.configure, needs to_configure_schemas(r.config.as_ref()), audit whole(r) }
                export_schemas(ExportSchemasRequest) -> ExportSchemasResponse { schemas.export, needs to_export(r.skip_denied) }
                import_schemas(ImportSchemasRequest) -> ImportSchemasResponse
                    { schemas.import, needs OWNER, audit import_audit_lines(r), waits LONG }
            }

            AccessService {
                create_user(CreateUserRequest) -> CreateUserResponse
                    { users.create_user, needs OPERATOR, audit whole(&Self { password: hidden(r.password.as_deref()), ..r.clone() }),
                      about about("user", [&r.name]), accepts flagged(r.reuse_name, [Code::ReusesName]) }
                update_user(UpdateUserRequest) -> UpdateUserResponse
                    { users.update_user, needs to_update_user(r, caller),
                      audit whole(&Self { password: hidden(r.password.as_deref()), ..r.clone() }),
                      about about("user", [&r.name]), accepts NOTHING }
                rotate_password(RotatePasswordRequest) -> RotatePasswordResponse
                    { users.rotate_password, needs to_rotate_password(&r.name, caller),
                      audit [format!("RotatePassword {{ name: {:?}, keep_old_ms: {} }}", r.name, r.keep_old_ms)],
                      about about("user", [&r.name]), accepts NOTHING }
                delete_user(DeleteUserRequest) -> DeleteUserResponse { users.delete_user, needs OPERATOR, audit whole(r),
                      about about("user", [&r.name]), accepts NOTHING }
                list_users(ListUsersRequest) -> ListUsersResponse { users.list_users, needs OPERATOR }
                who_am_i(WhoAmIRequest) -> WhoAmIResponse { users.who_am_i, needs ANY_USER }
                create_token(CreateTokenRequest) -> CreateTokenResponse { users.create_token, needs OPERATOR, audit whole(r),
                      about about("user", [&r.user]) }
                revoke_token(RevokeTokenRequest) -> RevokeTokenResponse
                    { users.revoke_token, needs OPERATOR, audit if token::is_id(&r.id) { whole(r) } else { whole(&Self::default()) },
                      accepts NOTHING }
                create_acls(CreateAclsRequest) -> CreateAclsResponse
                    { users.create_acls, needs OPERATOR, audit acl_audit_lines("CreateAcl", &r.acls),
                      about about("user", r.acls.iter().map(|it| &it.user)), accepts NOTHING }
                delete_acls(DeleteAclsRequest) -> DeleteAclsResponse
                    { users.delete_acls, needs OPERATOR, audit acl_audit_lines("DeleteAcl", &r.acls),
                      about about("user", r.acls.iter().map(|it| &it.user)), accepts NOTHING }
                list_acls(ListAclsRequest) -> ListAclsResponse { users.list_acls, needs AUDITOR }
                create_bindings(CreateBindingsRequest) -> CreateBindingsResponse
                    { users.create_bindings, needs OPERATOR, audit binding_audit_lines("CreateBinding", &r.bindings),
                      about about("principal", r.bindings.iter().map(|it| &it.principal)), accepts NOTHING }
                delete_bindings(DeleteBindingsRequest) -> DeleteBindingsResponse
                    { users.delete_bindings, needs OPERATOR, audit binding_audit_lines("DeleteBinding", &r.bindings),
                      about about("principal", r.bindings.iter().map(|it| &it.principal)), accepts [Code::OpensData] }
                list_bindings(ListBindingsRequest) -> ListBindingsResponse { users.list_bindings, needs AUDITOR }
            }
        }
    };
}
pub use with_calls;

/// For calls that wait for other nodes or for elections.
const LONG: Duration = Duration::from_secs(25);
/// For a search of a whole topic. No forwarded call takes longer.
const SEARCHED_WITHIN: Duration = Duration::from_secs(3600);
/// For a file whose every topic is new.
const COMPARED_WITHIN: Duration = Duration::from_secs(600);

/// False for the calls of the data path, and for an operator's that must work without the controller's leader.
const fn needs_controller(method: &str) -> bool {
    !matches!(
        method.as_bytes(),
        b"send"
            | b"poll"
            | b"elect_without"
            | b"remove_quarantined"
            | b"accept_time"
            | b"transfer_leader"
    )
}

/// False for the calls that show why the logical version does not rise, or that let it.
const fn needs_served_version(method: &str) -> bool {
    !matches!(
        method.as_bytes(),
        b"get_status"
            | b"get_limits"
            | b"who_am_i"
            | b"get_features"
            | b"describe_node"
            | b"get_replication_status"
            | b"list_members"
            | b"replace_volume"
            | b"elect_without"
            | b"remove_quarantined"
            | b"accept_time"
    )
}

fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

/// An address that is refused may hold a password.
fn shown_source(source: Option<&v1::LinkSource>) -> Option<v1::LinkSource> {
    source
        .filter(|source| !format!("{source:?}").contains('@'))
        .cloned()
}

#[diagnostic::on_unimplemented(note = "add a row to the table in core/calls.rs")]
pub trait Unary: Rule + Method {
    /// How long the call may take beyond the default deadline.
    fn wait(&self) -> Duration {
        Duration::ZERO
    }

    /// How long the call may take if its client asks for that; `None` if the node's limits apply.
    fn longest(&self) -> Option<Duration> {
        None
    }

    /// Applies the rule, then runs the handler.
    fn serve<'a>(self, core: &'a Core, context: &'a CallContext) -> Reply<'a, Self::Response>;
}

type Reply<'a, T> = BoxFuture<'a, Result<T, Failure>>;

impl Core {
    /// Serves a request if its caller has the rights, and audits it.
    pub fn call<'a, R: Unary>(
        &'a self,
        request: R,
        context: &'a CallContext,
    ) -> Reply<'a, R::Response> {
        request.serve(self, context)
    }

    fn files(&self) -> cluster_file::Files<'_> {
        cluster_file::Files(self)
    }

    fn plans(&self) -> plans::Plans<'_> {
        plans::Plans(self)
    }
}

macro_rules! implement {
    ($r:ident, $caller:ident: $(
        $service:ident {$(
            $method:ident($request:ident) -> $response:ident {
                $($handler:ident $(($($argument:tt)*))?).+, needs $needs:expr
                $(, audit $actions:expr)? $(, about $subject:expr)? $(, accepts $codes:expr)? $(, parts $parts:ident)?
                $(, repeats $key:expr)? $(, writes $bytes:expr)? $(, waits $wait:expr)? $(, lasts $longest:expr)?
            }
        )*}
        $(+ streams $streams:tt + readers $readers:tt)?
    )*) => {$($(
        #[allow(unused_variables, reason = "not every rule depends on the request and the caller")]
        impl Rule for v1::$request {
            fn needs(&self, $caller: &Principal) -> Vec<Need<'_>> {
                let $r = self;
                Vec::from_iter($needs)
            }

            $(fn actions(&self) -> Vec<String> {
                let $r = self;
                Vec::from_iter($actions)
            })?

            $(fn subject(&self) -> Option<String> {
                let $r = self;
                Some($subject)
            })?

            $(fn accepts(&self) -> Option<Vec<Code>> {
                let $r = self;
                Some(Vec::from_iter($codes))
            })?

            $(fn repeat_key(&self) -> Option<Vec<u8>> {
                let $r = self;
                $key.map(Vec::from)
            })?

            $(fn written_bytes(&self) -> u64 {
                let $r = self;
                $bytes as u64
            })?
        }

        #[allow(unused_variables, reason = "not every wait depends on the request")]
        impl Unary for v1::$request {
            $(fn wait(&self) -> Duration {
                let $r = self;
                $wait
            })?

            $(fn longest(&self) -> Option<Duration> {
                Some($longest)
            })?

            fn serve<'a>(self, core: &'a Core, context: &'a CallContext) -> Reply<'a, v1::$response> {
                Box::pin(async move {
                    if const { needs_controller(stringify!($method)) } {
                        core.control.confirm_openness(&self, context).await?;
                    }
                    let action = core.node.access.admit(&self, context)?;
                    if const { needs_served_version(stringify!($method)) }
                        && let Err(failure) = core.control.need_served_version(context).await
                    {
                        action.ended(Some(&failure));
                        return Err(failure);
                    }
                    // Whether those are only planned.
                    $(let $parts = self.dry_run;)?
                    let result = core$(.$handler $(($($argument)*))?)+(self, action.context(context)).await;
                    $(if let Ok(response) = &result {
                        action.ended_in_parts(&response.$parts, $parts);
                        return result;
                    })?
                    action.finish(result)
                })
            }
        }
    )*)*};
}

with_calls!(implement);
