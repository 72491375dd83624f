//! Cluster metadata: nodes, topics, partitions and their replica sets.
//!
//! This is the state machine of Raft group 0. A command is a checksummed envelope in one frame of a batch. Applying it
//! is a pure function of state and command ([`ControllerState::apply`]), with the same result on every node, whatever
//! its clock or its version of the command. The result returns to the proposer as an envelope too.
//!
//! Invariants:
//! * Partition ids and replica ids come from monotonic counters and are never reused. A Raft group whose id is below
//!   the counter and in no topic is permanently deleted; the reconciler relies on that, even while a restarted node
//!   replays its log.
//! * A node id is bound to one storage id until an operator retires that volume. A retired volume is never accepted
//!   again.
//! * A rejected command changes nothing.
//!
//! This module knows no file, socket or openraft type, and never reads a clock or a random number.

pub mod assignment;
pub mod cluster_settings;
pub mod command;
pub mod configs;
pub mod custody;
pub mod default_replication;
pub mod deleted_users;
pub mod deleting;
pub mod deletion;
pub mod epochs;
pub mod erasures;
pub mod former_replication;
pub mod judged;
pub mod kafka_access;
pub mod listeners;
pub mod lost_ids;
pub(crate) mod machine;
pub mod maintenance;
pub mod members;
pub mod min_insync;
pub mod mirrors;
pub mod moves;
pub mod mutation;
pub mod partitioner;
pub mod placement;
mod producers;
pub mod protection;
pub mod pruning;
mod queues;
pub mod records;
pub mod redundancy;
mod registry;
pub mod restore;
pub mod roster;
pub mod rotation;
mod schemas;
mod setting_values;
pub mod settings;
pub mod standby;
mod state;
pub mod tenants;
pub mod tiering;
mod transactions;
pub mod users;
pub mod version_step;
mod versions;
mod volumes;

pub(crate) use command::batch_with_id;
pub use command::{
    Answer, Command, CommandError, CreateTopic, MoveVersion, NameProducer, ProducerGrant,
    ReplaceVolume, SwitchFeature, UpdateTopic, Verdict, batch_for, batch_of,
};
pub use machine::ControllerMachine;
pub use producers::Producers;
pub use queues::{CreateQueuesTopic, QUEUES_TOPIC};
pub use records::{
    GROUPS_TOPIC, NodeRecord, PartitionRecord, ReplicaRecord, RollSettings, TopicRecord,
    is_internal,
};
pub use schemas::SCHEMAS_TOPIC;
pub(crate) use schemas::{CreateSchemasTopic, Recoveries};
pub use state::ControllerState;
pub use state::DEFAULT_REPLICATION;
pub use transactions::{CreateTransactionsTopic, TRANSACTIONS_TOPIC};
pub use versions::Versions;
pub use volumes::{Renewal, Volumes};

#[cfg(test)]
mod tests;
