//! The resources that followed rights and settings may reach.
//!
//! A prefix of topics becomes the names of the mirrors that it covers, since a local topic with that prefix can be created at any time.

use imprint_node_base::{
    access::{
        bindings::{Binding, WILDCARD},
        rights::AclRecord,
    },
    failure::Failure,
};
use imprint_proto::v1::{AclResource, BindingResource};
use std::{collections::BTreeSet, ops::Bound};

const MAX_NAMES: usize = 100;
const MAX_NAME_BYTES: usize = 255;

/// A name, and whether it is a prefix.
type Pattern<'a> = (&'a str, bool);

pub(super) fn check_names(names: &[String]) -> Result<(), Failure> {
    let is_valid = |name: &str| {
        (1..=MAX_NAME_BYTES).contains(&name.len())
            && !name.strip_suffix('*').unwrap_or(name).contains('*')
    };
    let problem = match names.iter().find(|name| !is_valid(name)) {
        Some(name) => format!(
            "{:?} is not a name, or a prefix followed by *, of 1 to {MAX_NAME_BYTES} bytes",
            &name[..name.floor_char_boundary(MAX_NAME_BYTES)]
        ),
        None if names.len() > MAX_NAMES => format!("{} names; allowed: {MAX_NAMES}", names.len()),
        None => return Ok(()),
    };
    Err(Failure::invalid("following.names", problem))
}

#[derive(Clone, Default)]
pub(super) struct Names {
    literals: BTreeSet<String>,
    prefixes: Vec<String>,
}

impl Names {
    /// Patterns for exactly those of the names that a pattern covers.
    fn intersect<'a>(&'a self, (name, is_prefix): Pattern<'a>) -> Vec<Pattern<'a>> {
        if self.prefixes.iter().any(|own| name.starts_with(own)) {
            return vec![(name, is_prefix)];
        }
        let is_covered = |own: &&String| *own == name || is_prefix && own.starts_with(name);
        let literals = self
            .literals
            .range::<str, _>((Bound::Included(name), Bound::Unbounded));
        let literals = literals
            .take_while(is_covered)
            .map(|own| (own.as_str(), false));
        let prefixes = self.prefixes.iter().filter(is_covered);
        literals
            .chain(prefixes.map(|own| (own.as_str(), true)))
            .collect()
    }
}

pub(super) enum Scope {
    Cluster,
    Link(Vec<(AclResource, BindingResource, Names)>),
}

impl Scope {
    /// `names` are further groups, and the only transactional ids.
    pub fn of_link(
        topics: BTreeSet<String>,
        mut groups: BTreeSet<String>,
        names: &[String],
    ) -> Self {
        let mut named = Names::default();
        for name in names {
            match name.strip_suffix('*') {
                Some(prefix) => named.prefixes.push(prefix.to_owned()),
                None => _ = named.literals.insert(name.clone()),
            }
        }
        // In a binding, the name `*` would stand for every group.
        groups.retain(|name| name != WILDCARD && (1..=MAX_NAME_BYTES).contains(&name.len()));
        let (mut topic_names, mut group_names) = (Names::default(), named.clone());
        topic_names.literals = topics;
        group_names.literals.extend(groups);
        Self::Link(vec![
            (AclResource::Topic, BindingResource::Topic, topic_names),
            (AclResource::Group, BindingResource::Group, group_names),
            (
                AclResource::TransactionalId,
                BindingResource::TransactionalId,
                named,
            ),
        ])
    }

    pub fn contains(&self, resource: AclResource, name: &str) -> bool {
        let Self::Link(kinds) = self else {
            return true;
        };
        kinds
            .iter()
            .any(|(kind, _, names)| *kind == resource && !names.intersect((name, false)).is_empty())
    }

    pub fn narrow_grant(&self, acl: &AclRecord) -> Vec<AclRecord> {
        let Self::Link(kinds) = self else {
            return vec![acl.clone()];
        };
        let is_on_all = acl.resource == AclResource::Cluster as i32 && !acl.is_backup();
        let kinds = kinds
            .iter()
            .filter(|(kind, ..)| is_on_all || *kind as i32 == acl.resource);
        let narrowed = kinds.flat_map(|(kind, _, names)| {
            let patterns = names.intersect((&acl.name, acl.prefix || is_on_all));
            patterns.into_iter().map(|(name, prefix)| AclRecord {
                resource: *kind as i32,
                name: name.to_owned(),
                prefix,
                right: acl.right,
            })
        });
        narrowed.collect()
    }

    pub fn narrow_binding(&self, binding: &Binding) -> Vec<Binding> {
        let Self::Link(kinds) = self else {
            return vec![binding.clone()];
        };
        let whole = match (binding.name.as_str(), binding.prefix) {
            (WILDCARD, false) => ("", true),
            pattern => pattern,
        };
        let kinds = kinds
            .iter()
            .filter(|(_, kind, _)| *kind as i32 == binding.resource);
        let patterns = kinds.flat_map(|(.., names)| names.intersect(whole));
        let narrowed = patterns.map(|(name, prefix)| match (name, prefix) == whole {
            true => binding.clone(),
            false => Binding {
                name: name.to_owned(),
                prefix,
                ..binding.clone()
            },
        });
        narrowed.collect()
    }
}
