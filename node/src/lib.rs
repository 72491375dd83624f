//! The Imprint node: everything between a client's request and the replicated log.
//!
//! A request arrives at a [`listener`]. The [`core`] validates it and either serves it from a local replica or forwards it to the node
//! that can ([`forward`]). The cluster's metadata (nodes, topics, partitions, replicas) is the applied state of the [`controller`].
//! Background [`tasks`] open and remove replicas to match it, and apply retention. [`node::Node`] assembles these, in the same way
//! for `serve`, `dev` and a simulation; nothing here is global.
//!
//! Request handling knows no file format, openraft type or internal frame: those are behind [`backend`].
//!
//! This crate has the command line. The rest is in `imprint-node-state`, `imprint-node-core` and `imprint-node-server`, whose released
//! items it re-exports by name. Their other items, and members that are hidden from the documentation, may change in any release.

pub mod audit;
pub mod cli;
#[doc(hidden)]
pub mod envelopes;

/// The interface to replication: the local replicas and the other nodes.
pub mod backend {
    pub use imprint_node_state::backend::{
        Appended, ClusterView, DamagedRange, DownReplica, History, IsWanted, Lane, LinearizeError,
        LogDigest, LogOffsets, LogState, OpenReplica, Outcome, PeerError, Peers, ProducerRefusal,
        ProposeError, Proposed, ReadBatches, ReadError, Replica, ReplicaError, Replicas,
        ReplicationProgress, RollSettings, SegmentDigest, SegmentSummary,
    };
}

/// Configuration, as it was written and as it may be used.
pub mod config {
    pub use imprint_node_state::config::{
        ConfigError, ConfigErrors, DEFAULT_LISTENER, HostPort, Limits, Listener, LogConfig,
        LogFormat, NodeConfig, Origin, RaftConfig, ServeArgs, Settings, StorageConfig, Written,
        load, print,
    };

    pub mod keys {
        pub use imprint_node_state::config::keys::{KEYS, Key, Kind, find, nearest, reference};
    }

    pub mod units {
        pub use imprint_node_state::config::units::{
            HostPort, UnitError, format_duration, format_size, parse_duration, parse_size,
        };
    }
}

/// Consumer groups: membership, partition assignment and committed offsets.
pub mod consumer_groups {
    pub use imprint_node_state::consumer_groups::{
        Answer, BOUNDS, Bounds, CONFIRM_EVERY, Command, CommitOffsets, Committed, DeleteGroup,
        FollowTopics, GROUPS_PARTITIONS, GROUPS_TOPIC, Group, GroupsMachine, GroupsState,
        JoinGroup, Lag, LeaveGroup, Member, NewOffset, NotProposed, Proposals, Refusal,
        ReleasePartitions, SessionClock, Sessions, Shard, Shards, Slot, TICK, Topic, TopicFacts,
        TopicOffsets, TopicSlots, partition_of, unknown_member,
    };
}

/// Cluster metadata: nodes, topics, partitions and their replicas.
pub mod controller {
    pub use imprint_node_state::controller::{
        Answer, Command, CommandError, ControllerMachine, ControllerState, CreateTopic,
        GROUPS_TOPIC, MoveVersion, NameProducer, NodeRecord, PartitionRecord, ProducerGrant,
        Producers, Renewal, ReplaceVolume, ReplicaRecord, RollSettings, SwitchFeature, TopicRecord,
        UpdateTopic, Verdict, Versions, Volumes, batch_for, batch_of, is_internal,
    };

    pub mod settings {
        pub use imprint_node_state::controller::settings::{
            Change, MAX_PARTITIONS_PER_TOPIC, MAX_TOPIC_NAME_BYTES, Refusal, SETTINGS, Setting,
            Settings, Unit, canonical, check_batch_bytes, check_name, check_partitions, find,
            number, roll, show, write_out_roll,
        };
    }

    pub mod version_step {
        pub use imprint_node_state::controller::version_step::{
            Blocker, FeatureState, MemberVersions, blockers, next, preparing, state_of, wanted,
        };
    }
}

/// Request handling, independent of the protocol that a request arrived by.
pub mod core {
    #[doc(hidden)]
    pub use crate::request::Caller as StreamCaller;
    pub use imprint_node_core::core::{
        CONTROLLER, Core, CoreParts, Items, Polled, PolledOne, batch_limits, founders,
    };
}

