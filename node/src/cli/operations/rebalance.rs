//! `imprint cluster rebalance`.

use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::moves::{self, LongArgs};
use crate::cli::output;
use clap::Args;

#[derive(Debug, Clone, Args)]
pub struct RebalanceArgs {
    /// The same as --dry-run
    #[arg(long, conflicts_with = "wait")]
    plan: bool,
    #[command(flatten)]
    long: LongArgs,
}

pub async fn run(context: &Context, args: RebalanceArgs) -> Result<(), CliError> {
    let (admin, mut long) = (context.admin(), args.long);
    long.dry_run |= args.plan;
    let plan = admin.plan_rebalance().await?;
    for line in &plan.skipped {
        output::say(&format!("skipped: {line}"));
    }
    let status = admin.apply_rebalance(plan, long.dry_run).await?;
    moves::finish(context, status, long).await
}
