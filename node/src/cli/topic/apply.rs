//! `imprint topic apply`: makes topics match a file, as far as that moves no replica. Deleting records or moving keys needs consent.

use super::config_value;
use crate::cli::confirm::can_ask;
use crate::cli::context::Context;
use crate::cli::exit::{CliError, ExitStatus, file_error, several};
use crate::cli::output;
use clap::Args;
use imprint_client::{Code, NewTopic, v1};
use imprint_node_base::support::suggest::suggest;
use imprint_node_base::support::{btree, text_file};
use imprint_node_state::controller::configs::{self, Definition};
use imprint_node_state::controller::protection::is_protected;
use imprint_node_state::controller::redundancy;
use imprint_node_state::controller::settings::{
    self, CLEANUP_POLICY, COMPACTION, Change, MAX_BATCH_BYTES, PARTITIONER, PROTECTED, Refusal,
    Settings, TRANSACTIONS, spelled, with_units,
};
use serde::{Deserialize, Deserializer, de};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const MAX_FILE_BYTES: u64 = 16 << 20;

#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// JSON such as `[{"name": "a", "partitions": 6, "replicas": 3, "config": {"retention.ms": "7d"}}]`, or - for stdin
    file: PathBuf,
    /// Show the result without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Also add partitions or change the partitioner where that breaks compaction or a queue's key order, or compact keys that have moved
    #[arg(long)]
    move_keys: bool,
    /// Give the settings that the file does not list the values of a new topic, except `partitioner` and `protected`
    #[arg(long)]
    prune: bool,
    /// Also change settings where that deletes stored messages, without asking
    #[arg(long, short = 'y')]
    yes: bool,
}

/// An item of the file, with the fields of Strimzi's topics.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    name: String,
    partitions: Option<u32>,
    replicas: Option<u32>,
    config: Option<Config>,
}

/// Refuses a repeated name, of which a map would keep the last value.
#[derive(Clone, Default)]
struct Config(BTreeMap<String, Value>);

impl<'de> Deserialize<'de> for Config {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> de::Visitor<'de> for Config {
    type Value = Self;

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("a map of settings")
    }

    fn visit_map<A: de::MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = map.next_entry::<String, Value>()? {
            if self.0.insert(name.clone(), value).is_some() {
                return Err(de::Error::custom(format!("{name:?} is set twice")));
            }
        }
        Ok(self)
    }
}

/// A checked item.
struct Wanted {
    name: String,
    partitions: Option<u32>,
    replication: Option<u32>,
    settings: Settings,
    /// The settings that `--prune` removes. Those that it sets are among `settings`.
    unset: Vec<String>,
}

impl Wanted {
    fn check(written: Written, max_batch_bytes: u64) -> Result<Self, Refusal> {
        settings::check_name(&written.name)?;
        written
            .partitions
            .map_or(Ok(()), settings::check_partitions)?;
        let config = written
            .config
            .unwrap_or_default()
            .0
            .into_iter()
            .map(|(name, value)| config_value::setting(name, &value, max_batch_bytes));
        let config: Settings = config.collect();
        let settings = settings::canonical("config", &config)?;
        settings::check_units("config", &config)?;
        Ok(Self {
            name: written.name,
            partitions: written.partitions,
            replication: written.replicas.filter(|replicas| *replicas > 0),
            settings,
            unset: Vec::new(),
        })
    }