/// `imprint dev`: a whole cluster in one process.
pub mod dev {
    pub use imprint_node_server::dev::{DevArgs, DevCluster, Ports, configs, ports, run};
}

/// Free disk space on this node and its peers, and its effect on writes.
pub mod disk_space {
    pub use imprint_node_state::disk_space::{
        Floors, FloorsError, NodeRoom, RoomBoard, Verdict, judge,
    };
}

/// The one error type that clients see.
pub mod failure {
    pub use imprint_node_state::failure::{DOMAIN, Failure, Reason, Subreason, reference};
}

/// The open-file limit.
pub mod file_limit {
    pub use imprint_node_state::file_limit::{Need, TooFew, check, raise};
}

/// Cluster bootstrap, and peer discovery after a restart.
pub mod formation {
    pub use imprint_node_state::formation::{
        Access, Formation, FormationError, FormationParts, FormationRecord, Formed, FoundingMember,
        hex,
    };
}

/// Requests that another node must serve.
pub mod forward {
    pub use imprint_node_state::forward::{
        CallContext, ForwardReply, ForwardRequest, MAX_HOPS, WireError, encode_request,
    };

    pub mod ops {
        pub use imprint_node_state::forward::ops::{
            ContentsQuery, DamageWire, GroupCallRecord, Op, PlaceQuery, PlaceState, ReplicaDetails,
            ReplicaQuery, ReplicaState,
        };
    }
}

/// The client-facing servers.
pub mod listener {

    pub mod grpc {
        pub use imprint_node_server::listener::grpc::{Arrival, ClientStream, ServerParts, serve};
    }

    pub mod http {
        pub use imprint_node_server::listener::http::{pages, paths, serve};
    }
}

/// Prometheus metrics.
pub mod metrics {
    #[doc(hidden)]
    pub use imprint_node_core::tasks::collect::NodeCollector;
    pub use imprint_node_state::metrics::{
        CONTENT_TYPE, Metrics, RpcCollector, StreamKind, TrimCause,
    };
}

/// One node, as `serve`, `dev` and a simulation run it.
pub mod node {
    pub use imprint_node_server::node::{
        Addresses, Node, NodeError, OpenMeta, RunningNode, Seams, StorageError, VERSION, open_sled,
    };
}

/// Byte budgets, which bound the data in flight.
pub mod permits {
    pub use imprint_node_state::permits::{AppendBudgets, AppendPermit, Budget, Permit, Wanted};
}

/// The context of a call to [`core::Core`].
pub mod request {
    pub use imprint_node_state::request::{CallContext, Caller, MAX_HOPS};
}

/// What retention deletes, and when.
pub mod retention {
    #[doc(hidden)]
    pub use crate::tasks::retention::run;
    pub use imprint_node_state::retention::{
        Decision, Log, NextDeletion, Now, Retention, RetentionState, SegmentFacts, SteadyClock,
        decide, is_expired,
    };
}

/// `imprint serve`: one node as a process of its own.
pub mod serve {
    pub use imprint_node_server::serve::{ServeArgs, run};
}

/// Work that no client requests.
pub mod tasks {

    pub mod reconciler {
        pub use imprint_node_core::tasks::reconciler::{Plan, Present, plan, run};
    }

    pub mod retention {
        pub use imprint_node_core::tasks::retention::run;
    }

    pub mod version {
        pub use imprint_node_core::tasks::version::{members, run};
    }
}

/// The cluster's logical version and the features that it enables.
pub mod version {
    #[doc(hidden)]
    pub use crate::{controller::version_step as step, tasks::version as driver};
    pub use imprint_node_state::version::{
        CONSUMER_GROUPS, EARLIEST, FEATURES, FIRST, Feature, IDEMPOTENT_PRODUCERS, LATEST,
        NodeVersions, REPLICATION_COMPRESSION, VOLUME_REPLACEMENT, VersionBoard, feature,
    };

    pub mod mark {
        pub use imprint_node_state::version::mark::{StartError, check, note};
    }
}

// Former paths.
#[doc(hidden)]
pub use self::{
    consumer_groups as groups, disk_space as room,
    listener::{grpc, http},
    tasks::reconciler,
};
