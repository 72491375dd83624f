//! `imprint cluster features`.

use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output::{self, table, yes_no};
use clap::Subcommand;
use imprint_client::v1;
use serde_json::{Value, json};

/// What to change about a feature.
#[derive(Debug, Clone, Subcommand)]
pub enum FeatureChange {
    /// Enable a feature
    Enable {
        /// Feature name
        name: String,
    },
    /// Disable a feature
    Disable {
        /// Feature name
        name: String,
    },
}

/// Shows the versions and features, after a change if there is one.
pub(super) async fn run(context: &Context, change: Option<FeatureChange>) -> Result<(), CliError> {
    let admin = context.admin();
    let status = match change {
        None => admin.features().await?,
        Some(FeatureChange::Enable { name }) => admin.set_feature(&name, true).await?,
        Some(FeatureChange::Disable { name }) => admin.set_feature(&name, false).await?,
    };
    output::document(context.format, &value(&status), || described(&status))
}

fn described(status: &v1::FeaturesStatus) -> String {
    let mut text = format!("logical version  {}\n", status.active_version);
    if status.preparing_version > 0 {
        let preparing = status.preparing_version;
        text.push_str(&format!("preparing        {preparing}\n"));
    }
    for blocker in &status.blocked_by {
        text.push_str(&format!("blocked by       {blocker}\n"));
    }
    let if_known = |node: &v1::NodeVersions, text: String| match node.known {
        true => text,
        false => "unknown".to_owned(),
    };
    let nodes = table! {
        for node in &status.nodes,
        "NODE" => node.node_id,
        "ALIVE" => yes_no(node.alive),
        "SUPPORTS" => if_known(node, format!("{} to {}", node.earliest, node.latest)),
        "ON DISK" => if_known(node, node.noted.to_string()),
    };
    let features = table! {
        for feature in &status.features,
        "FEATURE" => feature.name,
        "SINCE" => feature.since_version,
        "STATE" => feature.state,
        "DESCRIPTION" => feature.about,
    };
    format!("{text}\n{nodes}\n{features}")
}

pub(in crate::cli) fn value(status: &v1::FeaturesStatus) -> Value {
    let known = |node: &v1::NodeVersions, version: u32| node.known.then_some(version);
    let nodes = status.nodes.iter().map(|node| {
        json!({
            "node_id": node.node_id,
            "alive": node.alive,
            "earliest": known(node, node.earliest),
            "latest": known(node, node.latest),
            "noted": known(node, node.noted),
        })
    });
    let features = status.features.iter().map(|feature| {
        json!({
            "name": feature.name,
            "since_version": feature.since_version,
            "state": feature.state,
            "about": feature.about,
            "switchable": feature.switchable,
        })
    });
    json!({
        "active_version": status.active_version,
        "preparing_version": (status.preparing_version > 0).then_some(status.preparing_version),
        "binary_latest": status.binary_latest,
        "nodes": nodes.collect::<Value>(),
        "features": features.collect::<Value>(),
        "blocked_by": status.blocked_by,
    })
}
