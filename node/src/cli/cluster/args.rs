//! Arguments of `imprint cluster`.

use clap::{Args, Subcommand};

/// `imprint cluster`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    pub command: ClusterCommand,
}

/// What to ask about the cluster.
#[derive(Debug, Clone, Subcommand)]
pub enum ClusterCommand {
    /// Show nodes, controller and readiness as the answering node sees them; works without a leader
    Status,
    /// Check nodes, disks, leaders and replicas once; exit status 4 if there is any problem
    Health,
    /// Wait until every node is up and every replica has caught up; exit status 4 on timeout
    WaitReady {
        /// Wait only until the node given by --server can serve writes, even if others are down; for health checks
        #[arg(long)]
        local: bool,
    },
    /// Show, await, cancel or throttle replica moves
    Moves(crate::cli::moves::MovesArgs),
    /// Make a stopped node a new cluster of one, after the majority is lost for good; may lose acknowledged messages
    Recover(crate::cli::recover::RecoverArgs),
    /// Move replicas to even out nodes and racks; `imprint cluster moves` throttles and cancels
    Rebalance(crate::cli::operations::rebalance::RebalanceArgs),
    /// Show the logical version, each node's supported versions, the features, and what blocks an upgrade
    Features {
        #[command(subcommand)]
        change: Option<FeatureChange>,
    },
}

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