    /// The topic's settings that are not listed, and that a topic created from this item would not have. With `prunes`, the item
    /// resets them instead, all but a protection.
    fn compare_unlisted(
        &mut self,
        topic: &v1::Topic,
        defaults: &Settings,
        prunes: bool,
    ) -> Settings {
        let mut new = defaults.clone();
        new.insert(TRANSACTIONS.name.to_owned(), true.to_string());
        new.extend(self.settings.clone());
        settings::write_out_initial(&mut new, |_| true);
        let mut unlisted = Settings::new();
        for (name, value) in btree::map(&topic.settings) {
            let row = settings::ROWS.iter().find(|row| row.name == name);
            let of_new = new
                .get(name)
                .map(String::as_str)
                .or(row.map(|row| row.default));
            if self.settings.contains_key(name)
                || is_derived(name)
                || of_new == Some(value.as_str())
            {
                continue;
            }
            if !prunes || name == PROTECTED.name {
                unlisted.insert(name.clone(), value.clone());
            } else if let Some(of_new) = new.get(name) {
                self.settings.insert(name.clone(), of_new.clone());
            } else {
                self.unset.push(name.clone());
            }
        }
        unlisted
    }
}

/// The partitioner follows the stored keys, and Kafka's spelling of a setting follows that setting.
fn is_derived(name: &str) -> bool {
    let kafkas = name.strip_prefix(configs::PREFIX);
    let config = kafkas.and_then(|name| Definition::find(configs::TOPIC, name));
    name == PARTITIONER.name || config.is_some_and(|config| config.row.is_some())
}

enum Step {
    Create,
    Set(Change),
    Grow(u32),
}

#[derive(Default)]
struct Plan {
    steps: Vec<Step>,
    /// The differences that remain, each with what to do about it.
    withheld: Vec<String>,
    /// Differences that are no failure.
    warnings: Vec<String>,
}

/// What was done to one topic.
#[derive(Default)]
struct Done {
    changes: Vec<String>,
    warnings: Vec<String>,
}

pub async fn run(context: &Context, args: ApplyArgs) -> Result<(), CliError> {
    let written = read(&args.file)?;
    // A mistake is reported without a cluster too.
    let largest = settings::range_of(MAX_BATCH_BYTES.name).map_or(0, |range| range.max);
    check(&args.file, &written, largest)?;
    let limits = context.admin().limits().await?;
    let max_batch_bytes = limits.max_topic_batch_bytes.max(limits.max_batch_bytes);
    let mut all = check(&args.file, &written, max_batch_bytes)?;
    let defaults = topic_defaults(context, args.prune).await?;
    let existing = context.admin().list_topics().await?;
    let existing = btree::map(existing.iter().map(|topic| (&topic.name, topic)));
    let (mut values, mut text, mut failures) = (Vec::new(), String::new(), Vec::new());
    for wanted in &mut all {
        let found = existing.get(&wanted.name).copied();
        let unlisted = match (found, &defaults) {
            (None, _) => Some(Settings::new()),
            (Some(topic), Some(defaults)) => {
                Some(wanted.compare_unlisted(topic, defaults, args.prune))
            }
            (Some(_), None) => None,
        };
        let wanted = &*wanted;
        let (name, mut done) = (&wanted.name, Done::default());
        let result = apply(context, wanted, found, &args, &mut done).await;
        let Done { changes, warnings } = done;
        super::warn(&warnings);
        let error = result.as_ref().err().map(ToString::to_string);
        let lead = if args.dry_run { "dry run: " } else { "" };
        let kept = unlisted.clone().map(describe_kept).unwrap_or_default();
        for line in changes.iter().chain(&kept) {
            text.push_str(&format!("{lead}topic {name}: {line}\n"));
        }
        if changes.is_empty() && kept.is_empty() && error.is_none() {
            text.push_str(&format!("topic {name}: up to date\n"));
        }
        values.push(
            json!({ "name": name, "changes": changes, "unlisted": unlisted, "warnings": warnings, "error": error, "dry_run": args.dry_run }),
        );
        if let Err(error) = result {
            let is_down = error.status() == ExitStatus::Unavailable;
            failures.push((format!("topic {name}"), error));
            // Each further topic would wait as long.
            if is_down {
                break;
            }
        }
    }
    output::document(context.format, &Value::Array(values), || text)?;
    several(all.len(), failures, context.no_color)
}

