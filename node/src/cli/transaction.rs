//! `imprint transaction`.

use super::confirm::Confirmation;
use super::context::Context;
use super::exit::CliError;
use super::output::{self, or_dash, table};
use super::time::format_micros;
use clap::Subcommand;
use imprint_client::v1::{TransactionDescription, TransactionState};
use serde_json::{Value, json};

/// What to do with transactions.
#[derive(Debug, Subcommand)]
pub enum TransactionCommand {
    /// List transactional IDs, each with its latest transaction
    List {
        /// Only transactions that are open or await their markers
        #[arg(long)]
        open: bool,
    },
    /// Show the latest transaction of a transactional ID, with its partitions
    Describe {
        /// Transactional ID
        id: String,
    },
    /// Abort an open transaction, so that committed readers can continue
    Abort {
        /// Transactional ID
        id: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

pub async fn run(context: &Context, command: TransactionCommand) -> Result<(), CliError> {
    match command {
        TransactionCommand::List { open } => {
            let mut all = context.client.transactions().list().await?;
            all.retain(|one| !open || one.opened_at_us.is_some());
            output::document(context.format, &all.iter().map(value).collect(), || {
                table(&all)
            })
        }
        TransactionCommand::Describe { id } => describe(context, &id).await,
        TransactionCommand::Abort { id, confirmation } if confirmation.dry_run => {
            describe(context, &id).await
        }
        TransactionCommand::Abort { id, confirmation } => {
            abort(context, &id, confirmation.yes).await
        }
    }
}

async fn describe(context: &Context, id: &str) -> Result<(), CliError> {
    let one = context.client.transactions().describe(id).await?;
    let mut value = value(&one);
    value["partitions"] = one
        .partitions
        .iter()
        .map(|p| json!({ "topic": p.topic, "partition": p.partition }))
        .collect();
    output::document(context.format, &value, || {
        let head = table(std::slice::from_ref(&one));
        if one.partitions.is_empty() {
            return head;
        }
        let partitions = table! {
            for partition in &one.partitions,
            "TOPIC" => partition.topic,
            "PARTITION" => partition.partition,
        };
        format!("{head}\n{partitions}")
    })
}

async fn abort(context: &Context, id: &str, yes: bool) -> Result<(), CliError> {
    let transactions = context.client.transactions();
    let latest = transactions.describe(id).await?;
    let number = latest.number;
    if latest.state() == TransactionState::Open {
        context.confirm(&format!("Abort transaction {number} of {id:?}?"), yes)?;
    }
    transactions.abort(id, number).await?;
    let value = json!({ "transactional_id": id, "number": number, "aborted": true });
    output::document(context.format, &value, || {
        format!("aborted transaction {number} of {id:?}\n")
    })
}

fn state(one: &TransactionDescription) -> String {
    one.state()
        .as_str_name()
        .trim_start_matches("TRANSACTION_STATE_")
        .to_ascii_lowercase()
}

fn value(one: &TransactionDescription) -> Value {
    json!({
        "transactional_id": one.transactional_id,
        "state": state(one),
        "number": one.number,
        "producer_id": one.producer_id,
        "epoch": one.epoch,
        "timeout_ms": one.timeout_ms,
        "opened_at_us": one.opened_at_us,
        "coordinator": one.coordinator_node,
    })
}

fn table(all: &[TransactionDescription]) -> String {
    table! {
        for one in all,
        "ID" => one.transactional_id,
        "STATE" => state(one),
        "NUMBER" => one.number,
        "PRODUCER" => one.producer_id,
        "EPOCH" => one.epoch,
        "COORDINATOR" => one.coordinator_node,
        "TIMEOUT" => format!("{:?}", std::time::Duration::from_millis(one.timeout_ms.into())),
        "OPENED" => or_dash(one.opened_at_us.map(format_micros)),
    }
}
