//! What a user may be allowed to do, and to what.

pub use crate::failure::kind_name;
use crate::failure::{Failure, Reason};
use imprint_proto::{
    envelope,
    v1::{self, AclResource, AclRight},
};
use std::fmt;

/// The longest name of any kind of resource.
const MAX_NAME_BYTES: usize = 255;

/// What a request needs: one of Kafka's operations, with its code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    /// Kafka's ALL. Only a restore needs it.
    Admin = 2,
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    /// See that a resource exists, and its offsets.
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
}

impl From<Right> for AclRight {
    fn from(right: Right) -> Self {
        use Right::*;
        match right {
            Describe | DescribeConfigs => Self::Describe,
            Read => Self::Read,
            Write | IdempotentWrite => Self::Write,
            Create => Self::Create,
            Admin | Delete | Alter | ClusterAction | AlterConfigs => Self::Admin,
        }
    }
}

pub fn right_name(right: AclRight) -> &'static str {
    match right {
        AclRight::Unspecified => "unknown",
        AclRight::Describe => "describe",
        AclRight::Read => "read",
        AclRight::Write => "write",
        AclRight::Create => "create",
        AclRight::Admin => "admin",
        AclRight::Backup => "backup",
    }
}

/// Whether this kind of resource is the cluster, which has no name.
pub(crate) fn is_cluster(kind: AclResource) -> bool {
    matches!(kind, AclResource::Cluster | AclResource::ClusterOnly)
}