/// `None` from a server that cannot tell.
async fn topic_defaults(context: &Context, prunes: bool) -> Result<Option<Settings>, CliError> {
    match context.admin().topic_defaults().await {
        Err(error) if error.code() == Code::Unimplemented => {
            let server = error.server();
            let problem = format!("{server} is too old to tell which settings the file leaves out");
            if prunes {
                return Err(CliError::Unusable(format!("{problem}: upgrade it first")));
            }
            super::warn(&[problem]);
            Ok(None)
        }
        defaults => Ok(Some(defaults?.settings.into_iter().collect())),
    }
}

fn mistake_in(path: &Path, problem: &str) -> CliError {
    CliError::Usage(format!("{}: {problem}", path.display()))
}

fn read(path: &Path) -> Result<Vec<Written>, CliError> {
    let invalid = |problem: String| mistake_in(path, &problem);
    let source: Box<dyn Read> = match path.as_os_str() == "-" {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path).map_err(|error| file_error(path, error))?),
    };
    let text =
        text_file::read(source, MAX_FILE_BYTES).map_err(|error| match error.raw_os_error() {
            Some(_) => CliError::file(path, error),
            None => invalid(error.to_string()),
        })?;
    text_file::json(&text).map_err(invalid)
}

/// Checks the whole file, so that a mistake in it changes nothing.
fn check(path: &Path, written: &[Written], max_batch_bytes: u64) -> Result<Vec<Wanted>, CliError> {
    let invalid = |problem: String| mistake_in(path, &problem);
    let mut names = BTreeSet::new();
    let checked = written.iter().map(|topic| {
        let name = topic.name.clone();
        if !names.insert(name.clone()) {
            return Err(invalid(format!("topic {name:?} is listed twice")));
        }
        Wanted::check(topic.clone(), max_batch_bytes).map_err(|Refusal { field, problem }| {
            invalid(format!("topic {name:?}: {field}: {problem}"))
        })
    });
    checked.collect()
}

/// Adds each step that it has taken to `done`.
async fn apply(
    context: &Context,
    wanted: &Wanted,
    found: Option<&v1::Topic>,
    args: &ApplyArgs,
    done: &mut Done,
) -> Result<(), CliError> {
    let Plan {
        steps,
        mut withheld,
        warnings,
    } = plan(wanted, found);
    done.warnings = warnings;
    for step in steps {
        let objection = match &step {
            Step::Set(change) if !args.yes => {
                let asks = can_ask() && !args.dry_run;
                objection_to_settings(context, wanted, change, asks).await?
            }
            Step::Grow(total) if !args.move_keys => {
                match objection_to_growth(context, wanted, *total).await? {
                    None => objection_to_growth_first(context, wanted, found).await?,
                    objection => objection,
                }
            }
            _ => None,
        };
        if let Some(objection) = objection {
            withheld.push(objection);
            continue;
        }
        let change = describe(&step);
        match take(context, wanted, step, args).await {
            Ok(warnings) => {
                done.warnings.extend(warnings);
                done.changes.push(change);
            }
            Err(CliError::Declined) => withheld.push(format!("{change}, which you declined")),
            Err(error) => return Err(error),
        }
    }
    match withheld.is_empty() {
        true => Ok(()),
        false => Err(CliError::Unusable(format!(
            "not applied: {}",
            withheld.join("; ")
        ))),
    }
}

