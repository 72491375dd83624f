//! The list of mutations, and of the sections of the controller's state that they change.

use super::mutation::Handler;
use bytes::Bytes;
use imprint_proto::envelope::{self, EnvelopeError};
use std::{collections::BTreeMap, sync::Arc};

pub(super) const MUTATIONS: &[Handler] = &[
    // 20 to 39: members and replica moves.
    Handler::of::<super::moves::StartMoves>(),
    Handler::of::<super::moves::FinishMoves>(),
    Handler::of::<super::moves::SetThrottle>(),
    Handler::of::<super::members::AddMember>(),
    Handler::of::<super::members::SetLeaving>(),
    Handler::of::<super::members::FinishRemoval>(),
    Handler::of::<super::members::RecoverFrom>(),
    Handler::of::<super::lost_ids::SkipLostIds>(),
    // 40 to 59: partitions, placement and maintenance.
    Handler::of::<super::maintenance::SetRack>(),
    Handler::of::<super::maintenance::SetDownNodes>(),
    Handler::of::<super::maintenance::SetDrained>(),
    Handler::of::<super::maintenance::SetLeaderBalance>(),
    Handler::of::<super::maintenance::AddPartitions>(),
    Handler::of::<super::assignment::CreateAssignedTopic>(),
    Handler::of::<super::assignment::AddAssignedPartitions>(),
    Handler::of::<super::assignment::PinLeaders>(),
    Handler::of::<super::deletion::DeleteTopicById>(),
    Handler::of::<super::partitioner::SettlePartitioner>(),
    Handler::of::<super::pruning::MarkTopic>(),
    Handler::of::<super::pruning::UnmarkTopic>(),
    Handler::of::<super::pruning::DeleteMarkedTopic>(),
    // 60 to 79: users, rights and quotas.
    Handler::of::<super::users::PutUser>(),
    Handler::of::<super::users::DeleteUser>(),
    Handler::of::<super::users::PutToken>(),
    Handler::of::<super::users::ChangeAcls>(),
    Handler::of::<super::kafka_access::ChangeBindings>(),
    Handler::of::<super::kafka_access::ChangeCredentials>(),
    Handler::of::<super::kafka_access::ChangeQuotas>(),
    Handler::of::<super::rotation::RotatePassword>(),
    // 80 to 99: the Kafka protocol.
    Handler::of::<super::configs::ChangeConfigs>(),
    // 100 to 119: transactions.
    Handler::of::<super::CreateTransactionsTopic>(),
    // 120 to 139: restores.
    Handler::of::<super::restore::BeginRestore>(),
    Handler::of::<super::restore::FinishRestore>(),
    Handler::of::<super::restore::topic::BeginTopicRestore>(),
    Handler::of::<super::restore::topic::FinishTopicRestore>(),
    // 140 to 159: tiered storage.
    Handler::of::<super::tiering::SetBucket>(),
    Handler::of::<super::tiering::PauseTiering>(),
    Handler::of::<super::tiering::ResumeTiering>(),
    Handler::of::<super::custody::ClaimPrefix>(),
    Handler::of::<super::custody::NoteSecondOwner>(),
    Handler::of::<super::custody::StartMove>(),
    Handler::of::<super::custody::ReportMove>(),
    // 160 to 179: share groups.
    Handler::of::<super::CreateQueuesTopic>(),
    // 180 to 199: links and mirrors.
    Handler::of::<super::mirrors::links::CreateLink>(),
    Handler::of::<super::mirrors::links::UpdateLink>(),
    Handler::of::<super::mirrors::links::DeleteLink>(),
    Handler::of::<super::mirrors::links::StoreCheckpoint>(),
    Handler::of::<super::mirrors::links::ImportUsers>(),
    Handler::of::<super::mirrors::topics::SyncMirror>(),
    Handler::of::<super::mirrors::topics::DoubtMirror>(),
    Handler::of::<super::mirrors::topics::NoteGap>(),
    Handler::of::<super::mirrors::topics::ResumeMirrors>(),
    Handler::of::<super::mirrors::topics::SaveVerified>(),
    Handler::of::<super::mirrors::topics::SealMirrors>(),
    Handler::of::<super::mirrors::topics::PromoteMirrors>(),
    Handler::of::<super::mirrors::safeguards::SkipRecords>(),
    Handler::of::<super::mirrors::safeguards::LeaveOutMirrors>(),
    Handler::of::<super::mirrors::safeguards::AwaitTransactions>(),
    Handler::of::<super::mirrors::settings::AcceptSettings>(),
    Handler::of::<super::mirrors::offsets::NoteSourceGroups>(),
    Handler::of::<super::mirrors::offsets::HoldCheckpoint>(),
    Handler::of::<super::mirrors::links::ExcludeTopics>(),
    // 200 to 219: the schema registry.
    Handler::of::<super::CreateSchemasTopic>(),
    // 220 to 239: standbys.
    Handler::of::<super::standby::SetFollowing>(),
    Handler::of::<super::standby::EndFollowing>(),
    Handler::of::<super::standby::NoteFollowed>(),
    Handler::of::<super::standby::FollowUsers>(),
    Handler::of::<super::standby::FollowQueues>(),
    // 240 to 259: the cluster's settings.
    Handler::of::<super::cluster_settings::ReportSettings>(),
    Handler::of::<super::cluster_settings::ChangeSettings>(),
    Handler::of::<super::cluster_settings::RestoreSettings>(),
    // 260 to 279: tenants.
    Handler::of::<super::tenants::SetTenant>(),
    Handler::of::<super::tenants::DeleteTenant>(),
    Handler::of::<super::tenants::usage::RecordUsage>(),
    // 280 to 299: erasures.
    Handler::of::<super::erasures::BeginErasure>(),
    Handler::of::<super::erasures::FinishErasure>(),
    Handler::of::<super::erasures::StartErasure>(),
    Handler::of::<super::erasures::ImportErasures>(),
    // 300 to 319: commands around others.
    Handler::of::<super::judged::Judged>(),
];

