//! Kafka's ACL bindings. Unlike a grant, a binding names one operation, may deny it, and needs no user record.

use super::{Resource, Right, rights::AclRecord, users::check_user};
use crate::failure::Failure;
use imprint_proto::{
    envelope,
    v1::{self, AclResource, AclRight, BindingOperation, BindingResource},
};
use ipnet::IpNet;
use std::{collections::BTreeSet, net::IpAddr};

/// Of all bindings, so that they fit one gRPC message and one controller command.
pub const MAX_BINDING_BYTES: usize = 2 << 20;
/// What a binding counts for beside its texts.
const FIXED_BYTES: usize = 32;
const MAX_NAME_BYTES: usize = 255;
/// Room for a distinguished name.
pub const MAX_PRINCIPAL_BYTES: usize = 512;

/// Every name, user or host.
pub const WILDCARD: &str = "*";
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// The only type of principal that a client can have.
const USER: &str = "User";

/// A grant gets the first resource of its row's kind.
const RESOURCES: [(BindingResource, AclResource); 5] = [
    (BindingResource::Topic, AclResource::Topic),
    (BindingResource::Group, AclResource::Group),
    (BindingResource::Cluster, AclResource::ClusterOnly),
    (BindingResource::Cluster, AclResource::Cluster),
    (
        BindingResource::TransactionalId,
        AclResource::TransactionalId,
    ),
];

/// A binding gets the first right of its operation.
const RIGHTS: [(BindingOperation, AclRight); 6] = [
    (BindingOperation::All, AclRight::Admin),
    (BindingOperation::Read, AclRight::Read),
    (BindingOperation::Write, AclRight::Write),
    (BindingOperation::Create, AclRight::Create),
    (BindingOperation::Describe, AclRight::Describe),
    (BindingOperation::Read, AclRight::Backup),
];

/// What bindings can tell about a client.
#[derive(Debug, Clone, Copy)]
pub struct Requester<'a> {
    pub user: &'a str,
    /// The distinguished name of the certificate that it logged in with.
    pub subject: Option<&'a str>,
    pub host: Option<IpAddr>,
    /// It has a token that any customer of its provider may have, so only denials of `User:*` apply to it.
    pub is_outsider: bool,
}

impl<'a> Requester<'a> {
    /// For a binding on one of its names.
    fn is_subject_to(self, binding: &Binding) -> bool {
        binding.admits(self.host)
            && (binding.deny || !self.is_outsider || binding.principal != WILDCARD)
    }

    fn names(self) -> impl Iterator<Item = &'a str> {
        [self.user, WILDCARD].into_iter().chain(self.subject)
    }
}

/// A denial outranks any allowance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Silent,
    Allowed,
    Denied,
}

