//! `imprint group`.

mod accept_loss;
mod describe;
mod queue;
mod seek;

use super::confirm::{Confirmation, Ignored};
use super::context::Context;
use super::exit::{CliError, several};
use super::output::{self, table};
use super::plan;
use clap::Subcommand;
use imprint_client::v1::{self, change::Kind};

use serde_json::{Value, json};

/// What to do with consumer groups and work queues.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List consumer groups and queues
    List,
    /// Show a consumer group's members, assignments, committed offsets and lag, or a queue's workers, backlog, messages in
    /// flight and redeliveries
    Describe {
        /// Name
        group: String,
    },
    /// Reset a consumer group's offsets, creating the group if needed; fails for partitions assigned to a member
    Seek(seek::SeekArgs),
    /// Change a queue's settings, and show them
    Configure(queue::ConfigureArgs),
    /// Make a queue's messages that wait for a retry due now, and deliver its kept ones again; workers may be running
    Retry(queue::RetryArgs),
    /// Let a consumer group or a queue go on without the messages that retention or a trim removed before it had finished them
    AcceptLoss(queue::RetryArgs),
    /// Restart a queue's delivery at a position, creating the queue if needed; fails while it has workers
    Reset(seek::SeekArgs),
    /// Delete consumer groups or queues, with their committed offsets or delivery state; fails while they have members
    Delete {
        /// Names
        #[arg(required = true)]
        groups: Vec<String>,
        #[command(flatten)]
        confirmation: Confirmation,
        #[command(flatten)]
        ignored: Ignored,
    },
}

/// Runs a group command.
pub async fn run(context: &Context, command: GroupCommand) -> Result<(), CliError> {
    match command {
        GroupCommand::List => list(context).await,
        GroupCommand::Describe { group } => describe::run(context, &group).await,
        GroupCommand::Seek(args) => seek::run(context, args, seek::Kind::ConsumerGroup).await,
        GroupCommand::Configure(args) => queue::configure(context, args).await,
        GroupCommand::Retry(args) => queue::retry(context, args).await,
        GroupCommand::AcceptLoss(args) => accept_loss::run(context, args).await,
        GroupCommand::Reset(args) => seek::run(context, args, seek::Kind::Queue).await,
        GroupCommand::Delete {
            groups,
            confirmation,
            ignored,
        } => delete(&ignored.apply_to(context), &groups, confirmation).await,
    }
}

async fn list(context: &Context) -> Result<(), CliError> {
    let groups = context.client.groups().list().await?;
    let value = groups.iter().map(|group| {
        json!({
            "group": group.group,
            "members": group.members,
            "partitions": group.partitions,
            "generation": group.generation,
            "queue": group.queue,
        })
    });
    output::document(context.format, &value.collect(), || {
        table! {
            for group in &groups,
            "GROUP" => group.group,
            "MEMBERS" => group.members,
            "PARTITIONS" => group.partitions,
            "GENERATION" => group.generation,
            "TYPE" => if group.queue { "queue" } else { "consumer" },
        }
    })
}

async fn delete(
    context: &Context,
    groups: &[String],
    Confirmation { dry_run, yes }: Confirmation,
) -> Result<(), CliError> {
    let deletion = |group: &String| {
        Kind::DeleteGroup(v1::DeleteGroupRequest {
            group: group.clone(),
        })
    };
    if dry_run {
        let changes = groups.iter().map(|group| (group.clone(), deletion(group)));
        return plan::dry_run(context, changes.collect(), false).await;
    }
    let mut outcomes = Vec::new();
    if yes {
        for group in groups {
            let deleted = context.client.groups().delete_with_findings(group).await;
            for one in deleted.iter().flatten() {
                output::say(&format!("warning: {}", one.text));
            }
            outcomes.push(deleted.map(drop));
        }
    } else {
        let names = groups.join(", ");
        context.need_terminal(&format!(
            "Delete group(s) {names}, including committed offsets or delivery state?"
        ))?;
        outcomes = plan::delete_each(context, groups.iter().map(deletion).collect()).await?;
    }
    let (mut results, mut failures) = (Vec::new(), Vec::new());
    for (group, outcome) in groups.iter().zip(outcomes) {
        let error = outcome.err();
        let message = error.as_ref().map(ToString::to_string);
        results.push(json!({ "group": group, "deleted": error.is_none(), "error": message }));
        failures.extend(error.map(|error| (format!("group {group}"), CliError::from(error))));
    }
    let deleted = results.iter().filter(|one| one["deleted"] == true);
    let deleted: Vec<String> = deleted
        .filter_map(|one| one["group"].as_str())
        .map(|group| format!("deleted group {group}\n"))
        .collect();
    output::document(context.format, &Value::Array(results), || deleted.concat())?;
    several(groups.len(), failures, context.no_color)
}
