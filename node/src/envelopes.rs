//! The registry of this crate's envelope types, sent or stored, and of the decoders that read more than one envelope.
//!
//! The corpus and the fuzzers use it. A test compares [`all`] with the source, so no type can be missed. Add each new
//! decoder of a peer's bytes to [`decoders`] by hand.

use bytes::Bytes;
use imprint_node_base::failure::{Failure, Reason};
use imprint_node_core::operations;
use imprint_node_state::controller::ControllerMachine;
use imprint_node_state::controller::command::{self, Answer, Command};
use imprint_node_state::controller::maintenance;
use imprint_node_state::controller::mirrors;
use imprint_node_state::controller::records;
use imprint_node_state::controller::standby;
use imprint_node_state::forward::{ForwardReply, Forwarded, ops, wire};
use imprint_node_state::replicated::StateMachine;
use imprint_node_state::{consumer_groups, disk_space, formation};
use imprint_proto::envelope::{self, Decoder, Envelope, Kind, Shape, Specimens};
use imprint_proto::ids::NodeId;

/// Every type.
#[inline]
pub fn all() -> Vec<Kind> {
    let mut all = vec![
        Kind::of::<formation::FormationRecord>(),
        Kind::of::<formation::FoundingMember>(),
        Kind::of::<formation::WhoIsReply>(),
        Kind::of::<disk_space::RoomNote>(),
        Kind::of::<command::CreateTopic>(),
        Kind::of::<command::UpdateTopic>(),
        Kind::of::<command::ReplaceVolume>(),
        Kind::of::<command::MoveVersion>(),
        Kind::of::<command::SwitchFeature>(),
        Kind::of::<command::NameProducer>(),
        Kind::of::<command::Count>(),
        Kind::of::<command::ProducerGrant>(),
        Kind::of::<command::Text>(),
        Kind::of::<command::CommandRecord>(),
        Kind::of::<command::AnswerRecord>(),
        Kind::of::<imprint_node_state::controller::configs::ConfigsRecord>(),
        Kind::of::<imprint_node_state::controller::configs::ChangeConfigs>(),
        Kind::of::<imprint_node_state::controller::epochs::EpochBases>(),
        Kind::of::<maintenance::SetRack>(),
        Kind::of::<maintenance::SetDownNodes>(),
        Kind::of::<maintenance::SetDrained>(),
        Kind::of::<maintenance::SetLeaderBalance>(),
        Kind::of::<maintenance::AddPartitions>(),
        Kind::of::<maintenance::PlacementRecord>(),
        Kind::of::<imprint_node_state::controller::assignment::CreateAssignedTopic>(),
        Kind::of::<imprint_node_state::controller::assignment::AddAssignedPartitions>(),
        Kind::of::<imprint_node_state::controller::assignment::PinLeaders>(),
        Kind::of::<imprint_node_state::controller::deletion::DeleteTopicById>(),
        Kind::of::<imprint_node_state::controller::pruning::PruneMarks>(),
        Kind::of::<imprint_node_state::controller::pruning::MarkTopic>(),
        Kind::of::<imprint_node_state::controller::pruning::UnmarkTopic>(),
        Kind::of::<imprint_node_state::controller::pruning::DeleteMarkedTopic>(),
        Kind::of::<imprint_node_state::controller::moves::StartMoves>(),
        Kind::of::<imprint_node_state::controller::moves::FinishMoves>(),
        Kind::of::<imprint_node_state::controller::moves::SetThrottle>(),
        Kind::of::<imprint_node_state::controller::members::AddMember>(),
        Kind::of::<imprint_node_state::controller::members::SetLeaving>(),
        Kind::of::<imprint_node_state::controller::members::FinishRemoval>(),
        Kind::of::<imprint_node_state::controller::members::RecoverFrom>(),
        Kind::of::<imprint_node_state::controller::former_replication::FormerReplication>(),
        Kind::of::<imprint_node_state::controller::default_replication::FactorOrigins>(),
        Kind::of::<imprint_node_state::controller::deleted_users::DeletedUsers>(),
        Kind::of::<imprint_node_state::controller::judged::Premise>(),
        Kind::of::<imprint_node_state::controller::judged::Judged>(),
        Kind::of::<imprint_node_state::controller::erasures::Erasures>(),
        Kind::of::<imprint_node_state::controller::erasures::ErasedKey>(),
        Kind::of::<imprint_node_state::controller::erasures::StartErasure>(),
        Kind::of::<imprint_node_state::controller::erasures::ImportErasures>(),
        Kind::of::<imprint_node_state::queues::ErasedMessages>(),
        Kind::of::<imprint_node_state::controller::erasures::ErasureRecord>(),
        Kind::of::<imprint_node_state::controller::erasures::BeginErasure>(),
        Kind::of::<imprint_node_state::controller::erasures::FinishErasure>(),
        Kind::of::<imprint_node_state::controller::cluster_settings::ClusterSettings>(),
        Kind::of::<imprint_node_state::controller::cluster_settings::ReportSettings>(),
        Kind::of::<imprint_node_state::controller::cluster_settings::ChangeSettings>(),
        Kind::of::<imprint_node_state::controller::cluster_settings::RestoreSettings>(),
        Kind::of::<imprint_node_state::controller::lost_ids::LostIds>(),
        Kind::of::<imprint_node_state::controller::lost_ids::SkipLostIds>(),
        Kind::of::<imprint_node_state::consumer_groups::fence::FenceGroups>(),
        Kind::of::<imprint_node_state::queues::FenceQueues>(),
        Kind::of::<imprint_node_state::transactions::FenceProducers>(),
        Kind::of::<imprint_node_state::controller::rotation::Rotations>(),
        Kind::of::<imprint_node_state::controller::rotation::Rotation>(),
        Kind::of::<imprint_node_state::controller::rotation::RotatePassword>(),
        Kind::of::<imprint_node_state::controller::tenants::Tenants>(),
        Kind::of::<imprint_node_state::controller::tenants::TenantRecord>(),
        Kind::of::<imprint_node_state::controller::tenants::TenantSpec>(),
        Kind::of::<imprint_node_state::controller::tenants::SetTenant>(),
        Kind::of::<imprint_node_state::controller::tenants::DeleteTenant>(),
        Kind::of::<imprint_node_state::controller::tenants::usage::RecordUsage>(),
        Kind::of::<imprint_node_state::controller::tenants::usage::SizeQuery>(),
        Kind::of::<imprint_node_state::controller::tenants::usage::SizeReport>(),
        Kind::of::<imprint_node_state::controller::tenants::usage::ReplicaSize>(),
        Kind::of::<imprint_node_state::controller::partitioner::SettlePartitioner>(),
        Kind::of::<imprint_node_state::controller::roster::RosterRecord>(),
        Kind::of::<imprint_node_state::controller::roster::AddedMember>(),
        Kind::of::<imprint_node_state::controller::roster::MovesRecord>(),
        Kind::of::<imprint_node_state::controller::roster::MoveRecord>(),
        Kind::of::<records::NodeRecord>(),
        Kind::of::<records::TopicRecord>(),
        Kind::of::<records::RollRecord>(),
        Kind::of::<records::PartitionRecord>(),
        Kind::of::<records::ReplicaRecord>(),
        Kind::of::<records::StateRecord>(),
        Kind::of::<records::VolumesRecord>(),
        Kind::of::<records::RenewalRecord>(),
        Kind::of::<records::VersionsRecord>(),
        Kind::of::<records::ProducersRecord>(),
        Kind::of::<records::NamedProducerRecord>(),
        Kind::of::<consumer_groups::TopicFacts>(),
        Kind::of::<consumer_groups::JoinGroup>(),
        Kind::of::<consumer_groups::LeaveGroup>(),
        Kind::of::<consumer_groups::TopicSlots>(),
        Kind::of::<consumer_groups::ReleasePartitions>(),
        Kind::of::<consumer_groups::NewOffset>(),
        Kind::of::<consumer_groups::TopicOffsets>(),
        Kind::of::<consumer_groups::CommitOffsets>(),
        Kind::of::<consumer_groups::DeleteGroup>(),
        Kind::of::<consumer_groups::FollowTopics>(),
        Kind::of::<consumer_groups::RefusalRecord>(),
        Kind::of::<consumer_groups::GroupAnswerRecord>(),
        Kind::of::<consumer_groups::AnswersRecord>(),
        Kind::of::<consumer_groups::GroupsRecord>(),
        Kind::of::<consumer_groups::GroupRecord>(),
        Kind::of::<consumer_groups::MemberRecord>(),
        Kind::of::<consumer_groups::GroupTopicRecord>(),
        Kind::of::<consumer_groups::SlotRecord>(),
        Kind::of::<consumer_groups::PackedTopicRecord>(),
        Kind::of::<consumer_groups::GroupLimits>(),
        Kind::of::<consumer_groups::Silences>(),
        Kind::of::<consumer_groups::CommittedRecord>(),
        Kind::of::<operations::survey::NodeReport>(),
        Kind::of::<operations::survey::LedGroup>(),
        Kind::of::<operations::tracker::SyncReport>(),
        Kind::of::<operations::activity::NodeActivity>(),
        Kind::of::<operations::activity::TopicActivity>(),
        Kind::of::<operations::LeaderTransfer>(),
        Kind::of::<consumer_groups::classic::Identity>(),
        Kind::of::<consumer_groups::classic::ClassicJoin>(),
        Kind::of::<consumer_groups::classic::ClassicSync>(),
        Kind::of::<consumer_groups::classic::ClassicLeave>(),
        Kind::of::<consumer_groups::classic::RebalanceTimeout>(),
        Kind::of::<consumer_groups::classic::ClassicOffset>(),
        Kind::of::<consumer_groups::classic::ClassicOffsets>(),
        Kind::of::<consumer_groups::classic::ClassicCommit>(),
        Kind::of::<consumer_groups::classic::DeleteOffsets>(),
        Kind::of::<consumer_groups::classic::ClassicMember>(),
        Kind::of::<consumer_groups::classic::ClassicGroup>(),
        Kind::of::<consumer_groups::consumer::ConsumerHeartbeat>(),
        Kind::of::<consumer_groups::consumer::RevocationTimeout>(),
        Kind::of::<consumer_groups::consumer::MakeShareGroup>(),
        Kind::of::<consumer_groups::consumer::Subscription>(),
        Kind::of::<consumer_groups::consumer::ConsumerMember>(),
        Kind::of::<consumer_groups::consumer::ConsumerGroup>(),
        Kind::of::<ops::GroupCallRecord>(),
        Kind::of::<ops::PlaceQuery>(),
        Kind::of::<imprint_node_core::RecordTimeQuery>(),
        Kind::of::<ops::ContentsQuery>(),
        Kind::of::<ops::PlaceState>(),
        Kind::of::<ops::ReplicaQuery>(),
        Kind::of::<ops::ReplicaState>(),
        Kind::of::<ops::DamageWire>(),
        Kind::of::<ops::ReplicaDetails>(),
        Kind::of::<wire::RequestHead>(),
        Kind::of::<wire::ReplyHead>(),
        Kind::of::<wire::FailureRecord>(),
        Kind::of::<imprint_node_base::access::users::Users>(),
        Kind::of::<imprint_node_base::access::users::UserRecord>(),
        Kind::of::<imprint_node_base::access::users::TokenRecord>(),
        Kind::of::<imprint_node_base::access::password::PasswordRecord>(),
        Kind::of::<imprint_node_base::access::rights::AclRecord>(),
        Kind::of::<imprint_node_state::controller::users::PutUser>(),
        Kind::of::<imprint_node_state::controller::users::DeleteUser>(),
        Kind::of::<imprint_node_state::controller::users::PutToken>(),
        Kind::of::<imprint_node_state::controller::users::ChangeAcls>(),
        Kind::of::<imprint_node_state::controller::tiering::TieringRecord>(),
        Kind::of::<imprint_node_state::controller::tiering::SetBucket>(),
        Kind::of::<imprint_node_state::controller::tiering::PauseTiering>(),
        Kind::of::<imprint_node_state::controller::tiering::ResumeTiering>(),
        Kind::of::<imprint_node_state::controller::custody::CustodyRecord>(),
        Kind::of::<imprint_node_state::controller::custody::ClaimPrefix>(),
        Kind::of::<imprint_node_state::controller::custody::NoteSecondOwner>(),
        Kind::of::<imprint_node_state::controller::custody::StartMove>(),
        Kind::of::<imprint_node_state::controller::custody::ReportMove>(),
        Kind::of::<mirrors::MirrorsRecord>(),
        Kind::of::<mirrors::SourceRecord>(),
        Kind::of::<mirrors::LinkSpec>(),
        Kind::of::<mirrors::LinkRecord>(),
        Kind::of::<mirrors::Halt>(),
        Kind::of::<mirrors::MirrorPartition>(),
        Kind::of::<mirrors::MirrorRecord>(),
        Kind::of::<mirrors::topics::MirrorName>(),
        Kind::of::<mirrors::links::CreateLink>(),
        Kind::of::<mirrors::links::UpdateLink>(),
        Kind::of::<mirrors::links::DeleteLink>(),
        Kind::of::<mirrors::links::StoreCheckpoint>(),
        Kind::of::<mirrors::links::ImportUsers>(),
        Kind::of::<standby::StandbyRecord>(),
        Kind::of::<standby::FollowSpec>(),
        Kind::of::<standby::Following>(),
        Kind::of::<standby::FollowedUser>(),
        Kind::of::<standby::SetFollowing>(),
        Kind::of::<standby::EndFollowing>(),
        Kind::of::<standby::NoteFollowed>(),
        Kind::of::<standby::FollowUsers>(),
        Kind::of::<standby::FollowQueues>(),
        Kind::of::<mirrors::topics::SyncMirror>(),
        Kind::of::<mirrors::topics::DoubtMirror>(),
        Kind::of::<mirrors::topics::NoteGap>(),
        Kind::of::<mirrors::topics::ResumeMirrors>(),
        Kind::of::<mirrors::topics::SaveVerified>(),
        Kind::of::<mirrors::topics::SealMirrors>(),
        Kind::of::<mirrors::topics::PromoteMirrors>(),
        Kind::of::<mirrors::safeguards::SkipRecords>(),
        Kind::of::<mirrors::safeguards::LeaveOutMirrors>(),
        Kind::of::<mirrors::safeguards::AwaitTransactions>(),
        Kind::of::<mirrors::settings::AcceptSettings>(),
        Kind::of::<mirrors::offsets::SourceGroupRecord>(),
        Kind::of::<mirrors::offsets::SourceGroupChange>(),
        Kind::of::<mirrors::offsets::NoteSourceGroups>(),
        Kind::of::<mirrors::offsets::HoldCheckpoint>(),
        Kind::of::<mirrors::links::ExcludeTopics>(),
        Kind::of::<consumer_groups::mirrored::FollowGroup>(),
        Kind::of::<imprint_node_core::mirrors::Progress>(),
        Kind::of::<imprint_node_core::mirrors::LinkNotes>(),
        Kind::of::<imprint_node_core::mirrors::MirrorReport>(),
        Kind::of::<imprint_node_core::mirrors::SealedEnd>(),
        Kind::of::<consumer_groups::mirrored::MirrorOffsets>(),
        Kind::of::<imprint_node_core::VerifyCopy>(),
        Kind::of::<imprint_node_core::KeyQuery>(),
        Kind::of::<imprint_node_core::KeyMatches>(),
        Kind::of::<imprint_node_core::ProofQuery>(),
        Kind::of::<imprint_node_core::ProofReply>(),
        Kind::of::<imprint_node_core::PassReport>(),
        Kind::of::<imprint_node_core::HashQuery>(),
        Kind::of::<imprint_node_core::HashProgress>(),
        Kind::of::<imprint_node_state::retention::mirrored::KafkaCount>(),
        Kind::of::<imprint_node_state::retention::mirrored::KafkaCountQuery>(),
        Kind::of::<imprint_node_state::retention::mirrored::KafkaCounts>(),
        Kind::of::<imprint_node_state::retention::mirrored::KafkaCountRecord>(),
        Kind::of::<imprint_node_core::readers::ReadersQuery>(),
        Kind::of::<imprint_node_core::readers::AskedTopic>(),
        Kind::of::<imprint_node_core::readers::Reader>(),
        Kind::of::<imprint_node_core::readers::Positions>(),
        Kind::of::<imprint_node_core::readers::ReadersReply>(),
        Kind::of::<imprint_node_state::tiering::probe::BucketProbe>(),
        Kind::of::<imprint_node_core::PurgePartition>(),
        Kind::of::<imprint_node_base::access::bindings::Binding>(),
        Kind::of::<imprint_node_base::access::bindings::Bindings>(),
        Kind::of::<imprint_node_state::controller::kafka_access::ChangeBindings>(),
        Kind::of::<imprint_node_state::controller::kafka_access::CredentialChange>(),
        Kind::of::<imprint_node_state::controller::kafka_access::ChangeCredentials>(),
        Kind::of::<imprint_node_state::controller::kafka_access::QuotaChange>(),
        Kind::of::<imprint_node_state::controller::kafka_access::ChangeQuotas>(),
        Kind::of::<imprint_node_state::controller::restore::RestoreRecord>(),
        Kind::of::<imprint_node_state::controller::restore::RestoredTopic>(),
        Kind::of::<imprint_node_state::controller::restore::BeginRestore>(),
        Kind::of::<imprint_node_state::controller::restore::FinishRestore>(),
        Kind::of::<imprint_node_state::controller::restore::topic::BeginTopicRestore>(),
        Kind::of::<imprint_node_state::controller::restore::topic::FinishTopicRestore>(),
    ];
    all.extend(imprint_node_core::transactions::calls::envelopes());
    all.extend(imprint_node_core::queues::calls::envelopes());
    all.extend(imprint_node_state::schemas::envelopes());
    all
}

