//! `imprint user`.

use super::confirm::Confirmation;
use super::context::Context;
use super::exit::CliError;
use super::output::{self, Table, table, yes_no};
use super::time::format_micros;
use super::{acl, bindings, plan, units};
use clap::{ArgGroup, Args, Subcommand};
use imprint_client::v1::{self, change::Kind};
use imprint_node_base::config::format_size;
use imprint_node_base::support::text_file;
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

const PASSWORD_VARIABLE: &str = "IMPRINT_NEW_PASSWORD";
/// More than any password has.
const MAX_FILE_BYTES: u64 = 4096;

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user without rights; `imprint acl grant` adds them
    Create {
        /// Name: letters, digits, '.', '_', '@' and '-'
        name: String,
        #[command(flatten)]
        new_password: NewPassword,
        /// Also take the name of a deleted user, whose client certificates then work again unless they are revoked
        #[arg(long)]
        reuse_name: bool,
    },
    /// List users
    List,
    /// Replace or remove a password; streams that use the old one end, unless it is kept
    #[command(alias = "passwd")]
    Password {
        /// User
        name: String,
        #[command(flatten)]
        new_password: NewPassword,
        /// Keep the old password valid for this long, such as 1h, while its clients change over
        #[arg(long, value_name = "TIME", value_parser = units::timeout, conflicts_with = "no_password")]
        keep_old: Option<Duration>,
    },
    /// Limit a user's bytes per second on each node
    #[command(group(ArgGroup::new("quota").args(["write", "read"]).required(true).multiple(true)))]
    Quota {
        /// User
        name: String,
        /// Bytes produced per second, such as 10MiB, or none
        #[arg(long, value_name = "SIZE", value_parser = quota)]
        write: Option<u64>,
        /// Bytes consumed per second, or none
        #[arg(long, value_name = "SIZE", value_parser = quota)]
        read: Option<u64>,
    },
    /// Delete a user with their tokens and rights
    Delete {
        /// User
        name: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Create, list and revoke API tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show your user and rights
    Whoami,
}

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Print a new token, which has its user's rights; it is shown only once
    Create {
        /// User
        #[arg(value_name = "USER")]
        name: String,
        /// What the token is for
        #[arg(long, value_name = "TEXT")]
        label: Option<String>,
        /// Lifetime, such as 90d [default: unlimited]
        #[arg(long, value_name = "TIME", value_parser = units::timeout)]
        expires_in: Option<Duration>,
    },
    /// List tokens, without their secrets
    List,
    /// Revoke a token; streams that use it end
    Revoke {
        /// The id that `list` shows
        id: String,
    },
}

#[derive(Debug, Args)]
pub struct NewPassword {
    /// File with the new password, or - for stdin [default: IMPRINT_NEW_PASSWORD, else a prompt]
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
    /// No password: the user authenticates with a token or a client certificate
    #[arg(long, conflicts_with = "new_password_file")]
    no_password: bool,
}

impl NewPassword {
    /// On another thread, so that Ctrl-C still ends the command.
    async fn read(self) -> Result<Option<String>, CliError> {
        if self.no_password {
            return Ok(None);
        }
        let read = tokio::task::spawn_blocking(move || match self.new_password_file {
            Some(path) => read_password(&path).map_err(|error| CliError::file(&path, error)),
            None => std::env::var(PASSWORD_VARIABLE).or_else(|_| prompt()),
        });
        read.await.map_err(io::Error::other)?.map(Some)
    }
}

pub(super) fn read_password(path: &Path) -> io::Result<String> {
    let text = match path.to_str() {
        Some("-") => text_file::read(io::stdin(), MAX_FILE_BYTES),
        _ => text_file::read(File::open(path)?, MAX_FILE_BYTES),
    }?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

fn prompt() -> Result<String, CliError> {
    if !io::stdin().is_terminal() {
        return Err(CliError::Usage(format!(
            "without a terminal, give --new-password-file, {PASSWORD_VARIABLE} or --no-password"
        )));
    }
    let password = rpassword::prompt_password("New password: ")?;
    match password == rpassword::prompt_password("Repeat it: ")? {
        true => Ok(password),
        false => Err(CliError::Usage("the passwords differ".to_owned())),
    }
}

pub(super) fn quota(text: &str) -> Result<u64, String> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(0);
    }
    match units::bytes(text.trim_end_matches("/s"))? {
        0 => Err("must be above 0; `none` removes the quota".to_owned()),
        bytes => Ok(bytes),
    }
}

