//! ListGroups, DescribeGroups and DeleteGroups. Native groups appear as classic groups of consumers.

use super::{code_of, error_code, non_empty, not_found_message, text};
use crate::{
    access::{Resource, Right},
    consumer_groups::{Group, GroupsState, Protocol},
    listener::kafka::Call,
};
use imprint_proto::v1;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    GroupId, ListGroupsRequest, ListGroupsResponse,
    delete_groups_response::DeletableGroupResult,
    describe_groups_response::{DescribedGroup, DescribedGroupMember},
    list_groups_response::ListedGroup,
};
use kafka_protocol::{ResponseError, protocol::StrBytes};
use std::collections::BTreeSet;

/// The groups that this node coordinates: clients ask every broker.
pub(crate) async fn list(call: &Call, request: ListGroupsRequest) -> ListGroupsResponse {
    let (context, mut groups) = (call.context(), Vec::new());
    let lowercase = |filter: &[StrBytes]| -> BTreeSet<String> {
        filter.iter().map(|one| one.trim().to_lowercase()).collect()
    };
    let (states, types) = (
        lowercase(&request.states_filter),
        lowercase(&request.types_filter),
    );
    let sees_all = call.sees(Resource::Cluster);
    let visit = |name: &str, group: &Group| {
        let summary = group.membership().summary();
        let (state, protocol_type) = (summary.state, summary.protocol_type);
        let group_type = match group.membership().protocol() {
            Protocol::Consumer => "consumer",
            Protocol::Share => "share",
            Protocol::Classic | Protocol::Native => "classic",
        };
        let is_wanted = (states.is_empty() || states.contains(&state.to_lowercase()))
            && (types.is_empty() || types.contains(group_type));
        if is_wanted && (sees_all || call.sees(Resource::Group(name))) {
            let listed = ListedGroup::default().with_group_id(GroupId(text(name)));
            groups.push(
                listed
                    .with_group_state(state.into())
                    .with_group_type(group_type.into())
                    .with_protocol_type(text(protocol_type)),
            );
        }
    };
    let code = match call.core.coordinator.visit_groups(&context, visit).await {
        Ok(()) => 0,
        Err(_) => ResponseError::CoordinatorNotAvailable.code(),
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
            let read = |state: &GroupsState| {
                let group = state
                    .group(&name)
                    .filter(|group| group.consumer.is_unused());
                group
                    .map(described)
                    .ok_or_else(|| not_found_message(state, &name, "classic"))
            };
            let coordinator = call.group(Right::Describe, &name)?;
            coordinator.read_state(&name, &context, read).await
        };
        let dead = DescribedGroup::default().with_group_state("Dead".into());
        let group = match found.await {
            Ok(Ok(group)) => group,
            Ok(Err(_)) if call.version < 6 => dead,
            Ok(Err(message)) => dead
                .with_error_code(ResponseError::GroupIdNotFound.code())
                .with_error_message(Some(message.into())),
            Err(failure) => DescribedGroup::default().with_error_code(error_code(&failure)),
        };
        let asked = request.include_authorized_operations && group.error_code == 0;
        let operations = call.operations(asked, Resource::Group(&name));
        groups.push(
            group
                .with_authorized_operations(operations)
                .with_group_id(name),
        );
    }
    DescribeGroupsResponse::default().with_groups(groups)
}

fn described(group: &Group) -> DescribedGroup {
    let members = group
        .membership()
        .describe(group)
        .into_iter()
        .map(|member| {
            DescribedGroupMember::default()
                .with_member_id(text(member.id))
                .with_group_instance_id(non_empty(member.instance_id))
                .with_client_id(text(member.client_id))
                .with_client_host(text(member.client_host))
                .with_member_metadata(member.metadata)
                .with_member_assignment(member.assignment)
        });
    let summary = group.membership().summary();
    let protocol = (summary.state == "Stable").then(|| text(summary.assignor));
    DescribedGroup::default()
        .with_group_state(summary.state.into())
        .with_protocol_type(text(summary.protocol_type))
        .with_protocol_data(protocol.unwrap_or_default())
        .with_members(members.collect())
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
