//! `imprint topic`.

mod apply;
mod compact;
pub(super) mod describe;
mod erase;
mod give_up;
mod options;
mod partitions;
mod trim;

use super::confirm::{Confirmation, Ignored};
use super::context::Context;
use super::exit::{CliError, several};
use super::output::{self, table};
use super::{plan, units};
use clap::{ArgGroup, Args, Subcommand};
use futures_util::future::join_all;
use imprint_client::v1::change::Kind;
use imprint_client::{ClientError, Code, NewTopic, v1};
use imprint_node_base::failure::Reason;
use imprint_node_state::controller::redundancy;
use imprint_node_state::controller::settings::{self, MAX_NARROW_PARTITIONS, ROWS, TRANSACTIONS};
use imprint_node_state::retention::format;
use imprint_proto::limits::MAX_PARTITIONS_PER_TOPIC;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Topics that are created or deleted together. Each waits for the controller, and a new one also for its leaders.
const TOPICS_AT_A_TIME: usize = 16;

/// Whether the step creates a topic, and may do so beside others. A node checks its open-file limit for one wide topic at a time.
pub(super) fn creates_narrow_topic(step: &v1::FileStep) -> bool {
    matches!(&step.kind, Some(v1::file_step::Kind::CreateTopic(new)) if new.partitions <= MAX_NARROW_PARTITIONS)
}

/// Splits a list into what is applied together: new topics that follow each other. Anything else is applied alone.
pub(super) fn rounds<T>(all: &mut [T], is_new: impl Fn(&T) -> bool) -> Vec<&mut [T]> {
    let runs = all.chunk_by_mut(|one, next| is_new(one) && is_new(next));
    Vec::from_iter(runs.flat_map(|run| run.chunks_mut(TOPICS_AT_A_TIME)))
}

/// What to do with topics.
#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create topics; they are usable when the command returns
    Create(CreateArgs),
    /// List topics, with the size on disk of one replica
    List,
    /// Describe a topic: settings, partitions, leaders, replicas and offsets
    Describe {
        /// Name
        name: String,
    },
    /// Change settings of a topic; `imprint topic options` lists them
    Alter(AlterArgs),
    /// Create, grow and configure the topics of a file; fails for what it leaves undone, such as a change of the replicas
    Apply(apply::ApplyArgs),
    /// Add partitions to a topic; keys then map to other partitions
    AddPartitions(partitions::AddPartitionsArgs),
    #[command(flatten)]
    Replicas(super::moves::ReplicaCommand),
    /// Permanently delete the oldest messages of a topic
    Trim(trim::TrimArgs),
    /// Compact a topic now, including its active segments
    Compact(compact::CompactArgs),
    /// Permanently remove a key's messages from topics, on every node and in the bucket
    Erase(erase::EraseArgs),
    /// List a topic's erasures, and what they wait for
    Erasures(erase::ErasuresArgs),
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
    /// Replication factor; 0 means 3, or the number of nodes until there are three
    #[arg(long, short = 'r', default_value_t = 0, value_name = "N")]
    replication: u32,
    /// Topic setting, such as retention.ms=7d; may be repeated. `transactions` is true unless it is given
    #[arg(long, value_name = "KEY=VALUE", value_parser = units::key_value)]
    set: Vec<(String, String)>,
    /// Succeed if a topic already exists, leaving it unchanged; warns of settings that it lacks
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    ignored: Ignored,
}

/// `imprint topic alter`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").args(["set", "unset"]).required(true).multiple(true)))]
pub struct AlterArgs {
    /// Name
    name: String,
    /// Change a setting; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = units::key_value)]
    set: Vec<(String, String)>,
    /// Reset a setting to its default; may be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Show the settings and what they would delete, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation of a change that deletes stored messages
    #[arg(long, short = 'y')]
    yes: bool,
    /// Also change the partitioner where that breaks compaction or a queue's key order, or compact keys that have moved
    #[arg(long)]
    move_keys: bool,
    #[command(flatten)]
    ignored: Ignored,
}

