//! `imprint topic`.

mod compact;
pub(super) mod describe;
mod give_up;
mod options;
mod partitions;
mod trim;

use super::confirm::{can_ask, confirm};
use super::context::Context;
use super::exit::{CliError, several};
use super::output::{self, table};
use super::units;
use clap::{ArgGroup, Args, Subcommand};
use imprint_client::{ClientError, Code, NewTopic, v1};
use imprint_node_state::controller::redundancy;
use imprint_proto::limits::MAX_PARTITIONS_PER_TOPIC;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// What to do with topics.
#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create topics; they are usable when the command returns
    Create(CreateArgs),
    /// List topics
    List,
    /// Describe a topic: settings, partitions, leaders, replicas and offsets
    Describe {
        /// Name
        name: String,
    },
    /// Change settings of a topic; `imprint topic options` lists them
    #[command(group(ArgGroup::new("change").args(["set", "unset"]).required(true).multiple(true)))]
    Alter {
        /// Name
        name: String,
        /// Change a setting; may be repeated
        #[arg(long, value_name = "KEY=VALUE", value_parser = units::key_value)]
        set: Vec<(String, String)>,
        /// Reset a setting to its default; may be repeated
        #[arg(long, value_name = "KEY")]
        unset: Vec<String>,
    },
    /// Add partitions to a topic; keys then map to other partitions
    AddPartitions(partitions::AddPartitionsArgs),
    #[command(flatten)]
    Replicas(super::moves::ReplicaCommand),
    /// Permanently delete the oldest messages of a topic
    Trim(trim::TrimArgs),
    /// Compact a topic now, including its active segments
    Compact(compact::CompactArgs),
    /// Give up the messages of a history file that every replica has lost
    GiveUp(give_up::GiveUpArgs),
    /// List the topic settings with their ranges and defaults
    Options,
    /// Delete topics and their messages
    Delete(DeleteArgs),
    // These two are rpk's names for the top-level commands.
    #[command(hide = true)]
    Produce(Box<super::args::ProduceArgs>),
    #[command(hide = true)]
    Consume(Box<super::args::ConsumeArgs>),
}

/// `imprint topic create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Topic names: 1 to 249 letters, digits, dots, underscores or hyphens. With several, `-o json` writes an array
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Number of partitions
    #[arg(long, short = 'p', default_value_t = 1, value_name = "N", value_parser = units::count::<MAX_PARTITIONS_PER_TOPIC>)]
    partitions: u32,
    /// Replication factor; 0 means 3, or the number of nodes if fewer
    #[arg(long, short = 'r', default_value_t = 0, value_name = "N")]
    replication: u32,
    /// Topic setting, such as retention.ms=7d; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = units::key_value)]
    set: Vec<(String, String)>,
    /// Succeed if a topic already exists, leaving it unchanged
    #[arg(long)]
    if_not_exists: bool,
}

/// `imprint topic delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Topics
    #[arg(required = true)]
    names: Vec<String>,
    /// Skip the confirmation
    #[arg(long, short = 'y')]
    yes: bool,
    /// Succeed if a topic does not exist
    #[arg(long)]
    if_exists: bool,
}

/// Runs a topic command.
pub async fn run(context: &Context, command: TopicCommand) -> Result<(), CliError> {
    match command {
        TopicCommand::Create(args) => create(context, &args).await,
        TopicCommand::List => list(context).await,
        TopicCommand::Describe { name } => describe::run(context, &name).await,
        TopicCommand::Alter { name, set, unset } => alter(context, &name, set, unset).await,
        TopicCommand::AddPartitions(args) => partitions::run(context, args).await,
        TopicCommand::Replicas(command) => super::moves::run_topic(context, command).await,
        TopicCommand::Trim(args) => trim::run(context, args).await,
        TopicCommand::Compact(args) => compact::run(context, args).await,
        TopicCommand::GiveUp(args) => give_up::run(context, args).await,
        TopicCommand::Produce(_) | TopicCommand::Consume(_) => unreachable!("dispatched before"),
        TopicCommand::Options => options::run(context),
        TopicCommand::Delete(args) => delete(context, &args).await,
    }
}