/// Every reader.
#[inline]
pub fn decoders() -> Vec<Decoder> {
    vec![
        Decoder {
            name: "a command to the controller",
            read: |bytes| Command::decode(bytes).is_ok(),
            seeds: || commands().iter().map(Command::encode).collect(),
        },
        Decoder {
            name: "the controller's answer",
            read: |bytes| Answer::decode(bytes).is_ok(),
            seeds: || {
                let answers = [
                    Answer::done(),
                    Answer::topic(full()),
                    Answer::producer(full()),
                ];
                answers.iter().map(Answer::encode).collect()
            },
        },
        Decoder {
            name: "the controller's state",
            read: |bytes| ControllerMachine::new().0.restore_state(bytes).is_ok(),
            seeds: || vec![envelope::encode_checked(&full::<records::StateRecord>())],
        },
        Decoder {
            name: "a command about consumer groups",
            read: |bytes| consumer_groups::Command::decode(bytes).is_ok(),
            seeds: || {
                group_commands()
                    .iter()
                    .map(consumer_groups::Command::encode)
                    .collect()
            },
        },
        Decoder {
            name: "the answers to commands about consumer groups",
            read: |bytes| consumer_groups::Answer::decode_all(bytes).is_ok(),
            seeds: || vec![envelope::encode(&full::<consumer_groups::AnswersRecord>())],
        },
        Decoder {
            name: "the state of consumer groups",
            read: |bytes| consumer_groups::GroupsState::restore(bytes).is_ok(),
            seeds: || {
                vec![envelope::encode_checked(&full::<
                    consumer_groups::GroupsRecord,
                >())]
            },
        },
        Decoder {
            name: "a forwarded call",
            read: |bytes| Forwarded::decode(bytes).is_ok(),
            seeds: forwarded,
        },
        Decoder {
            name: "the answer to a forwarded call",
            read: |bytes| ForwardReply::decode(bytes).is_ok(),
            seeds: answers,
        },
    ]
}