fn plan(wanted: &Wanted, found: Option<&v1::Topic>) -> Plan {
    let mut plan = Plan::default();
    let Some(topic) = found else {
        plan.steps.push(Step::Create);
        return plan;
    };
    let (name, partitions, replication) = (&wanted.name, topic.partitions.len(), topic.replication);
    match wanted.partitions {
        Some(total) if total as usize > partitions => plan.steps.push(Step::Grow(total)),
        Some(total) if (total as usize) < partitions => plan.withheld.push(format!(
            "{name} has {partitions} partitions, and none can be removed to leave {total}: list {partitions}"
        )),
        _ => {}
    }
    let is_raised = (wanted.replication, replication) == (Some(2), 3);
    plan.warnings.extend(is_raised.then(|| {
        format!("{name} has 3 replicas, not the 2 that are listed, and keeps them, as with topics.raise_two_replicas")
    }));
    let differs = |asked: &u32| *asked != replication && !is_raised;
    plan.withheld.extend(wanted.replication.filter(differs).map(|asked| {
        format!(
            "{name} has {replication} replica(s), and a change to {asked} copies or drops whole replicas: list {replication}, \
             or run `{}`",
            suggest("topic set-replication").arg(name).arg(asked)
        )
    }));
    let sets = changed_settings(wanted, topic).map(Step::Set);
    plan.steps.extend(sets);
    plan
}

/// `protected` goes by itself, and last, so that it outlasts a failure. The others apply together or not at all, since one may
/// be safe only with another.
fn changed_settings(wanted: &Wanted, topic: &v1::Topic) -> impl Iterator<Item = Change> {
    let differs = |name: &str| {
        let value = wanted.settings.get(name);
        value.is_some_and(|value| super::setting_of(topic, name) != Some(value.as_str()))
    };
    let mut set = wanted.settings.clone();
    // A new policy turns `compaction` on unless the same change names it.
    set.retain(|name, _| {
        differs(name) || (name == COMPACTION.name && differs(CLEANUP_POLICY.name))
    });
    let protection = Settings::from_iter(set.remove_entry(PROTECTED.name));
    let changes = [(set, wanted.unset.clone()), (protection, Vec::new())];
    let changes = changes.map(|(set, unset)| Change { set, unset });
    changes
        .into_iter()
        .filter(|change| *change != Change::default())
}

/// Asks the cluster, just before the change, whether something relies on the partitions of the topic's keys.
async fn objection_to_growth(
    context: &Context,
    wanted: &Wanted,
    total: u32,
) -> Result<Option<String>, CliError> {
    let preview = context
        .admin()
        .add_partitions(&wanted.name, total, true)
        .await?;
    Ok((!preview.key_warnings.is_empty()).then(|| {
        format!(
            "{}: list {} partition(s), pass --move-keys, or run `{}`",
            preview.key_warnings.join(", and "),
            preview.previous_total,
            suggest("topic add-partitions")
                .arg(&wanted.name)
                .flag("--total", total)
                .switch("--move-keys")
        )
    }))
}

/// Growth cannot be undone, so it does not go ahead of a change that begins to compact stored messages.
async fn objection_to_growth_first(
    context: &Context,
    wanted: &Wanted,
    found: Option<&v1::Topic>,
) -> Result<Option<String>, CliError> {
    let begins_compaction = |change: &Change| {
        change
            .set
            .get(CLEANUP_POLICY.name)
            .is_some_and(|policy| policy.contains("compact"))
    };
    let mut sets = found
        .into_iter()
        .flat_map(|topic| changed_settings(wanted, topic));
    let Some(change) = sets.find(begins_compaction) else {
        return Ok(None);
    };
    Ok(objection_to_settings(context, wanted, &change, false).await?.map(|_| {
        format!(
            "{} is to be compacted, and added partitions move its keys, so compaction would keep their old values: list its present \
             partitions, or pass --move-keys",
            wanted.name
        )
    }))
}

