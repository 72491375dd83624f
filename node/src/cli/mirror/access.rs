//! `imprint mirror access`: copies rights through a file, since a source's wildcard would open the local topics too.

use crate::cli::{acl, bindings, context::Context, exit::CliError, output};
use base64::{Engine, engine::general_purpose::STANDARD};
use clap::Subcommand;
use imprint_client::v1;
use imprint_node_base::failure::Subreason;
use imprint_node_base::{
    access::{
        bindings::{WILDCARD, operation_name, resource_name},
        rights::{kind_name, right_name},
        users::MAX_ACLS_PER_USER,
    },
    support::{private_file, text_file},
};
use imprint_node_state::controller::settings::check_name;
use serde::Deserialize;
use serde_json::json;
use std::path::{Path, PathBuf};

const MAX_FILE_BYTES: u64 = 64 << 20;

#[derive(Debug, Subcommand)]
pub enum AccessCommand {
    /// Write the source's ACL bindings, and an Imprint's users, to a file that only you can read
    Export {
        /// Link
        name: String,
        /// JSON file to write
        file: PathBuf,
    },
    /// Add the bindings and users of such a file, and the new rights of users imported before. Other users and auth.admins stay as they are
    Import {
        /// JSON file to read
        file: PathBuf,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AccessFile {
    #[serde(default)]
    bindings: Vec<Binding>,
    #[serde(default)]
    users: Vec<User>,
}

/// An ACL binding, as [`bindings::value`] writes it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Binding {
    principal: String,
    host: String,
    permission: String,
    operation: String,
    resource: String,
    name: String,
    prefix: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct User {
    name: String,
    #[serde(default)]
    acls: Vec<Grant>,
    record: String,
}

/// A user's right, as [`acl::value`] writes it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Grant {
    user: String,
    right: String,
    resource: String,
    name: String,
    prefix: bool,
}

/// The number of an enum's value that has this name.
fn code(field: &str, given: &str, name: &dyn Fn(i32) -> &'static str) -> Result<i32, String> {
    (1..16)
        .find(|code| {
            !given.eq_ignore_ascii_case("unknown") && name(*code).eq_ignore_ascii_case(given)
        })
        .ok_or_else(|| format!("{field} {given:?} is unknown"))
}

impl User {
    fn into_wire(self) -> Result<v1::ImportUserRequest, String> {
        let acl = |grant: Grant| {
            if grant.user != self.name {
                return Err(format!(
                    "user {:?} has a grant to {:?}",
                    self.name, grant.user
                ));
            }
            Ok(v1::Acl {
                right: code("right", &grant.right, &|code| {
                    right_name(code.try_into().unwrap_or_default())
                })?,
                resource: code("resource", &grant.resource, &|code| {
                    kind_name(code.try_into().unwrap_or_default())
                })?,
                user: grant.user,
                name: grant.name,
                prefix: grant.prefix,
            })
        };
        let damaged = |error| format!("the record of user {:?} is damaged: {error}", self.name);
        Ok(v1::ImportUserRequest {
            acls: self.acls.into_iter().map(acl).collect::<Result<_, _>>()?,
            record: STANDARD.decode(self.record).map_err(damaged)?.into(),
            name: self.name,
        })
    }
}

impl Binding {
    fn into_wire(self) -> Result<v1::Binding, String> {
        Ok(v1::Binding {
            deny: code("permission", &self.permission, &|code| {
                if code == 2 { "deny" } else { "allow" }
            })? == 2,
            operation: code("operation", &self.operation, &operation_name)?,
            resource: code("resource", &self.resource, &|code| {
                resource_name(code.try_into().unwrap_or_default())
            })?,
            principal: self.principal,
            host: self.host,
            name: self.name,
            prefix: self.prefix,
        })
    }
}

pub async fn run(context: &Context, command: AccessCommand) -> Result<(), CliError> {
    match command {
        AccessCommand::Export { name, file } => export(context, name, &file).await,
        AccessCommand::Import { file } => import(context, &file).await,
    }
}

async fn export(context: &Context, link: String, file: &Path) -> Result<(), CliError> {
    let access = context
        .client
        .mirrors()
        .export_access(v1::ExportLinkAccessRequest { link })
        .await?;
    let users = access.users.iter().map(|user| json!({ "name": user.name, "acls": acl::value(&user.acls), "record": STANDARD.encode(&user.record) }));
    let content =
        json!({ "bindings": bindings::value(&access.bindings), "users": Vec::from_iter(users) });
    private_file::write(file, &format!("{content:#}\n"), private_file::SECRET)?;
    let (bindings, users) = (access.bindings.len(), access.users.len());
    output::document(
        context.format,
        &json!({ "bindings": bindings, "users": users, "notes": access.notes }),
        || {
            super::lines(access.notes.iter().cloned())
                + &format!(
                    "wrote {bindings} binding(s) and {users} user(s) to {}; a wildcard in it would apply to all topics here\n",
                    file.display()
                )
        },
    )
}

fn matches_no_topic(binding: &v1::Binding) -> bool {
    binding.resource() == v1::BindingResource::Topic
        && (binding.name != WILDCARD || binding.prefix)
        && check_name(&binding.name).is_err()
}

async fn import(context: &Context, file: &Path) -> Result<(), CliError> {
    let text = std::fs::File::open(file)
        .and_then(|open| text_file::read(open, MAX_FILE_BYTES))
        .map_err(|error| CliError::file(file, error))?;
    let invalid = |problem: String| CliError::Usage(format!("{}: {problem}", file.display()));
    let content: AccessFile = text_file::json(&text).map_err(invalid)?;
    let bindings = content.bindings.into_iter().map(Binding::into_wire);
    let bindings: Vec<_> = bindings.collect::<Result<_, _>>().map_err(invalid)?;
    for one in bindings.iter().filter(|one| matches_no_topic(one)) {
        output::say(&format!(
            "warning: no topic can have the name {:?}, so its binding has no effect",
            one.name
        ));
    }
    let users = content.users.into_iter().map(User::into_wire);
    let users: Vec<_> = users.collect::<Result<_, _>>().map_err(invalid)?;
    let mut unconfirmed = Ok(());
    let mut create = async |bindings: &[v1::Binding]| {
        for some in bindings.chunks(MAX_ACLS_PER_USER) {
            match context.client.access().create_bindings(some.into()).await {
                Err(error) if error.reason() == Some(Subreason::NodeUnconfirmed.name()) => {
                    unconfirmed = Err(error)
                }
                created => created?,
            }
        }
        Ok::<_, CliError>(bindings.len())
    };
    // Denials go first, so that an interrupted import allows nothing that the source denies.
    let (denials, mut allowed): (Vec<_>, Vec<_>) = bindings.into_iter().partition(|one| one.deny);
    let mut bindings = create(&denials).await?;
    let (mut added, mut updated, mut skipped) = (Vec::new(), Vec::new(), Vec::new());
    for user in users {
        let name = user.name.clone();
        match context.client.mirrors().import_user(user).await? {
            response if response.imported => added.push(name),
            response if response.updated => updated.push(name),
            _ => skipped.push(name),
        }
    }
    allowed.retain(|one| {
        !skipped
            .iter()
            .any(|name| one.principal.strip_prefix("User:") == Some(name))
    });
    bindings += create(&allowed).await?;
    output::document(
        context.format,
        &json!({ "bindings": bindings, "users": added, "updated_users": updated, "skipped_users": skipped }),
        || {
            let skipped = skipped
                .iter()
                .map(|name| format!("user {name} exists here, and stays as it is"));
            let updated = updated.iter().map(|name| {
                format!("user {name} was imported before, and has the file's rights too")
            });
            super::lines(skipped.chain(updated).chain([format!(
                "added {bindings} binding(s) and {} user(s)",
                added.len()
            )]))
        },
    )?;
    Ok(unconfirmed?)
}