envelope! {
    /// Lookups rely on the order of the first four fields.
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    pub struct Binding: version 0, compat 0 {
        /// `imprint.v1.BindingResource`.
        resource: i32,
        name: String,
        principal_type: String,
        principal: String,
        prefix: bool,
        host: String,
        /// `imprint.v1.BindingOperation`.
        operation: i32,
        deny: bool,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Bindings: version 0, compat 0 {
        sorted: Vec<Binding>,
        /// The distinguished names that are allowed something. A certificate with one of them needs no user record.
        subjects: BTreeSet<String>,
    }
}

impl Bindings {
    pub fn change(&mut self, add: Vec<Binding>, remove: impl Fn(&Binding) -> bool) {
        self.sorted.retain(|binding| !remove(binding));
        self.sorted.extend(add);
        self.sorted.sort();
        self.sorted.dedup();
        let allowed = self.sorted.iter().filter(|binding| !binding.deny);
        let subjects = allowed
            .filter_map(Binding::user)
            .filter(|name| is_subject(name));
        self.subjects = subjects.map(str::to_owned).collect();
    }

    pub fn contains(&self, binding: &Binding) -> bool {
        self.sorted.binary_search(binding).is_ok()
    }

    pub fn bytes(&self) -> usize {
        self.sorted.iter().map(Binding::bytes).sum()
    }

    /// Those that apply to this client.
    pub fn of<'a>(&'a self, who: Requester<'a>) -> impl Iterator<Item = &'a Binding> {
        self.sorted.iter().filter(move |binding| {
            who.names().any(|name| binding.user() == Some(name)) && who.is_subject_to(binding)
        })
    }

    /// What the bindings say about one operation. It takes logarithmic time, except for [`Resource::Everything`] and [`Resource::Backup`].
    pub fn verdict(&self, who: Requester<'_>, right: Right, resource: Resource<'_>) -> Verdict {
        let (kind, name) = match resource {
            Resource::Cluster | Resource::Users => (BindingResource::Cluster, CLUSTER_NAME),
            Resource::Topic(name) | Resource::WholeTopic(name) => (BindingResource::Topic, name),
            Resource::Subject(name) => {
                return self.verdict(who, right, Resource::Topic(&super::rights::topic_of(name)));
            }
            Resource::Group(name) => (BindingResource::Group, name),
            Resource::TransactionalId(name) => (BindingResource::TransactionalId, name),
            Resource::BackupOf(part) => {
                return match self.verdict(who, right, part.into()) {
                    Verdict::Denied => Verdict::Denied,
                    _ => Verdict::Silent,
                };
            }
            // No binding allows it, and a denial of any part denies the whole.
            Resource::Everything | Resource::Backup => {
                let denies = |one: &Binding| one.deny && one.concerns(right);
                return if self.of(who).any(denies) {
                    Verdict::Denied
                } else {
                    Verdict::Silent
                };
            }
        };
        let runs = self
            .prefixes_of(kind, name)
            .chain(self.prefixes_of(kind, WILDCARD));
        let own = runs.flat_map(|run| {
            who.names().flat_map(move |user| {
                equal_range(run, |one| {
                    (&*one.principal_type, &*one.principal).cmp(&(USER, user))
                })
            })
        });
        let applying =
            own.filter(|one| one.concerns(right) && one.covers(name) && who.is_subject_to(one));
        let verdicts = applying.map(|one| match one.deny {
            true => Verdict::Denied,
            // Internal topics hold every user's groups and transactions.
            false if kind == BindingResource::Topic && name.starts_with('@') => Verdict::Silent,
            false => Verdict::Allowed,
        });
        verdicts.max().unwrap_or(Verdict::Silent)
    }

    /// For each name that `name` starts with, the bindings on it.
    fn prefixes_of<'a>(
        &'a self,
        kind: BindingResource,
        name: &'a str,
    ) -> impl Iterator<Item = &'a [Binding]> {
        let mut rest = equal_range(&self.sorted, |one| one.resource.cmp(&(kind as i32)));
        let mut wanted = name.as_bytes();
        std::iter::from_fn(move || {
            loop {
                rest = &rest[..rest.partition_point(|one| one.name.as_bytes() <= wanted)];
                let last = rest.last()?.name.as_bytes();
                if wanted.starts_with(last) {
                    let (before, run) =
                        rest.split_at(rest.partition_point(|one| one.name.as_bytes() < last));
                    rest = before;
                    return Some(run);
                }
                // A longer prefix would sort after `last`.
                let shared = wanted.iter().zip(last).take_while(|(a, b)| a == b).count();
                wanted = &wanted[..shared];
            }
        })
    }
}

fn equal_range(sorted: &[Binding], order: impl Fn(&Binding) -> std::cmp::Ordering) -> &[Binding] {
    let rest = &sorted[sorted.partition_point(|one| order(one).is_lt())..];
    &rest[..rest.partition_point(|one| order(one).is_eq())]
}

/// Whether it has the form of a distinguished name, which no user's name has.
pub fn is_subject(name: &str) -> bool {
    name.contains('=')
}

pub fn pattern_covers(pattern: &str, prefix: bool, name: &str) -> bool {
    match prefix {
        true => name.starts_with(pattern),
        false => pattern == name || pattern == WILDCARD,
    }
}

impl Binding {
    pub fn user(&self) -> Option<&str> {
        (self.principal_type == USER).then_some(self.principal.as_str())
    }

