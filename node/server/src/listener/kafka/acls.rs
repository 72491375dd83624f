//! DescribeAcls, CreateAcls and DeleteAcls.
//!
//! They create bindings. Native grants are listed and deleted too, each as the binding that is most like it.

use super::{Call, errors};
use crate::{
    access::{
        Resource, Right,
        bindings::{Binding, pattern_covers},
        users::MAX_ACLS_PER_USER,
    },
    failure::Failure,
    request::CallContext,
    support::btree,
};
use imprint_proto::v1::{self, BindingOperation, BindingResource};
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
use std::collections::{BTreeMap, BTreeSet};

/// In a filter, for every field that is a code.
const ANY: i8 = 1;
// Pattern types.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
// Permission types.
const DENY: i8 = 2;
const ALLOW: i8 = 3;

/// Each filter is compared with every ACL.
const MAX_FILTERS: usize = 1_000;
/// Of all filters of a request. It bounds the response, and is above the number of ACLs that can exist.
const MAX_MATCHES: usize = 100_000;

/// An ACL as Kafka shows it, and what is stored for it.
struct Listed {
    shown: v1::Binding,
    binding: Option<Binding>,
    grants: Vec<v1::Acl>,
}

pub(super) async fn describe(call: &Call, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    let all = list(call, Right::Describe, &call.context()).await;
    let all = all.and_then(|all| check_filter(&filter).map(|()| all));
    let mut by_pattern: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for one in all
        .iter()
        .flatten()
        .filter(|one| matches(&filter, &one.shown))
    {
        let acl = to_kafka(&one.shown);
        let entry = AclDescription::default()
            .with_principal(acl.principal)
            .with_host(acl.host)
            .with_operation(acl.operation)
            .with_permission_type(acl.permission_type);
        let pattern = (acl.resource_type, acl.resource_name, acl.pattern_type);
        by_pattern.entry(pattern).or_default().push(entry);
    }
    let resources = by_pattern.into_iter().map(|((kind, name, pattern), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_pattern_type(pattern)
            .with_acls(acls)
    });
    let mut response = DescribeAclsResponse::default().with_resources(resources.collect());
    (response.error_code, response.error_message) = errors::outcome(&all, errors::code);
    response
}

pub(super) async fn create(call: &Call, request: CreateAclsRequest) -> CreateAclsResponse {
    let context = call.context_for(call.core.limits().max_deadline);
    let allowed = call
        .require(Right::Alter, Resource::Cluster)
        .and_then(|()| request.creations.iter().try_for_each(check_not_filter));
    let mut response = CreateAclsResponse::default();
    for creations in request.creations.chunks(MAX_ACLS_PER_USER) {
        let parsed = creations
            .iter()
            .map(|one| allowed.clone().and_then(|()| from_kafka(one)));
        let parsed = Vec::from_iter(parsed);
        let valid = Vec::from_iter(parsed.iter().flatten());
        let stored = match valid[..] {
            [] => Ok(()),
            _ => store(call, &valid, &context).await,
        };
        for one in &parsed {
            let mut result = AclCreationResult::default();
            (result.error_code, result.error_message) = if one.is_ok() {
                errors::outcome(&stored, errors::code)
            } else {
                errors::outcome(one, errors::code)
            };
            response.results.push(result);
        }
    }
    response
}

/// Kafka fails the whole request for such an ACL, with UNKNOWN_SERVER_ERROR.
fn check_not_filter(acl: &AclCreation) -> Result<(), Failure> {
    let pattern = acl.resource_pattern_type;
    let codes = [
        acl.resource_type,
        pattern,
        acl.operation,
        acl.permission_type,
    ];
    match codes.contains(&ANY) || pattern == MATCH {
        true => Err(Failure::internal(
            "an ACL has ANY or MATCH, which only a filter may have",
        )),
        false => Ok(()),
    }
}

async fn store(call: &Call, bindings: &[&Binding], context: &CallContext) -> Result<(), Failure> {
    let bindings = bindings.iter().map(|one| one.to_wire()).collect();
    let request = v1::CreateBindingsRequest { bindings };
    call.core.call(request, context).await.map(drop)
}

pub(super) async fn delete(call: &Call, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let results = delete_matching(call, &request.filters)
        .await
        .unwrap_or_else(|failure| {
            let mut result = DeleteAclsFilterResult::default();
            (result.error_code, result.error_message) =
                errors::outcome::<()>(&Err(failure), errors::code);
            vec![result; request.filters.len()]
        });
    DeleteAclsResponse::default().with_filter_results(results)
}

