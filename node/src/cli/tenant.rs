//! `imprint tenant`.

use super::context::Context;
use super::exit::CliError;
use super::output::{self, or_dash, table};
use super::{topic, units};
use clap::{Args, Subcommand};
use imprint_client::v1::{self, Figure, TenantState};
use imprint_node_base::failure::{Reason, Subreason};
use imprint_node_base::support::figure;
use imprint_node_state::controller::settings::{Change, NONE, Settings};
use imprint_node_state::retention::format;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// How often `set` starts over when others change the tenant at the same time.
const MAX_ATTEMPTS: u32 = 10;

/// What to do with tenants.
#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// Create a tenant, or change the named parts of one; no topic is changed or deleted
    Set(SetArgs),
    /// List tenants, with their use and limits
    List,
    /// Describe a tenant: limits, settings and the size of each topic
    Describe {
        /// Prefix
        prefix: String,
    },
    /// Remove a tenant's limits and defaults; its topics stay
    Delete {
        /// Prefix
        prefix: String,
    },
}

/// `imprint tenant set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// The beginning of its topics' names, such as billing-
    prefix: String,
    /// The most that its topics may store, counting every replica and the bucket; `none` is no limit
    #[arg(long, value_name = "SIZE", value_parser = bytes_limit)]
    max_bytes: Option<Limit<u64>>,
    /// The most partitions of its topics together; `none` is no limit
    #[arg(long, value_name = "N", value_parser = partitions_limit)]
    max_partitions: Option<Limit<u32>>,
    /// The lowest replication factor of its topics; 0 allows any
    #[arg(long, value_name = "N")]
    min_replication: Option<u32>,
    /// A setting for new topics that do not name it, such as retention.ms=3d; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = units::key_value)]
    default: Vec<(String, String)>,
    /// The values that its topics may have, such as retention.ms=1h..7d or cleanup.policy=delete; may be repeated
    #[arg(long, value_name = "KEY=VALUES", value_parser = units::key_value)]
    allow: Vec<(String, String)>,
    /// Remove a default; may be repeated
    #[arg(long, value_name = "KEY")]
    unset_default: Vec<String>,
    /// Allow any value of a setting again; may be repeated
    #[arg(long, value_name = "KEY")]
    allow_any: Vec<String>,
    /// Show the result without changing anything
    #[arg(long)]
    dry_run: bool,
}

/// `None` is no limit.
#[derive(Debug, Clone, Copy)]
struct Limit<T>(Option<T>);

fn bytes_limit(text: &str) -> Result<Limit<u64>, String> {
    match text.eq_ignore_ascii_case(NONE) {
        true => Ok(Limit(None)),
        false => Ok(Limit(Some(units::bytes(text)?))),
    }
}

fn partitions_limit(text: &str) -> Result<Limit<u32>, String> {
    match text.eq_ignore_ascii_case(NONE) {
        true => Ok(Limit(None)),
        false => Ok(Limit(Some(units::count::<{ u32::MAX }>(text)?))),
    }
}

/// Runs a tenant command.
pub async fn run(context: &Context, command: TenantCommand) -> Result<(), CliError> {
    match command {
        TenantCommand::Set(args) => set(context, args).await,
        TenantCommand::List => list(context).await,
        TenantCommand::Describe { prefix } => describe(context, &prefix).await,
        TenantCommand::Delete { prefix } => {
            context.client.tenants().delete(&prefix).await?;
            let value = json!({ "prefix": prefix, "deleted": true });
            output::document(context.format, &value, || {
                format!("deleted tenant {prefix}; its topics stay\n")
            })
        }
    }
}

async fn set(context: &Context, args: SetArgs) -> Result<(), CliError> {
    let (dry_run, mut attempts) = (args.dry_run, 1);
    let response = loop {
        let request = edit_stored(context, &args).await?;
        match context.client.tenants().set(request).await {
            Err(error)
                if error.reason() == Some(Reason::Stale.name()) && attempts < MAX_ATTEMPTS =>
            {
                attempts += 1
            }
            result => break result?,
        }
    };
    topic::warn(&response.warnings);
    let tenant = response.tenant.unwrap_or_default();
    let mut value = definition_value(&tenant);
    value["warnings"] = response.warnings.into();
    value["dry_run"] = dry_run.into();
    output::document(context.format, &value, || {
        let verb = if dry_run { "would set" } else { "set" };
        let definition = definition_text(&tenant);
        format!("{verb} tenant {}\n{definition}", tenant.prefix)
    })
}

/// The request that changes the named parts of the tenant as it is now.
async fn edit_stored(context: &Context, args: &SetArgs) -> Result<v1::SetTenantRequest, CliError> {
    let stored = match context.client.tenants().describe(&args.prefix).await {
        Err(error) if error.reason() == Some(Subreason::TenantNotFound.name()) => {
            v1::TenantUsage::default()
        }
        found => found?,
    };
    let before = definition_of(&stored);
    let tenant = v1::Tenant {
        prefix: args.prefix.clone(),
        max_bytes: args.max_bytes.map_or(before.max_bytes, |it| it.0),
        max_partitions: args.max_partitions.map_or(before.max_partitions, |it| it.0),
        min_replication: args.min_replication.unwrap_or(before.min_replication),
        default_settings: edited(before.default_settings, &args.default, &args.unset_default)?,
        allowed_settings: edited(before.allowed_settings, &args.allow, &args.allow_any)?,
    };
    Ok(v1::SetTenantRequest {
        tenant: Some(tenant),
        dry_run: args.dry_run,
        expected_revision: Some(stored.revision),
    })
}