    fn bytes(&self) -> usize {
        FIXED_BYTES
            + self.name.len()
            + self.principal_type.len()
            + self.principal.len()
            + self.host.len()
    }

    pub fn allows_topic_writes(&self) -> bool {
        !self.deny && self.resource == BindingResource::Topic as i32 && self.concerns(Right::Write)
    }

    fn covers(&self, name: &str) -> bool {
        pattern_covers(&self.name, self.prefix, name)
    }

    /// An allowance implies others. A denial does not.
    fn concerns(&self, right: Right) -> bool {
        let implying: &[Right] = match right {
            Right::Admin if self.deny => return true,
            _ if self.deny => &[],
            Right::Describe => &[Right::Read, Right::Write, Right::Delete, Right::Alter],
            Right::DescribeConfigs => &[Right::AlterConfigs],
            _ => &[],
        };
        let is_named = |right: &Right| *right as i32 == self.operation;
        [Right::Admin, right].iter().chain(implying).any(is_named)
    }

    fn admits(&self, host: Option<IpAddr>) -> bool {
        self.host == WILDCARD
            || host.is_some_and(|host| match self.host.parse::<IpAddr>() {
                Ok(address) => address.to_canonical() == host,
                Err(_) => self
                    .host
                    .parse::<IpNet>()
                    .is_ok_and(|range| range.contains(&host)),
            })
    }

    /// The binding that Kafka's tools show for a grant.
    pub fn like_grant(acl: &v1::Acl) -> Self {
        let resource = RESOURCES.iter().find(|row| row.1 == acl.resource());
        let operation = RIGHTS.iter().find(|row| row.1 == acl.right());
        let (name, prefix) = match (acl.name.as_str(), acl.prefix) {
            ("", false) => (CLUSTER_NAME, false),
            ("", true) => (WILDCARD, false),
            named => named,
        };
        Self {
            resource: resource.map_or(0, |row| row.0 as i32),
            name: name.to_owned(),
            principal_type: USER.to_owned(),
            principal: acl.user.clone(),
            prefix,
            host: WILDCARD.to_owned(),
            operation: operation.map_or(0, |row| row.0 as i32),
            deny: false,
        }
    }

    /// The grant that native clients are shown for it, if it has the form of one.
    pub fn as_grant(&self) -> Option<v1::Acl> {
        let resource = RESOURCES
            .iter()
            .find(|row| row.0 as i32 == self.resource)?
            .1;
        let right = RIGHTS.iter().find(|row| row.0 as i32 == self.operation)?.1;
        let (name, prefix) = match (self.name.as_str(), self.prefix) {
            (CLUSTER_NAME, false) if resource == AclResource::ClusterOnly => ("", false),
            (WILDCARD, false) => ("", true),
            named => named,
        };
        let acl = v1::Acl {
            user: self.user()?.to_owned(),
            right: right.into(),
            resource: resource.into(),
            name: name.to_owned(),
            prefix,
        };
        let is_plain = !self.deny && self.host == WILDCARD;
        (is_plain && check_user("user", &acl.user).is_ok() && AclRecord::try_from(&acl).is_ok())
            .then_some(acl)
    }

    pub fn to_wire(&self) -> v1::Binding {
        v1::Binding {
            principal: format!("{}:{}", self.principal_type, self.principal),
            host: self.host.clone(),
            deny: self.deny,
            operation: self.operation,
            resource: self.resource,
            name: self.name.clone(),
            prefix: self.prefix,
        }
    }
}

impl TryFrom<&v1::Binding> for Binding {
    type Error = Failure;

