//! `imprint cluster config`.

use crate::cli::confirm::Confirmation;
use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output::{self, say, table};
use crate::cli::plan;
use crate::cli::units::key_value;
use clap::Subcommand;
use imprint_client::v1::{self, change::Kind};
use imprint_node_base::config::keys;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Subcommand)]
pub enum ConfigCommand {
    /// Show each value in force, and where it comes from
    Get {
        /// Only these settings
        #[arg(value_name = "NAME")]
        names: Vec<String>,
    },
    /// Set values on all nodes, whatever their own configuration says; asks if that may delete or expose data
    Set {
        /// By the setting's name or Kafka's, such as topics.default_retention=7d; `none` is no value
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = key_value)]
        values: Vec<(String, String)>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Let settings follow the nodes' own configuration again
    Unset {
        /// Settings
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

pub(super) async fn run(context: &Context, command: ConfigCommand) -> Result<(), CliError> {
    let (set, unset, Confirmation { dry_run, yes }) = match command {
        ConfigCommand::Get { names } => return get(context, &names).await,
        ConfigCommand::Set {
            values,
            confirmation,
        } => (values, Vec::new(), confirmation),
        ConfigCommand::Unset {
            names,
            confirmation,
        } => (Vec::new(), names, confirmation),
    };
    let mut request = v1::UpdateClusterConfigRequest {
        unset,
        dry_run,
        accept_risks: yes,
        ..Default::default()
    };
    for (name, value) in set {
        if request.set.insert(name.clone(), value).is_some() {
            return Err(CliError::Usage(format!("{name:?} is set twice")));
        }
    }
    let admin = context.admin();
    let config = match admin.update_cluster_config(request.clone()).await {
        Err(error) if error.reason() == Some("CONFIRMATION_REQUIRED") => {
            let done = plan::ask(context, Kind::UpdateClusterConfig(request)).await?;
            done.cluster_config.unwrap_or_default()
        }
        result => result?,
    };
    show(context, &config, dry_run)
}

async fn get(context: &Context, names: &[String]) -> Result<(), CliError> {
    let mut config = context.admin().cluster_config().await?;
    let is_named = |one: &v1::ClusterSetting, name: &String| {
        let kafka = keys::find(&one.name).and_then(|key| key.scope.shared()?.kafka);
        one.name == *name || kafka == Some(name)
    };
    if let Some(name) = names
        .iter()
        .find(|name| !config.settings.iter().any(|one| is_named(one, name)))
    {
        let message = format!(
            "the cluster shows no setting {name:?}; a node's own are in `imprint serve --print-config`"
        );
        return Err(CliError::Usage(message));
    }
    config
        .settings
        .retain(|one| names.is_empty() || names.iter().any(|name| is_named(one, name)));
    if config.may_be_stale {
        say("warning: the node does not reach the controller, so these may be out of date");
    }
    show(context, &config, false)
}

fn show(context: &Context, config: &v1::ClusterConfig, dry_run: bool) -> Result<(), CliError> {
    let settings = config.settings.iter().map(|one| {
        json!({
            "name": one.name,
            "value": Some(&one.value).filter(|value| !value.is_empty()),
            "source": one.source,
            "node_values": BTreeMap::from_iter(&one.node_values),
        })
    });
    let value = json!({
        "settings": Value::from_iter(settings),
        "risks": config.risks,
        "may_be_stale": config.may_be_stale,
        "dry_run": dry_run,
    });
    output::document(context.format, &value, || {
        let mut text = table! {
            for one in &config.settings,
            "NAME" => one.name,
            "VALUE" => or_none(&one.value),
            "SOURCE" => one.source,
            "NODES HAVE" => of_nodes(one),
        };
        text.extend(config.risks.iter().map(|risk| format!("{risk}\n")));
        text + if dry_run { "nothing was changed\n" } else { "" }
    })
}

fn or_none(value: &str) -> &str {
    if value.is_empty() { "none" } else { value }
}

fn of_nodes(setting: &v1::ClusterSetting) -> String {
    let mut by_value: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for (node, value) in BTreeMap::from_iter(&setting.node_values) {
        by_value.entry(or_none(value)).or_default().push(*node);
    }
    let parts = by_value
        .iter()
        .map(|(value, nodes)| format!("{value} ({})", output::joined(nodes, ",")));
    output::joined(parts, ", ")
}
