//! DescribeAcls, CreateAcls and DeleteAcls, on the same ACLs as `imprint acl`.
//!
//! A binding that has no equivalent is refused, never widened: DENY, a host, and the operations that only `admin` includes.
//! A cluster binding is stored as `ClusterOnly`. Native rights on the cluster and everything in it are listed, and deleted, as
//! cluster bindings too, since Kafka has no other way to show them.

use super::{Call, errors};
use crate::{
    access::{Resource, Right, rights::is_cluster, users::MAX_ACLS_PER_USER},
    failure::{Failure, Reason},
    request_context::CallContext,
};
use imprint_proto::v1::{self, AclResource, AclRight};
use kafka_protocol::{
    messages::{
        CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
        DescribeAclsRequest, DescribeAclsResponse,
        create_acls_request::AclCreation,
        create_acls_response::AclCreationResult,
        delete_acls_request::DeleteAclsFilter,
        delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl},
        describe_acls_response::{AclDescription, DescribeAclsResource},
    },
    protocol::StrBytes,
};

/// In a filter, for every field that is a code.
const ANY: i8 = 1;
// Pattern types.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
/// The permission type.
const ALLOW: i8 = 3;
/// An operation that every user may do.
const IDEMPOTENT_WRITE: i8 = 12;
const WILDCARD: &str = "*";
const CLUSTER_NAME: &str = "kafka-cluster";
const USER: &str = "User:";

/// A new binding gets the first resource with its code.
const RESOURCES: [(i8, AclResource); 5] = [
    (2, AclResource::Topic),
    (3, AclResource::Group),
    (4, AclResource::ClusterOnly),
    (4, AclResource::Cluster),
    (5, AclResource::TransactionalId),
];

/// ALL, READ, WRITE, CREATE, DESCRIBE and DESCRIBE_CONFIGS.
const OPERATIONS: [(i8, AclRight); 6] = [
    (2, AclRight::Admin),
    (3, AclRight::Read),
    (4, AclRight::Write),
    (5, AclRight::Create),
    (8, AclRight::Describe),
    (10, AclRight::Describe),
];

pub(super) async fn describe(call: &Call, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    let found = find(call, &filter, &call.context()).await;
    let resources = found.iter().flatten().map(binding).map(|binding| {
        let entry = AclDescription::default()
            .with_principal(binding.principal)
            .with_host(binding.host)
            .with_operation(binding.operation)
            .with_permission_type(ALLOW);
        DescribeAclsResource::default()
            .with_resource_type(binding.resource_type)
            .with_resource_name(binding.resource_name)
            .with_pattern_type(binding.pattern_type)
            .with_acls(vec![entry])
    });
    let mut response = DescribeAclsResponse::default().with_resources(resources.collect());
    (response.error_code, response.error_message) = outcome(&found);
    response
}

pub(super) async fn create(call: &Call, request: CreateAclsRequest) -> CreateAclsResponse {
    let context = call.context_for(call.core.limits().max_deadline);
    let mut response = CreateAclsResponse::default();
    for creation in &request.creations {
        let mut result = AclCreationResult::default();
        (result.error_code, result.error_message) = outcome(&grant(call, creation, &context).await);
        response.results.push(result);
    }
    response
}

pub(super) async fn delete(call: &Call, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let context = call.context_for(call.core.limits().max_deadline);
    let mut response = DeleteAclsResponse::default();
    for filter in &request.filters {
        let deleted = revoke(call, filter, &context).await;
        let matching = deleted.iter().flatten().map(binding).collect();
        let mut result = DeleteAclsFilterResult::default().with_matching_acls(matching);
        (result.error_code, result.error_message) = outcome(&deleted);
        response.filter_results.push(result);
    }
    response
}

async fn find(
    call: &Call,
    filter: &DeleteAclsFilter,
    context: &CallContext,
) -> Result<Vec<v1::Acl>, Failure> {
    let mut acls = call
        .core
        .call(v1::ListAclsRequest::default(), context)
        .await?
        .acls;
    acls.retain(|acl| matches(filter, acl));
    Ok(acls)
}

async fn grant(call: &Call, creation: &AclCreation, context: &CallContext) -> Result<(), Failure> {
    call.require(Right::Admin, Resource::Cluster)?;
    if creation.operation == IDEMPOTENT_WRITE && creation.permission_type == ALLOW {
        return Ok(());
    }
    let acl = native(creation).map_err(|problem| Failure::new(Reason::InvalidArgument, problem))?;
    let request = v1::CreateAclsRequest { acls: vec![acl] };
    call.core.call(request, context).await.map(drop)
}

