//! `imprint acl bindings` and `imprint acl unbind`: the ACLs that Kafka clients have created.

use super::context::Context;
use super::exit::CliError;
use super::output::{self, table};
use crate::access::{
    bindings::{describe, operation_name, permission_name, resource_name},
    users::MAX_ACLS_PER_USER,
};
use crate::failure::Subreason;
use clap::Args;
use imprint_client::v1;
use serde_json::{Value, json};

/// Each flag is compared with a column of `imprint acl bindings`.
#[derive(Debug, Args)]
pub struct Filter {
    /// Only those of this principal, such as 'User:*'
    #[arg(long)]
    principal: Option<String>,
    /// Only those for this host
    #[arg(long)]
    host: Option<String>,
    /// Only those that allow, or deny
    #[arg(long, value_parser = ["allow", "deny"], ignore_case = true)]
    permission: Option<String>,
    /// Only those of this operation, such as read or alter_configs
    #[arg(long)]
    operation: Option<String>,
    /// Only those on this type of resource, such as topic
    #[arg(long, value_name = "TYPE")]
    resource: Option<String>,
    /// Only those with this name or prefix
    #[arg(long)]
    name: Option<String>,
}

impl Filter {
    pub const FLAGS: [&str; 6] = [
        "principal",
        "host",
        "permission",
        "operation",
        "resource",
        "name",
    ];

    async fn find(&self, context: &Context) -> Result<Vec<v1::Binding>, CliError> {
        let is = |wanted: &Option<String>, text: &str| {
            wanted.as_ref().is_none_or(|wanted| wanted == text)
        };
        let is_word = |wanted: &Option<String>, word: &str| {
            wanted
                .as_ref()
                .is_none_or(|wanted| wanted.replace('-', "_").eq_ignore_ascii_case(word))
        };
        let mut bindings = context.client.access().list_bindings().await?;
        bindings.retain(|one| {
            is(&self.principal, &one.principal)
                && is(&self.host, &one.host)
                && is(&self.name, &one.name)
                && is_word(&self.permission, permission_name(one))
                && is_word(&self.operation, operation_name(one.operation))
                && is_word(&self.resource, resource_name(one.resource()))
        });
        Ok(bindings)
    }
}

pub(super) async fn list(context: &Context, filter: &Filter) -> Result<(), CliError> {
    let bindings = filter.find(context).await?;
    output::document(context.format, &value(&bindings), || table(&bindings))
}

pub(super) async fn remove(context: &Context, filter: &Filter) -> Result<(), CliError> {
    let (access, mut removed) = (context.client.access(), Vec::new());
    let mut found = filter.find(context).await?;
    if found.is_empty() {
        let message = "no binding matches; `imprint acl bindings` lists them";
        return Err(CliError::refused(Subreason::AclNotFound.name(), message));
    }
    // Denials go last, so that an interrupted removal allows nothing new.
    found.sort_by_key(|binding| binding.deny);
    for some in found.chunks(MAX_ACLS_PER_USER) {
        removed.extend(access.delete_bindings(some.into()).await?);
    }
    output::document(context.format, &value(&removed), || {
        let lines = removed
            .iter()
            .map(|one| format!("removed {}\n", describe(one)));
        Vec::from_iter(lines).concat()
    })
}

pub(super) fn value(bindings: &[v1::Binding]) -> Value {
    let values = bindings.iter().map(|one| {
        json!({
            "principal": one.principal,
            "host": one.host,
            "permission": permission_name(one),
            "operation": operation_name(one.operation),
            "resource": resource_name(one.resource()),
            "name": one.name,
            "prefix": one.prefix,
        })
    });
    values.collect()
}

pub(super) fn table(bindings: &[v1::Binding]) -> String {
    table! {
        for one in bindings,
        "PRINCIPAL" => one.principal,
        "HOST" => one.host,
        "PERMISSION" => permission_name(one),
        "OPERATION" => operation_name(one.operation),
        "RESOURCE" => resource_name(one.resource()),
        "NAME" => one.name,
        "PATTERN" => if one.prefix { "PREFIXED" } else { "LITERAL" },
    }
}