/// As in Kafka, every filter sees the ACLs as they were before the request.
async fn delete_matching(
    call: &Call,
    filters: &[DeleteAclsFilter],
) -> Result<Vec<DeleteAclsFilterResult>, Failure> {
    let context = call.context_for(call.core.limits().max_deadline);
    let all = list(call, Right::Alter, &context).await?;
    check_entries("filters", filters.len(), MAX_FILTERS)?;
    let (mut results, mut doomed, mut count) = (Vec::new(), BTreeSet::new(), 0);
    for filter in filters {
        let (mut result, checked) = (DeleteAclsFilterResult::default(), check_filter(filter));
        (result.error_code, result.error_message) = errors::outcome(&checked, errors::code);
        for (at, one) in all.iter().enumerate() {
            if checked.is_ok() && matches(filter, &one.shown) {
                result.matching_acls.push(to_kafka(&one.shown));
                doomed.insert(at);
            }
        }
        count += result.matching_acls.len();
        check_entries("matching ACLs", count, MAX_MATCHES)?;
        results.push(result);
        tokio::task::yield_now().await;
    }
    let doomed = Vec::from_iter(doomed.into_iter().map(|at| &all[at]));
    let bindings = doomed
        .iter()
        .filter_map(|one| one.binding.clone())
        .collect();
    let grants = doomed.iter().flat_map(|one| one.grants.clone()).collect();
    call.core
        .users
        .remove_acls(grants, bindings, &context)
        .await?;
    Ok(results)
}

async fn list(call: &Call, right: Right, context: &CallContext) -> Result<Vec<Listed>, Failure> {
    let users = call.core.users.read_users(right, context).await?;
    let mut all = btree::map(
        users
            .bindings
            .sorted
            .iter()
            .map(|one| (one.clone(), Vec::new())),
    );
    for (name, user) in &users.by_name {
        for acl in user.acls.iter().map(|acl| acl.to_wire(name)) {
            all.entry(Binding::like_grant(&acl)).or_default().push(acl);
        }
    }
    let listed = all.into_iter().map(|(binding, grants)| Listed {
        shown: binding.to_wire(),
        binding: users.bindings.contains(&binding).then_some(binding),
        grants,
    });
    Ok(listed.collect())
}

fn from_kafka(creation: &AclCreation) -> Result<Binding, Failure> {
    let one_of = |field, code: i8, yes: i8, no: i8| match code == yes || code == no {
        true => Ok(code == yes),
        false => Err(unknown(field, code)),
    };
    Binding::try_from(&v1::Binding {
        principal: creation.principal.to_string(),
        host: creation.host.to_string(),
        deny: one_of("permission_type", creation.permission_type, DENY, ALLOW)?,
        operation: creation.operation.into(),
        resource: creation.resource_type.into(),
        name: creation.resource_name.to_string(),
        prefix: one_of(
            "pattern_type",
            creation.resource_pattern_type,
            PREFIXED,
            LITERAL,
        )?,
    })
}

fn to_kafka(binding: &v1::Binding) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(binding.resource as i8)
        .with_resource_name(binding.name.clone().into())
        .with_pattern_type(pattern_type(binding))
        .with_principal(binding.principal.clone().into())
        .with_host(binding.host.clone().into())
        .with_operation(binding.operation as i8)
        .with_permission_type(permission_type(binding))
}

fn pattern_type(binding: &v1::Binding) -> i8 {
    if binding.prefix { PREFIXED } else { LITERAL }
}

fn permission_type(binding: &v1::Binding) -> i8 {
    if binding.deny { DENY } else { ALLOW }
}

fn check_filter(filter: &DeleteAclsFilter) -> Result<(), Failure> {
    for (field, code, last) in [
        (
            "resource_type",
            filter.resource_type_filter,
            BindingResource::User as i8,
        ),
        ("pattern_type", filter.pattern_type_filter, PREFIXED),
        (
            "operation",
            filter.operation,
            BindingOperation::TwoPhaseCommit as i8,
        ),
        ("permission_type", filter.permission_type, ALLOW),
    ] {
        if !(ANY..=last).contains(&code) {
            return Err(unknown(field, code));
        }
    }
    Ok(())
}

fn matches(filter: &DeleteAclsFilter, binding: &v1::Binding) -> bool {
    let is_named = |wanted: &str| match filter.pattern_type_filter {
        MATCH => pattern_covers(&binding.name, binding.prefix, wanted),
        _ => wanted == binding.name,
    };
    let is = |wanted: &Option<StrBytes>, text: &str| {
        wanted.as_deref().is_none_or(|wanted| wanted == text)
    };
    [ANY, binding.resource as i8].contains(&filter.resource_type_filter)
        && [ANY, MATCH, pattern_type(binding)].contains(&filter.pattern_type_filter)
        && [ANY, permission_type(binding)].contains(&filter.permission_type)
        && [ANY, binding.operation as i8].contains(&filter.operation)
        && filter.resource_name_filter.as_deref().is_none_or(is_named)
        && is(&filter.principal_filter, &binding.principal)
        && is(&filter.host_filter, &binding.host)
}

fn unknown(field: &str, code: i8) -> Failure {
    Failure::invalid(field, format!("{code} is not valid here"))
}

pub(super) fn check_entries(field: &str, count: usize, limit: usize) -> Result<(), Failure> {
    match count <= limit {
        true => Ok(()),
        false => Err(Failure::invalid(
            field,
            format!("{count} entries; allowed: {limit}"),
        )),
    }
}