macro_rules! sections {
    ($($name:ident: $section:ty,)*) => {
        /// Each section is an envelope, shared between versions of the state. A snapshot stores it under the name of
        /// its field, unless it has its default value.
        #[derive(Debug, Clone, Default, PartialEq)]
        pub struct Sections {
            $(pub $name: Arc<$section>,)*
        }

        impl Sections {
            pub(super) fn encode(&self) -> BTreeMap<String, Bytes> {
                let mut stored = BTreeMap::new();
                $(if *self.$name != <$section>::default() {
                    stored.insert(stringify!($name).to_owned(), envelope::encode(&*self.$name));
                })*
                stored
            }

            pub(super) fn decode(stored: &BTreeMap<String, Bytes>) -> Result<Self, EnvelopeError> {
                Ok(Self {
                    $($name: match stored.get(stringify!($name)) {
                        Some(bytes) => Arc::new(envelope::decode(bytes.clone())?),
                        None => Arc::default(),
                    },)*
                })
            }
        }
    };
}

sections! {
    tiering: super::tiering::TieringRecord,
    custody: super::custody::CustodyRecord,
    epochs: super::epochs::EpochBases,
    configs: super::configs::ConfigsRecord,
    users: crate::access::users::Users,
    roster: super::roster::RosterRecord,
    moves: super::roster::MovesRecord,
    placement: super::maintenance::PlacementRecord,
    prune_marks: super::pruning::PruneMarks,
    restore: super::restore::RestoreRecord,
    mirrors: super::mirrors::MirrorsRecord,
    recoveries: super::Recoveries,
    standby: super::standby::StandbyRecord,
    factor_origins: super::default_replication::FactorOrigins,
    former_replication: super::former_replication::FormerReplication,
    deleted_users: super::deleted_users::DeletedUsers,
    erasures: super::erasures::Erasures,
    lost_ids: super::lost_ids::LostIds,
    rotations: super::rotation::Rotations,
    cluster_settings: super::cluster_settings::ClusterSettings,
    tenants: super::tenants::Tenants,
}