/// `imprint topic delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Topics
    #[arg(required = true)]
    names: Vec<String>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    ignored: Ignored,
    /// Succeed if a topic does not exist
    #[arg(long)]
    if_exists: bool,
}

/// Runs a topic command.
pub async fn run(context: &Context, command: TopicCommand) -> Result<(), CliError> {
    match command {
        TopicCommand::Create(args) => create(&args.ignored.apply_to(context), &args).await,
        TopicCommand::List => list(context).await,
        TopicCommand::Describe { name } => describe::run(context, &name).await,
        TopicCommand::Alter(args) => alter(&args.ignored.apply_to(context), args).await,
        TopicCommand::Apply(args) => apply::run(context, args).await,
        TopicCommand::AddPartitions(args) => partitions::run(context, args).await,
        TopicCommand::Replicas(command) => super::moves::run_topic(context, command).await,
        TopicCommand::Trim(args) => trim::run(context, args).await,
        TopicCommand::Compact(args) => compact::run(context, args).await,
        TopicCommand::Erase(args) => erase::erase(context, args).await,
        TopicCommand::Erasures(args) => erase::list(context, args).await,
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
    let admin = context.admin();
    match create_with_transactions(new, |new| admin.create_topic_with_warnings(new)).await {
        Err(error) if args.if_not_exists && error.code() == Code::AlreadyExists => {
            let topic = context.admin().get_topic(name).await?;
            warn(ignored_settings(&topic, &args.set).as_slice());
            Ok((topic, false))
        }
        created => {
            let v1::CreateTopicResponse { topic, warnings } = created?;
            warn(&warnings);
            Ok((topic.unwrap_or_default(), true))
        }
    }
}

/// A warning that names the given settings which an existing topic lacks.
fn ignored_settings(topic: &v1::Topic, given: &[(String, String)]) -> Option<String> {
    let given = given.iter().cloned().collect();
    // A later release may accept a setting that this one does not know.
    let mut ignored = settings::canonical("set", &given).unwrap_or(given);
    ignored.retain(|name, value| setting_of(topic, name) != Some(value.as_str()));
    let shown = ignored
        .iter()
        .map(|(name, value)| format!("{name}={}", settings::show(name, value)));
    (!ignored.is_empty()).then(|| {
        format!(
            "topic {} already exists, so it did not get {}; see `imprint topic alter`",
            topic.name,
            output::joined(shown, " ")
        )
    })
}

/// The canonical value of a topic's setting, or its default.
fn setting_of<'a>(topic: &'a v1::Topic, name: &str) -> Option<&'a str> {
    let default = || Some(ROWS.iter().find(|row| row.name == name)?.default);
    topic
        .settings
        .get(name)
        .map(String::as_str)
        .or_else(default)
}

/// Adds `transactions=true`, unless the user has chosen or the cluster is too old for it.
async fn create_with_transactions<F>(
    new: NewTopic,
    create: impl Fn(NewTopic) -> F,
) -> Result<v1::CreateTopicResponse, ClientError>
where
    F: Future<Output = Result<v1::CreateTopicResponse, ClientError>>,
{
    if !new.settings.contains_key(TRANSACTIONS.name) {
        let mut with = new.clone();
        with.settings
            .insert(TRANSACTIONS.name.to_owned(), true.to_string());
        match create(with).await {
            Err(error) if may_lack_transactions(&error) => {}
            created => return created,
        }
    }
    create(new).await
}

/// The cluster's logical version is too low for some setting, or the server does not know this one.
fn may_lack_transactions(error: &ClientError) -> bool {
    let field = format!("settings.{}", TRANSACTIONS.name);
    error.reason() == Some(Reason::FeatureInactive.name())
        || error.violations().iter().any(|one| one.field == field)
}

pub(super) fn warn(warnings: &[String]) {
    for warning in warnings {
        output::say(&format!("warning: {warning}"));
    }
}