async fn create(context: &Context, args: &CreateArgs) -> Result<(), CliError> {
    let (mut values, mut text, mut failures) = (Vec::new(), String::new(), Vec::new());
    for name in &args.names {
        match create_one(context, args, name).await {
            Ok((topic, created)) => {
                let mut value = topic_value(&topic);
                value["created"] = created.into();
                values.push(value);
                let outcome = match created {
                    true => format!("created topic {name}"),
                    false => format!("topic {name} already exists"),
                };
                let (partitions, replication) = (topic.partitions.len(), topic.replication);
                if let Some(warning) = redundancy::warning(name, replication) {
                    output::say(&format!("warning: {warning}"));
                }
                text.push_str(&format!(
                    "{outcome} with {partitions} partition(s), replication {replication}\n"
                ));
            }
            Err(error) if args.names.len() == 1 => return Err(error.into()),
            Err(error) => {
                values.push(json!({ "name": name, "created": false, "error": error.to_string() }));
                failures.push((format!("topic {name}"), error.into()));
            }
        }
    }
    let value = match values.len() {
        1 => values.remove(0),
        _ => Value::Array(values),
    };
    output::document(context.format, &value, || text)?;
    several(args.names.len(), failures, context.no_color)
}

/// The topic, and whether this call created it.
async fn create_one(
    context: &Context,
    args: &CreateArgs,
    name: &str,
) -> Result<(v1::Topic, bool), ClientError> {
    let new = NewTopic {
        name: name.to_owned(),
        partitions: args.partitions,
        replication: args.replication,
        settings: args.set.iter().cloned().collect(),
    };
    match context.admin().create_topic_with_warnings(new).await {
        Err(error) if args.if_not_exists && error.code() == Code::AlreadyExists => {
            Ok((context.admin().get_topic(name).await?, false))
        }
        created => {
            let v1::CreateTopicResponse { topic, warnings } = created?;
            warn(&warnings);
            Ok((topic.unwrap_or_default(), true))
        }
    }
}

pub(super) fn warn(warnings: &[String]) {
    for warning in warnings {
        output::say(&format!("warning: {warning}"));
    }
}

async fn list(context: &Context) -> Result<(), CliError> {
    let topics = context.admin().list_topics().await?;
    let value: Value = topics.iter().map(topic_value).collect();
    output::document(context.format, &value, || {
        table! {
            for topic in &topics,
            "NAME" => topic.name,
            "PARTITIONS" => topic.partitions.len(),
            "REPLICATION" => topic.replication,
        }
    })
}

async fn alter(
    context: &Context,
    name: &str,
    set: Vec<(String, String)>,
    unset: Vec<String>,
) -> Result<(), CliError> {
    let set = set.into_iter().collect();
    let reply = context
        .admin()
        .update_topic_with_warnings(name, set, unset)
        .await?;
    warn(&reply.warnings);
    let topic = reply.topic.unwrap_or_default();
    output::document(context.format, &topic_value(&topic), || {
        format!(
            "changed topic {}\n{}",
            topic.name,
            options::in_force(&topic).render()
        )
    })
}

async fn delete(context: &Context, args: &DeleteArgs) -> Result<(), CliError> {
    let question = format!(
        "Delete topic(s) {}, including all messages?",
        args.names.join(", ")
    );
    if args.yes || can_ask() {
        super::mirror::warn_before_deletion(context, &args.names).await;
    }
    confirm(&question, args.yes)?;
    let (mut values, mut text, mut failures) = (Vec::new(), String::new(), Vec::new());
    for name in &args.names {
        let result = context.admin().delete_topic(name).await;
        let mut value = json!({ "name": name, "deleted": result.is_ok(), "error": null });
        match result {
            Ok(()) => text.push_str(&format!("deleted topic {name}\n")),
            Err(error) if args.if_exists && error.code() == Code::NotFound => {}
            Err(error) => {
                value["error"] = error.to_string().into();
                failures.push((format!("topic {name}"), error.into()));
            }
        }
        values.push(value);
    }
    output::document(context.format, &Value::Array(values), || text)?;
    several(args.names.len(), failures, context.no_color)
}

pub(super) fn topic_value(topic: &v1::Topic) -> Value {
    let partitions = topic.partitions.iter().map(|partition| {
        json!({
            "partition": partition.index,
            "partition_id": partition.partition_id,
            "nodes": nodes_of(partition),
        })
    });
    json!({
        "name": topic.name,
        "topic_id": topic.topic_id,
        "replication": topic.replication,
        "settings": topic.settings.iter().collect::<BTreeMap<_, _>>(),
        "partitions": partitions.collect::<Value>(),
    })
}

fn nodes_of(partition: &v1::Partition) -> Vec<u64> {
    Vec::from_iter(partition.replicas.iter().map(|replica| replica.node_id))
}
