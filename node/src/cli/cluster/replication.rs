//! `imprint cluster status`: the answering node's view, and the state of replication on all nodes.

use super::{described, health::line, status_value};
use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output::{self, table, yes_no};
use imprint_client::v1;
use imprint_node_base::finding;
use imprint_node_core::views::health::SURVEY_TIMEOUT;
use serde_json::{Value, json};

pub(super) async fn show_status(context: &Context) -> Result<(), CliError> {
    let admin = context.admin();
    let status = admin.status().await?;
    let replication = if status.nodes.is_empty() {
        Err("no node is registered".to_owned())
    } else {
        match tokio::time::timeout(SURVEY_TIMEOUT, admin.replication_status()).await {
            Ok(reply) => reply.map_err(|error| error.to_string()),
            Err(_) => Err("not all nodes answered in time".to_owned()),
        }
    };
    let mut document = status_value(&status);
    document["replication"] = replication.as_ref().map_or(Value::Null, value);
    output::document(context.format, &document, || match &replication {
        Ok(replication) => format!("{}\n{}", described(&status), text(&status, replication)),
        Err(why) => format!(
            "{}\nreplication          unknown: {why}\n",
            described(&status)
        ),
    })
}

pub(in crate::cli) fn value(status: &v1::ReplicationStatus) -> Value {
    let nodes = status.nodes.iter().map(|node| {
        json!({
            "node_id": node.node_id,
            "rack": (!node.rack.is_empty()).then_some(&node.rack),
            "drained": node.drained,
            "replicas": node.replicas,
            "leaders": node.leaders,
        })
    });
    json!({
        "leaderless_partitions": status.leaderless_partitions,
        "under_replicated_partitions": status.under_replicated_partitions,
        "moves": status.moves,
        "leader_balance": status.leader_balance,
        "nodes": Value::from_iter(nodes),
        "warnings": status.warnings,
        "findings": finding::to_json(&findings_of(status)),
    })
}

fn findings_of(status: &v1::ReplicationStatus) -> Vec<v1::Finding> {
    finding::or_sentences(&status.findings, &status.problems, &status.warnings)
}

fn text(cluster: &v1::GetStatusResponse, status: &v1::ReplicationStatus) -> String {
    let all = cluster.partitions + cluster.internal_partitions;
    let leaderless = match status.leaderless_partitions {
        0 => "0".to_owned(),
        // An older server does not count the internal partitions.
        count if count > all => format!("{count} including internal partitions"),
        count => format!("{count} of {all}"),
    };
    let nodes = table! {
        for node in &status.nodes,
        "NODE" => node.node_id,
        "REPLICAS" => node.replicas,
        "LEADERS" => node.leaders,
        "DRAINED" => yes_no(node.drained),
        "RACK" => node.rack,
    };
    let mut findings = findings_of(status);
    findings.retain(|one| !cluster.problems.contains(&finding::sentence(one)));
    format!(
        "leaderless           {leaderless}\nunder-replicated     {}\nmoving               {}\nleader balance       {}\n\n{nodes}{}",
        status.under_replicated_partitions,
        status.moves,
        if status.leader_balance { "on" } else { "off" },
        String::from_iter(findings.iter().map(line)),
    )
}
