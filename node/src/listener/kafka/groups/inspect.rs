//! ListGroups, DescribeGroups and DeleteGroups. Native groups appear as groups of consumers.

use super::{code_of, error_code, non_empty, text};
use crate::{
    access::{Resource, Right},
    consumer_groups::{
        Group, GroupsState, TopicSlots,
        classic::{ClassicGroup, Phase, consumer_protocol},
    },
    listener::kafka::Call,
};
use bytes::Bytes;
use imprint_proto::v1;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    GroupId, ListGroupsRequest, ListGroupsResponse,
    delete_groups_response::DeletableGroupResult,
    describe_groups_response::{DescribedGroup, DescribedGroupMember},
    list_groups_response::ListedGroup,
};
use std::collections::BTreeSet;

/// The name under which the server's own assignor appears.
const NATIVE_ASSIGNOR: &str = "imprint";

/// A group's state and protocol type.
fn summary(group: &Group) -> (&'static str, &str) {
    match group.members.is_empty() {
        true => (group.classic.phase().name(), &group.classic.protocol_type),
        false => (Phase::Stable.name(), consumer_protocol::PROTOCOL_TYPE),
    }
}

/// The groups that this node coordinates: clients ask every broker.
pub(crate) async fn list(call: &Call, request: ListGroupsRequest) -> ListGroupsResponse {
    let (context, mut groups) = (call.context(), Vec::new());
    let states: BTreeSet<_> = request
        .states_filter
        .iter()
        .map(|state| state.to_lowercase())
        .collect();
    let may_describe = |resource: Resource<'_>| call.core.may(&context, Right::Describe, resource);
    let sees_all = may_describe(Resource::Cluster);
    let visit = |name: &str, group: &Group| {
        let (state, protocol_type) = summary(group);
        let is_wanted = states.is_empty() || states.contains(&state.to_lowercase());
        if is_wanted && (sees_all || may_describe(Resource::Group(name))) {
            let listed = ListedGroup::default().with_group_id(GroupId(text(name)));
            groups.push(
                listed
                    .with_group_state(state.into())
                    .with_protocol_type(text(protocol_type)),
            );
        }
    };
    let code = match call.core.coordinator.visit_groups(&context, visit).await {
        Ok(()) => 0,
        Err(_) => kafka_protocol::ResponseError::CoordinatorNotAvailable.code(),
    };
    ListGroupsResponse::default()
        .with_error_code(code)
        .with_groups(groups)
}

pub(crate) async fn describe(
    call: &Call,
    mut request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let (context, mut groups) = (call.context(), Vec::new());
    let mut seen = BTreeSet::new();
    request.groups.retain(|name| seen.insert(name.clone()));
    for name in request.groups {
        let found = async {
            call.core
                .authorize(&context, Right::Describe, Resource::Group(&name))?;
            let read = |state: &GroupsState| state.group(&name).map(described);
            call.core
                .coordinator
                .read_state(&name, &context, read)
                .await
        };
        let group = match found.await {
            Ok(Some(group)) => group,
            Ok(None) => DescribedGroup::default().with_group_state("Dead".into()),
            Err(failure) => DescribedGroup::default().with_error_code(error_code(&failure)),
        };
        groups.push(group.with_group_id(name));
    }
    DescribeGroupsResponse::default().with_groups(groups)
}

fn described(group: &Group) -> DescribedGroup {
    let (state, protocol_type) = summary(group);
    let (protocol, members) = match group.members.is_empty() {
        true => (
            group.classic.protocol.as_str(),
            classic_members(&group.classic),
        ),
        false => (NATIVE_ASSIGNOR, native_members(group)),
    };
    DescribedGroup::default()
        .with_group_state(state.into())
        .with_protocol_type(text(protocol_type))
        .with_protocol_data(text(protocol))
        .with_members(members)
}

fn classic_members(group: &ClassicGroup) -> Vec<DescribedGroupMember> {
    let if_stable = |bytes: Option<&Bytes>| {
        bytes
            .filter(|_| group.phase() == Phase::Stable)
            .cloned()
            .unwrap_or_default()
    };
    let members = group.members.iter().map(|(id, member)| {
        DescribedGroupMember::default()
            .with_member_id(text(id))
            .with_group_instance_id(non_empty(&member.instance_id))
            .with_client_id(text(&member.client_id))
            .with_client_host(text(&member.client_host))
            .with_member_metadata(if_stable(member.metadata(&group.protocol)))
            .with_member_assignment(if_stable(Some(&member.assignment)))
    });
    members.collect()
}

fn native_members(group: &Group) -> Vec<DescribedGroupMember> {
    let members = group.members.iter().map(|(number, member)| {
        let mut topics: Vec<TopicSlots> = Vec::new();
        for (name, _, index) in group.share(*number) {
            match topics.last_mut().filter(|last| last.topic == name) {
                Some(last) => last.partitions.push(index),
                None => topics.push(TopicSlots {
                    topic: name.to_owned(),
                    partitions: vec![index],
                }),
            }
        }
        DescribedGroupMember::default()
            .with_member_id(text(&member.id))
            .with_group_instance_id(non_empty(&member.static_name))
            .with_client_id(text(&member.client))
            .with_member_metadata(consumer_protocol::encode_subscription(&member.reads))
            .with_member_assignment(consumer_protocol::encode_assignment(&topics))
    });
    members.collect()
}

pub(crate) async fn delete(call: &Call, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let (context, mut results) = (call.context(), Vec::new());
    for name in request.groups_names {
        let request = v1::DeleteGroupRequest {
            group: name.to_string(),
        };
        let result = call.core.call(request, &context).await;
        results.push(
            DeletableGroupResult::default()
                .with_group_id(name)
                .with_error_code(code_of(&result)),
        );
    }
    DeleteGroupsResponse::default().with_results(results)
}