/// The same for whether the settings delete stored records. That is no objection if the step `asks` about it.
async fn objection_to_settings(
    context: &Context,
    wanted: &Wanted,
    Change { set, unset }: &Change,
    asks: bool,
) -> Result<Option<String>, CliError> {
    let name = &wanted.name;
    let (admin, given) = (context.admin(), with_units(set));
    let preview = match admin.preview_topic_update(name, given, unset.clone()).await {
        Err(error) if error.code() == Code::Unimplemented => {
            let server = error.server();
            return Ok(Some(format!(
                "{server} is too old to tell whether the settings of {name} could delete records: upgrade it first"
            )));
        }
        preview => preview?,
    };
    let objects = super::deletes_stored(&preview) && !asks;
    let alter = suggest("topic alter").arg(name);
    let unprotect = match is_protected(&wanted.settings) {
        true => format!("{} && ", alter.clone().flag("--unset", PROTECTED.name)),
        false => String::new(),
    };
    let alter = set.iter().fold(alter, |alter, (name, value)| {
        alter.flag("--set", format!("{name}={}", spelled(name, value)))
    });
    let alter = unset
        .iter()
        .fold(alter, |alter, name| alter.flag("--unset", name));
    Ok(objects.then(|| {
        format!(
            "the settings of {name} could delete {}: list the former values, pass --yes, or run `{unprotect}{alter}`",
            preview.deletes.join(", and ")
        )
    }))
}

fn describe(step: &Step) -> String {
    match step {
        Step::Create => "created".to_owned(),
        Step::Grow(total) => format!("grew to {total} partitions"),
        Step::Set(Change { set, unset }) => {
            let set = (!set.is_empty()).then(|| format!("set {}", shown(set)));
            let unset = (!unset.is_empty()).then(|| format!("unset {}", unset.join(" ")));
            output::joined(set.into_iter().chain(unset), ", ")
        }
    }
}

fn describe_kept(mut unlisted: Settings) -> Vec<String> {
    let protection = unlisted.remove(PROTECTED.name).map(|_| {
        "stays protected, which the file does not list; \"protected\": false ends that".to_owned()
    });
    let others = (!unlisted.is_empty()).then(|| {
        format!(
            "keeps {}, which the file does not list; --prune resets that",
            shown(&unlisted)
        )
    });
    others.into_iter().chain(protection).collect()
}

fn shown(all: &Settings) -> String {
    let pairs = all
        .iter()
        .map(|(name, value)| format!("{name}={}", settings::show(name, value)));
    output::joined(pairs, " ")
}

/// Returns the step's warnings.
async fn take(
    context: &Context,
    wanted: &Wanted,
    step: Step,
    args: &ApplyArgs,
) -> Result<Vec<String>, CliError> {
    let (admin, name, dry_run) = (context.admin(), &wanted.name, args.dry_run);
    Ok(match step {
        Step::Create => {
            let new = NewTopic {
                name: name.clone(),
                partitions: wanted.partitions.unwrap_or(1),
                replication: wanted.replication.unwrap_or(0),
                settings: with_units(&wanted.settings),
            };
            let created = match dry_run {
                true => super::create_with_transactions(new, |new| admin.preview_topic(new)).await,
                false => {
                    super::create_with_transactions(new, |new| {
                        admin.create_topic_with_warnings(new)
                    })
                    .await
                }
            };
            let created = match created {
                Err(error) if dry_run && error.code() == Code::Unimplemented => {
                    let server = error.server();
                    let unchecked =
                        format!("{server} is too old to tell whether {name} can be created");
                    return Ok(vec![unchecked]);
                }
                created => created?,
            };
            let replication = created.topic.unwrap_or_default().replication;
            let mut warnings = created.warnings;
            warnings.extend(redundancy::warning(name, replication));
            warnings
        }
        Step::Set(Change { set, unset }) => {
            let set = with_units(&set);
            let changed = match dry_run {
                true => admin.preview_topic_update(name, set, unset).await?,
                false => {
                    let request = v1::UpdateTopicRequest {
                        name: name.clone(),
                        set,
                        unset,
                        accept_deletion: args.yes,
                        move_keys: args.move_keys,
                    };
                    super::update(context, request).await?
                }
            };
            changed.warnings
        }
        Step::Grow(total) => {
            let grown = super::partitions::grow(context, name, total, dry_run, args.move_keys);
            grown.await?.warnings
        }
    })
}
