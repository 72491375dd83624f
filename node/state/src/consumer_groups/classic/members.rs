//! Identifies and checks members, in the same way in classic groups and in those of the consumer protocol.

use super::{ClassicJoin, ClassicMember, Identity};
use crate::{
    consumer_groups::{Refusal, unknown_member},
    failure::Reason,
};
use std::collections::BTreeMap;

impl AsRef<Self> for ClassicMember {
    fn as_ref(&self) -> &Self {
        self
    }
}

/// The member with that id, unless another has taken over its instance id.
pub(crate) fn member_of<'a, M: AsRef<ClassicMember>>(
    members: &'a BTreeMap<String, M>,
    id: &str,
    instance_id: &str,
) -> Result<&'a M, Refusal> {
    match members.get(id) {
        Some(member) if instance_id.is_empty() || member.as_ref().instance_id == instance_id => {
            Ok(member)
        }
        _ if static_member(members, instance_id).is_some() => {
            let text = format!("another member has joined with instance id {instance_id:?}");
            Err(Refusal::new(Reason::MemberFenced, text))
        }
        _ => Err(unknown_member(id)),
    }
}

/// The id of the member that has this instance id.
pub(crate) fn static_member<'a, M: AsRef<ClassicMember>>(
    members: &'a BTreeMap<String, M>,
    instance_id: &str,
) -> Option<&'a String> {
    let has_it = |member: &M| !instance_id.is_empty() && member.as_ref().instance_id == instance_id;
    let found = members.iter().find(|(_, member)| has_it(member));
    found.map(|(id, _)| id)
}

/// The id of the member that a leave names. An instance id alone is enough.
pub(crate) fn leaving_member<M: AsRef<ClassicMember>>(
    members: &BTreeMap<String, M>,
    member: &Identity,
) -> Result<String, Refusal> {
    let id = match static_member(members, &member.instance_id) {
        Some(id) if member.member_id.is_empty() => id,
        _ => &member.member_id,
    };
    member_of(members, id, &member.instance_id).map(|_| id.clone())
}

pub(crate) fn check_generation(generation: i32, member: &Identity) -> Result<(), Refusal> {
    if member.generation == generation {
        return Ok(());
    }
    let text = format!(
        "the consumer group is in generation {generation}; the request has generation {}",
        member.generation
    );
    Err(Refusal::new(Reason::StaleGeneration, text))
}

/// Fails unless the join has this protocol type, and a protocol that all `others` support.
pub(crate) fn check_protocols<'a>(
    join: &ClassicJoin,
    protocol_type: &str,
    others: impl Iterator<Item = &'a ClassicMember> + Clone,
) -> Result<(), Refusal> {
    let is_common = |name: &str| others.clone().all(|other| other.metadata(name).is_some());
    let mut protocols = join.member.protocols.iter();
    if join.protocol_type == protocol_type && protocols.any(|(name, _)| is_common(name)) {
        return Ok(());
    }
    let text = "the member has no protocol in common with the consumer group";
    Err(Refusal::new(Reason::GroupHasMembers, text))
}