async fn list(context: &Context) -> Result<(), CliError> {
    let topics = context.admin().list_topics_with_sizes().await?;
    let with_size = |topic: &v1::Topic| {
        let mut value = topic_value(topic);
        value["bytes"] = topic.bytes.into();
        value
    };
    let value: Value = topics.iter().map(with_size).collect();
    output::document(context.format, &value, || {
        table! {
            for topic in &topics,
            "NAME" => topic.name,
            "PARTITIONS" => topic.partitions.len(),
            "REPLICATION" => topic.replication,
            "SIZE" => topic.bytes.map_or("unknown".to_owned(), format::size),
        }
    })
}

async fn alter(context: &Context, args: AlterArgs) -> Result<(), CliError> {
    let (admin, set) = (context.admin(), args.set.into_iter().collect());
    let reply = match args.dry_run {
        true => admin
            .preview_topic_update(&args.name, set, args.unset)
            .await
            .map_err(|error| match error.code() {
                Code::Unimplemented => CliError::Unusable(format!(
                    "{} is too old for --dry-run; nothing was changed",
                    error.server()
                )),
                _ => error.into(),
            })?,
        false => {
            let request = v1::UpdateTopicRequest {
                name: args.name,
                set,
                unset: args.unset,
                accept_deletion: args.yes,
                move_keys: args.move_keys,
            };
            update(context, request).await?
        }
    };
    warn(&reply.warnings);
    let topic = reply.topic.unwrap_or_default();
    let mut value = topic_value(&topic);
    value["dry_run"] = args.dry_run.into();
    value["deletes"] = reply.deletes.into();
    output::document(context.format, &value, || {
        let verb = if args.dry_run {
            "would change"
        } else {
            "changed"
        };
        format!(
            "{verb} topic {}\n{}",
            topic.name,
            options::in_force(&topic).render()
        )
    })
}

/// Changes settings, and asks first if the cluster says that this deletes stored messages.
async fn update(
    context: &Context,
    request: v1::UpdateTopicRequest,
) -> Result<v1::UpdateTopicResponse, CliError> {
    let (admin, name) = (context.admin(), request.name.clone());
    if !request.accept_deletion {
        let (set, unset) = (request.set.clone(), request.unset.clone());
        match admin.preview_topic_update(&name, set, unset).await {
            Ok(preview) if deletes_stored(&preview) => {
                let done = plan::ask(context, Kind::UpdateTopic(request)).await?;
                return Ok(done.topic_update.unwrap_or_default());
            }
            Err(error) if error.is_transient() => return Err(error.into()),
            // The change meets the same refusal, and the audit log records it.
            _ => {}
        }
    }
    Ok(admin.update_topic_with(request).await?)
}

/// A server up to 0.1.8 refuses no such change, and only warns of it.
fn deletes_stored(preview: &v1::UpdateTopicResponse) -> bool {
    let has_warned = !preview.deletes.is_empty() && !preview.warnings.is_empty();
    preview.deletes_stored.unwrap_or(has_warned)
}

async fn delete(context: &Context, args: &DeleteArgs) -> Result<(), CliError> {
    let (context, Confirmation { dry_run, yes }) =
        (&args.ignored.apply_to(context), args.confirmation);
    let deletion = |name: &String| Kind::DeleteTopic(v1::DeleteTopicRequest { name: name.clone() });
    if !yes && !dry_run {
        let names = args.names.join(", ");
        context.need_terminal(&format!("Delete topic(s) {names}, including all messages?"))?;
    }
    super::mirror::warn_before_deletion(context, &args.names).await;
    if dry_run {
        let changes = args.names.iter().map(|name| (name.clone(), deletion(name)));
        return plan::dry_run(context, changes.collect(), args.if_exists).await;
    }
    let mut results = Vec::new();
    if yes {
        let admin = context.admin();
        for some in args.names.chunks(TOPICS_AT_A_TIME) {
            let mut deletions = Vec::new();
            for name in some {
                deletions.push(admin.delete_topic(name));
            }
            results.extend(join_all(deletions).await);
        }
    } else {
        results = plan::delete_each(context, args.names.iter().map(deletion).collect()).await?;
    }
    let (mut values, mut text, mut failures) = (Vec::new(), String::new(), Vec::new());
    for (name, result) in args.names.iter().zip(results) {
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