    fn try_from(binding: &v1::Binding) -> Result<Self, Failure> {
        let v1::Binding {
            name,
            principal,
            host,
            ..
        } = binding;
        for (field, text, limit) in [
            ("resource_name", name, MAX_NAME_BYTES),
            ("principal", principal, MAX_PRINCIPAL_BYTES),
            ("host", host, MAX_NAME_BYTES),
        ] {
            if !(1..=limit).contains(&text.len()) {
                return Err(Failure::invalid(
                    field,
                    format!("{} bytes; allowed: 1 to {limit}", text.len()),
                ));
            }
        }
        let (field, problem) = match principal.split_once(':') {
            _ if binding.resource() == BindingResource::Unspecified => (
                "resource",
                format!("{} is not a resource type", binding.resource),
            ),
            _ if binding.operation() == BindingOperation::Unspecified => (
                "operation",
                format!("{} is not an operation", binding.operation),
            ),
            _ if binding.resource() == BindingResource::Cluster && name != CLUSTER_NAME => (
                "resource_name",
                format!("the cluster is named {CLUSTER_NAME}, not {name:?}"),
            ),
            _ if host.contains('/') && host.parse::<IpNet>().is_err() => (
                "host",
                format!("{host:?} is not a range such as 10.0.0.0/8"),
            ),
            None => (
                "principal",
                format!("{principal:?} is not of the form User:NAME"),
            ),
            Some((principal_type, principal)) => {
                return Ok(Self {
                    resource: binding.resource,
                    name: name.clone(),
                    principal_type: principal_type.to_owned(),
                    principal: principal.to_owned(),
                    prefix: binding.prefix,
                    host: host.clone(),
                    operation: binding.operation,
                    deny: binding.deny,
                });
            }
        };
        Err(Failure::invalid(field, problem))
    }
}

/// Such as `DESCRIBE_CONFIGS`.
pub fn operation_name(code: i32) -> &'static str {
    let operation = BindingOperation::try_from(code).unwrap_or_default();
    operation
        .as_str_name()
        .trim_start_matches("BINDING_OPERATION_")
}

pub fn resource_name(resource: BindingResource) -> &'static str {
    resource
        .as_str_name()
        .trim_start_matches("BINDING_RESOURCE_")
}

pub fn permission_name(binding: &v1::Binding) -> &'static str {
    if binding.deny { "DENY" } else { "ALLOW" }
}

/// A binding in words, such as `DENY "User:*" from "*": READ on TOPIC prefix "orders."`.
pub fn describe(binding: &v1::Binding) -> String {
    format!(
        "{} {:?} from {:?}: {} on {}{} {:?}",
        permission_name(binding),
        binding.principal,
        binding.host,
        operation_name(binding.operation),
        resource_name(binding.resource()),
        if binding.prefix { " prefix" } else { "" },
        binding.name
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every name of up to four of the letters `*`, `a` and `b`.
    fn names() -> Vec<String> {
        let mut names = vec![String::new()];
        for at in 0..40 {
            names.extend(["*", "a", "b"].map(|letter| names[at].clone() + letter));
        }
        names.split_off(1)
    }

    #[test]
    fn the_search_finds_what_a_scan_finds() {
        let names = names();
        for step in [2, 3, 5, 7, 11, 13, 29] {
            let all = names.iter().enumerate().skip(step % 4).step_by(step);
            let all = all.map(|(at, name)| v1::Binding {
                principal: ["User:u", "User:v", "User:*", "Group:u"][at / step % 4].into(),
                host: WILDCARD.into(),
                deny: at % 5 == 0,
                operation: BindingOperation::Read.into(),
                resource: [BindingResource::Topic, BindingResource::Group][at % 7 / 5].into(),
                name: name.clone(),
                prefix: at % 3 != 0,
            });
            let mut bindings = Bindings::default();
            bindings.change(all.map(|one| (&one).try_into().unwrap()).collect(), |_| {
                false
            });
            let who = Requester {
                is_outsider: false,
                user: "u",
                subject: None,
                host: None,
            };
            for name in &names {
                let scanned = bindings
                    .of(who)
                    .filter(|one| one.resource == 2 && one.covers(name));
                let expected = match scanned.map(|one| one.deny).max() {
                    None => Verdict::Silent,
                    Some(false) => Verdict::Allowed,
                    Some(true) => Verdict::Denied,
                };
                let found = bindings.verdict(who, Right::Read, Resource::Topic(name));
                assert_eq!(found, expected, "{name} with every {step}th");
            }
        }
    }
}
