//! `imprint mirror fail-back append`: schemas first, so that every record can be decoded, and then topic by topic.

use super::{
    directory::{Directory, Stage, Topic},
    is_named,
    keys::Keys,
    read::Log,
    records::{Appender, Counts},
    schemas,
};
use crate::cli::{
    backup::{Archive, IgnoreArgs, StoreArgs},
    context::Context,
    exit::CliError,
    mirror::lines,
    output,
};
use clap::Args;
use imprint_client::{TransactionOptions, v1};
use imprint_node_base::support::suggest::suggest;
use imprint_node_state::controller::{mirrors::matches, settings::TopicSettings};
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct AppendArgs {
    /// The directory of `save`
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// A topic to leave out, such as the output of a group that has repeated its work; * stands for any text
    #[arg(long, value_name = "TOPIC")]
    abandon_topic: Vec<String>,
    /// A group whose offsets in restored topics are left out; * stands for any text
    #[arg(long, value_name = "GROUP")]
    abandon_group: Vec<String>,
    /// Import no schemas, so that some records may not decode
    #[arg(long)]
    abandon_schemas: bool,
    /// Go on although DIR is a copy. What was appended from the original since it was made then comes twice
    #[arg(long)]
    accept_copy: bool,
    /// A topic whose lag is appended although the standby lacks a denial of reading it, such as a fence; * stands for any text
    #[arg(long, value_name = "TOPIC")]
    accept_exposed: Vec<String>,
    /// A compacted topic whose lag is appended although it may bring back keys that were deleted since; * stands for any text
    #[arg(long, value_name = "TOPIC")]
    accept_stale_keys: Vec<String>,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    ignore: IgnoreArgs,
}

struct Appending<'a> {
    context: &'a Context,
    args: &'a AppendArgs,
    archive: Archive,
    directory: Directory,
}

pub async fn run(context: &Context, args: AppendArgs) -> Result<(), CliError> {
    let mut directory = Directory::open(&args.directory)?;
    directory.check_stage(Stage::Saved)?;
    directory.check_standby(&context.admin().status().await?.cluster_id)?;
    let topics = directory.plan.topics.clone();
    let is_unused = |pattern: &&String| !topics.values().any(|topic| matches(pattern, &topic.name));
    if let Some(pattern) = args.abandon_topic.iter().find(is_unused) {
        return Err(CliError::Usage(format!(
            "--abandon-topic {pattern:?} matches no saved topic"
        )));
    }
    directory.check_original(args.accept_copy)?;
    let archive = Archive::open(&directory.backups(), &args.store)?;
    schemas::restore_mode(&context.client, &mut directory).await?;
    if !args.abandon_schemas {
        let saved = archive.schemas(&directory.plan.backup).await?;
        schemas::import(&context.client, &mut directory, saved).await?;
    }
    let mut appending = Appending {
        context,
        args: &args,
        archive,
        directory,
    };
    let (mut values, mut text, mut failures) = (Vec::new(), Vec::new(), Vec::new());
    for (id, topic) in &topics {
        let name = &topic.name;
        if is_named(&args.abandon_topic, name) {
            text.push(format!("{name}: left out"));
            continue;
        }
        match Box::pin(appending.topic(*id, topic)).await {
            Ok((
                target,
                Counts {
                    appended,
                    superseded,
                },
            )) => {
                values.push(json!({ "name": name, "target": target, "appended": appended, "superseded": superseded }));
                text.extend((target != *name).then(|| format!("{name}: restored as {target}, since the standby has another topic of that name")));
                text.extend(
                    (appended > 0).then(|| format!("{target}: appended {appended} record(s)")),
                );
                text.extend((superseded > 0).then(|| {
                    format!(
                        "{target}: left out {superseded} record(s) whose keys have newer values"
                    )
                }));
            }
            Err(error) => {
                output::say(&format!(
                    "could not append topic {name}; run this again, or pass --abandon-topic:"
                ));
                error.report(output::stderr_color(context.no_color));
                failures.push(error.status());
            }
        }
    }
    output::document(context.format, &json!({ "topics": values }), || lines(text))?;
    appending.directory.warn_of_unreadable();
    if let Some(&status) = failures.first() {
        let (failed, all) = (failures.len(), topics.len());
        return Err(CliError::Several {
            failed,
            all,
            status,
        });
    }
    appending.directory.plan.stage = Stage::Appended;
    appending.directory.store()?;
    output::say(
        "next: start the old site empty, and run `imprint mirror fail-back copy` against it",
    );
    Ok(())
}

