//! `imprint context`.

use super::args::{Format, GlobalArgs};
use super::connection::{self, saved};
use super::exit::CliError;
use super::output::{self, Table, say};
use clap::Subcommand;
use imprint_node_base::support::contexts::{Profile, Store};
use imprint_node_base::support::private_file::name;
use imprint_node_base::support::suggest::suggest;
use serde_json::{Value, json};

#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// Create or update a context from --server and the TLS and login flags
    #[command(
        after_help = "Passwords and tokens are copied into the context, which only you can read. Certificates and keys \
        are saved as paths.\n\n  imprint context set prod --server node1,node2 --tls-ca ca.crt --user audit"
    )]
    Set {
        /// Name
        #[arg(value_parser = name)]
        name: String,
    },
    /// Make a context the default of all commands
    Use {
        /// Name
        #[arg(value_parser = name, required_unless_present = "none")]
        name: Option<String>,
        /// Use no context by default
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List contexts, without their secrets
    List,
    /// Delete a context
    Delete {
        /// Name
        #[arg(value_parser = name)]
        name: String,
    },
}

pub fn run(global: &GlobalArgs, command: ContextCommand) -> Result<(), CliError> {
    let store = Store::locate()?;
    match command {
        ContextCommand::Set { name } => set(global, &store, &name),
        ContextCommand::Use { name, .. } => {
            name.as_deref().map(saved).transpose()?;
            Ok(store.set_current(name.as_deref())?)
        }
        ContextCommand::List => list(global.output, &store),
        ContextCommand::Delete { name } => match store.remove(&name)? {
            true => Ok(()),
            false => Err(CliError::NoSuchContext(name)),
        },
    }
}

fn set(global: &GlobalArgs, store: &Store, name: &str) -> Result<(), CliError> {
    let mut flags = connection::from_flags(global)?;
    if let (Some(user), None) = (&flags.user, &flags.password) {
        flags.password = match connection::variable("IMPRINT_PASSWORD") {
            None => {
                connection::prompt(&format!("Password of {user:?} (empty: do not save one): "))?
            }
            password => password,
        };
    }
    let mut profile = flags.or(store.get(name)?.unwrap_or_default());
    if profile.servers.is_empty() {
        profile.servers.clone_from(&global.server);
    }
    // TLS stays on if a later --server leaves out the scheme.
    profile.tls = profile.uses_tls();
    connection::check(&profile)?;
    store.put(name, profile)?;
    say(&format!(
        "saved; select it with --context {name} or `{}`",
        suggest("context use").arg(name)
    ));
    Ok(())
}

fn list(format: Format, store: &Store) -> Result<(), CliError> {
    let current = store.current();
    let mut table = Table::new(&["CURRENT", "NAME", "SERVERS", "TLS", "LOGIN", "USER"]);
    let mut values = Vec::new();
    for name in store.names()? {
        let Some(profile) = store.get(&name)? else {
            continue;
        };
        let is_current = current.as_ref() == Some(&name);
        values.push(json!({
            "name": name,
            "current": is_current,
            "servers": profile.servers,
            "tls": profile.uses_tls(),
            "tls_ca": profile.tls_ca,
            "tls_cert": profile.tls_cert,
            "tls_key": profile.tls_key,
            "login": login(&profile),
            "user": profile.user,
        }));
        table.row([
            if is_current { "*" } else { "" }.to_owned(),
            name,
            profile.servers.join(","),
            output::yes_no(profile.uses_tls()).to_owned(),
            login(&profile).to_owned(),
            profile.user.unwrap_or_default(),
        ]);
    }
    output::document(format, &Value::Array(values), || table.render())
}

fn login(profile: &Profile) -> &'static str {
    match profile {
        Profile { token: Some(_), .. } => "token",
        Profile { user: Some(_), .. } => "password",
        Profile {
            tls_cert: Some(_), ..
        } => "certificate",
        _ => "none",
    }
}
