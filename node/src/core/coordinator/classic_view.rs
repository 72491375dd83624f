//! Shows the members of a classic group in the native description.

use crate::consumer_groups::{
    Group,
    classic::{Phase, consumer_protocol},
};
use imprint_proto::v1;
use std::collections::BTreeMap;

/// Adds the classic members and the partitions that they own. Changes nothing for a native group.
pub(super) fn add_members(group: &Group, description: &mut v1::GroupDescription) {
    let classic = &group.classic;
    if classic.protocol_type.is_empty() {
        return;
    }
    description.kafka_state = classic.phase().name().to_owned();
    description.kafka_protocol.clone_from(&classic.protocol);
    let has_owners = classic.has_consumers() && classic.phase() != Phase::Completing;
    let mut owners = BTreeMap::new();
    for (id, member) in &classic.members {
        let owned = consumer_protocol::assignment(&member.assignment).filter(|_| has_owners);
        let owned = owned.into_iter().flatten().filter_map(|(name, partition)| {
            let topic = group.topics.get(name)?;
            topic.slots.get(partition as usize)?;
            // The leader's assignment is unchecked. Listing a partition once bounds the response.
            let owner = *owners.entry((name, partition)).or_insert(id);
            (owner == id).then(|| super::members::named(name, topic, partition))
        });
        description.members.push(v1::GroupMember {
            member_id: id.clone(),
            static_name: member.instance_id.clone(),
            client: member.client_id.clone(),
            session_timeout_ms: member.session_timeout_ms,
            last_heartbeat_ms: None,
            partitions: owned.collect(),
        });
    }
    for partition in &mut description.partitions {
        let owner = owners.get(&(partition.topic.as_str(), partition.partition));
        partition.owner = owner.map(|id| id.to_string()).unwrap_or_default();
    }
}