impl Appending<'_> {
    /// Returns the topic's name at the standby, and what this run has done.
    async fn topic(&mut self, id: u64, topic: &Topic) -> Result<(String, Counts), CliError> {
        let target = match &topic.target {
            Some(target) => target.clone(),
            None => self.restore(id, topic).await?,
        };
        let (client, mut counts) = (&self.context.client, Counts::default());
        let here = client.admin().get_topic(&target).await?;
        if here.partitions.len() < topic.lags.len() {
            let total = u32::try_from(topic.lags.len()).unwrap_or(u32::MAX);
            let grown = client.admin().add_partitions(&target, total, false).await?;
            output::say(&format!(
                "topic {target} has {total} partitions now, as in the old cluster"
            ));
            grown
                .warnings
                .iter()
                .for_each(|warning| output::say(&format!("warning: {warning}")));
        }
        if topic.lags.iter().all(|lag| lag.records == 0) {
            return Ok((target, counts));
        }
        // A restore has checked that already.
        if topic.backup.is_none() && !is_named(&self.args.accept_exposed, &topic.name) {
            self.check_denials(topic, &target).await?;
        }
        let settings = TopicSettings::of(&here.settings.into_iter().collect());
        if !settings.transactions {
            output::say(&format!(
                "topic {target} gets transactions=true, so that each record arrives once"
            ));
            let set = [("transactions".to_owned(), "true".to_owned())];
            client
                .admin()
                .update_topic(&target, set.into(), Vec::new())
                .await?;
        }
        // This aborts the transaction of an interrupted run.
        let name = format!("fail-back-{:.16}", self.directory.plan.old_id);
        let mut producer = client
            .transactional_producer(&name, TransactionOptions::default())
            .await?;
        let lags = (0..).zip(&topic.lags).filter(|(_, lag)| lag.records > 0);
        let lags = Vec::from_iter(
            lags.map(|(index, lag)| (self.directory.files((id, &topic.name), index), lag)),
        );
        // Added partitions move keys, so a newer value may then be in any partition.
        let promoted = self.directory.plan.promotions.get(&topic.name);
        let count = here.partitions.len().max(topic.lags.len());
        let is_repartitioned = promoted.is_some_and(|promoted| promoted.offsets.len() != count);
        let accepts_stale = is_named(&self.args.accept_stale_keys, &topic.name);
        let appended = async {
            for together in lags.chunks(if is_repartitioned { lags.len() } else { 1 }) {
                let watched = (0_u32..)
                    .take(count)
                    .filter(|index| is_repartitioned || *index == together[0].0.partition);
                let watched = watched.map(|index| {
                    let from = topic
                        .lags
                        .get(index as usize)
                        .map_or(0, |lag| lag.offsets.start);
                    (Log::committed(client, &target, index), from)
                });
                let mut keys = match settings.is_compacted() {
                    true => Some(Keys::of(
                        together,
                        watched.collect(),
                        settings.delete_retention_ms,
                        accepts_stale,
                    )?),
                    false => None,
                };
                for (files, lag) in together {
                    let appender = Appender {
                        producer: &mut producer,
                        log: Log::committed(client, &target, files.partition),
                        files: files.clone(),
                        lag,
                        counts: &mut counts,
                    };
                    appender.run(keys.as_mut()).await?;
                }
            }
            Ok::<_, CliError>(())
        };
        let (appended, closed) = (appended.await, producer.close().await);
        appended?;
        closed?;
        Ok((target, counts))
    }

    /// Restores the topic under the first name that no other topic has, and returns that name.
    async fn restore(&mut self, id: u64, topic: &Topic) -> Result<String, CliError> {
        let here = self
            .context
            .client
            .backups()
            .partial_checkpoint()
            .await?
            .topics;
        let find = |name: &str| here.iter().find(|other| other.name == name);
        let restored = topic
            .restoring
            .as_deref()
            .and_then(find)
            .filter(|other| has_all(other, topic));
        let target = match restored {
            Some(other) => other.name.clone(),
            None => {
                let (name, saved) = (&topic.name, &self.directory.plan.topics);
                let (mut target, mut number) = (name.clone(), 0);
                while find(&target).is_some()
                    || (number > 0 && saved.values().any(|other| other.name == target))
                {
                    number += 1;
                    target = match number {
                        1 => format!("{name:.230}-old"),
                        _ => format!("{name:.230}-old-{number}"),
                    };
                }
                self.check_denials(topic, &target).await?;
                self.update(id, |topic| topic.restoring = Some(target.clone()))?;
                let source = (topic.backup.as_deref().unwrap_or_default(), name.as_str());
                let is_wanted = |group: &str| !is_named(&self.args.abandon_group, group);
                self.archive
                    .restore(
                        self.context,
                        source,
                        &target,
                        is_wanted,
                        self.args.ignore.clone(),
                    )
                    .await?;
                target
            }
        };
        self.update(id, |topic| topic.target = Some(target.clone()))?;
        Ok(target)
    }

    /// Whoever is denied the topic on either side must be denied its saved records.
    async fn check_denials(&self, topic: &Topic, target: &str) -> Result<(), CliError> {
        let old = self.archive.bindings(&self.directory.plan.backup).await?;
        let here = self.context.client.access().list_bindings().await?;
        let is_kept = |denial: &&v1::Binding| {
            here.iter().any(|own| {
                denies_reading(own, target)
                    && [denial.principal.as_str(), "User:*"].contains(&own.principal.as_str())
                    && [denial.host.as_str(), "*"].contains(&own.host.as_str())
            })
        };
        let mut denials = old
            .iter()
            .chain(&here)
            .filter(|one| denies_reading(one, &topic.name));
        denials
            .find(|denial| !is_kept(denial))
            .map_or(Ok(()), |denial| {
                let user = denial
                    .principal
                    .strip_prefix("User:")
                    .unwrap_or(&denial.principal);
                let deny = suggest("acl deny")
                    .arg(user)
                    .arg("read")
                    .flag("--topic", target);
                let other_way = match topic.backup {
                    Some(_) => "",
                    None => ", or pass --accept-exposed if that denial only fenced the old cluster",
                };
                Err(CliError::Unusable(format!(
                    "{} may not read topic {}, and could here; run `{deny}` first{other_way}",
                    denial.principal, topic.name
                )))
            })
    }

    fn update(&mut self, id: u64, change: impl FnOnce(&mut Topic)) -> Result<(), CliError> {
        self.directory.plan.topics.entry(id).and_modify(change);
        self.directory.store()
    }
}

fn denies_reading(binding: &v1::Binding, topic: &str) -> bool {
    use v1::BindingOperation::{All, Read};
    let covers = match binding.prefix {
        true => topic.starts_with(&binding.name),
        false => binding.name == topic || binding.name == "*",
    };
    binding.deny
        && covers
        && binding.resource() == v1::BindingResource::Topic
        && matches!(binding.operation(), All | Read)
}

/// Whether a restore has filled `here` up to the end of the topic's backup. An application may have created it instead.
fn has_all(here: &v1::BackupTopic, topic: &Topic) -> bool {
    let restored = |index: usize| {
        here.partitions
            .get(index)
            .map_or(0, |one| one.restored_offset)
    };
    let mut lags = topic.lags.iter().enumerate();
    lags.all(|(index, lag)| restored(index) >= lag.offsets.start)
}