fn full<T: Envelope>() -> T {
    T::specimen(&mut Specimens::new(Shape::Full))
}

fn group_commands() -> [consumer_groups::Command; 6] {
    [
        consumer_groups::Command::Join(full()),
        consumer_groups::Command::Leave(full()),
        consumer_groups::Command::Release(full()),
        consumer_groups::Command::Commit(full()),
        consumer_groups::Command::Delete(full()),
        consumer_groups::Command::Follow(full()),
    ]
}

fn commands() -> [Command; 10] {
    [
        Command::RegisterNode(full()),
        Command::CreateTopic(full()),
        Command::DeleteTopic {
            name: "orders".to_owned(),
        },
        Command::UpdateTopic(full()),
        Command::ReplaceVolume(full()),
        Command::ActivateVersion(full()),
        Command::SwitchFeature(full()),
        Command::TakeProducerIds { count: 5 },
        Command::NameProducer(full()),
        Command::CreateGroupsTopic(full()),
    ]
}

fn forwarded() -> Vec<Bytes> {
    let head = wire::RequestHead {
        op: imprint_node_state::forward::calls::Op::Send.number(),
        listener: "host".to_owned(),
        timeout_ms: 3000,
        hops_left: 1,
        user: None,
        subject: None,
        host: None,
    };
    let parts = wire::join(envelope::encode(&head), Bytes::from_static(b"body"));
    vec![parts.concat().into()]
}

fn answers() -> Vec<Bytes> {
    let failure = Failure::field(Reason::InvalidArgument, "name", "is bad")
        .with_leader(Some(NodeId(3)))
        .with_range(4, 9)
        .with_fact("topic", "t");
    let replies = [
        ForwardReply(Ok(Bytes::from_static(b"body"))),
        ForwardReply(Err(failure)),
    ];
    let parts = replies.into_iter().map(ForwardReply::encode);
    parts.map(|parts| parts.concat().into()).collect()
}