/// Sets and removes entries, by a setting's own name or Kafka's.
fn edited(
    mut entries: HashMap<String, String>,
    set: &[(String, String)],
    unset: &[String],
) -> Result<HashMap<String, String>, CliError> {
    let mut named = BTreeSet::new();
    let removals = unset.iter().map(|name| (name.clone(), None));
    let additions = set.iter().cloned().map(|(name, value)| (name, Some(value)));
    for (name, value) in removals.chain(additions) {
        let change = Change::check(&Settings::new(), &[name]);
        let change = change.map_err(|refusal| CliError::Usage(refusal.problem))?;
        let name = change.unset.concat();
        if !named.insert(name.clone()) {
            return Err(CliError::Usage(format!("{name} is named twice")));
        }
        match value {
            Some(value) => entries.insert(name, value),
            None => entries.remove(&name),
        };
    }
    Ok(entries)
}

async fn list(context: &Context) -> Result<(), CliError> {
    let response = context.client.tenants().list().await?;
    if response.some_hidden {
        output::say("warning: your rights hide further tenants");
    }
    let value = json!({
        "tenants": Value::from_iter(response.tenants.iter().map(usage_value)),
        "some_hidden": response.some_hidden,
    });
    output::document(context.format, &value, || {
        let rows = response.tenants.iter().map(|one| (one, definition_of(one)));
        table! {
            for (usage, tenant) in rows,
            "PREFIX" => tenant.prefix,
            "STATE" => state_name(usage.state()),
            "SIZE" => size(usage.bytes),
            "MAX SIZE" => or_dash(tenant.max_bytes.map(format::size)),
            "PARTITIONS" => usage.partitions,
            "MAX PARTITIONS" => or_dash(tenant.max_partitions),
            "TOPICS" => usage.topics,
        }
    })
}

async fn describe(context: &Context, prefix: &str) -> Result<(), CliError> {
    let usage = context.client.tenants().describe(prefix).await?;
    let topics = &usage.topic_usage;
    let topic_values = topics.iter().map(|topic| {
        json!({
            "name": topic.name,
            "partitions": topic.partitions,
            "replication": topic.replication,
            "bytes": figure::to_json(topic.bytes.unwrap_or_default()),
            "violations": topic.violations,
        })
    });
    let mut value = usage_value(&usage);
    value["topic_usage"] = Value::from_iter(topic_values);
    output::document(context.format, &value, || {
        let mut text = format!(
            "tenant           {prefix}\nstate            {}\nsize             {}\npartitions       {}\n{}\n",
            state_name(usage.state()),
            size(usage.bytes),
            usage.partitions,
            definition_text(&definition_of(&usage))
        );
        text += &table! {
            for topic in topics,
            "TOPIC" => topic.name,
            "PARTITIONS" => topic.partitions,
            "REPLICATION" => topic.replication,
            "SIZE" => size(topic.bytes),
        };
        if let hidden @ 1.. = usage.topics.saturating_sub(topics.len() as u64) {
            text += &format!("{hidden} more topic(s) are hidden by rights\n");
        }
        let violations = topics.iter().flat_map(|topic| &topic.violations);
        text.extend(violations.map(|violation| format!("warning: {violation}\n")));
        text
    })
}

fn definition_of(usage: &v1::TenantUsage) -> v1::Tenant {
    usage.tenant.clone().unwrap_or_default()
}

fn definition_value(tenant: &v1::Tenant) -> Value {
    json!({
        "prefix": tenant.prefix,
        "max_bytes": tenant.max_bytes,
        "max_partitions": tenant.max_partitions,
        "min_replication": tenant.min_replication,
        "default_settings": BTreeMap::from_iter(&tenant.default_settings),
        "allowed_settings": BTreeMap::from_iter(&tenant.allowed_settings),
    })
}

fn usage_value(usage: &v1::TenantUsage) -> Value {
    let mut value = definition_value(&definition_of(usage));
    value["state"] = state_name(usage.state()).into();
    value["bytes"] = figure::to_json(usage.bytes.unwrap_or_default());
    value["partitions"] = usage.partitions.into();
    value["topics"] = usage.topics.into();
    value
}

fn definition_text(tenant: &v1::Tenant) -> String {
    let mut text = format!(
        "max size         {}\nmax partitions   {}\nmin replication  {}\n",
        or_dash(tenant.max_bytes.map(format::size)),
        or_dash(tenant.max_partitions),
        or_dash(Some(tenant.min_replication).filter(|least| *least > 0))
    );
    for (label, entries) in [
        ("default", &tenant.default_settings),
        ("allowed", &tenant.allowed_settings),
    ] {
        let sorted = BTreeMap::from_iter(entries).into_iter();
        text.extend(sorted.map(|(name, value)| format!("{label:<17}{name}={value}\n")));
    }
    text
}

fn state_name(state: TenantState) -> &'static str {
    match state {
        TenantState::Unspecified => "unknown",
        TenantState::Ok => "ok",
        TenantState::NearlyFull => "nearly-full",
        TenantState::Full => "full",
    }
}

fn size(bytes: Option<Figure>) -> String {
    let bytes = bytes.unwrap_or_default();
    match (bytes.value, bytes.if_exact()) {
        (_, Some(exact)) => format::size(exact),
        (Some(least), None) => format!("at least {}", format::size(least)),
        (None, None) => bytes.to_string(),
    }
}
