//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

use super::{client_host, client_id, code_of, error_code, identity, non_empty};
use crate::{
    access::Right,
    consumer_groups::classic::{ClassicCommand, ClassicJoin, ClassicLeave, ClassicMember},
    failure::{Failure, Reason},
    listener::kafka::Call,
};
use kafka_protocol::{
    ResponseError,
    messages::{
        HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse,
        LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
        join_group_response::JoinGroupResponseMember, leave_group_request::MemberIdentity,
        leave_group_response::MemberResponse,
    },
};

fn rebalance_error(failure: &Failure) -> i16 {
    match failure.reason {
        Reason::GroupHasMembers => ResponseError::InconsistentGroupProtocol.code(),
        _ => error_code(failure),
    }
}

fn refused_join(call: &Call, code: i16) -> JoinGroupResponse {
    JoinGroupResponse::default()
        .with_error_code(code)
        .with_protocol_name((call.version < 7).then(Default::default))
}

pub(crate) async fn join(call: &Call, request: JoinGroupRequest) -> JoinGroupResponse {
    let failure = match try_join(call, &request).await {
        Ok(response) => return response,
        Err(failure) => failure,
    };
    let response = refused_join(call, rebalance_error(&failure));
    // As in Kafka, a group of the consumer protocol rejects a member's protocols without repeating its id.
    if failure.reason == Reason::GroupHasMembers
        && is_mixed(call, &request.group_id).await == Ok(true)
    {
        return response;
    }
    response.with_member_id(request.member_id)
}

async fn is_mixed(call: &Call, group: &str) -> Result<bool, Failure> {
    let (coordinator, context) = (call.group(Right::Read, group)?, call.context());
    coordinator
        .read_state(group, &context, |state| state.mixed_group(group).is_some())
        .await
}

async fn try_join(call: &Call, request: &JoinGroupRequest) -> Result<JoinGroupResponse, Failure> {
    let (context, group) = (call.context(), request.group_id.as_str());
    let coordinator = call.group(Right::Read, group)?;
    let instance_id = request.group_instance_id.as_deref();
    let mut join = ClassicJoin {
        group: group.to_owned(),
        member_id: request.member_id.to_string(),
        is_new: request.member_id.is_empty(),
        protocol_type: request.protocol_type.to_string(),
        member: member(call, request),
    };
    if join.is_new {
        coordinator.check_classic_join(&join, &context).await?;
        let name = instance_id.unwrap_or(call.client_id.as_str());
        join.member_id = coordinator.issue_member_id(group, name, &context).await?;
        // The client learns its id before it waits, so that a retry adds no second member.
        if instance_id.is_none() && call.version >= 4 {
            return Ok(refused_join(call, ResponseError::MemberIdRequired.code())
                .with_member_id(join.member_id.into()));
        }
    }
    let response = JoinGroupResponse::default().with_member_id(join.member_id.clone().into());
    let mut joined = coordinator.classic_join(join, &context).await?;
    // A static leader that has restarted must not assign again. Older clients can only be told that they don't lead.
    let skips_assignment = joined.assigned && !joined.members.is_empty();
    if let Some(previous) = joined.replaced_leader.filter(|_| call.version < 9) {
        joined.members.clear();
        joined.leader = previous;
    }
    let members = joined.members.into_iter().map(|(id, member)| {
        JoinGroupResponseMember::default()
            .with_member_id(id.into())
            .with_group_instance_id(non_empty(&member.instance_id))
            .with_metadata(
                member
                    .metadata(&joined.protocol)
                    .cloned()
                    .unwrap_or_default(),
            )
    });
    Ok(response
        .with_members(members.collect())
        .with_generation_id(joined.generation)
        .with_protocol_type(Some(request.protocol_type.clone()))
        .with_protocol_name(Some(joined.protocol.into()))
        .with_leader(joined.leader.into())
        .with_skip_assignment(skips_assignment && call.version >= 9))
}

fn member(call: &Call, request: &JoinGroupRequest) -> ClassicMember {
    let session_timeout_ms = u32::try_from(request.session_timeout_ms).unwrap_or(0);
    let protocols = request.protocols.iter();
    ClassicMember {
        instance_id: request
            .group_instance_id
            .as_deref()
            .unwrap_or_default()
            .to_owned(),
        client_id: client_id(call),
        client_host: client_host(call),
        session_timeout_ms,
        // Version 0 has none.
        rebalance_timeout_ms: u32::try_from(request.rebalance_timeout_ms)
            .unwrap_or(session_timeout_ms),
        protocols: protocols
            .map(|one| (one.name.to_string(), one.metadata.clone()))
            .collect(),
        ..ClassicMember::default()
    }
}

pub(crate) async fn sync(call: &Call, request: SyncGroupRequest) -> SyncGroupResponse {
    let (context, group) = (call.context(), request.group_id.as_str());
    let member = identity(
        &request.member_id,
        request.group_instance_id.as_deref(),
        request.generation_id,
    );
    let protocol = (
        request.protocol_type.as_deref(),
        request.protocol_name.as_deref(),
    );
    let assignments = request.assignments.into_iter();
    let assignments = assignments
        .map(|one| (one.member_id.to_string(), one.assignment))
        .collect();
    let synced = async {
        call.group(Right::Read, group)?
            .classic_sync(group, &member, protocol, assignments, &context)
            .await
    };
    match synced.await {
        Ok(synced) => SyncGroupResponse::default()
            .with_protocol_type(Some(synced.protocol_type.into()))
            .with_protocol_name(Some(synced.protocol.into()))
            .with_assignment(synced.assignment),
        Err(failure) => SyncGroupResponse::default().with_error_code(rebalance_error(&failure)),
    }
}

pub(crate) async fn heartbeat(call: &Call, request: HeartbeatRequest) -> HeartbeatResponse {
    let (context, group) = (call.context(), request.group_id.as_str());
    let member = identity(
        &request.member_id,
        request.group_instance_id.as_deref(),
        request.generation_id,
    );
    let result = async {
        call.group(Right::Read, group)?
            .classic_heartbeat(group, &member, &context)
            .await
    };
    HeartbeatResponse::default().with_error_code(code_of(&result.await))
}

pub(crate) async fn leave(call: &Call, request: LeaveGroupRequest) -> LeaveGroupResponse {
    let members = match call.version {
        ..3 => vec![MemberIdentity::default().with_member_id(request.member_id)],
        _ => request.members,
    };
    let leave = ClassicLeave {
        group: request.group_id.to_string(),
        members: members
            .iter()
            .map(|one| identity(&one.member_id, one.group_instance_id.as_deref(), -1))
            .collect(),
    };
    let results = async {
        let (group, leave) = (request.group_id.as_str(), ClassicCommand::Leave(leave));
        let (coordinator, context) = (call.group(Right::Read, group)?, call.context());
        coordinator.propose_each(group, leave, &context).await
    };
    let response = LeaveGroupResponse::default();
    match results.await {
        Err(failure) => response.with_error_code(error_code(&failure)),
        Ok(results) if call.version < 3 => {
            response.with_error_code(results.first().map_or(0, code_of))
        }
        Ok(results) => {
            let members = members.into_iter().zip(results).map(|(member, result)| {
                MemberResponse::default()
                    .with_member_id(member.member_id)
                    .with_group_instance_id(member.group_instance_id)
                    .with_error_code(code_of(&result))
            });
            response.with_members(members.collect())
        }
    }
}
