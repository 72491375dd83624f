//! `imprint acl`.

use super::bindings::{self, Filter, NewBindings};
use super::context::Context;
use super::exit::CliError;
use super::output::{self, table};
use clap::{ArgGroup, Args, Subcommand};
use imprint_client::v1::{self, AclResource, AclRight};
use imprint_node_base::access::rights::{describe, kind_name, right_name};
use imprint_node_base::failure::Subreason;
use serde_json::{Value, json};

#[derive(Debug, Subcommand)]
pub enum AclCommand {
    /// Grant rights to a user
    #[command(
        after_help = "Example: imprint acl grant billing read --topic 'orders.*' --group billing"
    )]
    Grant(Rights),
    /// Revoke rights, named exactly as they were granted
    Revoke(Rights),
    /// List rights
    List {
        /// Only those of this user
        #[arg(value_name = "USER")]
        name: Option<String>,
    },
    /// Deny operations, whatever is granted or allowed
    #[command(
        after_help = "Example: imprint acl deny '*' read,write --topic 'payroll.*' --host 10.2.0.0/16"
    )]
    Deny(NewBindings),
    /// Allow operations as a Kafka ACL does, which can name a host
    Allow(NewBindings),
    /// List the denials, and the other ACLs of Kafka's kind
    Bindings(Filter),
    /// Remove the bindings that `imprint acl bindings` lists with the same flags
    #[command(
        group(ArgGroup::new("any").args(Filter::FLAGS).required(true).multiple(true)),
        after_help = "Example: imprint acl unbind --principal 'User:*' --permission deny --name orders"
    )]
    Unbind(Filter),
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("resources").args(["topic", "group", "transactional_id", "cluster", "cluster_only"]).required(true).multiple(true)))]
pub struct Rights {
    /// User
    #[arg(value_name = "USER")]
    name: String,
    /// One or more of describe, read, write, create, admin and backup
    #[arg(value_name = "RIGHT", required = true, value_delimiter = ',', value_parser = right)]
    rights: Vec<AclRight>,
    /// A topic, or a prefix followed by *; may be repeated
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    /// A consumer group, or a prefix followed by *; may be repeated
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// A transactional id or producer name, or a prefix followed by *; may be repeated
    #[arg(long, value_name = "NAME")]
    transactional_id: Vec<String>,
    /// The cluster and everything in it
    #[arg(long)]
    cluster: bool,
    /// The cluster without its topics, groups and transactional ids, as in a Kafka ACL
    #[arg(long)]
    cluster_only: bool,
}

fn right(text: &str) -> Result<AclRight, String> {
    AclRight::from_str_name(&format!("ACL_RIGHT_{}", text.trim().to_ascii_uppercase()))
        .filter(|right| *right != AclRight::Unspecified)
        .ok_or_else(|| "expected describe, read, write, create, admin or backup".to_owned())
}

impl Rights {
    fn acls(self) -> Vec<v1::Acl> {
        let unnamed = |wanted: bool| Vec::from_iter(wanted.then(String::new));
        let mut acls = Vec::new();
        for (resource, patterns) in [
            (AclResource::Cluster, unnamed(self.cluster)),
            (AclResource::ClusterOnly, unnamed(self.cluster_only)),
            (AclResource::Topic, self.topic),
            (AclResource::Group, self.group),
            (AclResource::TransactionalId, self.transactional_id),
        ] {
            for pattern in &patterns {
                let prefix = pattern.strip_suffix('*');
                acls.extend(self.rights.iter().map(|right| v1::Acl {
                    user: self.name.clone(),
                    right: (*right).into(),
                    resource: resource.into(),
                    name: prefix.unwrap_or(pattern).to_owned(),
                    prefix: prefix.is_some(),
                }));
            }
        }
        acls
    }
}

/// Runs an ACL command.
pub async fn run(context: &Context, command: AclCommand) -> Result<(), CliError> {
    let access = context.client.access();
    match command {
        AclCommand::Grant(rights) => {
            let acls = rights.acls();
            access.grant(acls.clone()).await?;
            changed(context, "granted to", &acls)
        }
        AclCommand::Revoke(rights) => {
            let acls = rights.acls();
            let revoked = access.revoke(acls.clone()).await?;
            changed(context, "revoked from", &revoked)?;
            // After a typo the user would keep the right.
            match acls.iter().find(|acl| !revoked.contains(acl)) {
                Some(acl) => {
                    let message = format!("no such ACL: {}", describe(acl));
                    Err(CliError::refused(Subreason::AclNotFound.name(), &message))
                }
                None => Ok(()),
            }
        }
        AclCommand::List { name } => {
            let acls = access.list_acls(name.as_deref()).await?;
            output::document(context.format, &value(&acls), || table(&acls))?;
            // An older cluster has no such call, and no bindings.
            if access
                .list_bindings()
                .await
                .is_ok_and(|all| !all.is_empty())
            {
                output::say("Kafka ACLs apply too; `imprint acl bindings` lists them");
            }
            Ok(())
        }
        AclCommand::Deny(new) => bindings::create(context, new, true).await,
        AclCommand::Allow(new) => bindings::create(context, new, false).await,
        AclCommand::Bindings(filter) => bindings::list(context, &filter).await,
        AclCommand::Unbind(filter) => bindings::remove(context, &filter).await,
    }
}

fn changed(context: &Context, verb: &str, acls: &[v1::Acl]) -> Result<(), CliError> {
    output::document(context.format, &value(acls), || {
        let lines = acls.iter().map(|acl| format!("{verb} {}\n", describe(acl)));
        lines.collect::<Vec<_>>().concat()
    })
}

pub(super) fn value(acls: &[v1::Acl]) -> Value {
    let values = acls.iter().map(|acl| {
        json!({
            "user": acl.user,
            "right": right_name(acl.right()),
            "resource": kind_name(acl.resource()),
            "name": acl.name,
            "prefix": acl.prefix,
        })
    });
    values.collect()
}

pub(super) fn table(acls: &[v1::Acl]) -> String {
    table! {
        for acl in acls,
        "USER" => acl.user,
        "RIGHT" => right_name(acl.right()),
        "RESOURCE" => kind_name(acl.resource()),
        "NAME" => format!("{}{}", acl.name, if acl.prefix { "*" } else { "" }),
    }
}
