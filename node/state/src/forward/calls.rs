//! The calls that one node forwards to another, one row each. A node that does not know a number returns `UNSUPPORTED`.
//!
//! A row is `Name = number, label(CODEC Request => CODEC Reply) { handler, rights RIGHTS }`:
//!
//! * The label appears in metrics and errors, and names the typed sender, `core::forwarded::label(&request)`.
//! * A codec is `proto`, `envelope`, `empty`, or `raw` for bytes that the sender and the handler interpret.
//! * `handler` computes the reply from the request `r`. `Box::pin` a large future: every call allocates as much as the largest.
//! * `rights` are checked again before the handler runs: those of the `request` in `node/core/src/calls.rs`, those of another request
//!   type there, or `none`.
//!
//! `node/core/src/forwarded.rs` makes the senders from the rows. `node/core/src/dispatch.rs` makes the dispatch, and imports their types.

/// Passes the table to a macro.
#[macro_export]
macro_rules! with_forwarded_calls {
    ($consumer:ident) => {
        $consumer! {
            core, r, context:

            /// Appends a batch at the partition's leader.
            Send = 1, send(proto v1::SendRequest => proto v1::SendResponse) { core.produce.send(r, context).await?, rights request }
            /// Reads batches from a replica.
            Poll = 2, poll(proto v1::PollRequest => proto v1::PollResponse) { core.fetch.poll(r, context).await?, rights request }
            /// Proposes a command to the controller.
            Control = 3, control(raw Bytes => raw Bytes) { core.control.command_forwarded(r, context).await?, rights none }
            /// The state of a replica.
            Describe = 4, describe(envelope ReplicaQuery => envelope ReplicaState)
                { core.admin.state_here(&r, context).await?, rights none }
            /// The leader's state, once a quorum has confirmed its leadership.
            ReadIndex = 5, read_index(envelope ReplicaQuery => envelope ReplicaState)
                { core.router.leader_state(replica(core, r.partition_id)?, Op::ReadIndex, context.deadline).await?, rights none }
            /// Trims a partition at its leader.
            Trim = 7, trim(proto v1::TrimPartitionRequest => proto v1::TrimPartitionResponse)
                { core.admin.trim_partition(r, context).await?, rights request }
            /// A request to a consumer group's coordinator. The method decides the reply's type.
            Group = 10, group(envelope GroupCallRecord => raw Bytes)
                { core.coordinator.group_call_here(r, context).await?, rights none }
            /// Resolves a position to an offset at the partition's leader.
            Place = 11, place(envelope PlaceQuery => envelope PlaceState)
                { core.router.place_here(replica(core, r.partition_id)?, &r, context).await?, rights none }
            /// The digest of a replica's batches between two offsets.
            Contents = 12, contents(envelope ContentsQuery => proto v1::ReplicaDigest)
                { core.admin.contents_here(&*replica(core, r.partition_id)?, r.from..r.upto).await?, rights none }
            /// The end offset of a leader epoch, from the leader.
            OffsetForEpoch = 20, offset_for_epoch(proto v1::OffsetForEpochRequest => proto v1::OffsetForEpochResponse)
                { core.fetch.offset_for_epoch(r, context).await?, rights none }
            /// Looks up a timestamp in a node's replicas.
            OffsetForTime = 21, offset_for_time(proto v1::OffsetForTimeRequest => proto v1::OffsetForTimeResponse)
                { core.fetch.offset_for_time_here(r, context).await?, rights none }
            RecordTime = 22, record_time(envelope RecordTimeQuery => envelope PlaceState)
                { Box::pin(core.fetch.record_time_here(&r, context)).await?, rights none }
            Report = 30, report(empty () => envelope NodeReport) { core.operations.report(), rights none }
            TransferLeader = 31, transfer_leader(envelope LeaderTransfer => empty ())
                { Box::pin(core.operations.transfer_here(r, context)).await?, rights none }
            Activity = 32, activity(empty () => envelope NodeActivity) { core.activity(), rights none }
            DescribeNode = 33, describe_node(proto v1::DescribeNodeRequest => proto v1::NodeDescription)
                { core.describe_self(&r, context)?, rights request }
            SyncReport = 34, sync_report(empty () => envelope SyncReport)
                { Arc::unwrap_or_clone(core.operations.tracker.sync_report()), rights none }
            ElectWithout = 35, elect_without(proto v1::ElectWithoutRequest => proto v1::ElectWithoutResponse)
                { core.operations.elect_without_here(&r), rights request }
            RemoveQuarantined = 36, remove_quarantined(proto v1::RemoveQuarantinedRequest => proto v1::RemoveQuarantinedResponse)
                { Box::pin(core.operations.remove_quarantined(r, context)).await?, rights request }
            /// The connections of one node. The sender hides the names that its caller may not see.
            ListClients = 37, list_clients(proto v1::ListClientsRequest => proto v1::ListClientsResponse)
                { Box::pin(core.operations.list_own_clients(r)).await?, rights request }
            DisconnectClients = 38, disconnect_clients(proto v1::DisconnectClientsRequest => proto v1::DisconnectClientsResponse)
                { Box::pin(core.operations.disconnect_own_clients(&r, context)).await?, rights request }
            /// Registers the caller's `NodeRecord` through any node. The reply is the controller's `Answer`.
            Join = 40, join(raw Bytes => raw Bytes) { Box::pin(core.membership.register_for(r, context)).await?, rights none }
            MoveProgress = 41, move_progress(empty () => proto v1::MovesStatus) { core.membership.led_moves(), rights none }
            /// The request's variant decides the reply's type.
            Transaction = 50, transaction(envelope TransactionCall => raw Bytes)
                { core.transactions.serve(&r, context).await?, rights none }
            /// The handler checks the right on the transactional id, which only the coordinator knows.
            VerifyTransaction = 51, verify_transaction(envelope VerifyTransaction => envelope Verified)
                { core.transactions.verifier.verify_here(&r, context).await?, rights none }
            AbortProducer = 52, abort_producer(envelope AbortProducer => envelope AbortProducerReply)
                { Box::pin(core.transactions.abort_here(&r, context)).await?, rights none }
            RestoreBatches = 70, restore_batches(proto v1::RestoreBatchesRequest => proto v1::RestoreBatchesResponse)
                { Box::pin(core.backups().restore_batches(r, context)).await?, rights request }
            PauseCompaction = 71, pause_compaction(proto v1::PauseCompactionRequest => proto v1::PauseCompactionResponse)
                { Box::pin(core.backups().pause_compaction(r, context)).await?, rights request }
            Compact = 80, compact(proto v1::CompactTopicRequest => proto v1::CompactedPartition)
                { Box::pin(core.admin.compact_forwarded(r, context)).await?, rights request }
            History = 81, history(envelope ReplicaQuery => proto v1::ReplicaHistory)
                { core.admin.history_here(GroupId(r.partition_id), &*replica(core, r.partition_id)?), rights none }
            GiveUpHistory = 82, give_up_history(proto v1::GiveUpHistoryRequest => proto v1::GiveUpHistoryResponse)
                { Box::pin(core.admin.give_up_history(r, context)).await?, rights request }
            SampleCompression = 83, sample_compression(envelope ReplicaQuery => proto v1::CompressionSample)
                { Box::pin(core.admin.sample_here(&*replica(core, r.partition_id)?)).await, rights none }
            // Release 0.1.9 has used 84 and 85.
            SweepErased = 86, sweep_erased(envelope ReplicaQuery => empty ())
                { Box::pin(core.admin.sweep_erased_here(replica(core, r.partition_id)?, r.partition_id, context)).await?, rights none }
            ListErasures = 87, list_erasures(proto v1::ListErasuresRequest => proto v1::ListErasuresResponse)
                { Box::pin(core.admin.list_erasures(r, context)).await?, rights request }
            SearchKey = 88, search_key(envelope KeyQuery => envelope KeyMatches)
                { Box::pin(core.admin.search_forwarded(&r, context)).await?, rights none }
            ReportPass = 89, report_pass(envelope ReplicaQuery => envelope PassReport)
                { core.admin.report_pass_here(replica(core, r.partition_id)?.as_ref(), r.partition_id)?, rights none }
            ConfirmErasure = 96, confirm_erasure(envelope ProofQuery => envelope ProofReply)
                { Box::pin(core.admin.confirm_erasure_here(&r, context)).await?, rights none }
            ForgetBatches = 97, forget_batches(empty () => empty ())
                { Box::pin(core.queues.forget_batches(context)).await?, rights none }
            ProbeBucket = 90, probe_bucket(envelope BucketProbe => empty ())
                { Box::pin(core.admin.probe_here(&r, context)).await?, rights SetTieringRequest }
            PurgeObjects = 91, purge_objects(envelope PurgePartition => proto v1::PurgeTieringResponse)
                { Box::pin(core.admin.purge_here(&r, context)).await?, rights PurgeTieringRequest }
            VerifyObjects = 92, verify_objects(proto v1::VerifyObjectsRequest => proto v1::VerifyObjectsResponse)
                { Box::pin(core.admin.verify_objects(r, context)).await?, rights request }
            VerifyCopy = 93, verify_copy(envelope VerifyCopy => proto v1::VerifyObjectsResponse)
                { Box::pin(core.admin.verify_copy(&r, context)).await?, rights SetTieringRequest }
            /// Starts or continues the digest of a replica's segments. Releases before 0.1.7 had the number 6 for that.
            Hash = 94, hash(envelope HashQuery => envelope HashProgress)
                { Box::pin(core.admin.poll_hashing(&r, context)).await?, rights none }
            PollVerification = 95, poll_verification(proto v1::PollVerificationRequest => proto v1::VerificationProgress)
                { Box::pin(core.admin.poll_verification(r, context)).await?, rights request }
            Queue = 100, queue(envelope QueueCall => envelope CoordinatorReply)
                { Box::pin(core.queues.serve(&r, context)).await?, rights none }
            /// The reply is whether fetches of the group have lately found nothing on that node.
            InviteMembers = 101, invite_members(envelope InviteMembers => proto bool)
                { core.queues.invite_here(r).await, rights none }
            MirrorReport = 110, mirror_report(empty () => envelope MirrorReport) { core.node.mirror_report(), rights none }
            SealedEnd = 111, sealed_end(envelope SealedEnd => proto u64)
                { Box::pin(core.mirrors.sealed_end(&r, context)).await?, rights none }
            VerifyMirrors = 112, verify_mirrors(proto v1::VerifyMirrorsRequest => proto v1::MirrorVerification)
                { Box::pin(core.mirrors.verify(r, context)).await?, rights request }
            PromoteMirrors = 113, promote_mirrors(proto v1::PromoteMirrorsRequest => proto v1::PromoteMirrorsResponse)
                { Box::pin(core.mirrors.promote(r, context)).await?, rights request }
            KafkaCounts = 114, kafka_counts(envelope KafkaCountQuery => envelope KafkaCounts)
                { core.retention.kafka_counts(&r), rights none }
            Readers = 116, readers(envelope ReadersQuery => envelope ReadersReply)
                { Box::pin(core.readers.serve(&r, context)).await?, rights none }
            /// The sizes of a node's replicas, for the usage of tenants.
            ReplicaSizes = 140, replica_sizes(envelope SizeQuery => envelope SizeReport)
                { Box::pin(core.admin.size_report(&r)).await, rights none }
            ListSubjects = 120, list_subjects(proto v1::ListSubjectsRequest => proto v1::ListSubjectsResponse)
                { Box::pin(core.schemas.list(r, context)).await?, rights request }
            GetSchema = 121, get_schema(proto v1::GetSchemaRequest => proto v1::GetSchemaResponse)
                { Box::pin(core.schemas.get(r, context)).await?, rights request }
            FindSchema = 122, find_schema(proto v1::FindSchemaRequest => proto v1::SchemaEntry)
                { Box::pin(core.schemas.find(r, context)).await?, rights request }
            RegisterSchema = 123, register_schema(proto v1::RegisterSchemaRequest => proto v1::RegisterSchemaResponse)
                { Box::pin(core.schemas.register(r, context)).await?, rights request }
            CheckSchema = 124, check_schema(proto v1::CheckSchemaRequest => proto v1::CheckSchemaResponse)
                { Box::pin(core.schemas.check(r, context)).await?, rights request }
            DeleteSchema = 125, delete_schema(proto v1::DeleteSchemaRequest => proto v1::DeleteSchemaResponse)
                { Box::pin(core.schemas.delete(r, context)).await?, rights request }
            ConfigureSchemas = 126, configure_schemas(proto v1::ConfigureSchemasRequest => proto v1::ConfigureSchemasResponse)
                { Box::pin(core.schemas.configure(r, context)).await?, rights request }
            ExportSchemas = 127, export_schemas(proto v1::ExportSchemasRequest => proto v1::ExportSchemasResponse)
                { Box::pin(core.schemas.export(r, context)).await?, rights request }
            ImportSchemas = 128, import_schemas(proto v1::ImportSchemasRequest => proto v1::ImportSchemasResponse)
                { Box::pin(core.schemas.import(r, context)).await?, rights request }
            PreviewSchemaDeletion = 129, preview_schema_deletion(proto v1::DeleteSchemaRequest => proto v1::Subject)
                { Box::pin(core.schemas.preview_deletion(r, context)).await?, rights request }
        }
    };
}
pub use with_forwarded_calls;

