//! The typed view of a [`Failure`].
//!
//! The struct and its record between nodes hold subreasons, resource kinds and field names as text. Only this module and
//! `subreason` read that text.

use super::{Failure, Reason, Subreason};
use imprint_proto::v1::AclResource;

const RESOURCE_FACT: &str = "resource";

/// The name of a kind of resource, in a failure's facts and on the command line.
pub fn kind_name(kind: AclResource) -> &'static str {
    match kind {
        AclResource::Unspecified => "unknown",
        AclResource::Cluster => "cluster",
        AclResource::ClusterOnly => "cluster-only",
        AclResource::Topic => "topic",
        AclResource::Group => "group",
        AclResource::TransactionalId => "transactional-id",
    }
}

/// The most precise reason of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Reason(Reason),
    Subreason(Subreason),
}

/// What an invalid request field holds, for the fields that have an error code of their own in Kafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Argument {
    Name,
    PartitionCount,
    ReplicationFactor,
    Assignments,
    Settings,
    Group,
    Pattern,
    Assignor,
    Protocols,
    SessionTimeout,
    Timestamp,
}

impl Failure {
    pub fn cause(&self) -> Cause {
        self.subreason()
            .map_or(Cause::Reason(self.reason), Cause::Subreason)
    }

    /// The kind of named resource that the user lacks a right on. `None` for the cluster.
    pub fn denied_resource(&self) -> Option<AclResource> {
        use AclResource::{Group, Topic, TransactionalId};
        let (_, name) = self.facts.iter().find(|(fact, _)| fact == RESOURCE_FACT)?;
        let mut kinds = [Topic, Group, TransactionalId].into_iter();
        kinds.find(|kind| kind_name(*kind) == name.as_str())
    }

    /// Field names are released: gRPC clients see them in `BadRequest`.
    pub fn invalid_argument(&self) -> Option<Argument> {
        let (path, _) = self.field.as_deref()?;
        Some(match path.split('.').next()? {
            "name" => Argument::Name,
            "partitions" | "total" => Argument::PartitionCount,
            "replication" => Argument::ReplicationFactor,
            "assignments" => Argument::Assignments,
            "configs" | "settings" | "set" | "unset" => Argument::Settings,
            "group" => Argument::Group,
            "pattern" => Argument::Pattern,
            "server_assignor" => Argument::Assignor,
            "protocols" => Argument::Protocols,
            "session_timeout_ms" => Argument::SessionTimeout,
            "timestamp" => Argument::Timestamp,
            _ => return None,
        })
    }
}