/// Runs a user command.
pub async fn run(context: &Context, command: UserCommand) -> Result<(), CliError> {
    let access = context.client.access();
    let (name, done) = match command {
        UserCommand::List => return list(context).await,
        UserCommand::Whoami => return whoami(context).await,
        UserCommand::Token(command) => return token(context, command).await,
        UserCommand::Create {
            name,
            new_password,
            reuse_name,
        } => {
            let request = v1::CreateUserRequest {
                name: name.clone(),
                password: new_password.read().await?,
                reuse_name,
                ..Default::default()
            };
            access.create_user(request).await?;
            (name, "created")
        }
        UserCommand::Password {
            name,
            new_password,
            keep_old: Some(time),
        } => {
            let request = v1::RotatePasswordRequest {
                name: name.clone(),
                password: new_password.read().await?.unwrap_or_default(),
                keep_old_ms: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
            };
            access.rotate_password(request).await?;
            (name, "updated")
        }
        UserCommand::Password {
            name,
            new_password,
            keep_old: None,
        } => {
            let request = v1::UpdateUserRequest {
                name: name.clone(),
                remove_password: new_password.no_password,
                password: new_password.read().await?,
                ..Default::default()
            };
            access.update_user(request).await?;
            (name, "updated")
        }
        UserCommand::Quota { name, write, read } => {
            let request = v1::UpdateUserRequest {
                name: name.clone(),
                write_bytes_per_second: write,
                read_bytes_per_second: read,
                ..Default::default()
            };
            access.update_user(request).await?;
            (name, "updated")
        }
        UserCommand::Delete { name, confirmation } => {
            let change = Kind::DeleteUser(v1::DeleteUserRequest { name: name.clone() });
            if confirmation.dry_run {
                return plan::dry_run(context, vec![(name, change)], false).await;
            } else if confirmation.yes {
                access.delete_user(&name).await?;
            } else {
                context.need_terminal(&format!("Delete user {name}?"))?;
                plan::ask(context, change).await?;
            }
            (name, "deleted")
        }
    };
    let value = json!({ "user": name, done: true });
    output::document(context.format, &value, || format!("{done} user {name}\n"))
}

async fn list(context: &Context) -> Result<(), CliError> {
    let users = context.client.access().list_users().await?;
    let limit = |quota: u64| (quota > 0).then_some(quota);
    let values = users.iter().map(|user| {
        json!({
            "user": user.name,
            "has_password": user.has_password,
            "tokens": user.tokens.len(),
            "write_bytes_per_second": limit(user.write_bytes_per_second),
            "read_bytes_per_second": limit(user.read_bytes_per_second),
            "write_quota_in_force": limit(user.write_quota_in_force.max(user.write_bytes_per_second)),
            "read_quota_in_force": limit(user.read_quota_in_force.max(user.read_bytes_per_second)),
        })
    });
    let shown = |own, in_force| match (own, in_force) {
        (0, 0) => "-".to_owned(),
        (0, default) => format_size(default) + "/s (default)",
        (own, _) => format_size(own) + "/s",
    };
    output::document(context.format, &values.collect(), || {
        table! {
            for user in &users,
            "USER" => user.name,
            "PASSWORD" => yes_no(user.has_password),
            "TOKENS" => user.tokens.len(),
            "WRITE-QUOTA" => shown(user.write_bytes_per_second, user.write_quota_in_force),
            "READ-QUOTA" => shown(user.read_bytes_per_second, user.read_quota_in_force),
        }
    })
}

async fn whoami(context: &Context) -> Result<(), CliError> {
    let me = context.client.access().who_am_i().await?;
    let user = (!me.user.is_empty()).then_some(&me.user);
    let value = json!({ "user": user, "superuser": me.superuser, "acls": acl::value(&me.acls), "bindings": bindings::value(&me.bindings) });
    output::document(context.format, &value, || match user {
        _ if !me.bindings.is_empty() && me.acls.is_empty() => bindings::table(&me.bindings),
        _ if !me.bindings.is_empty() => format!(
            "{}\n{}",
            acl::table(&me.acls),
            bindings::table(&me.bindings)
        ),
        None => {
            "anonymous, with every right: the node does not require authentication\n".to_owned()
        }
        Some(user) if me.superuser => format!("{user}, with every right (auth.admins)\n"),
        Some(user) if me.acls.is_empty() => format!("{user}, without rights\n"),
        Some(_) => acl::table(&me.acls),
    })
}

async fn token(context: &Context, command: TokenCommand) -> Result<(), CliError> {
    let access = context.client.access();
    match command {
        TokenCommand::Create {
            name,
            label,
            expires_in,
        } => {
            let lifetime_ms = expires_in.unwrap_or_default().as_millis();
            let request = v1::CreateTokenRequest {
                user: name.clone(),
                label: label.unwrap_or_default(),
                lifetime_ms: u64::try_from(lifetime_ms).unwrap_or(u64::MAX),
            };
            let created = access.create_token(request).await?;
            let mut value = token_value(&name, &created.info.unwrap_or_default());
            value["token"] = created.token.as_str().into();
            output::document(context.format, &value, || format!("{}\n", created.token))
        }
        TokenCommand::List => {
            let mut values = Vec::new();
            let mut table = Table::new(&["ID", "USER", "CREATED", "EXPIRES", "LABEL"]);
            for user in access.list_users().await? {
                for token in user.tokens {
                    values.push(token_value(&user.name, &token));
                    table.row([
                        token.id,
                        user.name.clone(),
                        format_micros(token.created_at_us),
                        token.expires_at_us.map_or("-".to_owned(), format_micros),
                        token.label,
                    ]);
                }
            }
            output::document(context.format, &Value::Array(values), || table.render())
        }
        TokenCommand::Revoke { id } => {
            access.revoke_token(&id).await?;
            let value = json!({ "id": id, "revoked": true });
            output::document(context.format, &value, || format!("revoked token {id}\n"))
        }
    }
}

fn token_value(user: &str, token: &v1::TokenInfo) -> Value {
    json!({
        "id": token.id,
        "user": user,
        "label": token.label,
        "created_at_us": token.created_at_us,
        "expires_at_us": token.expires_at_us,
    })
}