/// An ACL in words, such as `audit: read on topic prefix "orders."`.
pub fn describe(acl: &v1::Acl) -> String {
    let kind = kind_name(acl.resource());
    let resource = match (acl.resource(), acl.prefix) {
        (AclResource::Cluster, _) => "the cluster".to_owned(),
        (AclResource::ClusterOnly, _) => "the cluster only".to_owned(),
        (_, true) if acl.name.is_empty() => format!("every {kind}"),
        (_, true) => format!("{kind} prefix {:?}", acl.name),
        (_, false) => format!("{kind} {:?}", acl.name),
    };
    format!("{}: {} on {resource}", acl.user, right_name(acl.right()))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    /// The nodes, the users and the placement of replicas.
    Cluster,
    /// The cluster with all of its data. Only an `admin` grant reaches it.
    Everything,
    /// The same, as a backup reads it. A `backup` grant reaches it too.
    Backup,
    /// One part of that, as a link reads it. It takes the same grants, but only a denial of that part refuses it.
    BackupOf(Part<'a>),
    /// The list of users with their rights and quotas. It is the cluster to a binding, and a grant must be `admin`.
    Users,
    Topic(&'a str),
    /// A topic that is created or deleted, which the same operation on the cluster allows too.
    WholeTopic(&'a str),
    /// Of the schema registry. It has the rights of [`topic_of`] it, except that writing includes reading.
    Subject(&'a str),
    Group(&'a str),
    TransactionalId(&'a str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part<'a> {
    Cluster,
    Topic(&'a str),
    Group(&'a str),
}

impl<'a> From<Part<'a>> for Resource<'a> {
    fn from(part: Part<'a>) -> Self {
        match part {
            Part::Cluster => Self::Cluster,
            Part::Topic(name) => Self::Topic(name),
            Part::Group(name) => Self::Group(name),
        }
    }
}

/// Whether the subject's name says which topic's records use it.
pub fn is_named_after_topic(subject: &str) -> bool {
    subject.ends_with("-key") || subject.ends_with("-value")
}

/// `T-key` and `T-value` belong to topic T. Any other subject follows the topic of its own name, with `_` for each character that
/// no topic's name has.
pub fn topic_of(subject: &str) -> String {
    let name = subject
        .strip_suffix("-key")
        .or(subject.strip_suffix("-value"))
        .unwrap_or(subject);
    name.replace(
        |c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c),
        "_",
    )
}

impl<'a> Resource<'a> {
    pub fn kind(self) -> AclResource {
        match self {
            Self::Cluster | Self::Everything | Self::Backup | Self::BackupOf(_) | Self::Users => {
                AclResource::Cluster
            }
            Self::Topic(_) | Self::WholeTopic(_) | Self::Subject(_) => AclResource::Topic,
            Self::Group(_) => AclResource::Group,
            Self::TransactionalId(_) => AclResource::TransactionalId,
        }
    }

    /// The operations that Kafka knows for this kind of resource.
    pub fn operations(self) -> &'static [Right] {
        use Right::*;
        match self {
            Self::Cluster | Self::Everything | Self::Backup | Self::BackupOf(_) | Self::Users => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            Self::Topic(_) | Self::WholeTopic(_) | Self::Subject(_) => &[
                Read,
                Write,
                Create,
                Delete,
                Alter,
                Describe,
                DescribeConfigs,
                AlterConfigs,
            ],
            Self::Group(_) => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::TransactionalId(_) => &[Write, Describe],
        }
    }

    /// The least grant that includes an operation on it.
    pub fn least_grant(self, right: Right) -> AclRight {
        match self {
            Self::Everything | Self::Users => AclRight::Admin,
            Self::Backup | Self::BackupOf(_) => AclRight::Backup,
            _ => right.into(),
        }
    }

    /// Empty for the cluster.
    pub fn name(self) -> &'a str {
        match self {
            Self::Cluster | Self::Everything | Self::Backup | Self::BackupOf(_) | Self::Users => "",
            Self::Topic(name)
            | Self::WholeTopic(name)
            | Self::Subject(name)
            | Self::Group(name)
            | Self::TransactionalId(name) => name,
        }
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster | Self::Users => f.write_str("the cluster"),
            Self::Everything | Self::Backup => f.write_str("the cluster and everything in it"),
            Self::BackupOf(part) => fmt::Display::fmt(&Self::from(*part), f),
            _ => {
                // The name has not been validated yet.
                let name: String = self.name().chars().take(MAX_NAME_BYTES).collect();
                write!(f, "{} {name:?}", kind_name(self.kind()))
            }
        }
    }
}

envelope! {
    /// One right of a user.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub struct AclRecord: version 0, compat 0 {
        /// `imprint.v1.AclResource`.
        resource: i32,
        name: String,
        prefix: bool,
        /// `imprint.v1.AclRight`.
        right: i32,
    }
}

impl AclRecord {
    pub fn is_backup(&self) -> bool {
        self.right == AclRight::Backup as i32
    }

    pub fn allows(&self, right: Right, resource: Resource<'_>) -> bool {
        let least = resource.least_grant(right);
        let implied = least == AclRight::Describe || self.right == AclRight::Admin as i32;
        (implied || self.right == least as i32) && self.covers(right, resource)
    }

    fn covers(&self, right: Right, resource: Resource<'_>) -> bool {
        let cluster_only = self.resource == AclResource::ClusterOnly as i32;
        match resource {
            _ if self.resource == AclResource::Cluster as i32 => true,
            // Internal topics hold every user's groups and transactions.
            Resource::Topic(name) | Resource::WholeTopic(name) if name.starts_with('@') => false,
            Resource::Topic(_) | Resource::WholeTopic(_) if cluster_only => right == Right::Create,
            // The status and the metrics name topics, which the right to create one must not reveal.
            Resource::Cluster | Resource::Users if cluster_only => {
                self.right != AclRight::Create as i32
            }
            _ if self.resource != resource.kind() as i32 => false,
            _ if self.prefix => resource.name().starts_with(&self.name),
            _ => resource.name() == self.name,
        }
    }

    pub fn to_wire(&self, user: &str) -> v1::Acl {
        v1::Acl {
            user: user.to_owned(),
            right: self.right,
            resource: self.resource,
            name: self.name.clone(),
            prefix: self.prefix,
        }
    }
}

impl TryFrom<&v1::Acl> for AclRecord {
    type Error = Failure;

    fn try_from(acl: &v1::Acl) -> Result<Self, Failure> {
        let invalid =
            |field, problem: &str| Err(Failure::field(Reason::InvalidArgument, field, problem));
        let name = &acl.name;
        let in_topic_name = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let named = acl.prefix || !name.is_empty();
        match acl.resource() {
            _ if acl.right() == AclRight::Unspecified => invalid("right", "is missing or unknown"),
            AclResource::Unspecified => invalid("resource", "is missing or unknown"),
            kind if acl.right() == AclRight::Backup && kind != AclResource::Cluster => invalid(
                "resource",
                "the backup right is granted on the whole cluster (--cluster)",
            ),
            _ if name.len() > MAX_NAME_BYTES => invalid(
                "name",
                &format!("{} bytes, the limit is {MAX_NAME_BYTES}", name.len()),
            ),
            kind if is_cluster(kind) && named => invalid("name", "the cluster has no name"),
            kind if !is_cluster(kind) && !named => invalid("name", "is empty"),
            AclResource::Topic if !name.bytes().all(in_topic_name) => invalid(
                "name",
                &format!(
                    "{name:?} can match no topic: names have letters, digits, '.', '_' and '-'"
                ),
            ),
            _ => Ok(Self {
                resource: acl.resource,
                name: name.clone(),
                prefix: acl.prefix,
                right: acl.right,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Resource::*, Right::*, *};

    fn acl(right: Right, resource: Resource<'_>, prefix: bool) -> AclRecord {
        AclRecord {
            resource: resource.kind().into(),
            name: resource.name().to_owned(),
            prefix,
            right: AclRight::from(right).into(),
        }
    }

    #[test]
    fn an_acl_allows_only_its_right_and_names() {
        let cluster_only = |right| AclRecord {
            resource: AclResource::ClusterOnly.into(),
            ..acl(right, Cluster, false)
        };
        for (acl, right, resource, allowed) in [
            (cluster_only(Admin), Admin, Cluster, true),
            (cluster_only(Admin), Admin, Everything, false),
            (cluster_only(Admin), Create, Topic("a"), true),
            (cluster_only(Admin), Create, Topic("@groups"), false),
            (cluster_only(Admin), Describe, Topic("a"), false),
            (cluster_only(Admin), Describe, Group("g"), false),
            (cluster_only(Admin), Write, TransactionalId("t"), false),
            (cluster_only(Read), Describe, Cluster, true),
            (cluster_only(Read), Create, Topic("a"), false),
            (cluster_only(Create), Create, Topic("a"), true),
            (cluster_only(Create), Describe, Cluster, false),
            (acl(Admin, Cluster, false), Admin, Everything, true),
            (acl(Read, Topic("a"), false), Read, Topic("a"), true),
            (acl(Read, Topic("a"), false), Describe, Topic("a"), true),
            (acl(Read, Topic("a"), false), Write, Topic("a"), false),
            (acl(Read, Topic("a"), false), Read, Topic("ab"), false),
            (acl(Read, Topic("a"), false), Read, Group("a"), false),
            (acl(Read, Topic("a"), true), Read, Topic("ab"), true),
            (acl(Read, Topic("a"), true), Read, Topic("ba"), false),
            (acl(Admin, Topic(""), true), Write, Topic("b"), true),
            (acl(Admin, Topic(""), true), Read, Topic("@groups"), false),
            (acl(Admin, Topic(""), true), Describe, Cluster, false),
            (acl(Read, Cluster, false), Read, Group("g"), true),
            (acl(Describe, Cluster, false), Read, Topic("a"), false),
        ] {
            let found = acl.allows(right, resource);
            assert_eq!(found, allowed, "{acl:?}: {right:?} on {resource}");
        }
    }
}
