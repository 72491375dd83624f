//! `imprint cluster`.

mod config;
mod doubts;
pub(super) mod features;
pub(super) mod health;
pub(super) mod ready;
pub(super) mod replication;
mod tiering;

use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output::{self, table, yes_no};
use clap::Subcommand;
use imprint_client::v1;
use imprint_node_base::finding;
use serde_json::{Value, json};

/// What to ask about the cluster.
#[derive(Debug, Clone, Subcommand)]
pub enum ClusterCommand {
    /// Show nodes, controller and readiness as the answering node sees them; works without a leader
    #[command(alias = "info")]
    Status,
    /// Check nodes, disks, leaders and replicas once; exit status 4 if there is any problem
    Health {
        /// List a client's or a tenant's problems as warnings, so that only the cluster's own decide the exit status
        #[arg(long)]
        cluster_only: bool,
    },
    /// Wait until every node is up and every replica has caught up; exit status 4 on timeout
    WaitReady {
        /// Wait only until the node given by --server can serve writes, even if others are down; for health checks
        #[arg(long)]
        local: bool,
    },
    /// Show or change the settings that belong to the cluster
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Show, await, cancel or throttle replica moves
    Moves(crate::cli::moves::MovesArgs),
    /// Make a stopped node a new cluster of one, after the majority is lost for good; may lose acknowledged messages
    Recover(crate::cli::recover::RecoverArgs),
    /// Let partitions and the controller elect a leader without the nodes that their suspect replicas wait for; may lose acknowledged messages
    ElectWithout(doubts::ElectWithoutArgs),
    /// List or remove the quarantined files that may have the last copy of messages
    Quarantine(doubts::QuarantineArgs),
    /// Confirm the cluster's time after a long stop or a jump of the clocks; deletes all that has expired by then
    AcceptTime(super::confirm::Confirmation),
    /// Give all topics the replication factors that they had before `imprint cluster recover`
    RestoreReplication(crate::cli::moves::LongArgs),
    /// Move replicas to even out nodes and racks; `imprint cluster moves` throttles and cancels
    Rebalance(crate::cli::moves::RebalanceArgs),
    /// Show or set the bucket in which tiered topics keep their older segments
    Tiering(tiering::TieringArgs),
    /// Show the logical version, each node's supported versions, the features, and what blocks an upgrade
    Features {
        #[command(subcommand)]
        change: Option<features::FeatureChange>,
    },
}

/// Runs a cluster command.
pub async fn run(context: &Context, command: ClusterCommand) -> Result<(), CliError> {
    match command {
        ClusterCommand::Status => replication::show_status(context).await,
        ClusterCommand::WaitReady { local: true } => show(context, &ready::node(context).await?),
        ClusterCommand::WaitReady { local: false } => {
            show(context, &ready::cluster(context).await?)
        }
        ClusterCommand::Config(command) => config::run(context, command).await,
        ClusterCommand::Moves(args) => super::moves::run_cluster(context, args).await,
        ClusterCommand::Recover(args) => super::recover::run(context, args).await,
        ClusterCommand::ElectWithout(args) => doubts::elect_without(context, args).await,
        ClusterCommand::Quarantine(args) => doubts::quarantine(context, args).await,
        ClusterCommand::AcceptTime(args) => doubts::accept_time(context, args).await,
        ClusterCommand::RestoreReplication(long) => super::moves::restore(context, long).await,
        ClusterCommand::Rebalance(args) => super::moves::rebalance(context, args).await,
        ClusterCommand::Tiering(args) => tiering::run(context, args).await,
        ClusterCommand::Health { cluster_only } => health::run(context, cluster_only).await,
        ClusterCommand::Features { change } => features::run(context, change).await,
    }
}

fn show(context: &Context, status: &v1::GetStatusResponse) -> Result<(), CliError> {
    output::document(context.format, &status_value(status), || described(status))
}

fn described(status: &v1::GetStatusResponse) -> String {
    let cluster = match status.cluster_id.as_str() {
        "" => "not formed yet",
        id => id,
    };
    let leader = match status.controller_leader {
        0 => "none known".to_owned(),
        node => format!("node {node}"),
    };
    let ready = match status.ready {
        true => "yes".to_owned(),
        false if status.node_ready == Some(true) => format!(
            "degraded: {}; node {} still serves clients",
            status.not_ready_reason, status.answered_by
        ),
        false => format!("no: {}", status.not_ready_reason),
    };
    let internal = match status.internal_partitions {
        0 => String::new(),
        count => format!("internal partitions  {count}\n"),
    };
    let mut text = format!(
        "cluster              {cluster}\nanswered by          node {}\nready                {ready}\n\
         controller           {leader}\ntopics               {}\npartitions           {}\n\
         {internal}without leader here  {}\n\n",
        status.answered_by, status.topics, status.partitions, status.partitions_without_leader,
    );
    text += &table! {
        for node in &status.nodes,
        "NODE" => node.node_id,
        "ALIVE" => yes_no(node.alive),
        "VERSION" => node.version,
        "DISK" => disk_text(node.disk.as_ref()),
        "CLIENT ADDRESS" => node.client_address,
        "PEER ADDRESS" => node.peer_address,
    };
    if !status.problems.is_empty() {
        text.push_str("\nproblems\n");
    }
    for problem in &status.problems {
        text.push_str(&format!("  {problem}\n"));
    }
    text
}

/// A node's disk in a few words.
fn disk_text(disk: Option<&v1::DiskStatus>) -> String {
    match disk {
        Some(disk) if !disk.cause.is_empty() => format!("{}, {}", disk.state, disk.cause),
        Some(disk) if disk.total_bytes > 0 => {
            let slow = if disk.slow { ", slow" } else { "" };
            format!("{}{slow}, {} MiB free", disk.state, disk.free_bytes >> 20)
        }
        _ => "unknown".to_owned(),
    }
}

pub(super) fn status_value(status: &v1::GetStatusResponse) -> Value {
    let nodes: Value = status
        .nodes
        .iter()
        .map(|node| {
            json!({
                "node_id": node.node_id,
                "alive": node.alive,
                "version": node.version,
                "disk": node.disk.as_ref().map(|disk| json!({
                    "state": disk.state,
                    "free_bytes": disk.free_bytes,
                    "total_bytes": disk.total_bytes,
                    "soft_floor_bytes": disk.soft_floor_bytes,
                    "slow": disk.slow,
                    "cause": (!disk.cause.is_empty()).then_some(&disk.cause),
                })),
                "client_address": node.client_address,
                "peer_address": node.peer_address,
            })
        })
        .collect();
    json!({
        "cluster_id": (!status.cluster_id.is_empty()).then_some(&status.cluster_id),
        "answered_by": status.answered_by,
        "ready": status.ready,
        "node_ready": status.node_ready,
        "not_ready_reason": (!status.ready).then_some(&status.not_ready_reason),
        "controller_leader": (status.controller_leader != 0).then_some(status.controller_leader),
        "topics": status.topics,
        "partitions": status.partitions,
        "internal_partitions": status.internal_partitions,
        "partitions_without_leader": status.partitions_without_leader,
        "nodes": nodes,
        "problems": status.problems,
        "findings": finding::to_json(&finding::or_sentences(&status.findings, &status.problems, &[])),
    })
}