async fn revoke(
    call: &Call,
    filter: &DeleteAclsFilter,
    context: &CallContext,
) -> Result<Vec<v1::Acl>, Failure> {
    let found = find(call, filter, context).await?;
    for some in found.chunks(MAX_ACLS_PER_USER) {
        let request = v1::DeleteAclsRequest { acls: some.into() };
        call.core.call(request, context).await?;
    }
    Ok(found)
}

fn native(creation: &AclCreation) -> Result<v1::Acl, &'static str> {
    if creation.permission_type != ALLOW {
        return Err("only ALLOW is supported: whatever is not allowed is denied");
    }
    if creation.host.as_str() != WILDCARD {
        return Err("the host must be *");
    }
    let user = creation
        .principal
        .strip_prefix(USER)
        .ok_or("the principal must be User:NAME")?;
    let resource = value(&RESOURCES, creation.resource_type)
        .ok_or("the resource type must be TOPIC, GROUP, CLUSTER or TRANSACTIONAL_ID")?;
    let right = value(&OPERATIONS, creation.operation)
        .ok_or("the operation must be READ, WRITE, CREATE, DESCRIBE or ALL, which includes altering and deleting")?;
    let (name, prefix) = match (
        creation.resource_pattern_type,
        creation.resource_name.as_str(),
    ) {
        (LITERAL, CLUSTER_NAME) if is_cluster(resource) => ("", false),
        (_, "") => return Err("the resource name is empty"),
        (LITERAL, WILDCARD) => ("", true),
        (LITERAL, name) => (name, false),
        (PREFIXED, name) => (name, true),
        _ => return Err("the pattern type must be LITERAL or PREFIXED"),
    };
    Ok(v1::Acl {
        user: user.to_owned(),
        right: right.into(),
        resource: resource.into(),
        name: name.to_owned(),
        prefix,
    })
}

/// Kafka's pattern type and resource name.
fn pattern(acl: &v1::Acl) -> (i8, &str) {
    match (acl.name.as_str(), acl.prefix) {
        ("", false) => (LITERAL, CLUSTER_NAME),
        ("", true) => (LITERAL, WILDCARD),
        (name, false) => (LITERAL, name),
        (name, true) => (PREFIXED, name),
    }
}

fn binding(acl: &v1::Acl) -> DeleteAclsMatchingAcl {
    let (pattern_type, name) = pattern(acl);
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(code(&RESOURCES, acl.resource()))
        .with_resource_name(name.to_owned().into())
        .with_pattern_type(pattern_type)
        .with_principal(format!("{USER}{}", acl.user).into())
        .with_host(StrBytes::from_static_str(WILDCARD))
        .with_operation(code(&OPERATIONS, acl.right()))
        .with_permission_type(ALLOW)
}

fn matches(filter: &DeleteAclsFilter, acl: &v1::Acl) -> bool {
    let (pattern_type, name) = pattern(acl);
    let by_prefix = filter.pattern_type_filter == MATCH && acl.prefix;
    let is_named = |wanted: &str| wanted == name || (by_prefix && wanted.starts_with(&acl.name));
    let is_user = |wanted: &str| wanted.strip_prefix(USER) == Some(acl.user.as_str());
    [ANY, code(&RESOURCES, acl.resource())].contains(&filter.resource_type_filter)
        && [ANY, MATCH, pattern_type].contains(&filter.pattern_type_filter)
        && [ANY, ALLOW].contains(&filter.permission_type)
        && (filter.operation == ANY || value(&OPERATIONS, filter.operation) == Some(acl.right()))
        && filter.resource_name_filter.as_deref().is_none_or(is_named)
        && filter.principal_filter.as_deref().is_none_or(is_user)
        && filter
            .host_filter
            .as_deref()
            .is_none_or(|host| host == WILDCARD)
}

fn value<T: Copy>(table: &[(i8, T)], code: i8) -> Option<T> {
    table.iter().find(|row| row.0 == code).map(|row| row.1)
}

/// 0 is UNKNOWN.
fn code<T: PartialEq>(table: &[(i8, T)], value: T) -> i8 {
    table
        .iter()
        .find(|row| row.1 == value)
        .map_or(0, |row| row.0)
}

fn outcome<T>(result: &Result<T, Failure>) -> (i16, Option<StrBytes>) {
    match result {
        Ok(_) => (0, None),
        Err(failure) => (errors::code(failure), errors::message(failure)),
    }
}
