//! `imprint acl deny`, `allow`, `bindings` and `unbind`: ACLs of Kafka's kind.

use super::context::Context;
use super::exit::CliError;
use super::output::{self, table};
use clap::{ArgGroup, Args};
use imprint_client::v1::{self, BindingOperation, BindingResource};
use imprint_node_base::access::{
    bindings::{CLUSTER_NAME, describe, operation_name, permission_name, resource_name},
    users::MAX_ACLS_PER_USER,
};
use imprint_node_base::failure::Subreason;
use serde_json::{Value, json};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("resources").args(["topic", "group", "transactional_id", "cluster"]).required(true).multiple(true)))]
pub struct NewBindings {
    /// User, or * for all
    #[arg(value_name = "USER")]
    name: String,
    /// One or more of Kafka's operations, such as read, write, alter-configs or all
    #[arg(value_name = "OPERATION", required = true, value_delimiter = ',', value_parser = operation)]
    operations: Vec<BindingOperation>,
    /// A topic, or a prefix followed by *; may be repeated
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    /// A consumer group, or a prefix followed by *; may be repeated
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// A transactional id, or a prefix followed by *; may be repeated
    #[arg(long, value_name = "NAME")]
    transactional_id: Vec<String>,
    /// The cluster, without its topics and groups
    #[arg(long)]
    cluster: bool,
    /// Only from this IP address or range, such as 10.0.0.0/8; may be repeated
    #[arg(long, value_name = "ADDRESS", default_value = "*", value_parser = host)]
    host: Vec<String>,
}

fn operation(text: &str) -> Result<BindingOperation, String> {
    let name = format!(
        "BINDING_OPERATION_{}",
        text.trim().to_ascii_uppercase().replace('-', "_")
    );
    let known = BindingOperation::from_str_name(&name)
        .filter(|operation| *operation != BindingOperation::Unspecified);
    known.ok_or_else(|| "expected all, read, write, create, delete, alter, describe, describe-configs or alter-configs".to_owned())
}

/// A rule for a host name would never apply.
fn host(text: &str) -> Result<String, String> {
    match text == "*"
        || text.parse::<std::net::IpAddr>().is_ok()
        || text.parse::<ipnet::IpNet>().is_ok()
    {
        true => Ok(text.to_owned()),
        false => Err("expected an IP address, or a range such as 10.0.0.0/8".to_owned()),
    }
}

pub(super) async fn create(
    context: &Context,
    new: NewBindings,
    deny: bool,
) -> Result<(), CliError> {
    let principal = format!(
        "User:{}",
        new.name.strip_prefix("User:").unwrap_or(&new.name)
    );
    let mut bindings = Vec::new();
    for (resource, patterns) in [
        (
            BindingResource::Cluster,
            Vec::from_iter(new.cluster.then(|| CLUSTER_NAME.to_owned())),
        ),
        (BindingResource::Topic, new.topic),
        (BindingResource::Group, new.group),
        (BindingResource::TransactionalId, new.transactional_id),
    ] {
        for (pattern, host) in patterns
            .iter()
            .flat_map(|pattern| new.host.iter().map(move |host| (pattern, host)))
        {
            let prefix = pattern
                .strip_suffix('*')
                .filter(|prefix| !prefix.is_empty());
            bindings.extend(new.operations.iter().map(|operation| v1::Binding {
                principal: principal.clone(),
                host: host.clone(),
                deny,
                operation: (*operation).into(),
                resource: resource.into(),
                name: prefix.unwrap_or(pattern).to_owned(),
                prefix: prefix.is_some(),
            }));
        }
    }
    context
        .client
        .access()
        .create_bindings(bindings.clone())
        .await?;
    changed(context, "created", &bindings)
}

fn changed(context: &Context, verb: &str, bindings: &[v1::Binding]) -> Result<(), CliError> {
    output::document(context.format, &value(bindings), || {
        Vec::from_iter(
            bindings
                .iter()
                .map(|one| format!("{verb} {}\n", describe(one))),
        )
        .concat()
    })
}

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
        // Fails if a node may not know of an earlier removal.
        access.delete_bindings(Vec::new()).await?;
        let message = "no binding matches; `imprint acl bindings` lists them";
        return Err(CliError::refused(Subreason::AclNotFound.name(), message));
    }
    // Denials go last, so that an interrupted removal allows nothing new.
    found.sort_by_key(|binding| binding.deny);
    for some in found.chunks(MAX_ACLS_PER_USER) {
        removed.extend(access.delete_bindings(some.into()).await?);
    }
    changed(context, "removed", &removed)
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
