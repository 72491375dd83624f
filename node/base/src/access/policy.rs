//! The decision whether a client may do something, from its user's grants and from Kafka's bindings.

use super::{
    Resource, Right,
    bindings::{Requester, Verdict, operation_name},
    rights::{AclRecord, is_cluster, kind_name, right_name, topic_of},
    users::Users,
};
use crate::failure::{Failure, Subreason};
use imprint_proto::v1::AclResource;

/// The rights of a client who is no superuser.
#[derive(Clone, Copy)]
pub struct Policy<'a> {
    pub users: &'a Users,
    pub who: Requester<'a>,
    /// The node does not require authentication, so whatever is not denied is allowed.
    pub open: bool,
}

impl<'a> Policy<'a> {
    pub fn check(self, right: Right, resource: Resource<'_>) -> Result<(), Failure> {
        if let Resource::Subject(subject) = resource {
            let topic = topic_of(subject);
            let check = |right| self.check(right, Resource::Topic(&topic));
            return match right {
                Right::Read => check(Right::Write).or_else(|_| check(Right::Read)),
                _ => check(right),
            };
        }
        let verdict = self.verdict(right, resource);
        if verdict == Verdict::Allowed {
            return Ok(());
        }
        let (user, grant) = (self.who.user, right_name(resource.least_grant(right)));
        let operation = operation_name(right as i32);
        let message = match (verdict, right) {
            (Verdict::Denied, Right::Admin) => {
                format!("an ACL denies user {user:?} a right on {resource}")
            }
            (Verdict::Denied, _) => {
                format!("an ACL denies user {user:?} {operation} on {resource}")
            }
            _ => format!("user {user:?} lacks the {grant} right on {resource}"),
        };
        Err(Subreason::PermissionDenied
            .failure(message)
            .with_fact("right", grant)
            .with_fact("resource", kind_name(resource.kind())))
    }

    pub fn verdict(self, right: Right, resource: Resource<'_>) -> Verdict {
        match (right, resource) {
            // An administrator's backup counts as managing users, since it has their password verifiers.
            (Right::Alter, Resource::Backup) => {
                match self.grants(right, resource).any(AclRecord::is_backup) {
                    true => Verdict::Allowed,
                    false => self.verdict(right, Resource::Cluster),
                }
            }
            // Without logins no caller can be exempted from a denial, and one who may alter the cluster could remove it.
            (Right::Read | Right::DescribeConfigs, Resource::Backup | Resource::BackupOf(_))
                if self.open =>
            {
                Verdict::Allowed
            }
            _ => self.usual_verdict(right, resource),
        }
    }

    /// Whether there can be a topic that the client may write.
    pub fn may_write_some_topic(self) -> bool {
        let user = self.users.by_name.get(self.who.user);
        let acls = user.into_iter().flat_map(|user| &user.acls);
        let acls = acls.filter(|acl| acl.allows(Right::Write, Resource::Topic(&acl.name)));
        let granted = acls.map(|acl| (&*acl.name, acl.prefix));
        let bound = self
            .users
            .bindings
            .of(self.who)
            .filter(|one| one.allows_topic_writes());
        let bound = bound.map(|one| (&*one.name, one.prefix));
        let mut patterns = [("", true)].into_iter().chain(granted).chain(bound);
        patterns.any(|(name, is_prefix)| {
            // No topic has this character, so only a denial of the whole prefix covers the name.
            let name = format!("{name}{}", if is_prefix { "\0" } else { "" });
            self.verdict(Right::Write, Resource::Topic(&name)) == Verdict::Allowed
        })
    }

    fn usual_verdict(self, right: Right, resource: Resource<'_>) -> Verdict {
        let bound = |resource| self.users.bindings.verdict(self.who, right, resource);
        let on_cluster = match resource {
            Resource::WholeTopic(name) if !name.starts_with('@') => bound(Resource::Cluster),
            _ => Verdict::Silent,
        };
        let is_granted = || match on_cluster {
            // What is allowed on the topic itself still counts.
            Verdict::Denied => self.grants(right, resource).any(|acl| !is_on_cluster(acl)),
            _ => self.open || self.grants(right, resource).next().is_some(),
        };
        match (on_cluster, bound(resource)) {
            // As in Kafka, the topic's bindings are then not asked.
            (Verdict::Allowed, _) => Verdict::Allowed,
            (_, Verdict::Silent) if is_granted() => Verdict::Allowed,
            (_, Verdict::Silent) => on_cluster,
            (_, verdict) => verdict,
        }
    }

    fn grants(self, right: Right, resource: Resource<'_>) -> impl Iterator<Item = &'a AclRecord> {
        let user = self.users.by_name.get(self.who.user);
        let acls = user.into_iter().flat_map(|user| &user.acls);
        acls.filter(move |acl| acl.allows(right, resource))
    }
}

fn is_on_cluster(acl: &AclRecord) -> bool {
    AclResource::try_from(acl.resource).is_ok_and(is_cluster)
}