macro_rules! ops {
    (
        $($variable:ident),*:
        $($(#[$doc:meta])* $op:ident = $number:literal, $label:ident $types:tt $handler:tt)*
    ) => {
        /// The operation of a forwarded call.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u32)]
        pub enum Op { $($(#[$doc])* $op = $number,)* }

        impl Op {
            pub const fn number(self) -> u32 {
                self as u32
            }

            pub const fn from_number(number: u32) -> Option<Self> {
                match number { $($number => Some(Self::$op),)* _ => None }
            }

            /// For metrics and log lines.
            pub const fn label(self) -> &'static str {
                match self { $(Self::$op => stringify!($label),)* }
            }
        }
    };
}

with_forwarded_calls!(ops);

#[cfg(test)]
mod tests {
    use super::Op;

    macro_rules! rows {
        ($($variable:ident),*: $(
            $(#[$doc:meta])* $op:ident = $number:literal, $label:ident $types:tt { $handler:expr, rights $rights:ident }
        )*) => {
            [$((Op::$op, stringify!($rights)),)*]
        };
    }

    #[test]
    fn released_calls_keep_their_numbers_labels_and_rights() {
        let rows = with_forwarded_calls!(rows);
        for (number, label, rights) in [
            (1, "send", "request"),
            (2, "poll", "request"),
            (3, "control", "none"),
            (4, "describe", "none"),
            (5, "read_index", "none"),
            (7, "trim", "request"),
            (10, "group", "none"),
            (11, "place", "none"),
            (12, "contents", "none"),
            (20, "offset_for_epoch", "none"),
            (21, "offset_for_time", "none"),
            (22, "record_time", "none"),
            (30, "report", "none"),
            (31, "transfer_leader", "none"),
            (32, "activity", "none"),
            (33, "describe_node", "request"),
            (34, "sync_report", "none"),
            (40, "join", "none"),
            (41, "move_progress", "none"),
            (50, "transaction", "none"),
            (51, "verify_transaction", "none"),
            (52, "abort_producer", "none"),
            (70, "restore_batches", "request"),
            (71, "pause_compaction", "request"),
            (80, "compact", "request"),
            (81, "history", "none"),
            (82, "give_up_history", "request"),
            (83, "sample_compression", "none"),
            (90, "probe_bucket", "SetTieringRequest"),
            (91, "purge_objects", "PurgeTieringRequest"),
            (92, "verify_objects", "request"),
            (93, "verify_copy", "SetTieringRequest"),
            (94, "hash", "none"),
            (95, "poll_verification", "request"),
            (100, "queue", "none"),
            (110, "mirror_report", "none"),
            (111, "sealed_end", "none"),
            (112, "verify_mirrors", "request"),
            (113, "promote_mirrors", "request"),
            (114, "kafka_counts", "none"),
            (120, "list_subjects", "request"),
            (121, "get_schema", "request"),
            (122, "find_schema", "request"),
            (123, "register_schema", "request"),
            (124, "check_schema", "request"),
            (125, "delete_schema", "request"),
            (126, "configure_schemas", "request"),
            (127, "export_schemas", "request"),
            (128, "import_schemas", "request"),
        ] {
            let op = Op::from_number(number).expect(label);
            assert_eq!((op.number(), op.label()), (number, label));
            assert!(rows.contains(&(op, rights)), "the rights of {label}");
        }
    }
}
