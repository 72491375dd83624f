//! `imprint leader`.

use super::args::PartitionArgs;
use super::context::Context;
use super::exit::{CliError, several};
use super::output;
use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

#[derive(Debug, Subcommand)]
pub enum LeaderCommand {
    /// Move the leadership of partitions to in-sync replicas
    #[command(
        after_help = "Automatic balance reverses transfers that make the leaders uneven; see `imprint leader balance`."
    )]
    Transfer(TransferArgs),
    /// Switch automatic leader balance for the whole cluster
    Balance {
        /// Whether leaders even out by themselves
        #[arg(ignore_case = true)]
        state: Switch,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    On,
    Off,
}

#[derive(Debug, Args)]
pub struct TransferArgs {
    /// Topic
    topic: String,
    #[command(flatten)]
    partitions: PartitionArgs,
    /// The new leader [default: the follower that leads the fewest partitions]
    #[arg(long, value_name = "NODE", value_parser = crate::cli::units::count::<1023>)]
    to: Option<u32>,
    /// Show the result without changing anything
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(context: &Context, command: LeaderCommand) -> Result<(), CliError> {
    match command {
        LeaderCommand::Transfer(args) => transfer(context, args).await,
        LeaderCommand::Balance { state } => {
            let on = state == Switch::On;
            context.admin().set_leader_balance(on).await?;
            output::document(context.format, &json!({ "leader_balance": on }), || {
                format!("leader balance is {}\n", if on { "on" } else { "off" })
            })
        }
    }
}

async fn transfer(context: &Context, args: TransferArgs) -> Result<(), CliError> {
    let (admin, topic) = (context.admin(), &args.topic);
    let mut partitions = args.partitions.numbers();
    let existing = admin.get_topic(topic).await?.partitions;
    if partitions.is_empty() {
        partitions.extend(existing.iter().map(|partition| partition.index));
    }
    let (mut values, mut text, mut failures) = (Vec::new(), String::new(), Vec::new());
    for partition in &partitions {
        let name = format!("partition {topic}/{partition}");
        let mut value = json!({ "topic": topic, "partition": partition, "dry_run": args.dry_run });
        match admin
            .transfer_leader(topic, *partition, args.to.map(u64::from), args.dry_run)
            .await
        {
            Ok(done) => {
                let (from, to) = (done.from_node, done.to_node);
                value["from_node"] = from.into();
                value["to_node"] = to.into();
                let verb = if args.dry_run { "would move" } else { "moved" };
                text.push_str(&match from == to {
                    true => format!("{name}: node {to} is already the leader\n"),
                    false => format!("{name}: leadership {verb} from node {from} to node {to}\n"),
                });
            }
            Err(error) => {
                value["error"] = error.to_string().into();
                failures.push((name, error.into()));
            }
        }
        values.push(value);
    }
    output::document(context.format, &Value::Array(values), || text)?;
    several(partitions.len(), failures, context.no_color)
}
