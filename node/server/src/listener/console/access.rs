//! The caller's own rights and, for those who may see them, all users and rights.

use crate::{
    access::{
        Resource, Right,
        bindings::{operation_name, resource_name},
        rights::{kind_name, right_name},
    },
    failure::Failure,
    request::CallContext,
};
use imprint_node_core::Core;
use imprint_proto::v1;
use serde_json::{Value, json};

/// A part that the caller may not see is null. It is not asked for, since each refusal is a line in the audit log.
pub(super) async fn describe(core: &Core, context: &CallContext) -> Result<Value, Failure> {
    let me = core.call(v1::WhoAmIRequest {}, context).await?;
    let mut body = json!({
        "superuser": me.superuser,
        "own": rights(core, &me.acls, &me.bindings),
        "users": null,
        "rights": null,
    });
    if core.may(context, Right::Alter, Resource::Cluster) {
        let users = core.call(v1::ListUsersRequest {}, context).await?.users;
        body["users"] = users.iter().map(user).collect();
    }
    if core.may(context, Right::Describe, Resource::Users) {
        let acls = core.call(v1::ListAclsRequest::default(), context).await?;
        let bindings = core.call(v1::ListBindingsRequest {}, context).await?;
        body["rights"] = rights(core, &acls.acls, &bindings.bindings);
    }
    Ok(body)
}

fn user(user: &v1::User) -> Value {
    let tokens = user.tokens.iter();
    let tokens =
        tokens.map(|token| json!({ "label": token.label, "expires_at_us": token.expires_at_us }));
    json!({
        "name": user.name,
        "has_password": user.has_password,
        "write_quota": user.write_quota_in_force,
        "read_quota": user.read_quota_in_force,
        "tokens": Value::from_iter(tokens),
    })
}

/// Grants and Kafka's ACL bindings, in one form.
fn rights(core: &Core, acls: &[v1::Acl], bindings: &[v1::Binding]) -> Value {
    // A list of grants also has the bindings that have the form of one.
    let users = &core.controller().sections.users;
    let is_grant = |acl: &&v1::Acl| {
        users
            .by_name
            .get(&acl.user)
            .is_some_and(|user| user.acls.iter().any(|own| own.to_wire(&acl.user) == **acl))
    };
    let grants = acls.iter().filter(is_grant).map(|acl| {
        json!({
            "who": acl.user,
            "deny": false,
            "right": right_name(acl.right()),
            "resource": kind_name(acl.resource()),
            "name": acl.name,
            "prefix": acl.prefix,
            "host": "*",
            "kafka": false,
        })
    });
    let words = |name: &str| name.to_lowercase().replace('_', " ");
    let bindings = bindings.iter().map(|binding| {
        json!({
            "who": binding.principal,
            "deny": binding.deny,
            "right": words(operation_name(binding.operation)),
            "resource": words(resource_name(binding.resource())),
            "name": binding.name,
            "prefix": binding.prefix,
            "host": binding.host,
            "kafka": true,
        })
    });
    grants.chain(bindings).collect()
}
